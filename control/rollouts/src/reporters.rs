//! Decides whose reports may trigger a rollback.

use std::collections::BTreeSet;

use compiler::{MeshDescription, RolloutDescription};
use observe::ProxyNode;
use proto::mesh::{Edge, ProxiesResponse, TrafficPeer, TrafficResponse};
use types::SpiffeId;

/// The proxies that report about one service. Service accounts are `NAMESPACE/SERVICE_ACCOUNT`.
pub(crate) struct Reporters<'a> {
    host: &'a str,
    /// The namespace of the service.
    namespace: &'a str,
    /// The service accounts of the service's endpoints.
    endpoints: BTreeSet<String>,
    /// The service accounts of gateways. Their reports are trusted, because only an administrator makes a service
    /// account a gateway.
    gateways: &'a BTreeSet<String>,
}

/// The callers that one compromised credential can control.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    /// A service account of the service's namespace.
    ServiceAccount(String),
    /// Another namespace, whose editors can create any service account.
    Namespace(String),
    /// A joined host, which runs all service accounts of its grant.
    Host(String),
}

/// The service accounts of the connected gateways.
pub(crate) fn gateway_service_accounts(all: ProxiesResponse) -> BTreeSet<String> {
    let proxies = all.proxies.into_iter();
    let connected = proxies.filter(|proxy| proxy.disconnected_seconds == 0).filter_map(|proxy| proxy.state);
    let gateways = connected.filter(|state| ProxyNode::parse(&state.id).kind == "gateway").filter_map(|state| {
        let id = SpiffeId::parse(&state.spiffe_id).ok()?;
        id.service_account().map(|(namespace, service_account)| format!("{namespace}/{service_account}"))
    });
    gateways.collect()
}

impl<'a> Reporters<'a> {
    pub(crate) fn new(
        description: &MeshDescription,
        rollout: &'a RolloutDescription,
        gateways: &'a BTreeSet<String>,
    ) -> Self {
        let host = &rollout.host;
        Self { host, namespace: &rollout.id.namespace, endpoints: description.service_accounts(host), gateways }
    }

    /// Whether `is_regression` holds for the confirmed reports, and also without the calls that any one [`Scope`]
    /// reports. The exception is a caller of the service's namespace that is the service's only one: the route affects
    /// no other.
    pub(crate) fn agree(&self, reports: TrafficResponse, is_regression: impl Fn(TrafficResponse) -> bool) -> bool {
        let callers: BTreeSet<_> = reports.edges.iter().filter(|edge| self.is_callee(edge)).map(caller).collect();
        let reports = self.confirmed(reports);
        let is_untrusted = |edge: &&Edge| {
            let service_account = caller(edge);
            let is_only_caller = callers.len() == 1 && self.is_of_own_namespace(&service_account);
            !edge.inbound && !self.gateways.contains(&service_account) && !is_only_caller
        };
        let without = |scope: Scope| {
            let is_in_scope = |edge: &&Edge| is_untrusted(edge) && self.scopes(edge).any(|own| own == scope);
            let service_accounts: BTreeSet<_> = reports.edges.iter().filter(is_in_scope).map(caller).collect();
            let mut others = reports.clone();
            others.edges.retain(|edge| !is_in_scope(&edge));
            // Without these callers' own reports, their requests count as the service's sidecars report them.
            others.reporting.retain(|service_account| !service_accounts.contains(service_account));
            others
        };
        let scopes: BTreeSet<_> =
            reports.edges.iter().filter(is_untrusted).flat_map(|edge| self.scopes(edge)).collect();
        is_regression(reports.clone()) && scopes.into_iter().all(|scope| is_regression(without(scope)))
    }

    /// The scopes that the reporter of an outbound edge is in.
    fn scopes(&self, edge: &Edge) -> impl Iterator<Item = Scope> {
        let namespace = edge.source.as_ref().map_or_default(|source| source.namespace.clone());
        let by_identity =
            if namespace == self.namespace { Scope::ServiceAccount(caller(edge)) } else { Scope::Namespace(namespace) };
        let by_host = (!edge.reporter_host.is_empty()).then(|| Scope::Host(edge.reporter_host.clone()));
        [by_identity].into_iter().chain(by_host)
    }

    /// Keeps the reports of the service's sidecars, of gateways, and of the callers that the service has served. If it
    /// has served none, the callers in the service's namespace count.
    pub(crate) fn confirmed(&self, mut reports: TrafficResponse) -> TrafficResponse {
        reports.edges.retain(|edge| self.is_callee(edge));
        reports
            .edges
            .retain(|edge| !edge.inbound || self.endpoints.contains(&service_account(edge.destination.as_ref())));
        let inbound = || reports.edges.iter().filter(|edge| edge.inbound);
        // A caller with only 4xx responses does not count as served, because the application itself may have denied it.
        let is_served = |edge: &&Edge| {
            edge.traffic.as_ref().is_some_and(|traffic| traffic.succeeded > 0 || traffic.server_errors > 0)
        };
        let served: BTreeSet<_> = inbound().filter(|edge| edge.mutual_tls).filter(is_served).map(caller).collect();
        let has_sidecars = inbound().next().is_some();
        reports.edges.retain(|edge| {
            let caller = caller(edge);
            // Denied requests would dilute the sample of the version that their caller chooses.
            (edge.inbound && (!edge.mutual_tls || is_served(&edge)))
                || served.contains(&caller)
                || self.gateways.contains(&caller)
                || (!has_sidecars && self.is_of_own_namespace(&caller))
        });
        reports
    }

    fn is_callee(&self, edge: &Edge) -> bool {
        edge.destination.as_ref().is_some_and(|destination| destination.service == self.host)
    }

    fn is_of_own_namespace(&self, service_account: &str) -> bool {
        service_account.split('/').next() == Some(self.namespace)
    }
}

fn caller(edge: &Edge) -> String {
    service_account(edge.source.as_ref())
}

fn service_account(peer: Option<&TrafficPeer>) -> String {
    peer.map_or_default(|peer| format!("{}/{}", peer.namespace, peer.service_account))
}

#[cfg(test)]
mod tests {
    use observe::edges::counted_once;
    use proto::mesh::Traffic;

    use super::*;

    const HOST: &str = "pay.bank.svc.cluster.local";

    /// `CALLER[@HOST] OUTCOME` is a caller's report, and `CALLER OUTCOME SIDECAR` that of a callee.
    fn edge(text: &str) -> Edge {
        let peer = |service_account: &str| {
            let (namespace, service_account) = service_account.split_once('/').expect("a service account");
            TrafficPeer {
                namespace: namespace.into(),
                service_account: service_account.into(),
                ..TrafficPeer::default()
            }
        };
        let words: Vec<_> = text.split(' ').collect();
        let mut traffic = Traffic::default();
        *traffic.class_mut(words[1].parse().expect("a status"), None, "-") = 10;
        let (caller, host) = words[0].split_once('@').unwrap_or((words[0], ""));
        Edge {
            source: Some(peer(caller)),
            reporter_host: host.into(),
            destination: Some(TrafficPeer { service: HOST.into(), ..peer(words.get(2).unwrap_or(&"bank/pay")) }),
            inbound: words.len() == 3,
            mutual_tls: true,
            traffic: Some(traffic),
            ..Edge::default()
        }
    }

    #[test]
    fn no_caller_triggers_a_rollback_alone() {
        let endpoints = ["bank/pay".to_owned()].into();
        let gateways = &["edge/in".to_owned()].into();
        let reporters = Reporters { host: HOST, namespace: "bank", endpoints, gateways };
        let has_errors = |reports: TrafficResponse| {
            let edges = counted_once(reports).edges;
            edges.iter().filter_map(|edge| edge.traffic.as_ref()).any(|traffic| traffic.server_errors > 0)
        };
        for (reports, is_rolled_back) in [
            ("shop/a 500, shop/a 500 bank/pay", true),
            ("edge/in 503", true),
            ("bank/a 503, bank/a 200 bank/pay", true),
            ("shop/a 503, shop/a 200 bank/pay, blog/b 503, blog/b 200 bank/pay", true),
            ("bank/a 503, bank/a 200 bank/pay, bank/b 503, bank/b 200 bank/pay", true),
            ("shop/a 503, shop/a 200 bank/pay, shop/b 503, shop/b 200 bank/pay", false),
            ("bank/a@h1 503, bank/a 200 bank/pay, bank/b@h2 503, bank/b 200 bank/pay", true),
            ("bank/a@h1 503, bank/a@h2 503, bank/a 200 bank/pay, bank/b@h1 503, bank/b 200 bank/pay", true),
            ("bank/a@h1 503, bank/a@h2 200, bank/a 200 bank/pay, bank/b@h1 503, bank/b 200 bank/pay", false),
            ("shop/a@h1 503, shop/a 200 bank/pay, blog/b@h1 503, blog/b 200 bank/pay", false),
            ("shop/a 503", false),
            ("bank/a 503, shop/b 200", false),
            ("shop/a 503, shop/a 200 bank/pay", false),
            ("bank/a 503, bank/a 200 bank/pay, shop/b 200 bank/pay", false),
            ("shop/a 503, shop/b 503, shop/a 403 bank/pay, shop/b 403 bank/pay", false),
            ("shop/a 500 bank/blog", false),
        ] {
            let edges: Vec<_> = reports.split(", ").map(edge).collect();
            let reporting = edges.iter().filter(|edge| !edge.inbound).map(caller).collect();
            let response = TrafficResponse { edges, reporting, ..TrafficResponse::default() };
            assert_eq!(reporters.agree(response, has_errors), is_rolled_back, "{reports}");
        }
    }
}
