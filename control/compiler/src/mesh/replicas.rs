//! How the ready replicas of each workload are spread over zones. Zone-aware load balancing needs that of the caller.
//!
//! - Replicas have the same namespace, service account, label `app` and region. A workload cannot choose the first
//!   two, so its labels change nothing for the callers of another service account.
//! - Readers see only rounded percentages. A scaling event that leaves those as they are compiles and sends nothing.

use std::collections::{BTreeMap, BTreeSet};

use resources::{
    StoredResource,
    kinds::{locality::Locality, workload_entry::WorkloadEntry},
};
use types::pod::STATE_LABEL;

use super::{Changes, OrderedMap, Read, record_read, snapshot::ChangedResource};
use crate::proxy::Proxy;

/// Percentages are rounded to a multiple of this.
const PERCENT_STEP: usize = 5;

/// The rounded percentage of a workload's replicas by `REGION/ZONE`. Zones with 0 % are omitted.
pub(crate) type ZonePercents = BTreeMap<String, usize>;

/// The number of ready replicas, by the name of their group and by `REGION/ZONE`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Replicas(OrderedMap<(String, String), usize>);

impl Replicas {
    /// Applies a change of the configuration.
    pub(super) fn update(&mut self, changed: &[ChangedResource], history: &mut Changes) {
        let before = self.clone();
        let mut groups = BTreeSet::new();
        for change in changed {
            for (stored, delta) in [(&change.before, -1), (&change.after, 1)] {
                let Some((group, zone)) = stored.as_deref().and_then(replica) else { continue };
                groups.insert(group.clone());
                self.0.count((group, zone), delta);
            }
        }
        for group in groups.into_iter().filter(|group| self.percents(group) != before.percents(group)) {
            history.change(Read::Replicas(group));
        }
    }

    /// How the replicas of a [group](group_of) are spread.
    pub(crate) fn zones(&self, group: &str) -> ZonePercents {
        record_read(|| Read::Replicas(group.to_owned()));
        self.percents(group)
    }

    fn percents(&self, group: &str) -> ZonePercents {
        let zones = || self.0.from(&(group.to_owned(), String::new())).take_while(|((of, _), _)| of == group);
        let total: usize = zones().map(|(_, count)| count).sum();
        let rounded = |count: usize| (count * 100 / PERCENT_STEP + total / 2) / total * PERCENT_STEP;
        zones().map(|((_, zone), count)| (zone.clone(), rounded(*count))).filter(|(_, percent)| *percent > 0).collect()
    }
}

/// The name of the group of a proxy's replicas. `None` without a zone.
pub(crate) fn group_of(proxy: &Proxy) -> Option<String> {
    let app = proxy.labels.get("app").map_or("", String::as_str);
    group(&proxy.namespace, &proxy.service_account, app, Locality::of_labels(&proxy.labels))
}

/// The group and the zone of a ready workload.
fn replica(stored: &StoredResource) -> Option<(String, String)> {
    let workload = stored.spec::<WorkloadEntry>()?;
    if workload.labels.contains_key(STATE_LABEL) || workload.is_terminating() {
        return None;
    }
    let locality = workload.locality();
    let group = group(&stored.id().namespace, &workload.service_account, workload.label("app"), locality)?;
    Some((group, locality.zone_pattern()))
}

/// Neither a namespace nor a service account can contain a slash, so no label can forge the name of another's group.
fn group(namespace: &str, service_account: &str, app: &str, locality: Locality<'_>) -> Option<String> {
    let Locality([region, ..]) = locality;
    (locality.has_zone() && !service_account.is_empty())
        .then(|| format!("{namespace}/{service_account}/{app}/{region}"))
}
