//! Whether the workloads of a service would accept a request, without sending it: for `meshstore mesh check`.
//!
//! - The filters are those that the compiler makes for the workloads' proxies, and the proxy's own reader runs them.

use std::{collections::BTreeMap, net::IpAddr};

use http::Request;
use proto::mesh::CheckVerdict;
use resources::{
    Id, Kind,
    kinds::{
        peer_authentication::MutualTlsMode,
        service::{Service, TargetPort},
        workload_entry::WorkloadEntry,
    },
    selects,
};
use types::SpiffeId;
use xds::{Verdict, VerdictError};

use crate::{
    compile::{Authorization, Compiled, connection_manager},
    mesh::mutual_tls::{PeerAuthentications, mode},
    proxy::Role,
};

/// What the access log has if no `ALLOW` rule matches.
const UNMATCHED: &str = "rbac_access_denied_matched_policy[none]";

/// Why a request cannot be checked.
#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    /// The service does not exist.
    #[error("there is no service {}/{}", .0.namespace, .0.name)]
    NoService(Id),
    /// A proxy would refuse the request, or its configuration.
    #[error(transparent)]
    Refused(#[from] VerdictError),
}

/// The verdict of each workload of the Service `namespace/name` on a request of `caller` from `address`. For a Service without
/// workloads, the verdict of its future ones.
pub fn check_access(
    compiled: &Compiled,
    (namespace, name): (&str, &str),
    request: &Request<()>,
    caller: Option<&SpiffeId>,
    address: IpAddr,
) -> Result<Vec<CheckVerdict>, CheckError> {
    let snapshot = &compiled.snapshot;
    let id = Id::new(Kind::Service, namespace, name);
    let service = snapshot.get(&id).and_then(|stored| stored.spec::<Service>()).ok_or(CheckError::NoService(id))?;
    let policies = PeerAuthentications::new(snapshot, None).of(namespace);
    let caller = caller.map(ToString::to_string);
    let check = |workload: &str, labels: &BTreeMap<String, String>, ports: &[u16]| {
        let workload = workload.to_owned();
        if caller.is_none() && mode(&policies, labels, ports) == MutualTlsMode::Strict {
            let rules = vec!["PeerAuthentication: mutual TLS is required".to_owned()];
            return Ok(CheckVerdict { workload, rules, ..CheckVerdict::default() });
        }
        let authorization =
            Authorization::of(snapshot, &compiled.catalog, namespace, labels, compiled.trust_domain(), Role::Sidecar);
        let manager = connection_manager(snapshot, &authorization, ports);
        let Verdict { is_allowed, mut rules, asking, auditing } =
            xds::verdict(manager, request.clone(), caller.as_deref(), (address, 0).into())?;
        for rule in rules.iter_mut().filter(|rule| *rule == UNMATCHED) {
            *rule = format!("no ALLOW rule matches, of {}", authorization.allowing().join(", "));
        }
        Ok(CheckVerdict { workload, is_allowed, rules, asking, auditing })
    };
    let target = service.ports.first().and_then(|port| match &port.target_port {
        Some(TargetPort::Number(number)) => u16::try_from(*number).ok(),
        Some(TargetPort::Name(_)) => None,
        None => u16::try_from(port.port).ok(),
    });
    let entries = snapshot
        .all_in::<WorkloadEntry>(namespace)
        .filter_map(|stored| Some((stored.id(), stored.spec::<WorkloadEntry>()?)));
    let mut selected = entries
        .filter(|(_, entry)| !service.selector.is_empty() && selects(&service.selector, &entry.labels))
        .peekable();
    if selected.peek().is_none() {
        return Ok(vec![check("", &service.selector, target.as_slice())?]);
    }
    let of_workload = |(id, entry): (&Id, &WorkloadEntry)| {
        let ports = entry.ports.values().filter_map(|port| u16::try_from(*port).ok());
        check(&id.name, &entry.labels, &ports.chain(target).collect::<Vec<_>>())
    };
    selected.map(of_workload).collect()
}
