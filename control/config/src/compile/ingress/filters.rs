//! The filters of an Ingress's routes, by ingress-nginx's annotations, and the reasons for which a route is closed.

use std::time::Duration;

use proto::{
    envoy::config::cluster::v3::Cluster,
    route::{self as wire, RouteFilters},
};
use resources::{
    Id, Protocol,
    kinds::{config_map::ExtAuthzHttpProvider, destination_rule::ClientTlsSettings},
};
use types::names::ClusterName;

use super::{Translation, nginx};
use crate::{
    compile::routes::cors_policy,
    compile::{
        cluster,
        ext_authz::{self, ROUTE_CHECK_TIMEOUT},
        names::outbound_cluster,
        routes::options::{RouteOptions, basic_auth, with_return_url},
        tls,
        wire::any,
    },
    mesh::{
        gateway_api::Resolver,
        ingress::{
            Annotations, AuthUrl, Dialect, Finding, IngressHost, Location, PathKind, ServedIngress, snippet::Snippet,
        },
    },
};

/// A CA has no credentials, and cert-manager may add this path to an Ingress that asks for them.
pub(super) const ACME_CHALLENGES: &str = "/.well-known/acme-challenge/";
const BODY_BYTES_MAX: u64 = 1 << 20;
const READ_TIMEOUT: Duration = Duration::from_mins(1);
const BURST_FACTOR: u32 = 5;
/// What the settings of one Ingress may add to a route table, which all Ingresses of its class share.
const INGRESS_BYTES_MAX: usize = 2 << 20;

/// Each path has a copy of the settings, and so has each alias of its host.
fn check_size(
    ServedIngress { spec, annotations, .. }: ServedIngress<'_>,
    filters: &RouteFilters,
) -> Result<(), Finding> {
    let snippets = ["configuration-snippet", "server-snippet"].into_iter().filter_map(|name| annotations.text(name));
    let bytes = prost::Message::encoded_len(filters) + snippets.map(str::len).sum::<usize>();
    let copies = spec.paths().count() * (1 + annotations.list("server-alias", "").len());
    if bytes * copies <= INGRESS_BYTES_MAX {
        return Ok(());
    }
    let message = format!("{copies} paths with {bytes} bytes of settings each exceed {INGRESS_BYTES_MAX} bytes");
    Err(Finding::closing("spec.rules", message, "use fewer paths, aliases or users"))
}

/// Checks that a proxy can match and rewrite the path of a location. PCRE has more features than RE2.
pub(super) fn check_regex(location: &Location<'_>) -> Result<(), Finding> {
    let mut expressions =
        [location.path.to_owned(), location.regex()].into_iter().filter(|_| location.kind == PathKind::Regex);
    let Some(error) = expressions.find_map(|expression| types::full_match_regex(&expression).err()) else {
        return Ok(());
    };
    let message = format!("the paths of this host are regular expressions, and this one is not valid in RE2: {error}");
    Err(Finding::closing(
        format!("{}.path", location.field),
        message,
        "replace a lookaround by a longer path of its own",
    ))
}

impl Translation<'_> {
    /// What closes a location, apart from its own annotations and from resources that are missing.
    pub(crate) fn check(self, location: &Location<'_>) -> Result<(), Finding> {
        let IngressHost { class, ingresses, name, .. } = self.host;
        self.host.shared().closed_by.clone().map_or(Ok(()), Err)?;
        let annotations = location.ingress.annotations;
        let closing = |name, message| Err(Finding::closing(Annotations::field(name), message, ""));
        if annotations.text("auth-type").is_some() && annotations.text("auth-secret").is_none() {
            return closing("auth-type", "this needs the annotation auth-secret");
        }
        if annotations.text("auth-url").is_some_and(|url| AuthUrl::parse(url, name).is_none()) {
            return closing("auth-url", "with a wildcard, $host would let the client choose the server");
        }
        if *name == "*" && self.host.shared().verifies_clients.is_some() {
            return closing("auth-tls-secret", "client certificates need a rule with a host");
        }
        let has_guard = || {
            ["auth-type", "auth-url", "auth-tls-secret"].iter().any(|name| annotations.text(name).is_some())
                || !source_ranges(annotations).is_empty()
                || location.ingress.has_authenticating_settings(class.snapshot)
        };
        if annotations.flag("ssl-passthrough", false) && has_guard() {
            return closing(
                "ssl-passthrough",
                "authentication and source ranges do not apply to TLS that passes through",
            );
        }
        let is_of_owner = ingresses
            .first()
            .is_some_and(|oldest| oldest.stored.id().namespace == location.ingress.stored.id().namespace);
        if annotations.flag("ssl-passthrough", false) && !is_of_owner {
            return closing(
                "ssl-passthrough",
                "this would take the whole host from an older Ingress of another namespace",
            );
        }
        check_regex(location)
    }

    /// The options of a location's routes, or why those are closed.
    pub(crate) fn options(self, location: &Location<'_>) -> Result<RouteOptions, Finding> {
        let ServedIngress { stored, annotations, .. } = location.ingress;
        annotations.findings().into_iter().find(|finding| finding.closes).map_or_else(|| self.check(location), Err)?;
        if self.host.class.dialect != Dialect::Nginx {
            return Ok(RouteOptions::default());
        }
        let location_rewrite = annotations.format("proxy-redirect-from").zip(annotations.format("proxy-redirect-to"));
        let cors = annotations.flag("enable-cors", false).then(|| any(&cors_policy(&nginx::cors(annotations))));
        let mut filters = RouteFilters {
            cors: cors.unwrap_or_default().value.into(),
            forwarded_headers: Some(forwarded_headers(annotations, self.port)),
            source_ranges: source_ranges(annotations),
            body_bytes_max: annotations.bytes("proxy-body-size").unwrap_or(BODY_BYTES_MAX),
            client_limits: client_limits(stored.id(), annotations),
            location_rewrite: location_rewrite.map(|(from, to)| wire::LocationRewrite { from, to }),
            keeps_path_spelling: nginx::rewrite(location).is_none(),
            ..RouteFilters::default()
        };
        if !location.path.starts_with(ACME_CHALLENGES) {
            filters.client_certificate = client_validation(self.host)?.map(|(_, filter)| filter);
            filters.basic_auth = self.basic_auth(location.ingress)?;
            filters.external_auth.extend(self.external_auth(annotations));
        }
        check_size(location.ingress, &filters)?;
        let read_timeout = annotations.seconds("proxy-read-timeout").unwrap_or(READ_TIMEOUT);
        let of_canary = || session(location.canary.as_ref()?);
        Ok(RouteOptions {
            filters,
            idle_timeout: annotations.seconds("proxy-send-timeout").max(Some(read_timeout)),
            session: session(location).or_else(of_canary).map(|mut session| {
                if self.has_tls || annotations.flag("session-cookie-secure", false) {
                    session.cookie_attributes += "; Secure";
                }
                session
            }),
        })
    }

    fn basic_auth(self, ingress: ServedIngress<'_>) -> Result<Option<wire::BasicAuth>, Finding> {
        let snapshot = self.resolver.snapshot;
        let Some(secret) = ingress.annotations.text("auth-type").and(ingress.secret(snapshot, "auth-secret")) else {
            return Ok(None);
        };
        let field = Annotations::field("auth-secret");
        let secret = secret.map_err(|error| Finding::closing(&field, error.message, ""))?;
        basic_auth(snapshot, &secret, ingress.annotations.text("auth-realm").unwrap_or_default(), &field).map(Some)
    }

    fn external_auth(self, annotations: Annotations<'_>) -> Option<wire::ExternalAuth> {
        let url = AuthUrl::parse(annotations.text("auth-url")?, self.host.name)?;
        let redirect = annotations.format("auth-request-redirect");
        let added = [
            ("x-original-url", "%REQ(:scheme)%://%REQ(:authority)%%REQ(:path)%"),
            ("x-original-uri", "%REQ(:path)%"),
            ("x-original-method", "%REQ(:method)%"),
            ("x-auth-request-redirect", redirect.as_deref().unwrap_or("%REQ(:path)%")),
            ("x-sent-from", "nginx-ingress-controller"),
        ];
        let of_snippet = Snippet::parse(annotations.text("auth-snippet")).request;
        let added = added.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).chain(of_snippet.set);
        let provider = ExtAuthzHttpProvider {
            timeout: Some(ROUTE_CHECK_TIMEOUT),
            status_on_error: "500".to_owned(),
            include_additional_headers_in_check: added.collect(),
            headers_to_upstream_on_allow: annotations.list("auth-response-headers", ""),
            headers_to_downstream_on_allow: vec!["set-cookie".to_owned()],
            headers_to_downstream_on_deny: vec!["set-cookie".to_owned()],
            ..Default::default()
        };
        let cluster = mesh_cluster(self.resolver, &url).unwrap_or_else(|| own_cluster_name(&url));
        let mut filter = ext_authz::http_filter(&provider, &url.host, cluster);
        filter.disallowed_headers = ext_authz::headers(&of_snippet.remove);
        let parameter = annotations.text("auth-signin-redirect-param").unwrap_or("rd");
        let method = annotations.text("auth-method").unwrap_or("GET").to_ascii_uppercase();
        Some(wire::ExternalAuth {
            ext_authz: any(&filter).value.into(),
            sign_in_url: annotations
                .format("auth-signin")
                .map(|url| with_return_url(&url, parameter))
                .unwrap_or_default(),
            copies_all_headers: false,
            subrequest: Some(wire::Subrequest { method, authority: url.authority, target: url.target }),
        })
    }
}

/// The cluster of an `auth-url` that names a Service. The check then has mutual TLS if the service has a sidecar.
fn mesh_cluster(resolver: Resolver<'_>, url: &AuthUrl) -> Option<String> {
    let domain = &resolver.snapshot.domain;
    let names = [url.host.clone(), format!("{}.{domain}", url.host), format!("{}.svc.{domain}", url.host)];
    let host = names.iter().find_map(|name| resolver.registry.resolve(name, domain.namespace_of(name)?))?;
    let has_port = host.ports.iter().any(|port| port.number == url.port);
    (has_port && !url.has_tls).then(|| outbound_cluster(url.port, "", &host.name))
}

/// No subset of a `DestinationRule` can have these names.
fn own_cluster_name(url: &AuthUrl) -> String {
    let subset = if url.has_tls { "auth-url.https" } else { "auth-url.http" };
    ClusterName::Outbound { port: url.port, subset, host: &url.host }.to_string()
}

/// The cluster of an `auth-url` that names no Service. As in ingress-nginx, its certificate is not verified.
pub(in crate::compile) fn own_cluster(resolver: Resolver<'_>, url: &AuthUrl) -> Option<Cluster> {
    let settings = ClientTlsSettings { insecure_skip_verify: true, ..ClientTlsSettings::default() };
    mesh_cluster(resolver, url).is_none().then(|| Cluster {
        transport_socket: url
            .has_tls
            .then(|| tls::origination(&settings, tls::Credential::default(), &url.host, Protocol::Http)),
        ..cluster::by_dns(own_cluster_name(url), &url.host, url.port, &resolver.snapshot.mesh_config)
    })
}

/// The Secret with the CAs of a host's clients, and the filter of its routes. `None` if it asks for no certificate.
pub(in crate::compile) fn client_validation(
    host: &IngressHost<'_>,
) -> Result<Option<(Id, wire::ClientCertificate)>, Finding> {
    let snapshot = host.class.snapshot;
    let Some(ingress) = host.shared().verifies_clients.map(|index| host.ingresses[index]) else { return Ok(None) };
    let Some(secret) = ingress.secret(snapshot, "auth-tls-secret") else { return Ok(None) };
    let mode = ingress.annotations.text("auth-tls-verify-client").unwrap_or("on").to_ascii_lowercase();
    let closing = |message| Finding::closing(Annotations::field("auth-tls-secret"), message, "");
    let secret = secret.map_err(|error| closing(error.message))?;
    if snapshot.secret(&secret.namespace, &secret.name).is_none_or(|secret| secret.ca_certificates().is_none()) {
        return Err(closing(format!("there is no {secret} with the key \"ca.crt\"")));
    }
    let annotations = ingress.annotations;
    let filter = wire::ClientCertificate {
        is_required: mode == "on",
        is_unverified: mode == "optional_no_ca",
        intermediates_max: annotations.parse("auth-tls-verify-depth").unwrap_or(1),
        subject: annotations.parse("auth-tls-match-cn").unwrap_or_default(),
        error_page: annotations.parse("auth-tls-error-page").unwrap_or_default(),
        forwards_certificate: annotations.flag("auth-tls-pass-certificate-to-upstream", false),
    };
    Ok(Some((secret, filter)))
}

fn source_ranges(annotations: Annotations<'_>) -> Vec<wire::SourceRanges> {
    let ranges = |name, denies| {
        annotations.text(name).map(|_| wire::SourceRanges { ranges: annotations.list(name, ""), denies })
    };
    let allowed = ranges("allowlist-source-range", false).or_else(|| ranges("whitelist-source-range", false));
    let denied = ["denylist-source-range", "block-cidrs"].map(|name| ranges(name, true));
    denied.into_iter().chain([allowed]).flatten().collect()
}

fn forwarded_headers(annotations: Annotations<'_>, port: u16) -> wire::ForwardedHeaders {
    let is_on = |name| annotations.flag(name, false);
    let trusts_proxy = is_on("use-forwarded-headers");
    let reads_header = (trusts_proxy || is_on("enable-real-ip")) && !is_on("use-proxy-protocol");
    let header = annotations.text("forwarded-for-header").unwrap_or("x-forwarded-for");
    // Without ranges, the listener's number of trusted hops decides.
    let listener_decides = trusts_proxy
        && header.eq_ignore_ascii_case("x-forwarded-for")
        && annotations.text("proxy-real-ip-cidr").is_none();
    wire::ForwardedHeaders {
        port: port.into(),
        trusts_proxy,
        keeps_hops: trusts_proxy && is_on("compute-full-forwarded-for"),
        allows_underscores: is_on("enable-underscores-in-headers"),
        real_ip_header: if reads_header && !listener_decides { header.to_ascii_lowercase() } else { String::new() },
        // Without ranges the listener would decide, which prefers `X-Forwarded-For` to the PROXY protocol.
        trusted_ranges: annotations
            .list("proxy-real-ip-cidr", if is_on("use-proxy-protocol") { "0.0.0.0/0,::/0" } else { "" }),
    }
}

fn client_limits(id: &Id, annotations: Annotations<'_>) -> Option<wire::ClientLimits> {
    let limits = ["limit-rps", "limit-rpm", "limit-connections"].map(|name| annotations.parse(name).unwrap_or(0));
    let [requests_per_second, requests_per_minute, concurrent_requests_max] = limits;
    (limits != [0; 3]).then(|| wire::ClientLimits {
        id: format!("ingress/{}/{}", id.namespace, id.name),
        requests_per_second,
        requests_per_minute,
        burst_factor: annotations.parse("limit-burst-multiplier").unwrap_or(BURST_FACTOR),
        concurrent_requests_max,
        exempt_ranges: ["limit-whitelist", "limit-allowlist"].map(|name| annotations.list(name, "")).concat(),
        status: annotations.parse("limit-req-status-code").unwrap_or(503),
    })
}

fn session(location: &Location<'_>) -> Option<wire::SessionPersistence> {
    let annotations = location.ingress.annotations;
    annotations.text("affinity")?;
    let is_literal = location.path.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/-_".contains(&byte));
    let attributes = [
        ("Max-Age", annotations.text("session-cookie-max-age").or_else(|| annotations.text("session-cookie-expires"))),
        ("Path", annotations.text("session-cookie-path").or(Some(if is_literal { location.path } else { "/" }))),
        ("Domain", annotations.text("session-cookie-domain")),
        ("SameSite", annotations.text("session-cookie-samesite")),
    ];
    let attributes: String =
        attributes.into_iter().filter_map(|(name, value)| Some(format!("; {name}={}", value?))).collect();
    Some(wire::SessionPersistence {
        name: annotations.text("session-cookie-name").unwrap_or("INGRESSCOOKIE").to_owned(),
        cookie_attributes: attributes + "; HttpOnly",
        ..Default::default()
    })
}
