//! Chooses the work that a table sheds when it exceeds its budget. The choice is a pure function.
//!
//! [`share`] divides the budget between the namespaces. For all that follows, the budget is the share of one namespace,
//! and a connection is what that namespace holds of it.
//!
//! Each measure begins at its own level of usage, so the milder ones come first:
//!
//! | Usage above | Measure |
//! |---|---|
//! | the budget | Stalled, idle and oversized connections are closed. If that is not enough, heavy clients' new requests are refused. |
//! | [`Level::RefuseHeavyConnections`] | Heavy clients' new connections are refused. Below this level, they get an error response. |
//! | [`Level::RefuseRequests`] | Other clients' new requests are refused, too. |
//! | [`Level::RefuseConnections`] | Other clients' new connections are refused, too. |
//! | [`Level::CloseBuffering`] | Connections that buffer data are closed, because admitted work has kept growing. |
//! | [`Level::RefuseAll`] | The requests of well-behaved connections are refused, too. |
//! | [`Level::CloseAny`] | The largest connections are closed, whatever they do. |
//!
//! A client is heavy if its address holds a large part of a budget. A heavy client is refused first, but loses no open
//! connection for that reason, because many users may share one address.

use std::{cmp::Reverse, time::Duration};

use super::{Resource, Usage};

/// A connection is oversized if it holds this many times an equal share of the budget.
const OVERSIZE_FACTOR: usize = 8;
/// The share does not shrink beyond this many connections. Otherwise a flood of small ones would make a browser look
/// oversized.
const SHARES_MAX: usize = 256;
/// A connection is stalled if it has one stalled transfer for this many requests. A single stalled stream is not
/// enough, because an HTTP/2 connection may carry the requests of many clients.
const REQUESTS_PER_STALL_MAX: usize = 4;
/// The time that a client has for its first or its next head. Under overload, that head may have arrived and still wait
/// for a worker.
const HEAD_GRACE: Duration = Duration::from_secs(2);

/// A level of usage above the budget. The unit of its value is 1/32 of the budget.
#[derive(Clone, Copy)]
pub(super) enum Level {
    RefuseHeavyConnections = 1,
    RefuseRequests = 3,
    RefuseConnections = 4,
    CloseBuffering = 5,
    RefuseAll = 7,
    CloseAny = 8,
}

impl Level {
    pub(super) fn of(self, budget: usize) -> usize {
        budget.saturating_add(budget.saturating_mul(self as usize) / 32)
    }
}

/// What the ranking knows about one connection.
#[derive(Clone, Copy, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent facts")]
pub(super) struct Candidate {
    /// What [`choose`] returns for it.
    pub(super) key: usize,
    pub(super) usage: Usage,
    /// The connection's requests for other namespaces, which `usage` leaves out.
    pub(super) other_requests: usize,
    /// The heads, uploads and chunks of responses that wait for a peer.
    pub(super) transfers: usize,
    /// The number of transfers that make no progress.
    pub(super) stalled: usize,
    /// The transfers whose reader has shown no progress for a tick. That reader may only be slow.
    pub(super) unread: usize,
    /// Whether the reader has lately taken data that had to wait for it.
    pub(super) is_slow_reader: bool,
    pub(super) has_completed_request: bool,
    pub(super) has_identity: bool,
    /// Whether its client was heavy at the last ranking.
    pub(super) is_heavy: bool,
    /// The time since the connection was accepted.
    pub(super) age: Duration,
    /// The time since its last request. Zero during a request.
    pub(super) idle: Duration,
}

/// Connections are closed in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    /// A head, an upload or a response of the connection makes no progress.
    Stalled,
    /// The connection looks like a part of a flood that is too recent to have stalled.
    Flooding,
    /// A keep-alive connection without a request.
    Idle,
    /// The connection holds far more than an equal share of the budget.
    Oversized,
    /// The connection is not stalled, but holds data that waits for a peer.
    Buffering,
    /// Any other connection, such as a quiet tunnel.
    Served,
}

impl Candidate {
    /// Work that no client waits for. It ranks as stalled, so it is shed first.
    pub(super) fn unconnected(usage: Usage) -> Self {
        Self { usage, stalled: usage.requests.max(1), is_heavy: true, ..Self::default() }
    }

    /// The same connection, of which one namespace holds `usage`.
    pub(super) fn narrowed_to(self, usage: Usage) -> Self {
        Self { usage, other_requests: self.usage.requests.saturating_sub(usage.requests), ..self }
    }

    fn requests(&self) -> usize {
        self.usage.requests + self.other_requests
    }

    /// Whether the connection may begin a request in the headroom above the budget.
    pub(super) fn is_well_behaved(&self, budget_bytes: usize) -> bool {
        self.has_completed_request && self.stalled == 0 && self.holds_little(budget_bytes)
    }

    fn holds_little(&self, budget_bytes: usize) -> bool {
        self.usage.bytes <= budget_bytes / 128
    }

    fn is_new(&self) -> bool {
        !self.has_completed_request && self.requests() == 0
    }

    fn is_stalled(&self) -> bool {
        self.is_held_up_by(self.stalled) || (self.is_new() && self.age > HEAD_GRACE)
    }

    fn is_unread(&self) -> bool {
        self.is_held_up_by(self.unread) && !self.is_slow_reader
    }

    fn is_held_up_by(&self, transfers: usize) -> bool {
        transfers > 0 && transfers * REQUESTS_PER_STALL_MAX >= self.requests()
    }

    fn is_idle(&self) -> bool {
        self.has_completed_request && self.transfers == 0 && self.idle > HEAD_GRACE
    }
}

/// The most that one namespace may hold, if the namespaces hold these `amounts`. A namespace below an equal part keeps
/// what it has, and the others divide the rest (max-min fairness).
pub(super) fn share(mut amounts: Vec<usize>, mut budget: usize) -> usize {
    amounts.sort_unstable_by_key(|amount| Reverse(*amount));
    while let [_, .., smallest] = amounts[..]
        && smallest <= budget / amounts.len()
    {
        budget -= smallest;
        amounts.pop();
    }
    budget / amounts.len().max(1)
}

/// The keys of the connections to close, in order, and the usage that remains of `used`.
///
/// It tries to free an eighth of the budget, and not only the excess, because each call visits all connections.
pub(super) fn choose(all: &[Candidate], resource: Resource, mut used: usize, budget: usize) -> (Vec<usize>, usize) {
    let mut keys = Vec::new();
    for (class, candidate) in rank(all, resource, budget) {
        let target = match class {
            Class::Stalled | Class::Flooding | Class::Idle => budget - budget.div_ceil(8),
            Class::Oversized => budget,
            Class::Buffering => Level::CloseBuffering.of(budget),
            Class::Served => Level::CloseAny.of(budget),
        };
        if used <= target {
            break;
        }
        used = used.saturating_sub(candidate.usage.of(resource));
        keys.push(candidate.key);
    }
    (keys, used)
}

fn rank(all: &[Candidate], resource: Resource, budget: usize) -> Vec<(Class, &Candidate)> {
    let amount = |one: &Candidate| one.usage.of(resource);
    let share = budget.div_ceil(all.iter().filter(|one| one.requests() > 0).count().clamp(1, SHARES_MAX));
    let sum = |selects: fn(&Candidate) -> bool| all.iter().filter(|one| selects(one)).map(amount).sum::<usize>();
    // A busy listener always has a few connections in their handshake, and a few slow downloads that have just begun.
    // Those are no flood.
    let has_many_new = sum(Candidate::is_new) > budget / 8;
    let has_many_unread = sum(Candidate::is_unread) > budget / 8;
    // A few idle connections free almost no memory, and the next request of each may already wait for a busy worker.
    let closes_idle = resource != Resource::Memory || sum(Candidate::is_idle) > budget / 128;
    let classify = |one: &Candidate| {
        let is_oversized = amount(one) > share.saturating_mul(OVERSIZE_FACTOR);
        if one.is_new() && one.is_stalled() && !one.is_heavy {
            // A light client's new connection may look stalled only because a flood keeps the worker busy. So it ranks
            // after the flood's own connections.
            Some(Class::Flooding)
        } else if one.is_stalled() || (has_many_unread && one.is_unread()) {
            Some(Class::Stalled)
        } else if (has_many_new && one.is_new()) || (is_oversized && one.transfers > 0) {
            Some(Class::Flooding)
        } else if closes_idle && one.is_idle() {
            Some(Class::Idle)
        } else if is_oversized {
            Some(Class::Oversized)
        } else if resource == Resource::Connections {
            // No other connection is closed for the connection limit. That limit never shrinks, so refusing new
            // connections is enough to keep it.
            None
        } else if resource == Resource::Memory && (one.transfers > 0 || !one.holds_little(budget)) {
            Some(Class::Buffering)
        } else {
            Some(Class::Served)
        }
    };
    let mut ranked: Vec<_> =
        all.iter().filter(|one| amount(one) > 0).filter_map(|one| Some((classify(one)?, one))).collect();
    ranked.sort_unstable_by_key(|&(class, one)| match class {
        Class::Idle => (class, one.has_identity, Reverse((0, one.idle))),
        // In a burst, buffers fill before any reader counts as stalled. Those that have shown that they read go last.
        Class::Buffering => (class, one.is_slow_reader, Reverse((amount(one), one.age))),
        // A busy worker may let a new connection of another client wait long enough to look like one of the flood.
        Class::Stalled | Class::Flooding => (class, !one.is_heavy, Reverse((amount(one), one.age))),
        _ => (class, false, Reverse((amount(one), one.age))),
    });
    ranked
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_large_namespaces_divide_what_the_small_ones_leave() {
        for (amounts, expected) in [(&[120][..], 100), (&[10, 120], 90), (&[10, 60, 120], 45), (&[40, 50, 60], 33)] {
            assert_eq!(share(amounts.to_vec(), 100), expected, "{amounts:?}");
        }
    }

    const BUDGET: usize = 16_000;

    fn served(bytes: usize, requests: usize) -> Candidate {
        Candidate { usage: Usage { bytes, requests }, has_completed_request: true, ..Candidate::default() }
    }

    #[test]
    fn connections_that_are_served_are_closed_last() {
        let stalled = |bytes, stalled, requests| Candidate { transfers: stalled, stalled, ..served(bytes, requests) };
        let moving = |bytes| Candidate { transfers: 1, ..served(bytes, 1) };
        let unread = |bytes, is_slow_reader| Candidate { unread: 1, is_slow_reader, ..moving(bytes) };
        let idle = |seconds| Candidate { idle: Duration::from_secs(seconds), ..served(130, 0) };
        let new = |bytes, seconds| Candidate {
            has_completed_request: false,
            age: Duration::from_secs(seconds),
            ..served(bytes, 0)
        };
        let cases = [
            ("stalled, then idle", 16_001, vec![idle(9), stalled(20, 1, 1), stalled(30, 1, 0)], vec![2, 1, 0]),
            ("the longest idle first", 16_001, vec![idle(0), idle(3), idle(9)], vec![2, 1]),
            ("a few idle ones stay", 16_001, vec![Candidate { usage: Usage::bytes(100), ..idle(9) }], vec![]),
            ("an eighth is enough", 16_001, vec![idle(9), stalled(2_001, 1, 1)], vec![1]),
            ("one lively stream hides nothing", 16_001, vec![stalled(500, 99, 100)], vec![0]),
            ("one stalled stream condemns nothing", 16_001, vec![stalled(500, 1, 100)], vec![]),
            ("a few handshakes get time", 16_001, vec![new(10, 0), new(10, 3)], vec![1]),
            ("a flood of them gets none", 16_001, vec![idle(9), new(1_100, 0), new(1_100, 1)], vec![2, 1]),
            (
                "a flood goes before the handshake that it delays",
                16_001,
                vec![new(10, 3), Candidate { is_heavy: true, ..new(2_200, 0) }],
                vec![1],
            ),
            ("a few new downloads get time", 16_001, vec![unread(1_100, false)], vec![]),
            (
                "many get none",
                16_001,
                vec![unread(1_200, true), unread(1_100, false), unread(1_000, false)],
                vec![1, 2],
            ),
            ("an oversized transfer gets none", 16_001, vec![idle(9), moving(3_000)], vec![1]),
            ("oversized after idle", 16_200, vec![served(3_000, 50), idle(9)], vec![1, 0]),
            ("refusals come first", 18_500, vec![moving(200), served(300, 1)], vec![]),
            ("buffers stay bounded", 18_501, vec![moving(100), moving(200)], vec![1]),
            ("a download outlasts a burst", 18_501, vec![unread(200, true), moving(100)], vec![1]),
            ("quiet streams stay", 20_000, vec![served(60, 1)], vec![]),
            ("memory stays bounded", 20_001, vec![served(60, 1)], vec![0]),
        ];
        for (name, used, mut all, expected) in cases {
            all.extend([served(50, 1); 100]);
            for (key, candidate) in all.iter_mut().enumerate() {
                candidate.key = key;
            }
            assert_eq!(choose(&all, Resource::Memory, used, BUDGET).0, expected, "{name}");
        }
    }

    #[test]
    fn the_only_busy_connection_may_hold_the_whole_budget() {
        let mut all = vec![served(1, 0); 100];
        all.push(served(BUDGET, 500));
        assert!(choose(&all, Resource::Memory, BUDGET + 100, BUDGET).0.is_empty());
    }
}
