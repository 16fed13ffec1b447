//! The mesh API: administrators read and change the configuration.
//!
//! - A call stores all its resources at one revision, or none. Only one that is too large for a transaction takes several.
//! - If another client changes resources that a call was validated against, the call is validated again.
//! - Unchanged resources are not written.

mod change;
mod conditions;
mod connected;
mod editor;
mod transactions;
pub(crate) mod wire;

use std::sync::Arc;

use client::{Client, Get};
use config::{Compiled, validate_alone};
use proto::mesh::{
    ApplyRequest, ApplyResponse, DeleteRequest, DeleteResponse, GetRequest, GetResponse, ProxyStatusRequest,
    ProxyStatusResponse, mesh_server::Mesh,
};
use resources::{Documents, Id, KEY_PREFIX, Kind, KindFilter, Problem, SourceText, parse};
use tokio::sync::watch;
use tonic::{Request, Response, Status};
use types::{Revision, TrustDomain};

use crate::{cipher::Cipher, metrics::Metrics, peer, status::status};
use change::Change;
use editor::{Editor, blocking};

pub use connected::ConnectedProxies;

/// The namespace of resources if neither they nor the caller name one.
const DEFAULT_NAMESPACE: &str = "default";

/// The mesh API. Source: `proto/meshstore/mesh.proto`.
#[derive(Clone, Debug)]
pub struct MeshApi {
    client: Client,
    cipher: Cipher,
    metrics: Metrics,
    editor: Editor,
}

impl MeshApi {
    pub(crate) fn new(
        client: Client,
        cipher: Cipher,
        metrics: Metrics,
        txn_ops_max: usize,
        trust_domain: TrustDomain,
        compiled: watch::Receiver<Option<Arc<Compiled>>>,
    ) -> Self {
        let editor = Editor {
            client: client.clone(),
            cipher: cipher.clone(),
            txn_ops_max,
            trust_domain,
            compiled,
            known: Arc::default(),
        };
        Self { client, cipher, metrics, editor }
    }
}

#[tonic::async_trait]
impl Mesh for MeshApi {
    async fn apply(&self, request: Request<ApplyRequest>) -> Result<Response<ApplyResponse>, Status> {
        peer::require_admin(&request)?;
        let ApplyRequest { sources, dry_run, default_namespace } = request.into_inner();
        let read = blocking(move || Documents::read(&config::sources(sources), namespace(&default_namespace)));
        let Documents { parsed, deleted, passed_over, mut problems } = read.await.map_err(|error| status(&error))?;
        if !problems.is_empty() {
            self.metrics.validated(false);
            let alone = validate_alone(&parsed, &problems);
            problems.extend(alone);
            return Ok(Response::new(ApplyResponse { problems: wire::problems(problems), ..Default::default() }));
        }
        let deletions = deleted.into_iter().map(|parsed| Change::Delete(parsed.resource.id, Some(parsed.origin)));
        let changes = parsed.into_iter().map(|parsed| Change::Put(Box::new(parsed))).chain(deletions).collect();
        let outcome = self.editor.change(changes, dry_run).await.map_err(|error| status(&error))?;
        self.metrics.validated(outcome.problems.is_empty());
        Ok(Response::new(ApplyResponse {
            revision: outcome.revision.map_or(0, Revision::get),
            changes: outcome.changes,
            problems: wire::problems(outcome.problems),
            warnings: wire::problems([outcome.warnings, passed_over].concat()),
        }))
    }

    async fn get(&self, request: Request<GetRequest>) -> Result<Response<GetResponse>, Status> {
        peer::require_admin(&request)?;
        let GetRequest { kind, namespace, name, revision } = request.into_inner();
        let kinds: Result<Vec<_>, _> = kind.split(',').map(|kind| KindFilter::parse(kind.trim())).collect();
        let kinds = kinds.map_err(|unknown| unknown_kind(&unknown.message, &unknown.suggestion))?;
        let at = Revision::new(revision);
        let read = Get { revision: at, ..Get::prefix(KEY_PREFIX) };
        let response = self.client.get(read).await.map_err(|error| status(&error))?;
        let wanted = |id: &Id| {
            kinds.iter().any(|kinds| kinds.contains(id.kind))
                && (namespace.is_empty() || id.namespace == namespace || !id.kind.is_namespaced())
                && (name.is_empty() || id.name == name)
        };
        let found = response.kvs.iter().filter_map(|kv| Some((Id::of_key(&kv.key).filter(wanted)?, kv)));
        let mut found: Vec<_> = found.collect();
        found.sort_by(|(left, _), (right, _)| left.cmp(right));
        let mut resources: Vec<_> = found.into_iter().map(|(id, kv)| wire::stored(&id, kv, &self.cipher)).collect();
        let revision = at.unwrap_or(response.revision);
        conditions::add(&mut resources, revision, &self.client, &self.cipher).await.map_err(|error| status(&error))?;
        Ok(Response::new(GetResponse { revision: revision.get(), resources }))
    }

    async fn delete(&self, request: Request<DeleteRequest>) -> Result<Response<DeleteResponse>, Status> {
        peer::require_admin(&request)?;
        let DeleteRequest { names, sources, default_namespace, dry_run } = request.into_inner();
        let (ids, problems) =
            ids_to_delete(&self.client, names, config::sources(sources), namespace(&default_namespace)).await?;
        if !problems.is_empty() {
            return Ok(Response::new(DeleteResponse { problems: wire::problems(problems), ..Default::default() }));
        }
        let changes = ids.into_iter().map(|id| Change::Delete(id, None)).collect();
        let outcome = self.editor.change(changes, dry_run).await.map_err(|error| status(&error))?;
        Ok(Response::new(DeleteResponse {
            revision: outcome.revision.map_or(0, Revision::get),
            changes: outcome.changes,
            problems: wire::problems(outcome.problems),
        }))
    }

    async fn proxy_status(
        &self,
        request: Request<ProxyStatusRequest>,
    ) -> Result<Response<ProxyStatusResponse>, Status> {
        peer::require_admin(&request)?;
        let newest = Get { count_only: true, ..Get::prefix(KEY_PREFIX) };
        let revision = self.client.get(newest).await.map_err(|error| status(&error))?.revision.get();
        let proxies = self.metrics.registry.list().into_iter().map(wire::proxy).collect();
        Ok(Response::new(ProxyStatusResponse { revision, proxies }))
    }
}

fn namespace(given: &str) -> &str {
    if given.is_empty() { DEFAULT_NAMESPACE } else { given }
}

fn unknown_kind(message: &str, suggestion: &str) -> Status {
    let text = if suggestion.is_empty() { message.to_owned() } else { format!("{message}: {suggestion}") };
    Status::invalid_argument(text)
}

/// The resources that a call to delete names, each once.
async fn ids_to_delete(
    client: &Client,
    names: Vec<proto::mesh::ResourceName>,
    sources: Vec<SourceText>,
    default_namespace: &str,
) -> Result<(Vec<Id>, Vec<Problem>), Status> {
    let of_sources = default_namespace.to_owned();
    let (parsed, mut problems) =
        blocking(move || parse(&sources, &of_sources)).await.map_err(|error| status(&error))?;
    let mut ids: Vec<Id> = parsed.into_iter().map(|parsed| parsed.resource.id).collect();
    for name in names {
        let namespace = if name.namespace.is_empty() { default_namespace.to_owned() } else { name.namespace };
        match KindFilter::parse(&name.kind) {
            Ok(KindFilter::One(kind)) => ids.push(Id::new(kind, &namespace, &name.name)),
            Ok(KindFilter::Named(kind)) => ids.extend(only_stored(client, kind, &namespace, &name.name).await?),
            Ok(KindFilter::All) => {
                problems.push(Problem {
                    message: "resources are deleted by kind and name: add the kind".to_owned(),
                    ..Problem::default()
                });
            }
            Err(unknown) => {
                let (message, suggestion) = (unknown.message, unknown.suggestion);
                problems.push(Problem { message, suggestion, ..Problem::default() });
            }
        }
    }
    ids.sort();
    ids.dedup();
    Ok((ids, problems))
}

/// The resource that a name means if several API groups have its kind: the one that exists, else the first.
async fn only_stored(client: &Client, kind: &str, namespace: &str, name: &str) -> Result<Option<Id>, Status> {
    let candidates: Vec<_> = Kind::named(kind).map(|kind| Id::new(kind, namespace, name)).collect();
    let mut stored = Vec::new();
    for id in &candidates {
        let found = client.get(Get::key(id.key())).await.map_err(|error| status(&error))?;
        stored.extend(found.kvs.first().map(|_| id));
    }
    if let [first, _, ..] = stored[..] {
        let kinds: Vec<_> = stored.iter().map(|id| format!("{}.{}", id.kind.names().plural, id.kind.group())).collect();
        return Err(Status::invalid_argument(format!(
            "several API groups have a {first}: name the kind as {}",
            kinds.join(" or ")
        )));
    }
    Ok(stored.pop().or(candidates.first()).cloned())
}

#[cfg(test)]
mod tests;
