//! Resolves the names of a peer's gateways, and probes their addresses.
//!
//! - A gateway that fails a probe is marked unreachable, not removed: the proxies may have a route to it that this
//!   member lacks.
//! - While the clusters do not trust each other, all gateways count as unreachable. They still accept a probe's TCP
//!   connection, but every call through them fails.
//! - A failed lookup removes no address.

use std::{collections::BTreeMap, convert::Infallible, net::SocketAddr, time::Duration};

use futures_util::future::join_all;
use net::AddressFilter;
use proto::federation::Gateway;
use resources::kinds::cluster_peer::ADDRESSES_MAX;
use tokio::{
    net::{TcpStream, lookup_host},
    sync::watch,
    time::timeout,
};

use super::{Peering, change};
use crate::excerpt;

/// Together, these mark an unreachable gateway within 1.5 s.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const LOOKUP_INTERVAL: Duration = Duration::from_secs(5);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// The locality of each gateway.
type Resolved = BTreeMap<SocketAddr, String>;

/// Keeps the gateways in the peering's state up to date.
pub(super) async fn probe_loop(peering: &Peering<'_>) -> Infallible {
    let stored = |gateway: &Gateway| Some((gateway.address.parse().ok()?, gateway.locality.clone()));
    let (publish, mut resolved) =
        watch::channel::<Resolved>(peering.sync_state.borrow().gateways.iter().filter_map(stored).collect());
    let probing = async {
        loop {
            let addresses = resolved.borrow_and_update().clone();
            let mut gateways = join_all(addresses.into_iter().map(probe)).await;
            for gateway in &mut gateways {
                gateway.unreachable |= peering.status.borrow().lacks_mutual_trust;
            }
            change(&peering.sync_state, |sync_state| sync_state.gateways = gateways);
            let _either = timeout(PROBE_INTERVAL, resolved.changed()).await;
        }
    };
    tokio::select! {
        never = probing => never,
        never = resolve_loop(peering, &publish) => never,
    }
}

async fn probe((address, locality): (SocketAddr, String)) -> Gateway {
    let connected = timeout(PROBE_TIMEOUT, TcpStream::connect(address)).await;
    Gateway { address: address.to_string(), locality, unreachable: !matches!(connected, Ok(Ok(_))) }
}

async fn resolve_loop(peering: &Peering<'_>, publish: &watch::Sender<Resolved>) -> Infallible {
    let declared = peering.peer.addresses();
    let mut advertised = peering.advertised.subscribe();
    let is_on_this_host = declared.servers.iter().all(|server| is_loopback(server));
    loop {
        let mut gateways = advertised.borrow_and_update().clone();
        if !declared.gateways.is_empty() {
            let template = gateways.pop().unwrap_or_default();
            gateways = declared
                .gateways
                .iter()
                .map(|address| Gateway { address: address.clone(), ..template.clone() })
                .collect();
        }
        let lookups = join_all(gateways.into_iter().map(resolve)).await;
        change(publish, |known| *known = merge(lookups, known, is_on_this_host));
        let _either = timeout(LOOKUP_INTERVAL, advertised.changed()).await;
    }
}

async fn resolve(gateway: Gateway) -> Option<Resolved> {
    let addresses = timeout(LOOKUP_TIMEOUT, lookup_host(gateway.address)).await.ok()?.ok()?;
    Some(addresses.map(|address| (address, excerpt(&gateway.locality))).collect())
}

/// The addresses after some lookups. A peer on another host cannot direct callers to their own host or to a cloud's
/// metadata service.
fn merge(lookups: Vec<Option<Resolved>>, known: &Resolved, is_on_this_host: bool) -> Resolved {
    let kept = lookups.contains(&None).then(|| known.clone());
    let filter = if is_on_this_host { AddressFilter::RoutableOrLoopback } else { AddressFilter::Routable };
    let is_usable = |(address, _): &(SocketAddr, String)| address.port() != 0 && filter.allows(*address);
    lookups.into_iter().chain([kept]).flatten().flatten().filter(is_usable).take(ADDRESSES_MAX).collect()
}

fn is_loopback(server: &str) -> bool {
    server.starts_with("localhost:") || server.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(hosts: &[&str]) -> Resolved {
        hosts.iter().map(|host| (format!("{host}:15443").parse().unwrap(), String::new())).collect()
    }

    #[test]
    fn only_a_successful_lookup_removes_an_address() {
        let old = at(&["10.0.0.1"]);
        let new = at(&["10.0.0.2"]);
        assert_eq!(merge(vec![Some(new.clone())], &old, false), new);
        assert_eq!(merge(vec![Some(new), None], &old, false), at(&["10.0.0.1", "10.0.0.2"]));
        assert_eq!(merge(Vec::new(), &old, false), at(&[]));
    }

    #[test]
    fn a_peer_cannot_advertise_loopback_or_link_local_addresses() {
        let named = || vec![Some(at(&["127.0.0.1", "169.254.169.254", "0.0.0.0", "[::ffff:169.254.169.254]"]))];
        assert_eq!(merge(named(), &at(&[]), false), at(&[]));
        assert_eq!(merge(named(), &at(&[]), true), at(&["127.0.0.1"]));
    }
}
