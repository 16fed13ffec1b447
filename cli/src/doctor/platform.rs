//! Checks the Kubernetes cluster of the kubeconfig. These checks need no running server, so they can say why none
//! starts.

use kubernetes::install::{Cluster, Finding, InstallError};
use tokio::time::timeout;

use super::{CHECK_TIMEOUT, CheckResult};
use crate::mesh::AdminFlags;

const CHECK: &str = "kubernetes";
const IS_SPREAD: &str = "no node or zone holds most of several servers";

/// Empty if the user has named another mesh, or has no usable kubeconfig. In a server's pod, only the spread is
/// checked.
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

async fn results(
    success: &str,
    checking: impl Future<Output = Result<Vec<Finding>, InstallError>>,
) -> Vec<CheckResult> {
    let result = |Finding { is_error, message, fix }: Finding| {
        if is_error { CheckResult::error(CHECK, message, fix) } else { CheckResult::warning(CHECK, message, fix) }
    };
    match timeout(CHECK_TIMEOUT, checking).await {
        Ok(Ok(findings)) => CheckResult::ok(CHECK, success).unless(findings.into_iter().map(result)),
        Ok(Err(error)) => vec![CheckResult::skipped(CHECK, error)],
        Err(_) => {
            vec![CheckResult::skipped(CHECK, format!("the API server has not responded within {CHECK_TIMEOUT:?}"))]
        }
    }
}
