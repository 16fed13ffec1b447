//! Follows failing and slow edges along the call chain, to tell an incident's root cause from the affected services.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::future::join_all;
use proto::mesh::{self, ObserveRequest, Traffic};

use super::{
    catalog::NodeKey,
    diagnosis::{Diagnosis, TrafficSums},
    health::{HealthStatus, Symptom, approximate},
    series::by_step,
    types::{Health, Incident, IncidentNode},
};
use crate::{
    ObserveState,
    counts::{connections_without_response, failures, refused_connections, requests, slower_than},
    history::{MINUTE, RAW_RESOLUTION, RAW_RETENTION},
    series::number,
};

/// The incidents that are reported.
const INCIDENTS_MAX: usize = 20;
/// The incidents whose start is looked for, which takes a query each.
const ONSET_QUERIES_MAX: usize = 3;
/// The affected services, and the callees, that a summary names.
const NAMED_MAX: usize = 4;
/// How far the excess of bad requests must fall for a period to count as a recovery. A period without bad requests gets there
/// once six were expected, which is unlikely while the incident lasts.
const RECOVERY_DEFICIT_MIN: f64 = 3.0;

/// An unhealthy node that no callee explains.
struct RootCause<'a> {
    node: &'a NodeKey,
    status: &'a HealthStatus,
    /// The nearest first.
    affected: Vec<&'a NodeKey>,
}

/// The requests and connections that show a symptom.
fn affected(symptom: Symptom, traffic: &Traffic) -> u64 {
    match symptom {
        Symptom::Slow(limit) => slower_than(traffic, limit),
        Symptom::Hung => traffic.hung_requests + traffic.no_response + connections_without_response(traffic),
        Symptom::Denials => traffic.denied_requests + traffic.denied_connections,
        Symptom::ClientErrors => traffic.client_errors,
        Symptom::Retries => traffic.retried_attempts,
        Symptom::None | Symptom::Errors | Symptom::Slo | Symptom::Endpoints => {
            failures(traffic) + refused_connections(traffic)
        }
    }
}

/// The microseconds of all requests that took longer than `limit`.
fn time_above(traffic: &Traffic, limit: Duration) -> f64 {
    let slow = traffic.latencies.iter().filter(|(micros, _)| Duration::from_micros(**micros) > limit);
    slow.map(|(micros, count)| number(*micros) * number(*count)).sum()
}

/// Whether an unhealthy edge can be why its source is unhealthy. It must account for a quarter of that: a callee that fails
/// now and then does not explain a caller that fails half of the time.
fn explains((edge, sent): (Symptom, &Traffic), (source, received): (Symptom, &Traffic)) -> bool {
    use Symptom::{ClientErrors, Denials, Errors, Hung, Retries, Slo, Slow};
    let times_out = received.no_response > 0 || received.statuses.contains_key(&504);
    let is_enough = 4 * affected(edge, sent) >= affected(source, received);
    match (source, edge) {
        (Slow(own), Slow(limit)) => 4.0 * time_above(sent, limit) >= time_above(received, own),
        (Errors | Retries, Slow(_)) => times_out && is_enough,
        (Errors | Retries | Slo, Errors | Denials | Hung)
        | (Slow(_) | Hung | Slo, Slow(_) | Hung)
        | (ClientErrors, ClientErrors | Denials) => is_enough,
        _ => false,
    }
}

fn causes<'a>(diagnosis: &'a Diagnosis, sums: &'a TrafficSums) -> Vec<RootCause<'a>> {
    let is_unhealthy = |node| diagnosis.nodes.get(node).is_some_and(HealthStatus::is_unhealthy);
    // For each unhealthy node: its callers with an unhealthy edge, and whether that explains the caller's own health.
    let mut callers = BTreeMap::<_, Vec<_>>::new();
    let mut explained = BTreeSet::new();
    for (from, to, sent) in
        sums.service_edges().filter(|(from, to, _)| from != to && **from != NodeKey::Client && is_unhealthy(to))
    {
        let edge = diagnosis.edge(from, to);
        if edge.is_unhealthy() {
            let received = sums.nodes.get(from);
            // A gateway only forwards.
            let explains_caller = matches!(from, NodeKey::Gateway(_))
                || received
                    .is_some_and(|received| explains((edge.symptom, sent), (diagnosis.node(from).symptom, received)));
            explained.extend(explains_caller.then_some(from));
            callers.entry(to).or_default().push((from, explains_caller));
        }
    }
    let mut unhealthy: Vec<_> = diagnosis
        .nodes
        .iter()
        .filter(|(node, status)| status.is_unhealthy() && !matches!(node, NodeKey::Version(..)))
        .collect();
    // In a cycle each is explained by the next, so one that no cause has reached becomes a cause itself.
    unhealthy.sort_by_key(|(node, _)| explained.contains(node));
    let mut reached = BTreeSet::new();
    let mut causes = Vec::new();
    for (node, status) in unhealthy {
        if reached.contains(node) && explained.contains(node) {
            continue;
        }
        let mut seen = BTreeSet::from([node]);
        let mut found = vec![(node, true)];
        for at in 0.. {
            let Some((callee, spreads)) = found.get(at).copied() else { break };
            found.extend(
                callers.get(callee).filter(|_| spreads).into_iter().flatten().filter(|(caller, _)| seen.insert(caller)),
            );
        }
        reached.extend(seen);
        causes.push(RootCause { node, status, affected: found[1..].iter().map(|(caller, _)| *caller).collect() });
    }
    causes.sort_by_key(|cause| (Reverse(cause.affected.len()), Reverse(cause.status.health)));
    causes.truncate(INCIDENTS_MAX);
    causes
}

/// With its namespace unless that is `default`, and with its cluster unless that is this one.
fn name(node: &NodeKey) -> String {
    let namespace = Some(node.namespace()).filter(|namespace| !["", "default"].contains(namespace));
    let name = [node.name()].into_iter().chain(namespace).collect::<Vec<_>>().join(".");
    if node.cluster().is_empty() { name } else { format!("{name} in {}", node.cluster()) }
}

/// Formats `a, b and 3 more`. `None` without nodes.
fn enumerate(nodes: &[&NodeKey], conjunction: &str) -> Option<String> {
    let mut names: Vec<_> = nodes.iter().take(NAMED_MAX).map(|node| name(node)).collect();
    names.extend((nodes.len() > NAMED_MAX).then(|| format!("{} more", nodes.len() - NAMED_MAX)));
    let last = names.pop()?;
    Some(if names.is_empty() { last } else { format!("{} {conjunction} {last}", names.join(", ")) })
}

impl RootCause<'_> {
    /// The mean self time of its slow requests: their latency without the time in its outbound calls.
    fn self_time(&self, sums: &TrafficSums, limit: Duration) -> Option<Duration> {
        let received = sums.nodes.get(self.node)?;
        let calls = sums.service_edges().filter(|(from, to, _)| *from == self.node && from != to);
        let in_calls: f64 = calls.map(|(.., traffic)| time_above(traffic, Duration::ZERO)).sum();
        let own =
            time_above(received, limit) / number(slower_than(received, limit)) - in_calls / number(requests(received));
        Duration::try_from_secs_f64(own / 1e6).ok()
    }

    /// Its callees over TCP, in words. They may be the true cause, since a proxy cannot time their responses.
    fn untimed_callees(&self, sums: &TrafficSums) -> Option<String> {
        let calls = sums.service_edges().filter(|(from, to, _)| *from == self.node && from != to);
        let callees: Vec<_> =
            calls.filter(|(.., traffic)| traffic.tcp_received_bytes > 0).map(|(_, to, _)| to).collect();
        enumerate(&callees, "or").map(|callees| format!("in itself or in {callees}, which it calls over TCP"))
    }

    fn summary(&self, sums: &TrafficSums) -> String {
        let reason = self.status.reason.as_deref().unwrap_or_default();
        let untimed = self.untimed_callees(sums);
        let (state, effect) = match self.status.symptom {
            Symptom::Slow(limit) => match self.self_time(sums, limit) {
                Some(own) => {
                    (format!("is slow ({} {})", approximate(own), untimed.as_deref().unwrap_or("self time")), "delays")
                }
                None => (format!("is slow: {reason}"), "delays"),
            },
            Symptom::Hung => {
                let suffix = untimed.map(|callees| format!(" ({callees})")).unwrap_or_default();
                (format!("hangs{suffix}: {reason}"), "blocks")
            }
            Symptom::Denials => (format!("denies calls: {reason}"), "affects"),
            _ => (format!("is {}: {reason}", self.status.health), "affects"),
        };
        let cause = name(self.node);
        match enumerate(&self.affected, "and") {
            None => format!("{cause} {state}."),
            Some(affected) => format!("{cause} {state}; it {effect} {affected}."),
        }
    }

    fn incident(&self, diagnosis: &Diagnosis, sums: &TrafficSums) -> Incident {
        let describe = |node: &NodeKey| {
            let HealthStatus { health, reason, .. } = diagnosis.node(node);
            IncidentNode {
                id: node.id(),
                kind: node.kind(),
                name: node.name().to_owned(),
                namespace: node.namespace().to_owned(),
                cluster: node.cluster().to_owned(),
                health: health.max(Health::Healthy),
                reason,
            }
        };
        let affected = self.affected.iter().map(|node| describe(node)).collect();
        Incident { summary: self.summary(sums), cause: describe(self.node), affected, since: None, revision: None }
    }
}

/// The start of the step from which a symptom shows. It maximizes the excess of bad requests from there on, as CUSUM does.
/// It looks back only as far as the last recovery.
fn onset(symptom: Symptom, steps: &BTreeMap<u64, Traffic>) -> Option<u64> {
    let counts = |traffic: &Traffic| match symptom {
        Symptom::Hung => (u64::from(traffic.hung_requests + connections_without_response(traffic) > 0), 1),
        _ => (affected(symptom, traffic), requests(traffic) + traffic.connections),
    };
    let (last, _) = steps.iter().rfind(|(_, traffic)| counts(traffic).0 > 0)?;
    let recent = steps.range(last.saturating_sub(MINUTE)..=*last).map(|(_, traffic)| counts(traffic));
    let (bad, all) = recent.fold((0, 0), |sum, (bad, all)| (sum.0 + bad, sum.1 + all));
    let tolerated = number(bad) / number(all.max(bad)) / 2.0;
    let mut excess = 0.0;
    let mut best = (0.0, *last);
    for (start, traffic) in steps.range(..=*last).rev() {
        let (bad, all) = counts(traffic);
        excess += number(bad) - tolerated * number(all);
        if excess > best.0 {
            best = (excess, *start);
        } else if best.1 - start >= MINUTE && best.0 - excess >= RECOVERY_DEFICIT_MIN {
            // Bad requests before this healthy period belong to an earlier incident, however many they were.
            break;
        }
    }
    // A request counts when it completes, or once it has waited for a step.
    Some(match symptom {
        Symptom::Hung => best.1.saturating_sub(2 * RAW_RESOLUTION),
        _ => best.1,
    })
}

impl ObserveState {
    /// The incidents of a time range that ends at `until`, in seconds of Unix time.
    pub(super) async fn incidents(&self, diagnosis: &Diagnosis, sums: &TrafficSums, until: u64) -> Vec<Incident> {
        let described = causes(diagnosis, sums).into_iter().enumerate().map(async |(rank, cause)| {
            let mut incident = cause.incident(diagnosis, sums);
            if rank < ONSET_QUERIES_MAX {
                self.add_onset(&mut incident, &cause, until).await;
            }
            incident
        });
        join_all(described.collect::<Vec<_>>()).await
    }

    /// Adds when it began, and after which change.
    async fn add_onset(&self, incident: &mut Incident, cause: &RootCause<'_>, until: u64) -> Option<()> {
        let host =
            if let NodeKey::External(host) = cause.node { host.clone() } else { self.host_of(cause.node.service()?) };
        let seconds = RAW_RETENTION - MINUTE;
        let request = ObserveRequest {
            until: i64::try_from(until).ok()?,
            seconds: u32::try_from(seconds).ok()?,
            step_seconds: 1,
            service: host.clone(),
            ..ObserveRequest::default()
        };
        let step = crate::history::range(&request, crate::report::unix_time()).step;
        let edges = self.all_traffic(request).await.ok()?.edges;
        let steps =
            by_step(edges.iter().filter(|edge| edge.destination.as_ref().is_some_and(|callee| callee.service == host)));
        let since = onset(cause.status.symptom, &steps).filter(|since| since + seconds > until + MINUTE)?;
        incident.since = Some(since);
        let steps = if cause.status.symptom == Symptom::Hung { 2 } else { 1 };
        let suspects = self.suspects(&host, cause.status.symptom, since..since + steps * step).await?;
        incident.summary = format!("{} {suspects}", incident.summary);
        incident.revision = Some(suspects.revision());
        Some(())
    }
}

#[cfg(test)]
impl Diagnosis {
    /// The health of these edges without baselines, and their incidents without a start time.
    pub(crate) fn with_incidents(catalog: &super::Catalog, edges: &[mesh::Edge]) -> Self {
        let sums = TrafficSums::new(catalog, edges);
        let diagnosis = Self::of_edges(catalog, edges);
        let incidents = causes(&diagnosis, &sums).iter().map(|cause| cause.incident(&diagnosis, &sums)).collect();
        Self { incidents, ..diagnosis }
    }
}

impl From<&Incident> for mesh::Incident {
    fn from(incident: &Incident) -> Self {
        let name = |one: &IncidentNode| {
            [&one.namespace, &one.name].map(String::as_str).join("/").trim_start_matches('/').to_owned()
        };
        Self {
            summary: incident.summary.clone(),
            cause: name(&incident.cause),
            affected: incident.affected.iter().map(name).collect(),
            since: incident.since.unwrap_or_default(),
            revision: incident.revision.unwrap_or_default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proto::mesh::{Edge, TrafficPeer};

    use super::*;
    use crate::{api::catalog::Catalog, counts::traffic};

    fn edge(from: &str, to: &str, traffic: Traffic) -> Edge {
        let peer = |app: &str| TrafficPeer { namespace: "default".into(), app: app.into(), ..TrafficPeer::default() };
        let destination = TrafficPeer { service: format!("{to}.default.svc.cluster.local"), ..peer(to) };
        Edge { source: Some(peer(from)), destination: Some(destination), traffic: Some(traffic), ..Edge::default() }
    }

    /// `now`: the edges that differ from a baseline in which web calls checkout, payments and fraud in a chain, and
    /// also ads.
    fn summaries(now: &[Edge]) -> Vec<String> {
        let calls = [
            ("", "web"),
            ("web", "checkout"),
            ("web", "ads"),
            ("checkout", "payments"),
            ("payments", "fraud"),
            ("ads", "fraud"),
        ];
        let usual = calls.map(|(from, to)| edge(from, to, traffic(&[(if from == "ads" { 5000 } else { 100 }, 0, 10)])));
        let is_changed =
            |old: &Edge| now.iter().any(|new| (&new.source, &new.destination) == (&old.source, &old.destination));
        let now: Vec<_> = usual.iter().filter(|old| !is_changed(old)).chain(now).cloned().collect();
        let catalog = Catalog::new(Arc::default(), &now, &[]);
        let sums = TrafficSums::new(&catalog, &now);
        let diagnosis = Diagnosis::new(&catalog, &sums, &[Arc::new(TrafficSums::new(&catalog, &usual))], &[]);
        causes(&diagnosis, &sums).iter().map(|cause| cause.summary(&sums)).collect()
    }

    fn chain(traffic: &Traffic) -> Vec<Edge> {
        [("", "web"), ("web", "checkout"), ("checkout", "payments")]
            .map(|(from, to)| edge(from, to, traffic.clone()))
            .into()
    }

    #[test]
    fn the_end_of_slow_edges_is_the_cause() {
        assert_eq!(summaries(&[]), [""; 0]);
        let slow = traffic(&[(100, 0, 700)]);
        let found = summaries(&[chain(&slow), vec![edge("payments", "fraud", slow)]].concat());
        assert_eq!(found, ["fraud is slow (700 ms self time); it delays payments, checkout and web."]);
    }

    #[test]
    fn a_database_is_a_suspect_if_its_caller_is_slow() {
        let queries =
            Traffic { open_connections: 3, tcp_received_bytes: 900, tcp_sent_bytes: 900, ..Traffic::default() };
        let found = summaries(&[chain(&traffic(&[(100, 0, 700)])), vec![edge("payments", "pg", queries)]].concat());
        let summary =
            "payments is slow (690 ms in itself or in pg, which it calls over TCP); it delays checkout and web.";
        assert_eq!(found, [summary]);
    }

    #[test]
    fn a_policy_that_denies_one_small_caller_is_the_cause() {
        let denied = Traffic { client_errors: 100, denied_requests: 100, ..Traffic::default() };
        let denied = Edge { reason: "no ALLOW rule matches".into(), ..edge("payments", "fraud", denied) };
        assert_eq!(
            summaries(&[chain(&traffic(&[(100, 100, 10)])), vec![denied]].concat()),
            [
                "fraud denies calls: from payments, 100 % of the requests are denied (no ALLOW rule matches); it affects payments, checkout and web."
            ]
        );
    }

    #[test]
    fn a_slow_callee_does_not_explain_errors_and_a_cycle_has_a_cause() {
        let failing = || traffic(&[(100, 50, 10)]);
        let found = summaries(&[edge("", "web", failing()), edge("web", "ads", traffic(&[(100, 0, 700)]))]);
        assert!(found[0].starts_with("ads is slow") && found[1].starts_with("web is failing"), "{found:?}");
        let found = summaries(&[edge("", "web", failing()), edge("web", "ads", traffic(&[(100, 2, 10)]))]);
        assert!(found.iter().any(|summary| summary.starts_with("web is failing")), "{found:?}");
        let found = summaries(&[edge("a", "b", failing()), edge("b", "a", failing())]);
        assert_eq!(found, ["a is failing: 50 % of the requests fail; it affects b."]);
    }

    #[test]
    fn an_incident_does_not_begin_with_an_earlier_and_worse_one() {
        let failed = [vec![10; 24], vec![0; 36], vec![3; 4]].concat();
        let steps = (0..).step_by(5).zip(failed).map(|(start, failed)| (start, traffic(&[(10, failed, 1)]))).collect();
        assert_eq!(onset(Symptom::Errors, &steps), Some(300));
    }

    #[test]
    fn an_incident_begins_after_the_last_healthy_period() {
        let failed = [0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 4, 5, 0, 6, 5];
        let steps = (0..).step_by(5).zip(failed).map(|(start, failed)| (start, traffic(&[(10, failed, 1)]))).collect();
        assert_eq!(onset(Symptom::Errors, &steps), Some(90));
        assert_eq!(onset(Symptom::Hung, &steps), None);
    }
}
