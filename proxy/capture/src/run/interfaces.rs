//! The interfaces, addresses and routes of an application's network namespace, configured by netlink.

use std::{
    collections::BTreeSet,
    net::{Ipv4Addr, Ipv6Addr},
};

use anyhow::{Context, bail};
use nix::{libc::RT_TABLE_LOCAL, net::if_::if_nametoindex};
use rtnetlink::{
    Handle, LinkUnspec, LinkVeth, RouteMessageBuilder,
    packet_route::{
        address::AddressHeaderFlags,
        route::{RouteScope, RouteType},
    },
};

use super::addresses::{CALLER_V6, OWN_V6};

/// The index of `lo` in every network namespace.
const LOOPBACK: u32 = 1;

/// Configures the current network namespace, and returns whether it has IPv6. Each of `addresses` is on the interface at its position.
pub(super) async fn configure(
    addresses: &[Ipv4Addr],
    interfaces: &[String],
    ipv6_addresses: &[Ipv6Addr],
) -> anyhow::Result<bool> {
    let (connection, netlink, _) = rtnetlink::new_connection().context("cannot open a netlink socket")?;
    let configured = async {
        // Without the kernel module veth, the addresses are on loopback.
        let interfaces = if add_interfaces(&netlink, interfaces).await.is_ok() { interfaces } else { &[] };
        add_ipv4(&netlink, addresses, interfaces).await.context("cannot add the IPv4 addresses and routes")?;
        match add_ipv6(&netlink, ipv6_addresses).await {
            Err(error) if !ipv6_addresses.is_empty() => Err(error).context("cannot add the IPv6 addresses and routes"),
            added => Ok(added.is_ok()),
        }
    };
    tokio::select! {
        has_ipv6 = configured => has_ipv6,
        () = connection => bail!("the netlink socket has failed"),
    }
}

/// Creates interfaces with the names of the host's. Applications look for their address there. They carry no packets.
async fn add_interfaces(netlink: &Handle, names: &[String]) -> Result<(), rtnetlink::Error> {
    let distinct: BTreeSet<_> = names.iter().filter(|name| *name != "lo").collect();
    for (at, name) in distinct.into_iter().enumerate() {
        let peer = format!("mesh-peer{at}");
        netlink.link().add(LinkVeth::new(name, &peer).build()).execute().await?;
        set_up(netlink, name).await?;
        set_up(netlink, &peer).await?;
    }
    Ok(())
}

async fn set_up(netlink: &Handle, name: &str) -> Result<(), rtnetlink::Error> {
    netlink.link().set(LinkUnspec::new_with_name(name).up().build()).execute().await
}

async fn add_ipv4(netlink: &Handle, addresses: &[Ipv4Addr], interfaces: &[String]) -> anyhow::Result<()> {
    set_up(netlink, "lo").await?;
    let default_route =
        |device, source| RouteMessageBuilder::<Ipv4Addr>::new().output_interface(device).pref_source(source);
    let mut interfaces = interfaces.iter();
    for (metric, &address) in (1..).zip(addresses) {
        let device = interfaces.next().map_or(Ok(LOOPBACK), |name| if_nametoindex(name.as_str()))?;
        netlink.address().add(device, address.into(), 32).execute().await?;
        if device != LOOPBACK {
            // For a socket with `SO_BINDTODEVICE`, which cannot take the default route. A local route points to loopback, too.
            let route = default_route(device, address).kind(RouteType::Local).scope(RouteScope::Host).priority(metric);
            netlink.route().add(route.build()).execute().await?;
        }
    }
    let own = *addresses.first().context("there is no address")?;
    Ok(netlink.route().add(default_route(LOOPBACK, own).scope(RouteScope::Link).build()).execute().await?)
}

/// Without `addresses`, connections to other hosts fail at once.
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
        let mut request = netlink.address().add(LOOPBACK, address.into(), 128);
        request.message_mut().header.flags |= AddressHeaderFlags::Nodad;
        request.execute().await?;
    }
    add_local_route(Ipv6Addr::UNSPECIFIED, 0).await
}
