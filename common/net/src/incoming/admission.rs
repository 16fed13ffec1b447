//! Who may keep a connection when a port is full.
//!
//! Owns: the list of all open connections of one port. The threads that accept from it share the list.
//!
//! - A connection begins as a stranger's. It becomes a client's after the handshake, if the client showed a certificate or
//!   if the port does not ask for one. Both kinds have places of their own, so strangers never keep a client out.
//! - Holders share the places: strangers and clients without a certificate by address, others by identity. When all places
//!   are taken, the holder of most of them loses one.
//! - Strangers lose their oldest connection. Clients lose the one that has been open for longest without a request now;
//!   if all have requests, their newest.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tracing::warn;
use types::host_network;

use super::Limits;

/// Time between two log lines about closed connections.
const REPORT_INTERVAL: Duration = Duration::from_mins(1);

/// The open connections of a port. Clones share them: all threads that accept from one socket need the same.
#[derive(Clone, Debug)]
pub(crate) struct Admission(Arc<Mutex<Table>>);

#[derive(Debug)]
struct Table {
    last_number: u64,
    strangers: Pool,
    clients: Pool,
    /// When the log last said that connections were closed.
    reported: Option<Instant>,
}

/// The places of one kind.
#[derive(Debug)]
struct Pool {
    places: usize,
    taken: usize,
    holders: BTreeMap<Holder, BTreeMap<u64, Guest>>,
    /// All holders, that of most connections last. Of several, the one with the oldest connection is last.
    order: BTreeSet<(usize, Reverse<u64>, Holder)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Stranger,
    Client,
}

/// Who holds a connection.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Holder {
    /// The network of a host.
    Address(IpAddr),
    /// A SPIFFE ID, or the common name of a certificate.
    Identity(Arc<str>),
}

/// What the list knows of a connection.
#[derive(Clone, Debug, Default)]
struct Guest {
    end: CancellationToken,
    requests: OpenRequests,
}

/// The number of requests that a connection handles.
#[derive(Clone, Debug, Default)]
pub struct OpenRequests(Arc<AtomicUsize>);

/// A request that is being handled. Until it is dropped, its connection is not idle.
#[derive(Debug)]
pub struct OpenRequest(Arc<AtomicUsize>);

impl OpenRequests {
    /// Counts a request.
    pub fn begin(&self) -> OpenRequest {
        self.0.fetch_add(1, Relaxed);
        OpenRequest(Arc::clone(&self.0))
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

/// The place of a connection. Dropping it frees the place.
#[derive(Debug)]
pub(crate) struct Place {
    admission: Admission,
    kind: Kind,
    holder: Holder,
    number: u64,
    guest: Guest,
}

impl Admission {
    /// A port without connections.
    pub(crate) fn new(limits: &Limits) -> Self {
        Self::with_places(limits.strangers_max, limits.connections_max)
    }

    fn with_places(strangers: usize, clients: usize) -> Self {
        let pool = |places| Pool { places, taken: 0, holders: BTreeMap::new(), order: BTreeSet::new() };
        Self(Arc::new(Mutex::new(Table {
            last_number: 0,
            strangers: pool(strangers),
            clients: pool(clients),
            reported: None,
        })))
    }

    /// Gives an accepted connection a stranger's place. If there is none, another stranger loses theirs.
    pub(super) fn enter(&self, address: IpAddr) -> Place {
        let (holder, guest) = (Holder::Address(host_network(address)), Guest::default());
        let mut table = self.0.lock();
        table.last_number += 1;
        let number = table.last_number;
        table.strangers.add(&holder, number, guest.clone());
        if table.strangers.is_full() {
            let ended = table.strangers.end_one(|connections| connections.first_key_value().map(|(number, _)| *number));
            table.report(ended, "strangers-max");
        }
        drop(table);
        Place { admission: self.clone(), kind: Kind::Stranger, holder, number, guest }
    }
}

impl Table {
    /// Says once a minute that connections are closed, and whose.
    fn report(&mut self, ended: Option<Holder>, limit: &str) {
        if let Some(holder) = ended
            && self.reported.is_none_or(|time| time.elapsed() > REPORT_INTERVAL)
        {
            self.reported = Some(Instant::now());
            warn!(?holder, limit, "a port has too many connections, closing one of the holder with most of them");
        }
    }
}

impl Place {
    /// Gives the connection a client's place. If there is none, another client loses theirs, or this one.
    pub(super) fn admit(&mut self, identity: Option<Arc<str>>) {
        let mut table = self.admission.0.lock();
        if self.guest.end.is_cancelled() {
            return;
        }
        table.strangers.remove(&self.holder, self.number);
        if let Some(identity) = identity {
            self.holder = Holder::Identity(identity);
        }
        self.kind = Kind::Client;
        table.clients.add(&self.holder, self.number, self.guest.clone());
        if table.clients.is_full() {
            let ended = table.clients.end_one(|connections| {
                let idle = connections.iter().find(|(_, guest)| guest.requests.0.load(Relaxed) == 0 && !guest.is(self));
                idle.or_else(|| connections.last_key_value()).map(|(number, _)| *number)
            });
            table.report(ended, "connections-max");
        }
    }

    pub(crate) fn is_client(&self) -> bool {
        self.kind == Kind::Client
    }

    /// Cancelled when the connection has lost its place.
    pub(crate) fn end(&self) -> &CancellationToken {
        &self.guest.end
    }

    pub(crate) fn requests(&self) -> &OpenRequests {
        &self.guest.requests
    }
}

impl Guest {
    fn is(&self, place: &Place) -> bool {
        Arc::ptr_eq(&self.requests.0, &place.guest.requests.0)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut table = self.admission.0.lock();
        let pool = if self.kind == Kind::Stranger { &mut table.strangers } else { &mut table.clients };
        pool.remove(&self.holder, self.number);
    }
}

impl Pool {
    /// There are more connections than places.
    fn is_full(&self) -> bool {
        self.taken > self.places
    }

    fn add(&mut self, holder: &Holder, number: u64, guest: Guest) {
        self.change(holder, |connections| drop(connections.insert(number, guest)));
    }

    /// Does nothing if the connection has lost its place already.
    fn remove(&mut self, holder: &Holder, number: u64) {
        if self.holders.contains_key(holder) {
            self.change(holder, |connections| drop(connections.remove(&number)));
        }
    }

    fn change(&mut self, holder: &Holder, change: impl FnOnce(&mut BTreeMap<u64, Guest>)) {
        let connections = self.holders.entry(holder.clone()).or_default();
        let rank = |connections: &BTreeMap<u64, Guest>| {
            connections.first_key_value().map(|(oldest, _)| (connections.len(), Reverse(*oldest), holder.clone()))
        };
        let before = rank(connections);
        change(connections);
        let after = rank(connections);
        self.taken -= before.as_ref().map_or(0, |(count, ..)| *count);
        self.taken += after.as_ref().map_or(0, |(count, ..)| *count);
        if let Some(before) = before {
            self.order.remove(&before);
        }
        match after {
            Some(after) => drop(self.order.insert(after)),
            None => drop(self.holders.remove(holder)),
        }
    }

    /// Ends a connection of the holder with most of them, and returns the holder.
    fn end_one(&mut self, choose: impl FnOnce(&BTreeMap<u64, Guest>) -> Option<u64>) -> Option<Holder> {
        let (.., holder) = self.order.last().cloned()?;
        let chosen = self.holders.get(&holder).and_then(|connections| {
            let number = choose(connections)?;
            connections.get(&number).map(|guest| (number, guest.end.clone()))
        });
        let (number, end) = chosen?;
        end.cancel();
        self.remove(&holder, number);
        Some(holder)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn address(text: &str) -> IpAddr {
        text.parse().expect("an address")
    }

    fn ended(places: &[Place]) -> Vec<usize> {
        places.iter().enumerate().filter(|(_, place)| place.end().is_cancelled()).map(|(at, _)| at).collect()
    }

    #[test]
    fn the_address_with_most_strangers_loses_its_oldest() {
        let admission = Admission::with_places(3, 1);
        let enter = |text| admission.enter(address(text));
        let mut places = vec![enter("10.0.0.9"), enter("10.0.0.1"), enter("10.0.0.1")];
        assert_eq!(ended(&places), [0; 0]);
        places.push(enter("10.0.0.2"));
        assert_eq!(ended(&places), [1]);
        // The addresses of one IPv6 network are one holder, and IPv4 is the same in both forms.
        places.extend([enter("2001:db8::1"), enter("2001:db8::2"), enter("::ffff:10.0.0.9")]);
        let left = places.iter().filter(|place| !place.end().is_cancelled()).count();
        assert_eq!(left, 3);
        assert!(!places[6].end().is_cancelled(), "the newest");
    }

    #[test]
    fn strangers_do_not_take_clients_places() {
        let admission = Admission::with_places(2, 2);
        let mut client = admission.enter(address("10.0.0.1"));
        client.admit(Some("spiffe://a/ns/b/sa/c".into()));
        let _strangers: Vec<_> = (0..10).map(|_| admission.enter(address("10.0.0.1"))).collect();
        assert!(!client.end().is_cancelled() && client.is_client());
        let mut other = admission.enter(address("10.0.0.1"));
        other.admit(Some("spiffe://a/ns/b/sa/d".into()));
        assert!(!client.end().is_cancelled() && !other.end().is_cancelled());
    }

    #[test]
    fn the_holder_of_most_places_loses_an_idle_connection() {
        let admission = Admission::with_places(9, 3);
        let admitted = |name: &str| {
            let mut place = admission.enter(address("10.0.0.1"));
            place.admit(Some(name.into()));
            place
        };
        let mut places = vec![admitted("many"), admitted("many"), admitted("one")];
        let busy = places[0].requests().begin();
        places.push(admitted("other"));
        assert_eq!(ended(&places), [1], "the first is busy");
        drop(places.remove(1));
        let _all: Vec<_> = places.iter().map(|place| place.requests().begin()).collect();
        places.push(admitted("many"));
        assert_eq!(ended(&places), [3], "all others are busy, so the newest goes");
        drop(busy);
    }

    proptest! {
        #[test]
        fn there_are_never_more_connections_than_places(
            steps in proptest::collection::vec((0_u8..4, 0_u8..3, any::<bool>()), 0..60),
        ) {
            let admission = Admission::with_places(4, 3);
            let mut places: Vec<Place> = Vec::new();
            for (holder, step, drops) in steps {
                match step {
                    0 | 1 => {
                        let mut place = admission.enter(IpAddr::from([10, 0, 0, holder]));
                        if step == 1 {
                            place.admit(Some(holder.to_string().into()));
                        }
                        places.push(place);
                    }
                    _ if drops && !places.is_empty() => drop(places.remove(usize::from(holder) % places.len())),
                    _ => {}
                }
                let open = |kind| places.iter().filter(|place| place.kind == kind && !place.end().is_cancelled()).count();
                let (strangers, clients) = (open(Kind::Stranger), open(Kind::Client));
                prop_assert!(strangers <= 4 && clients <= 3, "{strangers} {clients}");
                let table = admission.0.lock();
                prop_assert_eq!((table.strangers.taken, table.clients.taken), (strangers, clients));
            }
        }
    }
}
