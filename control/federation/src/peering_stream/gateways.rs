//! Resolves the names of a peer's gateways, and probes their addresses.
//!
//! - A gateway that fails a probe is marked unreachable, not removed: the proxies may have a route to it that this
//!   member lacks.
//! - While the clusters do not trust each other, all gateways count as unreachable. They still accept a probe's TCP
//!   connection, but every call through them fails.
//! - A failed lookup removes no address.
//! - Lookups and probes have a fixed rate, however often the peer changes its addresses.

use std::{collections::BTreeMap, convert::Infallible, net::SocketAddr, time::Duration};

use futures_util::future::join_all;
use net::AddressFilter;
use proto::federation::Gateway;
use resources::kinds::{cluster_peer::ADDRESSES_MAX, peer_state::PeerGateway};
use tokio::{
    net::{TcpStream, lookup_host},
    sync::watch,
    time::{sleep, timeout},
};

use super::{PeeringTask, change};
use crate::boundary::address_filter;

/// The probe's interval and timeout together mark an unreachable gateway within 1.5 s.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const LOOKUP_INTERVAL: Duration = Duration::from_secs(5);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// The locality of each gateway.
type Resolved = BTreeMap<SocketAddr, String>;

/// Keeps the gateways in the peering's state up to date.
pub(super) async fn probe_loop(task: &PeeringTask<'_>) -> Infallible {
    let stored = |gateway: &PeerGateway| Some((gateway.address.parse().ok()?, gateway.locality.clone()));
    let resolved = watch::Sender::<Resolved>::new(task.state.borrow().gateways.iter().filter_map(stored).collect());
    let probing = async {
        loop {
            let addresses = resolved.borrow().clone();
            let mut gateways = join_all(addresses.into_iter().map(probe)).await;
            for gateway in &mut gateways {
                gateway.unreachable |= task.status.borrow().lacks_mutual_trust;
            }
            change(&task.state, |state| state.gateways = gateways);
            sleep(PROBE_INTERVAL).await;
        }
    };
    tokio::select! {
        never = probing => never,
        never = resolve_loop(task, &resolved) => never,
    }
}

async fn probe((address, locality): (SocketAddr, String)) -> PeerGateway {
    let connected = timeout(PROBE_TIMEOUT, TcpStream::connect(address)).await;
    PeerGateway { address: address.to_string(), locality, unreachable: !matches!(connected, Ok(Ok(_))) }
}

async fn resolve_loop(task: &PeeringTask<'_>, resolved: &watch::Sender<Resolved>) -> Infallible {
    let declared = task.peer.peering().declared;
    let filter = address_filter(&declared.servers);
    let mut advertised = task.advertised.subscribe();
    loop {
        let mut gateways = advertised.borrow_and_update().clone();
        if !declared.gateways.is_empty() {
            let template = gateways.pop().unwrap_or_default();
            let at = |address: &String| Gateway { address: address.clone(), ..template.clone() };
            gateways = declared.gateways.iter().map(at).collect();
        }
        let lookups = join_all(gateways.into_iter().map(resolve)).await;
        change(resolved, |known| *known = merge(lookups, known, &filter));
        let _either = tokio::join!(timeout(LOOKUP_INTERVAL, advertised.changed()), sleep(PROBE_INTERVAL));
    }
}

async fn resolve(gateway: Gateway) -> Option<Resolved> {
    let addresses = timeout(LOOKUP_TIMEOUT, lookup_host(gateway.address)).await.ok()?.ok()?;
    Some(addresses.map(|address| (address, gateway.locality.clone())).collect())
}

/// The addresses after some lookups.
fn merge(lookups: Vec<Option<Resolved>>, known: &Resolved, filter: &AddressFilter) -> Resolved {
    let kept = lookups.contains(&None).then(|| known.clone());
    let is_usable = |(address, _): &(SocketAddr, String)| address.port() != 0 && filter.allows(*address);
    lookups.into_iter().chain([kept]).flatten().flatten().filter(is_usable).take(ADDRESSES_MAX).collect()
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
        assert_eq!(merge(vec![Some(new.clone())], &old, &address_filter(&["10.0.0.1:1".to_owned()])), new);
        assert_eq!(
            merge(vec![Some(new), None], &old, &address_filter(&["10.0.0.1:1".to_owned()])),
            at(&["10.0.0.1", "10.0.0.2"])
        );
        assert_eq!(merge(Vec::new(), &old, &address_filter(&["10.0.0.1:1".to_owned()])), at(&[]));
    }

    #[test]
    fn a_peer_cannot_advertise_loopback_or_link_local_addresses() {
        let named = || vec![Some(at(&["127.0.0.1", "169.254.169.254", "0.0.0.0", "[::ffff:169.254.169.254]"]))];
        assert_eq!(merge(named(), &at(&[]), &address_filter(&["10.0.0.1:1".to_owned()])), at(&[]));
        assert_eq!(merge(named(), &at(&[]), &address_filter(&["127.0.0.1:1".to_owned()])), at(&["127.0.0.1"]));
    }
}
