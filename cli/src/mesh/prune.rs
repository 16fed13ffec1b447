//! `mesh apply --prune`: deletes the resources that are no longer in the files. [`Pruner`] decides which.

use std::io::{self, Write};

use client::{
    Client,
    mesh::{GetRequest, Source},
};
use compiler::Pruner;
use resources::ROOT_NAMESPACE;

use super::{
    failed,
    labels::{self, Label},
};
use crate::failure::Failure;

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
        // clap requires `--all` or `--selector`, but also accepts `--all=false` for that.
        if !self.all && self.selector.is_empty() {
            return Err(Failure::bad_args("--prune needs --selector, or --all to prune resources with any labels"));
        }
        let pruner = Pruner::new(sources.to_vec(), namespace, &self.selector, self.all);
        let mut documents = Vec::new();
        for namespace in pruner.namespaces() {
            let request = GetRequest { namespace: namespace.to_owned(), ..GetRequest::default() };
            let stored = client.mesh_get(request).await.map_err(failed)?.resources;
            let deletions = pruner.deletions(namespace, &stored);
            if deletions.keeps_default_policy {
                writeln!(
                    io::stderr(),
                    "Warning: --all keeps PeerAuthentication {ROOT_NAMESPACE}/default, which sets mTLS for the whole mesh: add \
                     it to the files, or run 'meshstore mesh delete peerauthentication default -n {ROOT_NAMESPACE}'"
                )?;
            }
            documents.extend(deletions.documents);
        }
        Ok(Some(Source { name: "--prune".to_owned(), text: documents.join("\n---\n") }))
    }
}
