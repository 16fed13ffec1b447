//! The readiness probe of a group. Each member's proxy runs it, and registers the workload only while it passes.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use proto::mesh::{HttpProbe, Probe, probe::Request};

use super::{Labels, WorkloadGroup};
use crate::{
    kinds::{health_check::check_path, workload_entry::app_ports},
    mesh::{Mesh, Target},
    model::field::{choice, message},
    validate::Check,
};

message! {
    /// As in Kubernetes. Exactly one of `httpGet`, `tcpSocket` and `grpc` is set.
    ReadinessProbe {
        initial_delay_seconds: u32,
        timeout_seconds: u32,
        period_seconds: u32,
        success_threshold: u32,
        failure_threshold: u32,
        http_get: Option<HttpGet>,
        tcp_socket: Option<TcpSocket>,
        grpc: Option<GrpcProbe>,
    }
}

message! {
    /// Passes with a status from 200 to 399.
    HttpGet {
        path: String,
        port: u32,
        /// An IP address. By default the loopback.
        host: String,
        scheme: ProbeScheme,
        http_headers: Vec<ProbeHeader>,
    }
}

choice! {
    ProbeScheme { Http = "HTTP", Https = "HTTPS", }
}

message! {
    ProbeHeader {
        name: String,
        value: String,
    }
}

message! {
    TcpSocket {
        host: String,
        port: u32,
    }
}

message! {
    GrpcProbe {
        port: u32,
        service: String,
    }
}

impl WorkloadGroup {
    /// The probe of a workload, with Istio's defaults.
    pub(crate) fn probe_of(mesh: &Mesh, namespace: &str, account: &str, labels: &Labels) -> Option<Probe> {
        let group = Self::of(&mesh.snapshot, namespace, account, labels)?;
        let probe = group.probe.as_ref()?;
        let (_, host, port) = probe.target()?;
        let mut labels = labels.clone();
        group.complete(&mut labels);
        let port = app_port(mesh, namespace, &labels, port.try_into().ok()?);
        let or = |value, default| if value == 0 { default } else { value };
        let grpc = probe.grpc.as_ref().map(|grpc| Request::GrpcService(grpc.service.clone()));
        Some(Probe {
            initial_delay_seconds: probe.initial_delay_seconds,
            timeout_seconds: or(probe.timeout_seconds, 1),
            period_seconds: or(probe.period_seconds, 10),
            success_threshold: or(probe.success_threshold, 1),
            failure_threshold: or(probe.failure_threshold, 3),
            address: SocketAddr::new(ip(host)?, port).to_string(),
            request: probe.http_get.as_ref().map(|get| Request::Http(get.compile())).or(grpc),
        })
    }
}

/// The port that `number` means. Members on one host have different ports, so the port of one of the workload's Services means
/// the application's port behind it.
fn app_port(mesh: &Mesh, namespace: &str, labels: &Labels, number: u16) -> u16 {
    if app_ports(labels).any(|(_, port)| port == number) {
        return number;
    }
    let hosts = mesh.catalog.serving(namespace, labels);
    let ports = hosts.iter().flat_map(|host| &host.ports);
    let mut ports = ports.filter(|port| port.number == number || port.target == Target::Number(number));
    let behind = ports.find_map(|port| {
        let wanted = if let Target::Name(name) = &port.target { name } else { &port.name };
        app_ports(labels).find(|(name, _)| name == wanted)
    });
    behind.map_or(number, |(_, port)| port)
}

fn ip(host: &str) -> Option<IpAddr> {
    if matches!(host, "" | "localhost") { Some(Ipv4Addr::LOCALHOST.into()) } else { host.parse().ok() }
}

impl ReadinessProbe {
    /// The field that says how to probe, with its host and port. `None` unless there is exactly one.
    fn target(&self) -> Option<(&'static str, &str, u32)> {
        match (&self.http_get, &self.tcp_socket, &self.grpc) {
            (Some(http), None, None) => Some(("httpGet", &http.host, http.port)),
            (None, Some(tcp), None) => Some(("tcpSocket", &tcp.host, tcp.port)),
            (None, None, Some(grpc)) => Some(("grpc", "", grpc.port)),
            _ => None,
        }
    }

    pub(super) fn validate(&self, check: &mut Check) {
        let Some((method, host, port)) = self.target() else {
            return check.issue("spec.probe", "exactly one of httpGet, tcpSocket and grpc is required", "");
        };
        check.port(format_args!("spec.probe.{method}.port"), port);
        if ip(host).is_none() {
            let message = format!("{host:?} is not an IP address: a proxy probes its own workload");
            check.issue(
                format_args!("spec.probe.{method}.host"),
                message,
                "for a virtual host, set Host in httpHeaders",
            );
        }
        let Some(get) = &self.http_get else { return };
        check_path(check, "spec.probe.httpGet.path", &get.compile().path);
        for (index, header) in get.http_headers.iter().enumerate() {
            check.header_name(format_args!("spec.probe.httpGet.httpHeaders[{index}].name"), &header.name);
            check.header_text(format_args!("spec.probe.httpGet.httpHeaders[{index}].value"), &header.value);
        }
    }
}

impl HttpGet {
    fn compile(&self) -> HttpProbe {
        let path = format!("/{}", self.path.trim_start_matches('/'));
        let mut probe = HttpProbe { path, tls: self.scheme == ProbeScheme::Https, ..HttpProbe::default() };
        for ProbeHeader { name, value } in &self.http_headers {
            let entry = probe.headers.entry(name.to_ascii_lowercase());
            entry.and_modify(|values| *values = format!("{values}, {value}")).or_insert_with(|| value.clone());
        }
        probe
    }
}
