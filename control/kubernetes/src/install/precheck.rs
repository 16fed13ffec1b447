//! Reads a cluster for what the mesh would reject or ignore: before an installation, and before a namespace moves from
//! Istio.

use std::collections::{BTreeMap, BTreeSet};

use compiler::istio_namespaces::namespace_of;
use resources::{Diagnostic, Kind, ROOT_NAMESPACE};
use serde_json::Value;
use types::pod::CONTAINER;

use super::cluster::{Cluster, InstallError, object_ref};
use crate::{
    ignored::{Ignored, ignored_settings},
    istio,
    json::{pick, text},
    node,
    settings::Settings,
    syncer::{self, Source},
    webhooks::rejection_after_move,
};

/// How many objects are named for one ignored setting.
const NAMED_MAX: usize = 10;

/// What a cluster has before an installation.
#[derive(Debug, Default)]
pub struct Precheck {
    /// Whether pods run outside the namespaces of the system.
    pub(super) has_workloads: bool,
    /// Whether the cluster has the CRDs of the Gateway API.
    pub has_gateway_api: bool,
    /// Whether the cluster has Istio. Then only what is outside Istio's namespaces stops an installation.
    pub has_istio: bool,
    /// The `metadata` of each namespace.
    namespaces: BTreeMap<String, Value>,
    /// The namespaces that have a label or a pod of the mesh.
    in_mesh: BTreeSet<String>,
    /// The errors of each resource that the mesh would reject.
    rejected: BTreeMap<String, String>,
    /// Why the injector would reject the pods with Istio's proxy, by the name that their replicas share.
    rejected_pods: BTreeMap<String, String>,
    /// The objects that have each ignored setting.
    ignored: BTreeMap<Ignored, Vec<String>>,
}

impl Precheck {
    pub(super) async fn run(cluster: &Cluster, settings: &Settings) -> Result<Self, InstallError> {
        let mut found = Self { has_istio: cluster.has_istio().await?, ..Self::default() };
        // The check of a pod needs its namespace.
        let builtin = [Source::Kind(Kind::Namespace), Source::Kind(Kind::Service), Source::Pod];
        for source in builtin.into_iter().chain(Source::custom()) {
            for version in source.versions() {
                let check = |object: &Value| {
                    found.check(source, object, settings);
                    None::<()>
                };
                if cluster.list(&source.api_resource(version), check).await?.is_some() {
                    found.has_gateway_api |= source == Source::Kind(Kind::GatewayClass);
                    break;
                }
            }
        }
        Ok(found)
    }

    fn check(&mut self, source: Source, object: &Value, settings: &Settings) {
        let labels = settings.proxies.labels();
        for setting in ignored_settings(source.name(), object, &settings.namespace, labels) {
            self.ignored.entry(setting).or_default().push(object_ref(object));
        }
        let errors = syncer::review(object, &settings.domain).errors;
        self.rejected.extend((!errors.is_empty()).then(|| (object_ref(object), errors.join("; "))));
        let metadata = &object["metadata"];
        if source == Source::Kind(Kind::Namespace) {
            let name = text(&metadata["name"]);
            self.in_mesh.extend(labels.add_to_mesh(metadata).then(|| name.to_owned()));
            self.namespaces.insert(name.to_owned(), pick(metadata, &["labels", "annotations"]));
        } else if source == Source::Pod {
            self.check_pod(object, settings);
        }
    }

    fn check_pod(&mut self, pod: &Value, settings: &Settings) {
        let metadata = &pod["metadata"];
        let namespace = text(&metadata["namespace"]);
        self.has_workloads |= !namespace.starts_with("kube-") && namespace != settings.namespace;
        if node::has_container(pod, CONTAINER) || node::is_in_mesh(pod) {
            self.in_mesh.insert(namespace.to_owned());
        } else if istio::has_proxy(pod)
            && let Some(metadata_of_namespace) = self.namespaces.get(namespace)
            && let Some(rejection) = rejection_after_move(pod, metadata_of_namespace, settings)
        {
            let shared = metadata["generateName"].as_str().map(|prefix| format!("Pod {namespace}/{prefix}*"));
            self.rejected_pods.insert(shared.unwrap_or_else(|| object_ref(pod)), rejection);
        }
    }

    /// Whether an object is in a namespace of Istio. The servers decide that by the same rule.
    fn is_left_to_istio(&self, object: &str) -> bool {
        let namespace = namespace_of(object);
        self.has_istio && !["", ROOT_NAMESPACE].contains(&namespace) && !self.in_mesh.contains(namespace)
    }

    /// A line for each resource that the mesh would reject, outside Istio's namespaces.
    pub(super) fn rejected(&self) -> Vec<String> {
        let of_mesh = self.rejected.iter().filter(|(object, _)| !self.is_left_to_istio(object));
        of_mesh.map(|(object, errors)| format!("  {object}: {errors}")).collect()
    }

    /// Lines that describe the ignored settings outside Istio's namespaces: those that may guard access, or the others.
    pub fn ignored(&self, may_guard_access: bool) -> Vec<String> {
        let mut lines = Vec::new();
        for (setting, objects) in self.ignored.iter().filter(|(one, _)| one.may_guard_access == may_guard_access) {
            let objects: Vec<_> = objects.iter().filter(|object| !self.is_left_to_istio(object)).collect();
            lines.extend((!objects.is_empty()).then(|| format!("  {}", setting.message)));
            lines.extend(objects.iter().take(NAMED_MAX).map(|object| format!("    {object}")));
            lines.extend((objects.len() > NAMED_MAX).then(|| format!("    and {} more", objects.len() - NAMED_MAX)));
        }
        lines
    }

    /// What would stop the move of a namespace from Istio: a rejected resource or pod, or an ignored setting that may
    /// guard access.
    pub fn obstacles(&self) -> Vec<Diagnostic> {
        let guarding = self.ignored.iter().filter(|(setting, _)| setting.may_guard_access);
        let ignored = guarding.flat_map(|(setting, objects)| objects.iter().map(|object| (object, &setting.message)));
        let diagnostic = |(object, message): (&String, &String)| Diagnostic {
            resource: object.clone(),
            message: message.clone(),
            ..Diagnostic::default()
        };
        self.rejected.iter().chain(&self.rejected_pods).chain(ignored).map(diagnostic).collect()
    }
}

impl Cluster {
    /// The [obstacles](Precheck::obstacles) to a move to the installed mesh. `None` if the cluster has no Istio.
    ///
    /// # Errors
    /// The user may not list the pods and resources of all namespaces.
    pub async fn obstacles(&self) -> Result<Option<Vec<Diagnostic>>, InstallError> {
        if !self.has_istio().await? {
            return Ok(None);
        }
        let mut settings = Settings::default();
        settings.proxies.node_agent.enabled = self.is_node_agent_enabled().await?;
        Ok(Some(Precheck::run(self, &settings).await?.obstacles()))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A cluster with an unsupported VirtualService and an EnvoyFilter in one namespace.
    fn precheck(has_istio: bool, namespace: &str, labels: &Value) -> Precheck {
        let mut found = Precheck { has_istio, ..Precheck::default() };
        let own = json!({"kind": "Namespace", "metadata": {"name": namespace, "labels": labels}});
        found.check(Source::Kind(Kind::Namespace), &own, &Settings::default());
        for kind in ["VirtualService", "EnvoyFilter"] {
            let metadata = json!({"name": "a", "namespace": namespace});
            let object = json!({"apiVersion": "networking.istio.io/v1", "kind": kind, "metadata": metadata, "spec": {"hostz": []}});
            let source = Source::custom().find(|source| source.name() == kind).unwrap();
            found.check(source, &object, &Settings::default());
        }
        found
    }

    #[test]
    fn only_the_namespaces_of_istio_do_not_stop_an_installation() {
        let (of_istio, ours) = (json!({"istio-injection": "enabled"}), json!({"meshstore.io/inject": "enabled"}));
        for (has_istio, namespace, labels, stops) in [
            (true, "shop", &of_istio, false),
            (true, "shop", &ours, true),
            (true, ROOT_NAMESPACE, &of_istio, true),
            (false, "shop", &of_istio, true),
        ] {
            let found = precheck(has_istio, namespace, labels);
            assert_eq!([found.rejected().is_empty(), found.ignored(true).is_empty()], [!stops; 2], "{found:?}");
            assert_eq!(found.obstacles().len(), 2, "{found:?}");
        }
    }
}
