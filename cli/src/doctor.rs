//! `doctor`: checks this host and its mesh, and says how to fix each finding.
//!
//! - It checks what its credentials allow: any host, the servers from a joined host, and the whole cluster for a user.
//! - A check that fails or hangs is a finding. It never stops the others.

mod bundle;
mod cluster;
mod host;
mod platform;
mod servers;

use std::{
    collections::HashSet,
    fmt::Display,
    io::{self, Write},
    path::PathBuf,
    time::Duration,
};

use serde::Serialize;
use tokio::{process::Command, time::timeout};
use types::printable;

use super::{
    document::{Output, named_list},
    failure::{Exit, Failure},
    host::HostDir,
    mesh::AdminFlags,
};

/// The timeout of each lookup, connection and command.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// Checks this host and its mesh, and says how to fix each finding
///
/// On any host, it checks the kernel, nft, DNS, ports and systemd units. On a joined host, it also checks the
/// connection to each server, the clock and the host's certificate. With a user's credentials, it checks how the
/// cluster is set up, and whether the mesh has problems. Beside Istio, it checks that the meshes trust each other. The
/// exit code is 1 if it finds an error.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  meshstore doctor
  meshstore doctor --bundle bug-report.json")]
pub(crate) struct Args {
    /// Also write a file for a bug report, with the findings, the configuration and recent logs, but without keys and
    /// tokens
    #[arg(long, value_name = "FILE", num_args = 0..=1, default_missing_value = "meshstore-bug-report.json")]
    bundle: Option<PathBuf>,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    host: HostDir,
    #[command(flatten)]
    admin: AdminFlags,
}

/// The result of one check.
#[derive(Debug, Serialize)]
struct CheckResult {
    check: &'static str,
    severity: Severity,
    message: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    fix: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, derive_more::Display)]
#[serde(rename_all = "lowercase")]
#[display(rename_all = "lowercase")]
enum Severity {
    Ok,
    Skipped,
    Warning,
    Error,
}

impl CheckResult {
    fn ok(check: &'static str, message: impl Display) -> Self {
        Self { check, severity: Severity::Ok, message: message.to_string(), fix: None }
    }

    fn skipped(check: &'static str, reason: impl Display) -> Self {
        Self { severity: Severity::Skipped, ..Self::ok(check, reason) }
    }

    fn warning(check: &'static str, message: impl Display, fix: impl Display) -> Self {
        Self { severity: Severity::Warning, ..Self::error(check, message, fix) }
    }

    fn error(check: &'static str, message: impl Display, fix: impl Display) -> Self {
        Self { check, severity: Severity::Error, message: message.to_string(), fix: Some(fix.to_string()) }
    }

    fn failed(check: &'static str, failure: Failure) -> Self {
        Self { check, severity: Severity::Error, message: failure.text, fix: failure.hint }
    }

    /// The problems that a check has found, or this finding if there are none.
    fn unless(self, problems: impl IntoIterator<Item = Self>) -> Vec<Self> {
        let problems = Vec::from_iter(problems);
        if problems.is_empty() { vec![self] } else { problems }
    }
}

impl Args {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let joined = self.host.joined().await.transpose();
        let client = self.admin.observer().await;
        let has_user = client.is_ok() || self.admin.names_credentials();
        let is_in_mesh = joined.is_some() || has_user;

        let mut results = vec![host::capture(joined.is_some()).await, host::resolver()];
        results.extend(host::units().await);
        if !is_in_mesh {
            results.extend(host::server_ports().await);
        }
        match joined {
            Some(Ok(host)) => results.extend(host::credentials(&host).await),
            Some(Err(failure)) => results.push(CheckResult::failed("host", failure)),
            None => results.push(CheckResult::skipped("host", "this user has not joined this host to a mesh")),
        }
        // On a joined host without a user's credentials, Kubernetes is not checked, because the kubeconfig may be
        // unrelated to the mesh.
        if has_user || !is_in_mesh {
            results.extend(Box::pin(platform::check(&self.admin)).await);
        }
        let mut reachable = None;
        match client {
            Ok(client) => {
                results.extend(Box::pin(platform::check_istio(&self.admin, &client)).await);
                results.extend(cluster::check(&self.admin, reachable.insert(client)).await);
            }
            Err(failure) if has_user => results.push(CheckResult::failed("cluster", failure)),
            Err(_) => results.push(CheckResult::skipped("cluster", "this user has no context and no credentials")),
        }

        // Duplicate findings are removed, because the checks of a joined host and of its user cover the same servers.
        let mut seen = HashSet::new();
        results.retain(|result| seen.insert(result.message.clone()));

        self.output.print(&named_list("findings", &results), &mut io::stdout(), |out| print(&results, out))?;
        if let Some(file) = &self.bundle {
            bundle::write(file, &results, reachable.as_ref()).await?;
        }
        if count(&results, Severity::Error) > 0 { Err(Failure::already_printed(Exit::Error)) } else { Ok(()) }
    }
}

fn count(results: &[CheckResult], severity: Severity) -> usize {
    results.iter().filter(|result| result.severity == severity).count()
}

fn print(results: &[CheckResult], out: &mut dyn Write) -> io::Result<()> {
    for CheckResult { check, severity, message, fix } in results {
        writeln!(out, "{:<8} {check:<10} {}", severity.to_string(), printable(message))?;
        if let Some(fix) = fix {
            writeln!(out, "{:<19} fix: {}", "", printable(fix))?;
        }
    }
    writeln!(out, "\nErrors: {}. Warnings: {}.", count(results, Severity::Error), count(results, Severity::Warning))
}

/// The standard output of a command; `None` if it is missing, fails or hangs.
async fn output_of(program: &str, arguments: &[&str]) -> Option<String> {
    let running = Command::new(program).args(arguments).kill_on_drop(true).output();
    let output = timeout(CHECK_TIMEOUT, running).await.ok()?.ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}
