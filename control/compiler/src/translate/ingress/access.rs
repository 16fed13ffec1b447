//! Which clients the routes of an Ingress let in, by ingress-nginx's annotations, and the reasons for which a route is
//! closed.

use ingress_nginx::{
    Annotations, AuthUrl, Finding, Row, VerifyClient, settings,
    snippet::{Snippet, is_url},
};
use model::{
    AuthProtocol, BodyLimit, ClientCertificate, ClientLimits, Destination, Endpoints, ExternalAuth, ForwardedHeaders,
    HttpAuth, Policy, PolicyKind, Reason, Source, Subrequest,
};
use resources::{Id, Kind, kinds::authorization_policy::AuthorizationPolicy};
use types::{
    Regex, RegexUse,
    rate::{Period, Rate},
};

use super::{ACME_CHALLENGES, Translation, nginx};
use crate::{
    mesh::{
        gateway_api::{NOT_PERMITTED, Resolver},
        ingress::{Class, Dialect, IngressHost, Location, PathKind, ServedIngress},
    },
    translate::{basic_auth, source_of, with_return_url},
};

/// Checks that a proxy can match and rewrite the path of a location. PCRE has more features than RE2.
pub(super) fn check_regex(location: &Location<'_>) -> Result<(), Finding> {
    let mut expressions =
        [location.path.to_owned(), location.regex()].into_iter().filter(|_| location.kind == PathKind::Regex);
    let Some(error) = expressions.find_map(|expression| Regex::parse(&expression, RegexUse::FullMatch).err()) else {
        return Ok(());
    };
    let message = format!("the paths of this host are regular expressions, and this one is not valid in RE2: {error}");
    Err(Finding::closing(
        format!("{}.path", location.field),
        message,
        "replace a lookaround by a longer path of its own",
    ))
}

impl<'a> Translation<'a> {
    /// What closes a location, apart from its own annotations and from resources that are missing.
    pub(crate) fn check(self, location: &Location<'_>) -> Result<(), Finding> {
        let IngressHost { class, name, decider, .. } = self.host;
        let shared = self.host.shared(location.ingress.namespace());
        shared.closed_by.clone().map_or(Ok(()), Err)?;
        let annotations = location.ingress.annotations;
        if let Some(Finding { field, message, .. }) = shared.closing_keys.iter().find(|one| annotations.inherits(one)) {
            return Err(Finding::closing(
                "spec.ingressClassName",
                format!("{field} of its IngressClass: {message}"),
                "",
            ));
        }
        let closing = |setting: &Row, message| Err(Finding::closing(setting.field(), message, ""));
        if annotations.has(settings::AUTH_TYPE) && !annotations.has(settings::AUTH_SECRET) {
            return closing(settings::AUTH_TYPE, "this needs the annotation auth-secret");
        }
        if annotations.get(settings::AUTH_URL).is_some_and(|url| url.for_host(name).is_none()) {
            return closing(settings::AUTH_URL, "with a wildcard, $host would let the client choose the server");
        }
        if shared.verifies_clients.is_some() && shared.verifies_clients != self.host.shared(decider).verifies_clients {
            return closing(
                settings::AUTH_TLS_SECRET,
                "a host has one TLS handshake, and only its owner chooses the CAs",
            );
        }
        if *name == "*" && shared.verifies_clients.is_some() {
            return closing(settings::AUTH_TLS_SECRET, "client certificates need a rule with a host");
        }
        let has_guard = || {
            annotations.has(settings::AUTH_TYPE)
                || annotations.has(settings::AUTH_URL)
                || annotations.has(settings::AUTH_TLS_SECRET)
                || !self.client_policies(location.ingress, Vec::new()).is_empty()
                || location.ingress.has_snippet_blocks()
                || location.ingress.has_authenticating_settings(class.snapshot)
        };
        if annotations.value(settings::SSL_PASSTHROUGH) && has_guard() {
            return closing(
                settings::SSL_PASSTHROUGH,
                "authentication, source ranges and snippets do not apply to TLS that passes through",
            );
        }
        if annotations.value(settings::SSL_PASSTHROUGH) && location.ingress.namespace() != *decider {
            return closing(
                settings::SSL_PASSTHROUGH,
                "a host has one TLS handshake, and only its owner can pass it through",
            );
        }
        check_regex(location)?;
        let redirects = annotations.get(settings::REWRITE_TARGET).is_some_and(|target| is_url(target))
            && !location.path.starts_with(ACME_CHALLENGES);
        if redirects && nginx::rewrite_to_url(location).is_none() {
            return closing(
                settings::REWRITE_TARGET,
                "a URL may have either groups in its path, or variables such as $request_uri",
            );
        }
        Ok(())
    }

    /// The policies of the responses that a snippet gives for the whole host, outside of any path.
    pub(super) fn host_policies(self, namespace: &str) -> Result<Vec<Policy>, Finding> {
        self.host.shared(namespace).closed_by.clone().map_or(Ok(()), Err)?;
        let forwarded = PolicyKind::ForwardedHeaders(forwarded_headers(self.host.class.settings(), self.port));
        let mut policies = self.class_headers();
        policies.push(Policy::new(self.class_source(), forwarded));
        policies.extend(client_validation(self.host, namespace)?.map(ClientValidation::into_policy));
        Ok(policies)
    }

    /// The policies that decide whether a request of a location reaches the backend, or why the location's routes are
    /// closed.
    pub(super) fn access_policies(self, location: &Location<'_>) -> Result<Vec<Policy>, Reason> {
        let ingress @ ServedIngress { stored, annotations, .. } = location.ingress;
        let reason = |Finding { field, message, suggestion, .. }| Reason {
            suggestion,
            ..Reason::new(source_of(stored.id()).at(field), message)
        };
        let mut findings = ingress.header_findings(self.resolver.snapshot);
        findings.extend(ingress.backend_secret(self.resolver.snapshot).and_then(Result::err));
        let closing = annotations.findings().iter().chain(&findings).find(|finding| finding.closes_all()).cloned();
        closing.map_or_else(|| self.check(location), Err).map_err(reason)?;
        if self.host.class.dialect != Dialect::Nginx {
            return Ok(Vec::new());
        }
        let body_limit = BodyLimit::new(annotations.value(settings::PROXY_BODY_SIZE));
        let buffers = annotations.value(settings::PROXY_REQUEST_BUFFERING);
        let limits = client_limits(stored.id(), annotations).map(PolicyKind::ClientLimits);
        let mut forwarded = forwarded_headers(annotations, self.port);
        let mut backends = [location].into_iter().chain(location.canary.as_deref());
        forwarded.uses_forwarded_host = annotations.value(settings::USE_FORWARDED_HEADERS)
            && !backends.any(|one| may_check_host(self.resolver, one));
        let mut policies = self.policies(
            ingress,
            [
                (&[], Some(PolicyKind::ForwardedHeaders(forwarded))),
                (&[settings::ENABLE_CORS], nginx::cors(annotations)),
                (&[settings::PROXY_BODY_SIZE], Some(PolicyKind::BodyLimit(body_limit))),
                (&[settings::PROXY_REQUEST_BUFFERING], Some(PolicyKind::RequestBuffering(buffers))),
                (&[settings::LIMIT_RPS, settings::LIMIT_RPM, settings::LIMIT_CONNECTIONS], limits),
            ],
        );
        let mut credentials = Vec::new();
        if !location.path.starts_with(ACME_CHALLENGES) {
            let clients = client_validation(self.host, ingress.namespace()).map_err(reason)?;
            policies.extend(clients.map(ClientValidation::into_policy));
            if !annotations.value(settings::NO_AUTH_LOCATIONS).iter().any(|prefix| location.path.starts_with(prefix)) {
                credentials.extend(self.basic_auth(ingress)?);
                credentials.extend(self.external_auth(ingress));
            }
        }
        policies.extend(self.client_policies(ingress, credentials));
        Ok(policies)
    }

    /// The headers that the protections of an Ingress set, whether or not those can be enforced.
    pub(super) fn identity_headers(self, ingress: ServedIngress<'_>) -> Vec<String> {
        let of_auth = self.auth_settings(ingress);
        let mut names = of_auth.map_or_default(|annotations| annotations.value(settings::AUTH_RESPONSE_HEADERS));
        names.extend(ingress.location_snippet().auth_request_headers.into_iter().map(|(name, _)| name));
        names.extend(ingress.annotations.get(settings::AUTH_TLS_SECRET).map(|_| "ssl-client-*".to_owned()));
        names
    }

    /// The settings that have the `auth-url` of an Ingress. As in ingress-nginx, an Ingress cannot change the request
    /// to the `global-auth-url` of its class.
    pub(super) fn auth_settings(self, ingress: ServedIngress<'a>) -> Option<Annotations<'a>> {
        let own = ingress.annotations;
        let of_class = || own.has(settings::AUTH_URL).then(|| self.host.class.settings());
        own.as_written(settings::AUTH_URL).map(|_| own).or_else(of_class)
    }

    fn basic_auth(self, ingress: ServedIngress<'_>) -> Result<Option<Policy>, Reason> {
        let snapshot = self.resolver.snapshot;
        let Some(secret) =
            ingress.annotations.get(settings::AUTH_TYPE).and(ingress.reference(snapshot, settings::AUTH_SECRET))
        else {
            return Ok(None);
        };
        let source = source_of(ingress.stored.id()).at(settings::AUTH_SECRET.field());
        let secret = secret.map_err(|Finding { message, suggestion, .. }| Reason {
            source: source.clone(),
            code: NOT_PERMITTED,
            message,
            suggestion,
        })?;
        let auth = basic_auth(snapshot, &secret, &ingress.annotations.value(settings::AUTH_REALM), &source)?;
        Ok(Some(Policy::new(source, PolicyKind::BasicAuth(auth))))
    }

    fn external_auth(self, ingress: ServedIngress<'_>) -> Option<Policy> {
        let (url, service) = self.auth_service(ingress)?;
        let source = self.source(ingress, settings::AUTH_URL);
        let annotations = self.auth_settings(ingress)?;
        let added = [
            ("x-original-url", "%REQ(:scheme)%://%REQ(:authority)%%REQ(:path)%"),
            ("x-original-uri", "%REQ(:path)%"),
            ("x-original-method", "%REQ(:method)%"),
            ("x-auth-request-redirect", &annotations.value(settings::AUTH_REQUEST_REDIRECT)),
            ("x-sent-from", "nginx-ingress-controller"),
        ];
        let of_map = ingress.auth_headers(self.resolver.snapshot).changes;
        let of_snippet = annotations.value(settings::AUTH_SNIPPET).headers.request_changes();
        let added = added
            .into_iter()
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .chain(of_map.set)
            .chain(of_snippet.set);
        let method = annotations.value(settings::AUTH_METHOD);
        let http = HttpAuth {
            path_prefix: String::new(),
            subrequest: Some(Subrequest { method, authority: url.authority, target: url.target }),
            added_headers: added.collect(),
            headers_to_backend: Some(annotations.value(settings::AUTH_RESPONSE_HEADERS)),
            headers_to_allowed_client: vec!["set-cookie".to_owned()],
            headers_to_denied_client: vec!["set-cookie".to_owned()],
        };
        let parameter = annotations.value(settings::AUTH_SIGNIN_REDIRECT_PARAM);
        let sign_in_url = annotations.get(settings::AUTH_SIGNIN).map(|url| with_return_url(url, &parameter));
        let Snippet { auth_request_headers, auth_response_headers, .. } = ingress.location_snippet();
        let auth = ExternalAuth {
            derived_request_headers: auth_request_headers,
            derived_response_headers: auth_response_headers,
            withheld_headers: [of_map.remove, of_snippet.remove].concat(),
            status_on_error: 500,
            sign_in_url: sign_in_url.unwrap_or_default(),
            ..ExternalAuth::new(service, AuthProtocol::Http(http.into()))
        };
        Some(Policy::new(source, PolicyKind::ExternalAuth(auth.into())))
    }

    /// The `auth-url` of an Ingress, and its server. If a plain HTTP URL names a Service, the check has mutual TLS with
    /// that service's sidecar.
    pub(crate) fn auth_service(self, ingress: ServedIngress<'_>) -> Option<(AuthUrl, Destination)> {
        let template = ingress.annotations.get(settings::AUTH_URL)?;
        let url = template.for_host(self.host.name)?;
        // With `$host`, the Ingress chooses the server, also in the URL of its class.
        let is_fixed = template.for_host("").is_some_and(|other| other.host == url.host);
        // If the Ingress's snippet reads headers of the authorization response, the Ingress needs its own permission to
        // call that service, even for the URL of its class.
        let snippet = ingress.annotations.get(settings::CONFIGURATION_SNIPPET);
        let reads_response = snippet.is_some_and(|own| own.text.contains("$upstream_http_"));
        let source = if is_fixed && !reads_response {
            self.source(ingress, settings::AUTH_URL)
        } else {
            source_of(ingress.stored.id()).at(settings::AUTH_URL.field())
        };
        let service = self.resolver.service_in_url(&url.host);
        let host = service.and_then(|service| self.resolver.registry.resolve(&service.name, ingress.namespace()));
        let destination =
            match host.filter(|host| !url.has_tls && host.ports.iter().any(|port| port.number == url.port)) {
                Some(host) => Destination::new(source, &host.name, url.port),
                None => Destination {
                    endpoints: Endpoints::Dns { has_tls: url.has_tls, limits: None },
                    ..Destination::new(source, &url.host, url.port)
                },
            };
        Some((url, destination))
    }
}

/// How a host checks the certificates of its clients.
pub(crate) struct ClientValidation {
    source: Source,
    /// The Secret with the CAs, for the handshake.
    pub(crate) secret: Id,
    /// The policy of the host's routes.
    pub(crate) certificate: ClientCertificate,
}

impl ClientValidation {
    fn into_policy(self) -> Policy {
        Policy::new(self.source, PolicyKind::ClientCertificate(self.certificate))
    }
}

/// How the routes of `namespace` check client certificates. `None` if they ask for no certificate.
pub(crate) fn client_validation(host: &IngressHost<'_>, namespace: &str) -> Result<Option<ClientValidation>, Finding> {
    let snapshot = host.class.snapshot;
    let Some(ingress) = host.shared(namespace).verifies_clients.map(|index| host.ingresses[index]) else {
        return Ok(None);
    };
    let Some(secret) = ingress.reference(snapshot, settings::AUTH_TLS_SECRET) else { return Ok(None) };
    let mode = ingress.annotations.value(settings::AUTH_TLS_VERIFY_CLIENT);
    let closing = |message| Finding::closing(settings::AUTH_TLS_SECRET.field(), message, "");
    let secret = secret?;
    if snapshot.secret(&secret.namespace, &secret.name).is_none_or(|secret| secret.ca_certificates().is_none()) {
        return Err(closing(format!("there is no {secret} with the key \"ca.crt\"")));
    }
    let annotations = ingress.annotations;
    let certificate = ClientCertificate {
        is_required: mode == VerifyClient::On,
        is_unverified: mode == VerifyClient::OptionalNoCa,
        intermediates_max: annotations.value(settings::AUTH_TLS_VERIFY_DEPTH),
        subject: annotations.value(settings::AUTH_TLS_MATCH_CN),
        error_page: annotations.value(settings::AUTH_TLS_ERROR_PAGE),
        forwards_certificate: annotations.value(settings::AUTH_TLS_PASS_CERTIFICATE_TO_UPSTREAM),
    };
    let source = source_of(ingress.stored.id()).at(settings::AUTH_TLS_SECRET.field());
    Ok(Some(ClientValidation { source, secret, certificate }))
}

/// Whether a policy may check the `Host` of requests at the sidecars of a location's backend. That backend then keeps
/// the original `Host`, because a client could evade the policy by its own `X-Forwarded-Host`.
fn may_check_host(Resolver { snapshot, registry, .. }: Resolver<'_>, location: &Location<'_>) -> bool {
    let own = location.ingress.namespace();
    // The backend is resolved first, because an `ExternalName` can lead to a Service of another namespace.
    let service = location.backend.service.as_ref();
    let host = service.and_then(|service| registry.resolve(&snapshot.domain.fqdn(&service.name, own), own));
    let namespace = host.map_or(own, |host| host.namespace());
    snapshot.policies::<AuthorizationPolicy>(namespace).any(|(stored, policy)| {
        let scope = policy.scope();
        let is_for_gateways = match scope.selector {
            Some(selector) => Class::of_labels(snapshot, &selector.match_labels).is_some(),
            None => {
                scope.has_targets()
                    && scope.targets().filter_map(|target| target.id(stored.id())).all(|id| id.kind != Kind::Service)
            }
        };
        policy.reads_host() && !is_for_gateways
    })
}

fn forwarded_headers(annotations: Annotations<'_>, port: u16) -> ForwardedHeaders {
    let is_on = |flag| annotations.value(flag);
    let has_proxy_protocol = is_on(settings::USE_PROXY_PROTOCOL);
    let trusts_proxy = is_on(settings::USE_FORWARDED_HEADERS);
    let reads_header = (trusts_proxy || is_on(settings::ENABLE_REAL_IP)) && !has_proxy_protocol;
    let header = annotations.value(settings::FORWARDED_FOR_HEADER).to_ascii_lowercase();
    let ranges = annotations.get(settings::PROXY_REAL_IP_CIDR);
    let everywhere = || vec!["0.0.0.0/0".to_owned(), "::/0".to_owned()];
    // Without `proxy-real-ip-cidr`, the listener's number of trusted hops decides the client's address.
    let listener_decides = trusts_proxy && header == "x-forwarded-for" && ranges.is_none();
    ForwardedHeaders {
        port,
        uses_forwarded_host: false,
        keeps_hops: trusts_proxy && is_on(settings::COMPUTE_FULL_FORWARDED_FOR),
        allows_underscores: is_on(settings::ENABLE_UNDERSCORES_IN_HEADERS),
        real_ip_header: if reads_header && !listener_decides { header } else { String::new() },
        // With the PROXY protocol, the trusted ranges default to all addresses. Without ranges, the listener would
        // choose the client's address, and would prefer `X-Forwarded-For` to the PROXY protocol.
        trusted_ranges: ranges.cloned().or_else(|| has_proxy_protocol.then(everywhere)).unwrap_or_default(),
    }
}

fn client_limits(id: &Id, annotations: Annotations<'_>) -> Option<ClientLimits> {
    let limits =
        [settings::LIMIT_RPS, settings::LIMIT_RPM, settings::LIMIT_CONNECTIONS].map(|one| annotations.value(one));
    let [per_second, per_minute, concurrent_requests_max] = limits;
    let burst_factor = u64::from(annotations.value(settings::LIMIT_BURST_MULTIPLIER));
    // In nginx, the burst counts only the requests after the first, so the bucket holds one more.
    let rate = |requests: u32, per| Rate::new(requests.into(), per, u64::from(requests) * burst_factor + 1);
    (limits != [0; 3]).then(|| ClientLimits {
        id: format!("ingress/{}/{}", id.namespace, id.name),
        rates: rate(per_second, Period::Second).into_iter().chain(rate(per_minute, Period::Minute)).collect(),
        concurrent_requests_max,
        exempt_ranges: [settings::LIMIT_WHITELIST, settings::LIMIT_ALLOWLIST]
            .map(|one| annotations.value(one))
            .concat(),
        status: annotations.value(settings::LIMIT_REQ_STATUS_CODE),
    })
}
