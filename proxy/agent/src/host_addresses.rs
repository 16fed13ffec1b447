//! Follows the addresses of the host, so that callers reach the workload on each of them by mTLS.

use std::{
    collections::BTreeSet,
    convert::Infallible,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Once,
    time::{Duration, Instant},
};

use nix::{
    ifaddrs::getifaddrs,
    libc::{RTMGRP_IPV4_IFADDR, RTMGRP_IPV6_IFADDR, RTMGRP_LINK},
    net::if_::InterfaceFlags,
};
use proto::mesh::Workload;
use rustix::{
    io::Errno,
    net::{AddressFamily, SocketFlags, SocketType, bind, netlink::SocketAddrNetlink, socket_with},
};
use tasks::Backoff;
use tokio::{net::UdpSocket, sync::watch};
use types::names::{BOUND_ADDRESSES_MAX, SECONDARY_ADDRESSES_MAX};

use crate::{listening_sockets, settings::Config};

/// The interfaces of container runtimes and hypervisors, by the start of their names. Many hosts have the same address there, such as
/// 172.17.0.1.
const HOST_LOCAL_INTERFACES: [&str; 6] = ["docker", "podman", "cni", "virbr", "lxcbr", "lxdbr"];
/// The pause after a change. Each is a write to the store, so a flapping address must not use up the host's write quota.
const CHANGE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(30));

/// The kernel's notifications about the links and addresses of this network namespace.
#[derive(Debug)]
pub struct AddressEvents(UdpSocket);

impl AddressEvents {
    /// Subscribes. Read the addresses afterwards, so that no change is missed.
    ///
    /// # Errors
    /// A sandbox forbids netlink.
    pub fn subscribe() -> io::Result<Self> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let events = socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, None)?;
        let groups = RTMGRP_LINK | RTMGRP_IPV4_IFADDR | RTMGRP_IPV6_IFADDR;
        bind(&events, &SocketAddrNetlink::new(0, groups.cast_unsigned()))?;
        // Tokio has no type for netlink, whose datagrams are read in the same way.
        UdpSocket::from_std(events.into()).map(Self)
    }

    /// Waits until something has changed. The caller reads all addresses again, so neither the content of events matters, nor their loss.
    ///
    /// # Errors
    /// The socket cannot be read.
    pub async fn changed(&self) -> io::Result<()> {
        match self.0.recv(&mut [0]).await {
            Err(error) if Errno::from_io_error(&error) != Some(Errno::NOBUFS) => return Err(error),
            _ => while self.0.try_recv(&mut [0]).is_ok() {},
        }
        Ok(())
    }
}

/// The IPv4 addresses at which other hosts may reach this one.
pub(crate) fn reachable() -> io::Result<Vec<Ipv4Addr>> {
    // The dummy interface of kube-proxy is down, and has the address of every Service.
    let entries =
        getifaddrs()?.filter(|one| one.flags.contains(InterfaceFlags::IFF_UP) && !is_host_local(&one.interface_name));
    let addresses = entries.filter_map(|entry| Some(entry.address?.as_sockaddr_in()?.ip()));
    Ok(addresses.filter(|ip| net::special_address_kind((*ip).into()).is_none()).collect())
}

fn is_host_local(interface: &str) -> bool {
    let is_docker_network = |id: &str| id.len() == 12 && id.bytes().all(|digit| digit.is_ascii_hexdigit());
    HOST_LOCAL_INTERFACES.iter().any(|prefix| interface.starts_with(prefix))
        || interface.strip_prefix("br-").is_some_and(is_docker_network)
}

/// Publishes what [`reachable`] returns, after each change.
pub(crate) async fn follow(addresses: &watch::Sender<Vec<Ipv4Addr>>) -> Infallible {
    let Err(error) = publish_changes(addresses).await;
    tracing::warn!(%error, "cannot follow the host's addresses: calls to a new one will not use mTLS");
    std::future::pending().await
}

async fn publish_changes(addresses: &watch::Sender<Vec<Ipv4Addr>>) -> io::Result<Infallible> {
    let events = AddressEvents::subscribe()?;
    let mut backoff = CHANGE_BACKOFF;
    let mut changed_at = Instant::now();
    loop {
        if let Ok(current) = reachable()
            && addresses.send_if_modified(|known| std::mem::replace(known, current) != *known)
        {
            backoff.reset_if_stable(changed_at.elapsed());
            backoff.sleep().await;
            changed_at = Instant::now();
        }
        events.changed().await?;
    }
}

/// Gives an entry the other `addresses` of its host, and those to which its application is bound. Returns whether that has changed it.
pub(crate) fn update(entry: &mut Workload, addresses: &[Ipv4Addr], config: &Config) -> bool {
    // No other host can reach a workload on loopback.
    let Some(primary) = entry.address.parse::<IpAddr>().ok().filter(|ip| !ip.is_loopback()) else { return false };
    let proc_net = config.inbound_upstream.as_ref().and_then(|upstream| upstream.proc_net.as_ref());
    let sockets = proc_net.and_then(|proc_net| listening_sockets::read(proc_net).ok());
    // Where the sidecar has not got the application's port, another server may have that on some addresses.
    let may_claim = sockets.is_some() || config.inbound.iter().all(|port| port.bind.port() == port.app_port);
    let secondary = if may_claim { secondary_addresses(addresses, primary) } else { Vec::new() };
    // NAT may lead from the primary address to any of the host's.
    let translated = if let IpAddr::V4(ip) = primary { Some(ip).filter(|ip| !addresses.contains(ip)) } else { None };
    let ports = config.inbound.iter().map(|port| port.app_port);
    let bound = bound_addresses(ports, &sockets.unwrap_or_default(), translated, &entry.bound_addresses);
    let is_changed = secondary != entry.secondary_addresses || bound != entry.bound_addresses;
    entry.secondary_addresses = secondary;
    entry.bound_addresses = bound;
    is_changed
}

/// If there are too many, the kernel's first ones.
fn secondary_addresses(addresses: &[Ipv4Addr], primary: IpAddr) -> Vec<String> {
    static HAS_TOO_MANY: Once = Once::new();
    let others = addresses.iter().filter(|ip| **ip != primary);
    if others.clone().count() > SECONDARY_ADDRESSES_MAX {
        HAS_TOO_MANY.call_once(|| {
            tracing::warn!(
                max = SECONDARY_ADDRESSES_MAX,
                "the host has too many addresses: calls to its last ones will not use mTLS, so call the workload by a name"
            );
        });
    }
    others.take(SECONDARY_ADDRESSES_MAX).map(ToString::to_string).collect()
}

/// The listening `sockets` of those `ports` that have only specific IPv4 ones, each port also with `extra`. A port that exceeds the limit is left out.
/// One without a socket keeps its `earlier` ones: a read may skip a socket, and a server may be rebinding.
fn bound_addresses(
    ports: impl Iterator<Item = u16>,
    sockets: &[SocketAddr],
    extra: Option<Ipv4Addr>,
    earlier: &[String],
) -> Vec<String> {
    let mut all = Vec::new();
    for port in ports {
        let ips = sockets.iter().filter(|socket| socket.port() == port).map(|socket| socket.ip().to_canonical());
        let specific: BTreeSet<_> = ips.clone().filter(|ip| ip.is_ipv4() && !ip.is_loopback()).collect();
        let bound: Vec<_> = if ips.clone().next().is_none() {
            earlier.iter().filter(|socket| socket.ends_with(&format!(":{port}"))).cloned().collect()
        } else if specific.is_empty() || ips.clone().any(|ip| ip.is_unspecified()) {
            continue;
        } else {
            specific.into_iter().chain(extra.map(IpAddr::V4)).map(|ip| format!("{ip}:{port}")).collect()
        };
        if all.len() + bound.len() <= BOUND_ADDRESSES_MAX {
            all.extend(bound);
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_port_without_a_wildcard_listener_is_bound() {
        let sockets = ["[::]:80", "10.0.0.1:80", "127.0.0.1:81", "[::ffff:10.0.0.2]:82", "127.0.0.1:82", "10.0.0.2:99"];
        let sockets = sockets.map(|socket| socket.parse().expect("an address"));
        assert_eq!(
            bound_addresses(80..84, &sockets, None, &["10.0.0.9:80".into(), "10.0.0.9:83".into()]),
            ["10.0.0.2:82", "10.0.0.9:83"]
        );
        let public = Some(Ipv4Addr::new(192, 0, 2, 1));
        assert_eq!(bound_addresses(80..84, &sockets, public, &[]), ["10.0.0.2:82", "192.0.2.1:82"]);
    }

    #[test]
    fn only_the_bridges_of_containers_are_host_local() {
        assert_eq!(["docker0", "br-0123456789ab", "br-ex", "eth0:1"].map(is_host_local), [true, true, false, false]);
    }
}
