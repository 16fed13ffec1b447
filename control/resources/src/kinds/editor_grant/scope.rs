//! What an editor may write, so that it cannot hijack traffic, Secrets, identities or telemetry of another namespace.
//!
//! - A resource is *namespace-local* if it is exported only to the editor's namespaces. It may then name any host.
//! - Any other resource may claim only the editor's hosts. The compiler confines the destinations of routes, as for any
//!   tenant.
//! - A workload may register any routable address. Only TLS keeps the proxies of other namespaces from sending requests
//!   to whatever is there.
//! - A new kind does not compile until [`administrators_only`] classifies it.

use std::collections::BTreeSet;

use types::{ClusterDomain, Revision};

use super::EditorGrant;
use crate::{
    host::{MESH, covers},
    kinds::{
        FieldError, Id, Kind, Resource, Spec, StoredResource,
        acme_issuer::acme_hosts,
        check::ResourceCheck,
        destination_rule::{ClientTlsMode, ClientTlsSettings, DestinationRule},
        gateway_api::{AttachmentPoint, BackendValidation, Route},
        ingress::{Ingress, NGINX_PREFIX},
        peer_authentication::MutualTlsMode,
        proxy_settings::ProxySettings,
        service_entry::ServiceEntry,
        sidecar::Sidecar,
        telemetry::Telemetry,
        virtual_service::VirtualService,
    },
};

const MAKE_NAMESPACE_LOCAL: &str = "set exportTo: [\".\"], or ask an administrator";
const ASK_ADMINISTRATOR: &str = "ask an administrator";
/// Enough to use each capture group of a rewrite once.
const REFERENCES_MAX: usize = 9;
/// Maximum regex steps of a rewrite per byte of a path. Enough for a pattern of 100 characters with five groups.
const SUBMATCH_STEPS_MAX: usize = 512;

/// The namespaces and hosts of one editor.
#[derive(Debug)]
pub struct EditorScope {
    namespaces: BTreeSet<String>,
    /// Patterns.
    hosts: Vec<String>,
    /// The entries of `hosts` that the grants name.
    hostnames: Vec<String>,
    domain: ClusterDomain,
}

impl EditorScope {
    /// `grants`: those of the editor, each with its namespace.
    pub fn new<'a>(grants: impl Iterator<Item = (&'a str, &'a EditorGrant)>, domain: &ClusterDomain) -> Self {
        let mut scope =
            Self { namespaces: BTreeSet::new(), hosts: Vec::new(), hostnames: Vec::new(), domain: domain.clone() };
        for (namespace, grant) in grants {
            scope.namespaces.insert(namespace.to_owned());
            scope.hosts.push(format!("*.{namespace}.svc.{domain}"));
            scope.hosts.extend_from_slice(&grant.hostnames);
            scope.hostnames.extend_from_slice(&grant.hostnames);
        }
        scope
    }

    /// Why the editor may neither write nor delete the resource, whatever its content.
    pub fn check_name(&self, id: &Id) -> Option<FieldError> {
        if let Some(reason) = administrators_only(id.kind) {
            return Some(FieldError::new(
                id,
                "kind",
                format!("an editor cannot change a {}: {reason}", id.kind.name()),
                ASK_ADMINISTRATOR,
            ));
        }
        let own: Vec<_> = self.namespaces.iter().map(String::as_str).collect();
        let suggestion = if own.is_empty() {
            "it has no EditorGrant".to_owned()
        } else {
            format!("it may change {}", own.join(", "))
        };
        let message = format!("this editor cannot change the namespace {}", id.namespace);
        (!self.has_namespace(&id.namespace)).then(|| FieldError::new(id, "metadata.namespace", message, suggestion))
    }

    /// Why the editor may not write the resource; empty if it may.
    pub fn check(&self, resource: &Resource) -> Vec<FieldError> {
        if let Some(error) = self.check_name(&resource.id) {
            return vec![error];
        }
        let mut check = ResourceCheck::new(&resource.id);
        if let Spec::VirtualService(service) = &resource.spec {
            regex_rewrites(service, &mut check);
        }
        match &resource.spec {
            Spec::Service(service) if service.external_name().is_some() => {
                check.error(
                    "spec.type",
                    "an editor cannot send the callers of a Service to another host",
                    ASK_ADMINISTRATOR,
                );
            }
            Spec::Service(service) if service.cluster_ips().next().is_some() => {
                check.error("spec.clusterIP", "an editor cannot claim an IP address for the whole mesh", "remove it");
            }
            Spec::ServiceEntry(entry) => self.service_entry(entry, &mut check),
            Spec::VirtualService(service) if !self.is_namespace_local(&service.export_to) => {
                self.virtual_service(service, &mut check);
            }
            Spec::DestinationRule(rule) if names_file(rule) => {
                let message = "an editor cannot make a proxy read a file of its host";
                check.error("spec.trafficPolicy", message, "name a Secret in credentialName");
            }
            Spec::DestinationRule(rule) if !self.is_namespace_local(&rule.export_to) && rule.selector().is_none() => {
                self.destination_rule(rule, &mut check);
            }
            Spec::PeerAuthentication(policy)
                if policy
                    .mtls
                    .iter()
                    .chain(policy.port_level_mtls.values())
                    .any(|mtls| mtls.mode == MutualTlsMode::Disable) =>
            {
                let message = "an editor cannot make the callers of other namespaces send plaintext";
                check.error("spec", message, "use PERMISSIVE, or ask an administrator");
            }
            Spec::ApiProduct(product) => {
                for (index, host) in product.hosts.iter().enumerate() {
                    self.host(&format!("spec.hosts[{index}]"), &fully_qualified(host), ASK_ADMINISTRATOR, &mut check);
                }
            }
            Spec::BackendTlsPolicy(policy) => self.backend_names(&policy.validation, &mut check),
            Spec::Ingress(ingress) => self.ingress(resource, ingress, &mut check),
            Spec::KubernetesGateway(_) => self.acme(resource, &mut check),
            Spec::ListenerSet(set) if !self.has_namespace(set.parent_ref.target(&resource.id.namespace).namespace) => {
                check.error(
                    "spec.parentRef",
                    "an editor cannot add listeners to another namespace's Gateway",
                    ASK_ADMINISTRATOR,
                );
            }
            Spec::Sidecar(sidecar) if sidecar.ingress.iter().any(|listener| listener.endpoint().is_some()) => {
                check.error(
                    "spec.ingress",
                    "an editor cannot expose a port of a host by defaultEndpoint",
                    ASK_ADMINISTRATOR,
                );
            }
            Spec::Sidecar(sidecar) if opens_port(sidecar) => {
                let message = "an editor cannot make a sidecar open a port of its host";
                check.error(
                    "spec",
                    message,
                    "leave out captureMode: NONE, HTTP_PROXY and bind, or ask an administrator",
                );
            }
            Spec::Telemetry(telemetry) if reads_environment(telemetry) => {
                check.error("spec.tracing", "an editor cannot read the environment of proxies", "use a literal");
            }
            Spec::ProxySettings(settings) => proxy_settings(settings, &mut check),
            Spec::Objective(objective) => self.host("spec.service", &objective.service, ASK_ADMINISTRATOR, &mut check),
            Spec::HttpRoute(_) | Spec::GrpcRoute(_) | Spec::TlsRoute(_) | Spec::TcpRoute(_) | Spec::UdpRoute(_) => {
                let stored = StoredResource::new(resource.clone(), Revision::FIRST, Revision::FIRST);
                if let Some(route) = Route::of(&stored) {
                    self.route(route, &mut check);
                }
            }
            _ => {}
        }
        let [errors, _] = check.into_errors_and_warnings();
        errors
    }

    fn has_namespace(&self, namespace: &str) -> bool {
        self.namespaces.contains(namespace)
    }

    fn is_namespace_local(&self, export_to: &[String]) -> bool {
        !export_to.is_empty() && export_to.iter().all(|to| matches!(to.as_str(), "." | "~") || self.has_namespace(to))
    }

    /// Checks that a short or fully qualified host name belongs to the editor.
    fn host(&self, field: &str, host: &str, suggestion: &str, check: &mut ResourceCheck) {
        let host = self.domain.fqdn(host, &check.id().namespace);
        if !self.hosts.iter().any(|own| covers(own, &host)) {
            let message =
                format!("{host} is neither in this editor's namespaces nor in the hostnames of its EditorGrant");
            check.error(field, message, suggestion);
        }
    }

    /// No CA can validate the name of a Service, and failed orders count against the ACME account that all namespaces
    /// share.
    fn acme(&self, gateway: &Resource, check: &mut ResourceCheck) {
        for wanted in acme_hosts(gateway) {
            if !self.hostnames.iter().any(|own| covers(own, wanted.host)) {
                let message = format!("{} is not in the hostnames of this editor's EditorGrant", wanted.host);
                check.error(&wanted.field, message, ASK_ADMINISTRATOR);
            }
        }
    }

    fn service_entry(&self, entry: &ServiceEntry, check: &mut ResourceCheck) {
        if !self.is_namespace_local(&entry.export_to) {
            let message = "an editor's ServiceEntry would decide where other namespaces connect";
            check.error("spec.exportTo", message, MAKE_NAMESPACE_LOCAL);
        }
        let is_local = |host: &str| {
            let ip = host.parse::<std::net::IpAddr>().map(|ip| ip.to_canonical());
            host.ends_with("localhost") || ip.is_ok_and(|ip| ip.is_loopback() || ip.is_unspecified())
        };
        if entry.hosts.iter().chain(entry.endpoints.iter().map(|endpoint| &endpoint.address)).any(|host| is_local(host))
        {
            check.error("spec", "an editor cannot let workloads reach the loopback of their hosts", ASK_ADMINISTRATOR);
        }
    }

    fn virtual_service(&self, service: &VirtualService, check: &mut ResourceCheck) {
        for (index, host) in service.hosts.iter().enumerate() {
            self.host(&format!("spec.hosts[{index}]"), host, MAKE_NAMESPACE_LOCAL, check);
        }
        if !service.tcp.is_empty() && service.gateways.iter().any(|gateway| gateway != MESH) {
            check.error("spec.tcp", "a tcp route would take a whole port of a shared gateway", MAKE_NAMESPACE_LOCAL);
        }
    }

    fn ingress(&self, resource: &Resource, ingress: &Ingress, check: &mut ResourceCheck) {
        let of_certificates = ingress.tls.iter().flat_map(|tls| tls.hosts.clone());
        let of_default_backend = ingress.default_backend.as_ref().map(|_| "*".to_owned());
        for host in resource
            .claimed_hosts()
            .into_iter()
            .chain(of_certificates)
            .chain(of_default_backend)
            .collect::<BTreeSet<_>>()
        {
            if host == "*" {
                check.error(
                    "spec",
                    "a default backend, or a rule without a host, would get the requests for all hosts",
                    "name hostnames of the EditorGrant",
                );
            } else {
                self.host("spec.rules", &fully_qualified(&host), ASK_ADMINISTRATOR, check);
            }
        }
        let annotation = format!("{NGINX_PREFIX}backend-protocol");
        if resource.annotations.get(&annotation).is_some_and(|protocol| protocol.trim().ends_with(['s', 'S'])) {
            let message = "an editor cannot make a shared gateway accept any certificate";
            check.error(format_args!("metadata.annotations.{annotation}"), message, "use a BackendTLSPolicy");
        }
    }

    fn destination_rule(&self, rule: &DestinationRule, check: &mut ResourceCheck) {
        self.host("spec.host", &rule.host, MAKE_NAMESPACE_LOCAL, check);
        // Secrets and files are those of the caller. Other SANs let it present its certificate to another workload.
        let is_plain = |tls: &ClientTlsSettings| {
            tls.mode != ClientTlsMode::Disable
                && *tls == ClientTlsSettings { mode: tls.mode, ..ClientTlsSettings::default() }
        };
        for policy in rule.policies() {
            let mut settings = policy.port_level_settings.iter().map(|port| &port.tls).chain([&policy.tls]).flatten();
            if policy.tunnel.is_some() || !settings.all(|tls| is_plain(tls)) {
                let message = "for callers of other namespaces, an editor can set only a mode of tls other than DISABLE, and no tunnel";
                check.error("spec.trafficPolicy", message, MAKE_NAMESPACE_LOCAL);
            }
        }
    }

    /// With the name and the CA of another server, callers would accept that server at a workload's address.
    fn backend_names(&self, validation: &BackendValidation, check: &mut ResourceCheck) {
        let sans = &validation.subject_alt_names;
        for host in sans.iter().flat_map(|name| &name.hostname).chain([&validation.hostname]) {
            self.host("spec.validation", &fully_qualified(host), "use a DestinationRule with exportTo: [\".\"]", check);
        }
        if sans.iter().any(|name| name.uri.is_some()) {
            check.error("spec.validation.subjectAltNames", "an editor cannot name a URI", ASK_ADMINISTRATOR);
        }
    }

    fn route(&self, route: Route<'_>, check: &mut ResourceCheck) {
        let gateways = route.parent_refs.iter().filter(|parent| parent.attachment_point() == AttachmentPoint::Gateway);
        let mut targets = gateways.map(|parent| parent.target(&route.id.namespace));
        let Some(shared) = targets.find(|target| !self.has_namespace(target.namespace)) else { return };
        if route.hostnames.is_empty() {
            let message = format!("without hostnames, the route would take all traffic of a listener of {shared}");
            check.error("spec.hostnames", message, "name hostnames of the EditorGrant");
        }
        for (index, host) in route.hostnames.iter().enumerate() {
            self.host(&format!("spec.hostnames[{index}]"), &fully_qualified(host), ASK_ADMINISTRATOR, check);
        }
    }
}

/// In the Gateway API, unlike in Istio's kinds, a name without a dot is no Service.
fn fully_qualified(host: &str) -> String {
    if host.contains('.') { host.to_owned() } else { format!("{host}.") }
}

/// Whether the rule names a key, certificate or CRL by its path. A proxy may be able to read the keys of its host and
/// of an administrator.
fn names_file(rule: &DestinationRule) -> bool {
    rule.policies().any(|policy| {
        let mut settings = policy.port_level_settings.iter().map(|port| &port.tls).chain([&policy.tls]).flatten();
        settings.any(|tls| {
            let paths = [&tls.private_key, &tls.client_certificate, &tls.ca_certificates, &tls.ca_crl];
            paths.iter().any(|path| !path.is_empty())
        })
    })
}

/// Envoy replaces all matches without a limit: each search may read the rest of the path, and each reference copy all
/// of it.
fn regex_rewrites(service: &VirtualService, check: &mut ResourceCheck) {
    for (index, route) in service.http.iter().enumerate() {
        let Some(regex) = route.rewrite.as_ref().and_then(|rewrite| rewrite.uri_regex_rewrite.as_ref()) else {
            continue;
        };
        let field = format!("spec.http[{index}].rewrite.uriRegexRewrite");
        if !types::is_anchored_regex(&regex.r#match) {
            let message =
                "an editor's pattern must match at most once, since replacing many matches can stall a shared proxy";
            check.error(format_args!("{field}.match"), message, r"write a valid pattern with ^ before each alternative, and without both (?i) and a class such as [\W_]");
        }
        if types::submatch_steps(&regex.r#match) > SUBMATCH_STEPS_MAX {
            let message = "an editor's pattern is limited, since finding its groups can stall a shared proxy";
            check.error(format_args!("{field}.match"), message, "shorten it, or use fewer capture groups");
        }
        if regex.rewrite.matches('\\').count() > REFERENCES_MAX {
            let message = format!("an editor's rewrite can have at most {REFERENCES_MAX} references to groups");
            check.error(format_args!("{field}.rewrite"), message, ASK_ADMINISTRATOR);
        }
    }
}

/// The environment of a proxy can hold its secrets.
fn reads_environment(telemetry: &Telemetry) -> bool {
    let mut tags = telemetry.tracing.iter().flat_map(|tracing| tracing.custom_tags.values());
    tags.any(|tag| {
        tag.environment.is_some() || tag.formatter.iter().any(|format| format.value.contains("%ENVIRONMENT("))
    })
}

/// Other users of a host, or other hosts, could use such a port, and another process may need it.
fn opens_port(sidecar: &Sidecar) -> bool {
    sidecar.egress.iter().any(|listener| listener.bind_address().is_some())
        || sidecar.ingress.iter().any(|listener| listener.bind_address().is_some())
}

/// Why only administrators may change resources of this kind.
fn administrators_only(kind: Kind) -> Option<&'static str> {
    match kind {
        Kind::Service
        | Kind::ServiceEntry
        | Kind::VirtualService
        | Kind::DestinationRule
        | Kind::KubernetesGateway
        | Kind::ListenerSet
        | Kind::HttpRoute
        | Kind::GrpcRoute
        | Kind::TlsRoute
        | Kind::TcpRoute
        | Kind::UdpRoute
        | Kind::Ingress
        | Kind::RouteSettings
        | Kind::ReferenceGrant
        | Kind::BackendTlsPolicy
        | Kind::Secret
        | Kind::PeerAuthentication
        | Kind::RequestAuthentication
        | Kind::AuthorizationPolicy
        | Kind::Sidecar
        | Kind::ProxySettings
        | Kind::TrafficExtension
        | Kind::ConfigMap
        | Kind::RateLimit
        | Kind::ApiProduct
        | Kind::ApiClient
        | Kind::ApiKey
        | Kind::Telemetry
        | Kind::Rollout
        | Kind::RolloutState
        | Kind::Objective => None,
        Kind::EndpointSlice | Kind::Endpoints | Kind::WorkloadEntry => {
            Some("it can send other namespaces' proxies to any address")
        }
        Kind::InstanceName => Some("an applied one is never evicted, and all callers of its Service get it"),
        Kind::Gateway => Some("Istio's selects the proxies of all namespaces, unlike that of the Gateway API"),
        Kind::WorkloadGroup | Kind::RegistrationEntry | Kind::HostGrant | Kind::EditorGrant | Kind::SingleSignOn => {
            Some("it grants identities, labels or roles")
        }
        Kind::StoreGrant => Some("it grants access to the store"),
        Kind::AcmeIssuer | Kind::AcmeCertificate => Some("it makes the control plane connect to a CA"),
        Kind::HealthCheck => Some("it makes the proxies of all namespaces open connections and send its bytes"),
        Kind::IngressClass | Kind::GatewayClass | Kind::Namespace | Kind::NodeAddresses | Kind::TelemetryBackend => {
            Some("it applies to the whole mesh")
        }
        Kind::ClusterPeer | Kind::ServiceExport | Kind::ServiceImport | Kind::PeerState => {
            Some("it decides what other clusters may call")
        }
    }
}

fn proxy_settings(settings: &ProxySettings, check: &mut ResourceCheck) {
    if settings.joins_headers() {
        check.error("spec.headers", "an editor cannot join several headers in one value", ASK_ADMINISTRATOR);
    }
    let connection = settings.connection.as_ref();
    if connection.is_some_and(|one| one.proxy_protocol.is_some() || one.num_trusted_proxies.is_some()) {
        let message = "an editor cannot set proxyProtocol or numTrustedProxies, which let clients spoof their address";
        check.error("spec.connection", message, ASK_ADMINISTRATOR);
    }
}
