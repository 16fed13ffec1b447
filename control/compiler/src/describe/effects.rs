//! What a resource does to the requests of a service, in one sentence.

use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
    slice,
    sync::Arc,
};

use model::{HttpRoute, Placement, Policy, PolicyKind, RouteSelector, Routes};
use resources::{
    GoDuration, Id, MESH, ROOT_NAMESPACE, Spec, StoredResource, covers, intersection,
    kinds::{
        api::ApiProduct,
        authorization_policy::{Action, AuthorizationPolicy, is_dry_run},
        destination_rule::{ClientTlsMode, DestinationRule, LoadBalancerSettings, SimpleLb, TrafficPolicy},
        gateway::{Gateway, Server, gateway_id},
        gateway_api::{KubernetesGateway, ListenerSet},
        objective::Objective,
        peer_authentication::{MutualTlsMode, PeerAuthentication},
        policy_scope::Scope,
        proxy_settings::ProxySettings,
        rate_limit::RateLimit,
        request_authentication::RequestAuthentication,
        route_settings::RouteSettings,
        service_export::ServiceExport,
        sidecar::{OutboundTrafficMode, Sidecar},
        telemetry::{ProviderRef, Telemetry},
        virtual_service::VirtualService,
    },
    selects,
};

use super::{
    gateway_api, policies,
    routes::{self, RoutesByHost},
};
use crate::{
    attach::route_settings::{self, Settings},
    compile::CompiledMesh,
    mesh::{
        EndpointSource, Host,
        gateway_api::Resolver,
        policies::{applies_to, selector_applies_to},
        rollouts::state_of_host,
    },
    proxy::Proxy,
    translate::{Translator, is_from},
};

/// A service for which the effects of resources are described.
pub(super) struct DescribedService<'a> {
    compiled: &'a CompiledMesh,
    host: &'a Host,
    /// The namespace of the proxies whose policies are described: those of its workloads, or a gateway.
    namespace: &'a str,
    /// The labels of the proxies whose policies are described. For a service without workloads, its selector stands in
    /// for them.
    labels: Vec<&'a BTreeMap<String, String>>,
    by_host: &'a RoutesByHost,
    incoming: OnceCell<Vec<HttpRoute>>,
}

impl<'a> DescribedService<'a> {
    pub(super) fn new(compiled: &'a CompiledMesh, by_host: &'a RoutesByHost, host: &'a Host) -> Self {
        let mut labels: Vec<_> = host.endpoints().into_iter().map(|(_, workload)| &workload.labels).collect();
        if let (true, EndpointSource::Selector(selector)) = (labels.is_empty(), &host.source) {
            labels.push(selector);
        }
        Self { compiled, host, namespace: host.namespace(), labels, by_host, incoming: OnceCell::new() }
    }

    /// The policies of a gateway that routes to the service, each with its effect.
    pub(super) fn effects_at(&self, gateway: &Proxy) -> Vec<(&'a Arc<StoredResource>, String)> {
        let at_gateway = DescribedService {
            namespace: &gateway.namespace,
            labels: vec![&gateway.labels],
            incoming: self.incoming.clone(),
            ..*self
        };
        let effect = |stored| Some((stored, format!("At the gateway: {}", at_gateway.proxy_policy(stored)?)));
        self.compiled.snapshot.iter().filter_map(effect).collect()
    }

    /// The HTTP routes of all resources that forward to the service.
    fn incoming(&self) -> &[HttpRoute] {
        self.incoming.get_or_init(|| {
            let translator = Translator::new(self.compiled);
            let resources = routes::resources_of(self.by_host, &self.host.name);
            let resources = resources.filter_map(|id| self.compiled.snapshot.get(id));
            let all = resources.flat_map(|stored| routes::served(&translator, stored).http);
            all.filter(|route| RouteSelector::Backend(&self.host.name).selects(route)).collect()
        })
    }

    /// Whether a resource has a route for the service or to it. This saves translating the routes of all others.
    pub(super) fn may_concern(&self, id: &Id) -> bool {
        self.by_host.contains_key(&(self.host.name.clone(), Some(id.clone())))
    }

    /// Whether a resource has a route to the service.
    fn is_called_by(&self, id: &Id) -> bool {
        let stored = self.may_concern(id).then(|| self.compiled.snapshot.get(id)).flatten();
        stored
            .is_some_and(|stored| routes::routes_to(&Translator::new(self.compiled).routes_of(stored), &self.host.name))
    }

    /// What a resource does to the service's requests, in one sentence. `None` if the resource has no effect on them.
    /// `routes` are the resource's [served](routes::served) routes.
    pub(super) fn effect_of(&self, stored: &Arc<StoredResource>, routes: &Routes) -> Option<String> {
        match &stored.own().resource.spec {
            Spec::Service(_) | Spec::ServiceEntry(_) | Spec::ServiceImport(_) => self.declaration(stored),
            Spec::ServiceExport(export) => self.export(stored, export),
            Spec::HealthCheck(_) => self.health_check(stored),
            Spec::DestinationRule(rule) => self.destination_rule(stored, rule),
            Spec::Gateway(gateway) => self.gateway(stored, gateway),
            Spec::PeerAuthentication(policy) => self.peer_authentication(stored, policy),
            Spec::RequestAuthentication(_)
            | Spec::AuthorizationPolicy(_)
            | Spec::RateLimit(_)
            | Spec::ProxySettings(_)
            | Spec::TrafficExtension(_) => self.proxy_policy(stored),
            Spec::RouteSettings(settings) => self.route_settings(stored, settings),
            Spec::ApiProduct(product) => self.api_product(product),
            Spec::Sidecar(sidecar) => self.sidecar(stored, sidecar),
            Spec::Telemetry(telemetry) => self.telemetry(stored, telemetry),
            Spec::Rollout(_) => state_of_host(&self.compiled.snapshot, self.host)
                .filter(|_| stored.fqdn(&stored.id().name) == self.host.name)
                .map(|state| format!("Rollout from {}: {}.", state.stable, state.summary())),
            Spec::Objective(objective) => self.objective(stored, objective),
            Spec::VirtualService(_)
            | Spec::Ingress(_)
            | Spec::HttpRoute(_)
            | Spec::GrpcRoute(_)
            | Spec::TlsRoute(_)
            | Spec::TcpRoute(_)
            | Spec::UdpRoute(_) => self.routes(routes),
            Spec::KubernetesGateway(KubernetesGateway { listeners, .. })
            | Spec::ListenerSet(ListenerSet { listeners, .. }) => {
                gateway_api::listeners(self.compiled, stored, listeners, |route| self.is_called_by(route))
            }
            Spec::BackendTlsPolicy(_) => gateway_api::policy(self.compiled, stored, self.host),
            Spec::WorkloadEntry(_)
            | Spec::WorkloadGroup(_)
            | Spec::InstanceName(_)
            | Spec::NodeAddresses(_)
            | Spec::GatewayClass(_)
            | Spec::IngressClass(_)
            | Spec::SingleSignOn(_)
            | Spec::ReferenceGrant(_)
            | Spec::Namespace(_)
            | Spec::Secret(_)
            | Spec::AcmeIssuer(_)
            | Spec::AcmeCertificate(_)
            | Spec::RolloutState(_)
            | Spec::ConfigMap(_)
            | Spec::ClusterPeer(_)
            | Spec::PeerState(_)
            | Spec::RegistrationEntry(_)
            | Spec::HostGrant(_)
            | Spec::StoreGrant(_)
            | Spec::ApiClient(_)
            | Spec::ApiKey(_)
            | Spec::EditorGrant(_)
            | Spec::TelemetryBackend(_)
            | Spec::EndpointSlice(_)
            | Spec::Endpoints(_) => None,
        }
    }

    /// The effect of a policy that selects proxies, and that works alike in a sidecar and in a gateway.
    fn proxy_policy(&self, stored: &Arc<StoredResource>) -> Option<String> {
        match &stored.own().resource.spec {
            Spec::RequestAuthentication(policy) => self.request_authentication(stored, policy),
            Spec::AuthorizationPolicy(policy) => self.authorization_policy(stored, policy),
            Spec::RateLimit(limit) => self.rate_limit(stored, limit),
            Spec::ProxySettings(settings) => self.proxy_settings(stored, settings),
            Spec::TrafficExtension(extension) => {
                self.applies(stored, extension.scope()).then(|| "Runs a Lua script on matching requests.".to_owned())
            }
            _ => None,
        }
    }

    fn rate_limit(&self, stored: &StoredResource, limit: &RateLimit) -> Option<String> {
        let names = limit.route_names(&stored.id().namespace);
        let selects = |name: &String| self.incoming().iter().any(|route| RouteSelector::Name(name).selects(route));
        let applies = self.applies(stored, limit.targets()) && (names.is_empty() || names.iter().any(selects));
        let unit = limit.unit.name().to_lowercase();
        let scope = if limit.enforcement().is_global { "all proxies together" } else { "each proxy" };
        let verb = if limit.enforcement().is_dry_run { "Dry run, not enforced: limits" } else { "Limits" };
        applies.then(|| format!("{verb} {unit} to {}, for {scope}.", limit.rate().summary()))
    }

    fn route_settings(&self, stored: &StoredResource, spec: &RouteSettings) -> Option<String> {
        let namespace = &stored.id().namespace;
        let mut targets = spec.target_refs.iter().map(|target| route_settings::selector(target, namespace));
        let route = targets.find_map(|target| self.incoming().iter().find(|route| target.selects(route)))?;
        let resolver = Resolver::of(self.compiled);
        let at = |gateway| Placement { gateway, port: 0, namespace, labels: &stored.resource.labels };
        // A sidecar gets no protections, so the sentence names those apart from the other policies.
        let protections = match (Settings { stored, spec }).protections(resolver, at("*")) {
            Ok(protections) => protections,
            Err(reason) => return Some(format!("Closes its routes at gateways: {}.", reason.message)),
        };
        let attached = route_settings::apply(vec![route.clone()], resolver, at(MESH)).flat_map(|route| route.policies);
        let others: Vec<_> = attached.filter(|policy| is_from(&policy.source, stored.id())).collect();
        let parts = [(protections, " at gateways"), (others, "")].into_iter().filter(|(all, _)| !all.is_empty());
        let parts: Vec<_> = parts.map(|(all, place)| format!("{}{place}", policies::names(&all))).collect();
        (!parts.is_empty()).then(|| format!("Adds to its routes: {}.", parts.join("; ")))
    }

    fn api_product(&self, product: &ApiProduct) -> Option<String> {
        let routed = || self.incoming().iter().flat_map(|route| route.hosts.iter());
        let hosts = product.hosts.iter().filter(|own| routed().any(|host| intersection(own, host).is_some()));
        let hosts: Vec<_> = hosts.map(String::as_str).collect();
        let verb = if product.dry_run { "Dry run, not enforced: requires" } else { "Requires" };
        (!hosts.is_empty())
            .then(|| format!("{verb} the credentials of an API client for {}, at gateways.", hosts.join(", ")))
    }

    fn declaration(&self, stored: &Arc<StoredResource>) -> Option<String> {
        let ports: Vec<_> = self.host.ports.iter().map(|port| port.number.to_string()).collect();
        let ports = if ports.len() == 1 { format!("port {}", ports[0]) } else { format!("ports {}", ports.join(", ")) };
        Arc::ptr_eq(stored, &self.host.stored).then(|| format!("Declares the service with {ports}."))
    }

    fn export(&self, stored: &StoredResource, export: &ServiceExport) -> Option<String> {
        let peers = if export.to.is_empty() { "all other clusters".to_owned() } else { export.to.join(", ") };
        let merged = if export.merge { ", and lets local clients fail over to theirs" } else { "" };
        let is_for_host = stored.fqdn(&stored.id().name) == self.host.name;
        is_for_host.then(|| format!("Exports the service to {peers}{merged}."))
    }

    fn routes(&self, routes: &Routes) -> Option<String> {
        let hosts = routes::hosts(routes);
        if !hosts.contains(&&*self.host.name) && !routes::routes_to(routes, &self.host.name) {
            return None;
        }
        let mut seen = BTreeSet::new();
        let settings: Vec<_> =
            routes.http.iter().flat_map(notable_settings).filter(|one| seen.insert(one.clone())).collect();
        let local = format!(".{}.svc.{}", self.host.namespace(), self.compiled.snapshot.domain);
        let hosts: Vec<_> = hosts.into_iter().map(|host| host.strip_suffix(&local).unwrap_or(host)).collect();
        let hosts = if hosts == ["*"] { "all hosts".to_owned() } else { hosts.join(", ") };
        let settings = if settings.is_empty() { String::new() } else { format!(", with {}", settings.join(", ")) };
        Some(format!("Routes requests for {hosts}{settings}."))
    }

    /// Callers apply the rules of their own namespace, else those of the service's, else those of the mesh.
    fn destination_rule(&self, stored: &Arc<StoredResource>, rule: &DestinationRule) -> Option<String> {
        let namespace = &stored.id().namespace;
        if !covers(&self.compiled.snapshot.domain.fqdn(&rule.host, namespace), &self.host.name) {
            return None;
        }
        let owner = self.host.namespace();
        let client = if namespace == ROOT_NAMESPACE { owner } else { namespace };
        let effective = self.compiled.destination_rules.of(&self.host.name, owner, client);
        if !effective.iter().any(|rule| Arc::ptr_eq(rule, stored)) {
            return None;
        }
        let mut effects = rule.traffic_policy.as_ref().map_or_default(policy_settings);
        if !rule.subsets.is_empty() {
            let names: Vec<_> = rule.subsets.iter().map(|subset| &*subset.name).collect();
            effects.push(format!("can route to the subsets {}", names.join(", ")));
        }
        let callers = if rule.selector().is_some() {
            format!("Selected clients in {namespace}")
        } else if namespace == owner || namespace == ROOT_NAMESPACE {
            "Clients".to_owned()
        } else {
            format!("Clients in {namespace}")
        };
        let effects = if effects.is_empty() { "use the default settings".to_owned() } else { effects.join(", ") };
        Some(format!("{callers} {effects}."))
    }

    fn health_check(&self, stored: &Arc<StoredResource>) -> Option<String> {
        let rules = &self.compiled.destination_rules;
        let checks = rules.health_checks(&self.host.name, self.host.namespace(), &stored.id().namespace);
        let is_used = checks.iter().any(|check| Arc::ptr_eq(check, stored));
        is_used.then(|| "Clients run active health checks, and skip unhealthy endpoints.".to_owned())
    }

    /// A gateway matters if one of its virtual services routes to this service.
    fn gateway(&self, stored: &StoredResource, gateway: &Gateway) -> Option<String> {
        let routes_here = services_at(self.compiled, stored.id()).any(|(service, _)| self.is_called_by(service.id()));
        let port = |server: &Server| {
            let hosts: Vec<_> = server.host_names().map(|host| if host == "*" { "all hosts" } else { host }).collect();
            format!("port {} for {}", server.port.as_ref().map_or(0, |port| port.number), hosts.join(", "))
        };
        let ports: Vec<_> = gateway.servers.iter().map(port).collect();
        routes_here.then(|| format!("Accepts ingress traffic on {}.", ports.join("; ")))
    }

    fn peer_authentication(&self, stored: &StoredResource, policy: &PeerAuthentication) -> Option<String> {
        if stored.id().namespace == ROOT_NAMESPACE && policy.labels().is_some() {
            return None;
        }
        let mode = policy.mtls.as_ref().map_or_default(|mtls| mtls.mode);
        let accepts = match mode {
            MutualTlsMode::Strict => "Requires mutual TLS (STRICT)",
            MutualTlsMode::Permissive => "Accepts mutual TLS and plaintext (PERMISSIVE)",
            MutualTlsMode::Disable => "Disables mutual TLS",
            MutualTlsMode::Unset if policy.port_level_mtls.is_empty() => return None,
            MutualTlsMode::Unset => "Sets the mutual TLS mode for each port",
        };
        let narrower = if policy.selector.is_none() { ", unless a narrower policy says otherwise" } else { "" };
        self.labels
            .iter()
            .any(|labels| selector_applies_to(stored, policy.selector.as_ref(), self.host.namespace(), labels))
            .then(|| format!("{accepts}{narrower}."))
    }

    fn request_authentication(&self, stored: &StoredResource, policy: &RequestAuthentication) -> Option<String> {
        let issuers: Vec<_> = policy
            .jwt_rules
            .iter()
            .map(|rule| if rule.issuer.is_empty() { "any issuer" } else { &*rule.issuer })
            .collect();
        let applies = self.applies(stored, policy.scope()) && !issuers.is_empty();
        applies.then(|| format!("Verifies JWTs from {}, and rejects invalid ones.", issuers.join(", ")))
    }

    fn proxy_settings(&self, stored: &StoredResource, settings: &ProxySettings) -> Option<String> {
        let parts = [
            settings.headers.is_some().then_some("headers"),
            settings.compression.is_some().then_some("compression"),
            settings.max_request_body_bytes.is_some().then_some("the request body limit"),
            settings.connection.is_some().then_some("connections"),
        ];
        let parts: Vec<_> = parts.into_iter().flatten().collect();
        let applies = self.applies(stored, settings.scope()) && !parts.is_empty();
        applies.then(|| format!("Configures {} for inbound requests.", parts.join(", ")))
    }

    fn authorization_policy(&self, stored: &StoredResource, policy: &AuthorizationPolicy) -> Option<String> {
        if !self.applies(stored, policy.scope()) {
            return None;
        }
        let rules = match policy.rules.len() {
            1 => "its rule".to_owned(),
            count => format!("one of its {count} rules"),
        };
        let provider = policy.provider.as_ref().map_or_default(|provider| &*provider.name);
        let effect = match policy.action {
            Action::Allow if policy.rules.is_empty() => "Denies requests that no other policy allows".to_owned(),
            Action::Allow => format!("Allows requests that match {rules}; others need another policy"),
            Action::Deny => format!("Denies requests that match {rules}"),
            Action::Audit => format!("Audits requests that match {rules}"),
            Action::Custom => format!("Lets {provider} authorize requests that match {rules}"),
        };
        Some(if is_dry_run(stored) { format!("Dry run, not enforced: {effect}.") } else { format!("{effect}.") })
    }

    fn sidecar(&self, stored: &StoredResource, sidecar: &Sidecar) -> Option<String> {
        let namespace = &stored.id().namespace;
        let selector = sidecar.workload_selector.as_ref().map(|selector| &selector.labels);
        let selects_one = selector.is_none_or(|selector| self.labels.iter().any(|labels| selects(selector, labels)));
        let applies = (namespace == self.host.namespace() || namespace == ROOT_NAMESPACE) && selects_one;
        let effects = match sidecar.outbound_traffic_policy.as_ref()?.mode {
            OutboundTrafficMode::RegistryOnly => "may call only hosts in the service registry (REGISTRY_ONLY)",
            OutboundTrafficMode::AllowAny | OutboundTrafficMode::DynamicDns => {
                "may call hosts outside the service registry (ALLOW_ANY)"
            }
        };
        applies.then(|| format!("Its workloads {effects}."))
    }

    fn telemetry(&self, stored: &StoredResource, telemetry: &Telemetry) -> Option<String> {
        let names = |providers: &[ProviderRef]| {
            let names: Vec<_> = providers.iter().map(|provider| &*provider.name).collect();
            if names.is_empty() { String::new() } else { format!(" to {}", names.join(", ")) }
        };
        let traces = telemetry.tracing.iter().map(|entry| match entry.random_sampling_percentage {
            _ if entry.disable_span_reporting == Some(true) => "sends no traces".to_owned(),
            Some(share) => format!("samples {share} % of requests for tracing{}", names(&entry.providers)),
            None => format!("traces requests{}", names(&entry.providers)),
        });
        let logs = telemetry.access_logging.iter().map(|entry| match &entry.filter {
            _ if entry.disabled == Some(true) => "logs nothing".to_owned(),
            Some(filter) => format!("logs requests with {}{}", filter.expression, names(&entry.providers)),
            None => format!("logs requests{}", names(&entry.providers)),
        });
        let metrics = (!telemetry.metrics.is_empty()).then(|| "overrides metrics".to_owned());
        let effects: Vec<_> = traces.chain(logs).chain(metrics).collect();
        let narrower = if telemetry.is_namespace_wide() { ", unless a narrower resource says otherwise" } else { "" };
        let applies = !effects.is_empty() && self.applies(stored, telemetry.scope());
        applies.then(|| format!("Its proxy {}{narrower}.", effects.join(", ")))
    }

    fn objective(&self, stored: &StoredResource, objective: &Objective) -> Option<String> {
        let is_for = stored.fqdn(&objective.service) == self.host.name;
        is_for.then(|| format!("SLO: {}.", objective.summary()))
    }

    /// Whether a policy applies to one of the workloads.
    fn applies(&self, policy: &StoredResource, scope: Scope<'_>) -> bool {
        self.labels.iter().any(|labels| applies_to(scope, policy, &self.compiled.snapshot, self.namespace, labels))
    }
}

/// The virtual services of a gateway.
fn services_at<'a>(
    compiled: &'a CompiledMesh,
    gateway: &'a Id,
) -> impl Iterator<Item = (&'a Arc<StoredResource>, &'a VirtualService)> {
    let is_bound = move |(service, spec): &(&Arc<StoredResource>, &VirtualService)| {
        let mut gateways = spec.gateways.iter().filter(|name| *name != MESH);
        gateways.any(|name| gateway_id(name, &service.id().namespace) == *gateway)
    };
    compiled.snapshot.all::<VirtualService>().filter(is_bound)
}

/// The notable policies of a route, and its action unless that forwards.
fn notable_settings(route: &HttpRoute) -> impl Iterator<Item = String> {
    let of_policy = |policy: &Policy| {
        let name = match &*policy.kind {
            PolicyKind::Timeout(limit) if !limit.is_zero() => {
                return Some(format!("a timeout of {}", GoDuration(*limit)));
            }
            PolicyKind::Retry(retry) if retry.retries_max > 0 => "retries",
            PolicyKind::Fault(_) => "fault injection",
            PolicyKind::PathRewrite(_) | PolicyKind::HostRewrite(_) => "path or host rewrites",
            PolicyKind::RequestHeaders(_) | PolicyKind::ResponseHeaders(_) | PolicyKind::StatusHeaders { .. } => {
                "header manipulation"
            }
            kind if kind.restricts_access() => return Some(policies::names(slice::from_ref(policy))),
            _ => return None,
        };
        Some(name.to_owned())
    };
    let of_action = match route.action {
        model::Action::Forward(_) => None,
        model::Action::Redirect(_) => Some("redirects"),
        model::Action::Respond { .. } => Some("direct responses"),
        model::Action::Closed(_) => Some("closed routes"),
    };
    route.all_policies().filter_map(of_policy).chain(of_action.map(str::to_owned))
}

/// Describes the settings of a traffic policy.
fn policy_settings(policy: &TrafficPolicy) -> Vec<String> {
    let pool = policy.connection_pool.as_ref();
    let connections = pool.and_then(|pool| pool.tcp.as_ref()).map_or(0, |tcp| tcp.max_connections);
    let tls = policy.tls.as_ref().map(|tls| match tls.mode {
        ClientTlsMode::Disable => "use no TLS",
        ClientTlsMode::IstioMutual => "use mutual TLS",
        ClientTlsMode::Simple | ClientTlsMode::Mutual => "originate TLS",
    });
    let settings = [
        policy.load_balancer.as_deref().and_then(balancing).map(str::to_owned),
        (connections > 0).then(|| format!("open at most {connections} connections")),
        pool.and_then(|pool| pool.http.as_ref()).map(|_| "apply HTTP circuit breaking".to_owned()),
        policy.outlier_detection.as_ref().map(|_| "use outlier detection".to_owned()),
        tls.map(str::to_owned),
        (!policy.port_level_settings.is_empty()).then(|| "have port-level settings".to_owned()),
    ];
    settings.into_iter().flatten().collect()
}

fn balancing(balancer: &LoadBalancerSettings) -> Option<&'static str> {
    match balancer.simple {
        SimpleLb::Unspecified => balancer.consistent_hash.as_ref().map(|_| "balance by consistent hashing"),
        SimpleLb::Passthrough => Some("do not balance the load"),
        SimpleLb::LeastConn | SimpleLb::LeastRequest => Some("balance by least request"),
        SimpleLb::Random => Some("use random load balancing"),
        SimpleLb::RoundRobin => Some("balance by round robin"),
    }
}
