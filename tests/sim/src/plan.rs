//! The plan of a run, derived from its seed.
//!
//! - Each kind of fault is in half of the runs. So every pair of faults occurs together in a quarter of them, and some
//!   runs have few faults.

use std::{collections::BTreeSet, time::Duration};

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    /// Members' processes are killed and restarted.
    Crash,
    /// Machines lose power, and with it all unsynced writes.
    PowerLoss,
    /// Members are shut down and restarted.
    Restart,
    /// The network is partitioned.
    Partition,
    /// Messages between some members get lost in one direction.
    AsymmetricPartition,
    /// All messages to and from one member are delayed.
    Stall,
    /// Some packets are lost.
    PacketLoss,
    /// A member's disk is slow.
    SlowDisk,
    /// Members' wall clocks jump forward and backward.
    ClockJump,
    /// Members are added and removed.
    Churn,
    /// History is compacted.
    Compaction,
}

impl Fault {
    const ALL: [Self; 11] = [
        Self::Crash,
        Self::PowerLoss,
        Self::Restart,
        Self::Partition,
        Self::AsymmetricPartition,
        Self::Stall,
        Self::PacketLoss,
        Self::SlowDisk,
        Self::ClockJump,
        Self::Churn,
        Self::Compaction,
    ];
}

/// Everything that is decided before a run begins.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Plan {
    /// The seed, from which the rest of the plan is derived.
    pub(crate) seed: u64,
    /// Number of members at the start.
    pub(crate) members: usize,
    /// The kinds of faults that are injected.
    pub(crate) faults: BTreeSet<Fault>,
    /// How long faults are injected.
    pub(crate) faults_for: Duration,
    /// Average pause between two faults.
    pub(crate) pause: Duration,
    /// Interval of the leader's heartbeats.
    pub(crate) heartbeat: Duration,
    /// Election timeout of the followers.
    pub(crate) election_timeout: Duration,
    /// Longest latency of a packet.
    pub(crate) latency_max: Duration,
    /// Probability that a packet breaks its connection.
    pub(crate) loss: f64,
    /// Entries between two compactions of the Raft log.
    pub(crate) snapshot_count: u64,
    /// Entries that a log compaction keeps.
    pub(crate) snapshot_catchup_entries: u64,
    /// Revisions that a watch stream may lag before it reads from history.
    pub(crate) watch_queue: usize,
    /// Rows that a physical compaction visits before it pauses.
    pub(crate) compaction_batch_limit: usize,
    /// Number of clients that read and write.
    pub(crate) clients: u32,
    /// Number of keys that the clients share.
    pub(crate) keys: u32,
    /// Longest pause of a client between two calls.
    pub(crate) client_pause: Duration,
    /// Authentication is enabled, and permissions change.
    pub(crate) has_users: bool,
    /// Lifetime of an unused token.
    pub(crate) token_ttl: Duration,
}

impl Plan {
    /// The plan of a seed.
    pub(crate) fn of(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let members = *[1, 3, 3, 3, 3, 3, 5, 5, 5, 7].choose(&mut rng).expect("there are some");
        let faults = Fault::ALL.into_iter().filter(|_| rng.random_bool(0.5)).collect();
        let heartbeat = Duration::from_millis(rng.random_range(30..=100));
        let latency = *[0.02, 0.1, 0.4].choose(&mut rng).expect("there are some");
        Self {
            seed,
            members,
            faults,
            faults_for: Duration::from_millis(rng.random_range(3_000..=9_000)),
            pause: Duration::from_millis(rng.random_range(200..=1_200)),
            heartbeat,
            election_timeout: heartbeat * rng.random_range(8..=12),
            latency_max: heartbeat.mul_f64(latency),
            loss: *[0.000_5, 0.002, 0.01].choose(&mut rng).expect("there are some"),
            snapshot_count: *[10, 30, 100, 1_000].choose(&mut rng).expect("there are some"),
            snapshot_catchup_entries: *[0, 5, 20, 100].choose(&mut rng).expect("there are some"),
            watch_queue: *[1, 4, 1_024].choose(&mut rng).expect("there are some"),
            compaction_batch_limit: *[3, 1_024].choose(&mut rng).expect("there are some"),
            clients: rng.random_range(2..=4),
            keys: rng.random_range(1..=6),
            client_pause: Duration::from_millis(rng.random_range(5..=120)),
            has_users: rng.random_bool(0.5),
            token_ttl: *[Duration::from_secs(2), Duration::from_mins(5)].choose(&mut rng).expect("there are some"),
        }
    }

    /// Whether this kind of fault is injected.
    pub(crate) fn has(&self, fault: Fault) -> bool {
        self.faults.contains(&fault)
    }
}
