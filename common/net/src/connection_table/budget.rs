//! One budget of memory and requests for all work of a table, and load shedding when that work exceeds it.
//!
//! - Each namespace may use what the others leave. Above the budget, the largest namespaces get equal shares of what
//!   the smaller ones leave, and only they are refused and shed.
//! - Connections without a routed request, and requests that have no route yet, together count as one more namespace.
//! - Within a namespace, `shedding` chooses what ends, as if the share were the whole budget.
//! - Shedding a namespace ends its streams, and leaves their HTTP/2 connection open.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::{Arc, Weak, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio::time::Instant;

use super::{
    ClientKey, ConnectionTable, Table,
    account::{Account, Ledger, Namespace, Task},
    shedding::{self, Candidate, Level},
    usage::{Resource, Usage},
};

/// A client is heavy if it holds more than the budget divided by this.
const HEAVY_DIVISOR: usize = 64;
/// The resources that a [`Usage`] has.
const RESERVED: [Resource; 2] = [Resource::Memory, Resource::Requests];

/// The state of one resource of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Load {
    /// What all accounts hold now.
    pub used: usize,
    /// What they may hold.
    pub budget: usize,
    /// The connections and requests that were closed or refused for this resource, since the table was created.
    pub shed: u64,
}

/// Where a namespace stood at the last ranking, if it held more than its share.
#[derive(Clone, Copy, Debug)]
pub(super) struct Excess {
    share: usize,
    /// What all other namespaces held. The rest of the current total counts as this namespace's.
    of_others: usize,
}

/// What one namespace holds of one resource.
#[derive(Default)]
struct Group {
    used: usize,
    /// The key of each is its index in `victims`.
    candidates: Vec<Candidate>,
    victims: Vec<Victim>,
}

struct Victim {
    ledger: Arc<Ledger>,
    /// The key of the connection to close. `None` if it is enough to end the namespace's tasks.
    connection: Option<usize>,
}

impl ConnectionTable {
    /// The current state of one resource.
    pub fn load(&self, resource: Resource) -> Load {
        let table = self.table.lock();
        let used = if resource == Resource::Connections { table.open.len() } else { self.totals.of(resource) };
        Load { used, budget: self.budget_of(resource), shed: table.shed[resource as usize] }
    }

    /// How often the work of each namespace was refused or shed, by the namespace and the label of the resource.
    pub fn shed_by_namespace(&self) -> BTreeMap<(Arc<str>, &'static str), u64> {
        self.table.lock().shed_by_namespace.clone()
    }

    /// Advances the clock by which a [`Transfer`](super::Transfer) stalls. The owner of a table with a budget calls
    /// this once a second.
    pub fn tick(&self) {
        self.totals.ticks.fetch_add(1, Relaxed);
        self.totals.forget_rankings();
    }

    /// Replaces the budget, and sheds what exceeds the new one.
    pub fn set_budget(&self, budget: Usage) {
        for resource in RESERVED {
            self.totals.budgets[resource as usize].store(budget.of(resource), Relaxed);
        }
        self.totals.forget_rankings();
        self.shed_excess();
    }

    /// Waits for `pause`, and then until a task of any account has run since this call began.
    pub async fn next_work(&self, pause: Duration) {
        self.totals.next_work(pause).await;
    }

    /// Makes [`Self::next_work`] return, for work that has no account.
    pub fn announce_work(&self) {
        self.totals.has_worked.notify_one();
    }

    /// An account for work of `namespace` that no client waits for. Such work is shed first.
    pub fn begin_background(self: &Arc<Self>, namespace: Namespace) -> Task {
        let task = Account::open(self, None).begin_task(namespace);
        self.table.lock().keep_unconnected(task.account());
        task
    }

    fn budget_of(&self, resource: Resource) -> usize {
        match resource {
            Resource::Connections => self.max,
            _ => self.totals.budgets[resource as usize].load(Relaxed),
        }
    }

    /// Sheds work for a new connection. Returns whether there is memory for it.
    pub(super) fn make_room_for_connection(&self, table: &mut Table, client: &ClientKey) -> bool {
        let connections = table.open.len() + 1;
        self.shed(table, Resource::Connections, connections);
        self.shed(table, Resource::Memory, self.totals.of(Resource::Memory));
        let level = if table.heavy.contains(client) { Level::RefuseHeavyConnections } else { Level::RefuseConnections };
        self.is_within(table, Resource::Memory, &None, |share| level.of(share))
    }

    /// Whether the connection of `ledger` may begin a request for `namespace`.
    #[cold]
    pub(super) fn admits_over_budget(&self, ledger: &Ledger, namespace: &Namespace) -> bool {
        let is_well_behaved = ledger.candidate().is_well_behaved(self.budget_of(Resource::Memory));
        self.shed_excess();
        let mut table = self.table.lock();
        let is_heavy = ledger.client.as_ref().is_some_and(|client| table.heavy.contains(client));
        let limit = |share| match (is_well_behaved, is_heavy) {
            (true, _) => Level::RefuseAll.of(share),
            (false, false) => Level::RefuseRequests.of(share),
            (false, true) => share,
        };
        let exceeded = RESERVED.into_iter().find(|resource| !self.is_within(&table, *resource, namespace, limit));
        exceeded.inspect(|resource| table.count_shed(*resource, namespace, ledger.client.as_ref())).is_none()
    }

    /// Whether a namespace holds at most the `limit` of its share.
    fn is_within(
        &self,
        table: &Table,
        resource: Resource,
        namespace: &Namespace,
        limit: impl Fn(usize) -> usize,
    ) -> bool {
        let used = self.totals.of(resource);
        let is_within = |excess: &Excess| used.saturating_sub(excess.of_others) <= limit(excess.share);
        used <= self.budget_of(resource) || table.excesses[resource as usize].get(namespace).is_none_or(is_within)
    }

    /// Sheds what exceeds the budget. It locks the table only if that is needed.
    #[cold]
    pub(super) fn shed_excess(&self) {
        for resource in RESERVED {
            if self.needs_ranking(resource, self.totals.of(resource)) {
                let mut table = self.table.lock();
                // Another worker may have shed work meanwhile.
                self.shed(&mut table, resource, self.totals.of(resource));
            }
        }
    }

    fn needs_ranking(&self, resource: Resource, used: usize) -> bool {
        used > self.budget_of(resource).max(self.totals.ranked_up_to[resource as usize].load(Relaxed))
    }

    /// Sheds work of the namespaces above their share, if `used` exceeds the budget.
    fn shed(&self, table: &mut Table, resource: Resource, mut used: usize) {
        if !self.needs_ranking(resource, used) {
            return;
        }
        let budget = self.budget_of(resource);
        let mut groups = table.groups(resource, used);
        let share = shedding::share(groups.values().map(|group| group.used).collect(), budget);
        groups.retain(|_, group| group.used > share);
        for (namespace, group) in &mut groups {
            let (keys, left) = shedding::choose(&group.candidates, resource, group.used, share);
            for Victim { ledger, connection } in keys.into_iter().map(|key| &group.victims[key]) {
                table.count_shed(resource, namespace, ledger.client.as_ref());
                match *connection {
                    // The connection may have been closed for another namespace already.
                    Some(key) if table.open.contains(key) => self.evict(table, key),
                    Some(_) => {}
                    None => ledger.shed_tasks(|_, of_task| of_task == namespace),
                }
            }
            used = used.saturating_sub(group.used - left);
            group.used = left;
        }
        let excess =
            |(namespace, group): (_, Group)| (namespace, Excess { share, of_others: used.saturating_sub(group.used) });
        table.excesses[resource as usize] = groups.into_iter().map(excess).collect();
        table.heavy = table.heavy_clients(RESERVED.map(|resource| self.budget_of(resource)));
        self.totals.ranked_up_to[resource as usize].store(used + budget.div_ceil(32), Relaxed);
    }
}

impl Table {
    /// Keeps the account in view for as long as any reservation refers to it.
    pub(super) fn keep_unconnected(&mut self, account: &Account) {
        if self.unconnected.len() == self.unconnected.capacity() {
            self.unconnected.retain(|ledger| ledger.strong_count() > 0);
            self.unconnected.reserve(self.unconnected.len());
        }
        self.unconnected.extend(account.ledger().map(Arc::downgrade));
    }

    pub(super) fn key_of(&self, ledger: &Arc<Ledger>) -> Option<usize> {
        let is_same = |account: &Account| account.ledger().is_some_and(|other| Arc::ptr_eq(other, ledger));
        self.open.iter().find(|(_, connection)| is_same(&connection.account)).map(|(key, _)| key)
    }

    /// `budgets` are those of [`RESERVED`].
    fn heavy_clients(&self, budgets: [usize; 2]) -> HashSet<ClientKey> {
        let mut by_client = HashMap::<_, Usage>::new();
        for (_, connection) in &self.open {
            let usage = connection.account.ledger().map(|ledger| ledger.candidate().usage);
            by_client.entry(&connection.client).or_default().replace(Usage::default(), usage.unwrap_or_default());
        }
        let is_heavy = |sum: Usage, resource: Resource| sum.of(resource) > budgets[resource as usize] / HEAVY_DIVISOR;
        by_client.retain(|_, sum| RESERVED.into_iter().any(|resource| is_heavy(*sum, resource)));
        by_client.into_keys().cloned().collect()
    }

    /// What each namespace holds of `used`.
    fn groups(&self, resource: Resource, used: usize) -> BTreeMap<Namespace, Group> {
        let mut groups = BTreeMap::<_, Group>::new();
        let now = Instant::now();
        for (key, connection) in &self.open {
            let Some(ledger) = connection.account.ledger().filter(|_| !connection.is_exempt) else { continue };
            let whole = Candidate {
                has_identity: connection.has_identity,
                is_heavy: self.heavy.contains(&connection.client),
                age: now.duration_since(connection.activity.epoch),
                idle: now.duration_since(connection.activity.idle_since().unwrap_or(now)),
                ..ledger.candidate()
            };
            if resource == Resource::Connections {
                groups.entry(None).or_default().add(whole, ledger, Some(key));
                continue;
            }
            for (index, holding) in ledger.holdings(true).into_iter().enumerate() {
                let group = groups.entry(holding.namespace).or_default();
                group.used += holding.usage.of(resource);
                group.add(whole.narrowed_to(holding.usage), ledger, (index == 0).then_some(key));
            }
        }
        for ledger in self.unconnected.iter().filter_map(Weak::upgrade).filter(|_| resource != Resource::Connections) {
            for holding in ledger.holdings(false) {
                let group = groups.entry(holding.namespace).or_default();
                group.used += holding.usage.of(resource);
                if holding.has_tasks {
                    group.add(Candidate::unconnected(holding.usage), &ledger, None);
                }
            }
        }
        let routed: usize =
            groups.iter().filter(|(namespace, _)| namespace.is_some()).map(|(_, group)| group.used).sum();
        groups.entry(None).or_default().used = used.saturating_sub(routed);
        groups
    }
}

impl Group {
    fn add(&mut self, candidate: Candidate, ledger: &Arc<Ledger>, connection: Option<usize>) {
        self.candidates.push(Candidate { key: self.victims.len(), ..candidate });
        self.victims.push(Victim { ledger: ledger.clone(), connection });
    }
}

#[cfg(test)]
mod tests;
