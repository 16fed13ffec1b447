//! `mesh apply --prune`: deletes the resources that are no longer in the files.
//!
//! - The deletions are documents of the same call, so the control plane validates and stores the whole change together.
//! - Each has the listed `resourceVersion` as a precondition. If the resource changes meanwhile, nothing is applied.

use std::{
    collections::BTreeSet,
    io::{self, Write},
};

use client::{
    Client,
    mesh::{GetRequest, Resource, Source},
};
use resources::{Owner, ROOT_NAMESPACE};
use serde_json::{Value, json};

use super::{
    CREATED_BY, failed, is_namespaced,
    labels::{self, Label},
};
use crate::failure::Failure;

/// Kinds that other commands create. They are pruned only by files that manage the kind themselves.
const MADE_BY_COMMANDS: [&str; 3] = ["HostGrant", "EditorGrant", "ClusterPeer"];

#[derive(Debug, clap::Args)]
pub(super) struct PruneArgs {
    /// Also delete the resources of the files' namespaces that are not in the files; needs --selector or --all
    #[arg(long, requires = "pruned")]
    prune: bool,
    /// Prune only resources with these labels
    #[arg(short = 'l', long, value_name = "NAME=VALUE,…", value_delimiter = ',', value_parser = labels::parse, group = "pruned", requires = "prune")]
    selector: Vec<Label>,
    /// Prune resources with any labels
    #[arg(long, group = "pruned", requires = "prune")]
    all: bool,
}

impl PruneArgs {
    /// The documents that delete what `sources` lack. `None` without `--prune`.
    pub(super) async fn deletions(
        &self,
        client: &Client,
        sources: &[Source],
        namespace: &str,
    ) -> Result<Option<Source>, Failure> {
        if !self.prune {
            return Ok(None);
        }
        // `--all=false` satisfies the parser.
        if !self.all && self.selector.is_empty() {
            return Err(Failure::bad_args("--prune needs --selector, or --all to prune resources with any labels"));
        }
        let declared = config::declared_resources(sources.to_vec(), namespace);
        let kept: BTreeSet<_> = declared.iter().map(name).collect();
        let mut documents = Vec::new();
        // Other cluster-scoped resources have other owners.
        let namespaced = declared.iter().filter(|resource| is_namespaced(resource));
        for namespace in namespaced.map(|resource| &resource.namespace).collect::<BTreeSet<_>>() {
            let request = GetRequest { namespace: namespace.clone(), ..GetRequest::default() };
            let stored = client.mesh_get(request).await.map_err(failed)?.resources;
            let stale =
                stored.iter().filter(|resource| resource.namespace == *namespace && !kept.contains(&name(resource)));
            let stale = stale.filter(|resource| {
                !MADE_BY_COMMANDS.contains(&&*resource.kind) || declared.iter().any(|other| other.kind == resource.kind)
            });
            for resource in stale {
                if self.all && is_default_policy(resource) {
                    writeln!(
                        io::stderr(),
                        "Warning: --all keeps PeerAuthentication {ROOT_NAMESPACE}/default, which sets mTLS for the whole mesh: add \
                         it to the files, or run 'meshstore mesh delete peerauthentication default -n {ROOT_NAMESPACE}'"
                    )?;
                } else {
                    documents.extend(self.deletion(resource));
                }
            }
        }
        Ok(Some(Source { name: "--prune".to_owned(), text: documents.join("\n---\n") }))
    }

    /// The document that deletes a resource, if the flags select it.
    fn deletion(&self, resource: &Resource) -> Option<String> {
        let Resource { kind, namespace, name, json, mod_revision, .. } = resource;
        let stored: Value = serde_json::from_str(json).ok()?;
        let has_labels = labels::selects(&self.selector, resource);
        // No file has what workloads register, what a controller syncs, or what a command has created.
        let is_applied = stored["status"]["owner"] == Owner::User.to_string()
            && stored["metadata"]["annotations"][CREATED_BY].is_null();
        let is_selected = has_labels && is_applied;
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
