//! The services of a peer in the store.

use client::{ClientError, Get};
use proto::federation::{ExportedInstance, ExportedPort, ExportedService, ExportedSubset};
use resources::{
    Id, KEY_PREFIX, Kind, Resource, Spec, Typed,
    kinds::service_import::{ImportedInstance, ImportedPort, ImportedSubset, ServiceImport},
};

use crate::config_store::{Change, ConfigStore};

/// Maximum number of bytes of one import.
const BYTES_MAX: usize = 256 << 10;
/// A port becomes an xDS cluster of every Envoy. With its subset of all endpoints, it counts as ten items.
const PORT_ITEMS: usize = 9;
/// Names and labels count as one more item for each this many bytes.
const ITEM_BYTES: usize = 512;

/// A stored service of a peer.
#[derive(Clone, Debug)]
pub struct Import {
    /// The name of its `ServiceImport`.
    pub id: Id,
    /// `NAMESPACE/NAME`, as the peer calls it.
    pub service: String,
    /// The peer's digest of its content.
    pub digest: String,
    /// The number of its ports, subsets, service accounts and ports of instances. Each takes memory on every member.
    pub items: usize,
    /// The number of its xDS clusters: one for each subset of each port.
    pub clusters: usize,
}

impl Import {
    /// `None` unless `resource` is an import from `peer`.
    fn of(resource: &Resource, peer: &str) -> Option<Self> {
        let id = &resource.id;
        let (service, _) = ServiceImport::service_and_peer(id).filter(|(_, from)| *from == peer)?;
        let import = ServiceImport::of(&resource.spec)?;
        let ports = import.ports.iter().map(|port| PORT_ITEMS + port.subsets.len());
        let instances = import.instances.iter().map(|instance| instance.ports.len().max(1));
        Some(Self {
            id: id.clone(),
            service: format!("{}/{service}", id.namespace),
            digest: import.digest.clone(),
            items: import.service_accounts.len()
                + ports.chain(instances).sum::<usize>()
                + resource.to_json().len() / ITEM_BYTES,
            clusters: import.ports.iter().map(|port| port.subsets.len().max(1)).sum(),
        })
    }
}

fn port(ExportedPort { number, name, protocol, subsets }: ExportedPort) -> ImportedPort {
    let subset = |ExportedSubset { name, server_name, endpoints }| ImportedSubset { name, server_name, endpoints };
    ImportedPort { number, name, protocol, subsets: subsets.into_iter().map(subset).collect() }
}

fn instance(ExportedInstance { id, labels, locality, weight, ports, hostname }: ExportedInstance) -> ImportedInstance {
    ImportedInstance { id, labels, locality, weight, ports, hostname }
}

/// The services of the peer with this name in the store, which may be ahead of this member's configuration.
pub async fn read_imports(peer: &str, config_store: &ConfigStore) -> Result<Vec<Import>, ClientError> {
    let prefix = format!("{KEY_PREFIX}{}/{}/", Kind::ServiceImport.key_group(), Kind::ServiceImport.name());
    let all = config_store.read(Get::prefix(prefix)).await?;
    Ok(all.iter().filter_map(|record| Import::of(record.content.as_ref().ok()?, peer)).collect())
}

/// Why a service that a peer has sent cannot be imported.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// Its JSON has this many bytes.
    #[error("it takes {0} bytes, and the limit is {BYTES_MAX}")]
    TooLarge(usize),
    /// It fails the validation of a `ServiceImport`.
    #[error("{}", .0.message)]
    Invalid(Box<resources::FieldError>),
}

/// Checks a service that the peer with this name has sent. Returns its import, and the change that stores it.
pub fn put_import(peer: &str, service: ExportedService) -> Result<(Import, Change), ImportError> {
    let import = service_import(peer, service)?;
    Ok((Import::of(&import, peer).expect("its name ends with the peer's"), Change::put(import)))
}

/// The valid `ServiceImport` of a service of the peer with this name.
pub(crate) fn service_import(peer: &str, service: ExportedService) -> Result<Resource, ImportError> {
    let ExportedService { namespace, name, digest, service_accounts, ports, instances, headless, client_ip_affinity } =
        service;
    let ports = ports.into_iter().map(port).collect();
    let instances = instances.into_iter().map(instance).collect();
    let import = ServiceImport { digest, service_accounts, ports, instances, headless, client_ip_affinity };
    let import = Resource::new(ServiceImport::id(&namespace, &name, peer), Spec::ServiceImport(import));
    let json = import.to_json();
    if json.len() > BYTES_MAX {
        return Err(ImportError::TooLarge(json.len()));
    }
    let [errors, _] = import.validate();
    if let Some(error) = errors.into_iter().next() {
        return Err(ImportError::Invalid(Box::new(error)));
    }
    Ok(import)
}
