//! The state of backends and SLOs.

use control::Namespaces;
use observe::{Observer, parse_state};
use proto::mesh::{BackendState, ObjectiveState, ObjectivesRequest};

use crate::responses::{Backend, BurnRate, Objective};

impl From<&BackendState> for Backend {
    fn from(state: &BackendState) -> Self {
        let BackendState { name, member, state, error, queued, queue_max, sent, dropped } = state.clone();
        let error = Some(error).filter(|error| !error.is_empty());
        Self { name, member, state: parse_state(&state), error, queued, queue_max, sent, dropped }
    }
}

/// All visible SLOs, or those of the service with this host name.
pub(crate) async fn objectives(observer: &Observer, visible: &Namespaces, host: Option<&str>) -> Vec<Objective> {
    let all = observer.objectives_of(visible, ObjectivesRequest::default()).await.into_iter();
    all.filter(|state| host.is_none_or(|host| state.service == host)).map(Into::into).collect()
}

impl From<ObjectiveState> for Objective {
    fn from(state: ObjectiveState) -> Self {
        let rates =
            state.burn_rates.iter().map(|burn| BurnRate { window_seconds: burn.window_seconds, rate: burn.rate });
        Self {
            target_percent: state.target * 100.0,
            observed_percent: (state.requests > 0).then_some(state.observed * 100.0),
            budget_remaining_percent: state.budget_remaining * 100.0,
            requests: state.requests,
            burn_rates: rates.collect(),
            namespace: state.namespace,
            name: state.name,
            service: state.service,
            description: state.description,
            state: parse_state(&state.state),
        }
    }
}
