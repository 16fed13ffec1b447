//! The outbound listeners of a sidecar: those of its command line, and those of its `Sidecar` resource.

use std::net::{Ipv4Addr, SocketAddr};

use model::{Backend, ChainAction, Destination, FilterChain, Listener, ListenerRole, Source};
use resources::kinds::sidecar::EgressListener;
use types::names::HTTP_PROXY_ROUTES;

use super::{Router, connections::ConnectionMatch};
use crate::{
    mesh::{Host, Mesh, namespace_trust::is_from_untrusted_namespace, sidecars::sidecar_of},
    proxy::Proxy,
    translate::source_of,
};

/// The outbound listeners of a sidecar. A port of its command line is never replaced.
pub(in crate::compile) fn listeners(mesh: &Mesh, proxy: &Proxy) -> Vec<Listener> {
    let router = Router::new(mesh, proxy);
    let http =
        proxy.http_proxy_port.map(|port| (Source::default(), (Ipv4Addr::LOCALHOST, port).into(), route_requests()));
    let tcp = proxy.tcp_outbound.iter().map(|outbound| {
        let host = mesh.snapshot.domain.fqdn(&outbound.host, &proxy.namespace);
        (Source::default(), (outbound.bind, outbound.port).into(), router.forward(&host, outbound.service_port))
    });
    let mut all: Vec<_> = http.into_iter().chain(tcp).collect();
    if let Some((id, sidecar)) = sidecar_of(&mesh.snapshot, &proxy.namespace, &proxy.labels) {
        all.extend(sidecar.egress.iter().enumerate().filter_map(|(index, egress)| {
            let (address, action) = router.egress_listener(egress)?;
            Some((source_of(id).at(format_args!("spec.egress[{index}]")), address, action))
        }));
    }
    let listener = |(source, address, action): (Source, _, _)| {
        Listener::new(source.clone(), address, ListenerRole::Outbound, vec![FilterChain::new(source, action)])
    };
    all.into_iter().map(listener).collect()
}

fn route_requests() -> ChainAction {
    ChainAction::Route(HTTP_PROXY_ROUTES.to_owned())
}

impl Router<'_> {
    fn egress_listener(&self, egress: &EgressListener) -> Option<(SocketAddr, ChainAction)> {
        let address = egress.bind_address().filter(|address| !self.proxy.uses_port(address.port()))?;
        if egress.is_http() {
            return Some((address, route_requests()));
        }
        // A TCP connection does not name its host, so the listener forwards to the first host that has this port.
        let registry = &self.mesh.registry;
        let client_namespace = &self.proxy.namespace;
        let names = egress.hosts.iter().filter_map(|entry| Some(entry.split_once('/')?.1));
        let hosts: Vec<_> = if names.clone().any(|name| name.starts_with('*')) {
            // A wildcard skips the hosts of federated clusters and of untrusted namespaces. Their authors could choose
            // a name that sorts first, and so take the connections.
            let is_untrusted = |host: &Host| {
                host.is_imported()
                    || !host.is_service()
                        && is_from_untrusted_namespace(&self.mesh.snapshot, &host.stored, client_namespace)
            };
            registry.visible_to(client_namespace).filter(|host| !is_untrusted(host)).collect()
        } else {
            names.filter_map(|name| registry.find(name, client_namespace)).collect()
        };
        let mut imported =
            hosts.into_iter().filter(|host| egress.imports(host.namespace(), &host.name, client_namespace));
        let host = imported.find(|host| host.ports.iter().any(|port| port.number == address.port()))?;
        Some((address, self.forward(&host.name, address.port())))
    }

    /// Forwards connections to a port of the host `name`.
    fn forward(&self, name: &str, port: u16) -> ChainAction {
        let host = self.mesh.registry.resolve(name, &self.proxy.namespace);
        let (name, addresses) = host.map_or((name, Vec::new()), |host| (&host.name, host.addresses()));
        let routes = self.service(name, port).map(|service| self.connection_routes(&service, name, &addresses, port));
        let route = routes.into_iter().flatten().find(|route| route.matcher == ConnectionMatch::Any);
        let attached = host.and_then(|host| {
            let port = host.ports.iter().find(|known| known.number == port)?;
            self.attached_backends(host, port)
        });
        let backends = attached.or(route.map(|route| route.backends));
        let backends =
            backends.unwrap_or_else(|| vec![Backend::new(Destination::new(Source::default(), name, port), 1)]);
        ChainAction::Forward { hosts: [name.to_owned()].into(), backends }
    }
}
