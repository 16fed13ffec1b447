//! Finds configuration that is valid, but probably not what its author meant.

use std::fmt::Display;

use resources::{
    Code, FieldError, Id, ROOT_NAMESPACE, Resource, Spec, intersection,
    kinds::{
        destination_rule::{ClientTlsSettings, DestinationRule},
        gateway::{Gateway, Server, allowed_host, gateway_id},
        request_authentication::RequestAuthentication,
        secret::Secret,
        service::Service,
        virtual_service::{HttpMatchRequest, HttpRoute, L4Match, TlsMatch, VirtualService, is_claim},
        workload_entry::{GATEWAY_TLS_MODE, TLS_MODE_LABEL, WorkloadEntry},
    },
    selects,
};

use super::field_error;
use crate::mesh::{Mesh, policies::jwt_rules};

/// The namespaces whose Services are not the user's. Source: Istio's `IsSystemNamespace`.
const SYSTEM_NAMESPACES: [&str; 5] =
    [ROOT_NAMESPACE, "kube-node-lease", "kube-public", "kube-system", "local-path-storage"];
const REORDER: &str = "put the more specific route first";

/// The lint messages about one resource of `mesh`.
pub(super) fn check(mesh: &Mesh, resource: &Resource) -> Vec<FieldError> {
    let mut lints = Lints { mesh, id: &resource.id, found: Vec::new() };
    match &resource.spec {
        Spec::Service(service) => lints.protocols(service),
        Spec::DestinationRule(rule) => lints.ca_certificates(rule),
        Spec::Gateway(gateway) => lints.credentials(gateway),
        Spec::VirtualService(service) => {
            lints.gateways(service);
            lints.deprecated(&service.http);
            let http = service.http.iter().map(|route| (&route.r#match[..], has_action(route)));
            lints.unreachable("http", http, http_includes);
            let tcp = service.tcp.iter().map(|route| (&route.r#match[..], true));
            lints.unreachable("tcp", tcp, |earlier, later| earlier == later || *earlier == L4Match::default());
            lints.unreachable("tls", service.tls.iter().map(|route| (&route.r#match[..], true)), tls_includes);
        }
        _ => {}
    }
    lints.found
}

struct Lints<'a> {
    mesh: &'a Mesh,
    id: &'a Id,
    found: Vec<FieldError>,
}

impl Lints<'_> {
    fn report(&mut self, code: Code, field: impl Display, message: impl Into<String>, suggestion: &str) {
        self.found.push(field_error(code, self.id, field, message, suggestion));
    }

    fn protocols(&mut self, service: &Service) {
        if service.external_name().is_some() || SYSTEM_NAMESPACES.contains(&&*self.id.namespace) {
            return;
        }
        for (index, port) in service.ports.iter().enumerate() {
            if port.is_tcp() && port.declared_protocol().is_none() {
                let message = format!("port {} declares no protocol, so proxies have to detect it", port.port);
                self.report(Code::UndeclaredProtocol, format_args!("spec.ports[{index}]"), message, "set appProtocol");
            }
        }
    }

    fn ca_certificates(&mut self, rule: &DestinationRule) {
        let Some(policy) = &rule.traffic_policy else { return };
        self.verification(Code::NoCaCertificates, "spec.trafficPolicy.tls", policy.tls.as_deref());
        for (index, port) in policy.port_level_settings.iter().enumerate() {
            let field = format!("spec.trafficPolicy.portLevelSettings[{index}].tls");
            self.verification(Code::NoCaCertificatesForPort, &field, port.tls.as_deref());
        }
    }

    fn verification(&mut self, code: Code, field: &str, tls: Option<&ClientTlsSettings>) {
        let Some(tls) = tls.filter(|tls| tls.originates_tls()) else { return };
        if tls.insecure_skip_verify {
            self.report(code, field, "the server's certificate is not verified", "remove insecureSkipVerify");
        } else if tls.ca_certificates.is_empty() && tls.credential_name.is_empty() {
            let message = "no CA is named, so every CA in the system's trust store is trusted for the server";
            self.report(code, field, message, "set caCertificates or credentialName");
        }
    }

    fn credentials(&mut self, gateway: &Gateway) {
        let snapshot = &self.mesh.snapshot;
        for (index, server) in gateway.servers.iter().enumerate() {
            for name in server.tls().into_iter().flat_map(|tls| tls.certificate_secrets()) {
                let mut named = snapshot.all::<Secret>().filter(|(stored, _)| stored.id().name == name).peekable();
                if named.peek().is_some() && named.all(|(_, secret)| secret.certificate().is_none()) {
                    let message = format!(
                        "Secret {name:?} has no certificate with its key, so this server accepts no connections"
                    );
                    let field = format!("spec.servers[{index}].tls");
                    self.report(Code::InvalidCredential, field, message, "add tls.crt and tls.key, in PEM");
                }
            }
        }
    }

    fn gateways(&mut self, service: &VirtualService) {
        let snapshot = &self.mesh.snapshot;
        let namespace = &self.id.namespace;
        let hosts: Vec<_> = service.hosts.iter().map(|host| snapshot.domain.fqdn(host, namespace)).collect();
        let is_routed = |served: &str| hosts.iter().any(|host| intersection(served, host).is_some());
        let matches = service.http.iter().flat_map(|route| &route.r#match);
        let mut headers = matches.flat_map(|matched| matched.headers.keys().chain(matched.without_headers.keys()));
        let claim = headers.find(|header| is_claim(header));
        for (index, name) in service.gateways.iter().enumerate() {
            let id = gateway_id(name, namespace);
            let Some(gateway) = snapshot.get(&id).and_then(|stored| stored.spec::<Gateway>()) else { continue };
            let field = format!("spec.gateways[{index}]");
            let served = gateway.servers.iter().flat_map(|server| &server.hosts);
            if !gateway.servers.iter().flat_map(Server::host_names).any(is_routed) {
                let message = format!("{id} serves none of spec.hosts");
                self.report(Code::HostNotInGateway, &field, message, "add them to one of its servers");
            } else if !served.filter_map(|host| allowed_host(host, &id.namespace, namespace)).any(is_routed) {
                let message = format!("{id} reserves spec.hosts for other namespaces");
                let suggestion = format!("add \"{namespace}/HOST\" to one of its servers");
                self.report(Code::HostNotInGateway, &field, message, &suggestion);
            }
            if let Some(claim) = claim.filter(|_| !verifies_jwts(self.mesh, gateway)) {
                let message =
                    format!("no RequestAuthentication applies to the proxies of {id}, so no request has {claim}");
                self.report(Code::ClaimsWithoutAuthentication, &field, message, "add one that selects them");
            }
        }
    }

    fn deprecated(&mut self, routes: &[HttpRoute]) {
        for (index, route) in routes.iter().enumerate() {
            if route.fault.iter().flat_map(|fault| &fault.delay).any(|delay| delay.percent != 0) {
                let field = format!("spec.http[{index}].fault.delay.percent");
                self.report(Code::Deprecated, field, "percent is deprecated", "use percentage");
            }
        }
    }

    /// `routes`: the matches of each route, and whether it handles all that they match. `includes`: whether a match
    /// certainly holds whenever a later one does.
    fn unreachable<'r, M: Default + 'r>(
        &mut self,
        list: &str,
        routes: impl Iterator<Item = (&'r [M], bool)>,
        includes: fn(&M, &M) -> bool,
    ) {
        let routes: Vec<_> = routes.collect();
        let everything = [M::default()];
        for (index, &(matches, _)) in routes.iter().enumerate() {
            let shadowed_by = |later: &M| {
                routes[..index].iter().position(|(earlier, is_final)| {
                    *is_final && (earlier.is_empty() || earlier.iter().any(|earlier| includes(earlier, later)))
                })
            };
            let matches = if matches.is_empty() { &everything[..] } else { matches };
            let shadowed: Vec<_> =
                matches.iter().enumerate().filter_map(|(at, matched)| Some((at, shadowed_by(matched)?))).collect();
            if shadowed.len() == matches.len() {
                let message = "this route is unreachable: earlier routes match all of its traffic";
                self.report(Code::UnreachableRule, format_args!("spec.{list}[{index}]"), message, REORDER);
                continue;
            }
            for (at, earlier) in shadowed {
                let message = format!("spec.{list}[{earlier}] already matches all traffic of this match");
                self.report(Code::IneffectiveMatch, format_args!("spec.{list}[{index}].match[{at}]"), message, REORDER);
            }
        }
    }
}

/// Whether all proxies of a Gateway verify JWTs. If none is registered, any policy may be for them.
fn verifies_jwts(mesh: &Mesh, gateway: &Gateway) -> bool {
    let snapshot = &mesh.snapshot;
    let mut proxies = snapshot.all::<WorkloadEntry>().filter(|(_, entry)| {
        entry.label(TLS_MODE_LABEL) == GATEWAY_TLS_MODE && selects(&gateway.selector, &entry.labels)
    });
    snapshot.all::<RequestAuthentication>().next().is_some()
        && proxies.all(|(stored, entry)| jwt_rules(snapshot, &stored.id().namespace, &entry.labels).next().is_some())
}

/// A route that delegates handles only some of its requests.
fn has_action(route: &HttpRoute) -> bool {
    !route.route.is_empty() || route.redirect.is_some() || route.direct_response.is_some()
}

fn http_includes(earlier: &HttpMatchRequest, later: &HttpMatchRequest) -> bool {
    let rest = |matched: &HttpMatchRequest| HttpMatchRequest { name: String::new(), uri: None, ..matched.clone() };
    let path = later.uri.as_ref().map_or(Some("/"), |uri| uri.prefix.as_deref().or(uri.exact.as_deref()));
    let prefix = earlier.uri.as_ref().map_or(Some(""), |uri| uri.prefix.as_deref());
    let has_path = earlier.uri == later.uri || prefix.zip(path).is_some_and(|(prefix, path)| path.starts_with(prefix));
    has_path && (rest(earlier) == rest(later) || rest(earlier) == HttpMatchRequest::default() && !later.ignore_uri_case)
}

/// A wildcard shadows no exact name: the most specific server name wins, whatever the order.
fn tls_includes(earlier: &TlsMatch, later: &TlsMatch) -> bool {
    let rest = |matched: &TlsMatch| TlsMatch { sni_hosts: Vec::new(), ..matched.clone() };
    later.sni_hosts.iter().all(|name| earlier.sni_hosts.contains(name)) && rest(earlier) == rest(later)
}
