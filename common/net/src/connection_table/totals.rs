//! The counters that all accounts of a table share. They need no lock, because each request reads and changes them.

use std::{
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use tokio::{sync::Notify, time::sleep};

use super::usage::{Resource, Usage};

/// The bit of [`Totals::signals`] that is set while [`Totals::next_work`] waits.
const AWAITS_WORK: usize = 1 << (usize::BITS - 1);

/// The sums over all accounts of a table.
#[derive(Debug, Default)]
pub(super) struct Totals {
    /// The amounts in use. Like `budgets`, this is indexed by [`Resource`].
    used: [AtomicUsize; 2],
    pub(super) budgets: [AtomicUsize; 2],
    pub(super) ticks: AtomicUsize,
    /// By [`Resource`]: the usage up to which the accounts are not ranked again before the next tick. Otherwise each
    /// reservation would sort all connections while none of them can be shed.
    pub(super) ranked_up_to: [AtomicUsize; 3],
    /// The number of connections and tasks that were shed and have not ended yet, and the bit [`AWAITS_WORK`]. They
    /// share a word, because each poll of each task reads both.
    signals: AtomicUsize,
    pub(super) has_worked: Notify,
}

impl Totals {
    pub(super) fn new(Usage { bytes, requests }: Usage) -> Self {
        Self { budgets: [bytes, requests].map(AtomicUsize::new), ..Self::default() }
    }

    #[inline]
    pub(super) fn replace(&self, old: Usage, new: Usage) {
        let [bytes, requests] = &self.used;
        bytes.fetch_add(new.bytes.wrapping_sub(old.bytes), Relaxed);
        if new.requests != old.requests {
            requests.fetch_add(new.requests.wrapping_sub(old.requests), Relaxed);
        }
    }

    #[inline]
    pub(super) fn is_over_budget(&self) -> bool {
        self.used.iter().zip(&self.budgets).any(|(used, budget)| used.load(Relaxed) > budget.load(Relaxed))
    }

    /// Whether all work that was shed has ended.
    #[inline]
    pub(super) fn may_work(&self) -> bool {
        let signals = self.signals.load(Relaxed);
        if signals & AWAITS_WORK != 0 {
            self.signals.fetch_and(!AWAITS_WORK, Relaxed);
            self.has_worked.notify_one();
        }
        signals & !AWAITS_WORK == 0
    }

    pub(super) async fn next_work(&self, pause: Duration) {
        self.signals.fetch_or(AWAITS_WORK, Relaxed);
        sleep(pause).await;
        self.has_worked.notified().await;
    }

    pub(super) fn begin_closing(&self) {
        self.signals.fetch_add(1, Relaxed);
    }

    pub(super) fn end_closing(&self) {
        self.signals.fetch_sub(1, Relaxed);
    }

    /// `resource` is one that a [`Usage`] has.
    pub(super) fn of(&self, resource: Resource) -> usize {
        self.used[resource as usize].load(Relaxed)
    }

    pub(super) fn forget_rankings(&self) {
        for usage in &self.ranked_up_to {
            usage.store(0, Relaxed);
        }
    }
}
