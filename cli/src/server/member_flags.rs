//! The flags of a member, also for `cluster bootstrap`.

use std::{path::PathBuf, time::Duration};

use super::{auto_compaction::Mode, renamed_variable};
use crate::{duration, failure::Failure, kek_flag::KekFlag};

/// Flags of a member.
#[derive(Debug, Default, clap::Args)]
#[command(next_help_heading = "Member")]
pub(crate) struct MemberFlags {
    /// Name of this member; an existing member keeps its name without this flag [default: default]
    #[arg(long, env = "ETCD_NAME")]
    pub(super) name: Option<String>,
    /// Data directory [default: default.meshstore]
    #[arg(long, value_name = "DIR", env = "ETCD_DATA_DIR")]
    data_dir: Option<PathBuf>,
    /// WAL directory, for example on another disk; only for a new member [default: in the data directory]
    #[arg(long, value_name = "DIR", env = "ETCD_WAL_DIR")]
    wal_dir: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) kek: KekFlag,
    /// URLs where clients reach this member [default: --listen-client-urls]
    #[arg(long, value_name = "URL,…", value_delimiter = ',', env = "ETCD_ADVERTISE_CLIENT_URLS")]
    pub(super) advertise_client_urls: Option<Vec<String>>,
    /// URLs where other members reach this one; an existing member keeps its URLs [default: <http://localhost:2380>]
    #[arg(long, value_name = "URL,…", value_delimiter = ',', env = "ETCD_INITIAL_ADVERTISE_PEER_URLS")]
    initial_advertise_peer_urls: Option<Vec<String>>,
    /// Token that makes the cluster ID unique, if other clusters had the same URLs [default: etcd-cluster]
    #[arg(long, value_name = "TOKEN", env = "ETCD_INITIAL_CLUSTER_TOKEN")]
    initial_cluster_token: Option<String>,
    /// Interval of the leader's heartbeats, in milliseconds [default: 100]
    #[arg(long, value_name = "MS", env = "ETCD_HEARTBEAT_INTERVAL", value_parser = duration::parse_milliseconds)]
    heartbeat_interval: Option<Duration>,
    /// Time without a heartbeat until an election, in milliseconds [default: 1000]
    #[arg(long, value_name = "MS", env = "ETCD_ELECTION_TIMEOUT", value_parser = duration::parse_milliseconds)]
    election_timeout: Option<Duration>,
    /// Log entries between two compactions of the Raft log; 0 for the default [default: 10000]
    #[arg(long, value_name = "COUNT", env = "ETCD_SNAPSHOT_COUNT")]
    snapshot_count: Option<u64>,
    /// Log entries that a log compaction keeps for slow followers [default: 5000]
    #[arg(long, value_name = "COUNT", alias = "experimental-snapshot-catchup-entries", env = renamed_variable("snapshot-catchup-entries"))]
    snapshot_catchup_entries: Option<u64>,
    /// Maximum number of operations in a transaction [default: 128]
    #[arg(long, value_name = "COUNT", env = "ETCD_MAX_TXN_OPS")]
    max_txn_ops: Option<usize>,
    /// Largest request in bytes [default: 1572864]
    #[arg(long, value_name = "BYTES", env = "ETCD_MAX_REQUEST_BYTES")]
    max_request_bytes: Option<usize>,
    /// Backend quota in bytes, above which writes are rejected; 0 for 2 GiB, negative for no limit [default: 0]
    #[arg(long, value_name = "BYTES", env = "ETCD_QUOTA_BACKEND_BYTES", allow_negative_numbers = true)]
    quota_backend_bytes: Option<i64>,
    /// Unit of --auto-compaction-retention: time or revisions [default: periodic]
    #[arg(long, value_enum, env = "ETCD_AUTO_COMPACTION_MODE")]
    pub(super) auto_compaction_mode: Option<Mode>,
    /// History to keep: hours, a time such as 5m, or with mode revision a number of revisions; 0 for all [default: all;
    /// in a mesh, 2 hours once half the quota is used]
    #[arg(long, value_name = "HISTORY", env = "ETCD_AUTO_COMPACTION_RETENTION")]
    pub(super) auto_compaction_retention: Option<String>,
    /// Interval of progress notifications on idle watches that request them, at least 100ms [default: 10m]
    #[arg(long, value_name = "TIME", alias = "experimental-watch-progress-notify-interval",
        env = renamed_variable("watch-progress-notify-interval"), value_parser = duration::parse)]
    watch_progress_notify_interval: Option<Duration>,
    /// Interval at which the leader compares the state of all members, apart from after each start [default: 1h]
    #[arg(long, value_name = "TIME", alias = "experimental-corrupt-check-time",
        env = renamed_variable("corrupt-check-time"), value_parser = duration::parse)]
    corrupt_check_time: Option<Duration>,
}

/// The longest election timeout. Source: etcd `maxElectionMs`.
const ELECTION_TIMEOUT_MAX: Duration = Duration::from_secs(50);
/// Minimum number of heartbeats in an election timeout, as in etcd, so that a lost heartbeat starts no election.
const HEARTBEATS_MIN: u32 = 5;
/// The shortest interval of progress notifications. Source: etcd `minWatchProgressInterval`.
const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);

impl MemberFlags {
    /// Fails if the heartbeat interval and the election timeout are incompatible.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        let default = member::Config::default();
        let heartbeat = self.heartbeat_interval.unwrap_or(default.heartbeat);
        let election = self.election_timeout.unwrap_or(default.election_timeout);
        if election > ELECTION_TIMEOUT_MAX {
            let text = format!("--election-timeout {} is too long", election.as_millis());
            return Err(Failure::bad_args(text).hint(format!("use at most {}", ELECTION_TIMEOUT_MAX.as_millis())));
        }
        if heartbeat.saturating_mul(HEARTBEATS_MIN) > election {
            let text = format!(
                "--election-timeout {} is less than {HEARTBEATS_MIN} times --heartbeat-interval {}",
                election.as_millis(),
                heartbeat.as_millis()
            );
            return Err(Failure::bad_args(text).hint("use a longer election timeout or a shorter heartbeat interval"));
        }
        Ok(())
    }

    /// The member's configuration, except the key-encryption keys, and the advertised client URLs, which depend on the
    /// ports.
    pub(crate) fn resolve(&self) -> member::Config {
        let default = member::Config::default();
        let store = store::Limits {
            txn_ops_max: self.max_txn_ops.unwrap_or(default.store.txn_ops_max),
            quota_backend_bytes: self.quota_backend_bytes.unwrap_or(default.store.quota_backend_bytes),
            request_bytes_max: self.max_request_bytes.unwrap_or(default.store.request_bytes_max),
            ..default.store
        };
        let data_dir = self.data_dir.clone().unwrap_or(default.data_dir);
        // If the directory cannot be read, the member reports that when it starts.
        let (name, peer_urls) = match member::last_boot(&data_dir).ok().flatten() {
            Some(member::LastBoot { name, peer_urls }) => (name, peer_urls),
            None => (default.name, default.advertise_peer_urls),
        };
        member::Config {
            name: self.name.clone().unwrap_or(name),
            data_dir,
            wal_dir: self.wal_dir.clone(),
            advertise_peer_urls: self.initial_advertise_peer_urls.clone().unwrap_or(peer_urls),
            cluster_token: self.initial_cluster_token.clone().unwrap_or(default.cluster_token),
            heartbeat: self.heartbeat_interval.unwrap_or(default.heartbeat),
            election_timeout: self.election_timeout.unwrap_or(default.election_timeout),
            snapshot_count: self.snapshot_count.filter(|count| *count > 0).unwrap_or(default.snapshot_count),
            snapshot_catchup_entries: self.snapshot_catchup_entries.unwrap_or(default.snapshot_catchup_entries),
            store,
            watch_progress_interval: self.progress_interval().unwrap_or(default.watch_progress_interval),
            corrupt_check_interval: self
                .corrupt_check_time
                .filter(|interval| !interval.is_zero())
                .unwrap_or(default.corrupt_check_interval),
            ..default
        }
    }

    /// Whether `--name` is given.
    pub(crate) fn has_name(&self) -> bool {
        self.name.is_some()
    }

    /// As in etcd, 0 means the default, and shorter intervals are raised to the shortest.
    fn progress_interval(&self) -> Option<Duration> {
        let interval = self.watch_progress_notify_interval.filter(|interval| !interval.is_zero())?;
        if interval < PROGRESS_INTERVAL_MIN {
            tracing::warn!(?interval, used = ?PROGRESS_INTERVAL_MIN, "--watch-progress-notify-interval is too short");
        }
        Some(interval.max(PROGRESS_INTERVAL_MIN))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_documented_defaults_are_the_real_ones() {
        let config = member::Config::default();
        let help = |id: &str| {
            let command = <MemberFlags as clap::Args>::augment_args(clap::Command::new("server"));
            let argument = command.get_arguments().find(|one| one.get_id() == id).expect("a flag").clone();
            argument.get_help().expect("help").to_string()
        };
        let cases = [
            ("name", config.name),
            ("data_dir", config.data_dir.display().to_string()),
            ("initial_cluster_token", config.cluster_token),
            ("initial_advertise_peer_urls", format!("<{}>", config.advertise_peer_urls[0])),
            ("heartbeat_interval", config.heartbeat.as_millis().to_string()),
            ("election_timeout", config.election_timeout.as_millis().to_string()),
            ("snapshot_count", config.snapshot_count.to_string()),
            ("snapshot_catchup_entries", config.snapshot_catchup_entries.to_string()),
            ("max_txn_ops", config.store.txn_ops_max.to_string()),
            ("quota_backend_bytes", config.store.quota_backend_bytes.to_string()),
            ("max_request_bytes", config.store.request_bytes_max.to_string()),
            ("watch_progress_notify_interval", format!("{}m", config.watch_progress_interval.as_secs() / 60)),
        ];
        for (id, default) in cases {
            assert!(help(id).ends_with(&format!("[default: {default}]")), "{id}: {}", help(id));
        }
    }
}
