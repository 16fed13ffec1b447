//! A member's configuration.

use std::{collections::BTreeMap, time::Duration};

use types::Release;

use crate::{ClusterId, MemberId, Node, RaftError};

/// How a member without a log bootstraps. A member that has a log ignores this setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InitialClusterState {
    /// Bootstraps a new cluster with these voters, which include this member. All of them start with the same map. If
    /// the map is empty, this member is the only voter.
    New(BTreeMap<MemberId, Node>),
    /// Waits until the leader of the cluster to which this member was added sends it the log.
    Existing,
}

/// One member's identity and limits. [`Config::new`] holds the defaults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The cluster that this member belongs to.
    pub cluster: ClusterId,
    /// This member's ID, which must not be 0.
    pub member: MemberId,
    /// The release that this member reports to others. Default: this binary's.
    pub release: Release,
    /// What to do on an empty log. Default: bootstrap a single-member cluster.
    pub initial_state: InitialClusterState,
    /// Make this member the only one of its cluster, because the quorum is permanently lost. Default no.
    pub force_new_cluster: bool,
    /// Start even on a disk that another member has rejected, to save its data. Default no.
    pub ignore_lost_data: bool,
    /// Interval of the leader's heartbeats. Default 100 ms; whole milliseconds, at least 1.
    pub heartbeat: Duration,
    /// The election timeout. Without heartbeats, a follower starts an election after a random time between five eighths
    /// of the timeout and the whole timeout. A leader accepts no proposals after half of the timeout without responses
    /// from a quorum. Default 1 s; at least five times `heartbeat`.
    pub election_timeout: Duration,
    /// How long a command or a read waits for a leader, and an entry for its response. Default 7 s.
    pub request_timeout: Duration,
    /// Commands that may wait to be batched into an entry. More are rejected with [`crate::ProposeError::Busy`].
    /// Default 10 000.
    pub queue_commands_max: usize,
    /// Total length of the commands that may wait. More are rejected with [`crate::ProposeError::Busy`]. Default 128
    /// MiB; at least `command_bytes_max`, and below 4 GiB.
    pub queue_bytes_max: usize,
    /// Reads that may wait for a read index. More are rejected with [`crate::ReadError::Busy`]. Default 10 000.
    pub queue_reads_max: usize,
    /// Longest command. A longer one is rejected with [`crate::ProposeError::TooLarge`]. Default 8 MiB.
    pub command_bytes_max: usize,
    /// Maximum number of commands in one entry. Default 512.
    pub entry_commands_max: usize,
    /// An entry takes no further command once it holds this many bytes, so it can be longer by one command. Default 1
    /// MiB.
    pub entry_bytes_max: usize,
    /// Entries of this member that may be proposed and not yet applied. Further commands wait. Default 16.
    pub entries_in_flight_max: u32,
    /// Maximum number of bytes of entries in one `AppendEntries` request, unless a single entry is longer. Default 1
    /// MiB.
    pub append_bytes_max: usize,
    /// Size of the chunks in which a snapshot is sent. Default 512 KiB; at most 4 MiB.
    pub snapshot_chunk_bytes: usize,
    /// Maximum number of bytes of a snapshot that are sent in a second. Default 64 MiB.
    pub snapshot_bytes_per_second: u64,
    /// Memory for recent entries, so that replication and apply need not read the disk. Default 8 MiB.
    pub cache_bytes_max: usize,
    /// After this many entries a snapshot is taken, and the log is purged. Default 10 000.
    pub snapshot_count: u64,
    /// Entries that a purge keeps, so that a member that was down for a short time can catch up from the log. Default 5
    /// 000.
    pub snapshot_catchup_entries: u64,
    /// A snapshot is also taken after this many bytes of entries, which bounds the replay after a crash. Default 32
    /// MiB.
    pub snapshot_bytes: u64,
    /// A purge keeps at most this many bytes for a member to catch up. Default 64 MiB.
    pub snapshot_catchup_bytes: u64,
    /// A purge waits for a member that is receiving entries or a snapshot, until it is this many bytes behind. Default
    /// 1 GiB.
    pub lag_bytes_max: u64,
    /// A member appends no further entries while this many bytes wait to be applied. Default 64 MiB.
    pub unapplied_bytes_max: u64,
}

impl Config {
    /// Upper limit of [`Config::snapshot_chunk_bytes`].
    pub(crate) const SNAPSHOT_CHUNK_BYTES_MAX: usize = 4 << 20;

    /// The default limits for this member of this cluster.
    pub const fn new(cluster: ClusterId, member: MemberId) -> Self {
        Self {
            cluster,
            member,
            release: Release::CURRENT,
            initial_state: InitialClusterState::New(BTreeMap::new()),
            force_new_cluster: false,
            ignore_lost_data: false,
            heartbeat: Duration::from_millis(100),
            election_timeout: Duration::from_secs(1),
            request_timeout: Duration::from_secs(7),
            queue_commands_max: 10_000,
            queue_bytes_max: 128 << 20,
            queue_reads_max: 10_000,
            command_bytes_max: 8 << 20,
            entry_commands_max: 512,
            entry_bytes_max: 1 << 20,
            entries_in_flight_max: 16,
            append_bytes_max: 1 << 20,
            snapshot_chunk_bytes: 512 << 10,
            snapshot_bytes_per_second: 64 << 20,
            cache_bytes_max: 8 << 20,
            snapshot_count: 10_000,
            snapshot_catchup_entries: 5_000,
            snapshot_bytes: 32 << 20,
            snapshot_catchup_bytes: 64 << 20,
            lag_bytes_max: 1 << 30,
            unapplied_bytes_max: 64 << 20,
        }
    }

    /// Rejects limits that no member can run with.
    pub(crate) fn validate(&self) -> Result<(), RaftError> {
        let at_least_one = [
            ("queue_commands_max", self.queue_commands_max),
            ("queue_reads_max", self.queue_reads_max),
            ("command_bytes_max", self.command_bytes_max),
            ("entry_commands_max", self.entry_commands_max),
            ("entry_bytes_max", self.entry_bytes_max),
            ("entries_in_flight_max", self.entries_in_flight_max as usize),
            ("append_bytes_max", self.append_bytes_max),
            ("snapshot_chunk_bytes", self.snapshot_chunk_bytes),
            ("snapshot_bytes_per_second", usize::try_from(self.snapshot_bytes_per_second).unwrap_or(usize::MAX)),
        ];
        if let Some((name, _)) = at_least_one.into_iter().find(|(_, value)| *value == 0) {
            return Err(RaftError::Config { reason: format!("{name} must be at least 1") });
        }
        if self.queue_bytes_max < self.command_bytes_max || u32::try_from(self.queue_bytes_max).is_err() {
            let reason = "queue_bytes_max must be at least command_bytes_max, and below 4 GiB".to_owned();
            return Err(RaftError::Config { reason });
        }
        if self.member.0 == 0 {
            return Err(RaftError::Config { reason: "member id 0 is reserved".to_owned() });
        }
        if self.snapshot_count == 0 {
            return Err(RaftError::Config { reason: "snapshot_count must be at least 1".to_owned() });
        }
        if self.heartbeat.as_millis() == 0 || self.election_timeout < self.heartbeat * 5 {
            let reason = "heartbeat must be at least 1 ms, and election_timeout at least five times as long".to_owned();
            return Err(RaftError::Config { reason });
        }
        if self.snapshot_chunk_bytes > Self::SNAPSHOT_CHUNK_BYTES_MAX {
            let reason = format!("snapshot_chunk_bytes must be at most {}", Self::SNAPSHOT_CHUNK_BYTES_MAX);
            return Err(RaftError::Config { reason });
        }
        self.initial_voters().map(drop)
    }

    /// The voters of the new cluster, if this member bootstraps one.
    pub(crate) fn initial_voters(&self) -> Result<Option<BTreeMap<u64, Node>>, RaftError> {
        let InitialClusterState::New(initial_voters) = &self.initial_state else { return Ok(None) };
        if initial_voters.is_empty() {
            return Ok(Some(BTreeMap::from([(self.member.0, Node::default())])));
        }
        let reason = if initial_voters.contains_key(&self.member) {
            initial_voters.values().find_map(Node::invalid_reason)
        } else {
            Some(format!("member {} is missing among the voters of the new cluster", self.member))
        };
        match reason {
            Some(reason) => Err(RaftError::Config { reason }),
            None => Ok(Some(initial_voters.iter().map(|(member, node)| (member.0, node.clone())).collect())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_are_valid_and_invalid_limits_are_rejected() {
        let good = Config::new(ClusterId(1), MemberId(1));
        assert!(good.validate().is_ok());
        let bad = [
            Config { member: MemberId(0), ..good.clone() },
            Config { heartbeat: Duration::ZERO, ..good.clone() },
            Config { election_timeout: Duration::from_millis(499), ..good.clone() },
            Config { queue_commands_max: 0, ..good.clone() },
            Config { queue_bytes_max: good.command_bytes_max - 1, ..good.clone() },
            Config { queue_bytes_max: 4 << 30, ..good.clone() },
            Config { entry_bytes_max: 0, ..good.clone() },
            Config { entries_in_flight_max: 0, ..good.clone() },
            Config { snapshot_count: 0, ..good.clone() },
            Config { snapshot_chunk_bytes: 5 << 20, ..good.clone() },
            Config {
                initial_state: InitialClusterState::New(BTreeMap::from([(MemberId(2), Node::default())])),
                ..good.clone()
            },
        ];
        for config in bad {
            assert!(matches!(config.validate(), Err(RaftError::Config { .. })), "{config:?}");
        }
    }
}
