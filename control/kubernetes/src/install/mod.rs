//! Installs the mesh in a cluster, and removes it.
//!
//! Owns: the namespace `meshstore-system`, the servers in it, their permissions, the webhook configurations and the `GatewayClass`.
//!
//! - Installing again changes nothing. An option that is not given keeps its value.
//! - A CRD is only created, never changed or deleted.
//! - The webhooks are registered last and removed first, so that they never block pods while there is no server.

#[cfg(test)]
mod chart;
mod cluster;
mod manifests;
mod readiness;
mod stateful_set;

use std::time::Duration;

use k8s_openapi::api::core::v1::{Namespace, Pod};
use kube::api::ApiResource;
use resources::Kind;
use serde_json::{Value, json};
use tokio::time::Instant;
use types::{SYSTEM_NAMESPACE, pod::CONTAINER};

use self::cluster::{full_name, object_ref, text, versions};
pub use self::{
    cluster::{Cluster, InstallError},
    manifests::Options,
};
use crate::{names::TRUST_BUNDLE_CONFIG_MAP, syncer};

/// The options that the user has given. Any other keeps its installed value, or gets its default.
#[derive(Clone, Debug, Default)]
pub struct Flags {
    /// See [`Options::image`].
    pub image: Option<String>,
    /// See [`Options::servers`].
    pub servers: Option<u8>,
    /// See [`Options::strict_mtls`].
    pub strict_mtls: Option<bool>,
    /// See [`Options::istio_injection`].
    pub istio_injection: Option<bool>,
    /// See [`Options::storage_class`].
    pub storage_class: Option<String>,
}

impl Flags {
    fn over(self, installed: Options) -> Result<Options, InstallError> {
        if self.strict_mtls.is_some_and(|strict| strict != installed.strict_mtls) {
            return Err(InstallError::MtlsChanged);
        }
        if self.servers.is_some_and(|servers| servers < installed.servers) {
            return Err(InstallError::FewerServers(installed.servers));
        }
        Ok(Options {
            image: self.image.unwrap_or(installed.image),
            servers: self.servers.unwrap_or(installed.servers),
            strict_mtls: installed.strict_mtls,
            istio_injection: self.istio_injection.unwrap_or(installed.istio_injection),
            storage_class: self.storage_class.or(installed.storage_class),
        })
    }
}

/// What installing would apply to one cluster.
#[derive(Debug)]
pub struct Plan {
    /// The resolved options.
    pub options: Options,
    /// Whether the cluster has no mesh yet.
    pub is_new: bool,
    /// Whether the cluster has the CRDs of the Gateway API.
    pub has_gateway_api: bool,
    missing_crds: Vec<Value>,
}

impl Plan {
    /// Reads the cluster, and changes nothing.
    pub async fn new(cluster: &Cluster, flags: Flags) -> Result<Self, InstallError> {
        // Helm keeps its options elsewhere, and our defaults would replace them.
        let [.., servers] = manifests::server(&Options::default());
        if cluster.get(&servers).await?["metadata"]["annotations"]["meta.helm.sh/release-name"].is_string() {
            return Err(InstallError::ManagedByHelm);
        }
        let namespace = cluster.get(&manifests::namespace(&Options::default())).await?;
        let installed = text(&namespace["metadata"]["annotations"][manifests::OPTIONS_ANNOTATION]);
        let installed = serde_json::from_str::<Options>(installed).ok();
        let is_new = installed.is_none();
        let options = if let Some(installed) = installed { installed } else { first_options(cluster, &flags).await? };
        let mut plan = Self { options: flags.over(options)?, is_new, has_gateway_api: false, missing_crds: Vec::new() };
        let mut rejected = Vec::new();
        for kind in syncer::custom_kinds() {
            if let Some(rejections) = rejections(cluster, kind).await? {
                rejected.extend(rejections);
                plan.has_gateway_api |= kind == Kind::GatewayClass;
            } else if let Some(crd) = manifests::crd(kind)
                // It may exist with other versions.
                && cluster.get(&crd).await?.is_null()
            {
                plan.missing_crds.push(crd);
            }
        }
        if rejected.is_empty() { Ok(plan) } else { Err(InstallError::Rejected(rejected)) }
    }

    /// All objects, in the order in which they are applied.
    pub fn manifests(&self) -> Vec<Value> {
        self.before_webhooks().into_iter().chain(manifests::webhooks(&self.options)).collect()
    }

    fn before_webhooks(&self) -> Vec<Value> {
        let mut objects = vec![manifests::namespace(&self.options)];
        objects.extend(self.missing_crds.iter().cloned());
        objects.extend(manifests::server(&self.options));
        objects.extend(self.has_gateway_api.then(manifests::gateway_class));
        objects
    }

    /// Applies the objects, and waits until the servers and their webhooks work. `report` gets lines of progress.
    pub async fn apply(&self, cluster: &Cluster, timeout: Duration, report: &dyn Fn(&str)) -> Result<(), InstallError> {
        let deadline = Instant::now() + timeout;
        apply_all(cluster, &self.before_webhooks(), report).await?;
        readiness::wait(deadline, report, || readiness::of_servers(cluster, self.options.servers)).await?;
        let webhooks = manifests::webhooks(&self.options);
        apply_all(cluster, &webhooks, report).await?;
        readiness::wait(deadline, report, || readiness::of_webhooks(cluster, &webhooks)).await
    }
}

/// The defaults of a new mesh. STRICT would cut off the callers that run already, until they get sidecars.
async fn first_options(cluster: &Cluster, flags: &Flags) -> Result<Options, InstallError> {
    let strict_mtls = if let Some(strict) = flags.strict_mtls {
        strict
    } else {
        let workload = |pod: &Value| is_workload(pod).then_some(());
        cluster.list(&ApiResource::erase::<Pod>(&()), workload).await?.unwrap_or_default().is_empty()
    };
    Ok(Options { strict_mtls, ..Options::default() })
}

fn is_workload(pod: &Value) -> bool {
    let namespace = text(&pod["metadata"]["namespace"]);
    !namespace.starts_with("kube-") && namespace != SYSTEM_NAMESPACE
}

/// Why the syncer would reject objects of a kind. `None` if the cluster serves no version of it that we read.
async fn rejections(cluster: &Cluster, kind: Kind) -> Result<Option<Vec<String>>, InstallError> {
    let rejection = |object: &Value| {
        let errors = syncer::review(object).errors;
        (!errors.is_empty()).then(|| format!("  {}: {}", object_ref(object), errors.join("; ")))
    };
    for resource in versions(kind) {
        if let Some(rejections) = cluster.list(&resource, rejection).await? {
            return Ok(Some(rejections));
        }
    }
    Ok(None)
}

async fn apply_all(cluster: &Cluster, manifests: &[Value], report: &dyn Fn(&str)) -> Result<(), InstallError> {
    for manifest in manifests {
        let before = cluster.get(manifest).await?;
        let after = cluster.apply(manifest, false).await?;
        // The resource version also changes with the status.
        let counter = if before["metadata"]["generation"].is_null() { "resourceVersion" } else { "generation" };
        let outcome = if before.is_null() {
            "created"
        } else if before["metadata"][counter] == after["metadata"][counter] {
            "unchanged"
        } else {
            "configured"
        };
        report(&format!("{} {outcome}", object_ref(manifest)));
    }
    Ok(())
}

/// How long `--purge` waits for the deletion of the namespace.
const PURGE_TIMEOUT: Duration = Duration::from_mins(3);

/// Removes the control plane. With `purge` also its namespace and volume, and so the CA. Returns the pods that still run a proxy.
pub async fn uninstall(cluster: &Cluster, purge: bool, report: &dyn Fn(&str)) -> Result<Vec<String>, InstallError> {
    // Only the names count, which no option changes.
    let options = Options::default();
    let mut objects = Vec::from(manifests::webhooks(&options));
    objects.extend(manifests::server(&options).into_iter().rev());
    objects.push(manifests::gateway_class());
    objects.extend(purge.then(|| manifests::namespace(&options)));
    for object in &objects {
        if cluster.delete(object).await? {
            report(&format!("{} deleted", object_ref(object)));
        }
    }
    if purge {
        let trust_bundle = |namespace: &Value| {
            let metadata = json!({"name": TRUST_BUNDLE_CONFIG_MAP, "namespace": namespace["metadata"]["name"]});
            Some(json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata}))
        };
        for config_map in cluster.list(&ApiResource::erase::<Namespace>(&()), trust_bundle).await?.unwrap_or_default() {
            cluster.delete(&config_map).await?;
        }
        // A new installation would fail while the namespace is terminating.
        let namespace = manifests::namespace(&options);
        let remaining = || async {
            Ok((!cluster.get(&namespace).await?.is_null())
                .then(|| format!("{} is terminating", object_ref(&namespace))))
        };
        readiness::wait(Instant::now() + PURGE_TIMEOUT, report, remaining).await?;
    }
    let with_proxy = |pod: &Value| runs_proxy(pod).then(|| full_name(pod));
    Ok(cluster.list(&ApiResource::erase::<Pod>(&()), with_proxy).await?.unwrap_or_default())
}

fn runs_proxy(pod: &Value) -> bool {
    let lists = ["initContainers", "containers"].into_iter().filter_map(|list| pod["spec"][list].as_array());
    !matches!(text(&pod["status"]["phase"]), "Succeeded" | "Failed")
        && lists.flatten().any(|container| container["name"] == CONTAINER)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_option_keeps_its_value_unless_it_is_given() {
        let installed = Options {
            image: "registry.example/meshstore:1".to_owned(),
            servers: 3,
            strict_mtls: true,
            istio_injection: true,
            storage_class: Some("fast".to_owned()),
        };
        assert_eq!(Flags::default().over(installed.clone()).unwrap(), installed);
        let flags = Flags { istio_injection: Some(false), strict_mtls: Some(true), ..Flags::default() };
        assert_eq!(flags.over(installed.clone()).unwrap(), Options { istio_injection: false, ..installed.clone() });
        let flipped = Flags { strict_mtls: Some(false), ..Flags::default() }.over(installed);
        assert!(matches!(flipped, Err(InstallError::MtlsChanged)));
    }

    #[test]
    fn servers_are_added_but_never_removed() {
        let flags = |servers| Flags { servers: Some(servers), ..Flags::default() };
        let grown = flags(3).over(Options::default()).unwrap();
        assert_eq!(grown.servers, 3);
        let template = |options: &Options| stateful_set::spec(options)["template"].clone();
        assert_eq!(template(&grown), template(&Options::default()), "the only server must not restart");
        assert!(matches!(flags(1).over(grown), Err(InstallError::FewerServers(3))));
    }

    #[test]
    fn pods_of_the_system_are_no_workloads() {
        for (namespace, expected) in [("kube-system", false), (SYSTEM_NAMESPACE, false), ("kubeflow", true)] {
            assert_eq!(is_workload(&json!({"metadata": {"namespace": namespace}})), expected, "{namespace}");
        }
    }
}
