//! Prints resources, changes and diagnostics.

use super::conditions;
use crate::{
    document::{Output, ResourceList, pretty, yaml},
    failure::Failure,
    output::table,
};
use client::mesh::{Change, Diagnostic, Resource};
use resources::kinds::gateway_api::GROUP;
use resources::kinds::workload_entry::TERMINATING_LABEL;
use serde_json::Value;
use std::io::Write;

/// Formats `file:line: field: message (suggestion)`, without unknown parts. A stored resource has a name, but no file.
///
/// Further lines of the suggestion, such as YAML to apply, follow unchanged.
pub(super) fn diagnostic(diagnostic: &Diagnostic) -> String {
    let mut text = if diagnostic.source.is_empty() { diagnostic.resource.clone() } else { diagnostic.source.clone() };
    let mut part = |separator: &str, part: &str| {
        if !part.is_empty() {
            text.push_str(if text.is_empty() { "" } else { separator });
            text.push_str(part);
        }
    };
    part(
        ":",
        &if diagnostic.line == 0 || diagnostic.source.is_empty() { String::new() } else { diagnostic.line.to_string() },
    );
    part(": ", &diagnostic.field);
    part(": ", &diagnostic.message);
    let (suggestion, more_lines) = diagnostic.suggestion.split_once('\n').unwrap_or((&diagnostic.suggestion, ""));
    if !suggestion.is_empty() {
        part(" ", &format!("({suggestion})"));
    }
    part("\n", more_lines);
    text
}

/// Formats `virtualservice/reviews created`.
pub(super) fn change(change: &Change) -> String {
    let resource = change.resource.clone().unwrap_or_default();
    format!("{} {}", name(&resource), change.action().past_participle())
}

pub(super) fn name(resource: &Resource) -> String {
    format!("{}/{}", resource.kind.to_lowercase(), resource.name)
}

/// Prints resources. `one`: print a single object, not a list.
pub(super) fn resources(
    resources: &[Resource],
    cluster_domain: &str,
    output: Output,
    one: bool,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let documents = || resources.iter().map(|resource| serde_json::from_str(&resource.json)).collect::<Result<_, _>>();
    let documents =
        || -> Result<Vec<Value>, Failure> { documents().map_err(|error| std::io::Error::from(error).into()) };
    match output {
        Output::Yaml => yaml(&documents()?, out),
        Output::Json => match documents()?.as_slice() {
            [only] if one => pretty(only, out),
            all => pretty(&ResourceList::new(all), out),
        },
        Output::Name => Ok(resources.iter().try_for_each(|resource| writeln!(out, "{}", name(resource)))?),
        _ if resources.is_empty() => Ok(()),
        _ => {
            let mut header = header(output);
            let mut rows: Vec<_> =
                resources.iter().map(|resource| row(resource, cluster_domain, header.len())).collect();
            let statuses: Vec<_> = resources.iter().map(|resource| conditions::summary(&resource.json)).collect();
            // The status gets a column only if a resource has something to report, which is rare. Gateway API resources
            // report their problems there.
            let is_reported = |(resource, status): (&Resource, &Option<String>)| {
                status
                    .as_ref()
                    .is_some_and(|status| status != "Accepted" || resource.group == GROUP || output == Output::Wide)
            };
            if resources.iter().zip(&statuses).any(is_reported) {
                header.push("STATUS");
                for (row, status) in rows.iter_mut().zip(statuses) {
                    row.push(status.unwrap_or_else(|| "-".to_owned()));
                }
            }
            Ok(table::columns(&header, &rows, out)?)
        }
    }
}

/// The titles of the cells of a [`row`].
pub(super) fn header(output: Output) -> Vec<&'static str> {
    let mut titles = vec!["NAMESPACE", "NAME", "HOSTS", "REVISION"];
    if output == Output::Wide {
        titles.extend(["GROUP", "CREATE REVISION"]);
    }
    titles
}

pub(super) fn row(resource: &Resource, cluster_domain: &str, columns: usize) -> Vec<String> {
    let group = if resource.group.is_empty() { "core" } else { &resource.group };
    let cells = [
        if resource.namespace.is_empty() { "-".to_owned() } else { resource.namespace.clone() },
        name(resource),
        hosts(resource, cluster_domain),
        resource.mod_revision.to_string(),
        group.to_owned(),
        resource.create_revision.to_string(),
    ];
    cells.into_iter().take(columns).collect()
}

/// The hosts of a resource. For a Service, its own host name and ports.
fn hosts(resource: &Resource, cluster_domain: &str) -> String {
    let document: Value = serde_json::from_str(&resource.json).unwrap_or_default();
    let spec = &document["spec"];
    if resource.group.is_empty() && resource.kind == "Service" {
        return service(resource, spec, cluster_domain);
    }
    let texts = |value: &Value| match value {
        Value::String(host) => vec![host.clone()],
        Value::Array(hosts) => hosts.iter().filter_map(Value::as_str).map(str::to_owned).collect(),
        _ => Vec::new(),
    };
    let servers = spec["servers"].as_array().into_iter().flatten().flat_map(|server| texts(&server["hosts"]));
    let listeners =
        spec["listeners"].as_array().into_iter().flatten().flat_map(|listener| texts(&listener["hostname"]));
    let named = ["hosts", "hostnames", "host", "address"].into_iter().flat_map(|field| texts(&spec[field]));
    let hosts: Vec<_> = named.chain(servers).chain(listeners).collect();
    let state = if spec["labels"].get(TERMINATING_LABEL).is_some() { " (terminating)" } else { "" };
    if hosts.is_empty() { "-".to_owned() } else { hosts.join(",") + state }
}

/// Formats `reviews.default.svc.cluster.local:9080,9443`.
fn service(resource: &Resource, spec: &Value, cluster_domain: &str) -> String {
    let ports = spec["ports"].as_array().into_iter().flatten().filter_map(|port| port["port"].as_i64());
    let ports: Vec<_> = ports.map(|port| port.to_string()).collect();
    let host = format!("{}.{}.svc.{cluster_domain}", resource.name, resource.namespace);
    if ports.is_empty() { host } else { format!("{host}:{}", ports.join(",")) }
}

#[cfg(test)]
mod tests {
    use client::mesh::Action;
    use serde_json::json;

    use super::*;

    fn reviews() -> Resource {
        Resource {
            group: "networking.istio.io".into(),
            kind: "VirtualService".into(),
            namespace: "default".into(),
            name: "reviews".into(),
            json: r#"{"kind":"VirtualService","spec":{"hosts":["reviews","other"]}}"#.into(),
            create_revision: 5,
            mod_revision: 7,
        }
    }

    fn printed(all: &[Resource], output: Output, one: bool) -> String {
        let mut out = Vec::new();
        resources(all, "cluster.local", output, one, &mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn errors_are_printed_like_compiler_errors() {
        let whole = Diagnostic {
            source: "a.yaml".into(),
            line: 7,
            field: "spec.host".into(),
            message: "unknown host".into(),
            suggestion: "reviews".into(),
            resource: "DestinationRule default/reviews".into(),
        };
        assert_eq!(diagnostic(&whole), "a.yaml:7: spec.host: unknown host (reviews)");
        let bare = Diagnostic { source: "stdin".into(), message: "is empty".into(), ..Diagnostic::default() };
        assert_eq!(diagnostic(&bare), "stdin: is empty");
        let named = Diagnostic { message: "not found".into(), ..Diagnostic::default() };
        assert_eq!(diagnostic(&named), "not found");
        let with_yaml = Diagnostic { suggestion: "apply this\n---\na: b".into(), ..named };
        assert_eq!(diagnostic(&with_yaml), "not found (apply this)\n---\na: b");
    }

    #[test]
    fn changes_are_printed_like_kubectl() {
        for (action, word) in [
            (Action::Unchanged, "unchanged"),
            (Action::Created, "created"),
            (Action::Updated, "configured"),
            (Action::Deleted, "deleted"),
        ] {
            let one = Change { action: action.into(), resource: Some(reviews()) };
            assert_eq!(change(&one), format!("virtualservice/reviews {word}"));
        }
    }

    #[test]
    fn resources_are_printed_in_all_formats() {
        let table = "NAMESPACE   NAME                     HOSTS           REVISION\n\
                     default     virtualservice/reviews   reviews,other   7\n";
        assert_eq!(printed(&[reviews()], Output::Table, true), table);
        assert!(printed(&[reviews()], Output::Wide, true).contains("networking.istio.io   5"));
        let yaml = printed(&[reviews(), reviews()], Output::Yaml, false);
        assert_eq!(yaml.matches("kind: VirtualService").count(), 2);
        assert_eq!(yaml.matches("---\n").count(), 1);
        let one: Value = serde_json::from_str(&printed(&[reviews()], Output::Json, true)).unwrap();
        assert_eq!(one["kind"], "VirtualService");
        let list: Value = serde_json::from_str(&printed(&[reviews(), reviews()], Output::Json, false)).unwrap();
        assert_eq!((&list["kind"], list["items"].as_array().unwrap().len()), (&json!("List"), 2));
    }

    #[test]
    fn the_hosts_of_a_resource_are_printed() {
        let of = |group: &str, kind: &str, json: &str| {
            hosts(&Resource { group: group.into(), kind: kind.into(), json: json.into(), ..reviews() }, "cluster.local")
        };
        let service = r#"{"spec":{"ports":[{"port":9080},{"port":9443}]}}"#;
        assert_eq!(of("", "Service", service), "reviews.default.svc.cluster.local:9080,9443");
        assert_eq!(of("", "Service", "{}"), "reviews.default.svc.cluster.local");
        assert_eq!(of("n", "DestinationRule", r#"{"spec":{"host":"reviews"}}"#), "reviews");
        assert_eq!(of("n", "WorkloadEntry", r#"{"spec":{"address":"10.0.0.1"}}"#), "10.0.0.1");
        assert_eq!(of("n", "Gateway", r#"{"spec":{"servers":[{"hosts":["a","b"]},{"hosts":["c"]}]}}"#), "a,b,c");
        assert_eq!(of("s", "PeerAuthentication", r#"{"spec":{}}"#), "-");
    }

    #[test]
    fn no_resources_are_an_empty_list() {
        assert_eq!(printed(&[], Output::Table, false), "");
        assert_eq!(printed(&[], Output::Yaml, false), "");
        let list: Value = serde_json::from_str(&printed(&[], Output::Json, false)).unwrap();
        assert_eq!(list["items"], json!([]));
    }
}
