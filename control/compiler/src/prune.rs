//! What `mesh apply --prune` deletes: the stored resources that are no longer in the files.
//!
//! - The deletions are documents of the same call, so the control plane validates and stores the whole change together.
//! - Each has the listed `resourceVersion` as a precondition. If the resource changes meanwhile, nothing is applied.

use std::collections::BTreeSet;

use proto::mesh::{Resource, Source};
use resources::{Owner, ROOT_NAMESPACE, kinds::CREATED_BY};
use serde_json::{Value, json};

use crate::{
    analyze::declared_resources,
    selection::{has_labels, is_namespaced},
};

/// Kinds that other commands create. They are pruned only by files that manage the kind themselves.
const MADE_BY_COMMANDS: [&str; 3] = ["HostGrant", "EditorGrant", "ClusterPeer"];

/// The resources that a set of files declares, and which of the others may be deleted.
#[derive(Debug)]
pub struct Pruner<'a> {
    declared: Vec<Resource>,
    selector: &'a [(String, String)],
    all: bool,
}

/// The result of pruning one namespace.
#[derive(Debug, Default)]
pub struct Deletions {
    /// One JSON document for each resource to delete.
    pub documents: Vec<String>,
    /// Whether the files lack the mesh's default `PeerAuthentication`, which stays nevertheless.
    pub keeps_default_policy: bool,
}

impl<'a> Pruner<'a> {
    /// Prunes the resources that have the labels of `selector`. `all` says that the user has asked to prune resources
    /// with any labels.
    pub fn new(sources: Vec<Source>, default_namespace: &str, selector: &'a [(String, String)], all: bool) -> Self {
        Self { declared: declared_resources(sources, default_namespace), selector, all }
    }

    /// The namespaces to prune.
    pub fn namespaces(&self) -> BTreeSet<&str> {
        // Cluster-scoped resources are never pruned, because those that the files lack have other owners.
        let namespaced = self.declared.iter().filter(|resource| is_namespaced(resource));
        namespaced.map(|resource| resource.namespace.as_str()).collect()
    }

    /// What to delete of the `stored` resources of one of the [`Self::namespaces`].
    pub fn deletions(&self, namespace: &str, stored: &[Resource]) -> Deletions {
        let kept: BTreeSet<_> = self.declared.iter().map(name).collect();
        let stale = stored.iter().filter(|resource| resource.namespace == namespace && !kept.contains(&name(resource)));
        let stale = stale.filter(|resource| {
            !MADE_BY_COMMANDS.contains(&&*resource.kind)
                || self.declared.iter().any(|other| other.kind == resource.kind)
        });
        let mut deletions = Deletions::default();
        for resource in stale {
            if self.all && is_default_policy(resource) {
                deletions.keeps_default_policy = true;
            } else {
                deletions.documents.extend(self.deletion(resource));
            }
        }
        deletions
    }

    /// The document that deletes a resource, if it is selected.
    fn deletion(&self, resource: &Resource) -> Option<String> {
        let Resource { kind, namespace, name, json, mod_revision, .. } = resource;
        let stored: Value = serde_json::from_str(json).ok()?;
        // No file has what workloads register, what a controller syncs, or what a command has created.
        let is_applied = stored["status"]["owner"] == Owner::User.to_string()
            && stored["metadata"]["annotations"][CREATED_BY].is_null();
        let is_selected = has_labels(resource, self.selector) && is_applied;
        let metadata = json!({"name": name, "namespace": namespace, "resourceVersion": mod_revision.to_string()});
        let document =
            json!({"$patch": "delete", "apiVersion": stored.get("apiVersion")?, "kind": kind, "metadata": metadata});
        is_selected.then(|| document.to_string())
    }
}

/// Whether it is the policy that a new mesh has. Files from another mesh lack it, and plaintext would be accepted
/// without it.
fn is_default_policy(resource: &Resource) -> bool {
    resource.kind == "PeerAuthentication" && resource.namespace == ROOT_NAMESPACE && resource.name == "default"
}

fn name(resource: &Resource) -> [&str; 4] {
    [&resource.group, &resource.kind, &resource.namespace, &resource.name]
}
