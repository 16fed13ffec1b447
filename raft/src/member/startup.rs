//! A member's startup: reads its disk, starts its threads, configures openraft.

use std::{sync::Arc, time::Duration};

use engine::Engine;
use futures_util::future::BoxFuture;
use openraft::{SnapshotPolicy, StepDownPolicy};
use tokio_util::sync::CancellationToken;
use types::DurationHistogram;

use crate::{
    Config, Dialer, MemberId, RaftError, StateMachine,
    apply::{self, ApplyHandle, Openraft},
    codec::AppliedState,
    fatal::Fatal,
    log::{self, DiskStall, LastVote, LogClosed, LogStore, RecoveredLog},
    peer::{KnownPeers, Network, Peers},
    pending_proposals::PendingProposals,
    release::{Releases, check_not_too_old},
    threads::Threads,
};

/// Everything that exists before openraft starts.
pub(super) struct MemberComponents<A> {
    pub(super) config: Config,
    pub(super) fatal: Fatal,
    pub(super) pending: Arc<PendingProposals<A>>,
    pub(super) apply_handle: ApplyHandle,
    pub(super) progress: apply::ApplyProgress,
    pub(super) peers: Arc<Peers>,
    pub(super) stall: DiskStall,
    pub(super) last_vote: LastVote,
    pub(super) log_fsync_durations: Arc<DurationHistogram>,
    pub(super) threads: Threads,
    pub(super) log: LogClosed,
}

pub(super) fn stopped(reason: &impl ToString) -> RaftError {
    RaftError::Stopped { reason: reason.to_string() }
}

/// Reads the disk, and starts the threads that openraft needs.
pub(super) async fn prepare<M: StateMachine>(
    config: Config,
    log: Engine,
    machine: M,
    dialer: Arc<dyn Dialer>,
    fatal: Fatal,
) -> Result<(MemberComponents<M::Response>, LogStore), RaftError> {
    let execution_mode = log.execution_mode();
    if let Some(version) = machine.version() {
        check_not_too_old(config.release, version)?;
    }
    let (machine, applied_state, recovered) = recover(&config, log.clone(), machine).await?;
    let pending = Arc::new(PendingProposals::new(config.member.0, recovered.own.boot_id()));
    let boot_records = (recovered.own.clone(), recovered.known.clone());
    let (store, writer, closed) = LogStore::new(log, recovered, config.append_bytes_max, fatal.clone());
    let retention = store.retention(&config);
    let (apply_handle, apply_thread, progress) = apply::new_apply_thread(
        machine,
        applied_state,
        Arc::clone(&pending),
        &config,
        retention.clone(),
        fatal.clone(),
    );
    let releases = Releases::new(config.release, progress.version.clone());
    let known_peers = {
        let ids = (config.cluster, config.member);
        let member_set = progress.member_set.clone();
        Arc::new(KnownPeers::new(ids, boot_records, releases, store.peer_store(), member_set, fatal.clone()))
    };
    let transport = (dialer, execution_mode);
    let peers = Arc::new(Peers::new(known_peers, config.clone(), retention, transport));
    let stall = store.stall();
    let last_vote = store.last_vote();
    let log_fsync_durations = store.fsync_durations();
    let mut threads = Threads::new(execution_mode);
    threads.start("raft-log", fatal.clone(), |work| writer.run(work))?;
    threads.start("raft-apply", fatal.clone(), |work| apply_thread.run(work))?;
    let components = MemberComponents {
        config,
        fatal,
        pending,
        apply_handle,
        progress,
        peers,
        stall,
        last_vote,
        log_fsync_durations,
        threads,
        log: closed,
    };
    Ok((components, store))
}

/// Reads and checks the disk, without blocking the async threads.
async fn recover<M: StateMachine>(
    config: &Config,
    log: Engine,
    machine: M,
) -> Result<(M, AppliedState, RecoveredLog), RaftError> {
    let config = config.clone();
    let recovery = log.execution_mode().run_blocking(move || {
        let applied_state = apply::read_applied_state(&machine)?;
        let mut recovered = log::recover(&log, &config, applied_state.applied.as_ref())?;
        log::force_new_cluster(&log, &config, &applied_state, &mut recovered)?;
        Ok((machine, applied_state, recovered))
    });
    recovery.await.map_err(|error| stopped(&error))?
}

/// Stops openraft when the member has failed, so that it does not acknowledge anything that it cannot store or apply.
pub(super) async fn stop_on_fatal(openraft: Openraft, fatal: Fatal, stop: CancellationToken) {
    if stop.run_until_cancelled(fatal.wait()).await.is_some() {
        // This fails only if openraft's task panicked, which stops it as well.
        drop(openraft.shutdown().await);
        stop.cancel();
    }
}

/// Starts openraft's tasks.
///
/// The future is boxed, so that openraft's generic code is compiled once in this crate, and not in each crate that
/// starts a member.
#[inline(never)]
pub(super) fn start_openraft(
    member: MemberId,
    config: Arc<openraft::Config>,
    network: Network,
    store: LogStore,
    apply: ApplyHandle,
) -> BoxFuture<'static, Result<Openraft, RaftError>> {
    Box::pin(
        async move { Openraft::new(member.0, config, network, store, apply).await.map_err(|error| stopped(&error)) },
    )
}

pub(super) fn openraft_config(config: &Config) -> Result<Arc<openraft::Config>, RaftError> {
    let millis = |span: Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
    let openraft_config = openraft::Config {
        cluster_name: config.cluster.to_string(),
        heartbeat_interval: millis(config.heartbeat),
        // A follower waits for the leader's lease, which is `election_timeout_max`, and then for a random time between
        // the minimum and the maximum. The further apart they are, the sooner a lost leader is replaced, and the less
        // often two members campaign concurrently.
        election_timeout_min: millis((config.election_timeout / 8).max(config.heartbeat * 5 / 4)),
        election_timeout_max: millis(config.election_timeout / 2),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(config.snapshot_count),
        max_in_snapshot_log_to_keep: config.snapshot_catchup_entries,
        replication_lag_threshold: config.snapshot_count.saturating_add(config.snapshot_catchup_entries),
        max_payload_entries: 64,
        removed_leader_step_down: StepDownPolicy::After(millis(config.heartbeat)),
        // Elections stay disabled until the member has bootstrapped its cluster.
        enable_elect: false,
        enable_pre_vote: Some(true),
        // A voter that lost its log must not get a new one under the same id.
        allow_log_reversion: Some(false),
        // A restarted leader does not resume its term. A leader is elected in a new term instead.
        enable_leader_restore: Some(false),
        ..openraft::Config::default()
    };
    let valid = openraft_config.validate().map_err(|error| RaftError::Config { reason: error.to_string() })?;
    Ok(Arc::new(valid))
}
