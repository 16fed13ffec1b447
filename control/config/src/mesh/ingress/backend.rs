//! Resolves the backends of Ingresses, and applies the annotations that configure the connections to a backend.
//!
//! As in ingress-nginx, those settings belong to a port of a Service, and the oldest Ingress that has one decides. They change the
//! port's ordinary cluster, but only in the gateways of the class. So rollouts and failover work as for any route.

use std::time::Duration;

use resources::{
    GoDuration, Id, Protocol, StoredResource, StringMatch,
    kinds::{
        destination_rule::{ClientTlsMode, ClientTlsSettings, LoadBalancerSettings, SimpleLb},
        gateway_api::{AttachmentPoint, Backend, ConditionError},
        ingress::{CLASS_LABEL, IngressBackend, IngressService, PathType},
        virtual_service::{Destination, HttpMatchRequest, HttpRoute, HttpRouteDestination, VirtualService},
    },
};

use super::{Class, Dialect, Finding, ServedIngress, annotations::hash_key};
use crate::mesh::{
    Host, Port, Snapshot,
    destination_rules::{Caller, Policy},
    gateway_api::{Resolver, backend_tls},
};

/// The default of `proxy-connect-timeout`.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

impl Resolver<'_> {
    /// The host and the port of a backend of `ingress`.
    pub(crate) fn ingress_destination(
        self,
        ingress: &Id,
        backend: &IngressBackend,
    ) -> Result<Destination, ConditionError> {
        let IngressService { name, port } = backend
            .service
            .as_ref()
            .ok_or_else(|| ConditionError::new("InvalidKind", "only a Service can be a backend"))?;
        let by_name = || {
            let host = self.registry.find(&self.snapshot.domain.fqdn(name, &ingress.namespace), &ingress.namespace)?;
            host.ports.iter().find(|known| known.name == port.name).map(|known| known.number.into())
        };
        self.destination(
            ingress,
            &Backend::of_service(&ingress.namespace, name, port.number.or_else(by_name)),
            AttachmentPoint::Gateway,
        )
    }

    /// The paths and backends of an Ingress as it declares them, for descriptions of the mesh. `None` if it is not served.
    pub(crate) fn describe_ingress(self, stored: &StoredResource) -> Option<VirtualService> {
        let class = Class::of_ingress(self.snapshot, stored)?;
        let ingress = class.serve(stored)?;
        let route = |uri, backend| {
            let destination = self.ingress_destination(stored.id(), backend).ok();
            let route = vec![HttpRouteDestination { destination, ..Default::default() }];
            HttpRoute { r#match: vec![HttpMatchRequest { uri, ..Default::default() }], route, ..HttpRoute::default() }
        };
        let of_paths = ingress.spec.paths().map(|(.., path)| {
            let mut uri = StringMatch::default();
            *if path.path_type == PathType::Exact { &mut uri.exact } else { &mut uri.prefix } =
                Some(path.text().to_owned());
            route(Some(uri), &path.backend)
        });
        Some(VirtualService {
            hosts: class.hosts([ingress]).into_iter().map(str::to_owned).collect(),
            http: of_paths.chain(ingress.spec.default_backend.iter().map(|backend| route(None, backend))).collect(),
            ..VirtualService::default()
        })
    }
}

/// Fills in what the annotations of the caller's class say about a port. A `DestinationRule` or `BackendTLSPolicy` takes precedence.
pub(crate) fn apply_backend_settings(
    snapshot: &Snapshot,
    caller: &Caller,
    host: &Host,
    port: &mut Port,
    policy: &mut Policy,
) {
    let class = caller.labels.get(CLASS_LABEL).and_then(|name| Class::named(snapshot, name));
    let Some(class) = class.filter(|class| class.dialect == Dialect::Nginx) else { return };
    let is_port = |service: &IngressService| {
        service.name == host.stored.id().name
            && service.port.number.map_or(service.port.name == port.name, |number| number == u32::from(port.number))
    };
    let ingresses = snapshot.attached_to_host(host).into_iter().filter_map(|stored| class.serve(stored));
    let users =
        ingresses.filter(|one| one.spec.backends().any(|(_, backend)| backend.service.as_ref().is_some_and(is_port)));
    let all: Vec<_> = users.map(|ingress| ingress.annotations).collect();
    let first = |name| all.iter().find_map(|annotations| annotations.text(name));

    let connect_timeout = all.iter().map(|one| one.seconds("proxy-connect-timeout").unwrap_or(CONNECT_TIMEOUT)).max();
    let tcp = policy.pool.tcp.get_or_insert_default();
    tcp.connect_timeout = tcp.connect_timeout.or(connect_timeout.map(GoDuration));
    if policy.load_balancer == LoadBalancerSettings::default() {
        policy.load_balancer.consistent_hash = first("upstream-hash-by").and_then(hash_key);
        policy.load_balancer.simple =
            if first("load-balance") == Some("ewma") { SimpleLb::LeastRequest } else { SimpleLb::RoundRobin };
    }
    // With passthrough, the client's own TLS reaches the backend. Argo CD's documentation sets both annotations.
    let passes_through = all.iter().any(|one| one.flag("ssl-passthrough", false));
    let Some(protocol) = first("backend-protocol").filter(|_| !passes_through).map(str::to_ascii_uppercase) else {
        return;
    };
    port.protocol = if protocol.starts_with("GRPC") { Protocol::Http2 } else { Protocol::Http };
    if protocol.ends_with('S') && backend_tls(snapshot, host, port).is_none() {
        let sni = first("proxy-ssl-name").unwrap_or_default().to_owned();
        let unverified =
            ClientTlsSettings { mode: ClientTlsMode::Simple, insecure_skip_verify: true, sni, ..Default::default() };
        policy.tls.get_or_insert(Box::new(unverified));
    }
}

/// The backends to which another Ingress speaks another protocol. A port has one cluster, so one of the two fails.
pub(crate) fn protocol_conflicts(resolver: Resolver<'_>, class: Class<'_>, ingress: ServedIngress<'_>) -> Vec<Finding> {
    let protocol = |ServedIngress { annotations, .. }: ServedIngress<'_>| {
        let declared = annotations.text("backend-protocol").unwrap_or("HTTP").to_ascii_uppercase();
        if annotations.flag("ssl-passthrough", false) { "TLS passthrough".to_owned() } else { declared }
    };
    let own = protocol(ingress);
    let conflict = |(field, backend): (String, &IngressBackend)| {
        let service =
            Id::new(resources::Kind::Service, &ingress.stored.id().namespace, &backend.service.as_ref()?.name);
        let resolve = |backend: &IngressBackend| resolver.ingress_destination(ingress.stored.id(), backend).ok();
        let is_same = |other: &IngressBackend| {
            other == backend || resolve(other).is_some_and(|found| Some(found) == resolve(backend))
        };
        let mut others = class.snapshot.attached(&service).into_iter().filter_map(|stored| class.serve(stored));
        let other =
            others.find(|other| protocol(*other) != own && other.spec.backends().any(|(_, one)| is_same(one)))?;
        let message =
            format!("{} uses this port with {}, but a port has only one protocol", other.stored.id(), protocol(other));
        Some(Finding::warning(field, message, "give the Service a second port with the same targetPort"))
    };
    ingress.spec.backends().filter_map(conflict).collect()
}
