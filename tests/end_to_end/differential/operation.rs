//! Random operations for both servers.
//!
//! - An operation is derived from a random number and the state of the store. So a shrunk sequence still uses revisions
//!   around the current one.
//! - There are few keys, leases and watches, so that operations conflict.

use bytes::Bytes;
use proto::etcdserverpb::{self as pb, compare::TargetUnion, request_op};
use rand::{RngExt, SeedableRng, rngs::Xoshiro256PlusPlus, seq::IndexedRandom};

use super::{
    difference::has_unknown_sort,
    users::{AuthOp, Caller, Generate},
};

/// The state of the store from which an operation is generated.
#[derive(Clone, Debug)]
pub(crate) struct StoreState {
    pub(crate) revision: i64,
    /// -1 before the first compaction.
    pub(crate) compacted: i64,
    /// The IDs of open watches.
    pub(crate) watches: Vec<i64>,
    /// The alarm that is raised, at most one: see `docs/migration/etcd-differences.md`.
    pub(crate) alarm: Option<i32>,
    /// The sequence tests authentication and RBAC.
    pub(crate) with_auth: bool,
}

/// One call, one message on a stream, or a wait.
#[derive(Clone, Debug)]
pub(crate) enum Operation {
    Put(pb::PutRequest),
    Range(pb::RangeRequest),
    DeleteRange(pb::DeleteRangeRequest),
    Txn(pb::TxnRequest),
    Compact(pb::CompactionRequest),
    LeaseGrant(pb::LeaseGrantRequest),
    LeaseRevoke(pb::LeaseRevokeRequest),
    LeaseTimeToLive(pb::LeaseTimeToLiveRequest),
    LeaseLeases(pb::LeaseLeasesRequest),
    LeaseKeepAlive(pb::LeaseKeepAliveRequest),
    WatchCreate(pb::WatchCreateRequest),
    WatchCancel(pb::WatchCancelRequest),
    /// Waits until all watches have received all events.
    WatchProgress,
    HashKv(pb::HashKvRequest),
    Alarm(pb::AlarmRequest),
    /// A call of etcd's `Auth` service.
    AuthOp(AuthOp),
}

/// Zero bytes, prefixes of each other and the bounds of the keyspace: typical errors in escapes and bounds.
const KEYS: [&[u8]; 16] = [
    b"\0",
    b"a",
    b"a\0",
    b"a\0b",
    b"a/",
    b"a/1",
    b"a/2",
    b"ab",
    b"b",
    b"b\x01",
    b"c",
    b"c/1",
    b"c/2",
    b"d",
    b"\xff",
    b"\xff\xff",
];
/// More keys, so that not every transaction writes a key twice.
const NUMBERED_KEYS: u32 = 60;
const VALUES: [&[u8]; 5] = [b"", b"x", b"y", b"zz", b"\0\xff"];
const LEASES: i64 = 12;
/// Seconds between the deadlines of two leases. Much longer than a sequence, so that their order is certain.
const LEASE_STEP: i64 = 1_000;
const WATCHES_MAX: usize = 20;
/// One in this many fields has an invalid value.
const INVALID_ONE_IN: u32 = 120;
/// Maximum number of operations in a transaction. Source: etcd `--max-txn-ops`.
const TXN_OPS_MAX: usize = 128;

impl Operation {
    /// The operation for `number` at `state`, and its caller.
    pub(crate) fn new(number: u64, state: &StoreState) -> (Self, Caller) {
        let mut rng = Generator { rng: Xoshiro256PlusPlus::seed_from_u64(number), state };
        let caller = rng.caller();
        (rng.operation(), caller)
    }

    /// Whether the events of watches depend on their progress when this operation runs.
    pub(crate) fn needs_synced_watches(&self) -> bool {
        matches!(self, Self::Compact(_) | Self::WatchCancel(_) | Self::WatchProgress | Self::AuthOp(AuthOp::Enable(_)))
    }

    /// Whether etcd may accept this operation or crash, where it should reject it.
    pub(crate) fn may_crash_etcd(&self) -> bool {
        match self {
            Self::Txn(_) => true,
            Self::Range(range) => has_unknown_sort(range),
            _ => false,
        }
    }
}

struct Generator<'a> {
    rng: Xoshiro256PlusPlus,
    state: &'a StoreState,
}

impl Generate for Generator<'_> {
    fn below(&mut self, end: u32) -> u32 {
        self.rng.random_range(0..end)
    }

    fn key(&mut self) -> Bytes {
        match self.below(3) {
            _ if self.is_invalid() => Bytes::new(),
            0 => format!("n{:02}", self.below(NUMBERED_KEYS)).into(),
            _ => Bytes::from_static(KEYS.choose(&mut self.rng).unwrap()),
        }
    }

    /// Single keys, ranges and from-key ranges. Inverted ranges only with auth disabled: for these, etcd's permission
    /// check depends on the shape of its interval tree.
    fn range_end(&mut self, key: &[u8]) -> Bytes {
        match self.below(20) {
            0..9 => Bytes::new(),
            9..15 => Some(self.key()).filter(|end| !self.state.with_auth || end[..] > *key).unwrap_or_default(),
            15..18 => Bytes::from_static(b"\0"),
            _ => types::KeyRange::prefix(key.to_vec()).to_wire().1,
        }
    }
}

impl Generator<'_> {
    /// Usually root, since only root can grant permissions again.
    fn caller(&mut self) -> Caller {
        match self.below(8) {
            _ if !self.state.with_auth => Caller::Anonymous,
            0 => Caller::Anonymous,
            1..3 => Caller::One,
            3..5 => Caller::Two,
            _ => Caller::Root,
        }
    }

    fn operation(&mut self) -> Operation {
        if self.state.with_auth && self.one_in(8) {
            return Operation::AuthOp(self.auth_op());
        }
        // Not with auth enabled: while an alarm is raised, etcd does not check permissions.
        if !self.state.with_auth && self.one_in(if self.state.alarm.is_some() { 8 } else { 800 }) {
            return Operation::Alarm(self.alarm());
        }
        match self.below(200) {
            0..45 => Operation::Put(self.put()),
            45..105 => {
                let revision = self.revision();
                Operation::Range(pb::RangeRequest { revision, ..self.range() })
            }
            105..120 => Operation::DeleteRange(self.delete_range()),
            120..162 => Operation::Txn(self.txn(0)),
            162 => Operation::Compact(self.compact()),
            163..170 => Operation::LeaseGrant(self.lease_grant()),
            170..174 => Operation::LeaseRevoke(pb::LeaseRevokeRequest { id: self.lease() }),
            174..179 => {
                Operation::LeaseTimeToLive(pb::LeaseTimeToLiveRequest { id: self.lease(), keys: self.coin_flip() })
            }
            179..181 => Operation::LeaseLeases(pb::LeaseLeasesRequest {}),
            181..185 => Operation::LeaseKeepAlive(pb::LeaseKeepAliveRequest { id: self.lease() }),
            185..193 if self.state.watches.len() < WATCHES_MAX => Operation::WatchCreate(self.watch()),
            185..199 => Operation::WatchCancel(pb::WatchCancelRequest { watch_id: self.watch_id() }),
            _ if self.coin_flip() => Operation::WatchProgress,
            _ => Operation::HashKv(pb::HashKvRequest { revision: self.revision().max(0) }),
        }
    }

    fn one_in(&mut self, of: u32) -> bool {
        self.below(of) == 0
    }

    fn coin_flip(&mut self) -> bool {
        self.one_in(2)
    }

    fn is_invalid(&mut self) -> bool {
        self.one_in(INVALID_ONE_IN)
    }

    fn value(&mut self) -> Bytes {
        match self.below(4) {
            0 => vec![b'v'; usize::try_from(self.below(40)).unwrap()].into(),
            _ => Bytes::from_static(VALUES.choose(&mut self.rng).unwrap()),
        }
    }

    fn put(&mut self) -> pb::PutRequest {
        let ignore_value = self.one_in(12);
        let ignore_lease = self.one_in(12);
        pb::PutRequest {
            key: self.key(),
            value: if ignore_value && !self.is_invalid() { Bytes::new() } else { self.value() },
            lease: if (ignore_lease && !self.is_invalid()) || self.coin_flip() { 0 } else { self.lease() },
            prev_kv: self.coin_flip(),
            ignore_value,
            ignore_lease,
        }
    }

    fn delete_range(&mut self) -> pb::DeleteRangeRequest {
        let key = self.key();
        pb::DeleteRangeRequest { range_end: self.range_end(&key), key, prev_kv: self.coin_flip() }
    }

    /// The current revision, a past, compacted or future one, or one at the limits.
    fn revision(&mut self) -> i64 {
        let StoreState { revision, compacted, .. } = *self.state;
        match self.below(20) {
            0..9 => 0,
            9..14 => self.rng.random_range(compacted.max(1)..=revision),
            14 => revision,
            15 => revision + 1 + i64::from(self.below(4)),
            16 => compacted,
            17 => compacted - 1,
            18 => self.rng.random_range(1..=compacted.max(1)),
            _ => -1,
        }
    }

    /// A revision for a filter: a past one, or the next ones.
    fn filter(&mut self) -> i64 {
        if self.below(5) < 4 { 0 } else { self.rng.random_range(-1..=self.state.revision + 2) }
    }

    /// A range request at the current revision.
    fn range(&mut self) -> pb::RangeRequest {
        let key = self.key();
        pb::RangeRequest {
            range_end: self.range_end(&key),
            key,
            limit: if self.coin_flip() { 0 } else { self.rng.random_range(-1..8) },
            sort_order: if self.is_invalid() { 7 } else { self.rng.random_range(0..3) },
            sort_target: if self.is_invalid() { 9 } else { self.rng.random_range(0..5) },
            serializable: self.one_in(4),
            keys_only: self.one_in(6),
            count_only: self.one_in(8),
            min_mod_revision: self.filter(),
            max_mod_revision: self.filter(),
            min_create_revision: self.filter(),
            max_create_revision: self.filter(),
            revision: 0,
        }
    }

    fn txn(&mut self, depth: usize) -> pb::TxnRequest {
        let compares =
            if self.is_invalid() && self.is_invalid() { TXN_OPS_MAX + 1 } else { self.below(3).try_into().unwrap() };
        pb::TxnRequest {
            compare: (0..compares).map(|_| self.compare()).collect(),
            success: self.branch(depth),
            failure: self.branch(depth),
        }
    }

    fn branch(&mut self, depth: usize) -> Vec<pb::RequestOp> {
        let count =
            if self.is_invalid() && self.is_invalid() { TXN_OPS_MAX } else { self.below(4).try_into().unwrap() };
        (0..count).map(|_| pb::RequestOp { request: self.request_op(depth) }).collect()
    }

    fn request_op(&mut self, depth: usize) -> Option<request_op::Request> {
        Some(match self.below(12) {
            _ if self.is_invalid() => return None,
            0..3 => {
                let revision = if self.one_in(10) { self.revision() } else { 0 };
                request_op::Request::RequestRange(pb::RangeRequest { revision, ..self.range() })
            }
            3..8 => request_op::Request::RequestPut(self.put()),
            8..10 => request_op::Request::RequestDeleteRange(self.delete_range()),
            _ if depth < 3 => request_op::Request::RequestTxn(self.txn(depth + 1)),
            _ => request_op::Request::RequestPut(self.put()),
        })
    }

    fn compare(&mut self) -> pb::Compare {
        let key = self.key();
        let target = self.rng.random_range(0..5);
        // Sometimes the request has another field than the one to compare.
        let given = if self.one_in(12) { self.rng.random_range(0..6) } else { target };
        pb::Compare {
            range_end: if self.one_in(3) { self.range_end(&key) } else { Bytes::new() },
            key,
            result: if self.is_invalid() { 9 } else { self.rng.random_range(0..4) },
            target: if self.is_invalid() { 9 } else { target },
            target_union: match given {
                0 => Some(TargetUnion::Version(self.rng.random_range(-1..4))),
                1 => Some(TargetUnion::CreateRevision(self.filter())),
                2 => Some(TargetUnion::ModRevision(self.filter())),
                3 => Some(TargetUnion::Value(self.value())),
                4 => Some(TargetUnion::Lease(self.rng.random_range(0..=LEASES))),
                _ => None,
            },
        }
    }

    fn compact(&mut self) -> pb::CompactionRequest {
        let StoreState { revision, compacted, .. } = *self.state;
        let at = match self.below(8) {
            0 => revision,
            1 => revision + 1,
            2 => self.rng.random_range(-1..=compacted.max(0)),
            _ => self.rng.random_range(compacted.max(0)..=revision),
        };
        pb::CompactionRequest { revision: at, physical: self.coin_flip() }
    }

    fn lease(&mut self) -> i64 {
        match self.below(40) {
            0 => 0,
            1 => -5,
            2 => 777,
            _ => self.rng.random_range(1..=LEASES),
        }
    }

    fn lease_grant(&mut self) -> pb::LeaseGrantRequest {
        let id = self.lease();
        let ttl = if self.is_invalid() { 9_000_000_001 } else { LEASE_STEP * (20 + id % 100) };
        pb::LeaseGrantRequest { ttl, id }
    }

    fn alarm(&mut self) -> pb::AlarmRequest {
        use pb::alarm_request::AlarmAction;
        let action = match self.below(6) {
            0 => AlarmAction::Get,
            1..5 if self.state.alarm.is_some() => AlarmAction::Deactivate,
            _ => AlarmAction::Activate,
        };
        let any = self.rng.random_range(0..3);
        let alarm = self.state.alarm.filter(|_| action == AlarmAction::Activate).unwrap_or(any);
        // Member 0 means all members.
        pb::AlarmRequest { action: action.into(), member_id: 1, alarm }
    }

    fn watch_id(&mut self) -> i64 {
        match self.state.watches.choose(&mut self.rng) {
            Some(&id) if !self.is_invalid() => id,
            _ => self.rng.random_range(-2..50),
        }
    }

    fn watch(&mut self) -> pb::WatchCreateRequest {
        let StoreState { revision, compacted, .. } = *self.state;
        let key = self.key();
        pb::WatchCreateRequest {
            range_end: self.range_end(&key),
            key,
            start_revision: match self.below(16) {
                0..6 => 0,
                6..12 => self.rng.random_range(compacted.max(0) + 1..=revision + 1),
                12 => revision + i64::from(self.below(6)),
                13 => compacted,
                14 => compacted - 1,
                _ => -1,
            },
            progress_notify: self.one_in(3),
            filters: (0..2).filter(|_| self.one_in(4)).collect(),
            prev_kv: self.coin_flip(),
            watch_id: if self.coin_flip() { 0 } else { self.rng.random_range(0..30) },
            fragment: self.one_in(3),
        }
    }
}
