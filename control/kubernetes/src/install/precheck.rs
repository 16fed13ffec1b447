//! Reads a cluster before an installation, for what the mesh would reject or ignore.

use std::collections::BTreeMap;

use resources::Kind;
use serde_json::Value;
use types::ClusterDomain;

use super::cluster::{Cluster, InstallError, object_ref};
use crate::{
    ignored::{HonouredLabels, Ignored, ignored_settings},
    json::text,
    syncer::{self, Source},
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
    /// The objects that have each ignored setting.
    ignored: BTreeMap<Ignored, Vec<String>>,
}

impl Precheck {
    /// # Errors
    /// [`InstallError::Rejected`] if the mesh would reject a resource.
    pub(super) async fn run(
        cluster: &Cluster,
        own_namespace: &str,
        labels: HonouredLabels,
    ) -> Result<Self, InstallError> {
        let mut found = Self::default();
        let mut rejected = Vec::new();
        let builtin = [Source::Kind(Kind::Namespace), Source::Kind(Kind::Service), Source::Pod];
        for source in builtin.into_iter().chain(Source::custom()) {
            for version in source.versions() {
                let check = |object: &Value| {
                    let namespace = text(&object["metadata"]["namespace"]);
                    found.has_workloads |=
                        source == Source::Pod && !namespace.starts_with("kube-") && namespace != own_namespace;
                    for setting in ignored_settings(source.name(), object, own_namespace, labels) {
                        found.ignored.entry(setting).or_default().push(object_ref(object));
                    }
                    let errors = syncer::review(object, &ClusterDomain::default()).errors;
                    (!errors.is_empty()).then(|| format!("  {}: {}", object_ref(object), errors.join("; ")))
                };
                if let Some(rejections) = cluster.list(&source.api_resource(version), check).await? {
                    rejected.extend(rejections);
                    found.has_gateway_api |= source == Source::Kind(Kind::GatewayClass);
                    break;
                }
            }
        }
        if rejected.is_empty() { Ok(found) } else { Err(InstallError::Rejected(rejected)) }
    }

    /// Lines that describe the ignored settings which may guard access, or the others.
    pub fn ignored(&self, may_guard_access: bool) -> Vec<String> {
        let mut lines = Vec::new();
        for (setting, objects) in self.ignored.iter().filter(|(one, _)| one.may_guard_access == may_guard_access) {
            lines.push(format!("  {}", setting.message));
            lines.extend(objects.iter().take(NAMED_MAX).map(|object| format!("    {object}")));
            lines.extend((objects.len() > NAMED_MAX).then(|| format!("    and {} more", objects.len() - NAMED_MAX)));
        }
        lines
    }
}
