//! Merges our entries into a status that other controllers write, too.

use compiler::GATEWAY_CONTROLLER;
use serde_json::{Value, json};

use crate::json::{items, text};

/// The types of conditions that only we write. One that we no longer have is removed.
const OWN_CONDITIONS: [&str; 9] = [
    "Accepted",
    "Programmed",
    "ResolvedRefs",
    "Enforced",
    "Ignored",
    "Promoted",
    "Conflicted",
    "OverlappingTLSConfig",
    "InsecureFrontendValidationMode",
];
/// The most entries in `status.parents` and `status.ancestors` that the CRDs of the Gateway API allow.
const PARENTS_MAX: usize = 32;
const ANCESTORS_MAX: usize = 16;

/// `current` with the fields of `ours`: a status, or an entry of one. `now`: the time of the conditions that change.
pub(super) fn merge(current: &Value, ours: &Value, now: &str) -> Value {
    let mut merged = if current.is_object() { current.clone() } else { json!({}) };
    for (field, value) in ours.as_object().into_iter().flatten() {
        let known = items(&current[field]);
        merged[field] = match field.as_str() {
            "conditions" => conditions(known, items(value), now),
            "listeners" => entries(known, items(value), "name", now).into(),
            "parents" => of_controllers(known, items(value), "parentRef", now).into_iter().take(PARENTS_MAX).collect(),
            "ancestors" => {
                of_controllers(known, items(value), "ancestorRef", now).into_iter().take(ANCESTORS_MAX).collect()
            }
            _ => value.clone(),
        };
    }
    merged
}

fn conditions(known: &[Value], ours: &[Value], now: &str) -> Value {
    let is_own = |kind: &Value| OWN_CONDITIONS.contains(&text(kind)) || ours.iter().any(|own| own["type"] == *kind);
    let others = known.iter().filter(|one| !is_own(&one["type"])).cloned();
    let ours = ours.iter().map(|condition| {
        let same = known.iter().find(|one| one["type"] == condition["type"] && one["status"] == condition["status"]);
        let mut condition = condition.clone();
        condition["lastTransitionTime"] = same.and_then(|one| one["lastTransitionTime"].as_str()).unwrap_or(now).into();
        condition
    });
    ours.chain(others).collect()
}

/// The entries of other controllers, then ours.
fn of_controllers(known: &[Value], ours: &[Value], key: &str, now: &str) -> Vec<Value> {
    let (own, mut all): (Vec<_>, Vec<_>) =
        known.iter().cloned().partition(|one| one["controllerName"] == GATEWAY_CONTROLLER);
    all.extend(entries(&own, ours, key, now));
    all
}

/// Each of `ours`, merged with the known entry that has its `key`.
fn entries(known: &[Value], ours: &[Value], key: &str, now: &str) -> Vec<Value> {
    let merged =
        |entry: &Value| merge(known.iter().find(|one| one[key] == entry[key]).unwrap_or(&Value::Null), entry, now);
    ours.iter().map(merged).collect()
}

/// Compares without the order of lists. An empty value equals a missing one, since clients in Go omit it.
pub(super) fn is_same(left: &Value, right: &Value) -> bool {
    let within = |some: &[Value], all: &[Value]| some.iter().all(|one| all.iter().any(|other| is_same(one, other)));
    match (left, right) {
        (Value::Array(left), Value::Array(right)) => {
            left.len() == right.len() && within(left, right) && within(right, left)
        }
        (Value::Object(fields), Value::Object(others)) => {
            let mut added = others.iter().filter(|(field, _)| !fields.contains_key(*field));
            fields.iter().all(|(field, value)| is_same(value, &right[field])) && added.all(|(_, value)| is_empty(value))
        }
        (Value::Null, other) | (other, Value::Null) => is_empty(other),
        _ => left == right,
    }
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_empty),
        Value::Bool(_) | Value::Number(_) => false,
    }
}
