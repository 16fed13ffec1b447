//! The steps from a cluster to the proxies of its endpoints.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

use compiler::{NodeType, Proxy, ServiceHost};
use filters::Direction;
use message::RequestHead;
use proto::mesh::{
    ProxyProperties,
    explain_step::{Outcome, Stage},
};
use resources::{
    Id, Kind,
    kinds::{destination_rule::DestinationRule, workload_entry::WorkloadEntry},
    selects,
};
use types::names::{ClusterName, PASSTHROUGH_CLUSTER, VERSION_SUBSET_PREFIX};
use xds::{ClusterConfig, Discovery, EndpointConfig, Transport};

use crate::{
    proxies::{ProxyXds, display_name, identity, replica_key, workload_name},
    walk::{Client, Indeterminate, Walk},
};

/// The most endpoints or proxies that a step names.
const NAMED_MAX: usize = 3;

/// A cluster of a host in the service registry.
struct Destination<'a> {
    cluster: &'a ClusterConfig,
    host: ServiceHost<'a>,
    port: u16,
    subset: &'a str,
    rules: Vec<Id>,
}

impl Walk<'_> {
    /// A proxy sends the call to a cluster, which gets `percent` of such calls. `route`: the resource that has chosen
    /// it.
    pub(crate) fn cluster(
        &mut self,
        xds: &ProxyXds,
        (name, percent): (&str, Option<u64>),
        request: Option<&RequestHead>,
        route: &str,
    ) {
        let compiled = self.proxies.compiled;
        let text = cluster_text(name) + &percent.map_or_default(|percent| format!(" ({percent} %)"));
        self.explanation.destinations.push(text.clone());
        let found = match xds.cluster(name) {
            Ok(found) => found,
            Err(error) => return self.rejected(xds, &error),
        };
        let Some(ClusterName::Outbound { port, subset, host: host_name }) = ClusterName::parse(name) else {
            return if name == PASSTHROUGH_CLUSTER {
                self.step(Stage::Destination, Outcome::Ok, "it leaves the mesh (ALLOW_ANY)".to_owned(), String::new());
            } else {
                let fix = "see the conditions of the route: 'meshstore mesh get all -A -o wide'".to_owned();
                self.fail(Stage::Destination, name, "the route has no valid backend".to_owned(), route.to_owned(), fix);
            };
        };
        let host = compiled.find_host(host_name, &xds.proxy.namespace);
        let (Some((cluster, endpoints)), Some(host)) = (found, host) else {
            // A route is named `KIND NAMESPACE/NAME`.
            let author = route.split([' ', '/']).nth(1).unwrap_or_default();
            let (problem, fix) = match host.map(ServiceHost::ports) {
                None => (format!("the host {host_name} does not exist"), self.similar(host_name, author)),
                Some(ports) if ports.iter().all(|(own, _)| *own != port) => {
                    (format!("{host_name} has no port {port}"), "correct the port of the route".to_owned())
                }
                Some(_) => (
                    format!("no DestinationRule defines the subset {subset} of {host_name}"),
                    "add the subset, or correct the route".to_owned(),
                ),
            };
            return self.fail(Stage::Destination, name, format!("{problem}: 503"), route.to_owned(), fix);
        };
        let destination = Destination {
            cluster: &cluster,
            host,
            port,
            subset,
            rules: compiled.destination_rules_of(host, &xds.proxy),
        };
        let rules = destination.rules.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let rollout = Id { kind: Kind::Rollout, ..host.id().clone() };
        let decided_by = if subset.starts_with(VERSION_SUBSET_PREFIX) { rollout.to_string() } else { rules.clone() };
        self.step(Stage::Destination, Outcome::Ok, text, decided_by);
        let thresholds = &cluster.thresholds;
        let limits = [
            (thresholds.connections, "connections"),
            (thresholds.requests, "requests"),
            (thresholds.pending, "pending requests"),
        ];
        let limits: Vec<_> =
            limits.iter().filter(|(max, _)| *max < u32::MAX).map(|(max, what)| format!("{max} {what}")).collect();
        if !limits.is_empty() {
            self.step(Stage::Limits, Outcome::Ok, format!("circuit breaking at {}", limits.join(", ")), rules);
            self.explanation.indeterminate.push(Indeterminate::CircuitBreaker(limits));
        }
        if matches!(cluster.discovery, Discovery::Dns(_) | Discovery::DynamicForwardProxy(_)) {
            self.step(
                Stage::Endpoints,
                Outcome::Ok,
                "the proxy resolves them by DNS".to_owned(),
                host.id().to_string(),
            );
            return self.without_proxy(host.name(), &cluster.transport, name);
        }
        let serving: Vec<_> = endpoints.iter().filter(|endpoint| !endpoint.is_terminating).cloned().collect();
        self.endpoints(xds, &destination, &serving, request);
    }

    fn endpoints(
        &mut self,
        xds: &ProxyXds,
        to: &Destination<'_>,
        endpoints: &[EndpointConfig],
        request: Option<&RequestHead>,
    ) {
        let unhealthy = self.proxies.state(&xds.proxy).map_or_default(|state| &state.unhealthy[..]);
        let problem = |endpoint: &EndpointConfig| {
            let address = endpoint.address.to_string();
            let reported = unhealthy.iter().find(|one| one.address == address).map(|one| one.reason.as_str());
            Some(format!("{address}: {}", reported.or((!endpoint.healthy).then_some("not ready"))?))
        };
        let unhealthy: Vec<_> = endpoints.iter().filter_map(problem).collect();
        let healthy = endpoints.len() - unhealthy.len();
        let reasons: Vec<_> = unhealthy.iter().take(NAMED_MAX).map(|reason| format!("; {reason}")).collect();
        let text = format!("{healthy} of {} healthy{}", endpoints.len(), reasons.concat());
        let resource = to.host.id().to_string();
        if endpoints.is_empty() {
            self.no_endpoints(to);
            return self.hypothetical_workload(xds, to, request);
        } else if healthy == 0 {
            let fix = "check the workloads, and the network to them".to_owned();
            self.fail(Stage::Endpoints, &to.cluster.name, text, resource, fix);
        } else {
            self.step(
                Stage::Endpoints,
                if unhealthy.is_empty() { Outcome::Ok } else { Outcome::Warning },
                text,
                resource,
            );
        }
        let workloads = to.host.workloads().into_iter().filter_map(|(name, entry)| {
            Some((SocketAddr::new(entry.address.parse().ok()?, to.host.target_port(to.port, entry)?), (name, entry)))
        });
        let workloads: BTreeMap<_, _> = workloads.collect();
        let mut replicas = BTreeSet::new();
        let mut others = BTreeSet::new();
        for endpoint in endpoints {
            let transport = to.cluster.transport_of(&endpoint.transport_labels);
            let port = endpoint.address.port();
            if endpoint.is_remote_gateway() {
                continue;
            }
            let workload = workloads.get(&endpoint.address);
            if workload.is_some_and(|(_, entry)| entry.has_istio_sidecar()) {
                if others.insert("with Istio's sidecar") {
                    self.with_istio_sidecar(&endpoint.address.to_string(), transport);
                }
                continue;
            }
            match workload.filter(|(_, entry)| self.proxies.has_proxy(entry, port)) {
                Some((name, entry)) => {
                    let callee = self.proxies.of_workload(name, &to.host.id().namespace, entry, port);
                    if replicas.insert(replica_key(&callee)) {
                        self.hop(xds, transport, (&callee, port), request);
                    }
                }
                None if others.insert("without a proxy") => {
                    self.without_proxy(&endpoint.address.to_string(), transport, &to.cluster.name);
                }
                None => {}
            }
        }
        self.peers(xds, &to.cluster.name, endpoints);
    }

    /// Reports why a cluster has no endpoints.
    fn no_endpoints(&mut self, to: &Destination<'_>) {
        let Destination { host, port, subset, .. } = *to;
        let workloads = host.workloads();
        let is_selected = |proxy: &&Proxy| {
            proxy.namespace == host.id().namespace
                && host.selector().is_some_and(|selector| selects(selector, &self.proxies.compiled.labels_of(proxy)))
        };
        let not_ready: Vec<_> = self.proxies.connected.iter().filter(is_selected).take(NAMED_MAX).collect();
        let mut resource = host.id().to_string();
        let (text, fix) =
            if !workloads.is_empty() && workloads.iter().all(|(_, one)| host.target_port(port, one).is_none()) {
                (
                    format!("no workload has the targetPort of port {port}"),
                    "name the workload's port like the targetPort".to_owned(),
                )
            } else if let Some((rule, labels)) = self.subset(to).filter(|_| !workloads.is_empty()) {
                resource = rule.to_string();
                let text = format!(
                    "the subset {subset} selects {}, which none of the {} workloads has",
                    labels_text(labels),
                    workloads.len()
                );
                (text, "start such a workload, or correct the subset's labels".to_owned())
            } else if !workloads.is_empty() {
                (
                    "none can be used".to_owned(),
                    "check the Secret that the DestinationRule or BackendTLSPolicy names".to_owned(),
                )
            } else if let Some(first) = not_ready.first() {
                let ports: Vec<_> =
                    ProxyProperties::from(*first).inbound.iter().map(|one| one.target_port.to_string()).collect();
                let names: Vec<_> = not_ready.iter().map(|proxy| workload_name(proxy)).collect();
                let problems = self.proxies.state(first).into_iter().flat_map(|state| &state.problems);
                let problems: Vec<_> = problems.map(|problem| format!("; {problem}")).collect();
                let fix = if ports.is_empty() {
                    "give its proxy the application's port, by --port or --inbound".to_owned()
                } else {
                    format!(
                        "check that the application listens on port {}, and passes its readiness probe",
                        ports.join(", ")
                    )
                };
                (
                    format!(
                        "the proxy of {} runs, but its application is not ready{}",
                        names.join(", "),
                        problems.concat()
                    ),
                    fix,
                )
            } else if host.id().kind == Kind::ServiceImport {
                let text = "no cluster that exports it has a ready workload behind an east-west gateway";
                (text.to_owned(), "start a workload, or see 'meshstore federation status'".to_owned())
            } else {
                let text = host.selector().map_or_else(
                    || "it lists none".to_owned(),
                    |labels| format!("no workload has {}", labels_text(labels)),
                );
                (text, "start a workload, or correct the selector".to_owned())
            };
        self.fail(Stage::Endpoints, &to.cluster.name, format!("no endpoints: {text}"), resource, fix);
    }

    /// The rule that defines the subset of a destination, and the subset's labels.
    fn subset<'s>(&'s self, to: &'s Destination<'_>) -> Option<(&'s Id, &'s BTreeMap<String, String>)> {
        to.rules.iter().filter(|id| id.kind == Kind::DestinationRule).find_map(|id| {
            let rule = self.proxies.compiled.snapshot.get(id)?.spec::<DestinationRule>()?;
            Some((id, &rule.subsets.iter().find(|subset| subset.name == to.subset)?.labels))
        })
    }

    /// Continues with a workload that the cluster would have, so that a service that is down hides no denial.
    fn hypothetical_workload(&mut self, xds: &ProxyXds, to: &Destination<'_>, request: Option<&RequestHead>) {
        let Some(selector) = to.host.selector() else { return };
        let mut entry = WorkloadEntry { labels: selector.clone(), ..WorkloadEntry::default() };
        entry.labels.extend(self.subset(to).map_or_default(|(_, labels)| labels.clone()));
        let port = to.host.target_port(to.port, &entry).unwrap_or(to.port);
        let callee = self.proxies.of_workload(&to.host.id().name, &to.host.id().namespace, &entry, port);
        let identity = identity(&xds.proxy, self.proxies.compiled.trust_domain());
        self.with_auto_mtls(
            &self.proxies.xds(&callee),
            port,
            Client { identity, uses_tls: true, ..Client::plaintext(self.address) },
            request,
        );
    }

    /// Connects to a sidecar as auto mTLS does: in plaintext if the port does not terminate TLS.
    pub(crate) fn with_auto_mtls(
        &mut self,
        callee: &ProxyXds,
        port: u16,
        mut client: Client,
        request: Option<&RequestHead>,
    ) {
        let listener = callee.listener(port, Direction::Inbound);
        let chain = listener.and_then(|(_, listener)| client.chain(listener.for_port(port), request.is_some()));
        if chain.is_none_or(|chain| chain.tls.is_none()) {
            client = Client::plaintext(client.address);
        }
        self.connect_to(callee, (port, Direction::Inbound), &client, request);
    }

    /// One proxy connects to another.
    fn hop(
        &mut self,
        xds: &ProxyXds,
        transport: &Transport,
        (callee, port): (&Proxy, u16),
        request: Option<&RequestHead>,
    ) {
        let trust_domain = self.proxies.compiled.trust_domain();
        let callee = self.proxies.xds(callee);
        let mut client = Client::plaintext(self.address);
        match transport {
            Transport::Tls(tls) => {
                if let Some(id) = identity(&callee.proxy, trust_domain).filter(|id| !tls.peers.accept(id)) {
                    let name = display_name(&callee.proxy);
                    let text = format!("the caller does not accept the identity of {name}, {id}");
                    return self.fail(Stage::Tls, &name, text, String::new(), "correct subjectAltNames".to_owned());
                }
                client = Client {
                    identity: identity(&xds.proxy, trust_domain),
                    uses_tls: true,
                    server_name: tls.sni.clone(),
                    ..client
                };
            }
            Transport::Origination(tls) => client = Client { uses_tls: true, server_name: tls.sni.clone(), ..client },
            // A connection to an egress gateway usually carries the application's own TLS.
            Transport::Plain if callee.proxy.node_type == NodeType::Gateway && request.is_none() => {
                let own = Client { uses_tls: true, server_name: Some(self.host.clone()), ..client.clone() };
                let listener = callee.listener(port, Direction::Inbound);
                if listener.is_some_and(|(_, listener)| client.chain(listener, false).is_none()) {
                    client = own;
                }
            }
            Transport::Plain => {}
        }
        self.connect_to(&callee, (port, Direction::Inbound), &client, request);
    }

    fn without_proxy(&mut self, endpoint: &str, transport: &Transport, cluster: &str) {
        let (outcome, text) = match transport {
            Transport::Plain => {
                (Outcome::Ok, format!("{endpoint} has no proxy: the mesh adds no TLS, and enforces no policy there"))
            }
            Transport::Origination(_) => (Outcome::Ok, format!("the proxy originates TLS to {endpoint}")),
            Transport::Tls(_) => {
                let text = format!("the caller uses mTLS, but {endpoint} has no proxy");
                let fix = "remove ISTIO_MUTUAL from the DestinationRule".to_owned();
                return self.fail(Stage::Tls, cluster, text, String::new(), fix);
            }
        };
        self.step(Stage::Tls, outcome, text, String::new());
    }

    /// The last hop to a pod that has not moved from Istio. What its sidecar does with the call is unknown.
    fn with_istio_sidecar(&mut self, endpoint: &str, transport: &Transport) {
        let how = match transport {
            Transport::Plain => "in plaintext",
            Transport::Origination(_) => "by TLS",
            Transport::Tls(_) => "by mTLS",
        };
        let text = format!("{endpoint} is called {how}. It has Istio's sidecar, whose policies are not evaluated here");
        self.step(Stage::Tls, Outcome::Warning, text, String::new());
    }
}

/// `HOST:PORT`, with the subset.
pub(crate) fn cluster_text(name: &str) -> String {
    match ClusterName::parse(name) {
        Some(ClusterName::Outbound { port, subset: "", host }) => format!("{host}:{port}"),
        Some(ClusterName::Outbound { port, subset, host }) => match subset.strip_prefix(VERSION_SUBSET_PREFIX) {
            Some(version) => format!("{host}:{port} version {version}"),
            None => format!("{host}:{port} subset {subset}"),
        },
        _ => name.to_owned(),
    }
}

fn labels_text(labels: &BTreeMap<String, String>) -> String {
    labels.iter().map(|(label, value)| format!("{label}={value}")).collect::<Vec<_>>().join(",")
}
