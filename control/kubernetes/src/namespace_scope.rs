//! The namespaces in which the servers may read Secrets and deploy gateways, by the chart's value `rbac.namespaces`.

use std::collections::BTreeSet;

use crate::settings::Settings;

/// Some namespaces, or by default all.
#[derive(Clone, Debug, Default)]
pub(crate) struct NamespaceScope(BTreeSet<String>);

/// A namespace is outside the [`NamespaceScope`].
#[derive(Debug, thiserror::Error)]
#[error(
    "the servers have no access to the namespace {0}: ask an administrator to add it to the mesh's value rbac.namespaces"
)]
pub(crate) struct OutOfScope(String);

impl NamespaceScope {
    /// The namespaces of the value `rbac.namespaces`, and that of the servers. The chart's `rbac.yaml` must agree with
    /// this.
    pub(crate) fn of(settings: &Settings) -> Self {
        let mut namespaces = settings.proxies.rbac.namespaces.clone();
        if !namespaces.is_empty() {
            namespaces.insert(settings.namespace.clone());
        }
        Self(namespaces)
    }

    pub(crate) fn is_cluster_wide(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn check(&self, namespace: &str) -> Result<(), OutOfScope> {
        if self.is_cluster_wide() || self.0.contains(namespace) {
            Ok(())
        } else {
            Err(OutOfScope(namespace.to_owned()))
        }
    }

    /// The namespace of each watch that the scope needs. There is at least one, and `None` stands for the whole
    /// cluster.
    pub(crate) fn watches(&self) -> Vec<Option<String>> {
        if self.is_cluster_wide() { vec![None] } else { self.0.iter().cloned().map(Some).collect() }
    }
}
