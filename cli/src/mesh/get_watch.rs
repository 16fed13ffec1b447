//! `mesh get --watch`: prints the resources and then their changes, as `kubectl get --watch --output-watch-events`
//! does.

use std::{
    collections::HashSet,
    io::{self, Write},
};

use client::{
    Client, ClientError,
    mesh::{Action, Change, GetRequest, Resource, ResourceWatch, WatchRequest, WatchResponse},
};
use serde::Serialize;
use serde_json::{Value, json};

use super::{add_version, failed, labels::Label, render};
use crate::{
    document::{Output, json_line, yaml},
    failure::Failure,
    output::table::GrowingTable,
};

/// Runs until it is interrupted, or until the watch cannot resume.
pub(super) async fn run(
    client: &Client,
    request: GetRequest,
    selector: &[Label],
    output: Output,
) -> Result<(), Failure> {
    let GetRequest { kind, namespace, name, revision } = request;
    let mut watch = client.mesh_watch(WatchRequest { kind, namespace, name, revision }).await.map_err(failed)?;
    let header = render::header(output);
    let titles = [&["EVENT"][..], &header[..]].concat();
    let mut table = GrowingTable::new(&titles);
    let mut shown = HashSet::new();
    loop {
        let WatchResponse { changes, cluster_domain, .. } = next_response(&mut watch).await?;
        let mut out = io::stdout().lock();
        let mut rows = Vec::new();
        for (event, resource) in changes.into_iter().filter_map(|change| to_event(change, selector, &mut shown)) {
            match output {
                Output::Json => json_line(&document(event, resource), &mut out)?,
                Output::Yaml => {
                    writeln!(out, "---")?;
                    yaml(&[document(event, resource)], &mut out)?;
                }
                Output::Name => writeln!(out, "{}", render::name(&resource))?,
                _ => rows.push(
                    [vec![format!("{event:<8}")], render::row(&resource, &cluster_domain, header.len())].concat(),
                ),
            }
        }
        if !rows.is_empty() {
            table.print(&rows, &mut out)?;
        }
    }
}

/// Waits for as long as no server can be reached, but not with a certificate that the servers reject.
async fn next_response(watch: &mut ResourceWatch) -> Result<WatchResponse, Failure> {
    loop {
        match watch.next().await {
            Err(ClientError::Unavailable { text })
                if !tls::mentions_revocation(&text) && !tls::mentions_untrusted(&text) =>
            {
                writeln!(io::stderr(), "warning: cannot resume the watch, trying again: {text}")?;
            }
            Err(error @ ClientError::Compacted { .. }) => {
                return Err(Failure::error(error).hint("the watch has missed changes: run the command again"));
            }
            result => return result.map_err(failed),
        }
    }
}

/// The type of the event, and its resource. As in Kubernetes, a resource that stops matching the selector counts as
/// deleted.
fn to_event(change: Change, selector: &[Label], shown: &mut HashSet<[String; 4]>) -> Option<(&'static str, Resource)> {
    let exists = change.action() != Action::Deleted;
    let resource = change.resource?;
    let id = [&resource.group, &resource.kind, &resource.namespace, &resource.name].map(String::clone);
    if exists && compiler::has_labels(&resource, selector) {
        Some((if shown.insert(id) { "ADDED" } else { "MODIFIED" }, resource))
    } else {
        shown.remove(&id).then_some(("DELETED", resource))
    }
}

#[derive(Serialize)]
struct WatchEvent {
    r#type: &'static str,
    object: Value,
}

fn document(event: &'static str, mut resource: Resource) -> WatchEvent {
    // Of a deleted resource, the server sends only the name.
    if resource.json.is_empty() {
        let metadata = json!({"name": resource.name, "namespace": resource.namespace});
        resource.json = json!({"kind": resource.kind, "metadata": metadata}).to_string();
    }
    add_version(&mut resource);
    WatchEvent { r#type: event, object: serde_json::from_str(&resource.json).unwrap_or_default() }
}
