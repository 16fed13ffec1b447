//! The simulated network between members: what the relays do with each direction of each connection.

use std::{
    collections::HashMap,
    fmt,
    sync::{Arc, Mutex},
    time::Duration,
};

use rand::{RngExt, rngs::Xoshiro256PlusPlus};
use tokio::sync::watch;

/// What happens to data from one member to another, whichever of them made the connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Link {
    /// Nothing passes. Data waits in the relay, as in a network that loses all packets and recovers before the
    /// connection times out.
    pub(crate) blocked: bool,
    /// Latency of each chunk.
    pub(crate) delay: Duration,
    /// Maximum jitter of the latency.
    pub(crate) jitter: Duration,
    /// A connection is reset after this many bytes, in the middle of a message.
    pub(crate) reset_after_bytes: Option<u64>,
    /// How often all connections of this link were reset.
    resets: u64,
}

impl Link {
    /// Whether connections were reset since the link was `before`.
    pub(crate) fn was_reset_since(&self, before: &Self) -> bool {
        self.resets != before.resets
    }

    /// The latency of the next chunk.
    pub(crate) fn latency(&self, rng: &mut Xoshiro256PlusPlus) -> Duration {
        if self.jitter.is_zero() { self.delay } else { self.delay + rng.random_range(Duration::ZERO..self.jitter) }
    }
}

/// The links between all members. A member is known by its index.
#[derive(Default)]
pub(crate) struct Network {
    /// The links, by the indexes of sender and receiver.
    links: Mutex<HashMap<(usize, usize), watch::Sender<Link>>>,
    /// The process IDs of the members that run.
    pids: Mutex<HashMap<usize, u32>>,
}

impl Network {
    pub(crate) fn new() -> Arc<Self> {
        Arc::default()
    }

    /// Sets the process ID of a member, or `None` when it does not run.
    pub(crate) fn set_pid(&self, member: usize, pid: Option<u32>) {
        let mut pids = self.pids.lock().unwrap();
        match pid {
            Some(pid) => pids.insert(member, pid),
            None => pids.remove(&member),
        };
    }

    /// The members that run, with their process IDs.
    pub(crate) fn pids(&self) -> Vec<(usize, u32)> {
        self.pids.lock().unwrap().iter().map(|(member, pid)| (*member, *pid)).collect()
    }

    /// Subscribes to one link.
    pub(crate) fn link(&self, from: usize, to: usize) -> watch::Receiver<Link> {
        self.links.lock().unwrap().entry((from, to)).or_default().subscribe()
    }

    /// Changes one link.
    pub(crate) fn change(&self, from: usize, to: usize, change: impl FnOnce(&mut Link)) {
        self.links.lock().unwrap().entry((from, to)).or_default().send_modify(change);
    }

    /// Changes the links from one member to others.
    pub(crate) fn from(&self, member: usize, others: &[usize], change: impl Fn(&mut Link)) {
        others.iter().filter(|other| **other != member).for_each(|other| self.change(member, *other, &change));
    }

    /// Changes the links to one member from others.
    pub(crate) fn to(&self, member: usize, others: &[usize], change: impl Fn(&mut Link)) {
        others.iter().filter(|other| **other != member).for_each(|other| self.change(*other, member, &change));
    }

    /// Changes the links between a member and others, in both directions.
    pub(crate) fn around(&self, member: usize, others: &[usize], change: impl Fn(&mut Link)) {
        self.from(member, others, &change);
        self.to(member, others, &change);
    }

    /// Heals all faults. Connections stay open.
    pub(crate) fn heal(&self) {
        for link in self.links.lock().unwrap().values() {
            link.send_modify(|link| *link = Link { resets: link.resets, ..Link::default() });
        }
    }
}

/// Resets all connections of a link, and loses the data in them.
pub(crate) fn reset_connections(link: &mut Link) {
    link.resets += 1;
}

pub(crate) fn block(link: &mut Link) {
    link.blocked = true;
}

impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let links = self.links.lock().unwrap();
        f.debug_map().entries(links.iter().map(|(between, link)| (between, *link.borrow()))).finish()
    }
}
