//! Rolls back a `VirtualService` if a change to it burns the error budget of an SLO.
//!
//! - A change counts if the fast burn began after it, within an hour.
//! - A rollback that fails is tried again at each evaluation, as long as the change is to blame.
//! - It happens once for each change. A rollback does not count as a change.

use client::ClientError;
use control::{Change, Editor, Mode};
use resources::{Author, Id, Kind, Version};
use tracing::{debug, error, warn};
use types::Revision;

use super::{burn::FAST, record::Record};

/// Seconds after a change in which a fast burn is blamed on it.
const BLAMED: u64 = 3600;

/// A resource's namespace and name.
type Name = (String, String);

/// Why a rollback has failed.
#[derive(Debug, thiserror::Error)]
enum RollbackError {
    #[error(transparent)]
    Store(#[from] ClientError),
    #[error("{0}")]
    Refused(String),
}

/// Notes changes of the resource, and rolls it back if necessary. Returns whether the record has changed.
pub(super) async fn follow(editor: &Editor, objective: &Name, route: &Name, record: &mut Record, now: u64) -> bool {
    let route = Id::new(Kind::VirtualService, &route.0, &route.1);
    let current = match editor.get(&route, None).await {
        Ok(Some(current)) => current.version,
        Ok(None) => return false,
        Err(error) => {
            debug!(%error, "cannot read the VirtualService of an SLO, will try again");
            return false;
        }
    };
    let before = record.clone();
    note_change(record, current.modified.get(), now);
    if is_to_blame(record, now) {
        roll_back(editor, Author::Rollback(format!("{}/{}", objective.0, objective.1)), &route, current, record).await;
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

async fn roll_back(editor: &Editor, author: Author, route: &Id, current: Version, record: &mut Record) {
    let changed = current.modified.get();
    record.rollout = match apply_earlier(editor, author, route, current).await {
        Ok(Some(revision)) => {
            (record.route_revision, record.decided) = (revision, revision);
            let text = format!(
                "{route} was rolled back at revision {revision}: its change at revision {changed} burned the error budget"
            );
            warn!(objective = %record.counted, "{text}");
            text
        }
        Ok(None) => {
            record.decided = changed;
            format!("{route} burns the error budget, but there is no earlier version of it")
        }
        Err(problem) => {
            let text = format!("{route} burns the error budget, and could not be rolled back: {problem}");
            if text != record.rollout {
                error!(objective = %record.counted, "{text}");
            }
            text
        }
    };
}

/// Applies the resource as it was before its last change. Returns the new revision; `None` if it did not exist.
async fn apply_earlier(
    editor: &Editor,
    author: Author,
    route: &Id,
    current: Version,
) -> Result<Option<i64>, RollbackError> {
    let earlier = editor.get(route, Revision::new(current.modified.get() - 1)).await?;
    let Some(Ok(earlier)) = earlier.map(|record| record.content) else { return Ok(None) };
    // An edit that was made meanwhile is not overwritten.
    let change = Change::put(earlier).if_revision(Some(current.modified));
    let outcome = editor.commit(vec![change], author, Mode::STRICT).await?;
    match outcome.problems.into_iter().next() {
        Some(problem) => Err(RollbackError::Refused(problem.message)),
        None => Ok(Some(outcome.revision.unwrap_or(current.modified).get())),
    }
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
        let failing = client::Client::in_process(tonic::service::Routes::default());
        let config = control::Config::new(types::TrustDomain::parse("cluster.local").unwrap());
        let editor = control::Control::start(failing, config, &tasks::Supervisor::default()).editor();
        let [created, modified] = [10, 12].map(|revision| Revision::new(revision).unwrap());
        let current = Version { created, modified, generation: 2, lease: None };
        let route = Id::new(Kind::VirtualService, "default", "reviews");
        roll_back(&editor, Author::Rollback("default/slo".to_owned()), &route, current, &mut record).await;
        assert!(record.rollout.contains("could not be"), "{}", record.rollout);
        assert!(is_to_blame(&record, 2100));
    }
}
