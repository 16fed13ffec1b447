//! A number of permits that the namespaces of a proxy share, such as those for mirrored requests.
//!
//! - A namespace may take all permits that are free.
//! - When none are free, it takes them from the namespace that holds most, for as long as that one holds more than it
//!   will. The work that has held those permits is shed.

use std::{collections::HashMap, sync::Arc};

use net::{Account, Namespace};
use parking_lot::Mutex;
use slab::Slab;

/// The permits for one resource.
pub(crate) struct Permits {
    /// The label of the resource in metrics and messages.
    resource: &'static str,
    max: u64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    used: u64,
    by_namespace: HashMap<Namespace, u64>,
    holders: Slab<Holder>,
}

struct Holder {
    account: Account,
    namespace: Namespace,
    /// The number of permits held. `None` once the holder's work was shed.
    amount: Option<u64>,
}

/// What one piece of work holds of [`Permits`], until it is dropped.
pub(crate) struct Permit {
    all: Arc<Permits>,
    key: usize,
}

impl Permits {
    pub(crate) fn new(resource: &'static str, max: u64) -> Arc<Self> {
        Arc::new(Self { resource, max, state: Mutex::default() })
    }

    /// This many permits for the work of `account`. `None` if its namespace has no right to them.
    pub(crate) fn acquire(self: &Arc<Self>, account: &Account, amount: u64) -> Option<Permit> {
        let holder = Holder { account: account.clone(), namespace: account.namespace(), amount: Some(0) };
        let permit = Permit { all: self.clone(), key: self.state.lock().holders.insert(holder) };
        permit.grow(amount).then_some(permit)
    }

    /// Sheds the work of larger namespaces until `free` permits are free, for a namespace that wants `more`. Returns
    /// whether it has shed any.
    pub(crate) fn make_room(&self, namespace: &Namespace, more: u64, free: u64) -> bool {
        self.shed_for(&mut self.state.lock(), namespace, more, free)
    }

    fn shed_for(&self, state: &mut State, namespace: &Namespace, more: u64, free: u64) -> bool {
        let own = state.by_namespace.get(namespace).copied().unwrap_or_default();
        let used = state.used;
        while state.used.saturating_add(free) > self.max
            && let Some(key) = state.largest_holder_above(own.saturating_add(more))
        {
            state.set(key, None);
            state.holders[key].account.shed(self.resource);
        }
        state.used < used
    }
}

impl State {
    /// The largest holder of the largest namespace, if that namespace holds more than `amount`.
    fn largest_holder_above(&self, amount: u64) -> Option<usize> {
        let (largest, _) = self.by_namespace.iter().filter(|(_, sum)| **sum > amount).max_by_key(|(_, sum)| **sum)?;
        let holders = self.holders.iter().filter(|(_, holder)| holder.namespace == *largest);
        holders.max_by_key(|(_, holder)| holder.amount).map(|(key, _)| key)
    }

    fn set(&mut self, key: usize, amount: Option<u64>) {
        let holder = &mut self.holders[key];
        let [old, new] = [std::mem::replace(&mut holder.amount, amount), amount].map(Option::unwrap_or_default);
        self.used = self.used - old + new;
        let sum = self.by_namespace.remove(&holder.namespace).unwrap_or_default() - old + new;
        if sum > 0 {
            self.by_namespace.insert(holder.namespace.clone(), sum);
        }
    }
}

impl Permit {
    /// Takes `more` permits. Returns false if the namespace has no right to them, or if the work was shed.
    pub(crate) fn grow(&self, more: u64) -> bool {
        let mut state = self.all.state.lock();
        let Holder { namespace, amount: Some(amount), .. } = &state.holders[self.key] else { return false };
        let amount = *amount;
        let namespace = namespace.clone();
        self.all.shed_for(&mut state, &namespace, more, more);
        let fits = state.used.saturating_add(more) <= self.all.max;
        if fits {
            state.set(self.key, Some(amount + more));
        }
        fits
    }

    /// Gives `less` permits back.
    pub(crate) fn shrink(&self, less: u64) {
        let mut state = self.all.state.lock();
        let amount = state.holders[self.key].amount.map(|amount| amount.saturating_sub(less));
        state.set(self.key, amount);
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut state = self.all.state.lock();
        state.set(self.key, None);
        state.holders.remove(self.key);
    }
}

#[cfg(test)]
mod tests {
    use std::{future::pending, pin::pin};

    use futures_util::FutureExt;
    use net::{ConnectionTable, Task, Usage};

    use super::*;

    #[tokio::test]
    async fn a_namespace_takes_what_is_idle_and_gives_it_back_down_to_an_equal_share() {
        let table = ConnectionTable::with_budget("test", 1, Some(Usage { bytes: 1, requests: 1 }));
        let permits = Permits::new("mirrors", 6);
        let take_all = |namespace: &str| {
            let acquire = || {
                let task = table.begin_background(Some(namespace.into()));
                Some((permits.acquire(task.account(), 1)?, task))
            };
            std::iter::from_fn(acquire).collect::<Vec<_>>()
        };
        let is_shed = |task: &Task| task.account().run(pin!(pending::<()>())).now_or_never().is_some();
        let held = ["shop", "bank", "wiki"].map(take_all);
        assert_eq!(held.each_ref().map(Vec::len), [6, 3, 2]);
        assert_eq!(held.each_ref().map(|all| all.iter().filter(|(_, task)| !is_shed(task)).count()), [2, 2, 2]);
        assert_eq!(table.shed_by_namespace()[&("shop".into(), "mirrors")], 4);
        drop(held);
        assert_eq!(take_all("shop").len(), 6);
    }
}
