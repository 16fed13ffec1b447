//! Checks the Kubernetes cluster of the kubeconfig. These checks need no running server, so they can say why none
//! starts.

use std::time::Duration;

use client::{Client, mesh::GetRequest};
use kubernetes::install::{Cluster, Finding, InstallError};
use resources::{ROOT_NAMESPACE, kinds::config_map::NAME};
use tokio::time::timeout;

use super::{CHECK_TIMEOUT, CheckResult};
use crate::{
    failure::Failure,
    mesh::{AdminFlags, failed},
};

const CHECK: &str = "kubernetes";
const ISTIO_CHECK: &str = "istio";
/// The timeout of the Istio check. It is long, because that check gets a certificate and lists all pods.
const ISTIO_TIMEOUT: Duration = Duration::from_secs(30);
const IS_SPREAD: &str = "no node or zone holds most of several servers";

/// Checks the Kubernetes cluster. Returns nothing if the user has named another mesh, or has no usable kubeconfig. In a
/// server's pod, it only checks how the servers are spread.
pub(super) async fn check(admin: &AdminFlags) -> Vec<CheckResult> {
    if !admin.uses_kubeconfig().unwrap_or(false) {
        let Some(cluster) = Cluster::of_server_pod() else { return Vec::new() };
        return results(IS_SPREAD, cluster.check_spread()).await;
    }
    let Ok(cluster) = Cluster::open(None, admin.context_name()).await else { return Vec::new() };
    let (mut of_platform, of_pods, of_spread) = tokio::join!(
        results(
            "the version is supported, and no known setting of Cilium or Calico bypasses the mesh",
            cluster.check_platform()
        ),
        results("no server, node agent or meshstore-redirect container reports a failure", cluster.check_pods()),
        results(IS_SPREAD, cluster.check_spread()),
    );
    of_platform.extend(of_pods.into_iter().chain(of_spread));
    of_platform
}

/// Checks the trust between the mesh and an Istio in its cluster. Empty if there is no Istio.
pub(super) async fn check_istio(admin: &AdminFlags, client: &Client) -> Vec<CheckResult> {
    let checking = async {
        let Some(cluster) = admin.cluster().await else { return Ok(None) };
        if !cluster.has_istio().await? {
            return Ok(None);
        }
        // The cached certificate may be from before a rotation of the CA.
        admin.renewed_client(client).await?;
        let own = admin.credentials()?.svid().ok_or_else(|| Failure::error("this user has no certificate"))?;
        let request =
            GetRequest { kind: "configmaps".to_owned(), namespace: ROOT_NAMESPACE.to_owned(), ..GetRequest::default() };
        let stored = client.mesh_get(request).await.map_err(failed)?.resources.into_iter().find(|map| map.name == NAME);
        let stored = stored.and_then(|map| serde_json::from_str(&map.json).ok()).unwrap_or_default();
        Ok::<_, Failure>(Some(cluster.check_istio_trust(&own, &stored).await?))
    };
    match timeout(ISTIO_TIMEOUT, checking).await {
        Ok(Ok(None)) => Vec::new(),
        Ok(Ok(Some(findings))) => {
            let trusted = CheckResult::ok(ISTIO_CHECK, "Istio and this mesh trust each other's workloads");
            trusted.unless(findings.into_iter().map(|finding| result(ISTIO_CHECK, finding)))
        }
        Ok(Err(failure)) => vec![CheckResult::skipped(ISTIO_CHECK, failure.text)],
        Err(_) => vec![CheckResult::skipped(ISTIO_CHECK, format!("it has not finished within {ISTIO_TIMEOUT:?}"))],
    }
}

fn result(check: &'static str, Finding { is_error, message, fix }: Finding) -> CheckResult {
    if is_error { CheckResult::error(check, message, fix) } else { CheckResult::warning(check, message, fix) }
}

async fn results(
    success: &str,
    checking: impl Future<Output = Result<Vec<Finding>, InstallError>>,
) -> Vec<CheckResult> {
    match timeout(CHECK_TIMEOUT, checking).await {
        Ok(Ok(findings)) => {
            CheckResult::ok(CHECK, success).unless(findings.into_iter().map(|finding| result(CHECK, finding)))
        }
        Ok(Err(error)) => vec![CheckResult::skipped(CHECK, error)],
        Err(_) => {
            vec![CheckResult::skipped(CHECK, format!("the API server has not responded within {CHECK_TIMEOUT:?}"))]
        }
    }
}
