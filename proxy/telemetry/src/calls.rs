//! The distinct calls that this proxy sees, for `meshstore mesh plan` and `meshstore mesh policy suggest`.
//!
//! - Each worker has a table of a fixed size. Counting a call that is in it takes no lock and allocates nothing.
//! - A call is reported when it begins, and again while it is open. So a pooled database connection is never missed.
//! - An edge has a bounded number of calls. Further requests are counted without method, authority and path.

use std::{
    collections::HashMap,
    hash::{BuildHasher, Hash, Hasher},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use filters::{ConnectionInfo, Direction, PresentedKeys, RequestView};
use foldhash::quality::RandomState;
use message::{RequestHead, known::HOST};
use parking_lot::Mutex;
use proto::mesh::ReportedCall;

/// The slots of one worker, and how many of them a call may use.
const SLOTS: usize = 2048;
const PROBES: usize = 16;
/// The calls of one edge, in each worker.
const EDGE_CALLS_MAX: usize = 64;
/// A call is evicted after it has been idle for this many reports.
const IDLE_REPORTS_MAX: u32 = 10;

/// A request or a connection.
#[derive(Clone, Copy)]
pub struct Call<'a> {
    /// Whether the workload is its caller or its callee.
    pub direction: Direction,
    /// The client's connection.
    pub info: &'a ConnectionInfo,
    /// `HOST:PORT` of a captured connection's original destination.
    pub destination: Option<&'a str>,
    /// The xDS cluster that it was routed to.
    pub cluster: &'a str,
    /// The request's head. `None` for a TCP connection.
    pub request: Option<&'a RequestHead>,
    /// The keys of a known API client.
    pub api_keys: Option<&'a PresentedKeys>,
    /// The proxy has denied it, or has no route.
    pub is_rejected: bool,
}

/// The slot of a call that is open. Pass it to [`CallTable::end`].
#[derive(Debug)]
pub struct OpenCall(usize);

#[derive(Default)]
struct Slot {
    /// The hash of its call; 0 if it is free.
    key: AtomicU64,
    begun: AtomicU64,
    open: AtomicU64,
    slowest_micros: AtomicU64,
}

struct CallDescription {
    call: ReportedCall,
    edge: u64,
    idle_reports: u32,
}

#[derive(Default)]
struct CallDescriptions {
    by_slot: HashMap<usize, CallDescription>,
    edge_sizes: HashMap<u64, usize>,
}

/// The calls of one worker.
pub struct CallTable {
    hasher: RandomState,
    slots: Box<[Slot]>,
    /// What the call in each slot is. The key of a slot changes only under this lock.
    descriptions: Mutex<CallDescriptions>,
    dropped: AtomicU64,
}

impl Default for CallTable {
    fn default() -> Self {
        let slots = (0..SLOTS).map(|_| Slot::default()).collect();
        Self { hasher: RandomState::default(), slots, descriptions: Mutex::default(), dropped: AtomicU64::default() }
    }
}

impl CallTable {
    /// Counts a call. `None` if the table is full.
    pub fn begin(&self, call: Call<'_>) -> Option<OpenCall> {
        let Call { info, destination, .. } = call;
        let mut hasher = self.hasher.build_hasher();
        (call.direction, &info.peer_identity, info.tls, call.cluster, call.is_rejected).hash(&mut hasher);
        (call.request.is_some(), info.local_address.port()).hash(&mut hasher);
        let edge = hasher.finish() | 1;
        (&info.server_name, destination).hash(&mut hasher);
        if let Some(request) = call.request {
            (&request.method, request.headers.get(HOST), call.api_keys).hash(&mut hasher);
            ReportedCall::segments(request.uri.path()).for_each(|segment| segment.hash(&mut hasher));
        }
        let key = hasher.finish() | 1;
        let Some(at) = self.find(key).or_else(|| self.insert(key, edge, call)) else {
            self.dropped.fetch_add(1, Relaxed);
            return None;
        };
        self.slots[at].open.fetch_add(1, Relaxed);
        self.slots[at].begun.fetch_add(1, Relaxed);
        Some(OpenCall(at))
    }

    /// Records that the call has completed, if there is one. `duration`: `None` if it has failed, or if no route
    /// timeout applies to it.
    pub fn end(&self, call: &mut Option<OpenCall>, duration: Option<Duration>) {
        if let Some(OpenCall(at)) = call.take() {
            let micros = u64::try_from(duration.unwrap_or_default().as_micros()).unwrap_or(u64::MAX);
            self.slots[at].slowest_micros.fetch_max(micros, Relaxed);
            self.slots[at].open.fetch_sub(1, Relaxed);
        }
    }

    fn probes(key: u64) -> impl Iterator<Item = usize> {
        let first = usize::try_from((key >> 1) % SLOTS as u64).unwrap_or_default();
        (first..first + PROBES).map(|at| at % SLOTS)
    }

    fn find(&self, key: u64) -> Option<usize> {
        Self::probes(key).find(|at| self.slots[*at].key.load(Relaxed) == key)
    }

    fn insert(&self, key: u64, edge: u64, call: Call<'_>) -> Option<usize> {
        let mut descriptions = self.descriptions.lock();
        let is_short = |head| {
            let view = RequestView::new(head, call.info);
            [view.method.as_str(), view.authority, view.path]
                .iter()
                .all(|text| text.len() <= ReportedCall::TEXT_BYTES_MAX)
        };
        let has_capacity = descriptions.edge_sizes.get(&edge).is_none_or(|size| *size < EDGE_CALLS_MAX);
        let has_details = has_capacity && call.request.is_none_or(is_short);
        let key = if has_details { key } else { edge };
        if let Some(at) = self.find(key) {
            return Some(at);
        }
        let at = Self::probes(key).find(|at| self.slots[*at].key.load(Relaxed) == 0)?;
        *descriptions.edge_sizes.entry(edge).or_default() += 1;
        descriptions.by_slot.insert(at, CallDescription { call: describe(call, has_details), edge, idle_reports: 0 });
        self.slots[at].key.store(key, Relaxed);
        Some(at)
    }

    /// Adds the calls since the last report, and those that are open. Returns the number of calls that found no slot.
    pub(crate) fn report(&self, calls: &mut Vec<ReportedCall>) -> u64 {
        let CallDescriptions { by_slot, edge_sizes } = &mut *self.descriptions.lock();
        by_slot.retain(|at, description| {
            let slot = &self.slots[*at];
            let count = slot.begun.swap(0, Relaxed);
            let slowest_micros = slot.slowest_micros.swap(0, Relaxed);
            description.idle_reports += 1;
            if count > 0 || slowest_micros > 0 || slot.open.load(Relaxed) > 0 {
                description.idle_reports = 0;
                calls.push(ReportedCall { count, slowest_micros, ..description.call.clone() });
            }
            let is_kept = description.idle_reports < IDLE_REPORTS_MAX;
            if !is_kept {
                // A worker that has just found this key may count its call for the slot's next owner. That error is
                // accepted, because avoiding it would take a lock on each request.
                slot.key.store(0, Relaxed);
                edge_sizes.entry(description.edge).and_modify(|size| *size -= 1);
            }
            is_kept
        });
        edge_sizes.retain(|_, size| *size > 0);
        self.dropped.swap(0, Relaxed)
    }
}

fn describe(call: Call<'_>, has_details: bool) -> ReportedCall {
    let Call { info, destination, .. } = call;
    let mut described = ReportedCall {
        inbound: call.direction == Direction::Inbound,
        principal: info.peer_identity.as_deref().unwrap_or_default().to_owned(),
        port: info.local_address.port().into(),
        tls: info.tls,
        cluster: call.cluster.to_owned(),
        http: call.request.is_some(),
        rejected: call.is_rejected,
        ..ReportedCall::default()
    };
    if has_details {
        info.server_name.as_deref().unwrap_or_default().clone_into(&mut described.server_name);
        destination.unwrap_or_default().clone_into(&mut described.destination);
        if let Some(request) = call.request.map(|head| RequestView::new(head, info)) {
            described.api_keys = call.api_keys.and_then(PresentedKeys::export).unwrap_or_default();
            described.method = request.method.to_string();
            request.authority.clone_into(&mut described.authority);
            request.path.clone_into(&mut described.path);
        }
    }
    described
}

#[cfg(test)]
mod tests {
    use super::*;

    fn begin(table: &CallTable, path: &str) -> Option<OpenCall> {
        let address = ([127, 0, 0, 1], 80).into();
        let info = ConnectionInfo::plaintext(address, address);
        let head = http::Request::get(path).body(()).unwrap().into_parts().0.into();
        let request = Some(&head);
        table.begin(Call {
            direction: Direction::Inbound,
            info: &info,
            destination: None,
            cluster: "a",
            request,
            api_keys: None,
            is_rejected: false,
        })
    }

    fn report(table: &CallTable) -> Vec<(String, u64)> {
        let mut calls = Vec::new();
        table.report(&mut calls);
        calls.sort_by(|left, right| left.path.cmp(&right.path));
        calls.into_iter().map(|call| (call.path, call.count)).collect()
    }

    #[test]
    fn paths_that_differ_in_ids_are_one_call_and_an_open_one_is_reported_again() {
        let table = CallTable::default();
        for path in ["/a/7?x=1", "/a/8", "/a/123e4567-e89b-12d3-a456-426614174000"] {
            table.end(&mut begin(&table, path), None);
        }
        let mut open = begin(&table, "/a/b");
        assert_eq!(report(&table), [("/a/7".to_owned(), 3), ("/a/b".to_owned(), 1)]);
        for _ in 0..=IDLE_REPORTS_MAX {
            assert_eq!(report(&table), [("/a/b".to_owned(), 0)]);
        }
        table.end(&mut open, None);
        assert_eq!((report(&table).len(), table.descriptions.lock().by_slot.len()), (0, 1));
    }

    #[test]
    fn requests_beyond_the_limit_of_an_edge_are_counted_without_details() {
        let table = CallTable::default();
        (0..EDGE_CALLS_MAX + 5).for_each(|index| table.end(&mut begin(&table, &format!("/x{index}")), None));
        let calls = report(&table);
        assert_eq!((calls.len(), &calls[0]), (EDGE_CALLS_MAX + 1, &(String::new(), 5)));
    }
}
