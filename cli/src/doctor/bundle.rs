//! The file of `doctor --bundle`: one JSON document, which its sender can review.
//!
//! - It has no environment, no command line, no key file, and no output of a user's program.
//! - Resources are redacted as for `mesh get`. So are their free-form values, and the kinds that hold credentials are
//!   left out.

use std::{
    fs,
    io::{self, Write},
    path::Path,
};

use client::{Client, mesh::GetRequest};
use serde_json::{Value, json};

use super::{CheckResult, output_of};
use crate::{
    failure::{Failure, unwritable},
    mesh::problem_message,
};

/// The systemd units whose logs go into the bundle. `meshstore-run@` is left out, because its journal also has the
/// output of users' programs.
const UNITS: [&str; 4] = ["meshstore-server", "meshstore-gateway@*", "meshstore-sidecar@*", "meshstore-backup"];
const CONFIDENTIAL_KINDS: [&str; 2] = ["Secret", "ApiKey"];
/// The fields whose values are redacted. Users put passwords into them, such as a policy's condition on a shared
/// secret, or the path of a webhook.
const FREE_FORM_FIELDS: [&str; 8] =
    ["annotations", "body", "data", "notValues", "queryParams", "url", "endpoint", "values"];

/// Writes the bundle, with mode 0600. A part that cannot be collected has its error instead.
pub(super) async fn write(file: &Path, results: &[CheckResult], client: Option<&Client>) -> Result<(), Failure> {
    let mut bundle = json!({
        "version": env!("CARGO_PKG_VERSION"),
        "time": ca::Time::now().rfc3339(),
        "architecture": std::env::consts::ARCH,
        "kernel": lines(fs::read_to_string("/proc/version").ok()),
        "distribution": lines(fs::read_to_string("/etc/os-release").ok()),
        "findings": results,
    });
    for unit in UNITS {
        let arguments = ["--quiet", "--lines=2000", "--output=short-iso", "--unit", unit];
        bundle["logs"][unit] = lines(output_of("journalctl", &arguments).await);
    }
    if let Some(client) = client {
        let (status, alerts, stored) =
            tokio::join!(client.mesh_proxies(), client.mesh_alerts(), client.mesh_get(GetRequest::default()));
        let failed = |error| json!({"error": format!("{error}")});
        bundle["status"] = status.map_or_else(failed, |status| json!(observe::monitoring::status(status)));
        bundle["problems"] = alerts.map_or_else(failed, |alerts| alerts.problems.iter().map(problem_message).collect());
        bundle["resources"] = stored.map_or_else(failed, |stored| {
            let public =
                stored.resources.iter().filter(|resource| !CONFIDENTIAL_KINDS.contains(&resource.kind.as_str()));
            public.map(|resource| redacted(&resource.json)).collect()
        });
    }
    tls::write_private(file, format!("{bundle:#}\n").as_bytes()).map_err(|error| unwritable(file, &error))?;
    let file = file.display();
    Ok(writeln!(
        io::stderr(),
        "Wrote {file}. It has host names, addresses, routes and policies: review it before you publish it."
    )?)
}

fn lines(text: Option<String>) -> Value {
    text.map_or(Value::Null, |text| text.lines().collect())
}

fn redacted(resource: &str) -> Value {
    let mut resource = serde_json::from_str(resource).unwrap_or_default();
    redact(&mut resource, false);
    resource
}

/// Replaces the strings below [`FREE_FORM_FIELDS`] and below any field about headers. Keys stay, and so does a header's
/// `name`.
fn redact(value: &mut Value, is_free_form: bool) {
    match value {
        Value::String(text) if is_free_form => "REDACTED".clone_into(text),
        Value::String(text) if let Some((path, _)) = text.split_once('?').filter(|(_, query)| query.contains('=')) => {
            *text = format!("{path}?REDACTED");
        }
        Value::Array(items) => items.iter_mut().for_each(|item| redact(item, is_free_form)),
        Value::Object(fields) => {
            let is_pair = fields.contains_key("value");
            for (key, field) in fields.iter_mut().filter(|(key, _)| !is_pair || *key != "name") {
                let starts_free_form =
                    FREE_FORM_FIELDS.contains(&key.as_str()) || key.to_lowercase().contains("header");
                redact(field, is_free_form || starts_free_form);
            }
        }
        _ => {}
    }
}
