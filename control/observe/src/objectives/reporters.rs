//! Decides whose reports may trigger a rollback.

use std::collections::BTreeSet;

use proto::mesh::{Edge, TrafficPeer, TrafficResponse};
use types::SpiffeId;

use crate::{ObserveState, ProxyNode};

/// The proxies that report about one service. Accounts are `NAMESPACE/SERVICE_ACCOUNT`.
pub(super) struct Reporters<'a> {
    host: &'a str,
    /// That of the SLO.
    namespace: &'a str,
    /// The accounts of the service's endpoints.
    endpoints: BTreeSet<String>,
    /// Only an administrator makes an account a gateway.
    gateways: BTreeSet<String>,
}

impl<'a> Reporters<'a> {
    pub(super) async fn of(observe: &ObserveState, host: &'a str, namespace: &'a str) -> Self {
        let proxies = observe.proxies().await.proxies.into_iter();
        let connected = proxies.filter(|proxy| proxy.disconnected_seconds == 0).filter_map(|proxy| proxy.state);
        let gateways = connected.filter(|state| ProxyNode::parse(&state.id).kind == "gateway").filter_map(|state| {
            let id = SpiffeId::parse(&state.spiffe_id).ok()?;
            id.account().map(|(namespace, account)| format!("{namespace}/{account}"))
        });
        Self { host, namespace, endpoints: observe.description.service_accounts(host), gateways: gateways.collect() }
    }

    /// Whether `is_regression` holds for the confirmed reports, and also without those of any one [party](Self::party) that calls the service.
    /// The exception is a caller of the SLO's namespace that is the service's only one: the route affects no other.
    pub(super) fn agree(&self, reports: TrafficResponse, is_regression: impl Fn(TrafficResponse) -> bool) -> bool {
        let callers_of = |reports: &TrafficResponse| {
            reports.edges.iter().filter(|edge| self.is_callee(edge)).map(caller).collect::<BTreeSet<_>>()
        };
        let has_one_caller = callers_of(&reports).len() == 1;
        let reports = self.confirmed(reports);
        let callers = callers_of(&reports);
        let is_exempt =
            |account: &String| self.gateways.contains(account) || (has_one_caller && self.is_of_own_namespace(account));
        let without = |party: &str| {
            let belongs = |account: &String| self.party(account) == party && !self.gateways.contains(account);
            let mut others = reports.clone();
            others.edges.retain(|edge| edge.inbound || !belongs(&caller(edge)));
            // Its requests then count as the service's sidecars report them.
            others.reporting.retain(|account| !belongs(account));
            others
        };
        let doubted: BTreeSet<_> =
            callers.iter().filter(|account| !is_exempt(account)).map(|account| self.party(account)).collect();
        is_regression(reports.clone()) && doubted.into_iter().all(|party| is_regression(without(party)))
    }

    /// An account of the SLO's namespace, or the whole of another namespace, whose hosts and editors can make up accounts.
    fn party<'b>(&self, account: &'b str) -> &'b str {
        account.split('/').next().filter(|namespace| *namespace != self.namespace).unwrap_or(account)
    }

    /// Keeps the reports of the service's sidecars, of gateways, and of the callers that the service has served. If it has served
    /// none, the callers in the SLO's namespace count.
    fn confirmed(&self, mut reports: TrafficResponse) -> TrafficResponse {
        reports.edges.retain(|edge| self.is_callee(edge));
        reports.edges.retain(|edge| !edge.inbound || self.endpoints.contains(&account(edge.destination.as_ref())));
        let inbound = || reports.edges.iter().filter(|edge| edge.inbound);
        // A denied request is a client error.
        let is_served = |edge: &&Edge| {
            edge.traffic.as_ref().is_some_and(|traffic| traffic.succeeded > 0 || traffic.server_errors > 0)
        };
        let served: BTreeSet<_> = inbound().filter(|edge| edge.mutual_tls).filter(is_served).map(caller).collect();
        let has_sidecars = inbound().next().is_some();
        reports.edges.retain(|edge| {
            let caller = caller(edge);
            edge.inbound
                || served.contains(&caller)
                || self.gateways.contains(&caller)
                || (!has_sidecars && self.is_of_own_namespace(&caller))
        });
        reports
    }

    fn is_callee(&self, edge: &Edge) -> bool {
        edge.destination.as_ref().is_some_and(|destination| destination.service == self.host)
    }

    fn is_of_own_namespace(&self, account: &str) -> bool {
        account.split('/').next() == Some(self.namespace)
    }
}

fn caller(edge: &Edge) -> String {
    account(edge.source.as_ref())
}

fn account(peer: Option<&TrafficPeer>) -> String {
    peer.map(|peer| format!("{}/{}", peer.namespace, peer.service_account)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use proto::mesh::Traffic;

    use super::*;
    use crate::edges::deduplicate;

    const HOST: &str = "pay.bank.svc.cluster.local";

    /// `CALLER OUTCOME` is a caller's report, and `CALLER OUTCOME SIDECAR` that of a callee.
    fn edge(text: &str) -> Edge {
        let peer = |account: &str| {
            let (namespace, account) = account.split_once('/').expect("an account");
            TrafficPeer { namespace: namespace.into(), service_account: account.into(), ..TrafficPeer::default() }
        };
        let words: Vec<_> = text.split(' ').collect();
        let mut traffic = Traffic::default();
        *traffic.class_mut(words[1].parse().expect("a status"), None) = 10;
        Edge {
            source: Some(peer(words[0])),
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
        let reporters = Reporters { host: HOST, namespace: "bank", endpoints, gateways: ["edge/in".to_owned()].into() };
        let has_errors = |reports: TrafficResponse| {
            let edges = deduplicate(reports.edges, &reports.reporting.into_iter().collect());
            edges.iter().filter_map(|edge| edge.traffic.as_ref()).any(|traffic| traffic.server_errors > 0)
        };
        for (reports, is_rolled_back) in [
            ("shop/a 500, shop/a 500 bank/pay", true),
            ("edge/in 503", true),
            ("bank/a 503, bank/a 200 bank/pay", true),
            ("shop/a 503, shop/a 200 bank/pay, blog/b 503, blog/b 200 bank/pay", true),
            ("bank/a 503, bank/a 200 bank/pay, bank/b 503, bank/b 200 bank/pay", true),
            ("shop/a 503, shop/a 200 bank/pay, shop/b 503, shop/b 200 bank/pay", false),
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
