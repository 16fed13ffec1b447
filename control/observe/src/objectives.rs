//! SLOs: the share of good requests that a service should have, and how fast its error budget is spent.
//!
//! Owns: the counts of each SLO by hour, in the store under `/mesh/objectives/`.
//! In:   the SLOs of the configuration, and the traffic of the whole mesh.
//! Out:  the state of each SLO.
//!
//! - One member evaluates all SLOs. It is elected, and another one takes over within seconds.
//! - The counts of whole hours survive restarts of all members. Windows of up to six hours are counted from the history
//!   of traffic, which survives them too.

mod burn;
mod evaluator;
mod record;
mod sli;
mod sums;

use client::Client;
use proto::mesh::{ObjectiveState, ObjectivesRequest, ObserveRequest, observe_client::ObserveClient};

pub(crate) use self::evaluator::run;
use crate::{
    Observer,
    series::{Sample, Series},
};

/// The clients by which a member reads and writes its own store.
#[derive(Clone, Debug)]
pub struct StoreClients {
    /// The store. It may write `/mesh/objectives/`.
    pub store: Client,
    /// The current configuration.
    pub config_store: control::ConfigStore,
    /// The history of the configuration, and the rollbacks of users.
    pub mesh_api: control::MeshApi,
}

impl Observer {
    /// The states of all SLOs. `None` if another member computes them.
    pub(crate) fn own_objectives(&self) -> Option<Vec<ObjectiveState>> {
        self.objectives.lock().clone()
    }

    /// The states of all SLOs, from whichever member computes them.
    pub(crate) async fn objectives(&self) -> Vec<ObjectiveState> {
        if let Some(own) = self.own_objectives() {
            return own;
        }
        if self.settings.borrow().objectives.is_empty() {
            return Vec::new();
        }
        let send = |mut client: ObserveClient<_>, _| async move {
            client.objectives(ObjectivesRequest { local_only: true }).await
        };
        let responses = self.others.fan_out(self.other_members(), &ObserveRequest::default(), send).await;
        let states = responses.into_iter().filter_map(|(_, response)| response).map(|response| response.objectives);
        states.max_by_key(Vec::len).unwrap_or_default()
    }
}

/// The metrics of SLOs. The series of a metric family are adjacent.
pub(crate) fn series(states: &[ObjectiveState]) -> Vec<Series> {
    let mut all: Vec<_> = states.iter().flat_map(state_series).collect();
    all.sort_by_key(|series| series.name);
    all
}

fn state_series(state: &ObjectiveState) -> Vec<Series> {
    let gauge = |name, help, window: Option<String>, value| {
        let mut labels = vec![
            ("namespace", state.namespace.clone()),
            ("objective", state.name.clone()),
            ("destination_service", state.service.clone()),
        ];
        labels.extend(window.map(|window| ("window", window)));
        Series { name, help, labels, value: Sample::Gauge(value) }
    };
    let left = "Fraction of the error budget that remains; negative when it is exceeded.";
    let target = "The SLO's target: the required fraction of good requests.";
    let rate = "Burn rate of the error budget; at 1 the budget lasts exactly for the SLO's window.";
    let rates = state.burn_rates.iter().map(|burn| {
        gauge("meshstore_slo_burn_rate", rate, Some(burn::window_label(burn.window_seconds.into())), burn.rate)
    });
    [
        gauge("meshstore_slo_error_budget_remaining", left, None, state.budget_remaining),
        gauge("meshstore_slo_target", target, None, state.target),
    ]
    .into_iter()
    .chain(rates)
    .collect()
}
