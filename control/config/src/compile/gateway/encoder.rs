//! Compiles and encodes the routes of each resource once, and assembles a gateway's route tables from those bytes.
//!
//! A gateway may have thousands of routes in one table. When one resource changes, the routes of the others are only copied.

use std::{cell::RefCell, cmp::Reverse, collections::HashMap, sync::Arc};

use prost::{Message, encoding};
use proto::envoy::config::route::v3::{Route, RouteConfiguration, VirtualHost};
use resources::{Id, kinds::gateway_api::Precedence};

use super::Gateways;
use crate::{
    compile::{Dependencies, EncodedResource, listener::VIRTUAL_HOSTS_FIELD, rollouts::split_route, wire},
    mesh::Read,
};

/// The number of the field `routes` of a `VirtualHost`.
const ROUTES_FIELD: u32 = 3;

/// An encoded `Route`.
pub(super) type EncodedRoute = Arc<[u8]>;

/// The position of a route among those of other resources for the same host. The lowest comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    VirtualService { is_catch_all: bool },
    GatewayApi(Reverse<Precedence>),
}

/// What the routes of a resource are compiled for.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Parent {
    /// A port of Istio's Gateway `NAMESPACE/NAME`.
    Server { gateway: String, port: u16 },
    /// The listeners of the Gateway API on a port. All of them have the same scheme.
    Listeners { port: u16, has_tls: bool },
}

/// The routes of one resource for one parent.
#[derive(Debug)]
pub(super) struct ResourceRoutes {
    routes: Vec<(Rank, EncodedRoute)>,
    /// All but the resource itself, on which the table depends through its Gateway already.
    dependencies: Dependencies,
}

/// The routes from which the tables of a gateway were assembled.
#[derive(Debug, Default)]
pub(in crate::compile) struct GatewayRoutes(HashMap<(Read, Parent), Arc<ResourceRoutes>>);

/// Encodes one version of the route tables of a gateway.
pub(super) struct Encoder<'a> {
    gateways: Gateways<'a>,
    earlier: Option<&'a GatewayRoutes>,
    used: RefCell<GatewayRoutes>,
}

impl<'a> Encoder<'a> {
    /// `earlier` belongs to the last version of the same proxy's tables.
    pub(super) fn new(gateways: Gateways<'a>, earlier: Option<&'a GatewayRoutes>) -> Self {
        let used = HashMap::with_capacity(earlier.map_or(0, |earlier| earlier.0.len() + 1));
        Self { gateways, earlier, used: RefCell::new(GatewayRoutes(used)) }
    }

    /// What the next version can reuse.
    pub(super) fn finish(self) -> GatewayRoutes {
        self.used.into_inner()
    }

    /// The routes of the resource `id`. `compile` is called only if the resource, or anything else that it reads, has changed.
    pub(super) fn routes_of(
        &self,
        id: &Id,
        parent: Parent,
        compile: impl FnOnce() -> Vec<(Rank, Route)>,
    ) -> Arc<ResourceRoutes> {
        let compiled = self.gateways.compiled;
        let key = (Read::Resource(id.clone()), parent);
        if let Some(routes) = self.used.borrow().0.get(&key) {
            return routes.clone();
        }
        let is_current = |ResourceRoutes { dependencies, .. }: &ResourceRoutes| {
            compiled.changes.last(&key.0) <= dependencies.at && dependencies.is_current(&compiled.changes)
        };
        let earlier = self.earlier.and_then(|earlier| earlier.0.get(&key)).filter(|routes| is_current(routes));
        let routes = if let Some(routes) = earlier {
            routes.dependencies.reads.record_read();
            routes.clone()
        } else {
            let encode = |(rank, mut route)| {
                split_route(&mut route, compiled, &self.gateways.proxy.namespace);
                (rank, encoded(&route))
            };
            let (routes, dependencies) = compiled.compile(|| compile().into_iter().map(encode).collect());
            Arc::new(ResourceRoutes { routes, dependencies })
        };
        self.used.borrow_mut().0.insert(key, routes.clone());
        routes
    }

    /// The RDS resource with the `settings` and these virtual hosts, each followed by its routes.
    pub(super) fn table(
        &self,
        settings: &RouteConfiguration,
        hosts: &[(VirtualHost, Vec<EncodedRoute>)],
    ) -> Arc<EncodedResource> {
        // Protobuf allows the elements of a repeated field anywhere in a message, so encoded ones can be appended.
        let mut body = wire::any(settings);
        let mut one = Vec::new();
        for (host, routes) in hosts {
            one.clear();
            host.encode_raw(&mut one);
            for route in routes {
                append(ROUTES_FIELD, route, &mut one);
            }
            append(VIRTUAL_HOSTS_FIELD, &one, &mut body.value);
        }
        body.value.shrink_to_fit();
        EncodedResource::of_body(&settings.name, body, self.gateways.compiled.revision())
    }
}

impl ResourceRoutes {
    pub(super) fn is_empty(&self) -> bool {
        self.routes.is_empty()
    }
}

/// Encodes a route that belongs to no resource.
pub(super) fn encoded(route: &Route) -> EncodedRoute {
    wire::any(route).value.into()
}

/// The routes of several resources by their rank. Those of equal rank keep their order.
pub(super) fn merged(resources: &[Arc<ResourceRoutes>]) -> Vec<EncodedRoute> {
    let mut routes: Vec<_> = resources.iter().flat_map(|resource| &resource.routes).collect();
    routes.sort_by_key(|(rank, _)| *rank);
    routes.into_iter().map(|(_, route)| route.clone()).collect()
}

fn append(field: u32, message: &[u8], to: &mut Vec<u8>) {
    encoding::encode_key(field, encoding::WireType::LengthDelimited, to);
    encoding::encode_varint(message.len() as u64, to);
    to.extend_from_slice(message);
}
