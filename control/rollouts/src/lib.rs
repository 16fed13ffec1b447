//! Progressive rollouts: analyzes each canary, and advances or rolls it back.
//!
//! Owns: the `RolloutState`s, apart from the actions of users.
//! In:   the rollouts of the configuration, and the traffic of the whole mesh from `observe`.
//! Out:  commits of states, which the compiler turns into routes; the status of each rollout.
//!
//! - All progress is in the store. So any member can report it, and can take over from the controller.
//! - Any workload can report calls that it has never made. No single caller can trigger an immediate rollback, or hide
//!   the failures that the canary's own sidecars report.

mod analysis;
mod controller;
mod reporters;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use client::Client;
use compiler::{MeshDescription, RolloutDescription, TelemetrySettings};
use control::{ConfigStore, Namespaces};
use futures_util::{StreamExt, TryStreamExt, stream};
use observe::{MINUTES_RETENTION, Observer, RAW_RESOLUTION, unix_time};
use proto::mesh::{
    ObserveRequest, RolloutStatus, RolloutVersion, RolloutsRequest, RolloutsResponse, Traffic, TrafficResponse,
};
use resources::kinds::rollout::{Phase, RolloutState};
use tasks::TaskGroup;
use tokio::sync::watch;
use tonic::Status;
use types::format_duration;

use self::{
    analysis::{CanaryVerdict, Sample},
    reporters::{Reporters, gateway_service_accounts},
};

/// The rollouts whose traffic is queried at the same time.
const CONCURRENT_QUERIES: usize = 8;
/// The end of a long step, which is also analyzed by itself.
const RECENT_SECONDS: u64 = 60;

/// Whether both versions get traffic.
fn is_analyzed(state: &RolloutState) -> bool {
    matches!(state.phase, Phase::Progressing | Phase::Paused) && state.weight > 0
}

/// The rollouts of the mesh, as one member analyzes them.
#[derive(Clone)]
pub struct Rollouts {
    /// Has the traffic of both versions.
    pub observer: Arc<Observer>,
    /// Has each rollout with its state and its endpoints.
    pub description: MeshDescription,
    /// Tells whether the configuration has any rollout.
    pub settings: watch::Receiver<Arc<TelemetrySettings>>,
    /// The store, for the election of the controller.
    pub store: Client,
    /// The write path of the configuration, for the states.
    pub config_store: ConfigStore,
}

impl Rollouts {
    /// Runs the controller whenever this member is elected for it, until `tasks` stops.
    pub fn start(&self, tasks: &TaskGroup) {
        let rollouts = self.clone();
        tasks.spawn_restarting("rollout-controller", move || controller::run(rollouts.clone()));
    }

    /// The status of the rollouts that a request names, as far as they are in `visible` namespaces.
    pub async fn status_of(&self, visible: &Namespaces, request: RolloutsRequest) -> Result<RolloutsResponse, Status> {
        // The revision is read first, so that the rollouts are at least as new as it.
        let revision = self.config_store.snapshot().map_or(0, |snapshot| snapshot.revision.get());
        let matches = |wanted: &str, own: &str| wanted.is_empty() || wanted == own;
        let mut rollouts = self.description.rollouts();
        rollouts.retain(|one| matches(&request.namespace, &one.id.namespace) && matches(&request.name, &one.id.name));
        rollouts.retain(|one| visible.contains(&one.id.namespace));
        let needs_reports = rollouts.iter().any(|rollout| is_analyzed(&rollout.state));
        let gateways =
            &if needs_reports { gateway_service_accounts(self.observer.all_proxies().await) } else { BTreeSet::new() };
        let now = unix_time().as_secs();
        let analyzed = stream::iter(rollouts).map(|rollout| async move {
            self.analyze(&rollout, gateways, now).await.map(|(sample, verdict)| status(rollout, sample, verdict, now))
        });
        Ok(RolloutsResponse { rollouts: analyzed.buffered(CONCURRENT_QUERIES).try_collect().await?, revision })
    }

    /// The requests of the current step, and the verdict about them. `now`: seconds of Unix time.
    async fn analyze(
        &self,
        rollout: &RolloutDescription,
        gateways: &BTreeSet<String>,
        now: u64,
    ) -> Result<(Sample, CanaryVerdict), Status> {
        // Only whole buckets after the start count, since the one before may have the failures of an earlier attempt.
        // After 15 minutes the buckets are whole minutes, and those failures a small share.
        let seconds =
            now.next_multiple_of(RAW_RESOLUTION).saturating_sub(rollout.state.since.next_multiple_of(RAW_RESOLUTION));
        if !is_analyzed(&rollout.state) || seconds == 0 {
            return Ok((Sample::default(), CanaryVerdict::Inconclusive("it has no requests yet".to_owned())));
        }
        let reporters = Reporters::new(&self.description, rollout, gateways);
        let mut routed = self.description.splits(&rollout.host).into_iter().flat_map(|split| split.destinations);
        let is_all_split = routed.all(|to| to.host != rollout.host || to.subset.is_empty());
        let (sample, mut verdict) =
            compare(rollout, &reporters, self.reports_of(rollout, seconds, now).await?, is_all_split);
        // The average of a long step would hide failures that have just begun.
        if seconds > RECENT_SECONDS
            && let (_, recent @ CanaryVerdict::Worse(_)) =
                compare(rollout, &reporters, self.reports_of(rollout, RECENT_SECONDS, now).await?, is_all_split)
        {
            verdict = recent;
        }
        if rollout.canary_endpoints == 0 && !matches!(verdict, CanaryVerdict::Worse(_)) {
            verdict = CanaryVerdict::Inconclusive("it has no ready endpoint".to_owned());
        }
        Ok((sample, verdict))
    }

    async fn reports_of(
        &self,
        rollout: &RolloutDescription,
        seconds: u64,
        now: u64,
    ) -> Result<TrafficResponse, Status> {
        // The time range is limited, because the history's older buckets do not distinguish the reporters' hosts.
        let seconds = u32::try_from(seconds.min(MINUTES_RETENTION)).unwrap_or(u32::MAX);
        let until = i64::try_from(now).unwrap_or(i64::MAX);
        let request = ObserveRequest { service: rollout.host.clone(), seconds, until, ..ObserveRequest::default() };
        self.observer.reports_of(&Namespaces::All, request).await
    }
}

fn compare(
    rollout: &RolloutDescription,
    reporters: &Reporters<'_>,
    reports: TrafficResponse,
    is_all_split: bool,
) -> (Sample, CanaryVerdict) {
    let thresholds = rollout.spec.thresholds();
    let analyze_reports = |reports| {
        let sample = Sample::of(reports, rollout, is_all_split);
        let verdict = sample.verdict(&thresholds, rollout.stable_endpoints > 0);
        (sample, verdict)
    };
    let confirmed = reporters.confirmed(reports.clone());
    let inbound = confirmed.edges.iter().filter(|edge| edge.inbound).cloned().collect();
    if let by_sidecars @ (_, CanaryVerdict::Worse(_)) =
        analyze_reports(TrafficResponse { edges: inbound, ..TrafficResponse::default() })
    {
        return by_sidecars;
    }
    let has_identities = confirmed.edges.iter().any(|edge| edge.inbound && edge.mutual_tls);
    let unconfirmed = |reason| CanaryVerdict::Inconclusive(format!("{reason}, but only by unconfirmed reports"));
    let (sample, verdict) = analyze_reports(confirmed);
    // The service's own sidecars do not count here, because they also report the statuses that one caller has provoked.
    let have_worse_statuses = |mut some: TrafficResponse| {
        some.edges.retain(|edge| !edge.inbound);
        matches!(Sample::of(some, rollout, is_all_split).statuses(), CanaryVerdict::Worse(_))
    };
    if let worse @ CanaryVerdict::Worse(_) = sample.statuses()
        && sample.lacks_successes(rollout.state.weight)
        && reporters.agree(reports.clone(), have_worse_statuses)
    {
        return (sample, worse);
    }
    let verdict = match verdict {
        CanaryVerdict::Worse(reason)
            if !reporters.agree(reports.clone(), |some| matches!(analyze_reports(some).1, CanaryVerdict::Worse(_))) =>
        {
            unconfirmed(reason)
        }
        // Without mTLS at the service no caller can be confirmed. Their reports can then block a step, but not pass it.
        CanaryVerdict::Good if !has_identities => match analyze_reports(reports).1 {
            CanaryVerdict::Good => CanaryVerdict::Good,
            CanaryVerdict::Inconclusive(reason) | CanaryVerdict::Worse(reason) => unconfirmed(reason),
        },
        verdict => verdict,
    };
    (sample, verdict)
}

fn status(rollout: RolloutDescription, sample: Sample, verdict: CanaryVerdict, now: u64) -> RolloutStatus {
    let RolloutDescription { id, spec, state, stable_endpoints, canary_endpoints, .. } = rollout;
    let elapsed = Duration::from_secs(now.saturating_sub(state.since));
    let left = spec.step_duration(state.weight).saturating_sub(elapsed);
    let detail = match (state.phase, verdict) {
        (Phase::Pending, _) if canary_endpoints == 0 => "it has no ready endpoint".to_owned(),
        (Phase::Progressing, CanaryVerdict::Good) => {
            format!("it is healthy, and the step ends in {}", format_duration(left))
        }
        (Phase::Progressing, CanaryVerdict::Inconclusive(reason) | CanaryVerdict::Worse(reason)) => reason,
        _ => state.reason.clone(),
    };
    let has_traffic = is_analyzed(&state);
    let (serving, ready) =
        if state.weight < 100 { (&spec.stable, stable_endpoints) } else { (&spec.canary, canary_endpoints) };
    let fallback = format!("; {serving} has no ready endpoint, so any other version gets its traffic");
    let version = |version, endpoints: usize, traffic: Traffic| RolloutVersion {
        version,
        ready_endpoints: u32::try_from(endpoints).unwrap_or(u32::MAX),
        traffic: has_traffic.then_some(traffic),
    };
    RolloutStatus {
        namespace: id.namespace,
        name: id.name,
        phase: state.phase.name().to_owned(),
        weight: state.weight,
        steps: spec.weights(),
        since: state.since,
        stable: Some(version(spec.stable, stable_endpoints, sample.stable)),
        canary: Some(version(spec.canary, canary_endpoints, sample.canary)),
        message: RolloutState { reason: detail, ..state }.summary() + if ready == 0 { &fallback } else { "" },
    }
}
