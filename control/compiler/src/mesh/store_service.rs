//! The Service `store.meshstore-system`, by which applications call the store.
//!
//! It is never stored. The indexes get it as a derived resource while a `StoreGrant` exists. Its endpoints are the
//! control plane ports of the members, which register themselves as workloads.
//!
//! - No resource changes its TLS settings. The SNI limits a connection to etcd's API. With another SNI, an application
//!   could call the CA with its proxy's certificate.
//! - It selects only registered workloads. No proxy gets a certificate in its namespace, so only members can register
//!   there.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use resources::{
    GoDuration, Id, Kind, ROOT_NAMESPACE, Resolution, Resource, Spec, StoredResource,
    kinds::{
        destination_rule::{ClientTlsMode, Http2KeepAlive},
        service::{Service, ServicePort},
        store_grant::{STORE_SERVICE, StoreGrant, is_store_service},
        workload_entry::WorkloadEntry,
    },
};
use types::{Revision, SYSTEM_NAMESPACE, ServiceAccount, SpiffeId, TrustDomain, names::STORE_SNI};

use super::{ChangedResource, Host, Snapshot, destination_rules::Policy};

/// etcd's client port.
const PORT: u32 = 2379;
/// The name declares the protocol. So proxies also forward the HTTP/1.1 requests for the JSON gateway by HTTP/2.
const PORT_NAME: &str = "http2";
/// The timeout for connecting to a member. It leaves time to try another within etcdctl's default timeout of five
/// seconds.
const CONNECT_TIMEOUT: GoDuration = GoDuration(Duration::from_secs(2));
/// The interval and the timeout of HTTP/2 pings. They end the calls that wait for a frozen member.
const KEEPALIVE: GoDuration = GoDuration(Duration::from_secs(5));

/// Whether the mesh has the Service.
pub fn exists(snapshot: &Snapshot) -> bool {
    snapshot.all_in::<StoreGrant>(ROOT_NAMESPACE).next().is_some()
}

/// The workload that the member with this ID registers. `host` and `port` are the advertised address of its control
/// plane port.
pub fn member_entry(member: &str, host: &str, port: u16) -> Resource {
    let service_account = ServiceAccount::server().as_str().to_owned();
    let id = Id::new(Kind::WorkloadEntry, SYSTEM_NAMESPACE, &format!("{STORE_SERVICE}-{member}.{service_account}"));
    let entry = WorkloadEntry {
        address: host.trim_end_matches('.').to_ascii_lowercase(),
        ports: [(PORT_NAME.to_owned(), u32::from(port))].into(),
        labels: labels(),
        service_account,
        ..WorkloadEntry::default()
    };
    Resource::new(id, Spec::WorkloadEntry(entry))
}

/// Adds the change of the derived resource to `changed`, which turns the snapshot `before` into `after`.
pub(super) fn add_derived_change(changed: &mut Vec<ChangedResource>, before: &Snapshot, after: &Snapshot) {
    // A Service with this name is invalid, but validation indexes a change before it rejects it.
    changed.retain(|change| !is_store_service(&change.key));
    if exists(before) != exists(after) {
        changed.push(ChangedResource { key: id(), before: derived_resource(before), after: derived_resource(after) });
    }
}

/// The host as its cluster is compiled. If a member advertises a DNS name, proxies resolve it, because the member
/// itself may get another address for its own name, such as a loopback address.
pub(crate) fn with_resolution(host: &Host) -> Host {
    let has_only_ips = host.endpoints().iter().all(|(_, member)| member.has_ip());
    Host { resolution: if has_only_ips { Resolution::Static } else { Resolution::Dns }, ..host.clone() }
}

/// The traffic policy of its cluster.
pub(crate) fn policy(trust_domain: &TrustDomain) -> Policy {
    let mut policy = Policy::default();
    let tls = policy.tls.get_or_insert_default();
    tls.mode = ClientTlsMode::IstioMutual;
    tls.subject_alt_names = vec![SpiffeId::server(trust_domain.clone()).to_string()];
    STORE_SNI.clone_into(&mut tls.sni);
    policy.pool.tcp.get_or_insert_default().connect_timeout = Some(CONNECT_TIMEOUT);
    policy.pool.http.get_or_insert_default().http2_keep_alive =
        Some(Http2KeepAlive { interval: Some(KEEPALIVE), timeout: Some(KEEPALIVE) });
    // Members have no locality, so a mesh-wide distribution by locality would leave no endpoint.
    policy.load_balancer.locality_lb_setting.get_or_insert_default().enabled = Some(false);
    policy
}

fn derived_resource(snapshot: &Snapshot) -> Option<Arc<StoredResource>> {
    let port = ServicePort { name: PORT_NAME.to_owned(), port: PORT, ..ServicePort::default() };
    let service = Service { selector: labels(), ports: vec![port], ..Service::default() };
    let stored = StoredResource::new(Resource::new(id(), Spec::Service(service)), Revision::FIRST, Revision::FIRST);
    exists(snapshot).then(|| Arc::new(StoredResource { domain: snapshot.domain.clone(), ..stored }))
}

fn id() -> Id {
    Id::new(Kind::Service, SYSTEM_NAMESPACE, STORE_SERVICE)
}

fn labels() -> BTreeMap<String, String> {
    [("app".to_owned(), STORE_SERVICE.to_owned())].into()
}
