//! The checks of the host on which `doctor` runs.

use std::{
    fs,
    net::{Ipv4Addr, TcpListener},
};

use net::ServerAddress;

use super::{CheckResult, Severity, count, output_of, servers};
use crate::host::JoinedHost;

/// The default ports of a server, and the flags that change them.
const SERVER_PORTS: [(u16, &str); 3] =
    [(2379, "--listen-client-urls"), (2380, "--listen-peer-urls"), (15012, "--listen-mesh-addr")];

/// Whether `meshstore run` works here. A host without workloads does not need it.
pub(super) async fn capture(has_joined: bool) -> CheckResult {
    let Err(error) = run::check_support().await else {
        return CheckResult::ok("kernel", "network namespaces and nftables work");
    };
    let result = if has_joined { CheckResult::error } else { CheckResult::warning };
    result("kernel", "'meshstore run' cannot capture traffic here", format!("{error:#}"))
}

/// Checks the DNS resolver. Sidecars forward the queries for names outside the mesh to the servers of `resolv.conf`.
pub(super) fn resolver() -> CheckResult {
    let configuration = fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    let servers: Vec<_> =
        configuration.lines().filter_map(|line| line.strip_prefix("nameserver")?.split_whitespace().next()).collect();
    if servers.is_empty() {
        let fix = "add a nameserver line, if workloads call hosts outside the mesh by name";
        return CheckResult::warning("dns", "/etc/resolv.conf names no DNS server", fix);
    }
    CheckResult::ok("dns", format!("queries for names outside the mesh go to {}", servers.join(", ")))
}

/// The package's units that have failed, or that keep restarting.
pub(super) async fn units() -> Vec<CheckResult> {
    let arguments = ["list-units", "--plain", "--no-legend", "--state=failed,auto-restart", "meshstore-*"];
    let Some(listed) = output_of("systemctl", &arguments).await else { return Vec::new() };
    let failed = listed.lines().filter_map(|line| line.split_whitespace().next()).map(|unit| {
        CheckResult::error("systemd", format!("{unit} has failed"), format!("read its log: journalctl -e -u {unit}"))
    });
    CheckResult::ok("systemd", "no unit of meshstore has failed").unless(failed)
}

/// Whether a server could start here.
pub(super) async fn server_ports() -> Vec<CheckResult> {
    if output_of("systemctl", &["is-active", "meshstore-server"]).await.is_some() {
        return vec![CheckResult::ok("ports", "meshstore-server.service runs here")];
    }
    let unavailable = SERVER_PORTS.into_iter().filter_map(|(port, flag)| {
        let error = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).err()?;
        let message = format!("a new server cannot listen on port {port}: {}", net::listen_error(&error));
        let fix = format!("find the process by 'ss -ltnp sport = {port}', or give the server another {flag}");
        Some(CheckResult::warning("ports", message, fix))
    });
    CheckResult::ok("ports", "the ports of a server are free").unless(unavailable)
}

/// The certificate of a joined host, and whether the servers accept it.
pub(super) async fn credentials(host: &JoinedHost) -> Vec<CheckResult> {
    let config = host.join_config();
    let Some(credentials) = &config.host else { return Vec::new() };
    let certificate = credentials.svid().map(|svid| {
        CheckResult::ok("host", format!("{} expires at {}", svid.id(), types::rfc3339(svid.validity().not_after)))
    });
    let check =
        async |all: &[ServerAddress]| servers::check(&all.iter().map(ToString::to_string).collect(), credentials).await;
    // The discovered servers are checked first, because those of the join token may have been replaced. The token's
    // servers matter only if no discovered one responds, as behind NAT.
    let mut results = check(&host.discovered_servers()).await;
    if count(&results, Severity::Ok) == 0 {
        results = check(&config.servers).await;
    }
    certificate.into_iter().chain(results).collect()
}
