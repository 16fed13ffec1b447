//! The quota on what tenants write in one namespace. The resources get their share in the order of their age. This
//! module has the limits of routes, and [`usage`] those of all other kinds.
//!
//! - A resource beyond the quota is closed. So its requests do not fall through to a route without its protections.
//! - Closed routes have a second quota of the same size. A resource beyond that is dropped. If it has a protection, the
//!   namespace's other routes for the same hosts are closed in its place.
//! - A resource is measured again only if something has changed that its translation has read.

mod measure;
pub(super) mod regexes;
pub(super) mod usage;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use model::{Reason, Source};
use resources::{Id, Kind, StoredResource, kinds::gateway_api::Route};

use crate::{
    mesh::{
        ByAge, ChangeSet, Mesh, Read, Snapshot,
        namespace_trust::{has_tenant_settings, is_by_tenant},
        quota::{Excess, Measurement, NamespaceQuota, Quota, RouteCost},
        recording,
    },
    translate::{Translator, resource_of, source_of},
};
use measure::RouteLoader;
use regexes::RegexBudget;

/// The quota for the routes of one namespace. Matches are limited because an Envoy may try all matches of a host on one
/// request, while the other requests of its worker wait. Rewrites are limited because each has a cache of up to
/// [`types::Substitution::CACHE_BYTES`].
pub(super) const QUOTA: RouteCost = RouteCost { bytes: 32 << 20, rewrites: 1_024, matches: 10_000, regex_matches: 256 };
/// Beyond this sum, the further resources of a namespace are not even measured. That bounds the work of the control
/// plane.
const MEASURED_BYTES_MAX: usize = 8 * QUOTA.bytes;

impl Mesh {
    /// As [`Self::new`]. This stage knows nothing of xDS, so `load` measures the routes for it.
    pub(crate) fn with_quota(snapshot: Snapshot, earlier: Option<&Self>, load: RouteLoader) -> Self {
        let mut mesh = Self::without_quota(snapshot, earlier);
        let mut quota = earlier.map_or_default(|earlier| earlier.quota.clone());
        let stale = match earlier.and_then(|earlier| mesh.changes.since(earlier.changes.generation())) {
            Some(changed) => quota.affected_by(&changed),
            None => [&mesh]
                .into_iter()
                .chain(earlier)
                .flat_map(|mesh| mesh.snapshot.iter())
                .map(|one| one.id().clone())
                .collect(),
        };
        let mut by_namespace = BTreeMap::<_, Vec<_>>::new();
        for id in &stale {
            let versions = [earlier, Some(&mesh)].map(|mesh| {
                let snapshot = &mesh?.snapshot;
                snapshot.peek(id).filter(|stored| is_measured(snapshot, stored)).cloned().map(ByAge)
            });
            if versions != [None, None] {
                by_namespace.entry(&id.namespace).or_default().push(versions);
            }
        }
        let translator = Translator::new(&mesh);
        by_namespace.retain(|namespace, stale| Arc::make_mut(&mut quota).update(namespace, stale, &translator, load));
        drop(translator);
        for namespace in by_namespace.into_keys() {
            let changes = Arc::make_mut(&mut mesh.changes);
            changes.change(Read::Quota(namespace.clone()));
            let versions = earlier.map(|earlier| &earlier.quota).into_iter().chain([&quota]);
            let excesses =
                versions.filter_map(|quota| quota.namespaces.get(namespace)).flat_map(|one| one.excesses.values());
            excesses.flat_map(|excess| &excess.hosts).for_each(|host| changes.change_hosts(host));
        }
        mesh.quota = quota;
        mesh
    }
}

pub(crate) fn has_routes(stored: &StoredResource) -> bool {
    matches!(stored.id().kind, Kind::VirtualService | Kind::Ingress) || Route::of(stored).is_some()
}

/// Whether a resource counts in the quota of its namespace.
pub(super) fn is_measured(snapshot: &Snapshot, stored: &StoredResource) -> bool {
    has_routes(stored) && has_tenant_settings(snapshot, stored)
        || usage::has_usage(stored) && is_by_tenant(snapshot, stored)
}

/// Why the quota closes the resource that has `source`.
pub(super) fn excess_of(mesh: &Mesh, source: &Source) -> Option<Reason> {
    let id = resource_of(&mesh.snapshot, source)?.id();
    let message = mesh.quota.excess(id)?.message.clone();
    let suggestion = "use less in this namespace, or ask an administrator".to_owned();
    Some(Reason { source: source_of(id).at("spec"), code: "QuotaExceeded", message, suggestion })
}

impl Quota {
    /// The changed resources, and the resources whose measurements have read something that has changed.
    fn affected_by(&self, changed: &ChangeSet) -> BTreeSet<Id> {
        let mut affected = self.readers.readers_of(changed);
        for read in &changed.parts {
            if let Read::Resource(id) | Read::Attached(id) = read {
                affected.insert(id.clone());
            }
        }
        affected
    }

    /// Replaces each stale resource of a namespace by its new version. Returns whether a verdict has changed.
    fn update(
        &mut self,
        namespace: &str,
        stale: &[[Option<ByAge>; 2]],
        translator: &Translator<'_>,
        load: RouteLoader,
    ) -> bool {
        let NamespaceQuota { mut resources, excesses, costly } =
            self.namespaces.get(namespace).cloned().unwrap_or_default();
        for [old, new] in stale {
            if let Some(old) = old {
                self.readers.remove(old.0.id());
                resources.remove(old);
            }
            resources.extend(new.clone().map(|new| (new, None)));
        }
        let mut measured_bytes = 0;
        let earlier = resources.clone();
        let measurements = earlier.iter().map(|(key @ ByAge(stored), known)| {
            if measured_bytes > MEASURED_BYTES_MAX && has_routes(stored) {
                return (stored.id(), Arc::new(measure::unbounded(stored)));
            }
            let measurement = known.clone().unwrap_or_else(|| {
                let (new, reads) = recording(|| {
                    if has_routes(stored) {
                        measure::measure(translator, stored.id(), load)
                    } else {
                        Measurement { usage: Some(usage::usage(translator.mesh, stored)), ..Measurement::default() }
                    }
                });
                let new = Arc::new(new);
                self.readers.insert(stored.id().clone(), (), &reads);
                resources.insert(key.clone(), Some(new.clone()));
                new
            });
            measured_bytes += measurement.served.bytes.min(QUOTA.bytes);
            (stored.id(), measurement)
        });
        let measurements: Vec<_> = measurements.collect();
        let mut regexes = RegexBudget::new(&translator.mesh.snapshot);
        let now = Arc::new(allocate(&measurements, &mut regexes));
        let has_changed = now != excesses || regexes.costly != *costly;
        if resources.len() == 0 {
            self.namespaces.remove(namespace);
        } else {
            self.namespaces.insert(
                namespace.to_owned(),
                NamespaceQuota { resources, excesses: now, costly: Arc::new(regexes.costly) },
            );
        }
        has_changed
    }
}

/// Gives the resources of a namespace their shares, in this order. Returns the resources that get none.
fn allocate<'a>(resources: &'a [(&Id, Arc<Measurement>)], regexes: &mut RegexBudget<'a>) -> BTreeMap<Id, Excess> {
    let (mut served, mut closed) = (Account::default(), Account::default());
    let mut excesses = BTreeMap::new();
    let mut unprotected = BTreeMap::new();
    let mut of_others = usage::Account::default();
    for (id, measurement) in resources {
        if let Some(usage) = &measurement.usage {
            excesses.extend(of_others.charge(usage).err().map(|excess| ((*id).clone(), excess)));
            continue;
        }
        let [if_served, if_closed] = regexes.charge(id, measurement);
        let Err(limit) = served.charge(if_served, &measurement.hosts) else { continue };
        let is_dropped = closed.charge(if_closed, &measurement.hosts).is_err();
        if is_dropped && measurement.protects {
            unprotected.extend(measurement.hosts.iter().map(|host| (host.as_str(), *id)));
        }
        let message = format!("these routes are not served, because their namespace would exceed its quota of {limit}");
        excesses.insert((*id).clone(), Excess { message, is_dropped, hosts: Vec::new() });
    }
    for (id, measurement) in resources.iter().filter(|(_, one)| one.usage.is_none() && !unprotected.is_empty()) {
        let overlapping =
            |host: &String| if host == "*" { unprotected.values().next() } else { unprotected.get(&**host) };
        if let Some(dropped) = measurement.hosts.iter().find_map(overlapping).or(unprotected.get("*")) {
            let message =
                format!("these routes are closed, because {dropped} exceeds the quota, and may protect their requests");
            excesses.entry((*id).clone()).or_insert(Excess { message, is_dropped: false, hosts: Vec::new() });
        }
    }
    excesses
}

/// What the resources of one namespace have used of a quota.
#[derive(Default)]
struct Account<'a> {
    bytes: usize,
    rewrites: usize,
    /// The matches of each host, and the regular expressions in them.
    hosts: HashMap<&'a str, (usize, usize)>,
}

impl<'a> Account<'a> {
    /// Adds the cost, unless it exceeds a limit. The error describes that limit.
    fn charge(&mut self, cost: RouteCost, hosts: &'a [String]) -> Result<(), String> {
        let check = |used: usize, more: usize, max: usize, unit: &str| {
            if used.saturating_add(more) <= max { Ok(()) } else { Err(format!("{max} {unit}")) }
        };
        for host in hosts {
            let (matches, regex_matches) = self.hosts.get(&**host).copied().unwrap_or_default();
            check(
                regex_matches,
                cost.regex_matches,
                QUOTA.regex_matches,
                "regular expressions in matches for one host",
            )?;
            check(matches, cost.matches, QUOTA.matches, "xDS routes for one host")?;
        }
        check(
            self.bytes,
            cost.bytes,
            QUOTA.bytes,
            "bytes of routes and compiled regular expressions, over all hosts and ports",
        )?;
        check(
            self.rewrites,
            cost.rewrites,
            QUOTA.rewrites,
            "rewrites by regular expressions, over all hosts and ports",
        )?;
        self.bytes += cost.bytes;
        self.rewrites += cost.rewrites;
        for host in hosts {
            let (matches, regex_matches) = self.hosts.entry(host).or_default();
            *matches += cost.matches;
            *regex_matches += cost.regex_matches;
        }
        Ok(())
    }
}
