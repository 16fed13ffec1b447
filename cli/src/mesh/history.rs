//! `mesh history`, `mesh diff` and `mesh rollback`.

use std::{
    io::{self, Write},
    time::Duration,
};

use ca::Time;
use client::mesh::{DiffRequest, HistoryEntry, HistoryRequest, ResourceName, RollbackRequest};
use serde::Serialize;

use super::{AdminFlags, diff, failed, outcome::ChangeResult, wait::WaitFlags};
use crate::{document::Output, duration, failure::Failure, output::table};

/// The resources of one change that the table names, unless it is wide.
const NAMED_MAX: usize = 3;

/// The resources that a command is about.
#[derive(Debug, clap::Args)]
struct ResourceFlags {
    /// Only this kind, or this resource
    #[arg(long, value_name = "KIND[/NAME]", value_parser = selection)]
    only: Option<String>,
    /// Only this namespace [default: all; with --only KIND/NAME, default]
    #[arg(short, long, value_parser = selection)]
    namespace: Option<String>,
}

/// Parses `--only`, and rejects an empty value. An unset shell variable must not widen a rollback to the whole mesh.
fn selection(text: &str) -> Result<String, &'static str> {
    if text.split('/').any(str::is_empty) { Err("it has an empty name") } else { Ok(text.to_owned()) }
}

impl ResourceFlags {
    fn filter(self) -> Option<ResourceName> {
        if self.only.is_none() && self.namespace.is_none() {
            return None;
        }
        let only = self.only.unwrap_or_default();
        let (kind, name) = only.split_once('/').unwrap_or((&only, ""));
        // A name means one resource, as in all other commands.
        let namespace = self.namespace.unwrap_or_else(|| if name.is_empty() { "" } else { "default" }.to_owned());
        Some(ResourceName { kind: kind.to_owned(), namespace, name: name.to_owned() })
    }
}

/// Lists the changes of the configuration with their authors, newest first; it is also the audit log
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  meshstore mesh history
  meshstore mesh history --only virtualservice/reviews
  meshstore mesh history --author admin-alice --since 24h -o json

Administrators also see join tokens, credentials, revocations and CA rotations.")]
pub(crate) struct HistoryArgs {
    #[command(flatten)]
    resources: ResourceFlags,
    /// Only the changes of this author
    #[arg(long)]
    author: Option<String>,
    /// Only the changes of the last hours or minutes, such as 2h
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    since: Option<Duration>,
    /// Only the changes before this revision, for the next page
    #[arg(long, value_name = "REVISION", value_parser = revision())]
    before: Option<i64>,
    /// Maximum number of changes to list
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1000))]
    limit: u32,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

/// Shows what one revision has changed, or how two revisions differ
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  meshstore mesh diff 141
  meshstore mesh diff 120 141 -n shop

Secrets and other credentials are redacted. To compare files with the mesh, use 'meshstore mesh plan'.")]
pub(crate) struct DiffArgs {
    /// A revision of 'meshstore mesh history'
    #[arg(value_name = "REVISION", value_parser = revision())]
    from: i64,
    /// The revision to compare it with [default: show the change of REVISION itself]
    #[arg(value_name = "OTHER", value_parser = revision())]
    to: Option<i64>,
    #[command(flatten)]
    resources: ResourceFlags,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

/// Restores the configuration of an earlier revision, as a new change
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  meshstore mesh rollback --to 140 --dry-run
  meshstore mesh rollback --to 140 -m 'reviews v3 fails' --wait
  meshstore mesh rollback --to 140 --only virtualservice/reviews

It undoes every later change of the selected resources, as one change. API clients and keys, grants, peers and
what is synced from Kubernetes stay as they are.")]
pub(crate) struct RollbackArgs {
    /// The revision to restore: the last good one
    #[arg(long, value_name = "REVISION", value_parser = revision())]
    to: i64,
    #[command(flatten)]
    resources: ResourceFlags,
    /// Fail if that would undo a change after this revision, which you have not seen
    #[arg(long, value_name = "REVISION", value_parser = revision())]
    unchanged_since: Option<i64>,
    /// The reason, for the history
    #[arg(short, long)]
    message: Option<String>,
    /// Fail instead of warning if a reference cannot be resolved afterwards
    #[arg(long)]
    strict: bool,
    /// Only show what would change
    #[arg(long, conflicts_with = "wait")]
    dry_run: bool,
    #[command(flatten)]
    wait: WaitFlags,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

fn revision() -> clap::builder::RangedI64ValueParser {
    clap::value_parser!(i64).range(1..)
}

impl HistoryArgs {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let since = self.since.map_or(0, |since| Time::now().saturating_sub(since).to_wire() * 1_000_000);
        let request = HistoryRequest {
            filter: self.resources.filter(),
            author: self.author.unwrap_or_default(),
            before: self.before.unwrap_or_default(),
            since,
            limit: self.limit,
        };
        let history = self.admin.reader().await?.mesh_history(request).await.map_err(failed)?;
        let page = HistoryPage { entries: history.entries.iter().map(document).collect(), more: history.more };
        let named_max = if self.output == Output::Wide { usize::MAX } else { NAMED_MAX };
        self.output.print(&page, &mut io::stdout().lock(), |out| {
            let Some(oldest) = history.entries.last() else { return writeln!(io::stderr(), "No changes found") };
            let rows: Vec<_> = history.entries.iter().flat_map(|entry| rows(entry, named_max)).collect();
            table::columns(&["REVISION", "TIME", "AUTHOR", "SOURCE", "CHANGE", "MESSAGE"], &rows, out)?;
            if history.more {
                writeln!(io::stderr(), "For older changes, add --before {}", oldest.revision)?;
            }
            Ok(())
        })
    }
}

/// One row for an entry, and one for each further resource.
fn rows(entry: &HistoryEntry, named_max: usize) -> Vec<Vec<String>> {
    let HistoryEntry { revision, author, source, message, changes, event, .. } = entry.clone();
    let hidden = (entry.changes_count as usize).saturating_sub(changes.len().min(named_max));
    let rest = (hidden > 0).then(|| format!("and {hidden} more"));
    let mut lines = changes.iter().take(named_max).map(ToString::to_string).chain(rest);
    let first = vec![revision.to_string(), time(entry), author, source, lines.next().unwrap_or(event), message];
    let further = lines.map(|line| [vec![String::new(); 4], vec![line, String::new()]].concat());
    [first].into_iter().chain(further).collect()
}

fn time(entry: &HistoryEntry) -> String {
    u64::try_from(entry.time / 1_000_000).ok().and_then(Time::new).map_or_default(Time::rfc3339)
}

#[derive(Serialize)]
struct HistoryPage<'a> {
    entries: Vec<EntryDocument<'a>>,
    more: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct EntryDocument<'a> {
    revision: i64,
    time: String,
    author: &'a str,
    source: &'a str,
    message: &'a str,
    event: &'a str,
    changes: Vec<diff::ChangeDocument>,
    changes_count: u32,
}

fn document(entry: &HistoryEntry) -> EntryDocument<'_> {
    EntryDocument {
        revision: entry.revision,
        time: time(entry),
        author: &entry.author,
        source: &entry.source,
        message: &entry.message,
        event: &entry.event,
        changes: entry.changes.iter().map(Into::into).collect(),
        changes_count: entry.changes_count,
    }
}

#[derive(Serialize)]
struct RevisionDiff {
    from: i64,
    to: i64,
    diffs: Vec<diff::ChangeDocument>,
}

impl DiffArgs {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let (from, to) = self.to.map_or(((self.from - 1).max(1), self.from), |to| (self.from, to));
        let request = DiffRequest { from, to, filter: self.resources.filter() };
        let diffs = self.admin.reader().await?.mesh_diff(request).await.map_err(failed)?;
        let document = RevisionDiff { from, to, diffs: diff::document(&diffs) };
        self.output.print(&document, &mut io::stdout().lock(), |out| {
            if diffs.is_empty() {
                writeln!(io::stderr(), "No difference between revisions {from} and {to}")?;
            }
            write!(out, "{}", diff::render(&diffs))
        })
    }
}

impl RollbackArgs {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let request = RollbackRequest {
            to: self.to,
            filter: self.resources.filter(),
            unchanged_since: self.unchanged_since.unwrap_or_default(),
            dry_run: self.dry_run,
            strict: self.strict,
            message: self.message.unwrap_or_default(),
        };
        let is_filtered = request.filter.as_ref().is_some_and(|filter| !filter.name.is_empty());
        let client = self.admin.client().await?;
        let response = client.mesh_rollback(request).await;
        let diffs = response.as_ref().map_or_default(|response| response.diffs.clone());
        let applied =
            ChangeResult::of_apply(response.map(|response| response.result.unwrap_or_default()), self.dry_run)?;
        if applied.changes.is_empty() && applied.errors.is_empty() {
            let selected =
                if is_filtered { " among the selected resources: check their names and namespace" } else { "" };
            writeln!(io::stderr(), "Nothing to roll back to revision {}{selected}", self.to)?;
        }
        let result = ChangeResult { verb: ["roll back", "rolled back"], may_be_empty: true, diffs, ..applied };
        result.await_and_print(&client, &self.wait, self.output).await
    }
}
