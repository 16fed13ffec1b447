//! Captures the traffic of a Kubernetes pod: `proxy redirect` and `proxy sidecar --pod`.
//!
//! - The rules belong to the pod's network namespace. While no proxy runs, the redirected connections are refused.
//! - They cover IPv4 and IPv6. The sidecar accepts inbound connections only by IPv4, so the others are refused.
//! - The proxy has no capabilities, and sets no marks. The rules recognize it by its user, and its connections to the application by
//!   their source address, as Istio's do. Its other connections to the pod's own address are inbound ones, with mTLS and policies.
//! - The application sees its caller's address, which the rules decode from the sidecar's loopback addresses: see [`encode_caller`].

use std::{
    fs,
    net::{IpAddr, Ipv4Addr},
    num::ParseIntError,
};

use anyhow::{Context, bail};
use ipnet::IpNet;
use proxy::{Config, InboundUpstream};
use types::{
    names::INBOUND_SOURCE,
    pod::{DNS_PORT, INBOUND_PORT, OUTBOUND_PORT, PROXY_UID, REDIRECT_PROBE_ADDRESS, STATUS_PORT, encode_caller},
};

use crate::{
    host_capture::{dns_zone_chain, open_sockets},
    host_network::host_upstream,
    subprocess::nft,
};

/// The virtual IPs that the sidecar's DNS proxy gives to names of the mesh.
const VIRTUAL_IPS: &str = "240.0.0.0/4";

/// Which connections of a pod go through its sidecar.
#[derive(Debug, Default, clap::Args)]
pub struct Redirect {
    /// Address of the pod, which a sidecar with --original-source needs
    #[arg(long, value_name = "IP")]
    address: Option<Ipv4Addr>,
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
    /// Installs the rules in this network namespace. It replaces earlier ones in the same transaction.
    pub fn install(&self) -> anyhow::Result<()> {
        let resolv_conf = fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
        let script = self.script(&name_servers(&resolv_conf));
        let dns_zone = dns_zone_chain(&format!("!= {PROXY_UID}"), DNS_PORT);
        nft(&["-f", "-"], &format!("{script}\ntable inet meshstore {{ {dns_zone} }}\n"))
            .context("cannot redirect the pod's connections, which needs nftables and CAP_NET_ADMIN")
    }

    /// The input of `nft`. A redirect loses the destination of a datagram, so only queries to the pod's own DNS servers are captured.
    fn script(&self, name_servers: &[Ipv4Addr]) -> String {
        let by_port = |ports: Option<&[u16]>, verdict: &str| -> Vec<String> {
            let rule = |port| format!("meta l4proto {{ tcp, udp }} th dport {port} {verdict}");
            ports.into_iter().flatten().map(rule).collect()
        };
        let by_range = |ranges: Option<&[IpNet]>, verdict: &str| -> Vec<String> {
            let rule = |range: &IpNet| {
                let family = if range.addr().is_ipv4() { "ip" } else { "ip6" };
                format!("{family} daddr {range} {verdict}")
            };
            ranges.into_iter().flatten().map(rule).collect()
        };
        let to_inbound = format!("meta l4proto tcp redirect to :{INBOUND_PORT}");
        let mut inbound = by_port(self.exclude_inbound_ports.as_deref(), "return");
        inbound.extend(by_port(self.include_inbound_ports.as_deref(), &to_inbound));
        inbound.extend(self.include_inbound_ports.is_none().then_some(to_inbound));

        let to_outbound = format!("meta l4proto tcp redirect to :{OUTBOUND_PORT}");
        let included = self.include_outbound_cidrs.as_deref();
        let mut outbound = by_port(self.exclude_outbound_ports.as_deref(), "return");
        outbound.extend(by_range(self.exclude_outbound_cidrs.as_deref(), "return"));
        if included.is_none_or(|ranges| !ranges.is_empty()) {
            let dns =
                |server| format!("ip daddr {server} meta l4proto {{ tcp, udp }} th dport 53 redirect to :{DNS_PORT}");
            outbound.extend(name_servers.iter().map(dns));
            outbound.extend(by_range(included, &to_outbound));
            outbound.push(if included.is_some() {
                format!("ip daddr {VIRTUAL_IPS} {to_outbound}")
            } else {
                to_outbound
            });
        }
        let [inbound, outbound] = [inbound, outbound].map(|rules| rules.join("\n"));
        let [to_application, from_caller] = self.address.map(original_source_rules).unwrap_or_default();
        // NAT skips a packet that conntrack finds invalid. It would reach the application's port.
        format!(
            "add table inet meshstore
             delete table inet meshstore
             table inet meshstore {{
               chain inbound {{
                 tcp dport {STATUS_PORT} return
                 {inbound}
               }}
               chain outbound {{
                 {outbound}
               }}
               chain prerouting {{
                 type nat hook prerouting priority -100
                 fib daddr type local goto inbound
               }}
               chain output {{
                 type nat hook output priority -100
                 {to_application}
                 ip daddr {} tcp dport {} redirect to :{STATUS_PORT}
                 ip daddr 127.0.0.0/8 return
                 ip6 daddr ::1 return
                 meta skuid {PROXY_UID} ip saddr != {INBOUND_SOURCE} fib daddr type local goto inbound
                 meta skuid {PROXY_UID} return
                 fib daddr type local return
                 goto outbound
               }}
               chain postrouting {{
                 type nat hook postrouting priority 100
                 {from_caller}
               }}
               chain input {{
                 type filter hook input priority 0
                 iif != lo meta l4proto tcp ct state invalid drop
               }}
             }}
            ",
            REDIRECT_PROBE_ADDRESS.ip(),
            REDIRECT_PROBE_ADDRESS.port(),
        )
    }
}

/// The rules that undo [`encode_caller`]: for the destination, and for the source.
fn original_source_rules(pod: Ipv4Addr) -> [String; 2] {
    let [sources, _] = encode_caller(Ipv4Addr::UNSPECIFIED);
    // Before Linux 6.13, nftables combines an address only with a constant. So each first octet has a rule.
    let decode = |octet| {
        let network = Ipv4Addr::new(octet, 0, 0, 0);
        let [source, _] = encode_caller(network);
        format!("ip saddr {source} ct status dnat snat ip to ct original ip daddr & 0.255.255.255 | {network}\n")
    };
    let decode: Vec<_> = (1..=u8::MAX).map(decode).collect();
    [
        format!("meta skuid {PROXY_UID} ip saddr {sources}/24 dnat ip to {pod}"),
        format!("ip saddr != {sources}/24 return\n{}", decode.concat()),
    ]
}

/// The IPv4 servers of a resolv.conf.
fn name_servers(resolv_conf: &str) -> Vec<Ipv4Addr> {
    let server = |line: &str| line.strip_prefix("nameserver")?.split_whitespace().next()?.parse::<Ipv4Addr>().ok();
    resolv_conf.lines().filter_map(server).collect()
}

/// Prepares the sidecar of a pod for the connections that the rules redirect. With `original_source`, the application sees
/// its caller's address, and the rules need the address of the pod.
pub fn prepare(config: &mut Config, original_source: bool) -> anyhow::Result<()> {
    let upstream = host_upstream(config.address, false);
    if config.address != Some(IpAddr::V4(upstream.destination)) {
        bail!("--address is not an IPv4 address of this pod: give its status.podIP");
    }
    config.inbound_upstream =
        Some(InboundUpstream { source: INBOUND_SOURCE, encodes_caller: original_source, ..upstream });
    config.http_outbound = Some(OUTBOUND_PORT);
    open_sockets(config, DNS_PORT).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_list_includes_nothing_and_a_missing_one_everything() {
        let redirects = |redirect: Redirect| {
            let script = redirect.script(&name_servers("search a\nnameserver 10.96.0.10\nnameserver ::1\n"));
            [INBOUND_PORT, OUTBOUND_PORT, DNS_PORT].map(|port| script.matches(&format!("redirect to :{port}")).count())
        };
        let including = |inbound, outbound| Redirect {
            include_inbound_ports: ports(inbound).ok(),
            include_outbound_cidrs: ranges(outbound).ok(),
            ..Redirect::default()
        };
        assert_eq!(redirects(Redirect::default()), [1, 1, 1]);
        assert_eq!(redirects(including("", "")), [0, 0, 0]);
        assert_eq!(redirects(including("80, 81", "10.0.0.1/8,fd00::1")), [2, 3, 1]);
        assert!(ranges("10.0.0.0/8; flush ruleset").is_err());
    }
}
