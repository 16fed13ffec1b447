//! Serves `mesh rollout pause`, `resume`, `abort`, `promote` and `retry`.
//!
//! Each is an ordinary commit of its user: restricted to an editor's namespaces, and in the history.

use std::time::SystemTime;

use proto::mesh::{UpdateRolloutRequest, UpdateRolloutResponse, update_rollout_request::Action};
use resources::{
    Id, Kind, Record, Spec,
    kinds::rollout::{RolloutAction, RolloutState},
};
use tonic::Status;
use types::Revision;

use super::{MeshApi, attribution, namespace};
use crate::{config_store::Change, peer::Caller, status::status};

/// The attempts to write a rollout's state. Its controller may write at the same time, which must not make an abort
/// fail.
const ATTEMPTS: usize = 3;

impl MeshApi {
    pub(super) async fn update_rollout_as(
        self,
        user: Caller,
        request: UpdateRolloutRequest,
    ) -> Result<UpdateRolloutResponse, Status> {
        let action = action(request.action())?;
        let id = Id::new(Kind::Rollout, namespace(&request.namespace), &request.name);
        user.namespaces().require(&id.namespace)?;
        let name = user.name();
        let separator = if request.message.is_empty() { "" } else { ": " };
        let reason = format!("{action} by {name}{separator}{}", request.message);
        for _ in 0..ATTEMPTS {
            let (state, stored_at) = self.rollout_state(&id).await?;
            let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
            let next = state.after(action, reason.clone(), now);
            let next = next.map_err(|error| Status::failed_precondition(format!("{id}: {error}")))?;
            let summary = next.summary();
            if next == state {
                return Ok(UpdateRolloutResponse { revision: stored_at.map_or(0, Revision::get), summary });
            }
            let change = Change::put(next.into_resource(&id)).if_revision(stored_at);
            let attribution = attribution(&user, summary.clone())?;
            let outcome = self.commit(vec![change], user.clone(), attribution, false, false).await?;
            match outcome.errors.first() {
                None => {
                    return Ok(UpdateRolloutResponse { revision: outcome.revision.map_or(0, Revision::get), summary });
                }
                Some(error) if error.field == "metadata.resourceVersion" => {}
                Some(error) => return Err(Status::failed_precondition(format!("{id}: {}", error.message))),
            }
        }
        Err(Status::aborted(format!("{id} kept changing at the same time, try again")))
    }

    /// The state of a rollout in the store, and the `mod_revision` of its `RolloutState`.
    async fn rollout_state(&self, id: &Id) -> Result<(RolloutState, Option<Revision>), Status> {
        let rollout = self.config_store.get(id, None).await.map_err(|error| status(&error))?;
        let rollout = rollout.and_then(Record::into_stored);
        let Some((Spec::Rollout(spec), created)) =
            rollout.as_ref().map(|stored| (&stored.resource.spec, stored.created))
        else {
            return Err(Status::not_found(format!("there is no {id}")));
        };
        let record = self.config_store.get(&RolloutState::id(id), None).await.map_err(|error| status(&error))?;
        let stored_at = record.as_ref().map(|record| record.version.modified);
        let stored = record.and_then(Record::into_stored);
        Ok((RolloutState::of(spec, created, stored.as_ref().and_then(|stored| stored.spec())), stored_at))
    }
}

fn action(action: Action) -> Result<RolloutAction, Status> {
    match action {
        Action::Unspecified => Err(Status::invalid_argument("the request has no action that this member knows")),
        Action::Pause => Ok(RolloutAction::Pause),
        Action::Resume => Ok(RolloutAction::Resume),
        Action::Abort => Ok(RolloutAction::Abort),
        Action::Promote => Ok(RolloutAction::Promote),
        Action::Retry => Ok(RolloutAction::Retry),
    }
}
