//! `mesh rollout`: starts, watches and controls progressive rollouts.

mod status;

use std::time::Duration;

use client::{
    Client,
    mesh::{ApplyRequest, GetRequest, RolloutAction, RolloutsRequest, Source, UpdateRolloutRequest},
};
use resources::{
    GoDuration, Id, Kind, Resource, Spec,
    kinds::rollout::{Phase, Rollout as RolloutSpec, RolloutStep},
};
use serde::Serialize;
use serde_json::Value;
use types::printable;

use super::{AdminFlags, CREATED_BY, failed, outcome::ChangeResult};
use crate::{
    document::{Output, manifest},
    duration,
    failure::Failure,
};

/// Shifts traffic to a new version in steps, and rolls back if the canary fails its analysis
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Rollout {
    /// Creates or updates the Rollout of a Service
    #[command(after_help = "Examples:
  meshstore mesh rollout start reviews --from v1 --to v2
  meshstore mesh rollout start reviews --to v3 --steps 5,20,50 --step-duration 10m --wait

Run it before you start the new version, which otherwise gets its share of the traffic immediately. An existing Rollout keeps the
settings that no flag names. For the thresholds of the analysis, apply a resource of the kind Rollout.")]
    Start(StartArgs),
    Status(status::StatusArgs),
    /// Keeps the current weight; a canary that fails its analysis is still rolled back
    #[command(after_help = "Examples:\n  meshstore mesh rollout pause reviews -m 'over the weekend'")]
    Pause(ActionArgs),
    /// Repeats the step of a paused rollout, and continues
    #[command(after_help = "Examples:\n  meshstore mesh rollout resume reviews")]
    Resume(ActionArgs),
    /// Sends all traffic back to the stable version, also after the promotion
    #[command(after_help = "Examples:\n  meshstore mesh rollout abort reviews -m 'wrong prices'")]
    Abort(ActionArgs),
    /// Sends all traffic to the canary, without the remaining steps and their analysis
    #[command(after_help = "Examples:\n  meshstore mesh rollout promote reviews")]
    Promote(ActionArgs),
    /// Starts a rolled back rollout again
    #[command(after_help = "Examples:\n  meshstore mesh rollout retry reviews")]
    Retry(ActionArgs),
}

/// The flags of every command that changes a rollout.
#[derive(Debug, clap::Args)]
pub(crate) struct ActionArgs {
    /// Name of the Service
    service: String,
    /// Namespace
    #[arg(short, long, default_value = "default")]
    namespace: String,
    /// The reason, for 'meshstore mesh history'
    #[arg(short, long)]
    message: Option<String>,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

#[derive(Debug, clap::Args)]
pub(crate) struct StartArgs {
    /// The label `version` of the stable version [default: the one that the last rollout has left]
    #[arg(long, value_name = "VERSION")]
    from: Option<String>,
    /// The label `version` of the canary
    #[arg(long, value_name = "VERSION")]
    to: String,
    /// The canary's percentages of the traffic [default: 10,25,50]
    #[arg(long, value_name = "WEIGHTS", value_delimiter = ',')]
    steps: Vec<u32>,
    /// Minimum duration of each step [default: 2m]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    step_duration: Option<Duration>,
    /// Return only when the canary is promoted; fail if it is rolled back
    #[arg(long)]
    wait: bool,
    /// Fail if --wait takes longer; the rollout continues [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, requires = "wait")]
    timeout: Option<Duration>,
    #[command(flatten)]
    common: ActionArgs,
}

impl Rollout {
    pub(super) async fn run(self) -> Result<(), Failure> {
        match self {
            Self::Start(arguments) => arguments.run().await,
            Self::Status(arguments) => arguments.run().await,
            Self::Pause(arguments) => arguments.run(RolloutAction::Pause).await,
            Self::Resume(arguments) => arguments.run(RolloutAction::Resume).await,
            Self::Abort(arguments) => arguments.run(RolloutAction::Abort).await,
            Self::Promote(arguments) => arguments.run(RolloutAction::Promote).await,
            Self::Retry(arguments) => arguments.run(RolloutAction::Retry).await,
        }
    }
}

#[derive(Serialize)]
struct ActionResult<'a> {
    revision: i64,
    message: &'a str,
}

impl ActionArgs {
    async fn run(self, action: RolloutAction) -> Result<(), Failure> {
        let Self { service: name, namespace, message, output, admin } = self;
        let client = admin.client().await?;
        let request =
            UpdateRolloutRequest { namespace, name, action: action.into(), message: message.unwrap_or_default() };
        let response = client.mesh_update_rollout(request).await.map_err(failed)?;
        let document = ActionResult { revision: response.revision, message: &response.summary };
        output.print_line(&document, printable(&response.summary))
    }

    fn request(&self) -> RolloutsRequest {
        RolloutsRequest { namespace: self.namespace.clone(), name: self.service.clone() }
    }
}

impl StartArgs {
    async fn run(self) -> Result<(), Failure> {
        let client = self.common.admin.client().await?;
        let mut document = self.stored_document(&client).await?;
        let stable = self.stable(&client).await?;
        self.set_spec(&mut document["spec"], stable);
        let request = ApplyRequest {
            sources: vec![Source { name: "rollout".to_owned(), text: document.to_string() }],
            message: self.common.message.clone().unwrap_or_default(),
            strict: true,
            ..ApplyRequest::default()
        };
        let mut result = ChangeResult::of_apply(client.mesh_apply(request).await, false)?;
        // The diagnostics name no file, because the command has generated the Rollout.
        for diagnostic in result.errors.iter_mut().chain(&mut result.warnings) {
            diagnostic.source.clear();
        }
        let output = self.common.output;
        if !self.wait || !result.errors.is_empty() {
            return result.print(output);
        }
        let revision = result.revision;
        if !output.is_document() {
            result.print(output)?;
        }
        status::wait_for_completion(&client, self.common.request(), revision, self.timeout, output).await
    }

    /// The stored Rollout, or a new one with an empty spec.
    async fn stored_document(&self, client: &Client) -> Result<Value, Failure> {
        let ActionArgs { service, namespace, .. } = &self.common;
        let request = GetRequest { kind: "Rollout".to_owned(), namespace: namespace.clone(), ..GetRequest::default() };
        let stored = client.mesh_get(request).await.map_err(failed)?.resources;
        let stored = stored.into_iter().find(|resource| resource.name == *service);
        Ok(stored.and_then(|resource| serde_json::from_str(&resource.json).ok()).unwrap_or_else(|| {
            let mut new =
                Resource::new(Id::new(Kind::Rollout, namespace, service), Spec::Rollout(RolloutSpec::default()));
            new.annotations.insert(CREATED_BY.to_owned(), "mesh rollout start".to_owned());
            manifest(&new)
        }))
    }

    /// The stable version of the new rollout.
    async fn stable(&self, client: &Client) -> Result<String, Failure> {
        let ActionArgs { service, .. } = &self.common;
        let last = client.mesh_rollouts(self.common.request()).await.map_err(failed)?.rollouts.pop();
        let Some(last) = last else {
            let failure = Failure::bad_args(format!("{service} has no rollout yet, so its stable version is unknown"));
            return self.from.clone().ok_or(failure.hint("give the label `version` of the stable version by --from"));
        };
        let [stable, canary] = [last.stable, last.canary].map(|version| version.unwrap_or_default().version);
        let phase: Phase = observe::parse_state(&last.phase);
        let is_new = canary != self.to;
        let from =
            self.from.clone().unwrap_or(if is_new && phase == Phase::Promoted { canary } else { stable.clone() });
        if !is_new && from == stable && phase == Phase::RolledBack {
            let hint = format!("to try the same version again, use 'meshstore mesh rollout retry {service}'");
            return Err(Failure::error(printable(&last.message)).hint(hint));
        }
        Ok(from)
    }

    fn set_spec(&self, spec: &mut Value, stable: String) {
        spec["stable"] = stable.into();
        spec["canary"] = self.to.as_str().into();
        if self.steps.is_empty() && self.step_duration.is_none() {
            return;
        }
        let stored = serde_json::from_value::<RolloutSpec>(spec.clone()).unwrap_or_default();
        let weights = if self.steps.is_empty() { stored.weights() } else { self.steps.clone() };
        let step = |weight| {
            let duration = self.step_duration.unwrap_or_else(|| stored.step_duration(weight));
            serde_json::to_value(RolloutStep { weight, duration: Some(GoDuration(duration)) }).unwrap_or_default()
        };
        spec["steps"] = weights.into_iter().map(step).collect();
    }
}
