//! Follows the addresses of the host, so that callers reach the workload on each of them by mTLS.

use std::{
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
use rustix::{
    io::Errno,
    net::{AddressFamily, SocketFlags, SocketType, bind, netlink::SocketAddrNetlink, socket_with},
};
use tasks::Backoff;
use tokio::{net::UdpSocket, sync::watch};
use types::names::SECONDARY_ADDRESSES_MAX;

use crate::{
    listening_sockets,
    settings::{Config, InboundPort},
};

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

/// Those of a host's `addresses` besides `primary` on which the application listens. If there are too many, the kernel's first ones.
pub(crate) fn secondary(addresses: &[Ipv4Addr], primary: IpAddr, config: &Config) -> Vec<String> {
    static HAS_TOO_MANY: Once = Once::new();
    // No other host can reach a workload on loopback.
    if primary.is_loopback() || addresses.iter().all(|ip| *ip == primary) {
        return Vec::new();
    }
    let proc_net = config.inbound_upstream.as_ref().and_then(|upstream| upstream.proc_net.as_ref());
    let sockets = proc_net.and_then(|proc_net| listening_sockets::read(proc_net).ok());
    let others = addresses.iter().filter(|ip| **ip != primary && is_served(**ip, &config.inbound, sockets.as_deref()));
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

/// Whether the calls to `ip` are for an application with these listening `sockets`, which are `None` if they are unknown.
fn is_served(ip: Ipv4Addr, ports: &[InboundPort], sockets: Option<&[SocketAddr]>) -> bool {
    let has_sidecar_port = |port: &InboundPort| port.bind.port() == port.app_port;
    let Some(sockets) = sockets else { return ports.iter().all(has_sidecar_port) };
    // A published port on loopback is reached at any address.
    let covers = |bound: IpAddr| bound.is_unspecified() || bound.is_loopback() || bound == ip;
    let listens = |port: &InboundPort| {
        let bound = sockets.iter().filter(|socket| socket.port() == port.app_port);
        bound.map(|socket| covers(socket.ip().to_canonical())).max()
    };
    // Where the sidecar has not got the application's port, another server may have that on this address.
    ports.iter().all(|port| has_sidecar_port(port) || listens(port) != Some(false))
        && ports.iter().filter_map(listens).max().unwrap_or(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_claimed_where_the_application_listens_and_no_other_server_may() {
        let port = |app_port, sidecar| InboundPort {
            name: String::new(),
            protocol: String::new(),
            bind: (Ipv4Addr::UNSPECIFIED, sidecar).into(),
            app_port,
        };
        for (sidecar_ports, sockets, expected) in [
            ([80, 81], Some(["0.0.0.0:80", "10.0.0.1:81"]), true),
            ([80, 81], Some(["10.0.0.1:80", "10.0.0.1:81"]), false),
            ([80, 15100], Some(["0.0.0.0:80", "10.0.0.1:81"]), false),
            ([15100, 15101], Some(["[::]:80", "10.0.0.2:81"]), true),
            ([80, 81], None, true),
            ([80, 15100], None, false),
        ] {
            let ports = [port(80, sidecar_ports[0]), port(81, sidecar_ports[1])];
            let sockets = sockets.map(|all| all.map(|socket| socket.parse().expect("an address")).to_vec());
            assert_eq!(is_served(Ipv4Addr::new(10, 0, 0, 2), &ports, sockets.as_deref()), expected, "{sockets:?}");
        }
    }

    #[test]
    fn only_the_bridges_of_containers_are_host_local() {
        assert_eq!(["docker0", "br-0123456789ab", "br-ex", "eth0:1"].map(is_host_local), [true, true, false, false]);
    }
}
