//! The services of a peer in the store.

use client::{Client, ClientError, Get, KeyValue, Op};
use config::{Peer, Snapshot, validate_workload};
use proto::federation::{ExportedPort, ExportedService, ExportedSubset};
use resources::{
    Id, Kind, Resource, Spec, Typed,
    kinds::service_import::{ImportedPort, ImportedSubset, ServiceImport},
};

use super::key_prefix;

/// The most bytes of one import. It is enough for some hundred subsets.
const BYTES_MAX: usize = 64 << 10;

/// A stored service of a peer.
#[derive(Clone, Debug)]
pub struct Import {
    id: Id,
    /// `NAMESPACE/NAME`, as the peer calls it.
    pub service: String,
    /// The name by which this cluster's workloads call it.
    pub host: String,
    /// The peer's name for its content.
    pub digest: String,
}

impl Import {
    /// `None` unless `resource` is an import from `peer`.
    fn of(resource: &Resource, peer: &str) -> Option<Self> {
        let id = &resource.id;
        let (service, _) = ServiceImport::service_and_peer(id).filter(|(_, from)| *from == peer)?;
        Some(Self {
            id: id.clone(),
            service: format!("{}/{service}", id.namespace),
            host: ServiceImport::host_name(id)?,
            digest: ServiceImport::of(&resource.spec)?.digest.clone(),
        })
    }

    /// The operation that deletes it.
    pub fn delete(&self) -> Op {
        Op::delete(self.id.key())
    }
}

pub(super) fn in_snapshot(snapshot: &Snapshot, peer: &str) -> Vec<Import> {
    snapshot.all::<ServiceImport>().filter_map(|(stored, _)| Import::of(&stored.resource, peer)).collect()
}

fn port(ExportedPort { number, name, protocol, subsets }: ExportedPort) -> ImportedPort {
    let subset = |ExportedSubset { name, server_name, endpoints }| ImportedSubset { name, server_name, endpoints };
    ImportedPort { number, name, protocol, subsets: subsets.into_iter().map(subset).collect() }
}

/// Its services in the store, which may be ahead of this member's configuration.
pub async fn read_imports(peer: &Peer, store: &Client) -> Result<Vec<Import>, ClientError> {
    let all = store.get(Get::prefix(key_prefix(Kind::ServiceImport))).await?;
    let read = |kv: &KeyValue| Import::of(&Resource::from_json(&Id::of_key(&kv.key)?, &kv.value).ok()?, peer.name());
    Ok(all.kvs.iter().filter_map(read).collect())
}

/// Checks a service that it has sent. Returns its import, and the operation that stores it.
///
/// # Errors
/// What is wrong with the service.
pub fn put_import(peer: &Peer, service: ExportedService) -> Result<(Import, Op), String> {
    let ExportedService { namespace, name, digest, service_accounts, ports } = service;
    let import = ServiceImport { digest, service_accounts, ports: ports.into_iter().map(port).collect() };
    let import = Resource::new(ServiceImport::id(&namespace, &name, peer.name()), Spec::ServiceImport(import));
    let json = import.to_json();
    if json.len() > BYTES_MAX {
        return Err(format!("it takes {} bytes, and the limit is {BYTES_MAX}", json.len()));
    }
    if let Some(problem) = validate_workload(&import).into_iter().next() {
        return Err(problem.message);
    }
    Ok((Import::of(&import, peer.name()).expect("its name ends with the peer's"), Op::put(import.id.key(), json)))
}
