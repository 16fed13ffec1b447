//! Chooses what a snapshot shows.
//!
//! - Every change to a resource is shown, as a difference from something that is already pinned.
//! - Proxies with the same change share a section.
//! - An Envoy appears only where its change differs from that of the built-in proxy.

use std::collections::BTreeSet;

use resources::Diagnostic;
use serde_json::{Map, Value, json};

use crate::{
    diff::{REMOVED, diff},
    mesh::{AppliedMesh, ProxyXds, SHARED, Xds},
    yaml,
};

/// A heading with the label of a resource, and what has changed in that resource.
type Change = (String, Value);

pub(crate) fn of_shared() -> String {
    let empty = |proxy: &ProxyXds| ProxyXds { name: proxy.name, built_in: Xds::new(), envoy: Xds::new() };
    report(&json!({}), &SHARED.proxies.iter().map(empty).collect::<Vec<_>>(), &SHARED)
}

pub(crate) fn of_case(applied: &Result<AppliedMesh, Vec<Diagnostic>>) -> String {
    match applied {
        Ok(after) => report(&SHARED.status, &SHARED.proxies, after),
        Err(errors) => yaml::write(&json!({"errors": messages(errors)})),
    }
}

fn report(status_before: &Value, proxies_before: &[ProxyXds], after: &AppliedMesh) -> String {
    let mut report = json!({
        "unresolved": messages(&after.unresolved),
        "warnings": messages(&after.warnings),
        "status": diff(&condensed(status_before), &condensed(&after.status)),
    });
    report.as_object_mut().unwrap().retain(|_, section| !section.is_null());
    let mut of_built_in = Vec::new();
    let mut of_envoy = Vec::new();
    for (before, after) in proxies_before.iter().zip(&after.proxies) {
        let all = [&before.built_in, &before.envoy, &after.built_in, &after.envoy];
        for label in all.into_iter().flat_map(Xds::keys).collect::<BTreeSet<_>>() {
            let built_in = change(label, &before.built_in, &after.built_in);
            of_envoy.extend(envoy_change(label, before, after, built_in.as_ref()).map(|change| (after.name, change)));
            of_built_in.extend(built_in.map(|change| (after.name, change)));
        }
    }
    for (title, changes) in [("xDS of", of_built_in), ("Envoy as", of_envoy)] {
        for (_, change) in &changes {
            let proxies: Vec<_> = changes.iter().filter(|(_, other)| other == change).map(|(name, _)| *name).collect();
            let section = &mut report[format!("{title} {}", proxies.join(", "))];
            // Some values are so short and so frequent that a list of their resources is easier to read.
            match change {
                (heading, Value::String(word)) => push_once(&mut section[word], heading),
                (heading, value) if *value == json!({}) => push_once(&mut section["(empty)"], heading),
                (heading, value) => section[heading] = value.clone(),
            }
        }
    }
    yaml::write(&report)
}

fn change(label: &str, before: &Xds, after: &Xds) -> Option<Change> {
    let Some(new) = after.get(label) else {
        return before.contains_key(label).then(|| (label.to_owned(), json!(REMOVED)));
    };
    if let Some(old) = before.get(label) {
        return (old != new).then(|| (label.to_owned(), json!(diff(old, new))));
    }
    Some(match sibling(label).and_then(|(title, other)| Some((title, after.get(&other)?))) {
        Some((title, other)) => (format!("+{label} (vs {title})"), diff(other, new).unwrap_or(json!("(equal)"))),
        None => (format!("+{label}"), Value::clone(new)),
    })
}

/// The description and the label of a resource that a new one mostly repeats.
fn sibling(label: &str) -> Option<(&'static str, String)> {
    if let Some(host) = label.strip_prefix("rds https.443.Ingress ") {
        return Some(("HTTP", format!("rds http.80 {}", host.replace(":443", ":80"))));
    }
    match label.split('|').collect::<Vec<_>>()[..] {
        ["cds outbound", port, subset, host] if !subset.is_empty() => {
            Some(("no subset", format!("cds outbound|{port}||{host}")))
        }
        _ => None,
    }
}

fn envoy_change(label: &str, before: &ProxyXds, after: &ProxyXds, of_built_in: Option<&Change>) -> Option<Change> {
    let own = change(label, &before.envoy, &after.envoy);
    if own.as_ref() == of_built_in {
        return None;
    }
    match (after.built_in.get(label), after.envoy.get(label)) {
        (Some(built_in), Some(envoy)) if own.is_some() && before.built_in.get(label) == before.envoy.get(label) => {
            Some((format!("{label} (vs built-in)"), diff(built_in, envoy).unwrap_or(json!("(equal)"))))
        }
        (_, None) => Some((label.to_owned(), json!("(absent)"))),
        _ => own.or_else(|| Some((label.to_owned(), json!("(unchanged)")))),
    }
}

fn push_once(list: &mut Value, item: &str) {
    match list.as_array_mut() {
        Some(items) if items.contains(&json!(item)) => {}
        Some(items) => items.push(json!(item)),
        None => *list = json!([item]),
    }
}

/// The messages of each resource. `null` if there are none.
fn messages(diagnostics: &[Diagnostic]) -> Value {
    let mut sorted = diagnostics.to_vec();
    sorted.sort();
    let mut by_resource = Map::new();
    for Diagnostic { line, field, message, suggestion, resource, code, .. } in sorted {
        let code = code.map_or_default(|code| format!(" [{code}]"));
        let hint = if suggestion.is_empty() { suggestion } else { format!(" (hint: {suggestion})") };
        let text = format!("line {line}, {field}{code}: {message}{hint}");
        by_resource.entry(resource).or_insert(json!([])).as_array_mut().unwrap().push(text.into());
    }
    if by_resource.is_empty() { Value::Null } else { by_resource.into() }
}

/// A status with one string for each condition. A true condition without a reason of its own is only its type.
fn condensed(status: &Value) -> Value {
    match (status, ["type", "status", "reason", "message"].map(|key| status[key].as_str())) {
        (_, [Some(kind), Some("True"), Some(reason), Some("")]) if kind == reason => kind.into(),
        (_, [Some(kind), Some(value), Some(reason), Some(message)]) => {
            format!("{kind}={value} ({reason}) {message}").trim_end().into()
        }
        (Value::Array(items), _) => items.iter().map(condensed).collect(),
        (Value::Object(fields), _) => fields.iter().map(|(key, value)| (key, condensed(value))).collect(),
        _ => status.clone(),
    }
}
