//! Follows the addresses of the host, so that callers reach the workload on each of them by mTLS.

use std::{
    cell::LazyCell,
    convert::Infallible,
    io,
    net::{IpAddr, Ipv4Addr},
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

use crate::{listening_sockets, settings::Config};

/// The interfaces of container runtimes and hypervisors, by the start of their names. Many hosts have the same address there, such as
/// 172.17.0.1, and each means its own.
const HOST_LOCAL_INTERFACES: [&str; 7] = ["docker", "br-", "podman", "cni", "virbr", "lxcbr", "lxdbr"];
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

/// The IPv4 addresses at which other hosts may reach this one. Empty if they cannot be read.
pub(crate) fn read() -> Vec<Ipv4Addr> {
    // The dummy interface of kube-proxy is down, and has the address of every Service.
    let reachable = getifaddrs().into_iter().flatten().filter(|entry| {
        entry.flags.contains(InterfaceFlags::IFF_UP)
            && !HOST_LOCAL_INTERFACES.iter().any(|prefix| entry.interface_name.starts_with(prefix))
    });
    let addresses = reachable.filter_map(|entry| Some(entry.address?.as_sockaddr_in()?.ip()));
    addresses.filter(|ip| net::special_address_kind((*ip).into()).is_none()).collect()
}

/// Publishes what [`read`] returns, after each change.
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
        let current = read();
        if addresses.send_if_modified(|known| std::mem::replace(known, current) != *known) {
            backoff.reset_if_stable(changed_at.elapsed());
            backoff.sleep().await;
            changed_at = Instant::now();
        }
        events.changed().await?;
    }
}

/// Those of a host's `addresses` that a workload registers besides `primary`. If there are too many, the kernel's first ones.
pub(crate) fn secondary(addresses: &[Ipv4Addr], primary: IpAddr, config: &Config) -> Vec<String> {
    // No other host can reach a workload on loopback.
    if primary.is_loopback() || addresses.iter().all(|ip| *ip == primary) {
        return Vec::new();
    }
    // Where the sidecar has not got the application's port, another server may have that on some addresses.
    let moved = config.inbound.iter().filter(|port| port.bind.port() != port.app_port);
    let proc_net = config.inbound_upstream.as_ref().and_then(|upstream| upstream.proc_net.as_ref());
    let sockets = LazyCell::new(|| listening_sockets::read(proc_net?).ok());
    let serves = |ip: Ipv4Addr, port: u16| {
        let Some(sockets) = &*sockets else { return false };
        let mut bound =
            sockets.iter().filter(|socket| socket.port() == port).map(|one| one.ip().to_canonical()).peekable();
        bound.peek().is_none() || bound.any(|bound| bound.is_unspecified() || bound == ip)
    };
    let others = addresses.iter().filter(|ip| **ip != primary && moved.clone().all(|port| serves(**ip, port.app_port)));
    if others.clone().count() > SECONDARY_ADDRESSES_MAX {
        tracing::warn!(
            max = SECONDARY_ADDRESSES_MAX,
            "the host has too many addresses: calls to its last ones will not use mTLS, so call the workload by a name"
        );
    }
    others.take(SECONDARY_ADDRESSES_MAX).map(ToString::to_string).collect()
}
