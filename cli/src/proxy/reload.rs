//! `proxy reload`: hot restarts of the proxies on this host.

use std::io;

use run::{ReloadSummary, RunningProxy};
use serde::Serialize;

use crate::{
    document::{Output, named_list},
    failure::Failure,
    output::table,
};

/// Hot-restarts proxies of this host with the installed binary
///
/// Works for 'meshstore run', sidecars and gateways. No application restarts and no request fails: a new process takes
/// over the sockets, and the old one keeps its connections until they close. If the new one fails, the old one
/// continues. Needs root, or the proxy's user.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples: all proxies after an upgrade; one of them
  meshstore proxy reload --all
  meshstore proxy reload 4242")]
pub(crate) struct Args {
    /// Process of 'meshstore run', 'meshstore proxy sidecar' or 'meshstore proxy gateway'
    #[arg(value_name = "PID", required_unless_present = "all")]
    pids: Vec<u32>,
    /// All proxies of this user, one after another; for root, those of all users
    #[arg(long, conflicts_with = "pids")]
    all: bool,
    #[command(flatten)]
    output: Output,
}

impl Args {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let running = RunningProxy::all().await?;
        let find = |pid: &u32| running.iter().find(|proxy| proxy.pid == *pid).ok_or_else(|| not_found(*pid));
        let mut chosen: Vec<_> = self.pids.iter().map(find).collect::<Result<_, _>>()?;
        chosen.extend(running.iter().filter(|proxy| self.all && proxy.is_permitted()));
        let mut outcomes = Vec::new();
        for proxy in chosen {
            outcomes.push((proxy.pid, proxy.reload().await));
        }
        let documents = named_list("proxies", outcomes.iter().map(document));
        self.output.print(&documents, &mut io::stdout().lock(), |out| {
            let rows: Vec<_> = outcomes.iter().filter_map(row).collect();
            if outcomes.is_empty() {
                writeln!(out, "No proxy that this user can reload runs here.")?;
            } else if !rows.is_empty() {
                table::columns(&["PID", "OLD VERSION", "NEW VERSION", "NEW PROXY PID"], &rows, out)?;
            }
            Ok(())
        })?;
        let failures: Vec<_> = outcomes.iter().filter_map(failure).collect();
        if failures.is_empty() {
            return Ok(());
        }
        Err(Failure::error(failures.join("\n")).hint("a proxy that was not reloaded continues as before"))
    }
}

/// The PID of a proxy, and what its reload has yielded.
type Outcome = (u32, anyhow::Result<ReloadSummary>);

#[derive(Serialize)]
#[serde(untagged, rename_all_fields = "camelCase")]
enum OutcomeDocument<'a> {
    Reloaded { pid: u32, old_version: &'a str, new_version: &'a str, new_proxy_pid: u32 },
    Failed { pid: u32, error: String },
}

fn document((pid, outcome): &Outcome) -> OutcomeDocument<'_> {
    match outcome {
        Ok(ReloadSummary { old_version, new_version, proxy_pid }) => {
            OutcomeDocument::Reloaded { pid: *pid, old_version, new_version, new_proxy_pid: *proxy_pid }
        }
        Err(error) => OutcomeDocument::Failed { pid: *pid, error: format!("{error:#}") },
    }
}

fn row((pid, outcome): &Outcome) -> Option<Vec<String>> {
    let ReloadSummary { old_version, new_version, proxy_pid } = outcome.as_ref().ok()?;
    Some(vec![pid.to_string(), old_version.clone(), new_version.clone(), proxy_pid.to_string()])
}

fn failure((pid, outcome): &Outcome) -> Option<String> {
    outcome.as_ref().err().map(|error| format!("process {pid} was not reloaded: {error:#}"))
}

fn not_found(pid: u32) -> Failure {
    Failure::error(format!("process {pid} is not a proxy that can be reloaded from this network namespace"))
        .hint("a sidecar or gateway has a new PID after each reload")
}
