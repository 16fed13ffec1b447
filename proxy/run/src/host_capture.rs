//! `proxy sidecar --capture`: captures the traffic of a service that runs in the host's network namespace.
//!
//! - One nftables table redirects connections to the service's ports, and those that its user opens, to the proxy.
//! - The table belongs to an `nft` process that reads a pipe from the proxy. When the last proxy has exited, even by
//!   SIGKILL, `nft` exits, and the kernel removes the table.
//! - A second table, with the [`FailClosedRules`], outlives the proxy. It rejects what the first one has not
//!   redirected.
//! - The proxy runs as another user than the service, so its own connections are never redirected.

mod fail_closed;

use std::{
    io::{self, BufRead, BufReader, Write},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket},
    os::unix::process::CommandExt,
    process::{ChildStdin, Command, Stdio},
    sync::Arc,
};

use anyhow::{Context, bail};
use proxy::{Capture, Config, HotRestart, InboundPort, InboundUpstream, OutboundUser};
use tokio::{io::Interest, net::unix::pipe};

pub use self::fail_closed::FailClosedRules;
use crate::{
    host_network::uid_of,
    nftables,
    reserved_port::{default_port, reserve_privileged_name},
    subprocess::SYSTEM_PATH,
};

/// The proxy listens at this offset from a captured port, unless that is in use or `--inbound` names another port.
const PORT_OFFSET: u16 = 10_000;
/// The port for the service's own connections, unless it is in use or `--http-outbound` names another.
const OUTBOUND_PORT: u16 = 15_001;
/// The fwmark of packets that bypass the rules: those from the proxy to the service, and the service's datagrams while
/// its proxy runs. It is Istio's. Only a process with `CAP_NET_ADMIN` or `CAP_NET_RAW` can set a mark.
const MARK: u32 = 1337;
const REQUIREMENTS: &str = "cannot capture connections, which needs Linux 5.12 and root or CAP_NET_ADMIN";

/// The connections of a user, and the ports of the proxy that accept them.
struct Outbound {
    uid: u32,
    port: u16,
    dns_udp: u16,
    dns_tcp: u16,
}

/// The nftables rules that redirect a service's connections to its proxy.
pub struct RedirectRules {
    table: String,
    /// A command of `nft`, in one line.
    command: String,
}

impl RedirectRules {
    /// Prepares a proxy for the connections to `ports`, and for those of `user`. They are rejected from now on, and not
    /// redirected yet. The proxy listens on `bind`, and `upstream` is how it connects to the service.
    ///
    /// # Errors
    /// The user is unknown, a port is in use, or the system would not accept the rules.
    pub fn prepare(
        config: &mut Config,
        ports: &[u16],
        user: Option<&str>,
        bind: IpAddr,
        mut upstream: InboundUpstream,
    ) -> anyhow::Result<Self> {
        let uid = user.map(captured_uid).transpose()?;
        // The fail-closed rules are installed first, so that a sidecar that cannot start does not leave its service
        // open.
        FailClosedRules::of(&config.namespace, &config.name)?.install(ports, uid).context(REQUIREMENTS)?;
        upstream.mark = Some(MARK);
        upstream.explicit_ports =
            config.inbound.iter().map(|port| port.app_port).filter(|port| !ports.contains(port)).collect();
        config.inbound_upstream = Some(upstream);
        let inbound = ports.iter().map(|port| Ok((*port, inbound_port(config, bind, *port)?)));
        let inbound = inbound.collect::<anyhow::Result<Vec<_>>>()?;
        let outbound = uid.map(|uid| open_outbound(config, uid)).transpose()?;
        let mut chains = chains(&inbound, outbound.as_ref());
        chains.extend(outbound.map(|Outbound { uid, dns_udp, .. }| {
            dns_zone_chain(&format!("meta skuid {uid} meta nfproto ipv4"), dns_udp)
        }));
        let table = format!("inet meshstore-{}", std::process::id());
        let command = format!("table {table} {{ flags owner; {chains} }}\n");
        nftables::check(&command).context(REQUIREMENTS)?;
        Ok(Self { table, command })
    }

    /// Installs the rules, unless `hot_restart` has those of a parent process. The future yields an error if they
    /// disappear, since the service is unreachable from then on.
    ///
    /// # Errors
    /// `nft` cannot be run, or rejects the rules.
    pub fn enforce(&self, hot_restart: &HotRestart) -> io::Result<impl Future<Output = io::Error> + use<>> {
        let pipe: ChildStdin = hot_restart.open("capture rules", || self.install())?;
        Ok(reader_exited(pipe::Sender::from_owned_fd(pipe.into())?))
    }

    /// Redirects the connections for as long as the returned pipe is open. Blocks for some milliseconds.
    fn install(&self) -> io::Result<ChildStdin> {
        let (responses, output) = io::pipe()?;
        // `nft` gets a process group of its own, so that Ctrl-C does not reach it.
        let mut nft = Command::new("nft")
            .arg("--interactive")
            .env("PATH", SYSTEM_PATH)
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(output.try_clone()?)
            .stderr(output)
            .spawn()?;
        let mut commands = nft.stdin.take().ok_or(io::ErrorKind::BrokenPipe)?;
        writeln!(commands, "{}list table {}", self.command, self.table)?;
        for line in BufReader::new(responses).lines() {
            match line? {
                line if line.contains("Error") => return Err(io::Error::other(line)),
                line if line == "}" => return Ok(commands),
                _ => {}
            }
        }
        Err(io::Error::other("nft has exited"))
    }
}

/// Waits until `nft` has exited: then its pipe reports an error.
async fn reader_exited(commands: pipe::Sender) -> io::Error {
    let failure = commands.ready(Interest::ERROR).await.err();
    failure.unwrap_or_else(|| io::Error::other("nft has exited, and the kernel has removed its rules"))
}

/// The port where the proxy accepts the connections to a port of the service.
fn inbound_port(config: &mut Config, ip: IpAddr, app_port: u16) -> anyhow::Result<u16> {
    if let Some(given) = config.inbound.iter().find(|port| port.app_port == app_port) {
        return Ok(given.bind.port());
    }
    capture_exclusively(config, &format!("port {app_port}"))?;
    let preferred = app_port.checked_add(PORT_OFFSET).unwrap_or_else(|| app_port - PORT_OFFSET);
    let name = format!("auto-{app_port}");
    let bind = default_port(
        &config.hot_restart,
        &config.state_dir,
        &format!("inbound port for {app_port}"),
        (ip, preferred).into(),
    )?;
    config.inbound.push(InboundPort { name, protocol: "auto".to_owned(), bind, app_port });
    Ok(bind.port())
}

/// Fails if another sidecar captures the same port or user. Both would find free ports, but only one would get the
/// connections.
fn capture_exclusively(config: &Config, what: &str) -> anyhow::Result<()> {
    if config.hot_restart.is_taking_over() {
        return Ok(());
    }
    reserve_privileged_name(&config.hot_restart, &format!("meshstore-capture {what}"))
        .with_context(|| format!("another sidecar of this host captures {what}: stop it first"))
}

/// The UID of the user to capture.
fn captured_uid(user: &str) -> anyhow::Result<u32> {
    let uid = uid_of(user).with_context(|| format!("--capture-user: this host has no user {user:?}"))?;
    if uid == rustix::process::geteuid().as_raw() {
        bail!(
            "--capture-user: the proxy runs as {user} too, and would capture itself: give the service a user of its own"
        );
    }
    Ok(uid)
}

/// Opens the sockets for the connections and DNS queries of a user.
fn open_outbound(config: &mut Config, uid: u32) -> anyhow::Result<Outbound> {
    config.outbound_users.push(OutboundUser::Uid(uid));
    if config.http_outbound.is_none() {
        capture_exclusively(config, &format!("user {uid}"))?;
        let preferred = (Ipv4Addr::LOCALHOST, OUTBOUND_PORT).into();
        config.http_outbound =
            Some(default_port(&config.hot_restart, &config.state_dir, "outbound port", preferred)?.port());
    }
    let (port, capture) = open_sockets(config, 0)?;
    let dns_udp = capture.dns_udp.as_ref().map(UdpSocket::local_addr).transpose()?.map_or(0, |address| address.port());
    Ok(Outbound { uid, port, dns_udp, dns_tcp: capture.dns_tcp.local_addr()?.port() })
}

/// Opens the sockets to which outbound connections and DNS queries are redirected. Returns them with the port of the
/// former.
pub(crate) fn open_sockets(config: &mut Config, dns_port: u16) -> anyhow::Result<(u16, Arc<Capture>)> {
    let port = *config.http_outbound.get_or_insert(OUTBOUND_PORT);
    let listen = || {
        let mut all = proxy::listen((Ipv4Addr::LOCALHOST, port).into(), config.limits.worker_count())?;
        // A host may have no IPv6.
        all.extend(proxy::listen((Ipv6Addr::LOCALHOST, port).into(), 1).unwrap_or_default());
        Ok(all)
    };
    let connections = config.hot_restart.open_all("captured connections", listen);
    let connections =
        connections.with_context(|| format!("cannot listen on port {port}, give another --http-outbound"))?;
    let open_dns = |name: &str, loopback: IpAddr| {
        let dns = SocketAddr::new(loopback, dns_port);
        let udp = config.hot_restart.open(&format!("{name} by UDP"), || UdpSocket::bind(dns))?;
        let tcp = config.hot_restart.open(&format!("{name} by TCP"), || TcpListener::bind(dns))?;
        udp.set_nonblocking(true)?;
        tcp.set_nonblocking(true)?;
        io::Result::Ok((udp, tcp))
    };
    let (udp, tcp) = open_dns("captured DNS", Ipv4Addr::LOCALHOST.into())?;
    let dns_ipv6 = config.pod_ipv6().map(|_| open_dns("captured IPv6 DNS", Ipv6Addr::LOCALHOST.into())).transpose()?;
    let capture = Arc::new(Capture {
        connections,
        dns_udp: Some(udp),
        dns_tcp: tcp,
        dns_ipv6,
        sockets: None,
        host_loopback_ports: Vec::new(),
    });
    config.capture = Some(capture.clone());
    Ok((port, capture))
}

/// A chain that puts the DNS queries that match `captured` into a conntrack zone. Empty if the kernel has no zones.
///
/// Otherwise a query with the source port of an earlier query of the proxy matches that entry, and is not redirected
/// (istio/istio#33469).
pub(crate) fn dns_zone_chain(captured: &str, zone: u16) -> String {
    let rule = format!("{captured} udp dport 53 ct original zone set {zone};");
    let chain = format!("chain dns_zone {{ type filter hook output priority raw; {rule} }};");
    let is_supported = nftables::check(&format!("table inet meshstore-check {{ {chain} }}\n")).is_ok();
    if is_supported { chain } else { String::new() }
}

/// The chains of the table. `inbound`: each port of the service with that of the proxy.
fn chains(inbound: &[(u16, u16)], outbound: Option<&Outbound>) -> String {
    let redirect =
        |(port, proxy_port): &(u16, u16)| format!("fib daddr type local tcp dport {port} redirect to :{proxy_port};");
    let inbound_rules: String = inbound.iter().map(redirect).collect();
    let [dns, outbound_rules, datagrams] =
        outbound.map_or_else(Default::default, |Outbound { uid, port, dns_udp, dns_tcp }| {
            let of_user = format!("meta skuid {uid} meta nfproto ipv4");
            [
                format!(
                    "{of_user} udp dport 53 redirect to :{dns_udp}; {of_user} tcp dport 53 redirect to :{dns_tcp};"
                ),
                format!("meta skuid {uid} meta l4proto tcp redirect to :{port};"),
                format!("meta skuid {uid} meta l4proto {{ udp, icmp, icmpv6 }} meta mark set {MARK};"),
            ]
        });
    // With several sidecars on a host, the caller's table has to see a local connection first. So the chain `outbound`
    // has a lower priority number than `inbound_local`.
    let except_loopback = "ip daddr 127.0.0.0/8 return; ip6 daddr ::1 return;";
    format!(
        "chain inbound_prerouting {{ type nat hook prerouting priority -100; {inbound_rules} }}; \
         chain outbound {{ type nat hook output priority -101; {dns} {except_loopback} {outbound_rules} }}; \
         chain inbound_local {{ type nat hook output priority -100; meta mark {MARK} return; {except_loopback} {inbound_rules} }}; \
         chain datagrams {{ type filter hook output priority -1; {datagrams} }};"
    )
}

#[cfg(test)]
mod tests {
    use std::{pin::pin, time::Duration};

    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn the_exit_of_nft_is_noticed() {
        let (commands, nft) = pipe::pipe().unwrap();
        let mut exited = pin!(reader_exited(commands));
        assert!(timeout(Duration::from_millis(20), &mut exited).await.is_err());
        drop(nft);
        assert!(timeout(Duration::from_mins(1), exited).await.unwrap().to_string().starts_with("nft has exited"));
    }
}
