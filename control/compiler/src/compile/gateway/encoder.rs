//! Keeps the encoded routes of a gateway, and assembles its route tables from those bytes.
//!
//! A gateway may have thousands of routes in one table. A change compiles only the resources that it affects, and
//! merges only their hosts again. With VHDS, the other hosts keep their resources. Without it, their bytes are copied
//! into the new table.

use std::{
    cell::RefCell,
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use model::HttpRoute;
use prost::{Message, Name, encoding};
use proto::{
    envoy::config::route::v3::{Route, RouteConfiguration, Vhds, VirtualHost},
    google::protobuf::Any,
};
use resources::{Id, StoredResource, covers, kinds::gateway_api::ListenerSpec, more_specific};

use super::{ExportScope, Gateways, Hosts};
use crate::{
    compile::Dependencies,
    confine::quota::may_fall_back,
    encode::{resource::EncodedResource, routes::VIRTUAL_HOSTS_FIELD, wire},
    mesh::{Attached, ByAge, Changes, OrderedMap, Read, ReadSet, Snapshot, record_read, recording},
    translate::{gateway_api::Precedence, resource_of},
};

/// The number of the field `routes` of a `VirtualHost`.
const ROUTES_FIELD: u32 = 3;

/// One or more routes, encoded as elements of the field `routes` of a `VirtualHost`. Protobuf allows the elements of a
/// repeated field anywhere in a message, so these bytes can be appended to an encoded virtual host.
pub(super) type EncodedRoutes = Arc<[u8]>;

/// The position of a route among the routes of its host. The lowest comes first. With equal ranks, the older resource
/// comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    VirtualService { is_catch_all: bool, scope: ExportScope },
    GatewayApi(Reverse<Precedence>),
}

/// The part of a Gateway or `ListenerSet` that routes are compiled for. It has all the settings that the routes depend
/// on.
#[derive(Debug, PartialEq)]
pub(super) enum Section {
    /// Servers of Istio's Gateway on one port.
    Servers { port: u16, hosts: Vec<String> },
    /// A listener of the Gateway API.
    Listener(Box<ListenerSpec>),
}

/// What one resource adds to a section. Each of the hosts gets all of the routes.
#[derive(Debug)]
struct ResourceRoutes {
    resource: ByAge,
    hosts: model::Hosts,
    routes: Box<[(Rank, EncodedRoutes)]>,
    /// What the routes were compiled from, besides the resource itself.
    reads: ReadSet,
}

/// The routes of all resources for one host.
#[derive(Clone, Debug)]
struct HostRoutes {
    /// The oldest first.
    resources: Vec<Arc<ResourceRoutes>>,
    merged: EncodedRoutes,
}

/// The routes of one section. A clone shares most of its memory.
#[derive(Clone, Debug, Default)]
pub(super) struct SectionRoutes {
    /// The generation of the configuration that they were compiled from, and the resources that were attached then.
    generation: u64,
    attached: Attached,
    resources: OrderedMap<ByAge, Arc<ResourceRoutes>>,
    hosts: OrderedMap<String, HostRoutes>,
    /// The reads of all resources, with reference counts.
    reads: OrderedMap<Read, usize>,
}

/// The number of a port, whether it has TLS, and a host of Ingresses.
type IngressKey = (u16, bool, String);

/// The routes of a host in their order, each with its Ingress. Another name of the host gets only the routes of some
/// Ingresses.
pub(super) type IngressRoutes = Arc<[(Arc<StoredResource>, EncodedRoutes)]>;

/// The routes from which the tables of a gateway were assembled.
#[derive(Debug, Default)]
pub(in crate::compile) struct GatewayRoutes {
    /// By Gateway or `ListenerSet`.
    sections: HashMap<Id, Vec<(Section, SectionRoutes)>>,
    ingress_hosts: HashMap<IngressKey, (IngressRoutes, Dependencies)>,
    /// The VHDS resources by their names.
    virtual_hosts: HashMap<Arc<str>, Arc<EncodedResource>>,
}

impl GatewayRoutes {
    /// The VHDS resources of all tables. There are none if the proxy does not use VHDS.
    pub(in crate::compile) fn virtual_hosts(&self) -> impl Iterator<Item = Arc<EncodedResource>> {
        self.virtual_hosts.values().cloned()
    }
}

/// Encodes one version of the route tables of a gateway.
pub(super) struct Encoder<'a> {
    gateways: Gateways<'a>,
    earlier: Option<&'a GatewayRoutes>,
    used: RefCell<GatewayRoutes>,
}

impl<'a> Encoder<'a> {
    /// Creates an encoder. It reuses `earlier`, the routes from the last version of the same proxy's tables.
    pub(super) fn new(gateways: Gateways<'a>, earlier: Option<&'a GatewayRoutes>) -> Self {
        Self { gateways, earlier, used: RefCell::default() }
    }

    /// Returns the encoded routes that the next version of the tables can reuse.
    pub(super) fn finish(self) -> GatewayRoutes {
        self.used.into_inner()
    }

    /// The routes of a section of `parent`. `compile` is called for an attached resource only if that resource, or
    /// anything that `compile` has read for it, has changed. It returns `None` if the resource does not apply to the
    /// section. Otherwise all its routes have the same hosts, without duplicates.
    pub(super) fn routes_of(
        &self,
        parent: &Id,
        section: Section,
        compile: impl Fn(&StoredResource) -> Option<Vec<(Rank, HttpRoute)>>,
    ) -> SectionRoutes {
        let compiled = self.gateways.compiled;
        let encode_route = |(rank, route)| (rank, self.encode([route]));
        let encode_resource = |resource: ByAge| {
            let ((hosts, routes), reads) = recording(|| {
                let routes = compile(&resource.0).unwrap_or_default();
                let hosts = routes.first().map(|(_, route)| route.hosts.clone()).unwrap_or_default();
                (hosts, routes.into_iter().map(encode_route).collect())
            });
            ResourceRoutes { resource, hosts, routes, reads }
        };
        let earlier =
            self.earlier.and_then(|all| all.sections.get(parent)?.iter().find(|(known, _)| *known == section));
        let mut routes = earlier.map(|(_, routes)| routes.clone()).unwrap_or_default();
        routes.update(compiled.snapshot.attached_index(parent), &compiled.changes, encode_resource);
        routes.reads.keys().for_each(|read| record_read(|| read.clone()));
        self.used.borrow_mut().sections.entry(parent.clone()).or_default().push((section, routes.clone()));
        routes
    }

    /// The routes of all Ingresses with one host. They depend on each other, so `compile` makes them together. It is
    /// called only if something that it has read has changed.
    pub(super) fn routes_of_host(&self, key: IngressKey, compile: impl FnOnce() -> Vec<HttpRoute>) -> IngressRoutes {
        let compiled = self.gateways.compiled;
        let earlier = self.earlier.and_then(|all| all.ingress_hosts.get(&key));
        let current = earlier.filter(|(_, dependencies)| dependencies.is_current(&compiled.changes)).cloned();
        let encode =
            |route: HttpRoute| Some((resource_of(&compiled.snapshot, &route.source)?.clone(), self.encode([route])));
        let (routes, dependencies) =
            current.unwrap_or_else(|| compiled.compile(|| compile().into_iter().filter_map(encode).collect()));
        dependencies.reads.record_read();
        self.used.borrow_mut().ingress_hosts.insert(key, (routes.clone(), dependencies));
        routes
    }

    pub(super) fn encode(&self, routes: impl IntoIterator<Item = HttpRoute>) -> EncodedRoutes {
        self.gateways.pipeline().encode(routes).iter().map(encoded).collect::<Vec<_>>().concat().into()
    }

    /// The RDS resource with the `settings` and these virtual hosts, each followed by its routes.
    pub(super) fn table(
        &self,
        settings: &RouteConfiguration,
        hosts: impl Iterator<Item = (VirtualHost, Vec<EncodedRoutes>)>,
    ) -> Arc<EncodedResource> {
        if self.gateways.proxy.uses_vhds {
            hosts.for_each(|(host, routes)| self.add_virtual_host(&settings.name, host, &routes));
            let mut settings = settings.clone();
            settings.vhds.get_or_insert_with(Vhds::default).config_source = Some(wire::from_ads());
            return EncodedResource::new(&settings.name, &settings, self.gateways.compiled.revision());
        }
        let mut body = wire::any(settings);
        let mut parts = vec![Arc::from(body.value)];
        let mut head = Vec::new();
        for (host, routes) in hosts {
            head.clear();
            let bytes = host.encoded_len() + routes.iter().map(|routes| routes.len()).sum::<usize>();
            begin_field(VIRTUAL_HOSTS_FIELD, bytes, &mut head);
            host.encode_raw(&mut head);
            parts.push(Arc::from(&head[..]));
            parts.extend(routes);
        }
        body.value = parts.concat();
        EncodedResource::of_body(&settings.name, body, self.gateways.compiled.revision())
    }

    /// Makes a virtual host with one domain a VHDS resource of `table`.
    fn add_virtual_host(&self, table: &str, mut host: VirtualHost, routes: &[EncodedRoutes]) {
        host.name = format!("{table}/{}", host.domains.concat());
        let value = [host.encode_to_vec(), routes.concat()].concat();
        let earlier = self.earlier.and_then(|all| all.virtual_hosts.get(&*host.name));
        let resource = earlier.filter(|earlier| earlier.body.value == value).cloned().unwrap_or_else(|| {
            let body = Any { type_url: VirtualHost::type_url(), value };
            EncodedResource::of_body(&host.name, body, self.gateways.compiled.revision())
        });
        self.used.borrow_mut().virtual_hosts.insert(resource.name.clone(), resource);
    }
}

impl SectionRoutes {
    /// A proxy searches only one virtual host. So each of `hosts` also gets the routes of the wildcards among them that
    /// cover it.
    pub(super) fn add_fallbacks(&self, hosts: &mut Hosts, snapshot: &Snapshot) {
        // `*` sorts before all letters.
        let wildcards = self.hosts.iter().take_while(|(host, _)| host.starts_with('*'));
        let mut wildcards: Vec<_> = wildcards.filter(|(host, _)| hosts.contains_key(*host)).collect();
        wildcards.sort_by(|(left, _), (right, _)| more_specific(left, right));
        let is_below = |host: &String, wildcard: &String| host != wildcard && covers(wildcard, host);
        let copies = wildcards.iter().flat_map(|(wildcard, routes)| {
            let count = hosts.keys().filter(|host| is_below(host, wildcard)).count();
            let bytes = |one: &ResourceRoutes| one.routes.iter().map(|(_, encoded)| encoded.len()).sum::<usize>();
            routes.resources.iter().map(move |one| (&*one.resource.0, count * bytes(one)))
        });
        let is_within_quota = may_fall_back(snapshot, &copies.collect::<Vec<_>>());
        for (wildcard, routes) in wildcards {
            let resources: Vec<_> =
                routes.resources.iter().filter(|one| is_within_quota(&one.resource.0)).cloned().collect();
            let fallback =
                if resources.len() == routes.resources.len() { routes.merged.clone() } else { merged(&resources) };
            hosts
                .iter_mut()
                .filter(|(host, _)| is_below(host, wildcard))
                .for_each(|(_, own)| own.push(fallback.clone()));
        }
    }

    /// Advances to the generation of `changes`, in which the resources of `attached` attach to the parent.
    fn update(&mut self, attached: Attached, changes: &Changes, encode: impl Fn(ByAge) -> ResourceRoutes) {
        if !changes.are_tracked_since(self.generation) {
            *self = Self::default();
        }
        let mut changed_hosts = BTreeMap::new();
        for key in self.outdated(&attached, changes) {
            let old = self.resources.get(&key).cloned();
            self.resources.remove(&key);
            let new = attached.get(&key).map(|stored| Arc::new(encode(ByAge(stored.clone()))));
            for (routes, is_added) in old.iter().map(|old| (old, false)).chain(new.iter().map(|new| (new, true))) {
                for read in routes.reads.iter() {
                    self.reads.count(read.clone(), if is_added { 1 } else { -1 });
                }
                for host in &*routes.hosts {
                    let known = || self.hosts.get(host).map(|known| known.resources.clone()).unwrap_or_default();
                    let resources: &mut Vec<_> = changed_hosts.entry(host.clone()).or_insert_with(known);
                    let at = resources.partition_point(|other| other.resource < key);
                    if is_added { resources.insert(at, routes.clone()) } else { drop(resources.remove(at)) }
                }
            }
            // Most routes of a Gateway with many listeners belong to another listener, and need no entry.
            if let Some(new) = new.filter(|new| !new.hosts.is_empty() || new.reads.iter().next().is_some()) {
                self.resources.insert(new.resource.clone(), new);
            }
        }
        for (host, resources) in changed_hosts {
            if resources.is_empty() {
                self.hosts.remove(&host);
            } else {
                self.hosts.insert(host, HostRoutes { merged: merged(&resources), resources });
            }
        }
        self.attached = attached;
        self.generation = changes.generation();
    }

    /// The resources that were added, changed or removed, and the resources that have read something which has changed.
    fn outdated(&self, attached: &Attached, changes: &Changes) -> BTreeSet<ByAge> {
        let differences = attached.differences(&self.attached, Arc::ptr_eq);
        let mut outdated: BTreeSet<_> = differences.into_iter().map(|difference| difference.key).collect();
        let changed_reads: BTreeSet<_> =
            self.reads.keys().filter(|read| changes.last(read) > self.generation).collect();
        if !changed_reads.is_empty() {
            let readers =
                self.resources.values().filter(|one| one.reads.iter().any(|read| changed_reads.contains(read)));
            outdated.extend(readers.map(|one| one.resource.clone()));
        }
        outdated
    }
}

/// The hosts of some sections. A host that several of them have gets the routes of all.
pub(super) fn merged_hosts(sections: &[SectionRoutes]) -> Hosts {
    let mut hosts: Vec<_> = sections.iter().flat_map(|section| section.hosts.iter()).collect();
    hosts.sort_by_key(|(host, _)| *host);
    let routes_of = |same_host: &[(&String, &HostRoutes)]| {
        if let [(_, only)] = same_host {
            return only.merged.clone();
        }
        let mut resources: Vec<_> = same_host.iter().flat_map(|(_, routes)| &routes.resources).cloned().collect();
        resources.sort_by(|left, right| left.resource.cmp(&right.resource));
        merged(&resources)
    };
    let by_host = hosts.chunk_by(|(left, _), (right, _)| left == right);
    by_host.map(|same_host| (same_host[0].0.clone(), vec![routes_of(same_host)])).collect()
}

/// Encodes one route.
pub(super) fn encoded(route: &Route) -> EncodedRoutes {
    let message = wire::any(route).value;
    let mut field = Vec::new();
    begin_field(ROUTES_FIELD, message.len(), &mut field);
    field.extend(message);
    field.into()
}

/// The routes of several resources by their rank. Routes of equal rank keep their order.
fn merged(resources: &[Arc<ResourceRoutes>]) -> EncodedRoutes {
    let mut routes: Vec<_> = resources.iter().flat_map(|resource| &resource.routes).collect();
    routes.sort_by_key(|(rank, _)| *rank);
    routes.into_iter().map(|(_, route)| &**route).collect::<Vec<_>>().concat().into()
}

/// Appends the key and the length of a field whose value is a message of this size.
fn begin_field(field: u32, bytes: usize, to: &mut Vec<u8>) {
    encoding::encode_key(field, encoding::WireType::LengthDelimited, to);
    encoding::encode_varint(bytes as u64, to);
}

#[cfg(test)]
mod tests;
