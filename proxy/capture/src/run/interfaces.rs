//! The interfaces, addresses and routes of an application's network namespace, configured by netlink.
//!
//! All routes that carry packets point to loopback. They are in the local table, which takes precedence and which `ip route` does not list.

use std::{
    fs,
    net::{Ipv4Addr, Ipv6Addr},
};

use anyhow::{Context, bail};
use nix::{libc::RT_TABLE_LOCAL, net::if_::if_nametoindex};
use rtnetlink::{
    AddressAddRequest, Handle, LinkUnspec, LinkVeth, RouteMessageBuilder,
    packet_route::{
        address::{AddressAttribute, AddressFlags, AddressHeaderFlags},
        route::{RouteScope, RouteType},
    },
};

use super::addresses::{CALLER_V6, DefaultRoute, HostAddresses, InterfaceAddress, OWN_V6};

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
        for address in old.ipv4.iter().filter(|one| !new.ipv4.contains(one)) {
            // The proxy may still connect there. Without a local route, it would get not even a reset.
            let route = local_route(LOOPBACK, new.own()).destination_prefix(address.ip, 32).priority(1);
            netlink.route().add(route.build()).replace().execute().await?;
            remove_address(netlink, ipv4_request(netlink, address)).await?;
        }
        for InterfaceAddress { interface, .. } in &old.ipv4 {
            if device_of(interface) != LOOPBACK && new.ipv4.iter().all(|used| used.interface != *interface) {
                netlink.link().del(device_of(interface)).execute().await?;
            }
        }
        for address in new.ipv4.iter().filter(|one| !old.ipv4.contains(one)) {
            add_to_interface(netlink, address).await?;
        }
        show_default_route(netlink, new).await;
        add_device_routes(netlink, new).await?;
        for &address in old.ipv6.iter().filter(|one| !new.ipv6.contains(one)) {
            remove_address(netlink, ipv6_request(netlink, address)).await?;
        }
        for &address in new.ipv6.iter().filter(|one| !old.ipv6.contains(one)) {
            ipv6_request(netlink, address).execute().await?;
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
    // Otherwise removing an address also removes the later ones of its subnet. In a container, `/proc/sys` may be read-only.
    let _default = fs::write("/proc/sys/net/ipv4/conf/all/promote_secondaries", "1");
    set_up(netlink, "lo", None).await?;
    for address in &addresses.ipv4 {
        add_to_interface(netlink, address).await?;
    }
    // First, since the kernel rejects a gateway that has a local route.
    show_default_route(netlink, addresses).await;
    add_device_routes(netlink, addresses).await?;
    let mut default = local_route(LOOPBACK, addresses.own());
    // With this sysctl, the application may listen on any address, such as a standby virtual IP, but can respond only from a local one.
    if !fs::read_to_string("/proc/sys/net/ipv4/ip_nonlocal_bind").is_ok_and(|value| value.trim() == "1") {
        default = default.kind(RouteType::Unicast).scope(RouteScope::Link);
    }
    netlink.route().add(default.build()).execute().await
}

/// Adds an address to an interface with the name and the MAC address of the host's. Applications look for their address there. It carries no packets.
async fn add_to_interface(netlink: &Handle, address: &InterfaceAddress) -> Result<(), rtnetlink::Error> {
    let name = address.interface.as_str();
    let mut peers = (0..u8::MAX).map(|at| format!("mesh-peer{at}"));
    // The kernel gives the second name the lower index, so applications that take the first interface find the host's.
    if if_nametoindex(name).is_err()
        && let Some(peer) = peers.find(|peer| if_nametoindex(peer.as_str()).is_err())
        && netlink.link().add(LinkVeth::new(&peer, name).build()).execute().await.is_ok()
    {
        // The hardware address of another link type may be invalid for Ethernet.
        if set_up(netlink, name, address.mac).await.is_err() {
            set_up(netlink, name, None).await?;
        }
        set_up(netlink, &peer, None).await?;
    }
    ipv4_request(netlink, address).execute().await
}

/// Puts the host's default route into the main table, where applications look for their gateway and their primary interface.
async fn show_default_route(netlink: &Handle, addresses: &HostAddresses) {
    let Some(DefaultRoute { interface, gateway }) = &addresses.default_route else { return };
    let route = RouteMessageBuilder::<Ipv4Addr>::new().output_interface(device_of(interface));
    let route = match gateway {
        Some(gateway) => route.gateway(*gateway).onlink(),
        None => route.scope(RouteScope::Link),
    };
    // No packet depends on it.
    let _cosmetic = netlink.route().add(route.build()).replace().execute().await;
}

/// For a socket with `SO_BINDTODEVICE`, which cannot take the default route. A local route points to loopback, too.
async fn add_device_routes(netlink: &Handle, addresses: &HostAddresses) -> Result<(), rtnetlink::Error> {
    for (metric, address) in (1..).zip(&addresses.ipv4) {
        let route = local_route(device_of(&address.interface), address.ip).priority(metric);
        netlink.route().add(route.build()).replace().execute().await?;
    }
    Ok(())
}

/// Without the kernel module veth, all addresses are on loopback.
fn device_of(interface: &str) -> u32 {
    if_nametoindex(interface).unwrap_or(LOOPBACK)
}

async fn set_up(netlink: &Handle, name: &str, mac: Option<[u8; 6]>) -> Result<(), rtnetlink::Error> {
    let mut link = LinkUnspec::new_with_name(name).up();
    if let Some(mac) = mac {
        link = link.address(mac.to_vec());
    }
    netlink.link().set(link.build()).execute().await
}

fn local_route(device: u32, source: Ipv4Addr) -> RouteMessageBuilder<Ipv4Addr> {
    let route = RouteMessageBuilder::<Ipv4Addr>::new().output_interface(device).pref_source(source);
    route.kind(RouteType::Local).scope(RouteScope::Host).table_id(RT_TABLE_LOCAL.into())
}

fn ipv4_request(netlink: &Handle, address: &InterfaceAddress) -> AddressAddRequest {
    let device = device_of(&address.interface);
    // On loopback, the whole subnet would be local.
    let prefix_length = if device == LOOPBACK { 32 } else { address.prefix_length };
    let mut request = netlink.address().add(device, address.ip.into(), prefix_length);
    // A route to the subnet would take precedence over the default route.
    request.message_mut().attributes.push(AddressAttribute::Flags(AddressFlags::Noprefixroute));
    request
}

fn ipv6_request(netlink: &Handle, address: Ipv6Addr) -> AddressAddRequest {
    let mut request = netlink.address().add(LOOPBACK, address.into(), 128);
    request.message_mut().header.flags.insert(AddressHeaderFlags::Nodad);
    request
}

/// Removes the address that a request has added.
async fn remove_address(netlink: &Handle, mut added: AddressAddRequest) -> Result<(), rtnetlink::Error> {
    netlink.address().del(added.message_mut().clone()).execute().await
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
        ipv6_request(netlink, address).execute().await?;
    }
    add_local_route(Ipv6Addr::UNSPECIFIED, 0).await
}
