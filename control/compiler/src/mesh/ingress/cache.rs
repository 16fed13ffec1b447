//! Keeps what the Ingresses of one host or one Service have in common, while many of them are validated or described.
//!
//! Each of a thousand Ingresses would otherwise merge the other 999 again.

use std::{collections::BTreeMap, ptr, sync::Arc};

use resources::{Id, Kind, kinds::ingress::IngressBackend};

use super::{Class, IngressHost, Location, ServedIngress};
use crate::mesh::Memo;

/// The results for one snapshot, by the name of their class and by their subject.
#[derive(Default)]
pub(crate) struct IngressCache<'a> {
    hosts: Memo<(&'a str, &'a str), MergedHost<'a>>,
    services: Memo<(&'a str, Id), Vec<BackendUse<'a>>>,
}

/// The locations of a host, by Ingress.
pub(crate) struct MergedHost<'a> {
    pub(crate) host: IngressHost<'a>,
    /// The locations, in the order of their precedence.
    pub(crate) locations: Vec<Location<'a>>,
    /// The indexes of the locations that each Ingress has, or for which it is the canary.
    used: BTreeMap<&'a Id, Vec<usize>>,
    unused: BTreeMap<&'a Id, Vec<Location<'a>>>,
}

/// The oldest Ingress that calls a backend with some protocol.
pub(crate) struct BackendUse<'a> {
    pub(crate) ingress: &'a Id,
    pub(crate) backend: &'a IngressBackend,
    pub(crate) protocol: String,
}

impl<'a> IngressCache<'a> {
    /// The hosts of an Ingress. A version that the snapshot does not have, such as an earlier one, is alone on its
    /// hosts.
    pub(crate) fn hosts_of(&self, class: Class<'a>, ingress: ServedIngress<'a>) -> Vec<Arc<MergedHost<'a>>> {
        let stored = class.snapshot.get(ingress.stored.id());
        let is_stored = stored.is_some_and(|stored| ptr::eq(Arc::as_ptr(stored), ingress.stored));
        let merged = |name| {
            if is_stored {
                self.hosts.get((class.name, name), || MergedHost::new(IngressHost::new(class, name)))
            } else {
                Arc::new(MergedHost::new(IngressHost::of(class, name, [ingress].into_iter())))
            }
        };
        class.hosts([ingress]).into_iter().map(merged).collect()
    }

    /// The distinct ways in which the Ingresses of a class call a Service.
    pub(crate) fn uses_of(&self, class: Class<'a>, namespace: &str, service: &str) -> Arc<Vec<BackendUse<'a>>> {
        let id = Id::new(Kind::Service, namespace, service);
        self.services.get((class.name, id.clone()), || {
            let mut uses = Vec::<BackendUse<'a>>::new();
            for ingress in class.snapshot.attached(&id).into_iter().filter_map(|stored| class.serve(stored)) {
                let protocol = ingress.backend_protocol();
                for (_, backend) in ingress.spec.backends() {
                    let is_known = || uses.iter().any(|known| known.backend == backend && known.protocol == protocol);
                    if backend.service.as_ref().is_some_and(|own| own.name == service) && !is_known() {
                        uses.push(BackendUse { ingress: ingress.stored.id(), backend, protocol: protocol.clone() });
                    }
                }
            }
            uses
        })
    }
}

impl<'a> MergedHost<'a> {
    fn new(host: IngressHost<'a>) -> Self {
        // The shared settings are computed now, so that their reads count for every caller.
        host.shared(host.decider);
        let (locations, without_effect) = host.locations();
        let mut used = BTreeMap::<_, Vec<_>>::new();
        for (index, main) in locations.iter().enumerate() {
            for location in [main].into_iter().chain(main.canary.as_deref()) {
                used.entry(location.ingress.stored.id()).or_default().push(index);
            }
        }
        let mut unused = BTreeMap::<_, Vec<_>>::new();
        for location in without_effect {
            unused.entry(location.ingress.stored.id()).or_default().push(location);
        }
        Self { host, locations, used, unused }
    }

    /// The locations that an Ingress has, or for which it is the canary.
    pub(crate) fn locations_of(&self, ingress: &Id) -> impl Iterator<Item = &Location<'a>> {
        self.used.get(ingress).into_iter().flatten().map(|index| &self.locations[*index])
    }

    /// The locations of an Ingress that have no effect. Each comes with the location that has its path, if there is
    /// one.
    pub(crate) fn unused_of(&self, ingress: &Id) -> impl Iterator<Item = (&Location<'a>, Option<&Location<'a>>)> {
        self.unused.get(ingress).into_iter().flatten().map(|unused| {
            let same = self.locations.binary_search_by_key(&unused.rank(), Location::rank);
            (unused, same.ok().map(|index| &self.locations[index]))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        mesh::{Read, parents::host_key, recording},
        testing::mesh,
    };

    #[test]
    fn a_host_is_merged_once_and_each_of_its_ingresses_depends_on_it() {
        let ingress = |name| {
            let path =
                format!("{{path: /{name}, pathType: Exact, backend: {{service: {{name: a, port: {{number: 80}}}}}}}}");
            let spec = format!("{{ingressClassName: meshstore, rules: [{{host: a.test, http: {{paths: [{path}]}}}}]}}");
            format!(
                "---\n{{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {{name: {name}}}, spec: {spec}}}\n"
            )
        };
        let snapshot = mesh(&["a", "b"].map(ingress).concat());
        let class = Class::named(&snapshot, "meshstore").unwrap();
        let cache = IngressCache::default();
        let merged: Vec<_> = class.ingresses().map(|one| recording(|| cache.hosts_of(class, one).remove(0))).collect();
        assert!(Arc::ptr_eq(&merged[0].0, &merged[1].0));
        assert!(merged[1].1.contains(&Read::Attached(host_key(Kind::Ingress, "a.test"))));
    }
}
