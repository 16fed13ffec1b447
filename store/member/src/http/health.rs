//! Health checks: `/health`, `/livez` and `/readyz`.
//!
//! - Checks need no authentication, and return no data.
//! - A check of reads reads a single key that need not exist.
//!
//! Source: etcd `server/etcdserver/api/etcdhttp/health.go`.

use std::{collections::BTreeSet, fmt::Write, sync::Arc};

use futures_util::{StreamExt, stream};
use http::{Response, StatusCode};
use proto::etcdserverpb as pb;
use serde_json::json;
use tonic::{Status, body::Body};
use tracing::warn;

use crate::{core::Core, http::response, wire::convert};

/// One check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HealthCheck {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
}

use HealthCheck::{DataCorruption, LinearizableRead, NonLearner, SerializableRead};

/// The groups of checks, by path.
const GROUPS: [(&str, &[HealthCheck]); 2] =
    [("/livez", &[SerializableRead]), ("/readyz", &[DataCorruption, SerializableRead, LinearizableRead, NonLearner])];

impl HealthCheck {
    const fn name(self) -> &'static str {
        match self {
            DataCorruption => "data_corruption",
            SerializableRead => "serializable_read",
            LinearizableRead => "linearizable_read",
            NonLearner => "non_learner",
        }
    }

    async fn run(self, core: &Core) -> Result<(), String> {
        let message_of = |status: Status| status.message().to_owned();
        match self {
            DataCorruption if alarms(core).contains(&pb::AlarmType::Corrupt) => {
                Err("alarm activated: CORRUPT".to_owned())
            }
            NonLearner if core.raft.is_learner() => Err("the member is a learner".to_owned()),
            DataCorruption | NonLearner => Ok(()),
            SerializableRead => read(core, true).await.map_err(message_of),
            LinearizableRead => read(core, false).await.map_err(message_of),
        }
    }
}

/// Whether `path` is a group of checks, or one check of a group.
pub(crate) fn is_check(path: &str) -> bool {
    found(path).is_some()
}

/// The group and its checks at `path`.
fn found(path: &str) -> Option<(&'static str, Vec<HealthCheck>)> {
    GROUPS.iter().find_map(|&(group, checks)| match path.strip_prefix(group)? {
        "" => Some((group, checks.to_vec())),
        rest => {
            let check = checks.iter().find(|check| rest.strip_prefix('/') == Some(check.name()))?;
            Some((group, vec![*check]))
        }
    })
}

/// `/livez`, `/readyz` and their checks.
pub(crate) async fn checks(core: &Arc<Core>, path: &str, query: &str) -> Response<Body> {
    let Some((group, checks)) = found(path) else { return response::not_found() };
    let excluded = excluded(query);
    let is_group = path == group;
    let selected = checks.into_iter().filter(|check| !(is_group && excluded.contains(check.name())));
    let outcomes: Vec<_> =
        stream::iter(selected).then(|check| async move { (check, check.run(core).await) }).collect().await;
    let mut report = String::new();
    for (check, outcome) in &outcomes {
        core.metrics.health.checked(group.trim_start_matches('/'), check.name(), outcome.is_ok());
        // Writing to a string does not fail.
        let _ = match outcome {
            Ok(()) => writeln!(report, "[+]{} ok", check.name()),
            Err(reason) => writeln!(report, "[-]{} failed: {reason}", check.name()),
        };
    }
    if outcomes.iter().any(|(_, outcome)| outcome.is_err()) {
        warn!(path, %report, "health check failed");
        report.push('\n');
        return response::text(StatusCode::SERVICE_UNAVAILABLE, report);
    }
    if !parameters(query).any(|(name, _)| name == "verbose") {
        report.clear();
    }
    report.push_str("ok\n");
    response::text(StatusCode::OK, report)
}

/// `/health`: tasks, alarms, a leader, and a read.
pub(crate) async fn health(core: &Arc<Core>, query: &str) -> Response<Body> {
    let serializable = parameters(query).any(|(name, value)| (name, value) == ("serializable", "true"));
    let reason = find_problem(core, serializable, &excluded(query)).await;
    core.metrics.health.record(reason.is_none());
    match reason {
        None => response::full(StatusCode::OK, response::TEXT, r#"{"health":"true","reason":""}"#),
        Some(reason) => {
            warn!(%reason, "health check failed");
            let text = json!({ "health": "false", "reason": reason }).to_string();
            response::text(StatusCode::SERVICE_UNAVAILABLE, text + "\n")
        }
    }
}

async fn find_problem(core: &Core, serializable: bool, excluded: &BTreeSet<&str>) -> Option<String> {
    let down = core.supervisor.down();
    if !down.is_empty() {
        return Some(format!("TASK DOWN: {}", down.join(", ")));
    }
    let alarm = alarms(core).into_iter().find(|alarm| !excluded.contains(alarm.as_str_name()));
    if let Some(alarm) = alarm {
        return Some(format!("ALARM {}", alarm.as_str_name()));
    }
    if core.space.has_stepped_aside() {
        return Some("DISK NEARLY FULL".to_owned());
    }
    if !serializable && core.raft.status().leader.is_none() {
        return Some("RAFT NO LEADER".to_owned());
    }
    read(core, serializable).await.err().map(|status| format!("RANGE ERROR:{}", status.message()))
}

/// The alarms of all members.
fn alarms(core: &Core) -> Vec<pb::AlarmType> {
    core.view.alarms().into_iter().map(|alarm| convert::alarm_type(alarm.kind)).collect()
}

/// Reads one key.
async fn read(core: &Core, serializable: bool) -> Result<(), Status> {
    if !serializable {
        core.wait_for_read_index().await?;
    }
    let range = convert::range(pb::RangeRequest { key: "health".into(), keys_only: true, ..Default::default() })?;
    core.read(|view| view.range(&range)).map(drop)
}

/// The checks to leave out: `exclude=NAME`, any number of times.
fn excluded(query: &str) -> BTreeSet<&str> {
    parameters(query).filter(|(name, value)| *name == "exclude" && !value.is_empty()).map(|(_, value)| value).collect()
}

/// The parameters of a query. Those that are used here never need escaping.
fn parameters(query: &str) -> impl Iterator<Item = (&str, &str)> {
    query.split('&').filter(|one| !one.is_empty()).map(|one| one.split_once('=').unwrap_or((one, "")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_select_groups_and_single_checks() {
        let cases = [
            ("/livez", Some(1)),
            ("/readyz", Some(4)),
            ("/readyz/data_corruption", Some(1)),
            ("/livez/data_corruption", None),
            ("/livez/", None),
            ("/livezz", None),
            ("/readyz/serializable_read/x", None),
        ];
        for (path, checks) in cases {
            assert_eq!(found(path).map(|(_, checks)| checks.len()), checks, "{path}");
        }
    }

    #[test]
    fn exclude_can_be_given_several_times() {
        assert_eq!(
            excluded("exclude=NOSPACE&verbose&exclude=CORRUPT&exclude="),
            BTreeSet::from(["CORRUPT", "NOSPACE"])
        );
        assert!(excluded("").is_empty());
    }
}
