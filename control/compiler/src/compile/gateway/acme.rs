//! Serves the pending HTTP-01 challenges of ACME (RFC 8555, section 8.3) at a gateway's ports for plain HTTP.
//!
//! - A gateway serves only the challenges of its own namespace. So it does not validate its hosts for another
//!   namespace.
//! - The CA has no credentials, so a challenge's route disables the filters that could deny it. That route forwards
//!   nothing.
//! - All other requests are routed or redirected as they are without a challenge.

use proto::envoy::config::route::v3::{
    DirectResponseAction, FilterConfig, HeaderMatcher, RedirectAction, Route, RouteMatch,
    header_matcher::HeaderMatchSpecifier, redirect_action::SchemeRewriteSpecifier, route::Action,
    route_match::PathSpecifier,
};
use resources::{covers, kinds::acme_certificate::AcmeCertificate, more_specific};

use super::{Gateways, Hosts, encoder::encoded};
use crate::{
    encode::{
        filters::names_of_checks,
        routes::{every_path, plain_route},
        wire::{any, exact_matcher, inline, match_header},
    },
    mesh::scripts::scripts_of,
};

/// The virtual hosts that have a pending challenge. Each gets the challenge's route, followed by its routes from
/// `hosts`.
///
/// `serves` says whether the port serves a host. `redirects` says whether one of `hosts` redirects to HTTPS. Such a
/// host gets a redirecting route, because Envoy would apply `require_tls` before the challenge's route.
pub(super) fn challenged_hosts(
    gateways: Gateways<'_>,
    port: u16,
    hosts: &Hosts,
    serves: impl Fn(&str) -> bool,
    redirects: impl Fn(&str) -> bool,
) -> Hosts {
    let certificates = gateways.compiled.snapshot.all_in::<AcmeCertificate>(&gateways.proxy.namespace);
    let pending = certificates.filter_map(|stored| stored.spec::<AcmeCertificate>()).flat_map(|one| &one.challenges);
    let mut challenged = Hosts::new();
    for (host, key_authorization) in pending.filter(|(host, _)| serves(host)) {
        challenged.entry(host.clone()).or_default().push(encoded(&challenge_route(gateways, key_authorization, port)));
    }
    for (host, routes) in &mut challenged {
        let covering = hosts.iter().filter(|(domain, _)| covers(domain, host));
        if let Some((domain, others)) = covering.min_by(|(left, _), (right, _)| more_specific(left, right)) {
            routes.extend(redirects(domain).then(|| encoded(&https_redirect())));
            routes.extend_from_slice(others);
        }
    }
    challenged
}

/// A key authorization is `TOKEN.THUMBPRINT`.
fn challenge_route(Gateways { compiled, proxy }: Gateways<'_>, key_authorization: &str, port: u16) -> Route {
    let token = key_authorization.split('.').next().unwrap_or_default();
    let path = PathSpecifier::Path(format!("/.well-known/acme-challenge/{token}"));
    let matched = RouteMatch { path_specifier: Some(path), ..Default::default() };
    let response = DirectResponseAction { status: 200, body: inline(key_authorization.into()), ..Default::default() };
    let disabled = any(&FilterConfig { disabled: true, ..Default::default() });
    // A script may deny the request, and may clear the route cache.
    let scripts = scripts_of(&compiled.snapshot, &proxy.namespace, &proxy.labels);
    let scripts: Vec<_> = scripts.iter().map(|script| crate::translate::source_of(script.id)).collect();
    let names = names_of_checks(port, &scripts);
    let typed_per_filter_config = names.map(|name| (name, disabled.clone())).collect();
    Route { typed_per_filter_config, ..plain_route("acme-challenge", matched, Action::DirectResponse(response)) }
}

/// Like `require_tls`, it skips the requests for which a load balancer has terminated TLS.
fn https_redirect() -> Route {
    let is_https = match_header("x-forwarded-proto", HeaderMatchSpecifier::StringMatch(exact_matcher("https")));
    let headers = vec![HeaderMatcher { invert_match: true, treat_missing_header_as_empty: true, ..is_https }];
    let scheme = SchemeRewriteSpecifier::HttpsRedirect(true);
    let redirect = RedirectAction { scheme_rewrite_specifier: Some(scheme), ..Default::default() };
    plain_route("https-redirect", RouteMatch { headers, ..every_path() }, Action::Redirect(redirect))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        compile::CompiledMesh,
        testing::{gateway, istio, mesh, script, trust_domain},
    };

    #[test]
    fn a_challenge_precedes_the_routes_and_the_redirect_of_its_host() {
        let servers = "servers: [{port: {number: 80, protocol: HTTP}, hosts: ['*.example.com']}, \
                       {port: {number: 80, protocol: HTTP}, hosts: [tls.example.com], tls: {httpsRedirect: true}}]";
        let routes = "hosts: ['*.example.com'], gateways: [web], http: [{name: all, directResponse: {status: 204}}]";
        let certificate = |namespace: &str, challenges: &str| {
            format!(
                "---\n{{apiVersion: meshstore.io/v1, kind: AcmeCertificate, metadata: {{name: a, namespace: {namespace}}}, \
                 spec: {{challenges: {{{challenges}}}}}}}\n"
            )
        };
        let text = [
            istio("Gateway", "web", servers),
            istio("VirtualService", "all", routes),
            script("a", "", ""),
            certificate("default", "a.example.com: t.k, tls.example.com: t.k, a.example.org: t.k"),
            certificate("other", "b.example.com: t.k"),
        ];
        let compiled = CompiledMesh::new(mesh(&text.concat()), &trust_domain(), None);
        let (tables, _) = Gateways { compiled: &compiled, proxy: &gateway() }.route_tables(None);
        let table: proto::envoy::config::route::v3::RouteConfiguration =
            filters::protobuf::unpack(&tables[0].body).unwrap();
        let mut found = Vec::new();
        for host in &table.virtual_hosts {
            for route in &host.routes {
                for filter in ["meshstore.api_products", "extensions.istio.io/trafficextension/default.a"] {
                    assert_eq!(route.typed_per_filter_config.contains_key(filter), route.name == "acme-challenge");
                }
            }
            let routes: Vec<_> = host.routes.iter().map(|route| route.name.as_str()).collect();
            found.push(format!("{} {} {}", host.domains[0], host.require_tls, routes.join(",")));
        }
        found.sort();
        let expected = [
            "*.example.com 0 all",
            "a.example.com 0 acme-challenge,all",
            "tls.example.com 0 acme-challenge,https-redirect,all",
        ];
        assert_eq!(found, expected);
        assert_eq!(xds::RouteTable::decode(&tables[0].body, None).unwrap().rejected, []);
        assert!(https_redirect().r#match.unwrap().headers[0].invert_match);
    }
}
