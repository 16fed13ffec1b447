//! Group commit: the all-or-nothing commits that have queued up are validated in order, and stored together.
//!
//! Owns: the queue of this member's all-or-nothing commits.
//!
//! - A group is what has arrived while the previous group ran. A single commit waits for no timer.
//! - Each commit is validated against the configuration with its predecessors.
//! - Each has its own transaction, and so its own revision and history entry. The transactions are pipelined, so the
//!   store syncs them together. Each requires that its predecessor was the last change; otherwise its commit is
//!   validated again.
//! - A group runs in its own task, so a caller that cancels its commit does not cancel the others.
//! - Members that keep conflicting serialize their commits by a lock. It only prevents starvation: no commit is correct
//!   because of it.

use std::{
    collections::{HashSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use client::{ClientError, Get, KeyValue, Session};
use compiler::{Dependents, Mesh};
use futures_util::future::{join_all, try_join_all};
use parking_lot::Mutex;
use tokio::{
    sync::oneshot,
    task::coop::unconstrained,
    time::{Instant, timeout},
};
use tracing::debug;
use types::Revision;

use super::{
    ATTEMPTS, ConfigStore, Outcome, blocking, internal_error,
    plan::{Plan, Planner},
    too_many_conflicts,
    transactions::{CommitId, Guard, Predecessor, TXN_BYTES_MAX, Write, batches, last_change, store},
};
use crate::{history::OPS_PER_ENTRY, source};

/// Maximum number of changes in a group. A larger commit is a group of its own.
const GROUP_CHANGES_MAX: usize = 100;
/// After validating for this long, a group stores what it has, and leaves the other commits to the next group.
const VALIDATION_TIME_MAX: Duration = Duration::from_millis(100);
/// The lock that serializes the commits of members.
const LOCK: &str = "/mesh/commit/lock";
/// A member queues for the lock once a commit has had this many conflicts.
const CONFLICTS_BEFORE_LOCK: usize = 2;
/// The lock of a member that has crashed expires after this time.
const LOCK_TTL: Duration = Duration::from_secs(3);
/// The longest wait for the lock. Its holder may validate a very large commit.
const LOCK_TIMEOUT: Duration = Duration::from_secs(30);

/// The all-or-nothing commits of a member. Clones share them.
#[derive(Clone, Default, derive_more::Debug)]
#[debug("CommitQueue")]
pub(super) struct CommitQueue {
    /// One entry for each caller that waits, oldest first.
    waiting: Arc<Mutex<VecDeque<Commit>>>,
    /// The configuration that the last group used. The running group holds the lock.
    known: Arc<tokio::sync::Mutex<Option<Arc<Dependents>>>>,
}

struct Commit {
    planner: Arc<Planner>,
    dry_run: bool,
    require_references: bool,
    conflicts: usize,
    caller: oneshot::Sender<Result<Outcome, ClientError>>,
}

impl Commit {
    fn finish(self, result: Result<Outcome, ClientError>) {
        // The send fails only if the caller has cancelled its commit.
        drop(self.caller.send(result));
    }
}

struct ValidatedCommit {
    commit: Commit,
    plan: Plan,
    /// The condition of the commit's transactions. `None` if the commit stores nothing.
    guard: Option<Guard<'static>>,
}

impl CommitQueue {
    fn push(&self, commit: Commit) {
        let mut waiting = self.waiting.lock();
        waiting.retain(|commit| !commit.caller.is_closed());
        waiting.push_back(commit);
    }

    /// Takes the oldest commits. No two name the same resource, since a write needs the revision that it replaces.
    fn next_group(&self) -> VecDeque<Commit> {
        let mut waiting = self.waiting.lock();
        waiting.retain(|commit| !commit.caller.is_closed());
        let mut keys = HashSet::new();
        let fitting = waiting.iter().map(|commit| &commit.planner.changes).take_while(|changes| {
            keys.len() + changes.len() <= GROUP_CHANGES_MAX && changes.iter().all(|change| keys.insert(&change.key))
        });
        let count = fitting.count().max(1).min(waiting.len());
        waiting.drain(..count).collect()
    }

    /// Puts commits back at the front, in their order.
    fn requeue(&self, mut commits: VecDeque<Commit>) {
        let mut waiting = self.waiting.lock();
        commits.append(&mut waiting);
        *waiting = commits;
    }
}

impl ConfigStore {
    pub(super) async fn commit_all_or_nothing(
        &self,
        planner: Arc<Planner>,
        dry_run: bool,
        require_references: bool,
    ) -> Result<Outcome, ClientError> {
        let (caller, mut result) = oneshot::channel();
        self.queue.push(Commit { planner, dry_run, require_references, conflicts: 0, caller });
        loop {
            let mut known = tokio::select! {
                biased;
                result = &mut result => return result.map_err(internal_error)?,
                known = self.queue.known.clone().lock_owned() => known,
            };
            let this = self.clone();
            // If the task panics, the callers of its group get an error, and the next caller starts the next group.
            tokio::spawn(async move { this.commit_group(&mut known).await });
        }
    }

    async fn commit_group(&self, known: &mut Option<Arc<Dependents>>) {
        let lock = self.lock_if_contended().await;
        let group = self.queue.next_group();
        match self.read_group(&group, known).await {
            Ok((base, values)) => {
                let validated = self.validate_group(group, values, base).await;
                self.store_group(validated, known).await;
            }
            Err(error) => group.into_iter().for_each(|commit| commit.finish(Err(error.clone()))),
        }
        if let Some(session) = lock
            && let Err(error) = session.close().await
        {
            debug!(%error, "cannot release the lock for commits, it will expire");
        }
    }

    /// Queues for the lock if this member keeps losing against others, or another member has queued. A failure is no
    /// reason to reject commits.
    async fn lock_if_contended(&self) -> Option<Session> {
        if self.queue.waiting.lock().front()?.conflicts < CONFLICTS_BEFORE_LOCK {
            let queued = Get { serializable: true, count_only: true, ..Get::prefix(LOCK) };
            self.client.get(queued).await.ok().filter(|queued| queued.count > 0)?;
        }
        let session = self.client.session(LOCK_TTL).await.ok()?;
        if !matches!(timeout(LOCK_TIMEOUT, session.lock(LOCK)).await, Ok(Ok(_))) {
            debug!("cannot acquire the lock for commits, continuing without it");
        }
        Some(session)
    }

    /// The configuration with all all-or-nothing commits so far, and what the store has for the changes of each commit.
    async fn read_group(
        &self,
        group: &VecDeque<Commit>,
        known: &mut Option<Arc<Dependents>>,
    ) -> Result<(Arc<Dependents>, Vec<Vec<Option<KeyValue>>>), ClientError> {
        let base = match self.dependents_at(last_change(&self.client).await?, known).await? {
            Some(compiled) => compiled,
            None => self.load().await?,
        };
        let reads: Vec<_> = group.iter().map(|commit| self.stored_values(&commit.planner)).collect();
        Ok((base, try_join_all(reads).await?))
    }

    async fn validate_group(
        &self,
        mut group: VecDeque<Commit>,
        values: Vec<Vec<Option<KeyValue>>>,
        base: Arc<Dependents>,
    ) -> Vec<ValidatedCommit> {
        let started = Instant::now();
        let mut mesh = base.mesh().clone();
        let mut predecessor = Predecessor::AtOrBefore(mesh.snapshot.revision);
        let mut bytes = 0;
        let mut validated = Vec::new();
        for values in values {
            let Some(commit) = group.pop_front() else { break };
            let mut plan = match validate(&commit, values, base.clone(), mesh.clone()).await {
                Ok(plan) => plan,
                Err(error) => {
                    commit.finish(Err(error));
                    continue;
                }
            };
            let mut guard = None;
            if let Some(result) = plan.result.take().filter(|_| !commit.dry_run && !plan.writes.is_empty()) {
                let id = CommitId::random();
                guard = Some(Guard::AllOrNothing { predecessor, id });
                predecessor = Predecessor::Commit(id);
                mesh = result;
            }
            bytes += plan.writes.iter().map(Write::bytes).sum::<usize>();
            validated.push(ValidatedCommit { commit, plan, guard });
            if bytes > TXN_BYTES_MAX || started.elapsed() > VALIDATION_TIME_MAX {
                break;
            }
        }
        self.queue.requeue(group);
        validated
    }

    async fn store_group(&self, group: Vec<ValidatedCommit>, known: &mut Option<Arc<Dependents>>) {
        let transactions: Vec<_> = group.iter().map(|validated| self.store_commit(validated)).collect();
        // Tokio's cooperative scheduling would reorder the transactions, and those out of order would have to be
        // retried.
        let results = unconstrained(join_all(transactions)).await;
        let mut retries = VecDeque::new();
        let mut has_predecessors = true;
        for (ValidatedCommit { mut commit, plan, guard }, result) in group.into_iter().zip(results) {
            let is_stored = matches!(result, Ok(Some(_)));
            match result {
                Ok(Some(outcome)) if has_predecessors || guard.is_some() => {
                    if plan.writes.len() >= GROUP_CHANGES_MAX && guard.is_some() {
                        // The next small commit should not pay for indexing this one. If indexing fails, that commit
                        // reports it.
                        let _indexed = self.dependents_at(outcome.revision, known).await;
                    }
                    commit.finish(Ok(outcome));
                }
                // A rejection is retried too, if it may be due to a predecessor that was not stored.
                Ok(_) if !has_predecessors => retries.push_back(commit),
                Ok(_) if commit.conflicts + 1 < ATTEMPTS => {
                    commit.conflicts += 1;
                    retries.push_back(commit);
                }
                Ok(_) => commit.finish(Err(too_many_conflicts())),
                Err(error) => commit.finish(Err(error)),
            }
            has_predecessors &= is_stored;
        }
        self.queue.requeue(retries);
    }

    /// Stores a validated commit. `None` if it has conflicted with another change.
    async fn store_commit(&self, validated: &ValidatedCommit) -> Result<Option<Outcome>, ClientError> {
        let ValidatedCommit { commit, plan, guard } = validated;
        let batches = batches(&plan.writes, self.txn_ops_max.saturating_sub(1 + OPS_PER_ENTRY));
        let Some(guard) = *guard else { return Ok(Some(plan.outcome(&batches, &[]))) };
        let revisions = store(&self.client, &batches, guard, &commit.planner.attribution, &self.cipher).await?;
        Ok(revisions.map(|revisions| plan.outcome(&batches, &revisions)))
    }

    /// Advances `known` to `revision` or a later one, and returns it. `None` if that is not compiled in time.
    async fn dependents_at(
        &self,
        revision: Option<Revision>,
        known: &mut Option<Arc<Dependents>>,
    ) -> Result<Option<Arc<Dependents>>, ClientError> {
        let Some(compiled) = self.compiled_at(revision).await else { return Ok(None) };
        let earlier = known.take().and_then(Arc::into_inner);
        let trust_domain = self.trust_domain.clone();
        let advanced = blocking(move || match earlier {
            Some(mut dependents) => {
                dependents.advance_to(Mesh::clone(&compiled));
                dependents
            }
            None => Dependents::new(Mesh::clone(&compiled), &trust_domain),
        });
        *known = Some(Arc::new(advanced.await?));
        Ok(known.clone())
    }

    async fn load(&self) -> Result<Arc<Dependents>, ClientError> {
        let snapshot = source::load(&self.client, &self.cipher).await?;
        let trust_domain = self.trust_domain.clone();
        blocking(move || Arc::new(Dependents::new(Mesh::new(snapshot, None), &trust_domain))).await
    }
}

async fn validate(
    commit: &Commit,
    values: Vec<Option<KeyValue>>,
    base: Arc<Dependents>,
    before: Mesh,
) -> Result<Plan, ClientError> {
    let planner = commit.planner.clone();
    let require_references = commit.require_references;
    blocking(move || {
        planner.plan(values, |current| planner.all_or_nothing(current, &base, &before, require_references))
    })
    .await
}
