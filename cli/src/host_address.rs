//! The address by which other hosts most likely reach this one.

use std::net::{IpAddr, Ipv4Addr};

/// The destination for looking up the default route. It is reserved for documentation, so only a default route matches
/// it. Nothing is sent to it.
const EXTERNAL_ADDRESS: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 1);

/// This host's address on its default route, or without one, on its first route. `None` if it has no network.
pub(crate) fn find() -> Option<IpAddr> {
    let routes = std::fs::read_to_string("/proc/net/route").unwrap_or_default();
    let neighbours = routes.lines().filter_map(|route| {
        let network = u32::from_str_radix(route.split_whitespace().nth(1)?, 16).ok()?;
        Some(Ipv4Addr::from(u32::from_be(network) | 1))
    });
    std::iter::once(EXTERNAL_ADDRESS).chain(neighbours).find_map(|other| net::source_address((other, 9).into()).ok())
}
