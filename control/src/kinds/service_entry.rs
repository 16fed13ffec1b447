//! Istio's `ServiceEntry`.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{
    ConfigKind, Names,
    names::{NETWORKING, NETWORKING_VERSIONS},
    service::TCP_ONLY,
    workload_entry::{WorkloadEntry, check_workload},
};
use crate::{
    mesh::{self, Host, Port, Protocol, Source, Stored, Target},
    model::field::{choice, message},
    validate::{Check, MeshIndex, References},
};

message! {
    /// Hosts that are not Services, and their endpoints.
    ServiceEntry {
        hosts: Vec<String>,
        /// IP addresses, or ranges of them, by which clients may call the hosts.
        addresses: Vec<String>,
        ports: Vec<EntryPort>,
        /// Has no effect: callers use mutual TLS with endpoints that have a proxy, and plain text with others.
        location: Location,
        resolution: Resolution,
        /// Excludes `workload_selector`.
        endpoints: Vec<WorkloadEntry>,
        workload_selector: Option<WorkloadSelector>,
        export_to: Vec<String>,
        /// The SPIFFE IDs that endpoints may have. If empty, they follow from the endpoints' service accounts.
        subject_alt_names: Vec<String>,
    }
}

message! {
    EntryPort {
        number: u32,
        /// For example `HTTP`, `GRPC` or `TCP`. If empty, the prefix of the name counts.
        protocol: String,
        name: String,
        target_port: u32,
    }
}

choice! {
    Location { MeshExternal = "MESH_EXTERNAL", MeshInternal = "MESH_INTERNAL", }
}

choice! {
    /// How the addresses of endpoints are found. With `NONE` and `DYNAMIC_DNS`, traffic goes to the host that the client names.
    Resolution { None = "NONE", Static = "STATIC", Dns = "DNS", DnsRoundRobin = "DNS_ROUND_ROBIN", DynamicDns = "DYNAMIC_DNS", }
}

message! {
    /// Also that of `Sidecar`.
    WorkloadSelector {
        labels: BTreeMap<String, String>,
    }
}

impl ConfigKind for ServiceEntry {
    const NAMES: Names = Names {
        kind: "ServiceEntry",
        group: NETWORKING,
        versions: NETWORKING_VERSIONS,
        plural: "serviceentries",
        short: &["se"],
    };

    fn validate(&self, check: &mut Check) {
        check.hosts("spec.hosts", &self.hosts);
        check.export_to("spec.exportTo", &self.export_to);
        for (index, host) in self.hosts.iter().enumerate() {
            if host == "*" {
                let suggestion = "the outboundTrafficPolicy ALLOW_ANY allows all hosts";
                check.issue(format_args!("spec.hosts[{index}]"), "a wildcard needs a suffix", suggestion);
            }
        }
        check_ports(check, self);
        check.subnets("spec.addresses", &self.addresses);
        if matches!(self.resolution, Resolution::None | Resolution::DynamicDns) && !self.endpoints.is_empty() {
            let message = "the resolutions NONE, which is the default, and DYNAMIC_DNS use no endpoints";
            check.issue("spec.resolution", message, "use STATIC or DNS");
        }
        if self.workload_selector.is_some() && !self.endpoints.is_empty() {
            check.issue("spec.endpoints", "endpoints and workloadSelector exclude each other", "keep one of them");
        }
        if let Some(selector) = &self.workload_selector {
            check.labels("spec.workloadSelector.labels", &selector.labels);
            if !matches!(self.resolution, Resolution::Static | Resolution::None | Resolution::Dns) {
                check.issue("spec.resolution", "workloadSelector needs resolution STATIC or DNS", "use STATIC");
            }
        }
        check_dns(check, self);
        for (index, endpoint) in self.endpoints.iter().enumerate() {
            let allows_dns = self.resolution != Resolution::Static;
            check_workload(check, &format!("spec.endpoints[{index}]"), endpoint, allows_dns);
        }
        for (index, name) in self.subject_alt_names.iter().enumerate() {
            check.spiffe_id(format_args!("spec.subjectAltNames[{index}]"), name);
        }
    }

    /// Finds hosts that another resource of the same namespace already declares.
    fn check_own_references(&self, stored: &Arc<Stored>, mesh: &MeshIndex<'_>, references: &mut References) {
        let id = stored.id();
        for (index, host) in self.hosts.iter().enumerate() {
            // The catalog has the entries with the mesh's default for `exportTo`.
            let near = || mesh.catalog.named(host).iter().filter(|declared| declared.namespace() == id.namespace);
            let (Some(winner), Some(own)) = (near().next(), near().find(|own| own.stored.id() == id)) else { continue };
            let entries = winner.stored.spec::<Self>().zip(own.stored.spec::<Self>());
            if winner.is_visible(&id.namespace) && !entries.is_some_and(|(other, own)| other.differs_in_ports_only(own))
            {
                let message = format!("{} already declares {host:?}", winner.stored.id());
                references.issue(
                    id,
                    format!("spec.hosts[{index}]"),
                    message,
                    "entries for one host may differ in their ports only",
                );
            }
        }
    }

    fn hosts(&self, stored: &Arc<Stored>) -> Vec<Host> {
        let names: BTreeSet<_> = self.hosts.iter().collect();
        names.into_iter().map(|name| host(name, stored, self)).collect()
    }
}

impl ServiceEntry {
    /// How proxies find the endpoints of one of its hosts.
    fn resolution_of(&self, host: &str) -> mesh::Resolution {
        match self.resolution {
            Resolution::Static => mesh::Resolution::Static,
            Resolution::None if self.workload_selector.is_some() => mesh::Resolution::Static,
            Resolution::None if !self.addresses.is_empty() => mesh::Resolution::Requested,
            Resolution::None | Resolution::DynamicDns if host.starts_with('*') => mesh::Resolution::Requested,
            // Clients leave the lookup to the proxy, and an exact host is known before they ask.
            Resolution::None | Resolution::DynamicDns | Resolution::Dns => mesh::Resolution::Dns,
            Resolution::DnsRoundRobin => mesh::Resolution::DnsRoundRobin,
        }
    }

    /// Whether a host of both entries is one host with the ports of both.
    fn differs_in_ports_only(&self, other: &Self) -> bool {
        let rest = |entry: &Self| Self {
            hosts: Vec::new(),
            ports: Vec::new(),
            location: Location::default(),
            ..entry.clone()
        };
        rest(self) == rest(other)
    }
}

impl EntryPort {
    fn is_tcp(&self) -> bool {
        !self.protocol.eq_ignore_ascii_case("UDP")
    }
}

fn check_ports(check: &mut Check, entry: &ServiceEntry) {
    check.port_list(entry.ports.iter().map(|port| (port.is_tcp().then_some(port.number), &*port.name)));
    for (index, port) in entry.ports.iter().enumerate() {
        let field = format!("spec.ports[{index}]");
        check.port(format_args!("{field}.number"), port.number);
        let is_requested = |host: &String| entry.resolution_of(host) == mesh::Resolution::Requested;
        // A proxy that starts TLS uses port 443 for a host without a port.
        let is_implied = [0, port.number].contains(&port.target_port) || (port.number, port.target_port) == (80, 443);
        if !is_implied && entry.hosts.iter().any(is_requested) {
            let message = "this has no effect here: the proxy connects to the host and port that the client names";
            check.warn(format_args!("{field}.targetPort"), message, "use exact hosts with the resolution DNS");
        }
        if port.target_port != 0 {
            check.port(format_args!("{field}.targetPort"), port.target_port);
        }
        check.port_name(format_args!("{field}.name"), &port.name);
        if !port.is_tcp() {
            check.warn(format_args!("{field}.protocol"), TCP_ONLY, "");
        } else if !port.protocol.is_empty() {
            check.protocol(format_args!("{field}.protocol"), &port.protocol);
        }
    }
}

/// DNS can resolve exact names only, and with `DNS_ROUND_ROBIN` a single one.
fn check_dns(check: &mut Check, entry: &ServiceEntry) {
    if !matches!(entry.resolution, Resolution::Dns | Resolution::DnsRoundRobin) {
        return;
    }
    let wildcard = entry.hosts.iter().position(|host| host.starts_with('*'));
    if let (Some(index), true) = (wildcard, entry.endpoints.is_empty()) {
        let message = "DNS cannot resolve a wildcard";
        check.issue(format_args!("spec.hosts[{index}]"), message, "list endpoints, or use the resolution DYNAMIC_DNS");
    }
    if entry.resolution == Resolution::DnsRoundRobin && entry.endpoints.len() > 1 {
        check.issue("spec.endpoints", "DNS_ROUND_ROBIN allows one endpoint only", "use DNS");
    }
}

/// Gives the service entries of a host the ports of their namespace's other entries, as in Istio. The oldest comes first.
pub(crate) fn join_ports(mut declared: Vec<Arc<Host>>) -> Vec<Arc<Host>> {
    let resources: Vec<_> = declared.iter().map(|host| host.stored.clone()).collect();
    for host in &mut declared {
        let Some(own) = host.stored.spec::<ServiceEntry>() else { continue };
        let near = resources.iter().filter(|stored| stored.id().namespace == host.namespace());
        let alike =
            near.filter_map(|stored| stored.spec::<ServiceEntry>()).filter(|other| own.differs_in_ports_only(other));
        let mut numbers = BTreeSet::new();
        let all: Vec<_> = alike.flat_map(ports).filter(|port| numbers.insert(port.number)).collect();
        if all != host.ports {
            Arc::make_mut(host).ports = all;
        }
    }
    declared
}

fn ports(entry: &ServiceEntry) -> impl Iterator<Item = Port> {
    entry.ports.iter().filter(|port| port.is_tcp()).filter_map(|port| {
        let number = u16::try_from(port.number).ok()?;
        let target = u16::try_from(port.target_port).ok().filter(|target| *target != 0);
        let protocol = Protocol::parse(&port.protocol).or_else(|| Protocol::parse(&port.name));
        Some(Port {
            number,
            name: port.name.clone(),
            protocol: protocol.unwrap_or(Protocol::Unknown),
            target: Target::Number(target.unwrap_or(number)),
        })
    })
}

fn host(name: &str, stored: &Arc<Stored>, entry: &ServiceEntry) -> Host {
    let selector = entry.workload_selector.as_ref().map(|selector| &selector.labels);
    Host {
        name: name.to_owned(),
        ports: ports(entry).collect(),
        source: selector.map_or(Source::Inline, |labels| Source::Selector(labels.clone())),
        resolution: entry.resolution_of(name),
        subject_alt_names: entry.subject_alt_names.clone(),
        export_to: entry.export_to.clone(),
        workloads: Vec::new(),
        stored: stored.clone(),
    }
}
