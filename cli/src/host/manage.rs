//! `host list`, `host drain`, `host uncordon` and `host remove`.

use std::io;

use client::hosts::JoinedHost;
use serde::Serialize;

use crate::federation::{await_acknowledgements, fail_if_lagging, has_peers};
use crate::{
    document::{Output, Timestamp, named_list},
    expiry,
    failure::Failure,
    mesh::{AdminFlags, failed},
    output::table,
};

/// Lists the hosts, what they may run, and their registered workloads
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  meshstore host list
  meshstore host list -o json")]
pub(crate) struct ListArgs {
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

/// Deregisters the workloads of a host, and lets no new one register
///
/// Its workloads keep running, and can still call others.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples: before maintenance; after it
  meshstore host drain vm-1
  meshstore host uncordon vm-1")]
pub(crate) struct DrainArgs {
    /// Name of the host
    host: String,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

/// Lets the workloads of a drained host register again
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  meshstore host uncordon vm-1")]
pub(crate) struct UncordonArgs {
    /// Name of the host
    host: String,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

/// Removes a host: revokes its certificate and those of its workloads, and deletes its grants
///
/// The same services on other hosts are not affected. To rejoin, the host needs a new join token.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  meshstore host remove vm-1
  meshstore host remove vm-2 --reason 'host was stolen'")]
pub(crate) struct RemoveArgs {
    /// Name of the host
    host: String,
    /// The reason. The CA log records it, with your name
    #[arg(long, value_name = "TEXT", default_value = "host was removed")]
    reason: String,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct HostDocument<'a> {
    name: &'a str,
    state: HostState,
    service_accounts: &'a [String],
    workloads: &'a [String],
    expires: Timestamp,
}

impl ListArgs {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let hosts = self.admin.reader().await?.list_hosts().await.map_err(failed)?;
        let documents = hosts.iter().map(|host| HostDocument {
            name: &host.name,
            state: state(host),
            service_accounts: &host.service_accounts,
            workloads: &host.workloads,
            expires: Timestamp::from_seconds(host.expires_at),
        });
        let row = |host: &JoinedHost| {
            vec![
                host.name.clone(),
                state(host).to_string(),
                host.workloads.len().to_string(),
                host.service_accounts.join(","),
                if host.expires_at > 0 { expiry::display(host.expires_at) } else { "-".to_owned() },
            ]
        };
        self.output.print(&named_list("hosts", documents), &mut io::stdout().lock(), |out| {
            if hosts.is_empty() {
                return writeln!(out, "No hosts. 'meshstore host add --help' shows how to add one.");
            }
            let rows: Vec<_> = hosts.iter().map(row).collect();
            table::columns(&["NAME", "STATE", "WORKLOADS", "SERVICE ACCOUNTS", "EXPIRES"], &rows, out)?;
            if hosts.iter().any(|host| host.locked_out) {
                writeln!(
                    out,
                    "A host that is locked out has missed a CA rotation. Add it again with 'meshstore host add'.\n\
                     After a restore, it may still have a valid certificate: try 'meshstore host renew' there first."
                )?;
            }
            Ok(())
        })
    }
}

#[derive(Serialize, derive_more::Display)]
#[serde(rename_all = "lowercase")]
#[display(rename_all = "lowercase")]
enum HostState {
    Joined,
    Drained,
    #[serde(rename = "not joined")]
    #[display("not joined")]
    NotJoined,
    #[serde(rename = "locked out")]
    #[display("locked out")]
    LockedOut,
}

fn state(host: &JoinedHost) -> HostState {
    match (host.drained, host.expires_at) {
        _ if host.locked_out => HostState::LockedOut,
        (true, _) => HostState::Drained,
        (false, 0) => HostState::NotJoined,
        (false, _) => HostState::Joined,
    }
}

#[derive(Serialize)]
struct DrainResult<'a> {
    name: &'a str,
    drained: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    deregistered: Option<&'a [String]>,
}

impl DrainArgs {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let Self { host, output, admin } = self;
        let workloads = admin.client().await?.drain_host(&host).await.map_err(failed)?;
        let document = DrainResult { name: &host, drained: true, deregistered: Some(&workloads) };
        output.print_line(&document, format!("host {host} drained; workloads deregistered: {}", workloads.len()))
    }
}

impl UncordonArgs {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let Self { host, output, admin } = self;
        admin.client().await?.uncordon_host(&host).await.map_err(failed)?;
        let document = DrainResult { name: &host, drained: false, deregistered: None };
        output.print_line(&document, format!("host {host} uncordoned; its workloads register within 10 seconds"))
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct RemovalResult<'a> {
    name: &'a str,
    revoked_certificates: u32,
    deleted_grants: u32,
    deregistered: &'a [String],
}

impl RemoveArgs {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let Self { host, reason, output, admin } = self;
        let client = admin.client().await?;
        let removed = client.remove_host(&host, &reason).await.map_err(failed)?;
        crate::identity::revocation_warnings::warn(&client, None).await?;
        let document = RemovalResult {
            name: &host,
            revoked_certificates: removed.certificates,
            deleted_grants: removed.grants,
            deregistered: &removed.workloads,
        };
        let certificates = removed.certificates;
        let workloads = removed.workloads.len();
        let text =
            format!("host {host} removed; certificates revoked: {certificates}, workloads deregistered: {workloads}");
        output.print_line(&document, text)?;
        if has_peers(&client).await? {
            fail_if_lagging(&await_acknowledgements(&client, None).await?)?;
        }
        Ok(())
    }
}
