//! `mesh proxy-config`: the xDS resources that the servers have sent to a proxy. The servers redact them.

use std::io::{self, Write};

use clap::ValueEnum;
use client::mesh::{ProxyConfigRequest, ProxyConfigResponse, XdsStream, XdsTypeSummary};
use serde_json::Value;
use types::printable;

use super::{
    AdminFlags, failed, selection,
    status::{member_problem, print_missing_members},
};
use crate::{document::Output, failure::Failure, output::table};

/// Shows the xDS resources that a proxy was sent, and whether it has accepted them
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  meshstore mesh proxy-config ingress
  meshstore mesh proxy-config ingress routes
  meshstore mesh proxy-config reviews-v1 clusters -n shop -o yaml

It needs the role administrator. Keys, the values of headers and the settings of filters are never shown.")]
pub(crate) struct ProxyConfigArgs {
    /// The proxy, as NAME or as the NAMESPACE/NAME that 'meshstore mesh status' prints
    name: String,
    /// The resources to list [default: a summary of all types]
    #[arg(value_name = "TYPE")]
    resource_type: Option<ResourceType>,
    /// Namespace [default: default]
    #[arg(short, long)]
    namespace: Option<String>,
    /// Output format; JSON and YAML have more details
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

/// The aliases are those of istioctl.
#[derive(Clone, Copy, Debug, ValueEnum, derive_more::Display)]
#[display(rename_all = "lowercase")]
enum ResourceType {
    #[value(alias = "listener")]
    Listeners,
    #[value(alias = "route")]
    Routes,
    #[value(alias = "cluster")]
    Clusters,
    #[value(alias = "endpoint")]
    Endpoints,
    #[value(alias = "secret")]
    Secrets,
}

impl ResourceType {
    /// The fields of an entry that its table shows.
    fn columns(self) -> &'static [&'static str] {
        match self {
            Self::Listeners => &["name", "address", "match", "destination"],
            Self::Routes => &["name", "virtualHost", "match", "destination", "route"],
            Self::Clusters => &["name", "type", "balancer"],
            Self::Endpoints => &["address", "status", "locality", "cluster"],
            Self::Secrets => &["name", "type", "serial", "notAfter"],
        }
    }
}

impl ProxyConfigArgs {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let proxy = selection::named(&self.name, self.namespace.as_deref())?;
        let request = ProxyConfigRequest {
            namespace: proxy.namespace.clone(),
            name: proxy.name.clone(),
            r#type: self.resource_type.map_or_default(|resource_type| resource_type.to_string()),
            local_only: false,
        };
        let response = self.admin.observer().await?.mesh_proxy_config(request).await.map_err(failed)?;
        if response.streams.is_empty() {
            return Err(not_connected(&format!("{}/{}", proxy.namespace, proxy.name), &response));
        }
        self.output.print(&response, &mut io::stdout().lock(), |out| print(&response, self.resource_type, out))
    }
}

/// The error for a proxy without a stream. It may have one at a member that has not answered the query.
fn not_connected(name: &str, response: &ProxyConfigResponse) -> Failure {
    let unanswered = response.members.iter().filter(|member| !member.problem.is_empty());
    let unanswered: Vec<_> = unanswered.map(|member| member_problem(&member.name, &member.problem)).collect();
    if unanswered.is_empty() {
        let failure = Failure::error(format!("no proxy {name} is connected"));
        return failure.hint("'meshstore mesh status' lists the proxies");
    }
    Failure::error(format!(
        "the proxy {name} is not connected to a member that has answered. {}",
        unanswered.join(". ")
    ))
    .hint("'meshstore mesh status' shows the member of each proxy")
}

fn print(response: &ProxyConfigResponse, resource_type: Option<ResourceType>, out: &mut dyn Write) -> io::Result<()> {
    for (index, stream @ XdsStream { id, client_version, member, .. }) in response.streams.iter().enumerate() {
        if response.streams.len() > 1 {
            let title = format!("Stream {} of {id} ({client_version}) at member {member}:", index + 1);
            writeln!(out, "{}{}", if index > 0 { "\n" } else { "" }, printable(&title))?;
        }
        match resource_type {
            _ if !stream.problem.is_empty() => writeln!(out, "Nothing is known: {}.", printable(&stream.problem))?,
            None => print_summary(&stream.types, out)?,
            Some(resource_type) => print_entries(stream, resource_type, out)?,
        }
    }
    if response.truncated {
        writeln!(out, "The configuration is too large for one response. This output is incomplete.")?;
    }
    print_missing_members(&response.members, out)
}

fn print_summary(types: &[XdsTypeSummary], out: &mut dyn Write) -> io::Result<()> {
    let row = |XdsTypeSummary { r#type, resources, revision, state, reason }: &XdsTypeSummary| {
        let reason = if reason.is_empty() { "-" } else { reason };
        vec![r#type.clone(), resources.to_string(), revision.to_string(), state.clone(), reason.to_owned()]
    };
    table::columns(&["TYPE", "RESOURCES", "REVISION", "STATE", "REASON"], &Vec::from_iter(types.iter().map(row)), out)
}

fn print_entries(stream: &XdsStream, resource_type: ResourceType, out: &mut dyn Write) -> io::Result<()> {
    let columns = resource_type.columns();
    let row = |entry: &String| {
        let entry: Value = serde_json::from_str(entry).unwrap_or_default();
        columns.iter().map(|column| cell(&entry[column])).collect()
    };
    if stream.entries.is_empty() {
        writeln!(out, "The stream has sent no {resource_type}.")?;
    } else {
        let header: Vec<_> = columns.iter().map(|column| title(column)).collect();
        let header: Vec<_> = header.iter().map(String::as_str).collect();
        table::columns(&header, &Vec::from_iter(stream.entries.iter().map(row)), out)?;
    }
    // The table shows what was sent, so it must not be mistaken for what the proxy runs.
    for XdsTypeSummary { r#type, state, reason, .. } in stream.types.iter().filter(|one| one.state != "accepted") {
        let reason = if reason.is_empty() { ".".to_owned() } else { format!(": {reason}") };
        writeln!(out, "{}", printable(&format!("The {type} are {state}{reason}")))?;
    }
    Ok(())
}

/// `NOT AFTER` for the field `notAfter`.
fn title(field: &str) -> String {
    field.chars().flat_map(|one| one.is_uppercase().then_some(' ').into_iter().chain(one.to_uppercase())).collect()
}

fn cell(value: &Value) -> String {
    match value {
        Value::String(text) if !text.is_empty() => text.clone(),
        Value::Array(items) if !items.is_empty() => items.iter().map(cell).collect::<Vec<_>>().join(", "),
        _ => "-".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use client::mesh::MemberStatus;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_table_says_that_its_resources_are_rejected() {
        let entry = json!({"name": "http.80", "virtualHost": "shop", "match": ["/*", "header x"], "destination": []});
        let summary = XdsTypeSummary {
            r#type: "routes".into(),
            state: "rejected".into(),
            reason: "no\nroute".into(),
            ..XdsTypeSummary::default()
        };
        let stream = XdsStream { types: vec![summary], entries: vec![entry.to_string()], ..XdsStream::default() };
        let response = ProxyConfigResponse { streams: vec![stream], ..ProxyConfigResponse::default() };
        let mut out = Vec::new();
        print(&response, Some(ResourceType::Routes), &mut out).unwrap();
        let expected = "NAME      VIRTUAL HOST   MATCH          DESTINATION   ROUTE\n\
                        http.80   shop           /*, header x   -             -\n\
                        The routes are rejected: no\\nroute\n";
        assert_eq!(String::from_utf8(out).unwrap(), expected);
        assert_eq!(json!(response)["streams"][0]["entries"], json!([entry]));
    }

    #[test]
    fn a_proxy_may_be_at_a_member_that_has_not_answered() {
        let member = MemberStatus { name: "b".into(), problem: "runs an earlier release".into(), ..Default::default() };
        let response = ProxyConfigResponse { members: vec![member], ..ProxyConfigResponse::default() };
        assert!(not_connected("shop/web", &response).text.ends_with("answered. Member b runs an earlier release"));
    }
}
