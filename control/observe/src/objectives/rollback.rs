//! Rolls back a `VirtualService` if a change to it burns the error budget of an SLO.
//!
//! - A change is evaluated for an hour, while the SLO is in a fast burn, by the requests since the change. The SLO's
//!   state alone says nothing about it: the state outlasts the failures of an earlier change by up to half an hour.
//! - A change during an outage may be the fix. It is rolled back only if it doubles the error rate.
//! - Any workload can report calls that it has never made. So the service's own sidecars and gateways are trusted, but no other
//!   caller by itself: see [`Reporters`].
//! - A rollback that fails is retried at each evaluation.
//! - Each change is rolled back at most once. A rollback does not count as a change.

use std::{collections::BTreeMap, ops::RangeBounds};

use client::ClientError;
use control::{Attribution, Change, ConfigStore, Mode};
use resources::{Author, Id, Kind, Version, kinds::objective::SloSettings};
use tracing::{debug, error, warn};
use types::Revision;

use super::{
    burn::{self, FAST},
    record::Record,
    reporters::Reporters,
    sli::{self, SliCounts},
};
use crate::ObserveState;

/// Seconds after a change in which it may be rolled back.
const ROLLBACK_WINDOW: u64 = 3600;
/// Seconds before a change whose error rate is its baseline.
const BASELINE_WINDOW: u64 = 300;
/// The last seconds of the baseline, which count by themselves if they are worse.
const RECENT_WINDOW: u64 = 30;
/// The evaluator sees a change up to this many seconds late. Their requests may be of either version.
const DETECTION_DELAY: u64 = 15;

/// A resource's namespace and name.
type Name = (String, String);

/// Why a rollback has failed.
#[derive(Debug, thiserror::Error)]
enum RollbackError {
    #[error(transparent)]
    Store(#[from] ClientError),
    #[error("{0}")]
    Rejected(String),
}

/// Records changes of the SLO's `VirtualService`, and rolls it back if necessary. Returns whether the record has changed.
pub(super) async fn evaluate(
    observe: &ObserveState,
    slo: &Name,
    settings: &SloSettings,
    record: &mut Record,
    now: u64,
) -> bool {
    let Some((namespace, name)) = &settings.rollback else { return false };
    let config_store = &observe.clients.config_store;
    let route = Id::new(Kind::VirtualService, namespace, name);
    let Some(current) = stored_version(config_store, &route).await else { return false };
    let before = record.clone();
    if record.route_revision == 0 {
        let Some(objective) = stored_version(config_store, &Id::new(Kind::Objective, &slo.0, &slo.1)).await else {
            return false;
        };
        // The SLO covers a change that was applied together with it, but no earlier one.
        if current.modified < objective.modified {
            record.route_revision = current.modified.get();
        }
    }
    record_change(record, current.modified.get(), now);
    if is_candidate(record, now)
        && let Some(reports) =
            sli::query(observe, settings, now.saturating_sub(record.route_changed) + BASELINE_WINDOW).await
        && Reporters::of(observe, &settings.host, &slo.0)
            .await
            .agree(reports, |reports| is_regression(settings, record, &sli::by_time(reports, settings, 1)))
    {
        roll_back(config_store, Author::Rollback(format!("{}/{}", slo.0, slo.1)), &route, current, record, now).await;
    }
    *record != before
}

async fn stored_version(config_store: &ConfigStore, id: &Id) -> Option<Version> {
    let found = config_store.get(id, None).await;
    let found = found.inspect_err(|error| debug!(%error, resource = %id, "cannot read a resource, will retry"));
    Some(found.ok()??.version)
}

fn record_change(record: &mut Record, revision: i64, now: u64) {
    if record.route_revision != revision {
        record.previous_route_changed = std::mem::replace(&mut record.route_changed, now);
        record.route_revision = revision;
    }
}

fn is_candidate(record: &Record, now: u64) -> bool {
    record.state == FAST && now < record.route_changed + ROLLBACK_WINDOW && record.decided != record.route_revision
}

/// The first second of the requests that the previous version served, as far as they are the baseline.
fn baseline_start(record: &Record) -> u64 {
    (record.previous_route_changed + 1).max(record.route_changed.saturating_sub(BASELINE_WINDOW))
}

/// Whether the last change burns the budget. `requests`: by second of Unix time.
fn is_regression(settings: &SloSettings, record: &Record, requests: &BTreeMap<u64, SliCounts>) -> bool {
    let end = record.route_changed.saturating_sub(DETECTION_DELAY);
    let whole = sum(requests, &(baseline_start(record)..end));
    // The average of five minutes would hide an outage that has just begun.
    let recent = sum(requests, &(baseline_start(record).max(end.saturating_sub(RECENT_WINDOW))..end));
    let baseline =
        if burn::is_fast(settings, recent) && recent.error_rate() > whole.error_rate() { recent } else { whole };
    let since = sum(requests, &(record.route_changed + 1..));
    let is_outage = burn::is_fast(settings, baseline) && since.error_rate() < 2.0 * baseline.error_rate();
    burn::is_fast(settings, since) && !is_outage
}

fn sum(requests: &BTreeMap<u64, SliCounts>, seconds: &impl RangeBounds<u64>) -> SliCounts {
    let mut total = SliCounts::default();
    requests.iter().filter(|(second, _)| seconds.contains(second)).for_each(|(_, counts)| total.add(*counts));
    total
}

async fn roll_back(
    config_store: &ConfigStore,
    author: Author,
    route: &Id,
    current: Version,
    record: &mut Record,
    now: u64,
) {
    let changed = current.modified.get();
    record.rollback = match apply_previous_revision(config_store, author, route, current).await {
        Ok(Some(revision)) => {
            record_change(record, revision, now);
            record.decided = revision;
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
        Err(error) => {
            let text = format!("{route} burns the error budget, and could not be rolled back: {error}");
            if text != record.rollback {
                error!(objective = %record.counted, "{text}");
            }
            text
        }
    };
}

/// Applies the resource as it was before its last change. Returns the new revision; `None` if it did not exist.
async fn apply_previous_revision(
    config_store: &ConfigStore,
    author: Author,
    route: &Id,
    current: Version,
) -> Result<Option<i64>, RollbackError> {
    let earlier = config_store.get(route, Revision::new(current.modified.get() - 1)).await?;
    let Some(Ok(earlier)) = earlier.map(|record| record.content) else { return Ok(None) };
    // An edit that was made meanwhile is not overwritten.
    let change = Change::put(earlier).if_revision(Some(current.modified));
    let message = format!("revision {} burned the error budget", current.modified);
    let outcome =
        config_store.commit(vec![change], Attribution::from(author).with_message(message), Mode::STRICT).await?;
    match outcome.errors.into_iter().next() {
        Some(error) => Err(RollbackError::Rejected(error.message)),
        None => Ok(Some(outcome.revision.unwrap_or(current.modified).get())),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use resources::kinds::objective::Sli;

    use super::*;

    /// Whether a change at second 2000 is rolled back, if these percentages of the requests fail before and after it. The
    /// change before it was at `previous`, and everything failed until then.
    fn is_rolled_back(previous: u64, before: u64, after: u64) -> bool {
        is_rolled_back_if(previous, |second| match second {
            _ if second <= previous => 100,
            ..=2000 => before,
            _ => after,
        })
    }

    /// `failed`: the percentage of failed requests in each second.
    fn is_rolled_back_if(previous: u64, failed: impl Fn(u64) -> u64) -> bool {
        let settings = SloSettings {
            host: "orders".into(),
            sli: Sli::Availability,
            target: 0.99,
            window: Duration::from_hours(720),
            rollback: None,
        };
        let mut record = Record { state: FAST.to_owned(), ..Record::default() };
        record_change(&mut record, 10, previous);
        record_change(&mut record, 12, 2000);
        let requests =
            (1000..2020).map(|second| (second, SliCounts { good: 100 - failed(second), all: 100 })).collect();
        is_candidate(&record, 2020) && is_regression(&settings, &record, &requests)
    }

    #[test]
    fn a_change_is_evaluated_by_the_requests_since_it() {
        let cases = [
            (0, 0, 50, true),
            (1970, 0, 50, true), // The second bad change, soon after the first was rolled back.
            (1995, 0, 50, true), // So soon that there is no baseline.
            (1970, 0, 0, false), // A good change, while the SLO still burns from an earlier one.
            (0, 50, 0, false),   // A fix.
            (0, 50, 50, false),  // An attempted fix.
            (0, 20, 100, true),  // It makes an outage worse.
            (1970, 0, 2, false), // A slow burn.
        ];
        for (previous, before, after, expected) in cases {
            assert_eq!(is_rolled_back(previous, before, after), expected, "{previous} {before} {after}");
        }
        let outage_of_a_minute = |second| if second < 1940 { 0 } else { 100 };
        assert!(!is_rolled_back_if(0, outage_of_a_minute));
    }

    #[test]
    fn a_change_is_a_candidate_once_and_for_an_hour() {
        let mut record = Record { state: FAST.to_owned(), route_revision: 10, ..Record::default() };
        assert!(!is_candidate(&record, 10_000), "it is older than the SLO");
        record_change(&mut record, 12, 10_000);
        assert!(is_candidate(&record, 10_100) && !is_candidate(&record, 10_000 + ROLLBACK_WINDOW));
        record.decided = 12;
        assert!(!is_candidate(&record, 10_100));
    }

    #[tokio::test]
    async fn a_failed_rollback_is_retried() {
        let mut record = Record { state: FAST.to_owned(), route_revision: 10, ..Record::default() };
        record_change(&mut record, 12, 2000);
        let failing = client::Client::in_process(tonic::service::Routes::default());
        let config = control::Config::new(types::TrustDomain::parse("cluster.local").unwrap());
        let config_store = control::Control::start(failing, config, &tasks::Supervisor::default()).config_store();
        let [created, modified] = [10, 12].map(|revision| Revision::new(revision).unwrap());
        let current = Version { created, modified, generation: 2, lease: None };
        let route = Id::new(Kind::VirtualService, "default", "reviews");
        roll_back(&config_store, Author::Rollback("default/slo".to_owned()), &route, current, &mut record, 2100).await;
        assert!(record.rollback.contains("could not be"), "{}", record.rollback);
        assert!(is_candidate(&record, 2100));
    }
}
