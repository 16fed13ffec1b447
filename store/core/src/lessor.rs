//! Expiry of leases.
//!
//! Owns: the leader's deadlines. The log has the leases, their keys, and the last stored remaining TTLs of long
//!       leases.
//! In:   changes of leadership; leases granted, renewed and revoked; checkpoints; the time.
//! Out:  expired leases to revoke and remaining TTLs to store, in batches to propose.
//!
//! - The caller passes the time as the duration since a fixed origin. It is monotonic.
//! - A lease never expires early. A new leader starts each lease with its stored remaining TTL, or else with its full
//!   TTL, and adds an extension.
//! - A member that is not the leader has no deadlines, and neither renews nor expires leases.
//! - A lease that was returned as expired cannot be renewed any more. It is returned again after [`RETRY`].
//! - A lease is not renewed while the log has a shorter remaining TTL for it, or may get one. Otherwise the next
//!   leader would expire it early.

use std::{
    collections::{BTreeSet, HashMap},
    time::Duration,
};

use types::{Bug, LeaseId};

use crate::Lease;

/// Time to revoke an expired lease before it is returned again. Source: etcd.
const RETRY: Duration = Duration::from_secs(3);

/// The result of a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Renewal {
    /// The lease was renewed. The variant holds its full TTL.
    Renewed(Duration),
    /// The lease does not exist, or is being revoked.
    NotFound,
    /// This member is not the leader. Forward the request to the leader.
    NotLeader,
}

/// The deadlines of all leases while this member is the leader.
///
/// The caller must confirm its leadership with the other members before it calls [`Lessor::expired`] or
/// [`Lessor::renew`]. A member that was suspended may have lost leadership without knowing.
#[derive(Debug)]
pub struct Lessor {
    /// Interval at which the remaining TTL of longer leases is checkpointed.
    checkpoint_interval: Duration,
    leading: Option<Deadlines>,
}

#[derive(Debug, Default)]
struct Deadlines {
    leases: HashMap<LeaseId, Deadline>,
    queue: BTreeSet<(Duration, LeaseId)>,
    /// When to checkpoint each lease.
    checkpoints: BTreeSet<(Duration, LeaseId)>,
}

#[derive(Clone, Copy, Debug)]
struct Deadline {
    at: Duration,
    ttl: Duration,
    is_expired: bool,
    checkpoint_at: Option<Duration>,
    persisted: PersistedTtl,
}

/// The remaining TTL of a lease in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PersistedTtl {
    /// The full TTL.
    Full,
    /// The log may have a checkpoint with less than the full TTL.
    Less,
    /// A proposal that checkpoints the remaining TTL is in flight.
    Proposed,
}

impl Lessor {
    /// Creates a lessor that is not leading. See
    /// [`Limits::lease_checkpoint_interval`](crate::Limits::lease_checkpoint_interval) for `checkpoint_interval`.
    pub fn new(checkpoint_interval: Duration) -> Self {
        Self { checkpoint_interval, leading: None }
    }

    /// Starts leading at `now`. Each lease gets its stored remaining TTL, or else its full TTL, plus `extension`.
    ///
    /// `leases` are [`View::leases`](crate::View::leases), read after the first entry of the new leader's term was
    /// applied. A lease that is granted meanwhile may also be reported by [`Lessor::granted`].
    pub fn promote(&mut self, now: Duration, leases: impl IntoIterator<Item = Lease>, extension: Duration) {
        let mut deadlines = Deadlines::default();
        for Lease { id, ttl, remaining, .. } in leases {
            let persisted = if remaining.is_some() { PersistedTtl::Less } else { PersistedTtl::Full };
            let left = remaining.unwrap_or(ttl).saturating_add(extension);
            let left = if Bug::LeaseShortened.is_injected() { left / 3 } else { left };
            deadlines.set(id, self.new_deadline(now, left, ttl, persisted));
        }
        self.leading = Some(deadlines);
    }

    /// Stops leading.
    pub fn demote(&mut self) {
        self.leading = None;
    }

    /// Whether this member is leading.
    pub fn is_leading(&self) -> bool {
        self.leading.is_some()
    }

    /// Reports an applied grant.
    pub fn granted(&mut self, id: LeaseId, ttl: Duration, now: Duration) {
        let deadline = self.new_deadline(now, ttl, ttl, PersistedTtl::Full);
        if let Some(deadlines) = &mut self.leading {
            deadlines.set(id, deadline);
        }
    }

    /// Reports an applied revocation.
    pub fn revoked(&mut self, id: LeaseId) {
        if let Some(deadlines) = &mut self.leading {
            deadlines.remove(id);
        }
    }

    /// Selects the leases that may have a shorter remaining TTL checkpointed in the log. They cannot be renewed until
    /// the log has their full TTL again.
    pub fn persisted(&self, leases: impl IntoIterator<Item = LeaseId>) -> Vec<LeaseId> {
        let Some(deadlines) = &self.leading else { return Vec::new() };
        let is_persisted =
            |id: &LeaseId| deadlines.leases.get(id).is_some_and(|lease| lease.persisted != PersistedTtl::Full);
        leases.into_iter().filter(is_persisted).collect()
    }

    /// Renews a lease for its full TTL. The lease must not be in [`Lessor::persisted`].
    pub fn renew(&mut self, id: LeaseId, now: Duration) -> Renewal {
        let Some(deadlines) = &self.leading else { return Renewal::NotLeader };
        match deadlines.leases.get(&id).copied() {
            Some(Deadline { ttl, is_expired: false, persisted, .. }) => {
                let deadline = self.new_deadline(now, ttl, ttl, persisted);
                self.leading.iter_mut().for_each(|deadlines| deadlines.set(id, deadline));
                Renewal::Renewed(ttl)
            }
            Some(_) | None => Renewal::NotFound,
        }
    }

    /// The remaining TTL of a lease, 0 if it has expired. `None` if the lease does not exist or this member is not
    /// leading.
    pub fn remaining(&self, id: LeaseId, now: Duration) -> Option<Duration> {
        let deadline = self.leading.as_ref()?.leases.get(&id)?;
        Some(if deadline.is_expired { Duration::ZERO } else { deadline.at.saturating_sub(now) })
    }

    /// Returns up to `max` expired leases to revoke with one command, in order of expiry.
    pub fn expired(&mut self, now: Duration, max: usize) -> Vec<LeaseId> {
        let Some(deadlines) = &mut self.leading else { return Vec::new() };
        let due: Vec<LeaseId> =
            deadlines.queue.iter().take_while(|(at, _)| *at <= now).take(max).map(|&(_, id)| id).collect();
        if Bug::LeaseNotRevoked.is_injected() {
            for id in due {
                deadlines.remove(id);
            }
            return Vec::new();
        }
        for &id in &due {
            if let Some(&deadline) = deadlines.leases.get(&id) {
                let at = after(now, RETRY);
                deadlines.set(id, Deadline { at, is_expired: true, checkpoint_at: None, ..deadline });
            }
        }
        due
    }

    /// The earliest time at which [`Lessor::expired`] returns something.
    pub fn next_expiry(&self) -> Option<Duration> {
        self.leading.as_ref()?.queue.first().map(|&(at, _)| at)
    }

    /// Returns up to `max` leases that need a checkpoint, for one command. Call [`Lessor::proposed`] when
    /// its proposal has completed.
    pub fn checkpoints(&mut self, now: Duration, max: usize) -> Vec<(LeaseId, Option<Duration>)> {
        let interval = self.checkpoint_interval;
        let Some(deadlines) = &mut self.leading else { return Vec::new() };
        let due: Vec<LeaseId> =
            deadlines.checkpoints.iter().take_while(|(at, _)| *at <= now).take(max).map(|&(_, id)| id).collect();
        let mut remaining = Vec::with_capacity(due.len());
        for id in due {
            let Some(&deadline) = deadlines.leases.get(&id) else { continue };
            let left = deadline.at.saturating_sub(now);
            let checkpoint_at = (left > interval).then(|| after(now, interval));
            deadlines.set(id, Deadline { checkpoint_at, persisted: PersistedTtl::Proposed, ..deadline });
            // The remaining TTL is rounded up to whole seconds, so that the lease never expires early.
            remaining.push((id, Some(Duration::from_secs(left.as_secs() + u64::from(left.subsec_nanos() > 0)))));
        }
        remaining
    }

    /// Reports that a proposal of checkpoints has completed, successfully or not. From now on, that proposal cannot be
    /// applied after a later one.
    pub fn proposed(&mut self, leases: impl IntoIterator<Item = LeaseId>) {
        for id in leases {
            if let Some(deadline) = self.deadline(id)
                && deadline.persisted == PersistedTtl::Proposed
            {
                deadline.persisted = PersistedTtl::Less;
            }
        }
    }

    /// Reports an applied checkpoint.
    pub fn checkpointed(&mut self, id: LeaseId, remaining: Option<Duration>) {
        if let Some(deadline) = self.deadline(id)
            && deadline.persisted != PersistedTtl::Proposed
        {
            deadline.persisted = if remaining.is_some() { PersistedTtl::Less } else { PersistedTtl::Full };
        }
    }

    /// All leases in order of expiry. Empty if this member is not leading.
    pub fn by_deadline(&self) -> Vec<LeaseId> {
        self.leading.iter().flat_map(|deadlines| &deadlines.queue).map(|&(_, id)| id).collect()
    }

    /// A deadline `left` after `now`.
    fn new_deadline(&self, now: Duration, left: Duration, ttl: Duration, persisted: PersistedTtl) -> Deadline {
        let checkpoint_at = (left > self.checkpoint_interval).then(|| after(now, self.checkpoint_interval));
        Deadline { at: after(now, left), ttl, is_expired: false, checkpoint_at, persisted }
    }

    fn deadline(&mut self, id: LeaseId) -> Option<&mut Deadline> {
        self.leading.as_mut()?.leases.get_mut(&id)
    }
}

impl Deadlines {
    fn set(&mut self, id: LeaseId, deadline: Deadline) {
        self.remove(id);
        self.queue.insert((deadline.at, id));
        self.checkpoints.extend(deadline.checkpoint_at.map(|at| (at, id)));
        self.leases.insert(id, deadline);
    }

    fn remove(&mut self, id: LeaseId) {
        if let Some(deadline) = self.leases.remove(&id) {
            self.queue.remove(&(deadline.at, id));
            if let Some(at) = deadline.checkpoint_at {
                self.checkpoints.remove(&(at, id));
            }
        }
    }
}

/// Saturates, so that an overflow extends a lease instead of expiring it.
fn after(now: Duration, span: Duration) -> Duration {
    now.saturating_add(span)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const TTL: Duration = Duration::from_secs(10);

    fn lease(id: i64) -> LeaseId {
        LeaseId::new(id).expect("not 0")
    }

    fn granted(id: i64) -> Lease {
        Lease { id: lease(id), ttl: TTL, remaining: None, owner: None }
    }

    fn leader(leases: &[i64]) -> Lessor {
        let mut lessor = Lessor::new(4 * SECOND);
        lessor.promote(Duration::ZERO, leases.iter().map(|&id| granted(id)), Duration::ZERO);
        lessor
    }

    #[test]
    fn a_lease_expires_at_its_deadline_and_never_before() {
        let mut lessor = leader(&[1]);
        assert_eq!(lessor.expired(Duration::from_nanos(9_999_999_999), 10), []);
        assert_eq!(lessor.next_expiry(), Some(TTL));
        assert_eq!(lessor.expired(TTL, 10), [lease(1)]);
    }

    #[test]
    fn a_renewed_lease_has_its_full_ttl_again() {
        let mut lessor = leader(&[1]);
        assert_eq!(lessor.renew(lease(1), 9 * SECOND), Renewal::Renewed(TTL));
        assert_eq!(lessor.remaining(lease(1), 10 * SECOND), Some(9 * SECOND));
        assert_eq!(lessor.expired(18 * SECOND, 10), []);
        assert_eq!(lessor.expired(19 * SECOND, 10), [lease(1)]);
    }

    #[test]
    fn a_late_renewal_counts_until_the_lease_is_reported_as_expired() {
        let mut lessor = leader(&[1]);
        assert_eq!(lessor.renew(lease(1), 11 * SECOND), Renewal::Renewed(TTL));
        assert_eq!(lessor.expired(21 * SECOND, 10), [lease(1)]);
        assert_eq!(lessor.renew(lease(1), 21 * SECOND), Renewal::NotFound);
        assert_eq!(lessor.remaining(lease(1), 21 * SECOND), Some(Duration::ZERO));
    }

    #[test]
    fn expired_leases_are_returned_in_batches_oldest_first_and_retried_after_a_delay() {
        let mut lessor = leader(&[1, 2]);
        lessor.granted(lease(3), SECOND, Duration::ZERO);
        assert_eq!(lessor.expired(TTL, 2), [lease(3), lease(1)]);
        assert_eq!(lessor.expired(TTL, 2), [lease(2)]);
        assert_eq!(lessor.expired(TTL, 2), []);
        lessor.revoked(lease(3));
        assert_eq!(lessor.expired(TTL + RETRY, 9), [lease(1), lease(2)]);
    }

    #[test]
    fn only_the_leader_tracks_deadlines_and_a_new_one_resets_them() {
        let mut lessor = Lessor::new(4 * SECOND);
        lessor.granted(lease(1), TTL, Duration::ZERO);
        assert_eq!(lessor.renew(lease(1), SECOND), Renewal::NotLeader);
        assert_eq!(lessor.expired(100 * SECOND, 10), []);
        lessor.promote(100 * SECOND, [granted(1)], SECOND);
        assert_eq!(lessor.remaining(lease(1), 100 * SECOND), Some(11 * SECOND));
        assert_eq!(lessor.expired(110 * SECOND, 10), []);
        lessor.demote();
        assert_eq!(lessor.expired(200 * SECOND, 10), []);
        assert_eq!(lessor.remaining(lease(1), 200 * SECOND), None);
    }

    #[test]
    fn a_long_lease_is_checkpointed_periodically() {
        let mut lessor = leader(&[1]);
        lessor.granted(lease(2), 4 * SECOND, Duration::ZERO);
        assert_eq!(lessor.checkpoints(Duration::from_nanos(3_999_999_999), 10), []);
        let early = 4 * SECOND + Duration::from_nanos(1);
        assert_eq!(lessor.checkpoints(early, 10), [(lease(1), Some(6 * SECOND))], "rounded up; the other is too short");
        assert_eq!(lessor.checkpoints(7 * SECOND, 10), []);
        assert_eq!(lessor.checkpoints(9 * SECOND, 10), [(lease(1), Some(SECOND))]);
        assert_eq!(lessor.checkpoints(20 * SECOND, 10), [], "there is less left than the interval");
    }

    #[test]
    fn a_lease_is_renewed_only_after_its_persisted_ttl_is_reset() {
        let mut lessor = leader(&[1]);
        assert_eq!(lessor.persisted([lease(1)]), []);
        assert_eq!(lessor.checkpoints(4 * SECOND, 10).len(), 1);
        // The full TTL is stored before the proposal has completed, so the proposal may still be applied after it.
        lessor.checkpointed(lease(1), None);
        assert_eq!(lessor.persisted([lease(1)]), [lease(1)]);
        lessor.checkpointed(lease(1), Some(6 * SECOND));
        lessor.proposed([lease(1)]);
        assert_eq!(lessor.persisted([lease(1)]), [lease(1)]);
        lessor.checkpointed(lease(1), None);
        assert_eq!(lessor.persisted([lease(1), lease(9)]), []);
        assert_eq!(lessor.renew(lease(1), 5 * SECOND), Renewal::Renewed(TTL));
        assert_eq!(lessor.checkpoints(8 * SECOND, 10), [], "its TTL restarts");
        assert_eq!(lessor.checkpoints(9 * SECOND, 10), [(lease(1), Some(6 * SECOND))]);
    }

    #[test]
    fn a_new_leader_resumes_from_the_persisted_ttl() {
        let mut lessor = Lessor::new(4 * SECOND);
        lessor.promote(Duration::ZERO, [Lease { remaining: Some(5 * SECOND), ..granted(1) }], SECOND);
        assert_eq!(lessor.remaining(lease(1), Duration::ZERO), Some(6 * SECOND));
        assert_eq!(lessor.persisted([lease(1)]), [lease(1)]);
        assert_eq!(lessor.expired(6 * SECOND, 10), [lease(1)]);
        assert_eq!(lessor.checkpoints(6 * SECOND, 10), [], "it is being revoked");
    }
}
