//! The calls of the installer to the API server. Objects are JSON, and a manifest also names its object.

use std::path::Path;

use kube::{
    Api, Config,
    api::{ApiResource, DeleteParams, DynamicObject, GroupVersionKind, ListParams, Patch, PatchParams, TypeMeta},
    config::{KubeConfigOptions, Kubeconfig},
};
use serde_json::{Value, json};

use crate::{
    api_call::{WriteError, call},
    json::{items, text},
    names::{FIELD_MANAGER, GATE_PATH, SERVER, SERVERS_MAX, server_name},
    server_pod::installed_namespace,
};

const PAGE_SIZE: u32 = 500;

/// Why an installation or its removal has failed. Running the command again continues it.
#[derive(Debug, thiserror::Error)]
pub enum InstallError {
    /// There is no usable kubeconfig.
    #[error("cannot use the kubeconfig: {0}")]
    Kubeconfig(String),
    /// A call to the API server has failed.
    #[error("cannot {action}: {reason}")]
    Api {
        /// What the call was for.
        action: String,
        /// The message of the API server.
        reason: String,
    },
    /// The cluster has resources that the mesh rejects.
    #[error("nothing was changed, since the mesh would reject these resources. Fix or delete them:\n{}", .0.join("\n"))]
    Rejected(Vec<String>),
    /// The cluster has settings of Istio that may guard access, and that the mesh would ignore.
    #[error("nothing was changed, since the mesh ignores these settings, which may guard access:\n{}", .0.join("\n"))]
    Ignored(Vec<String>),
    /// The values of the chart are invalid.
    #[error("invalid values: {}", .0.trim_end())]
    Values(String),
    /// The cluster has a mesh in another namespace than the requested one.
    #[error("this cluster has a mesh in the namespace {0}, and can have only one. Leave out --namespace")]
    OtherNamespace(String),
    /// No namespace is given, and these have the CA of an uninstalled mesh.
    #[error("an earlier mesh has left its CA in the namespace {}. Say by --namespace which namespace you mean", .0.join(", "))]
    EarlierMesh(Vec<String>),
    /// Helm or a tool such as Argo CD has installed the servers.
    #[error(
        "another tool has installed this mesh, and has its values: change it with that tool, such as 'helm upgrade'"
    )]
    OtherTool,
    /// A pod has no proxy whose log could be read.
    #[error("the pod has no sidecar, and its node has no node agent")]
    NoProxy,
    /// The timeout has expired.
    #[error("timed out: {0}")]
    Timeout(String),
}

/// A Kubernetes cluster, with the permissions of the user.
pub struct Cluster {
    pub(super) client: kube::Client,
    /// The URL of the API server.
    pub url: String,
    /// The namespace of the servers, if this process runs in one of their pods.
    pub(super) own_namespace: Option<String>,
}

impl Cluster {
    /// Reads the kubeconfig as kubectl does.
    pub async fn open(kubeconfig: Option<&Path>, context: Option<String>) -> Result<Self, InstallError> {
        let file = kubeconfig.map_or_else(Kubeconfig::read, Kubeconfig::read_from).map_err(|error| unusable(&error))?;
        let options = KubeConfigOptions { context, ..KubeConfigOptions::default() };
        Self::new(Config::from_custom_kubeconfig(file, &options).await.map_err(|error| unusable(&error))?)
    }

    /// The cluster in which this process runs, with the permissions of its pod.
    pub(super) fn of_pod() -> Result<Self, InstallError> {
        Self::new(Config::incluster().map_err(|error| unusable(&error))?)
    }

    fn new(config: Config) -> Result<Self, InstallError> {
        let url = config.cluster_url.to_string();
        Ok(Self { client: kube::Client::try_from(config).map_err(|error| unusable(&error))?, url, own_namespace: None })
    }

    /// The cluster with the permissions of the servers. `None` unless this process runs in a server's pod, as by
    /// `kubectl exec`.
    pub fn of_server_pod() -> Option<Self> {
        let pod = std::env::var("POD_NAME").ok()?;
        let config =
            Config::incluster().ok().filter(|_| (0..SERVERS_MAX).any(|ordinal| server_name(ordinal) == pod))?;
        let own_namespace = Some(config.default_namespace.clone());
        Some(Self { own_namespace, ..Self::new(config).ok()? })
    }

    /// The namespace of the servers. `None` if the cluster has no mesh.
    pub(super) async fn servers_namespace(&self) -> Result<Option<String>, InstallError> {
        if self.own_namespace.is_some() {
            return Ok(self.own_namespace.clone());
        }
        let installed = call(installed_namespace(self.client.clone())).await;
        installed.map_err(|error| failed("look for", "an installed mesh", &error))
    }

    /// The object that a manifest names. Null if there is none.
    pub(super) async fn get(&self, manifest: &Value) -> Result<Value, InstallError> {
        let found = ignore_not_found(call(self.api(manifest).get(name(manifest))).await);
        Ok(json!(found.map_err(|error| failed("get", &object_ref(manifest), &error))?))
    }

    /// Server-side apply. Returns the object.
    pub(super) async fn apply(&self, manifest: &Value, dry_run: bool) -> Result<Value, InstallError> {
        let mut parameters = PatchParams::apply(FIELD_MANAGER).force();
        parameters.dry_run = dry_run;
        let applied = call(self.api(manifest).patch(name(manifest), &parameters, &Patch::Apply(manifest))).await;
        Ok(json!(applied.map_err(|error| failed("apply", &object_ref(manifest), &error))?))
    }

    /// Whether new pods get an init container that waits for the node agent.
    pub(super) async fn is_node_agent_enabled(&self) -> Result<bool, InstallError> {
        Ok(adds_gates(&self.get(&injector()).await?))
    }

    /// Returns whether the object existed.
    pub(super) async fn delete(&self, manifest: &Value) -> Result<bool, InstallError> {
        // A deletion in the foreground tells the node agents that no other agents follow them.
        let parameters =
            if manifest["kind"] == "DaemonSet" { DeleteParams::foreground() } else { DeleteParams::background() };
        let deleted = ignore_not_found(call(self.api(manifest).delete(name(manifest), &parameters)).await);
        Ok(deleted.map_err(|error| failed("delete", &object_ref(manifest), &error))?.is_some())
    }

    /// What `select` makes of the objects of all namespaces. `None` if the cluster does not serve the resource.
    pub(super) async fn list<T>(
        &self,
        resource: &ApiResource,
        select: impl FnMut(&Value) -> Option<T>,
    ) -> Result<Option<Vec<T>>, InstallError> {
        self.list_matching(resource, None, ListParams::default(), select).await
    }

    /// As [`Self::list`], for the objects that match `selector`. `namespace`: `None` for all namespaces.
    pub(super) async fn list_matching<T>(
        &self,
        resource: &ApiResource,
        namespace: Option<&str>,
        selector: ListParams,
        mut select: impl FnMut(&Value) -> Option<T>,
    ) -> Result<Option<Vec<T>>, InstallError> {
        let api = self.api_in(namespace, resource);
        let mut parameters = selector.limit(PAGE_SIZE);
        let mut selected = Vec::new();
        loop {
            let page = ignore_not_found(call(api.list(&parameters)).await);
            let Some(page) = page.map_err(|error| failed("list", &resource.plural, &error))? else { return Ok(None) };
            // The items of a list of a built-in kind do not repeat that kind.
            let types = TypeMeta { api_version: resource.api_version.clone(), kind: resource.kind.clone() };
            let objects = page.items.into_iter().map(|object| DynamicObject { types: Some(types.clone()), ..object });
            selected.extend(objects.filter_map(|object| select(&json!(object))));
            parameters.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
            if parameters.continue_token.is_none() {
                return Ok(Some(selected));
            }
        }
    }

    fn api(&self, manifest: &Value) -> Api<DynamicObject> {
        let api_version = text(&manifest["apiVersion"]);
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, text(&manifest["kind"])));
        self.api_in(manifest["metadata"]["namespace"].as_str(), &resource)
    }

    fn api_in(&self, namespace: Option<&str>, resource: &ApiResource) -> Api<DynamicObject> {
        match namespace {
            Some(namespace) => Api::namespaced_with(self.client.clone(), namespace, resource),
            None => Api::all_with(self.client.clone(), resource),
        }
    }
}

/// A manifest that only names an object. `namespace` is empty for a cluster-scoped one.
pub(super) fn reference(api_version: &str, kind: &str, namespace: &str, name: &str) -> Value {
    let metadata =
        if namespace.is_empty() { json!({"name": name}) } else { json!({"name": name, "namespace": namespace}) };
    json!({"apiVersion": api_version, "kind": kind, "metadata": metadata})
}

/// Names the configuration of the injector's webhooks.
pub(super) fn injector() -> Value {
    reference("admissionregistration.k8s.io/v1", "MutatingWebhookConfiguration", "", SERVER)
}

/// Whether one of the injector's webhooks adds the init container that waits for the node agent.
pub(super) fn adds_gates(webhooks: &Value) -> bool {
    items(&webhooks["webhooks"]).iter().any(|webhook| webhook["clientConfig"]["service"]["path"] == GATE_PATH)
}

fn name(object: &Value) -> &str {
    text(&object["metadata"]["name"])
}

/// `NAMESPACE/NAME`, or the name alone.
pub(super) fn full_name(object: &Value) -> String {
    match object["metadata"]["namespace"].as_str() {
        Some(namespace) => format!("{namespace}/{}", name(object)),
        None => name(object).to_owned(),
    }
}

/// The kind and the name.
pub(super) fn object_ref(object: &Value) -> String {
    format!("{} {}", text(&object["kind"]), full_name(object))
}

/// The code counts, not the reason: the 404 for an unknown resource has no `Status`.
fn ignore_not_found<T>(result: Result<T, WriteError>) -> Result<Option<T>, WriteError> {
    match result {
        Err(WriteError::Api(kube::Error::Api(status))) if status.code == 404 => Ok(None),
        other => other.map(Some),
    }
}

fn unusable(error: &(dyn std::error::Error + 'static)) -> InstallError {
    InstallError::Kubeconfig(types::error_chain(error))
}

pub(super) fn failed(verb: &str, what: &str, error: &WriteError) -> InstallError {
    InstallError::Api { action: format!("{verb} {what}"), reason: error.to_string() }
}
