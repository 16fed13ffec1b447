//! Callers that wait for the responses to their proposals.
//!
//! Owns: the callers of every entry that was proposed here and is not applied yet.
//! In:   callers from the batcher, before their entry is sent; results from the apply thread, by the entry's proposal
//!       ID.
//! Out:  one response or error to each caller; to the batcher, the entries that may be retried.
//!
//! - Each caller gets exactly one response, or an error if there can be no response.
//! - An entry is sent to the leader of one term, which appends it in that term or never. After an entry of a later term
//!   is applied, no more entries of the earlier term are applied: those without a response by then are lost for
//!   certain, and can be sent again.
//! - Results of entries of other members, or of an earlier boot of this member, are ignored.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, OwnedSemaphorePermit, oneshot},
    time::Instant,
};

use crate::{ProposeError, types::ProposalId};

/// One caller, and its deadline.
pub(crate) struct Caller<A> {
    response: oneshot::Sender<Result<A, ProposeError>>,
    deadline: Instant,
}

impl<A> Caller<A> {
    /// A caller, and the receiver of its response.
    pub(crate) fn new(deadline: Instant) -> (Self, oneshot::Receiver<Result<A, ProposeError>>) {
        let (response, receiver) = oneshot::channel();
        (Self { response, deadline }, receiver)
    }

    /// When the caller stops waiting.
    pub(crate) fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Whether the deadline has passed, or the caller has cancelled.
    pub(crate) fn has_expired(&self, now: Instant) -> bool {
        self.deadline <= now || self.is_dropped()
    }

    fn is_dropped(&self) -> bool {
        self.response.is_closed()
    }

    /// Sends the response. A caller that has cancelled is ignored.
    pub(crate) fn reply(self, response: Result<A, ProposeError>) {
        drop(self.response.send(response));
    }
}

/// The callers of one entry, in the order of its commands.
pub(crate) struct PendingEntry<A> {
    pub(crate) callers: Vec<Caller<A>>,
    /// The entry's slot among those in flight, released when the callers get their results.
    pub(crate) slot: OwnedSemaphorePermit,
    /// The term whose leader may have the entry in its log. `None` if no leader has it.
    pub(crate) term: Option<u64>,
}

/// The state of an entry that this member has proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EntryState {
    /// The entry's callers have their results, or were dropped.
    Completed,
    /// No leader has the entry in its log.
    Unsent,
    /// The leader of this term may have the entry in its log.
    Sent(u64),
}

/// All callers, by the sequence number of their entry.
pub(crate) struct PendingProposals<A> {
    member: u64,
    boot_id: u64,
    entries: Mutex<BTreeMap<u64, PendingEntry<A>>>,
    /// The apply thread has exited. Changed only while `entries` is locked.
    is_closed: AtomicBool,
    /// The term of the last applied entry. Changed only while `entries` is locked.
    term: AtomicU64,
    /// Notified when entries are lost.
    lost: Notify,
}

impl<A> PendingProposals<A> {
    /// Creates an empty table for the entries that this boot of this member proposes.
    pub(crate) fn new(member: u64, boot_id: u64) -> Self {
        let entries = Mutex::default();
        let is_closed = AtomicBool::new(false);
        Self { member, boot_id, entries, is_closed, term: AtomicU64::new(0), lost: Notify::new() }
    }

    /// The proposal ID of entry number `sequence`.
    pub(crate) fn id(&self, sequence: u64) -> ProposalId {
        ProposalId { member: self.member, boot_id: self.boot_id, sequence }
    }

    /// Adds the callers of an entry, before the entry can be applied. If the apply thread has exited, they fail
    /// immediately.
    pub(crate) fn add(&self, sequence: u64, entry: PendingEntry<A>) {
        let mut entries = self.entries.lock();
        if self.is_closed.load(Ordering::Relaxed) {
            drop(entries);
            return fail([entry].into_iter(), &ProposeError::Stopped);
        }
        entries.insert(sequence, entry);
    }

    /// Marks an entry as sent to the leader of `term`, and returns its new state. It stays unsent if an entry of a
    /// later leader is applied already.
    pub(crate) fn send(&self, sequence: u64, term: u64) -> EntryState {
        let mut entries = self.entries.lock();
        let Some(entry) = entries.get_mut(&sequence) else { return EntryState::Completed };
        if entry.callers.iter().all(Caller::is_dropped) {
            entries.remove(&sequence);
            return EntryState::Completed;
        }
        if term < self.term.load(Ordering::Relaxed) {
            return EntryState::Unsent;
        }
        entry.term = Some(term);
        EntryState::Sent(term)
    }

    /// Fails the callers of an unsent entry whose deadline has passed. Returns the positions of the remaining commands,
    /// or `None` if nothing changed.
    pub(crate) fn drop_expired(&self, sequence: u64, now: Instant) -> Option<Vec<usize>> {
        let mut entries = self.entries.lock();
        let entry = entries.get_mut(&sequence).filter(|entry| entry.term.is_none())?;
        if !entry.callers.iter().any(|caller| caller.has_expired(now)) {
            return None;
        }
        let mut retained = Vec::new();
        let mut expired = Vec::new();
        for (position, caller) in std::mem::take(&mut entry.callers).into_iter().enumerate() {
            if caller.has_expired(now) {
                expired.push(caller);
            } else {
                retained.push(position);
                entry.callers.push(caller);
            }
        }
        drop(entries);
        for caller in expired {
            caller.reply(Err(ProposeError::Expired));
        }
        Some(retained)
    }

    /// The earliest deadline of an entry's callers.
    pub(crate) fn deadline(&self, sequence: u64) -> Option<Instant> {
        self.entries.lock().get(&sequence)?.callers.iter().map(Caller::deadline).min()
    }

    /// Records that the leader of `term` did not append the entry, and never will. Returns `false` if the entry has
    /// completed or was sent to another leader since.
    pub(crate) fn not_appended(&self, sequence: u64, term: u64) -> bool {
        let mut entries = self.entries.lock();
        let entry = entries.get_mut(&sequence).filter(|entry| entry.term == Some(term));
        entry.map(|entry| entry.term = None).is_some()
    }

    /// Marks the entries that were sent before `term` as lost. It is called once an entry of `term` is applied, and all
    /// entries before that entry have completed.
    pub(crate) fn mark_lost_before(&self, term: u64) {
        let mut entries = self.entries.lock();
        self.term.fetch_max(term, Ordering::Relaxed);
        let lost = entries.values_mut().filter(|entry| entry.term.is_some_and(|sent| sent < term));
        let lost = lost.map(|entry| entry.term = None).count();
        drop(entries);
        if lost > 0 {
            self.lost.notify_one();
        }
    }

    /// Resolves when sent entries were lost.
    pub(crate) async fn lost(&self) {
        self.lost.notified().await;
    }

    /// The state of an entry.
    pub(crate) fn entry_state(&self, sequence: u64) -> EntryState {
        match self.entries.lock().get(&sequence).map(|entry| entry.term) {
            None => EntryState::Completed,
            Some(None) => EntryState::Unsent,
            Some(Some(term)) => EntryState::Sent(term),
        }
    }

    /// Sends the responses of an applied entry to its callers.
    pub(crate) fn complete(&self, id: ProposalId, responses: Vec<A>) {
        if (id.member, id.boot_id) != (self.member, self.boot_id) {
            return;
        }
        let Some(PendingEntry { callers, slot, .. }) = self.entries.lock().remove(&id.sequence) else { return };
        for (caller, response) in callers.into_iter().zip(responses) {
            caller.reply(Ok(response));
        }
        drop(slot);
    }

    /// Fails the callers of one entry.
    pub(crate) fn fail(&self, sequence: u64, error: &ProposeError) {
        let entry = self.entries.lock().remove(&sequence);
        fail(entry.into_iter(), error);
    }

    /// Fails all callers, and those that are added later.
    pub(crate) fn close(&self) {
        let mut entries = self.entries.lock();
        self.is_closed.store(true, Ordering::Relaxed);
        let failed = std::mem::take(&mut *entries);
        drop(entries);
        fail(failed.into_values(), &ProposeError::Unknown);
    }

    /// Fails all callers.
    pub(crate) fn fail_all(&self, error: &ProposeError) {
        let failed = std::mem::take(&mut *self.entries.lock());
        fail(failed.into_values(), error);
    }
}

fn fail<A>(entries: impl Iterator<Item = PendingEntry<A>>, error: &ProposeError) {
    for PendingEntry { callers, slot, .. } in entries {
        for caller in callers {
            caller.reply(Err(error.clone()));
        }
        drop(slot);
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Duration};

    use tokio::sync::Semaphore;

    use super::*;

    fn entry(slots: &Arc<Semaphore>) -> (PendingEntry<u32>, Vec<oneshot::Receiver<Result<u32, ProposeError>>>) {
        entry_with_deadlines(slots, [Instant::now() + Duration::from_hours(1); 2])
    }

    fn entry_with_deadlines(
        slots: &Arc<Semaphore>,
        deadlines: [Instant; 2],
    ) -> (PendingEntry<u32>, Vec<oneshot::Receiver<Result<u32, ProposeError>>>) {
        let (callers, responses) = deadlines.into_iter().map(Caller::new).unzip();
        (PendingEntry { callers, slot: Arc::clone(slots).try_acquire_owned().unwrap(), term: None }, responses)
    }

    #[test]
    fn each_caller_gets_its_own_result_once() {
        let slots = Arc::new(Semaphore::new(3));
        let pending = PendingProposals::new(7, 2);
        let (entry, mut responses) = entry(&slots);
        pending.add(1, entry);
        let earlier =
            [ProposalId { member: 8, ..pending.id(1) }, ProposalId { boot_id: 1, ..pending.id(1) }, pending.id(2)];
        for id in earlier {
            pending.complete(id, vec![0, 0]);
        }
        assert_eq!(slots.available_permits(), 2);
        pending.complete(pending.id(1), vec![10, 11]);
        pending.fail(1, &ProposeError::Unknown);
        assert_eq!(responses[0].try_recv().unwrap(), Ok(10));
        assert_eq!(responses[1].try_recv().unwrap(), Ok(11));
        assert_eq!(slots.available_permits(), 3);
    }

    #[test]
    fn a_dropped_caller_frees_its_slot() {
        let slots = Arc::new(Semaphore::new(1));
        let pending = PendingProposals::new(7, 2);
        let (entry, responses) = entry(&slots);
        pending.add(1, entry);
        drop(responses);
        pending.complete(pending.id(1), vec![10, 11]);
        assert_eq!(slots.available_permits(), 1);
        assert!(pending.entries.lock().is_empty());
    }

    #[test]
    fn sent_entries_are_lost_once_a_later_term_is_applied() {
        let slots = Arc::new(Semaphore::new(3));
        let pending = PendingProposals::new(7, 2);
        let (entries, _responses): (Vec<_>, Vec<_>) = (0..3).map(|_| entry(&slots)).unzip();
        for (sequence, entry) in (1..).zip(entries) {
            pending.add(sequence, entry);
        }
        assert_eq!(pending.send(1, 4), EntryState::Sent(4));
        assert_eq!(pending.send(2, 5), EntryState::Sent(5));
        pending.mark_lost_before(4);
        assert_eq!([1, 2].map(|sequence| pending.entry_state(sequence)), [EntryState::Sent(4), EntryState::Sent(5)]);
        pending.mark_lost_before(5);
        assert_eq!([1, 2].map(|sequence| pending.entry_state(sequence)), [EntryState::Unsent, EntryState::Sent(5)]);
        assert_eq!((pending.send(3, 4), pending.send(1, 5)), (EntryState::Unsent, EntryState::Sent(5)));
        assert!(pending.not_appended(2, 5));
        // A rejection from the leader of an earlier term belongs to an earlier attempt, and is ignored.
        assert!(!pending.not_appended(1, 4));
        assert!(pending.not_appended(1, 5));
        let others = [2, 3, 4].map(|sequence| pending.entry_state(sequence));
        assert_eq!(others, [EntryState::Unsent, EntryState::Unsent, EntryState::Completed]);
    }

    #[test]
    fn an_entry_without_callers_is_not_sent_again() {
        let slots = Arc::new(Semaphore::new(1));
        let pending = PendingProposals::new(7, 2);
        let (entry, responses) = entry(&slots);
        pending.add(1, entry);
        drop(responses);
        assert_eq!(pending.send(1, 4), EntryState::Completed);
        assert_eq!(slots.available_permits(), 1);
    }

    #[test]
    fn expired_callers_are_dropped_from_unsent_entries() {
        let slots = Arc::new(Semaphore::new(1));
        let pending = PendingProposals::new(7, 2);
        let now = Instant::now();
        let soon = now + Duration::from_secs(1);
        let later = now + Duration::from_secs(9);
        let (entry, mut responses) = entry_with_deadlines(&slots, [soon, later]);
        pending.add(1, entry);
        assert_eq!((pending.deadline(1), pending.deadline(2)), (Some(soon), None));
        assert_eq!(pending.drop_expired(1, now), None);
        assert_eq!(pending.send(1, 4), EntryState::Sent(4));
        assert_eq!(pending.drop_expired(1, soon), None, "a leader may have it in the log");
        assert!(pending.not_appended(1, 4));
        assert_eq!(pending.drop_expired(1, soon), Some(vec![1]));
        assert_eq!(responses[0].try_recv().unwrap(), Err(ProposeError::Expired));
        assert_eq!((pending.deadline(1), pending.drop_expired(1, soon)), (Some(later), None));
        pending.complete(pending.id(1), vec![11]);
        assert_eq!(responses[1].try_recv().unwrap(), Ok(11));
    }

    #[test]
    fn entries_added_after_close_fail_immediately() {
        let slots = Arc::new(Semaphore::new(2));
        let pending = PendingProposals::new(7, 2);
        let (early, mut early_responses) = entry(&slots);
        let (late, mut late_responses) = entry(&slots);
        pending.add(1, early);
        pending.close();
        pending.add(2, late);
        assert_eq!(early_responses[0].try_recv().unwrap(), Err(ProposeError::Unknown));
        assert_eq!(late_responses[0].try_recv().unwrap(), Err(ProposeError::Stopped), "it was not sent anywhere");
        assert_eq!((slots.available_permits(), pending.entry_state(2)), (2, EntryState::Completed));
    }

    #[test]
    fn fail_all_fails_every_caller() {
        let slots = Arc::new(Semaphore::new(2));
        let pending = PendingProposals::new(7, 2);
        let (first, mut first_responses) = entry(&slots);
        let (second, mut second_responses) = entry(&slots);
        pending.add(1, first);
        pending.add(2, second);
        pending.fail_all(&ProposeError::Unknown);
        for response in first_responses.iter_mut().chain(&mut second_responses) {
            assert_eq!(response.try_recv().unwrap(), Err(ProposeError::Unknown));
        }
    }
}
