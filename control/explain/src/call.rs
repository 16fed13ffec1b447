//! Explains a call that a user describes: finds the caller, and the proxy at which the call enters the mesh.

use std::collections::BTreeSet;

use compiler::{CalledInstance, CompiledMesh, NodeType, Proxy, ServiceHost, TLS_MODE_LABEL};
use filters::{Direction, RecordedAttributes, without_port};
use http::{HeaderName, HeaderValue, header::HOST};
use message::RequestHead;
use proto::mesh::{
    ExplainRequest, ExplainStep, ObservedProxy, ProxyCalls, ProxyProperties, ReportedCall,
    explain_step::{Outcome, Stage},
};
use resources::{
    Protocol,
    kinds::{gateway_api::GATEWAY_LABEL, ingress::CLASS_LABEL, workload_entry::WorkloadEntry},
};
use types::names::ClusterName;
use xds::Routes;

use crate::{
    proxies::{Proxies, ProxyXds, display_name, identity, replica_key, workload_name},
    walk::{self, Client, Walk},
};

/// The most versions of a caller that are followed.
const CALLERS_MAX: usize = 8;
/// As the method of a request, a connection without HTTP.
const TCP: &str = "TCP";

/// Why a call cannot be explained.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExplainError {
    /// A part of the request is malformed.
    #[error("{0:?} is not {1}")]
    Malformed(String, &'static str),
    /// The call is TCP, and its host does not have exactly one port.
    #[error("add a port, as in {0}:PORT, or a request such as 'GET /'")]
    NoPort(String),
}

/// The steps of a call. `reported`: the connected proxies, of which `states` has the health.
pub fn explain(
    compiled: &CompiledMesh,
    request: &ExplainRequest,
    reported: &[ProxyCalls],
    states: &[ObservedProxy],
) -> Result<Vec<ExplainStep>, ExplainError> {
    let proxies = Proxies::new(compiled, reported, states);
    let mut walk = Walk::new(&proxies, RecordedAttributes::All);
    let address = Some(&request.address).filter(|text| !text.is_empty());
    let address = address.map(|text| text.parse().map_err(|_| malformed(text, "an IP address"))).transpose()?;
    if request.from.is_empty() {
        walk.address = address.unwrap_or(walk.address);
        let target = Target::parse(compiled, request, "default", reported)?;
        walk.state_assumption(&target);
        walk.call_from_external_client(&target, &request.to);
        return Ok(walk.explanation.steps);
    }
    let mut callers = find(&proxies, &request.from);
    if callers.is_empty() {
        let caller = default_sidecar(&request.from);
        identity(&caller, compiled.trust_domain()).ok_or_else(|| malformed(&request.from, "NAME or NAMESPACE/NAME"))?;
        let text =
            format!("no running workload is called {}: assuming the service account with that name", request.from);
        walk.step(Stage::Name, Outcome::Warning, text, String::new());
        callers.push(caller);
    }
    if callers.len() > CALLERS_MAX {
        let text = format!("only {CALLERS_MAX} of {} different callers follow: name one workload", callers.len());
        walk.step(Stage::Name, Outcome::Indeterminate, text, String::new());
    }
    for caller in callers.iter().take(CALLERS_MAX) {
        let own = caller.id.split('~').nth(1).and_then(|own| own.parse().ok());
        walk.address = address.or(own).unwrap_or(walk.address);
        let target = Target::parse(compiled, request, &caller.namespace, reported)?;
        walk.state_assumption(&target);
        walk.call_from(&proxies.xds(caller), &target);
    }
    Ok(walk.explanation.steps)
}

/// What is called.
struct Target<'a> {
    name: String,
    port: Option<u16>,
    host: Option<ServiceHost<'a>>,
    /// The instance of the host that is called. `None` unless the call names one.
    instance: Option<CalledInstance<'a>>,
    request: Option<RequestHead>,
    /// Neither the user nor the port says whether it is HTTP.
    is_protocol_assumed: bool,
}

impl<'a> Target<'a> {
    fn parse(
        compiled: &'a CompiledMesh,
        call: &ExplainRequest,
        namespace: &str,
        reported: &[ProxyCalls],
    ) -> Result<Self, ExplainError> {
        if call.to.contains("://") {
            return Err(malformed(&call.to, "HOST or HOST:PORT; give a path as a request, such as 'GET /a'"));
        }
        let to = call.to.to_ascii_lowercase();
        let name = without_port(&to);
        let port =
            to.get(name.len() + 1..).map(|port| port.parse().map_err(|_| malformed(port, "a port"))).transpose()?;
        let name = name
            .split_once('/')
            .map_or(name.to_owned(), |(namespace, name)| compiled.snapshot.domain.fqdn(name, namespace));
        let instance = compiled.find_instance(&name, port, namespace);
        let (name, port) = instance.as_ref().map_or((name, port), |one| (one.host.name().to_owned(), one.port));
        let host = compiled.find_host(&name, namespace);
        let ports = host.map_or_default(ServiceHost::ports);
        let protocol_of = |port| ports.iter().find(|(own, _)| *own == port).map(|(_, protocol)| *protocol);
        // The proxies detect the protocol of an undeclared port, and the routes for HTTP then apply.
        let is_http = |port| match protocol_of(port) {
            Some(Protocol::Unknown) => host.is_some_and(|host| !has_only_tcp_calls(host.name(), port, reported)),
            protocol => protocol.is_some_and(Protocol::is_http),
        };
        let (port, is_http) = match (port, &ports[..]) {
            (Some(port), _) | (None, &[(port, _)]) => (Some(port), is_http(port)),
            (None, _) if call.method == TCP => return Err(ExplainError::NoPort(call.to.clone())),
            (None, []) => (None, true),
            (None, _) if call.method.is_empty() => return Err(ExplainError::NoPort(call.to.clone())),
            (None, _) => (None, true),
        };
        let authority =
            if to.ends_with(&format!(":{}", port.unwrap_or_default())) { authority(&name, port) } else { name.clone() };
        let is_http = if call.method.is_empty() { is_http } else { call.method != TCP };
        let request = is_http.then(|| request(call, &authority)).transpose()?;
        let is_protocol_assumed = call.method.is_empty() && port.and_then(protocol_of) == Some(Protocol::Unknown);
        Ok(Self { name, port, host, instance, request, is_protocol_assumed })
    }

    /// The port of its host that it means.
    fn service_port(&self) -> Option<u16> {
        let ports = self.host?.ports();
        let mut http = ports.iter().filter(|(_, protocol)| protocol.is_http()).map(|(port, _)| *port);
        self.port.or_else(|| http.clone().find(|port| *port == 80)).or_else(|| http.next())
    }
}

/// Whether a port has been called, and never by HTTP.
fn has_only_tcp_calls(host: &str, port: u16, reported: &[ProxyCalls]) -> bool {
    let is_to_port = |call: &&ReportedCall| matches!(ClusterName::parse(&call.cluster), Some(ClusterName::Outbound { port: own, host: name, .. }) if own == port && name == host);
    let mut calls = reported.iter().flat_map(|proxy| &proxy.calls).filter(is_to_port).peekable();
    calls.peek().is_some() && calls.all(|call| !call.http || call.method == "CONNECT")
}

fn authority(name: &str, port: Option<u16>) -> String {
    port.map_or_else(|| name.to_owned(), |port| format!("{name}:{port}"))
}

fn request(
    ExplainRequest { method, path, headers, .. }: &ExplainRequest,
    authority: &str,
) -> Result<RequestHead, ExplainError> {
    let (method, path) = if method.is_empty() { ("GET", "/") } else { (&**method, &**path) };
    let head = walk::request(method, authority, path);
    let mut head = head.ok_or_else(|| malformed(&format!("{method} {authority}{path}"), "a valid request"))?;
    for header in headers {
        // The value may be a token, so no message quotes it.
        let (name, value) = header.split_once(':').ok_or_else(|| malformed("a header", "NAME: VALUE"))?;
        let name: HeaderName = name.trim().parse().map_err(|_| malformed(name, "the name of a header"))?;
        let invalid = || malformed(name.as_str(), "a valid header");
        let value: HeaderValue = value.trim().parse().map_err(|_| invalid())?;
        if name == HOST {
            head.headers.remove(HOST);
        }
        head.headers.append(name, value);
    }
    Ok(head)
}

fn malformed(text: &str, expected: &'static str) -> ExplainError {
    ExplainError::Malformed(text.to_owned(), expected)
}

/// The connected proxies, then the registered ones.
fn all_proxies(proxies: &Proxies<'_>) -> Vec<Proxy> {
    let entries =
        proxies.compiled.snapshot.all::<WorkloadEntry>().filter(|(_, entry)| entry.labels.contains_key(TLS_MODE_LABEL));
    let registered = entries.map(|(stored, entry)| {
        let id = stored.id();
        let name = id.name.strip_suffix(&format!(".{}", entry.service_account)).unwrap_or(&id.name);
        Proxy::of_entry(name, &id.namespace, entry)
    });
    let connected: BTreeSet<_> = proxies.connected.iter().map(|one| (&*one.namespace, workload_name(one))).collect();
    let others = registered.filter(|one| !connected.contains(&(&*one.namespace, workload_name(one))));
    proxies.connected.iter().cloned().chain(others).collect()
}

/// The proxies that `NAME` or `NAMESPACE/NAME` means, one of each set of replicas. It names a workload, a Service, a
/// Gateway, the label `app`, the owner of pods, or a service account; the first match wins.
fn find(proxies: &Proxies<'_>, text: &str) -> Vec<Proxy> {
    let (namespace, name) = text.split_once('/').unwrap_or(("default", text));
    let mut all = all_proxies(proxies);
    all.retain(|proxy| proxy.namespace == namespace);
    let has_label = |proxy: &Proxy, label: &str| proxy.labels.get(label).is_some_and(|value| value == name);
    let matchers: [&dyn Fn(&Proxy) -> bool; 4] = [
        &|proxy| workload_name(proxy) == name,
        &|proxy| proxies.compiled.hosts_of(proxy).iter().any(|host| host.id().name == name),
        &|proxy| {
            [GATEWAY_LABEL, CLASS_LABEL, "app", "istio", types::pod::WORKLOAD_LABEL]
                .iter()
                .any(|label| has_label(proxy, label))
        },
        &|proxy| proxy.service_account == name,
    ];
    let Some(is_match) = matchers.iter().find(|is_match| all.iter().any(is_match)) else { return Vec::new() };
    let mut seen = BTreeSet::new();
    all.retain(|proxy| is_match(proxy) && seen.insert(replica_key(proxy)));
    all
}

/// The sidecar that a workload of a service account gets by default.
fn default_sidecar(text: &str) -> Proxy {
    let (namespace, name) = text.split_once('/').unwrap_or(("default", text));
    Proxy::from(ProxyProperties {
        id: format!("sidecar~~{name}.{namespace}~"),
        namespace: namespace.to_owned(),
        service_account: name.to_owned(),
        labels: [("app".to_owned(), name.to_owned())].into(),
        ..ProxyProperties::default()
    })
}

impl Walk<'_> {
    fn state_assumption(&mut self, target: &Target<'_>) {
        if target.is_protocol_assumed {
            let text = match target.request {
                Some(_) => "the port declares no protocol: assuming GET /; for a connection without HTTP, add TCP",
                None => "the port declares no protocol: assuming TCP, as in its observed calls",
            };
            self.step(Stage::Name, Outcome::Ok, text.to_owned(), String::new());
        }
    }

    fn call_from(&mut self, xds: &ProxyXds, target: &Target<'_>) {
        let request = target.request.as_ref();
        let name = display_name(&xds.proxy);
        let state = self.proxies.state(&xds.proxy);
        let rejections =
            state.iter().flat_map(|one| &one.state).flat_map(|state| &state.types).filter(|one| one.rejected > 0);
        let rejections = rejections.map(|one| format!("it runs an older configuration: {}", one.reject_reason));
        for problem in state.iter().flat_map(|state| state.problems.clone()).chain(rejections) {
            self.step(
                Stage::Name,
                Outcome::Warning,
                format!("the proxy of {name} has a problem: {problem}"),
                String::new(),
            );
        }
        if let Some(CalledInstance { name, host, is_registered, needs_lookup, .. }) = &target.instance {
            let (text, resource) = (format!("the instance {name} of {}", host.name()), host.id().to_string());
            if !is_registered {
                let text = format!("{text} is not registered, so the connection is refused");
                return self.fail(Stage::Name, "", text, resource, "start it, or call the Service".to_owned());
            }
            let text = format!("only {text} gets the call, whichever subset or instances the steps below name");
            self.step(Stage::Name, Outcome::Ok, text, resource);
            if *needs_lookup {
                let text =
                    "the call is plaintext instead, unless the application has looked up a Service of that namespace";
                self.step(Stage::Name, Outcome::Warning, text.to_owned(), String::new());
            }
        }
        if xds.proxy.node_type == NodeType::Sidecar {
            let compiled = self.proxies.compiled;
            let own = ProxyProperties::from(&xds.proxy).tcp_outbound.into_iter().find(|one| {
                let host = compiled.find_host(&one.name, &xds.proxy.namespace).map(ServiceHost::name);
                host.is_some()
                    && host == target.host.map(ServiceHost::name)
                    && Some(one.target_port) == target.port.map(u32::from)
            });
            return match own.and_then(|own| u16::try_from(own.port).ok()) {
                Some(port) => {
                    self.connect_to(xds, (port, Direction::Outbound), &Client::plaintext(self.address), request);
                }
                None => self.through_sidecar(xds, &authority(&target.name, target.port), request),
            };
        }
        let service = target.host.filter(|host| host.selector().is_some()).zip(target.service_port());
        if let Some((host, port)) = service {
            let text = format!("assuming that a route of the gateway {name} sends it to {}", host.name());
            self.step(Stage::Name, Outcome::Ok, text, host.id().to_string());
            let cluster = ClusterName::Outbound { port, subset: "", host: host.name() }.to_string();
            self.cluster(xds, (&cluster, None), request, "");
        } else if !self.enter_gateway(xds, target, false) {
            self.no_gateway(target);
        }
    }

    /// A caller without a proxy calls a gateway by one of its hosts or by its name `to`, or the workloads of a Service.
    fn call_from_external_client(&mut self, target: &Target<'_>, to: &str) {
        let is_gateway = |proxy: &Proxy| proxy.node_type == NodeType::Gateway;
        let named: Vec<_> = find(self.proxies, without_port(to)).into_iter().filter(is_gateway).collect();
        let service = target.host.filter(|host| host.selector().is_some() && named.is_empty());
        if let Some((host, port)) = service.zip(target.service_port()) {
            return self.call_workloads(host, port, target.request.as_ref());
        }
        let is_named = !named.is_empty();
        let gateways = if is_named { named } else { all_proxies(self.proxies) };
        let mut seen = BTreeSet::new();
        let mut is_served = false;
        for gateway in gateways.iter().filter(|proxy| is_gateway(proxy) && seen.insert(replica_key(proxy))) {
            is_served |= self.enter_gateway(&self.proxies.xds(gateway), target, is_named);
        }
        if !is_served {
            self.no_gateway(target);
        }
    }

    fn call_workloads(&mut self, host: ServiceHost<'_>, port: u16, request: Option<&RequestHead>) {
        let text = format!("a caller without a proxy connects to a workload of {} by its address", host.name());
        self.step(Stage::Name, Outcome::Ok, text, host.id().to_string());
        let mut seen = BTreeSet::new();
        let mut count = 0;
        for (name, entry) in host.workloads() {
            let Some(port) = host.target_port(port, entry) else { continue };
            count += 1;
            let callee = self.proxies.of_workload(name, &host.id().namespace, entry, port);
            if self.proxies.has_proxy(entry, port) && seen.insert(replica_key(&callee)) {
                let client = Client::plaintext(self.address);
                self.connect_to(&self.proxies.xds(&callee), (port, Direction::Inbound), &client, request);
            }
        }
        if count == 0 {
            let fix = "start a workload, or correct the port or the selector".to_owned();
            self.fail(Stage::Endpoints, "", format!("no workload serves port {port}"), host.id().to_string(), fix);
        }
    }

    /// Connects to the listener of a gateway that serves the host; with `any_host`, to the first one otherwise. False
    /// without one.
    fn enter_gateway(&mut self, xds: &ProxyXds, target: &Target<'_>, any_host: bool) -> bool {
        let request = target.request.as_ref();
        let header = request.and_then(|head| head.headers.get_str(HOST));
        let authority = header.unwrap_or(&target.name);
        without_port(authority).clone_into(&mut self.host);
        let plaintext = Client::plaintext(self.address);
        let clients = [Client { uses_tls: true, server_name: Some(self.host.clone()), ..plaintext.clone() }, plaintext];
        let mut entries = Vec::new();
        for (_, listener) in xds.listeners.iter().flatten() {
            let port = listener.address.port();
            for client in clients.iter().filter(|_| target.port.is_none_or(|wanted| wanted == port)) {
                let Some(chain) = client.chain(listener, request.is_some()) else { continue };
                let serves_host = match chain.http().map(|config| &config.routes) {
                    Some(Routes::Rds(name, _)) => {
                        self.proxies.table(xds, name).is_ok_and(|table| table.routes.has_virtual_host(authority))
                    }
                    Some(Routes::Inline(table)) => table.has_virtual_host(authority),
                    // A TCP port serves every host, so the call has to name the port, or the chain its SNI.
                    None => target.port.is_some() || listener.only_chain().is_none(),
                };
                let is_passed_through = chain.http().is_none() && listener.only_chain().is_none();
                if (serves_host || any_host) && (chain.tls.is_some() || is_passed_through) == client.uses_tls {
                    entries.push(((!serves_host, !client.uses_tls), port, client, chain.http().is_some()));
                }
            }
        }
        let Some((_, port, client, is_http)) = entries.into_iter().min_by_key(|(rank, ..)| *rank) else { return false };
        let text = format!("the gateway {} accepts it on port {port}", display_name(&xds.proxy));
        self.step(Stage::Name, Outcome::Ok, text, String::new());
        let default = walk::request("GET", authority, "/").filter(|_| is_http);
        self.connect_to(xds, (port, Direction::Inbound), client, request.or(default.as_ref()));
        true
    }

    fn no_gateway(&mut self, target: &Target<'_>) {
        let text = format!("no running gateway serves {}", authority(&target.name, target.port));
        let fix =
            "check the hosts of the Gateway and of its routes, and that its selector matches a gateway".to_owned();
        self.fail(Stage::Name, "", text, String::new(), fix);
    }
}
