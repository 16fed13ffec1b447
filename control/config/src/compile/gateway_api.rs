//! Envoy's routes and weighted clusters for a listener, or for a port of a Service.
//!
//! - A host belongs to the listener with the most specific hostname. The routes of other listeners never get its requests.
//! - The routes of the most specific hostname come first. Among them the match decides, then the route's age, then the
//!   rule's position.

pub(super) mod translate;

use std::{cmp::Reverse, collections::BTreeMap};

use proto::envoy::{
    config::{
        core::v3::RuntimeFractionalPercent,
        route::v3::{Route as WireRoute, route::Action},
    },
    r#type::v3::{FractionalPercent, fractional_percent::DenominatorType},
};
use resources::{
    Id, Kind, covers,
    kinds::gateway_api::{AttachmentPoint, Backend, Precedence, Route, Scheme},
    more_specific,
};
use types::names::{BLACK_HOLE_CLUSTER, DISCOVERY_METADATA, REVOKED_BACKEND_PREFIX, REVOKED_BACKENDS_KEY};

use super::{
    names::outbound_cluster,
    routes::{RouteContext, WeightedClusters, http_routes, options::close},
    wire,
};
use crate::mesh::{
    Host, Port,
    gateway_api::{Listener, Resolver},
};
use translate::{ListenerContext, TranslatedRoute, Translation};

/// No cluster has this name, so proxies close the connections that are meant for it.
const INVALID_BACKEND: &str = "InvalidBackend";

/// Whether `host` belongs to `listener`, and not to a more specific listener of its port.
pub(super) fn owns_host(listener: &Listener<'_>, port: &[Listener<'_>], host: &str) -> bool {
    let covering = port.iter().map(|other| other.spec.hostname()).filter(|hostname| covers(hostname, host));
    covering.min_by(|left, right| more_specific(left, right)) == Some(listener.spec.hostname())
}

impl<'a> Resolver<'a> {
    /// The routes of one resource at a listener, in the order of its rules.
    pub(crate) fn gateway_routes(self, route: Route<'_>, listener: &Listener<'_>) -> Vec<(Precedence, WireRoute)> {
        let scheme = if listener.protocol.has_tls() { Scheme::Https } else { Scheme::Http };
        self.compile(route, ListenerContext { attachment_point: AttachmentPoint::Gateway, scheme, port: listener.port })
    }

    /// Where the connections of a listener go, by SNI. The oldest route of a name wins.
    pub(crate) fn listener_clusters(
        self,
        listener: &Listener<'a>,
        port: &[Listener<'a>],
    ) -> BTreeMap<&'a str, WeightedClusters> {
        let mut hosts = BTreeMap::new();
        for route in self.routes_of_listener(listener.owner, listener.spec) {
            for host in
                route.intersect_hostnames(listener.spec).into_iter().filter(|host| owns_host(listener, port, host))
            {
                hosts.entry(host).or_insert_with(|| self.clusters(route, AttachmentPoint::Gateway));
            }
        }
        hosts.entry(listener.spec.hostname()).or_insert_with(|| vec![(BLACK_HOLE_CLUSTER.to_owned(), 1)]);
        hosts
    }

    /// The routes for the requests of callers in the namespace `caller` to a port. `None` if no route is attached.
    pub(crate) fn service_routes(self, host: &Host, port: &Port, caller: &str) -> Option<Vec<WireRoute>> {
        let routes = self.routes_of_port(host, port, caller, Route::is_l7);
        let listener_context =
            ListenerContext { attachment_point: AttachmentPoint::Sidecar, scheme: Scheme::Http, port: port.number };
        let mut compiled: Vec<_> = routes.iter().flat_map(|route| self.compile(*route, listener_context)).collect();
        compiled.sort_by_key(|(precedence, _)| Reverse(*precedence));
        (!routes.is_empty()).then(|| compiled.into_iter().map(|(_, route)| route).collect())
    }

    /// The weighted clusters for connections to a port. A `TLSRoute` applies if its hostnames cover the host.
    pub(crate) fn service_clusters(self, host: &Host, port: &Port, caller: &str) -> Option<WeightedClusters> {
        let is_match = |route: Route<'_>| {
            let has_host = route.hostnames.is_empty() || route.hostnames.iter().any(|name| covers(name, &host.name));
            matches!(route.id.kind, Kind::TcpRoute | Kind::TlsRoute) && has_host
        };
        self.routes_of_port(host, port, caller, is_match)
            .first()
            .map(|route| self.clusters(*route, AttachmentPoint::Sidecar))
    }

    fn compile(self, route: Route<'_>, listener_context: ListenerContext) -> Vec<(Precedence, WireRoute)> {
        let mut compiled = Vec::new();
        for (index, rule) in route.rules().iter().enumerate() {
            let name = route.rule_name(index, rule);
            for translated in (Translation { resolver: self, route: route.id, rule, name, listener_context }).routes() {
                let routes = self.compile_translated(route.id, &translated, listener_context);
                compiled.extend(routes.into_iter().map(|route| (translated.rank, route)));
            }
        }
        compiled
    }

    fn compile_translated(self, route: &Id, translated: &TranslatedRoute, at: ListenerContext) -> Vec<WireRoute> {
        let context = RouteContext::translated(self, route, at.attachment_point, at.port);
        let mut routes = http_routes(std::slice::from_ref(&translated.http), context);
        for action in routes.iter_mut().filter_map(|route| route.action.as_mut()) {
            // A virtual service never names the default port of a scheme, even where the request's port would stay.
            if let (Action::Redirect(action), Some(redirect)) = (action, &translated.http.redirect) {
                action.port_redirect = redirect.port;
            }
        }
        for matched in routes.iter_mut().filter_map(|route| route.r#match.as_mut()) {
            matched.runtime_fraction = translated.runtime_fraction.map(|numerator| RuntimeFractionalPercent {
                default_value: Some(FractionalPercent { numerator, denominator: DenominatorType::Million.into() }),
                ..Default::default()
            });
        }
        if !translated.revoked_hosts.is_empty() {
            let revoked =
                wire::fields([(REVOKED_BACKENDS_KEY, wire::string_value(&translated.revoked_hosts.join(",")))]);
            for metadata in routes.iter_mut().filter_map(|route| route.metadata.as_mut()) {
                metadata.filter_metadata.insert(DISCOVERY_METADATA.to_owned(), revoked.clone());
            }
        }
        for route in &mut routes {
            match &translated.options {
                Some(options) => options.apply(route),
                None => close(route),
            }
        }
        routes
    }

    fn clusters(self, route: Route<'_>, attachment_point: AttachmentPoint) -> WeightedClusters {
        let cluster = |backend: &Backend<'_>| {
            let Ok(destination) = self.destination(route.id, backend, attachment_point) else {
                let host = self.revoked_host(route.id, backend, attachment_point)?;
                return Some(format!("{REVOKED_BACKEND_PREFIX}{host}"));
            };
            Some(outbound_cluster(destination.port?.number.try_into().ok()?, "", &destination.host))
        };
        let backends = route.rules().into_iter().flat_map(|rule| rule.backends).filter(|backend| backend.weight > 0);
        let clusters: Vec<_> =
            backends.map(|to| (cluster(&to).unwrap_or_else(|| INVALID_BACKEND.to_owned()), to.weight)).collect();
        if clusters.is_empty() { vec![(INVALID_BACKEND.to_owned(), 1)] } else { clusters }
    }
}
