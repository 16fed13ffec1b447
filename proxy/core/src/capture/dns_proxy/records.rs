//! The DNS records of the mesh's names. Source: Kubernetes' DNS-based service discovery specification.

use std::collections::BTreeSet;

use dns::{name_of, port_and_host};
use hickory_resolver::proto::{
    op::Query,
    rr::{
        Name, RData, Record, RecordType,
        rdata::{PTR, SRV},
    },
};
use rand::seq::SliceRandom;
use types::virtual_ip;

use super::names::{MeshName, MeshNames};
use crate::{
    capture::ApplicationState,
    snapshot::{ServiceIndex, Snapshot},
};

/// The TTL of the mesh's records, which is short because instances come and go. Source: the default of the `kubernetes`
/// plugin of `CoreDNS`.
const TTL_SECONDS: u32 = 5;

/// What the mesh knows about a query.
pub(super) enum MeshRecords {
    /// The authoritative records, which may be none.
    Complete(Vec<Record>),
    /// The name exists, but the upstream DNS has its records of this type.
    NameOnly,
    Unknown,
}

pub(super) fn find(state: &ApplicationState, snapshot: &Snapshot, query: &Query) -> MeshRecords {
    let (names, services) = (&state.names, snapshot.services());
    let text = name_of(query);
    let address_type = if state.is_ipv6_only { RecordType::AAAA } else { RecordType::A };
    let data = match (query.query_type(), names.find(snapshot, &text)) {
        (RecordType::PTR, None) => ptr_record(names, snapshot, query.name()).map(|data| vec![data]),
        (RecordType::SRV, found) if found.as_ref().is_none_or(|name| !name.is_service) => {
            let (port, name) = port_and_host(&text).map(|(port, host)| (port, names.find(snapshot, host))).unzip();
            let has_port = |name: &MeshName| {
                name.is_service
                    && services.ports(&name.host).iter().any(|one| Some(&*one.cluster.config.port_name) == port)
            };
            name.flatten().filter(has_port).map(|name| srv_records(services, &name, port))
        }
        (_, None) => None,
        (RecordType::SRV, Some(name)) => Some(srv_records(services, &name, None)),
        (kind, Some(name)) if kind == address_type => Some(address_records(state, snapshot, &name)),
        // A real address of the other family, or a CNAME record, would bypass the mesh.
        (RecordType::A | RecordType::AAAA | RecordType::CNAME, Some(_)) => Some(Vec::new()),
        (_, Some(name)) if name.is_service => Some(Vec::new()),
        (_, Some(_)) => return MeshRecords::NameOnly,
    };
    let record = |data| Record::from_rdata(query.name().clone(), TTL_SECONDS, data);
    data.map_or(MeshRecords::Unknown, |data: Vec<_>| MeshRecords::Complete(data.into_iter().map(record).collect()))
}

/// The A records of a name, or in a pod without IPv4 its AAAA records.
fn address_records(state: &ApplicationState, snapshot: &Snapshot, name: &MeshName) -> Vec<RData> {
    let targets = MeshNames::targets(name, snapshot.services().ports(&name.host));
    let mut records: Vec<_> = if state.is_ipv6_only {
        targets.iter().map(|target| RData::AAAA(virtual_ip::to_ipv6(state.names.virtual_ip(target)).into())).collect()
    } else {
        // Instances on different ports share the address of their host.
        let addresses: BTreeSet<_> = targets.iter().map(|target| state.address_of(snapshot, target)).collect();
        addresses.into_iter().map(|address| RData::A(address.into())).collect()
    };
    // Shuffling spreads the load, because most clients use the first record. Source: the `loadbalance` plugin of
    // `CoreDNS`.
    records.shuffle(&mut rand::rng());
    records
}

/// The SRV records of a Service's port with this name, or of all its ports.
fn srv_records(services: &ServiceIndex, name: &MeshName, port_name: Option<&str>) -> Vec<RData> {
    let ports = services.ports(&name.host).iter().filter(|_| name.is_service);
    let ports = ports.filter(|port| port_name.is_none_or(|wanted| port.cluster.config.port_name == wanted));
    let records = ports.flat_map(|port| {
        let targets = MeshNames::targets(name, std::slice::from_ref(port)).into_iter();
        targets.filter_map(|target| Some(RData::SRV(SRV::new(0, 1, port.number, dns_name(&target)?))))
    });
    records.collect()
}

/// The PTR record of a virtual IP.
fn ptr_record(names: &MeshNames, snapshot: &Snapshot, name: &Name) -> Option<RData> {
    let std::net::IpAddr::V4(address) = virtual_ip::canonical(name.parse_arpa_name().ok()?.addr()) else { return None };
    Some(RData::PTR(PTR(dns_name(&names.at(snapshot, address)?)?)))
}

fn dns_name(name: &MeshName) -> Option<Name> {
    Name::from_ascii(format!("{}.", name.fqdn())).ok()
}
