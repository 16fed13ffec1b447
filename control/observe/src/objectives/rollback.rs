//! Sets a `VirtualService` back, if a change of it burns the error budget of an objective.
//!
//! - A change counts if the fast burn began after it, within an hour.
//! - A rollback that fails is tried again at each evaluation, as long as the change is to blame.
//! - It happens once for each change. The change that sets the resource back is none.

use client::{
    Client, ClientError,
    mesh::{ApplyRequest, GetRequest, Resource, Source},
};
use tracing::{debug, error, warn};

use super::{burn::FAST, record::Record};

/// Seconds after a change in which a fast burn is blamed on it.
const BLAMED: u64 = 3600;

/// A resource's namespace and name.
type Id = (String, String);

/// Notes changes of the resource, and sets it back if it has to be. Returns whether the record has changed.
pub(super) async fn follow(mesh: &Client, route: &Id, record: &mut Record, now: u64) -> bool {
    let current = match read(mesh, route, 0).await {
        Ok(Some(current)) => current,
        Ok(None) => return false,
        Err(error) => {
            debug!(%error, "cannot read the VirtualService of an objective, will try again");
            return false;
        }
    };
    let before = record.clone();
    note_change(record, current.mod_revision, now);
    if is_to_blame(record, now) {
        set_back(mesh, route, &current, record).await;
    }
    *record != before
}

fn note_change(record: &mut Record, revision: i64, now: u64) {
    if record.route_revision != revision {
        // When the first known revision was written is unknown.
        record.route_changed = if record.route_revision == 0 { 0 } else { now };
        record.route_revision = revision;
    }
}

fn is_to_blame(record: &Record, now: u64) -> bool {
    record.state == FAST
        && record.route_changed > 0
        && record.since >= record.route_changed
        && now < record.route_changed + BLAMED
        && record.decided != record.route_revision
}

async fn set_back(mesh: &Client, route: &Id, current: &Resource, record: &mut Record) {
    let name = format!("VirtualService {}/{}", route.0, route.1);
    let changed = current.mod_revision;
    record.rollout = match apply_earlier(mesh, route, current).await {
        Ok(Some(revision)) => {
            (record.route_revision, record.decided) = (revision, revision);
            let text = format!(
                "{name} was set back at revision {revision}: its change at revision {changed} burned the error budget"
            );
            warn!(objective = %record.counted, "{text}");
            text
        }
        Ok(None) => {
            record.decided = changed;
            format!("{name} burns the error budget, but there is no earlier version of it")
        }
        Err(problem) => {
            let text = format!("{name} burns the error budget, and could not be set back: {problem}");
            if text != record.rollout {
                error!(objective = %record.counted, "{text}");
            }
            text
        }
    };
}

/// Applies the resource as it was before its last change. Returns the new revision; `None` if it did not exist.
async fn apply_earlier(mesh: &Client, route: &Id, current: &Resource) -> Result<Option<i64>, String> {
    let text = |error: ClientError| error.to_string();
    if current.create_revision == current.mod_revision {
        return Ok(None);
    }
    let Some(earlier) = read(mesh, route, current.mod_revision - 1).await.map_err(text)? else { return Ok(None) };
    let source = Source { name: "the earlier version".to_owned(), text: earlier.json };
    let request = ApplyRequest { sources: vec![source], ..ApplyRequest::default() };
    let applied = mesh.mesh_apply(request).await.map_err(text)?;
    match applied.problems.first() {
        Some(problem) => Err(problem.message.clone()),
        None => Ok(Some(applied.revision)),
    }
}

async fn read(mesh: &Client, (namespace, name): &Id, revision: i64) -> Result<Option<Resource>, ClientError> {
    let (namespace, name) = (namespace.clone(), name.clone());
    let request = GetRequest { kind: "virtualservice".to_owned(), namespace, name, revision };
    Ok(mesh.mesh_get(request).await?.resources.into_iter().next())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_before_the_burn_is_to_blame_once() {
        let mut record = Record::default();
        note_change(&mut record, 10, 1000);
        (record.state, record.since) = (FAST.to_owned(), 1500);
        assert!(!is_to_blame(&record, 1500), "nobody knows when it was written");

        note_change(&mut record, 12, 2000);
        assert!(!is_to_blame(&record, 2100), "it burned before");
        record.since = 2060;
        assert!(is_to_blame(&record, 2100) && !is_to_blame(&record, 2000 + BLAMED));
        record.decided = 12;
        assert!(!is_to_blame(&record, 2100));
    }

    #[tokio::test]
    async fn a_failed_rollback_is_tried_again() {
        let mut record = Record { state: FAST.to_owned(), since: 2060, route_revision: 10, ..Record::default() };
        note_change(&mut record, 12, 2000);
        let failing = Client::in_process(tonic::service::Routes::default());
        let current = Resource { create_revision: 10, mod_revision: 12, ..Resource::default() };
        set_back(&failing, &Id::default(), &current, &mut record).await;
        assert!(record.rollout.contains("could not be"), "{}", record.rollout);
        assert!(is_to_blame(&record, 2100));
    }
}
