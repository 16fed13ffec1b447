//! The interfaces, addresses and routes of an application's network namespace, configured by netlink.
//!
//! All routes that carry packets point to loopback. They are in the local table, which takes precedence and which
//! `ip route` does not list.

use std::{
    fs,
    net::{Ipv4Addr, Ipv6Addr},
};

use anyhow::{Context, bail};
use nix::{
    libc::RT_TABLE_LOCAL,
    net::if_::{self, if_nameindex, if_nametoindex},
};
use rtnetlink::{
    AddressMessageBuilder, Handle, LinkUnspec, LinkVeth, RouteMessageBuilder,
    packet_route::{
        address::{AddressFlags, AddressMessage},
        link::{InfoData, InfoVeth},
        route::{RouteMessage, RouteScope, RouteType},
    },
};

use super::addresses::{CALLER_V6, DefaultRoute, HostAddresses, Interface, InterfaceAddress, OWN_V6};

/// The index of `lo` in every network namespace.
const LOOPBACK: u32 = 1;
const MULTICAST: (Ipv4Addr, u8) = (Ipv4Addr::new(224, 0, 0, 0), 4);
const SYSCTLS: [(&str, &str); 2] = [
    // Without this, removing a subnet's primary address also removes the later addresses of that subnet.
    ("ipv4/conf/all/promote_secondaries", "1"),
    // Duplicate address detection would make a link-local address unusable for the first seconds.
    ("ipv6/conf/default/accept_dad", "0"),
];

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

/// Changes the addresses of the current network namespace from `old` to `new`.
pub(super) async fn update(old: &HostAddresses, new: &HostAddresses) -> anyhow::Result<()> {
    with_netlink(async |netlink| {
        // Outside the main table, the kernel keeps a route whose source address is removed.
        let current = address_routes(new);
        for route in address_routes(old).into_iter().filter(|route| !current.contains(route)) {
            let _absent = netlink.route().del(route).execute().await;
        }
        for address in old.ipv4.iter().filter(|one| !new.ipv4.contains(one)) {
            // The proxy may still connect to the removed address. Without a local route, it would not even get a reset.
            let route = local_route(LOOPBACK, new.own()).destination_prefix(address.ip, 32).priority(1);
            netlink.route().replace(route.build()).execute().await?;
            netlink.address().del(ipv4_address(address)).execute().await?;
        }
        for name in old.interfaces.keys().filter(|name| !new.interfaces.contains_key(*name)) {
            if device_of(name) != LOOPBACK {
                netlink.link().del_ifindex(device_of(name)).execute().await?;
            }
        }
        for (name, interface) in new.interfaces.iter().filter(|(name, new)| old.interfaces.get(*name) != Some(new)) {
            set_interface(netlink, name, *interface).await?;
        }
        for address in new.ipv4.iter().filter(|one| !old.ipv4.contains(one)) {
            netlink.address().add(ipv4_address(address)).execute().await?;
        }
        add_routes(netlink, new).await;
        for &address in old.ipv6.iter().filter(|one| !new.ipv6.contains(one)) {
            netlink.address().del(ipv6_address(address)).execute().await?;
        }
        for &address in new.ipv6.iter().filter(|one| !old.ipv6.contains(one)) {
            netlink.address().add(ipv6_address(address)).execute().await?;
        }
        Ok(())
    })
    .await
}

async fn with_netlink<T>(work: impl AsyncFnOnce(&Handle) -> anyhow::Result<T>) -> anyhow::Result<T> {
    let (connection, netlink, _) = rtnetlink::new_connection().context("cannot open a netlink socket")?;
    tokio::select! {
        done = work(&netlink) => done,
        _ = connection => bail!("the netlink socket has failed"),
    }
}

async fn add_ipv4(netlink: &Handle, addresses: &HostAddresses) -> Result<(), rtnetlink::Error> {
    for (name, value) in SYSCTLS {
        // In a container, `/proc/sys` may be read-only.
        let _default = fs::write(format!("/proc/sys/net/{name}"), value);
    }
    set_state(netlink, "lo", true).await?;
    for (name, interface) in &addresses.interfaces {
        set_interface(netlink, name, *interface).await?;
    }
    for address in &addresses.ipv4 {
        netlink.address().add(ipv4_address(address)).execute().await?;
    }
    add_routes(netlink, addresses).await;
    netlink.route().add(outbound_route(addresses.own()).build()).execute().await
}

/// Creates or updates a veth interface that looks like one of the host. Applications look for their address there. It
/// carries no packets.
async fn set_interface(netlink: &Handle, name: &str, interface: Interface) -> Result<(), rtnetlink::Error> {
    if if_nametoindex(name).is_err() {
        // If the veth cannot be created, the interface's addresses go on loopback.
        let _unsupported = add_veth(netlink, name, interface.index).await;
    }
    let device = device_of(name);
    if device == LOOPBACK {
        return Ok(());
    }
    if let Some(mac) = interface.mac {
        // The hardware address of another link type may be invalid for Ethernet.
        let _random =
            netlink.link().set(LinkUnspec::new_with_ifindex(device).address(mac.to_vec()).build()).execute().await;
    }
    set_state(netlink, name, interface.is_up).await?;
    // A veth has a carrier while its peer is up.
    let _cosmetic = set_state(netlink, &peer_name(device), interface.has_carrier).await;
    Ok(())
}

/// An `index` that is 0 or in use becomes the first free one.
async fn add_veth(netlink: &Handle, name: &str, index: u32) -> Result<(), rtnetlink::Error> {
    let used: Vec<_> = if_nameindex().iter().flatten().map(if_::Interface::index).collect();
    let is_free = |index: &u32| *index != 0 && !used.contains(index);
    let index = [index].into_iter().chain(LOOPBACK..u16::MAX.into()).find(is_free).unwrap_or_default();
    let name_of_peer = peer_name(index);
    // Peers come last in the list of interfaces.
    let peer = LinkUnspec::new_with_name(&name_of_peer).ifindex(i32::MAX.cast_unsigned() - index).build();
    let veth =
        LinkVeth::new(name, &name_of_peer).ifindex(index).set_info_data(InfoData::Veth(vec![InfoVeth::Peer(peer)]));
    netlink.link().add(veth.build()).execute().await?;
    // Java and Node.js list only the interfaces that have an address.
    let _listed = fs::write(format!("/proc/sys/net/ipv6/conf/{name_of_peer}/disable_ipv6"), "1");
    Ok(())
}

fn peer_name(index: u32) -> String {
    format!("peer-{index}")
}

/// Puts the host's default route into the main table, where applications look for their gateway and their primary
/// interface.
async fn show_default_route(netlink: &Handle, addresses: &HostAddresses) {
    let Some(DefaultRoute { interface, gateway }) = &addresses.default_route else { return };
    let route = RouteMessageBuilder::<Ipv4Addr>::new_static().output_interface(device_of(interface));
    let route = match gateway {
        Some(gateway) => route.gateway(*gateway).onlink(),
        None => route.scope(RouteScope::Link),
    };
    // A failure is ignored, because this route is only for display, and no packet depends on it.
    let _cosmetic = netlink.route().replace(route.build()).execute().await;
}

/// The routes that depend on the addresses. The lowest metric wins, so the application's own address is preferred.
fn address_routes(addresses: &HostAddresses) -> Vec<RouteMessage> {
    let of_address = |(metric, address): (u32, &InterfaceAddress)| {
        let device = device_of(&address.interface);
        // For a socket with `SO_BINDTODEVICE`, which cannot take the default route. A local route points to loopback,
        // too.
        let of_device = local_route(device, address.ip);
        // A datagram loops back to the members of a group only on the interface on which they have joined it.
        let multicast = unicast_route(device, address.ip).destination_prefix(MULTICAST.0, MULTICAST.1);
        [of_device, multicast].into_iter().chain(subnet_route(address)).map(move |route| route.priority(metric).build())
    };
    // The kernel accepts no route by an interface that is down.
    let is_up = |address: &&InterfaceAddress| addresses.interfaces.get(&address.interface).is_none_or(|one| one.is_up);
    (1..).zip(addresses.ipv4.iter().filter(is_up)).flat_map(of_address).collect()
}

/// Adds the routes that mirror the host's, and ignores those that the kernel rejects. Captured traffic needs none of
/// them, so a failure is no reason to run an application without a network namespace.
async fn add_routes(netlink: &Handle, addresses: &HostAddresses) {
    // The default route comes first, because the kernel rejects a gateway that already has a local route.
    show_default_route(netlink, addresses).await;
    for route in address_routes(addresses) {
        let _optional = netlink.route().replace(route).execute().await;
    }
}

/// Gives connections to an address's subnet that source address, as the host does.
fn subnet_route(address: &InterfaceAddress) -> Option<RouteMessageBuilder<Ipv4Addr>> {
    let route = || outbound_route(address.ip).destination_prefix(address.network(), address.prefix_length);
    (1..32).contains(&address.prefix_length).then(route)
}

/// A route for the traffic that the proxy captures.
fn outbound_route(source: Ipv4Addr) -> RouteMessageBuilder<Ipv4Addr> {
    // With this sysctl, the application may listen on any address, such as a standby virtual IP, but can respond only
    // from a local one.
    let binds_any = fs::read_to_string("/proc/sys/net/ipv4/ip_nonlocal_bind").is_ok_and(|value| value.trim() == "1");
    if binds_any { local_route(LOOPBACK, source) } else { unicast_route(LOOPBACK, source) }
}

fn unicast_route(device: u32, source: Ipv4Addr) -> RouteMessageBuilder<Ipv4Addr> {
    local_route(device, source).kind(RouteType::Unicast).scope(RouteScope::Link)
}

/// Without the kernel module veth, all addresses are on loopback.
fn device_of(interface: &str) -> u32 {
    if_nametoindex(interface).unwrap_or(LOOPBACK)
}

async fn set_state(netlink: &Handle, name: &str, is_up: bool) -> Result<(), rtnetlink::Error> {
    let link = LinkUnspec::new_with_name(name);
    netlink.link().set(if is_up { link.up() } else { link.down() }.build()).execute().await
}

fn local_route(device: u32, source: Ipv4Addr) -> RouteMessageBuilder<Ipv4Addr> {
    let route = RouteMessageBuilder::<Ipv4Addr>::new_static().output_interface(device).pref_source(source);
    route.kind(RouteType::Local).scope(RouteScope::Host).table_id(RT_TABLE_LOCAL.into())
}

fn ipv4_address(address: &InterfaceAddress) -> AddressMessage {
    let device = device_of(&address.interface);
    let message = AddressMessageBuilder::<Ipv4Addr>::new().ifindex(device);
    if device == LOOPBACK {
        // An address on loopback makes its whole subnet local. So it keeps its prefix length only if it is on the
        // host's loopback, too.
        let prefix_length = if address.is_on_loopback() { address.prefix_length } else { 32 };
        return message.address(address.ip, prefix_length).build();
    }
    // A route to the subnet would take precedence over the default route.
    message.address(address.ip, address.prefix_length).flags(AddressFlags::NoPrefixRoute).build()
}

fn ipv6_address(address: Ipv6Addr) -> AddressMessage {
    AddressMessageBuilder::<Ipv6Addr>::new().ifindex(LOOPBACK).address(address, 128).flags(AddressFlags::NoDad).build()
}

/// Without `addresses`, connections to other hosts fail immediately.
async fn add_ipv6(netlink: &Handle, addresses: &[Ipv6Addr]) -> Result<(), rtnetlink::Error> {
    let add_local_route = |prefix, length| {
        let route =
            RouteMessageBuilder::<Ipv6Addr>::new_static().destination_prefix(prefix, length).output_interface(LOOPBACK);
        netlink.route().add(route.kind(RouteType::Local).table_id(RT_TABLE_LOCAL.into()).build()).execute()
    };
    if addresses.is_empty() {
        // Without IPv6 on the host, only the proxy needs these addresses, so they are only local routes. If an
        // interface had them, applications such as NATS would advertise them.
        add_local_route(OWN_V6, 128).await?;
        return add_local_route(CALLER_V6, 128).await;
    }
    // The IPv6 addresses go on loopback, where an application can bind them but does not advertise them: its sidecar
    // may listen only on IPv4.
    for &address in addresses.iter().chain([&OWN_V6]) {
        netlink.address().add(ipv6_address(address)).execute().await?;
    }
    add_local_route(Ipv6Addr::UNSPECIFIED, 0).await
}
