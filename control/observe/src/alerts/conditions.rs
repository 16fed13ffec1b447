//! The conditions of alerts: what is wrong in the mesh now.
//!
//! - Any workload can report any service and any text. So texts are truncated, and all proxies with one problem are one alert.

use std::collections::{BTreeMap, BTreeSet};

use proto::mesh::{HistoryRequest, ObjectiveState, ObservedProxy, ProxiesResponse};
use resources::kinds::{rollout::Phase, secret::Secret};
use types::{names::service_of_host, printable, prometheus::Exposition};

use super::{
    certificates::{self, timestamp},
    rules::{self, Rule},
};
use crate::{
    ObserveState, ProxyNode, SyncStatus,
    api::{Health, MeshView, NodeKey, Symptom, viewer},
    proxy_problems,
    report::unix_time,
};

/// Characters of a label's value or of an annotation.
const TEXT_LENGTH_MAX: usize = 500;
/// The proxies or resources that a description names.
const NAMED_MAX: usize = 3;
/// How long a rollback of the configuration is an alert.
const ROLLBACK_SECONDS: u64 = 600;
/// The rules that depend on the reports of all members.
const REPORT_BASED_RULES: [&Rule; 7] = [
    rules::SERVICE_FAILING,
    rules::SERVICE_DEGRADED,
    rules::NO_ENDPOINTS,
    rules::CONFIG_REJECTED,
    rules::PROXY_CERTIFICATE,
    rules::BACKEND_FAILING,
    rules::TELEMETRY_DROPPED,
];

/// The labels of an alert, which identify it.
pub(super) type Labels = BTreeMap<String, String>;

/// The total of dropped items, by backend and member.
pub(super) type DroppedItems = BTreeMap<(String, String), u64>;

/// A condition that holds.
#[derive(Debug)]
pub(super) struct Condition {
    pub(super) rule: &'static Rule,
    pub(super) summary: String,
    pub(super) description: String,
}

/// The result of one evaluation.
#[derive(Debug, Default)]
pub(crate) struct Conditions {
    /// The trust domain.
    cluster: String,
    pub(super) active: BTreeMap<Labels, Condition>,
    /// Alerts that do not begin to fire, but do not resolve either.
    keep_firing: BTreeSet<Labels>,
    /// The rules that could not be evaluated completely.
    unknown: BTreeSet<&'static str>,
    pub(super) dropped: DroppedItems,
}

fn truncated(text: &str) -> String {
    printable(text).chars().take(TEXT_LENGTH_MAX).collect()
}

impl Conditions {
    pub(super) fn labels(&self, rule: &Rule, subject: &[(&str, &str)]) -> Labels {
        let common = [("alertname", rule.name), ("severity", rule.severity), ("cluster", self.cluster.as_str())];
        let all = subject.iter().copied().chain(common).filter(|(_, value)| !value.is_empty());
        all.map(|(name, value)| (name.to_owned(), truncated(value))).collect()
    }

    pub(super) fn add(&mut self, rule: &'static Rule, subject: &[(&str, &str)], summary: &str, description: &str) {
        let condition = Condition { rule, summary: truncated(summary), description: truncated(description) };
        self.active.insert(self.labels(rule, subject), condition);
    }

    pub(super) fn mark_unknown(&mut self, rules: &[&'static Rule]) {
        self.unknown.extend(rules.iter().map(|rule| rule.name));
    }

    /// Whether the condition of an alert is known not to hold.
    pub(super) fn is_resolved(&self, labels: &Labels) -> bool {
        let is_unknown = labels.get("alertname").is_some_and(|name| self.unknown.contains(name.as_str()));
        !is_unknown && !self.active.contains_key(labels) && !self.keep_firing.contains(labels)
    }

    /// The gauges of the rules, in Prometheus' text format.
    pub(crate) fn exposition(&self) -> String {
        let mut exposition = Exposition::default();
        for (rule, (name, help)) in rules::ALL.iter().filter_map(|rule| Some((*rule, rule.gauge?))) {
            let mut family = exposition.gauge(name, help);
            for (labels, _) in self.active.iter().filter(|(_, condition)| condition.rule == rule) {
                let labels = labels.iter().map(|(name, value)| (name.as_str(), value.as_str()));
                let labels: Vec<_> = labels.filter(|(name, _)| !["alertname", "severity"].contains(name)).collect();
                family.with(&labels, 1);
            }
        }
        exposition.into_text()
    }

    /// Adds the backends that have dropped more than at the evaluation before, if there was one.
    pub(super) fn add_dropped(&mut self, before: &DroppedItems) {
        for (key @ (backend, member), total) in &self.dropped.clone() {
            if let Some(before) = before.get(key).filter(|before| total > *before) {
                let summary = format!("Telemetry for the backend {backend} is being dropped.");
                let description =
                    format!("The member {member} has dropped {} spans, log records or data points.", total - before);
                self.add(rules::TELEMETRY_DROPPED, &[("backend", backend)], &summary, &description);
            }
        }
    }

    fn add_services(&mut self, view: &MeshView) {
        let declared: BTreeSet<_> = view.catalog.declared().collect();
        let unhealthy = view.diagnosis.nodes.iter().filter(|(_, status)| status.is_unhealthy());
        for (node, status) in unhealthy.filter(|(node, _)| !matches!(node, NodeKey::Version(..))) {
            let subject = [("namespace", node.namespace()), ("service", node.name()), ("peer", node.cluster())];
            let reason = status.reason.as_deref().unwrap_or_default();
            // A 4xx status is a client error, and any client of a gateway can cause one.
            let is_failing = status.health >= Health::Failing && status.symptom != Symptom::ClientErrors;
            // A cause that gets worse, or that another incident now affects, has not recovered.
            self.keep_firing.insert(self.labels(rules::SERVICE_DEGRADED, &subject));
            if is_failing {
                self.keep_firing.insert(self.labels(rules::SERVICE_FAILING, &subject));
            }
            let id = node.id();
            let incident = view.diagnosis.incidents.iter().find(|incident| incident.cause.id == id);
            let is_real = declared.contains(node) || matches!(node, NodeKey::Gateway(_));
            if status.health == Health::Down {
                if is_real {
                    let summary = format!("The service {}/{} has no endpoints.", node.namespace(), node.name());
                    let description = incident.map_or(reason, |incident| incident.summary.as_str());
                    self.add(rules::NO_ENDPOINTS, &subject, &summary, description);
                }
            } else if let Some(incident) = incident
                && status.symptom != Symptom::Slo
                // A workload can invent the services that it calls. Those count only if a caller is unhealthy, too.
                && (is_real || incident.affected.iter().any(|node| node.health >= Health::Degraded))
            {
                let rule = if is_failing { rules::SERVICE_FAILING } else { rules::SERVICE_DEGRADED };
                self.add(rule, &subject, &incident.summary, &format!("{}: {reason}", node.name()));
            }
        }
    }

    /// `svid_ttl`: in seconds.
    fn add_proxies(&mut self, all: &ProxiesResponse, svid_ttl: u64, now: u64) {
        let name = |proxy: &ObservedProxy| {
            ProxyNode::parse(proxy.state.as_ref().map_or("", |state| state.id.as_str())).full_name()
        };
        let running = all.proxies.iter().filter(|proxy| proxy.disconnected_seconds == 0 && !proxy.stopping);
        let rejecting = running.clone().filter(|proxy| SyncStatus::of(proxy, &all.revisions) == SyncStatus::Rejected);
        let rejecting = rejecting.map(|proxy| format!("{} {}", name(proxy), proxy_problems(proxy).join(", ")));
        self.add_group(rules::CONFIG_REJECTED, "Proxies reject their configuration", rejecting);
        let expiring = running.filter_map(|proxy| {
            let not_after = u64::try_from(proxy.certificate_not_after).ok().filter(|not_after| *not_after > 0)?;
            certificates::is_expiring(not_after, svid_ttl, now)
                .then(|| format!("{} is valid until {}", name(proxy), timestamp(not_after)))
        });
        self.add_group(rules::PROXY_CERTIFICATE, "Proxies do not renew their certificates", expiring);
        for backend in &all.backends {
            self.dropped.insert((backend.name.clone(), backend.member.clone()), backend.dropped);
            if !backend.error.is_empty() {
                let summary = format!("Deliveries to the backend {} fail.", backend.name);
                let description = format!("At the member {}: {}", backend.member, backend.error);
                self.add(rules::BACKEND_FAILING, &[("backend", &backend.name)], &summary, &description);
            }
        }
    }

    /// One alert for all of `affected`, if there are any.
    fn add_group(&mut self, rule: &'static Rule, summary: &str, mut affected: impl Iterator<Item = String>) {
        let named: Vec<_> = affected.by_ref().take(NAMED_MAX).collect();
        if !named.is_empty() {
            self.add(rule, &[], &format!("{summary}: {} in all.", named.len() + affected.count()), &named.join("; "));
        }
    }

    fn add_slo(&mut self, slo: &ObjectiveState) {
        let ObjectiveState { namespace, name, state, description, .. } = slo;
        let service = service_of_host(&slo.service).map_or(slo.service.as_str(), |(name, _)| name);
        let subject = [("namespace", namespace.as_str()), ("service", service), ("objective", name.as_str())];
        let rule = match state.as_str() {
            "fast burn" => rules::SLO_FAST_BURN,
            "slow burn" => rules::SLO_SLOW_BURN,
            _ => return,
        };
        // A slow burn that becomes a fast one is not over.
        self.keep_firing.insert(self.labels(rules::SLO_SLOW_BURN, &subject));
        let summary = format!("The error budget of the SLO {namespace}/{name} is in a {state}.");
        let description =
            format!("{service}: {description}. {:.1} % of the budget is left.", slo.budget_remaining * 100.0);
        self.add(rule, &subject, &summary, &description);
    }
}

impl ObserveState {
    /// Evaluates all rules for the whole cluster.
    pub(crate) async fn conditions(&self) -> Conditions {
        let now = unix_time().as_secs();
        let mut found = Conditions { cluster: self.trust_domain.to_string(), ..Conditions::default() };
        if let Ok(view) = self.view((0, 0)).await {
            let mut members = view.proxies.members.iter().chain(&view.traffic.members);
            if members.any(|member| member.starting || !member.problem.is_empty()) {
                found.mark_unknown(&REPORT_BASED_RULES);
            }
            found.add_services(&view);
            found.add_proxies(&view.proxies, self.svid_ttl.as_secs(), now);
            Box::pin(self.check_members(&view.proxies, &mut found)).await;
        } else {
            found.mark_unknown(&REPORT_BASED_RULES);
            found.mark_unknown(&[rules::MEMBER_DOWN]);
        }
        Box::pin(self.check_slos(&mut found)).await;
        Box::pin(self.check_peers(&mut found)).await;
        Box::pin(self.check_history(now, &mut found)).await;
        self.check_configuration(now, &mut found);
        self.check_ca(now, &mut found);
        found
    }

    /// By the Raft membership, since the directory drops a member that is down.
    async fn check_members(&self, responses: &ProxiesResponse, found: &mut Conditions) {
        let Ok(list) = self.clients.store.member_list_serializable().await else {
            return found.mark_unknown(&[rules::MEMBER_DOWN]);
        };
        // A member without a name has never started.
        for name in list.members.iter().map(|member| member.name.as_str()).filter(|name| !name.is_empty()) {
            let problems = responses.members.iter().filter(|member| member.name == name);
            let problem = problems.map(|member| member.problem.as_str()).min().unwrap_or("does not respond");
            if !problem.is_empty() {
                let description = format!("{name} {problem}. The cluster has {} members.", list.members.len());
                found.add(
                    rules::MEMBER_DOWN,
                    &[("member", name)],
                    &format!("The member {name} is down."),
                    &description,
                );
            }
        }
    }

    async fn check_slos(&self, found: &mut Conditions) {
        let states = self.objectives().await;
        // While another member takes over the SLOs, there are no states.
        if states.len() < self.settings.borrow().objectives.len() {
            found.mark_unknown(&[rules::SLO_FAST_BURN, rules::SLO_SLOW_BURN]);
        }
        for state in &states {
            found.add_slo(state);
        }
    }

    async fn check_peers(&self, found: &mut Conditions) {
        let Ok(list) = self.peers.read().await else { return found.mark_unknown(&[rules::PEER_UNREACHABLE]) };
        // A peer that has never responded may not have accepted its token yet.
        for peer in list.peers.iter().filter(|peer| !peer.connected && peer.lag_seconds.is_some()) {
            let summary = format!("The peer {} is unreachable.", peer.name);
            let description = format!("Its services keep their last known endpoints. {}", peer.problem);
            found.add(rules::PEER_UNREACHABLE, &[("peer", &peer.trust_domain)], &summary, description.trim_end());
        }
    }

    async fn check_history(&self, now: u64, found: &mut Conditions) {
        let since = i64::try_from(now.saturating_sub(ROLLBACK_SECONDS) * 1_000_000).unwrap_or_default();
        let request = HistoryRequest { since, limit: 200, ..HistoryRequest::default() };
        let Ok(history) = self.clients.mesh_api.history_for(&viewer(self), request).await else {
            return found.mark_unknown(&[rules::CONFIG_ROLLED_BACK]);
        };
        for entry in history.entries.iter().filter(|entry| entry.source == "rollback") {
            let revision = entry.revision.to_string();
            let summary = format!("{} has rolled the configuration back, in revision {revision}.", entry.author);
            let changes: Vec<_> = entry.changes.iter().take(NAMED_MAX).map(ToString::to_string).collect();
            let description = format!("{} ({})", entry.message, changes.join(", "));
            found.add(rules::CONFIG_ROLLED_BACK, &[("revision", &revision)], &summary, description.trim_start());
        }
    }

    fn check_configuration(&self, now: u64, found: &mut Conditions) {
        let Some(snapshot) = self.clients.config_store.snapshot() else {
            return found.mark_unknown(&[
                rules::ROLLOUT_ROLLED_BACK,
                rules::CONFIG_UNREADABLE,
                rules::SECRET_CERTIFICATE,
            ]);
        };
        for rollout in self.description.rollouts().iter().filter(|rollout| rollout.state.phase == Phase::RolledBack) {
            let namespace = &rollout.id.namespace;
            let name = &rollout.id.name;
            let subject = [
                ("namespace", namespace.as_str()),
                ("service", name.as_str()),
                ("version", rollout.state.canary.as_str()),
            ];
            let summary = format!("The rollout of {namespace}/{name} to {} is rolled back.", rollout.state.canary);
            found.add(rules::ROLLOUT_ROLLED_BACK, &subject, &summary, &rollout.state.summary());
        }
        let unreadable = snapshot.unreadable().map(|one| format!("{}: {}", one.resource, one.message));
        found.add_group(rules::CONFIG_UNREADABLE, "Stored resources cannot be decoded, and fail closed", unreadable);
        for (stored, secret) in snapshot.all::<Secret>() {
            let expiry = secret.certificate().and_then(|one| certificates::chain_expiry(&one.chain, now));
            let Some((not_after, position)) = expiry else { continue };
            let id = stored.id();
            let subject = [("namespace", id.namespace.as_str()), ("secret", id.name.as_str())];
            let summary = format!("The certificate in the {id} is expiring.");
            let which =
                if position == 0 { "It".to_owned() } else { format!("Certificate {} of its chain", position + 1) };
            let description = format!("{which} is valid until {}.", timestamp(not_after));
            found.add(rules::SECRET_CERTIFICATE, &subject, &summary, &description);
        }
    }

    /// This member's own certificate is from the active CA.
    fn check_ca(&self, now: u64, found: &mut Conditions) {
        let Some(svid) = self.credentials.svid() else { return found.mark_unknown(&[rules::CA_CERTIFICATE]) };
        let bundle = self.credentials.bundle();
        let issuers =
            svid.chain().iter().skip(1).chain(bundle.roots().iter().filter(|root| svid.is_issued_under(root)));
        if let Some(not_after) = issuers.filter_map(|issuer| certificates::expiry(issuer, now)).min() {
            let description = format!(
                "It is valid until {}. Replace it with 'meshstore identity rotate': a plugged-in CA is not rotated automatically.",
                timestamp(not_after)
            );
            found.add(
                rules::CA_CERTIFICATE,
                &[],
                "The certificate of the CA or of its root is expiring.",
                &description,
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proto::mesh::{BackendState, Edge, ProxyState, TrafficPeer, TrafficResponse, TypeStatus};

    use super::*;
    use crate::{
        api::{Catalog, Diagnosis},
        counts::traffic,
    };

    fn summaries(found: &Conditions) -> Vec<&str> {
        found.active.values().map(|condition| condition.summary.as_str()).collect()
    }

    #[test]
    fn a_thousand_proxies_with_a_problem_are_one_alert() {
        let proxy = |number: i64| {
            let types = vec![TypeStatus { rejected: 7, reject_reason: "x\n".repeat(1000), ..TypeStatus::default() }];
            let state = ProxyState { id: format!("sidecar~1~web-{number}.shop~x"), types, ..ProxyState::default() };
            ObservedProxy { state: Some(state), certificate_not_after: 1000 + number * 100, ..ObservedProxy::default() }
        };
        let mut found = Conditions::default();
        found.add_proxies(
            &ProxiesResponse { proxies: (0..1000).map(proxy).collect(), ..ProxiesResponse::default() },
            800,
            1000,
        );
        assert_eq!(
            summaries(&found),
            ["Proxies reject their configuration: 1000 in all.", "Proxies do not renew their certificates: 2 in all."]
        );
        assert!(
            found
                .active
                .values()
                .all(|one| one.description.len() <= TEXT_LENGTH_MAX && !one.description.contains('\n'))
        );
        assert!(found.exposition().contains("\nmeshstore_config_rejected 1\n"), "{}", found.exposition());
    }

    #[test]
    fn only_new_drops_are_an_alert() {
        let evaluate = |dropped, before: &DroppedItems| {
            let backends = vec![BackendState { name: "otel".into(), dropped, ..BackendState::default() }];
            let mut found = Conditions::default();
            found.add_proxies(&ProxiesResponse { backends, ..ProxiesResponse::default() }, 0, 0);
            found.add_dropped(before);
            found
        };
        let first = evaluate(5, &DroppedItems::new());
        assert!(first.active.is_empty());
        assert_eq!([0, 5, 6].map(|dropped| evaluate(dropped, &first.dropped).active.len()), [0, 0, 1]);
    }

    #[test]
    fn only_a_cause_is_alerted_and_invented_services_are_not() {
        let edge = |from: &str, to: &str| {
            let peer =
                |app: &str| TrafficPeer { namespace: "default".into(), app: app.into(), ..TrafficPeer::default() };
            let destination = TrafficPeer { service: format!("{to}.default.svc.cluster.local"), ..peer(to) };
            Edge {
                source: Some(peer(from)),
                destination: Some(destination),
                traffic: Some(traffic(&[(100, 50, 10)])),
                ..Edge::default()
            }
        };
        let edges = [edge("", "web"), edge("web", "orders"), edge("attacker", "invented")];
        let catalog = Catalog::new(Arc::default(), &edges, &[]);
        let diagnosis = Diagnosis::with_incidents(&catalog, &edges);
        let mut found = Conditions::default();
        found.add_services(&MeshView {
            catalog,
            traffic: TrafficResponse::default(),
            proxies: Arc::default(),
            diagnosis,
        });
        assert_eq!(summaries(&found), ["orders is failing: 50 % of the requests fail; it affects web."]);
        let affected = found.labels(rules::SERVICE_FAILING, &[("namespace", "default"), ("service", "web")]);
        assert!(!found.is_resolved(&affected), "an earlier alert of an affected service stays");
    }
}
