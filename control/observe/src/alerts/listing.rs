//! The problems with the state of their alerts: for the dashboard, the commands and Prometheus.

use control::Namespaces;
use control::store_status;
use proto::mesh::{self, AlertsResponse};
use tonic::Status;
use types::prometheus::Exposition;

use super::{
    evaluator::{receivers, stored_alerts},
    silences::is_silenced,
};
use crate::{
    Observer,
    problems::{Problem, kinds::SUBJECT_LABELS},
    states::{AlertState, parse_state},
};

impl Observer {
    /// All problems and silences. It needs no quorum.
    pub(crate) async fn alerts(&self) -> Result<AlertsResponse, Status> {
        let found = self.problems().await?;
        let (silences, stored) =
            tokio::try_join!(self.silences(), stored_alerts(self, true)).map_err(|error| store_status(&error))?;
        let describe = |problem: &Problem| {
            let Problem { kind, labels, first_seen, .. } = problem;
            // A member that has restarted has not seen the problem begin, but its alert may have fired before.
            let firing = stored.values().find(|alert| alert.is_firing() && alert.labels == *labels);
            let alert = match kind.for_seconds {
                None => AlertState::None,
                _ if is_silenced(&silences, labels) => AlertState::Silenced,
                _ if firing.is_some() || problem.is_due(found.now) => AlertState::Firing,
                _ => AlertState::Pending,
            };
            mesh::Problem {
                name: kind.name.to_owned(),
                severity: kind.severity.to_string(),
                subject: labels.clone().into_iter().filter(|(name, _)| SUBJECT_LABELS.contains(&&**name)).collect(),
                summary: problem.summary.clone(),
                description: problem.description.clone(),
                next_step: kind.next_step.to_owned(),
                since: problem.onset.unwrap_or(firing.map_or(*first_seen, |alert| alert.starts_at.min(*first_seen))),
                alert: alert.to_string(),
                node: problem.node.clone(),
            }
        };
        let problems = found.active.iter().map(describe).collect();
        Ok(AlertsResponse { problems, silences, receivers: receivers(&self.settings.borrow()).into_keys().collect() })
    }

    /// The problems and silences that a user sees. It needs no quorum.
    pub async fn alerts_of(&self, visible: &Namespaces) -> Result<AlertsResponse, Status> {
        let all = self.alerts().await?;
        if *visible == Namespaces::All {
            return Ok(all);
        }
        let diagnosis = &self.view((0, 0)).await?.diagnosis;
        let incidents: Vec<_> = diagnosis.incidents.iter().filter_map(|whole| whole.limited_to(visible)).collect();
        let unhealthy = diagnosis
            .edges
            .iter()
            .filter(|((from, _), status)| status.is_unhealthy() && visible.contains(from.namespace()));
        let callees: Vec<_> = unhealthy.map(|((_, to), _)| to.clone().without_version().id()).collect();
        Ok(super::visibility::alerts(visible, &incidents, &callees, all))
    }

    /// The problems that have alerts, and the state of each peering, in Prometheus' text format.
    pub async fn problem_metrics(&self) -> Result<String, Status> {
        let problems = self.alerts().await?.problems;
        let peers = self.peers().await.unwrap_or_default();
        let mut exposition = Exposition::default();
        let help =
            "1 for each problem of the mesh, or 0 while its alert is silenced. The label `problem` has its kind.";
        let mut gauge = exposition.gauge("meshstore_problem", help);
        let alert = |problem: &mesh::Problem| parse_state::<AlertState>(&problem.alert);
        for problem in problems.iter().filter(|problem| alert(problem) != AlertState::None) {
            let mut labels = vec![("problem", problem.name.as_str()), ("cluster", self.trust_domain.as_str())];
            labels.extend(problem.subject.iter().map(|(name, value)| (name.as_str(), value.as_str())));
            gauge.with(&labels, u8::from(alert(problem) != AlertState::Silenced));
        }
        let help = "1 for each peering that works, else 0. The label `reason` has the first step that fails.";
        let mut gauge = exposition.gauge("meshstore_peering_ready", help);
        for peer in peers {
            let labels = [("cluster", self.trust_domain.as_str()), ("peer", &peer.name), ("reason", &peer.reason)];
            gauge.with(&labels, u8::from(peer.ready));
        }
        Ok(exposition.into_text())
    }
}
