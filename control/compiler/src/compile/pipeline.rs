//! The stages that a route passes on its way to one proxy.
//!
//! 1. A front end translates a resource to the model.
//! 2. [`Pipeline::attach`] keeps the matches that apply at the proxy, and adds the policies of `RouteSettings`.
//! 3. The caller orders the routes, and assigns them to virtual hosts.
//! 4. [`Pipeline::encode`] closes what the proxy cannot enforce, applies rollouts, confines the routes, and calls the
//!    back end.

use model::{Action, Backend, Cause, Destination, Hosts, HttpMatch, HttpRoute, Placement, Routes, TcpRoute};
use proto::envoy::config::route::v3::Route;
use types::names::ClusterName;

use crate::{
    attach::{rollouts, route_settings},
    confine::Confinement,
    encode::{
        names::cluster_of,
        routes::{self, RouteDefaults, WeightedClusters},
    },
    mesh::{
        Mesh, Read, gateway_api::Resolver, record_read, scripts::AppliedScript, virtual_services::BoundVirtualService,
    },
    proxy::{NodeType, Proxy},
    translate::{istio, source_of},
};

/// Compiles routes for one proxy. In its methods, `gateway` and `port` are the fields of a [`Placement`].
#[derive(Clone, Copy)]
pub(super) struct Pipeline<'a> {
    pub(super) mesh: &'a Mesh,
    pub(super) proxy: &'a Proxy,
}

impl<'a> Pipeline<'a> {
    /// The attached HTTP routes of a virtual service, up to the first catch-all. Later routes would only give the proxy
    /// more clusters.
    pub(super) fn http_routes(
        self,
        service: &BoundVirtualService<'a>,
        hosts: Hosts,
        gateway: &str,
        port: u16,
    ) -> Vec<HttpRoute> {
        let mut translated = Routes::default();
        self.istio(service, hosts, port).add_http(&mut translated);
        let mut routes = self.attach(translated.http, gateway, port);
        let mut all = routes.iter().enumerate();
        let catch_all = all.find_map(|(at, route)| Some((at, route.matches.iter().position(HttpMatch::is_catch_all)?)));
        if let Some((route, matched)) = catch_all {
            routes.truncate(route + 1);
            routes[route].matches.truncate(matched + 1);
        }
        routes
    }

    /// The TLS routes, and then the TCP routes, that a virtual service has for the proxy.
    pub(super) fn tcp_routes(
        self,
        service: &BoundVirtualService<'a>,
        hosts: Hosts,
        gateway: &str,
        port: u16,
    ) -> Vec<TcpRoute> {
        let mut translated = Routes::default();
        self.istio(service, hosts, port).add_tcp(&mut translated);
        translated.tcp.into_iter().filter_map(|route| route.placed(self.placement(gateway, port))).collect()
    }

    pub(super) fn attach(self, routes: Vec<HttpRoute>, gateway: &str, port: u16) -> Vec<HttpRoute> {
        let at = self.placement(gateway, port);
        route_settings::apply(routes, Resolver::of(self.mesh), at).filter_map(|route| route.placed(at)).collect()
    }

    pub(super) fn encode(self, routes: impl IntoIterator<Item = HttpRoute>) -> Vec<Route> {
        let mesh_config = &self.mesh.snapshot.mesh_config;
        let defaults = RouteDefaults {
            retry: istio::default_retry(mesh_config),
            appends_forwarded_host: mesh_config.proxy_headers().x_forwarded_host.is_some_and(|header| header.enabled),
        };
        let encode = |mut route: HttpRoute| {
            route.close_unsupported(self.proxy.client);
            // A sidecar also gets the routes of hosts that its workload never calls.
            if self.proxy.node_type == NodeType::Gateway
                && route.closures().any(|closed| closed.cause == Cause::Unsupported)
                && let Some(resource) = &route.source.resource
            {
                record_read(|| Read::Unenforced(resource.to_string()));
            }
            if let Action::Forward(backends) = &mut route.action {
                rollouts::apply(backends, self.mesh, &self.proxy.namespace);
            }
            routes::encode(&Confinement::of(self.mesh, self.proxy).http(route), &defaults)
        };
        routes.into_iter().flat_map(encode).collect()
    }

    /// As [`Self::encode`], for the backends of a TCP listener that gets the connections for `hosts`.
    pub(super) fn encode_tcp(self, hosts: &[String], mut backends: Vec<Backend>) -> WeightedClusters {
        rollouts::apply(&mut backends, self.mesh, &self.proxy.namespace);
        routes::encode_tcp(&Confinement::of(self.mesh, self.proxy).tcp(hosts, backends))
    }

    /// Gives the proxy the clusters whose names occur literally in its scripts, so that `httpCall` finds them.
    pub(super) fn refer_to_called_clusters(self, scripts: &[AppliedScript<'_>]) {
        for script in scripts.iter().filter(|script| !script.is_beyond_quota) {
            for name in script.spec.code().split(['"', '\'', '[', ']']).filter_map(ClusterName::parse) {
                // Naming one cluster of a host gives the proxy the clusters of all its subsets.
                if let ClusterName::Outbound { port, host, .. } = name {
                    let called = Destination::new(source_of(script.id), host, port);
                    if let Some(confined) = Confinement::of(self.mesh, self.proxy).destination(called) {
                        cluster_of(&confined);
                    }
                }
            }
        }
    }

    fn istio(self, service: &BoundVirtualService<'a>, hosts: Hosts, port: u16) -> istio::Translation<'a> {
        let resolver = Resolver::of(self.mesh);
        istio::Translation { resolver, id: service.stored.id(), service: service.spec, hosts, port }
    }

    fn placement(self, gateway: &'a str, port: u16) -> Placement<'a> {
        Placement { gateway, port, namespace: &self.proxy.namespace, labels: &self.proxy.labels }
    }
}

#[cfg(test)]
mod tests {
    use crate::{
        Client, CompiledMesh, Proxy,
        testing::{gateway, istio, mesh, trust_domain},
    };

    #[test]
    fn a_gateway_names_the_routes_that_only_it_cannot_serve() {
        let text = [
            "{apiVersion: meshstore.io/v1, kind: RouteSettings, metadata: {name: a}, \
              spec: {targetRefs: [{kind: VirtualService, name: a}], maxRequestBodyBytes: 1}}\n",
            &istio("Gateway", "web", "servers: [{port: {number: 80, protocol: HTTP}, hosts: ['*']}]"),
            &istio("VirtualService", "a", "hosts: [a.test], gateways: [web], http: [{directResponse: {status: 204}}]"),
        ];
        let compiled = CompiledMesh::new(mesh(&text.concat()), &trust_domain(), None);
        let unenforced = |client| compiled.for_proxy(&Proxy { client, ..gateway() }, None).unenforced();
        assert_eq!(unenforced(Client::BuiltIn), [""; 0]);
        assert_eq!(unenforced(Client::Envoy), ["VirtualService default/a"]);
    }
}
