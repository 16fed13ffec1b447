//! `cluster add` and `cluster replace`: create join tokens for new members.

use std::{
    io::{self, Write},
    time::Duration,
};

use client::membership::NewMember;
use serde_json::{Value, json};

use super::{display_name, find, member_name};
use crate::{
    connection::ConnectionFlags,
    document::{Output, Timestamp},
    duration,
    etcd::Context,
    expiry,
    failure::Failure,
    mesh::{AdminFlags, failed},
    server_unit,
};

/// Creates a join token for a new member, and prints the command to run on its host
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: a voting member, and a learner
  meshstore cluster add b --start
  meshstore cluster add reader --learner --ttl 15m")]
pub(crate) struct AddArgs {
    /// Name of the new member
    #[arg(value_parser = member_name)]
    name: String,
    /// Keep it a learner, without a vote, until 'meshstore cluster promote'
    #[arg(long)]
    learner: bool,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    token: TokenFlags,
}

/// Flags of a join token.
#[derive(Debug, clap::Args)]
struct TokenFlags {
    /// Time until the join token expires [default: 1h]
    #[arg(long, value_name = "TIME", value_parser = duration::parse_ttl)]
    ttl: Option<Duration>,
    /// Control plane port that the new member connects to [default: those of the context, or the first of --server]
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<String>,
    /// Print the command with --start, for a host with the package [default: if this host has it, and uses a context]
    #[arg(long)]
    start: bool,
    #[command(flatten)]
    admin: AdminFlags,
}

/// Removes a lost member and creates a join token for its replacement
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: the host of b is lost
  meshstore cluster replace b --start")]
pub(crate) struct ReplaceArgs {
    /// Name of the lost member, or its ID in hexadecimal
    member: String,
    /// Name of the new member [default: that of the lost one]
    #[arg(long, value_name = "NAME", value_parser = member_name)]
    name: Option<String>,
    #[command(flatten)]
    token: TokenFlags,
}

impl AddArgs {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        self.token.create(self.name, self.learner, None, self.output).await
    }
}

impl ReplaceArgs {
    pub(crate) async fn run(self, flags: ConnectionFlags) -> Result<(), Failure> {
        // The member is looked up in the mesh that it is removed from.
        let context = if self.token.admin.mesh_context()?.is_some() {
            Context::new(&flags).await?
        } else {
            Context::without_context(flags).await?
        };
        let lost = find(&context.client()?, &self.member).await?;
        let name = self.name.unwrap_or_else(|| display_name(&lost));
        self.token.create(name, false, Some(lost.id), super::output(&context)).await
    }
}

impl TokenFlags {
    async fn create(self, name: String, learner: bool, replaces: Option<u64>, output: Output) -> Result<(), Failure> {
        let client = self.admin.client().await?;
        let endpoint = self.advertise.map_or_else(|| self.admin.join_endpoints(), Ok)?;
        let member = NewMember { name: name.clone(), ttl: self.ttl, learner, replaces };
        let created = client.create_member_token(member).await.map_err(failed)?;
        let expires_at = expiry::display(created.expires_at);
        writeln!(io::stderr(), "Run this on the new member's host. It works once, until {expires_at}:")?;
        let line = JoinCommand {
            endpoint: &endpoint,
            name: &name,
            token: &created.token,
            ca_cert_hash: &created.ca_cert_hash,
            start: self.start || (self.admin.mesh_context()?.is_some() && server_unit::is_installed().await),
        };
        let mut document = line.document();
        document["expires"] = json!(Timestamp::from_seconds(created.expires_at));
        output.print_line(&document, line)
    }
}

/// The command that a new member joins with.
#[derive(derive_more::Display)]
#[display("meshstore cluster join {endpoint} --name {name} --token {token} --ca-cert-hash {ca_cert_hash}{}", if *start { " --start" } else { "" })]
pub(crate) struct JoinCommand<'a> {
    pub(crate) endpoint: &'a str,
    pub(crate) name: &'a str,
    pub(crate) token: &'a str,
    pub(crate) ca_cert_hash: &'a str,
    pub(crate) start: bool,
}

impl JoinCommand<'_> {
    /// The command and its parts, for a script.
    pub(super) fn document(&self) -> Value {
        let Self { endpoint, name, token, ca_cert_hash, .. } = self;
        json!({"name": name, "endpoint": endpoint, "token": token, "caCertHash": ca_cert_hash, "command": self.to_string()})
    }
}
