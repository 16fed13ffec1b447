//! The interfaces, addresses and routes of an application's network namespace, configured by netlink.

use std::{
    fs,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use anyhow::{Context, bail};
use nix::{libc::RT_TABLE_LOCAL, net::if_::if_nametoindex};
use rtnetlink::{
    AddressAddRequest, Handle, LinkUnspec, LinkVeth, RouteMessageBuilder,
    packet_route::{
        address::AddressHeaderFlags,
        route::{RouteScope, RouteType},
    },
};

use super::addresses::{CALLER_V6, HostAddresses, OWN_V6};

/// The index of `lo` in every network namespace.
const LOOPBACK: u32 = 1;

/// Configures the current network namespace, and returns whether it has IPv6.
pub(super) async fn configure(addresses: &HostAddresses) -> anyhow::Result<bool> {
    with_netlink(async |netlink| {
        add_ipv4(netlink, addresses).await.context("cannot add the IPv4 addresses and routes")?;
        match add_ipv6(netlink, &addresses.ipv6).await {
            Err(error) if !addresses.ipv6.is_empty() => Err(error).context("cannot add the IPv6 addresses and routes"),
            added => Ok(added.is_ok()),
        }
    })
    .await
}

/// Changes its addresses from `old` to `new`.
pub(super) async fn update(old: &HostAddresses, new: &HostAddresses) -> anyhow::Result<()> {
    with_netlink(async |netlink| {
        for (address, interface) in old.ipv4.iter().filter(|one| !new.ipv4.contains(one)) {
            // The proxy may still connect there. Without a local route, it would get not even a reset.
            let route = local_route(LOOPBACK, new.own()).destination_prefix(*address, 32).priority(1);
            netlink.route().add(route.table_id(RT_TABLE_LOCAL.into()).build()).replace().execute().await?;
            remove_address(netlink, device_of(interface), (*address).into()).await?;
        }
        for (_, interface) in &old.ipv4 {
            if device_of(interface) != LOOPBACK && new.ipv4.iter().all(|(_, used)| used != interface) {
                netlink.link().del(device_of(interface)).execute().await?;
            }
        }
        for (address, interface) in new.ipv4.iter().filter(|one| !old.ipv4.contains(one)) {
            add_to_interface(netlink, *address, interface).await?;
        }
        add_device_routes(netlink, new).await?;
        for &address in old.ipv6.iter().filter(|one| !new.ipv6.contains(one)) {
            remove_address(netlink, LOOPBACK, address.into()).await?;
        }
        for &address in new.ipv6.iter().filter(|one| !old.ipv6.contains(one)) {
            address_request(netlink, LOOPBACK, address.into()).execute().await?;
        }
        Ok(())
    })
    .await
}

async fn with_netlink<T>(work: impl AsyncFnOnce(&Handle) -> anyhow::Result<T>) -> anyhow::Result<T> {
    let (connection, netlink, _) = rtnetlink::new_connection().context("cannot open a netlink socket")?;
    tokio::select! {
        done = work(&netlink) => done,
        () = connection => bail!("the netlink socket has failed"),
    }
}

async fn add_ipv4(netlink: &Handle, addresses: &HostAddresses) -> Result<(), rtnetlink::Error> {
    set_up(netlink, "lo").await?;
    for (address, interface) in &addresses.ipv4 {
        add_to_interface(netlink, *address, interface).await?;
    }
    add_device_routes(netlink, addresses).await?;
    if fs::read_to_string("/proc/sys/net/ipv4/ip_nonlocal_bind").is_ok_and(|value| value.trim() == "1") {
        // The application may listen on any address, such as a standby virtual IP, but can respond only from a local one.
        let any = local_route(LOOPBACK, addresses.own()).table_id(RT_TABLE_LOCAL.into());
        netlink.route().add(any.build()).execute().await?;
    }
    let default = RouteMessageBuilder::<Ipv4Addr>::new().output_interface(LOOPBACK).pref_source(addresses.own());
    netlink.route().add(default.scope(RouteScope::Link).build()).execute().await
}

/// Adds an address to an interface with the name of the host's. Applications look for their address there. It carries no packets.
async fn add_to_interface(netlink: &Handle, address: Ipv4Addr, name: &str) -> Result<(), rtnetlink::Error> {
    let mut peers = (0..u8::MAX).map(|at| format!("mesh-peer{at}"));
    if if_nametoindex(name).is_err()
        && let Some(peer) = peers.find(|peer| if_nametoindex(peer.as_str()).is_err())
        && netlink.link().add(LinkVeth::new(name, &peer).build()).execute().await.is_ok()
    {
        set_up(netlink, name).await?;
        set_up(netlink, &peer).await?;
    }
    address_request(netlink, device_of(name), address.into()).execute().await
}

/// For a socket with `SO_BINDTODEVICE`, which cannot take the default route. A local route points to loopback, too.
async fn add_device_routes(netlink: &Handle, addresses: &HostAddresses) -> Result<(), rtnetlink::Error> {
    for (metric, (address, interface)) in (1..).zip(&addresses.ipv4) {
        let route = local_route(device_of(interface), *address).priority(metric);
        netlink.route().add(route.build()).replace().execute().await?;
    }
    Ok(())
}

/// Without the kernel module veth, all addresses are on loopback.
fn device_of(interface: &str) -> u32 {
    if_nametoindex(interface).unwrap_or(LOOPBACK)
}

async fn set_up(netlink: &Handle, name: &str) -> Result<(), rtnetlink::Error> {
    netlink.link().set(LinkUnspec::new_with_name(name).up().build()).execute().await
}

fn local_route(device: u32, source: Ipv4Addr) -> RouteMessageBuilder<Ipv4Addr> {
    let route = RouteMessageBuilder::<Ipv4Addr>::new().output_interface(device).pref_source(source);
    route.kind(RouteType::Local).scope(RouteScope::Host)
}

fn address_request(netlink: &Handle, device: u32, address: IpAddr) -> AddressAddRequest {
    let mut request = netlink.address().add(device, address, if address.is_ipv4() { 32 } else { 128 });
    request.message_mut().header.flags.set(AddressHeaderFlags::Nodad, address.is_ipv6());
    request
}

async fn remove_address(netlink: &Handle, device: u32, address: IpAddr) -> Result<(), rtnetlink::Error> {
    let message = address_request(netlink, device, address).message_mut().clone();
    netlink.address().del(message).execute().await
}

/// Without `addresses`, connections to other hosts fail immediately.
async fn add_ipv6(netlink: &Handle, addresses: &[Ipv6Addr]) -> Result<(), rtnetlink::Error> {
    let add_local_route = |prefix, length| {
        let route =
            RouteMessageBuilder::<Ipv6Addr>::new().destination_prefix(prefix, length).output_interface(LOOPBACK);
        netlink.route().add(route.kind(RouteType::Local).table_id(RT_TABLE_LOCAL.into()).build()).execute()
    };
    if addresses.is_empty() {
        // Only the proxy needs the address then. If an interface had it, applications such as NATS would advertise it.
        add_local_route(OWN_V6, 128).await?;
        return add_local_route(CALLER_V6, 128).await;
    }
    // On loopback, an application can bind them, but does not advertise them: its sidecar may listen only on IPv4.
    for &address in addresses.iter().chain([&OWN_V6]) {
        address_request(netlink, LOOPBACK, address.into()).execute().await?;
    }
    add_local_route(Ipv6Addr::UNSPECIFIED, 0).await
}
