//! `mesh describe`: the conditions, the warnings and the references of one resource.

use std::io::{self, Write};

use client::{
    Client,
    mesh::{Condition, DescribeResponse, Resource, ResourceName, ResourceStatus},
};
use serde_json::{Value, json};
use types::printable;

use super::{AdminFlags, failed, render};
use crate::{document::Output, failure::Failure, output::table};

/// Names one resource.
#[derive(Debug, clap::Args)]
pub(super) struct ResourceArgs {
    /// Kind, such as virtualservice or vs; or KIND/NAME
    kind: String,
    /// Name
    name: Option<String>,
    /// Namespace
    #[arg(short, long, default_value = "default")]
    pub(super) namespace: String,
}

impl ResourceArgs {
    pub(super) fn name(&self) -> Result<ResourceName, Failure> {
        let (kind, name) = match (self.kind.split_once('/'), &self.name) {
            (Some(both), None) => both,
            (None, Some(name)) => (self.kind.as_str(), name.as_str()),
            _ => return Err(Failure::bad_args("name one resource, as KIND NAME or KIND/NAME")),
        };
        Ok(ResourceName { kind: kind.to_owned(), namespace: self.namespace.clone(), name: name.to_owned() })
    }
}

/// Shows a resource's conditions and warnings, what it refers to, and what refers to it
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  meshstore mesh describe httproute reviews
  meshstore mesh describe secret/shop-tls -n shop -o json")]
pub(crate) struct DescribeArgs {
    #[command(flatten)]
    resource: ResourceArgs,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

impl DescribeArgs {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let name = self.resource.name()?;
        let described = fetch(&self.admin.reader().await?, name).await?;
        self.output.print(&document(&described), &mut io::stdout().lock(), |out| print(&described, out))
    }
}

pub(super) async fn fetch(client: &Client, name: ResourceName) -> Result<DescribeResponse, Failure> {
    client.mesh_describe(name).await.map_err(failed)
}

fn document(described: &DescribeResponse) -> Value {
    let ResourceStatus { resource, owner, conditions, warnings } = described.status.clone().unwrap_or_default();
    let name = |Resource { group, kind, namespace, name, .. }: &Resource| json!({"group": group, "kind": kind, "namespace": namespace, "name": name});
    let condition = |Condition { r#type, status, reason, message, scope }| json!({"type": r#type, "status": status, "reason": reason, "message": message, "scope": scope});
    json!({
        "resource": resource.as_ref().map(name),
        "owner": owner,
        "conditions": conditions.into_iter().map(condition).collect::<Value>(),
        "warnings": warnings.iter().map(render::diagnostic).collect::<Value>(),
        "references": described.references.iter().map(name).collect::<Value>(),
        "referrers": described.referrers.iter().map(name).collect::<Value>(),
        "moreReferrers": described.more_referrers,
    })
}

fn print(described: &DescribeResponse, out: &mut dyn Write) -> io::Result<()> {
    let ResourceStatus { resource, owner, conditions, warnings } = described.status.clone().unwrap_or_default();
    let resource = resource.unwrap_or_default();
    writeln!(
        out,
        "{}, revision {}, owner {}",
        printable(&resource.to_string()),
        resource.mod_revision,
        printable(&owner)
    )?;
    if !conditions.is_empty() {
        let row = |Condition { r#type, status, reason, message, scope }| vec![r#type, scope, status, reason, message];
        let rows: Vec<_> = conditions.into_iter().map(row).collect();
        writeln!(out)?;
        table::columns(&["CONDITION", "OF", "STATUS", "REASON", "MESSAGE"], &rows, out)?;
    }
    let names = |resources: &[Resource]| resources.iter().map(ToString::to_string).collect::<Vec<_>>();
    let mut referrers = names(&described.referrers);
    referrers.extend(described.more_referrers.then(|| "and more".to_owned()));
    let warnings = warnings.iter().map(render::diagnostic).collect();
    for (title, lines) in
        [("Warnings", warnings), ("Refers to", names(&described.references)), ("Referred to by", referrers)]
    {
        if !lines.is_empty() {
            writeln!(out, "\n{title}:")?;
        }
        lines.iter().flat_map(|text| text.lines()).try_for_each(|line| writeln!(out, "  {}", printable(line)))?;
    }
    Ok(())
}
