//! Captures the traffic of a Kubernetes pod: the rules that `proxy redirect` or the node agent installs, and
//! `proxy sidecar --pod`.
//!
//! - The rules belong to the pod's network namespace. While no proxy runs, the redirected connections are refused.
//! - They always cover IPv4 and IPv6, because a pod may have addresses that Kubernetes does not list
//!   (istio/istio#45335).
//! - They use only NAT and conntrack besides the core of nftables. The kernels of GKE, Azure Linux and WSL lack `fib`
//!   or `socket`.
//! - The proxy has no capabilities, and sets no marks. The rules recognize it by its user, and its connections to the
//!   application by their source address, as Istio's do. Its other connections to the pod's own address are inbound
//!   ones, with mTLS and policies.
//! - The application sees its caller's address, which the rules decode from the sidecar's loopback addresses: see
//!   [`encode_caller`].

use std::{
    fs, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    num::ParseIntError,
    thread,
    time::Duration,
};

use anyhow::{Context, bail};
use ipnet::IpNet;
use nix::{
    ifaddrs::{InterfaceAddress, getifaddrs},
    sched::{CloneFlags, unshare},
};
use proxy::{Config, InboundUpstream, InboundUpstreamV6};
use tokio::{
    net::{TcpListener, TcpStream},
    time::sleep,
};
use types::{
    names::INBOUND_SOURCE,
    pod::{
        DNS_PORT, INBOUND_PORT, INBOUND_SOURCE_V6, OUTBOUND_PORT, PORT_CLOSED_ADDRESS, PORT_OPEN_ADDRESS, PROXY_UID,
        REDIRECT_PROBE_ADDRESS, STATUS_PORT, VIRTUAL_IPV6_PREFIX, encode_caller,
    },
};

use crate::{
    host_capture::{dns_zone_chain, open_sockets},
    host_network::host_upstream,
    nftables,
};

/// The virtual IPs that the sidecar's DNS proxy gives to names of the mesh.
const VIRTUAL_IPS: &str = "240.0.0.0/4";
/// Matches the first packet of a TCP connection.
const SYN: &str = "tcp flags & (syn|ack) == syn";
/// The sysctl by which an accepted socket gets the mark of its SYN.
const INHERIT_MARKS: &str = "/proc/sys/net/ipv4/tcp_fwmark_accept";

/// Which connections of a pod go through its sidecar.
#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Parser)]
pub struct Redirect {
    /// Addresses of the pod, which a sidecar with --original-source needs
    #[arg(long = "address", value_name = "IP,…", value_delimiter = ',')]
    addresses: Vec<IpAddr>,
    /// User ID of the sidecar, whose connections are not redirected [default: 1337]
    #[arg(long, value_name = "UID")]
    proxy_uid: Option<u32>,
    /// Inbound ports that are redirected; empty for none [default: all]
    #[arg(long, value_name = "PORT,…", value_parser = ports)]
    include_inbound_ports: Option<List<u16>>,
    /// Inbound ports that bypass the sidecar, and with it mTLS and all policies
    #[arg(long, value_name = "PORT,…", value_parser = ports)]
    exclude_inbound_ports: Option<List<u16>>,
    /// Destinations whose connections are redirected; empty for none [default: all]
    #[arg(long, value_name = "CIDR,…", value_parser = ranges)]
    include_outbound_cidrs: Option<List<IpNet>>,
    /// Destinations whose connections bypass the sidecar
    #[arg(long, value_name = "CIDR,…", value_parser = ranges)]
    exclude_outbound_cidrs: Option<List<IpNet>>,
    /// Destination ports whose connections bypass the sidecar
    #[arg(long, value_name = "PORT,…", value_parser = ports)]
    exclude_outbound_ports: Option<List<u16>>,
}

/// What the rules need to know of a proxy that the node agent runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeProxy {
    /// The proxy's user.
    pub uid: u32,
    /// The ports of the pod's probes.
    pub probe_ports: Vec<u16>,
}

/// The items of one value of a flag, which may be none. For clap, a `Vec` would be a repeated flag.
type List<T> = Box<[T]>;

fn items(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}

fn ports(text: &str) -> Result<List<u16>, ParseIntError> {
    items(text).map(str::parse).collect()
}

fn ranges(text: &str) -> Result<List<IpNet>, String> {
    let range = |item: &str| {
        let range = item.parse::<IpNet>().or_else(|_| item.parse::<IpAddr>().map(IpNet::from));
        range.map(|range| range.trunc()).map_err(|_| format!("{item:?} is not a CIDR range, such as 10.0.0.0/8"))
    };
    items(text).map(range).collect()
}

impl Redirect {
    /// Installs the rules in this thread's network namespace. It replaces earlier ones in the same transaction. Without
    /// `node_proxy`, they are for a sidecar.
    pub fn install(&self, resolv_conf: &str, node_proxy: Option<&NodeProxy>) -> anyhow::Result<()> {
        if node_proxy.is_some() {
            fs::write(INHERIT_MARKS, "1").context(INHERIT_MARKS)?;
        }
        let uid = node_proxy.map(|proxy| proxy.uid).or(self.proxy_uid).unwrap_or(PROXY_UID);
        let mut script = vec![self.script(uid, &name_servers(resolv_conf))];
        script.extend(node_proxy.map(|proxy| self.node_proxy_script(proxy)));
        let dns_zone = dns_zone_chain(&format!("meta skuid != {uid}"), DNS_PORT);
        script.push(format!("table inet meshstore {{ {dns_zone} }}\n"));
        let add_local = |ip| format!("add element inet meshstore local_{} {{ {ip} }}\n", family(ip));
        script.extend(interface_addresses()?.into_iter().map(add_local));
        nftables::apply(&script.concat())
            .context("cannot redirect the pod's connections, which needs nftables and CAP_NET_ADMIN")
    }

    /// What [`list_rules`] returns after [`Self::install`]. The listing comes from a new network namespace, where no
    /// pod can interfere.
    pub fn listing(&self, resolv_conf: &str, node_proxy: Option<&NodeProxy>) -> anyhow::Result<String> {
        let list = || {
            unshare(CloneFlags::CLONE_NEWNET).context("cannot create a network namespace")?;
            self.install(resolv_conf, node_proxy)?;
            list_rules()
        };
        thread::scope(|scope| {
            thread::Builder::new()
                .spawn_scoped(scope, list)?
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    /// Rules that redirect no new connection. The open ones need some rules, because the kernel stops translating
    /// addresses without any.
    pub fn nothing(addresses: Vec<IpAddr>) -> Self {
        Self {
            addresses,
            include_inbound_ports: Some([].into()),
            include_outbound_cidrs: Some([].into()),
            ..Self::default()
        }
    }

    /// Whether the inbound connections to a port are redirected.
    pub fn captures_inbound(&self, port: u16) -> bool {
        let contains = |ports: &List<u16>| ports.contains(&port);
        port != STATUS_PORT
            && self.include_inbound_ports.as_ref().is_none_or(contains)
            && !self.exclude_inbound_ports.as_ref().is_some_and(contains)
    }

    /// The rules of a chain that applies `action` to the captured inbound ports.
    fn inbound_rules(&self, action: &str) -> String {
        let mut rules = vec![format!("tcp dport {STATUS_PORT} return")];
        rules.extend(by_port(self.exclude_inbound_ports.as_deref(), "return"));
        rules.extend(by_port(self.include_inbound_ports.as_deref(), action));
        rules.extend(self.include_inbound_ports.is_none().then(|| action.to_owned()));
        rules.join("\n")
    }

    /// What a pod needs besides [`Self::script`] if it may be running already.
    fn node_proxy_script(&self, NodeProxy { uid, probe_ports }: &NodeProxy) -> String {
        const NO_SYN: &str = "tcp flags & (syn|ack) != syn";
        let probed: Vec<_> = probe_ports.iter().copied().filter(|port| self.captures_inbound(*port)).collect();
        let probed = by_port(Some(&probed), "goto probed_port").join("\n");
        // The proxy recognizes the kubelet by its source port, which a redirect changes if it is taken. So the socket
        // gets the original as its mark. nftables 1.0 cannot assign a port to a mark, except bit by bit.
        let bits = (0..u16::BITS).map(|bit| format!("tcp sport & {0} != 0 meta mark set meta mark | {0}", 1 << bit));
        let mark_source_port = bits.collect::<Vec<_>>().join("\n");
        format!(
            "table inet meshstore {{
               set closed_ports {{ type inet_service; flags dynamic; size 65535; }}
               chain probed_port {{
                 {mark_source_port}
                 # A TCP probe must fail while the application does not listen. The outbound port refuses, since it is bound to loopback.
                 tcp dport @closed_ports redirect to :{OUTBOUND_PORT}
               }}
               chain probes {{
                 {probed}
               }}
               chain output_filter {{
                 type filter hook output priority 0
                 ip daddr {PORT_CLOSED_ADDRESS} meta skuid {uid} add @closed_ports {{ udp dport }} drop
                 ip daddr {PORT_OPEN_ADDRESS} meta skuid {uid} delete @closed_ports {{ udp dport }} drop
                 # If an invalid FIN belongs to a redirected connection, it finds no socket. The kernel's reply would reset the client.
                 oif != lo tcp flags == rst ct state invalid drop
               }}
             }}
             insert rule inet meshstore to_pod jump probes
             # To conntrack, an earlier connection is new with its next packet. A redirect would reset it (istio/istio#48876).
             insert rule inet meshstore prerouting {NO_SYN} return
             insert rule inet meshstore output {NO_SYN} return
             # If that next packet closes the connection, conntrack finds it invalid.
             insert rule inet meshstore input ct state invalid tcp flags & (fin|rst) != 0 tcp flags & syn == 0 accept
            "
        )
    }

    /// The rules of the chain that redirects the application's connections and DNS queries. A redirect loses the
    /// destination of a datagram, so only queries to the pod's own DNS servers are captured.
    fn outbound_rules(&self, name_servers: &[IpAddr]) -> String {
        let by_range = |ranges: Option<&[IpNet]>, verdict: &str| -> Vec<String> {
            let rule = |range: &IpNet| format!("{} daddr {range} {verdict}", family(range.addr()));
            ranges.into_iter().flatten().map(rule).collect()
        };
        let to_outbound = format!("meta l4proto tcp redirect to :{OUTBOUND_PORT}");
        let included = self.include_outbound_cidrs.as_deref();
        let mut outbound = by_port(self.exclude_outbound_ports.as_deref(), "return");
        outbound.extend(by_range(self.exclude_outbound_cidrs.as_deref(), "return"));
        if included.is_none_or(|ranges| !ranges.is_empty()) {
            let dns = |server: &IpAddr| {
                let family = family(*server);
                format!("{family} daddr {server} meta l4proto {{ tcp, udp }} th dport 53 redirect to :{DNS_PORT}")
            };
            outbound.extend(name_servers.iter().map(dns));
            outbound.extend(by_range(included, &to_outbound));
            outbound.push(if included.is_some() {
                format!("ip daddr {VIRTUAL_IPS} {to_outbound}\nip6 daddr {VIRTUAL_IPV6_PREFIX}/96 {to_outbound}")
            } else {
                to_outbound
            });
        }
        outbound.join("\n")
    }

    /// The input of `nft`.
    ///
    /// Only connections to the pod's own addresses are inbound ones, because a pod may also forward packets, as with
    /// Docker in Docker or a VPN. The sets `local_ip` and `local_ip6` have those addresses. If the pod gets another
    /// address later, the first SYN to that address reaches the input hook without a redirect. The rules then learn the
    /// address and drop the SYN, and its retransmission is redirected.
    fn script(&self, uid: u32, name_servers: &[IpAddr]) -> String {
        let inbound = self.inbound_rules(&format!("meta l4proto tcp redirect to :{INBOUND_PORT}"));
        let not_redirected = self.inbound_rules("goto learn_address");
        let outbound = self.outbound_rules(name_servers);
        let ipv4 = self.addresses.iter().find(|address| address.is_ipv4());
        let [to_application, from_caller] = ipv4.map_or_default(|pod| original_source_rules(uid, *pod));
        format!(
            "add table inet meshstore
             delete table inet meshstore
             table inet meshstore {{
               set local_ip {{ type ipv4_addr; flags dynamic; size 4096; }}
               set local_ip6 {{ type ipv6_addr; flags dynamic; size 4096; }}
               chain inbound {{
                 {inbound}
               }}
               chain outbound {{
                 {outbound}
               }}
               chain to_pod {{
                 goto inbound
               }}
               chain prerouting {{
                 type nat hook prerouting priority -100
                 ip daddr @local_ip goto to_pod
                 ip6 daddr @local_ip6 goto to_pod
               }}
               chain output {{
                 type nat hook output priority -100
                 {to_application}
                 ip daddr {} tcp dport {} redirect to :{STATUS_PORT}
                 ip daddr 127.0.0.0/8 return
                 ip6 daddr ::1 return
                 meta skuid {uid} ip saddr != {INBOUND_SOURCE} oif lo goto inbound
                 meta skuid {uid} ip6 saddr != ::1 oif lo goto inbound
                 meta skuid {uid} return
                 oif lo return
                 goto outbound
               }}
               chain postrouting {{
                 type nat hook postrouting priority 100
                 meta skuid {uid} ip6 saddr ::1 ip6 daddr != ::1 snat ip6 to {INBOUND_SOURCE_V6}
                 {from_caller}
               }}
               chain learn_address {{
                 add @local_ip {{ ip daddr }}
                 add @local_ip6 {{ ip6 daddr }}
                 drop
               }}
               chain not_redirected {{
                 {not_redirected}
               }}
               chain input {{
                 type filter hook input priority 0
                 # NAT skips a packet that conntrack finds invalid. That packet would reach the application's port.
                 iif != lo meta l4proto tcp ct state invalid drop
                 # This also stops a client that sends a bare ACK first, so that conntrack takes its SYN for part of an earlier connection.
                 iif != lo {SYN} ct status & dnat == 0 goto not_redirected
               }}
             }}
            ",
            REDIRECT_PROBE_ADDRESS.ip(),
            REDIRECT_PROBE_ADDRESS.port(),
        )
    }
}

/// The rules in this thread's network namespace, without the elements of their sets, which change. Empty if there are
/// no rules.
pub fn list_rules() -> anyhow::Result<String> {
    match nftables::nft(&["--terse", "list", "table", "inet", "meshstore"], "") {
        Err(error) if error.to_string().contains("No such file") => Ok(String::new()),
        // A flushed table keeps its chains.
        Ok(listing) if !listing.contains("redirect to") => Ok(String::new()),
        listing => listing,
    }
}

/// Tries the rules in a new network namespace.
///
/// # Errors
/// The kernel lacks a module, which the message names, or the process lacks a capability.
pub fn check_support() -> anyhow::Result<()> {
    let rules = Redirect { addresses: vec![INBOUND_SOURCE.into()], ..Redirect::default() };
    rules.listing("", Some(&NodeProxy { uid: PROXY_UID, probe_ports: vec![80] })).map(drop)
}

/// The IP addresses in this thread's network namespace.
pub fn interface_addresses() -> io::Result<Vec<IpAddr>> {
    let ip = |entry: InterfaceAddress| {
        let address = entry.address?;
        let ipv4 = address.as_sockaddr_in().map(|address| IpAddr::from(address.ip()));
        ipv4.or_else(|| Some(address.as_sockaddr_in6()?.ip().into()))
    };
    Ok(getifaddrs()?.filter_map(ip).collect())
}

/// Removes the rules from this thread's network namespace, if it has them.
pub fn remove_rules() -> anyhow::Result<()> {
    fs::write(INHERIT_MARKS, "0").context(INHERIT_MARKS)?;
    nftables::apply("add table inet meshstore\ndelete table inet meshstore\n")
}

/// Waits without any privilege until the rules exist. It must run before the sidecar, because it listens on the status
/// port.
pub async fn wait_for_rules() -> anyhow::Result<()> {
    const INTERVAL: Duration = Duration::from_millis(20);
    let _status_port = TcpListener::bind((Ipv4Addr::LOCALHOST, STATUS_PORT)).await?;
    while TcpStream::connect(REDIRECT_PROBE_ADDRESS).await.is_err() {
        sleep(INTERVAL).await;
    }
    Ok(())
}

/// The name of an address's family in nftables.
fn family(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "ip" } else { "ip6" }
}

fn by_port(ports: Option<&[u16]>, verdict: &str) -> Vec<String> {
    let rule = |port| format!("meta l4proto {{ tcp, udp }} th dport {port} {verdict}");
    ports.into_iter().flatten().map(rule).collect()
}

/// The rules that undo [`encode_caller`]: for the destination, and for the source.
fn original_source_rules(uid: u32, pod: IpAddr) -> [String; 2] {
    let [sources, _] = encode_caller(Ipv4Addr::UNSPECIFIED);
    // Before Linux 6.13, nftables combines an address only with a constant. So each first octet has a rule.
    let decode = |octet| {
        let network = Ipv4Addr::new(octet, 0, 0, 0);
        let [source, _] = encode_caller(network);
        format!("ip saddr {source} ct status dnat snat ip to ct original ip daddr & 0.255.255.255 | {network}\n")
    };
    let decode: Vec<_> = (1..=u8::MAX).map(decode).collect();
    [
        format!("meta skuid {uid} ip saddr {sources}/24 dnat ip to {pod}"),
        format!("ip saddr != {sources}/24 return\n{}", decode.concat()),
    ]
}

/// The servers of a resolv.conf.
fn name_servers(resolv_conf: &str) -> Vec<IpAddr> {
    let server = |line: &str| line.strip_prefix("nameserver")?.split_whitespace().next()?.parse::<IpAddr>().ok();
    resolv_conf.lines().filter_map(server).collect()
}

/// Prepares the sidecar of a pod for the connections that the rules redirect. With `original_source`, the application
/// sees its caller's address, and the rules need the address of the pod.
pub fn prepare(config: &mut Config, original_source: bool) -> anyhow::Result<()> {
    let upstream = host_upstream(config.pod_addresses(), false);
    // An IPv6 address is not checked, because it cannot be bound until duplicate address detection has finished.
    if !config.is_ipv6_only() && !config.pod_addresses().any(|ip| ip == IpAddr::V4(upstream.destination)) {
        bail!("--address is not an address of this pod: give its status.podIPs");
    }
    let ipv6 = config.pod_ipv6().map(|destination| InboundUpstreamV6 { source: Ipv6Addr::LOCALHOST, destination });
    let encodes_caller = original_source && !config.is_ipv6_only();
    config.inbound_upstream = Some(InboundUpstream { source: INBOUND_SOURCE, ipv6, encodes_caller, ..upstream });
    config.http_outbound = Some(OUTBOUND_PORT);
    open_sockets(config, DNS_PORT).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_list_includes_nothing_and_a_missing_one_everything() {
        let redirects = |redirect: Redirect| {
            let script = redirect.script(PROXY_UID, &name_servers("search a\nnameserver 10.96.0.10\nnameserver ::1\n"));
            [INBOUND_PORT, OUTBOUND_PORT, DNS_PORT].map(|port| script.matches(&format!("redirect to :{port}")).count())
        };
        let including = |inbound, outbound| Redirect {
            include_inbound_ports: ports(inbound).ok(),
            include_outbound_cidrs: ranges(outbound).ok(),
            ..Redirect::default()
        };
        assert_eq!(redirects(Redirect::default()), [1, 1, 2]);
        assert_eq!(redirects(including("", "")), [0, 0, 0]);
        assert_eq!(redirects(including("80, 81", "10.0.0.1/8,fd00::1")), [2, 4, 2]);
        assert!(ranges("10.0.0.0/8; flush ruleset").is_err());
    }
}
