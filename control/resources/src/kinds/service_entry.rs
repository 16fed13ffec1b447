//! Istio's `ServiceEntry`.

use std::collections::BTreeMap;

use super::{
    ConfigKind, Names,
    check::Check,
    service::TCP_ONLY,
    workload_entry::{WorkloadEntry, check_workload},
};
use crate::{
    document::field::{choice, message},
    host,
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
    const NAMES: Names = Names::networking("ServiceEntry", "serviceentries", &["se"]);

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
}

impl ServiceEntry {
    /// How proxies find the endpoints of one of its hosts.
    pub fn resolution_of(&self, host: &str) -> host::Resolution {
        match self.resolution {
            Resolution::Static => host::Resolution::Static,
            Resolution::None if self.workload_selector.is_some() => host::Resolution::Static,
            Resolution::None if !self.addresses.is_empty() => host::Resolution::Requested,
            Resolution::None | Resolution::DynamicDns if host.starts_with('*') => host::Resolution::Requested,
            // Clients leave the lookup to the proxy, and an exact host is known before they ask.
            Resolution::None | Resolution::DynamicDns | Resolution::Dns => host::Resolution::Dns,
            Resolution::DnsRoundRobin => host::Resolution::DnsRoundRobin,
        }
    }

    /// Whether a host of both entries is one host with the ports of both.
    pub fn differs_in_ports_only(&self, other: &Self) -> bool {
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
    /// Whether its `protocol` is based on TCP, the only one that proxies forward.
    pub fn is_tcp(&self) -> bool {
        !self.protocol.eq_ignore_ascii_case("UDP")
    }
}

fn check_ports(check: &mut Check, entry: &ServiceEntry) {
    check.port_list(entry.ports.iter().map(|port| (port.is_tcp().then_some(port.number), &*port.name)));
    for (index, port) in entry.ports.iter().enumerate() {
        let field = format!("spec.ports[{index}]");
        check.port(format_args!("{field}.number"), port.number);
        let is_requested = |host: &String| entry.resolution_of(host) == host::Resolution::Requested;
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
