//! `host add` and `host join`: a host joins the mesh once, and then runs any number of workloads.

#[cfg(target_os = "linux")]
mod joined;
mod manage;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{self, Write},
    time::Duration,
};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use client::{Client, mesh::GetRequest};
use net::ServerAddress;
use resources::{Id, Kind, Resource, Spec, kinds::host_grant::HostGrant};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use types::{HOSTS_NAMESPACE, Namespace, ServiceAccount};

#[cfg(target_os = "linux")]
pub(crate) use self::joined::{HostDir, JoinedHost, with_certificate_renewal};
use super::{
    document::{Output, Timestamp, manifest},
    duration, expiry,
    failure::Failure,
    mesh::{AdminFlags, apply_one, failed},
    token::label,
};

/// The prefix of each join token.
const PREFIX: &str = "meshstore-host-";

/// Adds, lists, drains and removes the hosts on which 'meshstore run' works
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Host {
    Add(AddArgs),
    #[cfg(target_os = "linux")]
    Join(joined::JoinArgs),
    #[cfg(target_os = "linux")]
    Renew(joined::RenewArgs),
    List(manage::ListArgs),
    Drain(manage::DrainArgs),
    Uncordon(manage::UncordonArgs),
    Remove(manage::RemoveArgs),
}

/// Allows a host to run workloads in the mesh, and prints the command to run there, with a join token
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples: a host for two services; one for all of a namespace; one for a gateway
  meshstore host add vm-1 --service-accounts reviews,shop --server 10.0.0.1:15012
  meshstore host add vm-2 --service-accounts '*' --namespace batch --server 10.0.0.1:15012
  meshstore host add edge-1 --service-accounts gateway --labels istio=ingressgateway")]
pub(crate) struct AddArgs {
    /// Name of the host
    #[arg(value_parser = ServiceAccount::parse)]
    host: ServiceAccount,
    /// Identities that its workloads may have, usually the names of their services; '*' for all of the namespace
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', required = true)]
    service_accounts: Vec<String>,
    /// Labels that its workloads may have, besides `app=SERVICE_ACCOUNT`, version and their locality
    #[arg(long, value_name = "KEY=VALUE,…", value_delimiter = ',', value_parser = label)]
    labels: Vec<(String, String)>,
    /// Namespace of these service accounts
    #[arg(short, long, default_value = "default", value_parser = Namespace::parse)]
    namespace: Namespace,
    /// Control plane ports of the members, as the host reaches them [default: those of --server, or of the context]
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',')]
    advertise: Vec<ServerAddress>,
    /// Replace a different grant that the host has in this namespace; certificates that the new one does not cover are
    /// revoked
    #[arg(long)]
    replace: bool,
    /// Time until the join token expires [default: 1h]
    #[arg(long, value_name = "TIME", value_parser = duration::parse_ttl)]
    ttl: Option<Duration>,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

/// A host's name, and the control plane addresses and trust bundle of its mesh.
#[derive(Deserialize, Serialize)]
struct HostBootstrap {
    host: String,
    servers: Vec<String>,
    /// The mesh's root certificates when the token was created, PEM.
    roots: String,
}

#[derive(Deserialize, Serialize)]
struct HostToken {
    #[serde(rename = "membership")]
    bootstrap: HostBootstrap,
    token: String,
}

impl Host {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self {
            Self::Add(arguments) => arguments.run().await,
            #[cfg(target_os = "linux")]
            Self::Join(arguments) => Box::pin(arguments.run()).await,
            #[cfg(target_os = "linux")]
            Self::Renew(arguments) => Box::pin(arguments.run()).await,
            Self::List(arguments) => arguments.run().await,
            Self::Drain(arguments) => arguments.run().await,
            Self::Uncordon(arguments) => arguments.run().await,
            Self::Remove(arguments) => arguments.run().await,
        }
    }
}

impl AddArgs {
    pub(crate) async fn run(mut self) -> Result<(), Failure> {
        let advertised = self.admin.advertised(self.advertise)?;
        let client = self.admin.client().await?;
        // The hosts are listed so that the new grant stays drained if the one that it replaces is drained.
        let joined = client.list_hosts().await.map_err(failed)?;
        // The servers' addresses are probed only after a call has succeeded, because a starting server has not opened
        // its port yet.
        let servers = if advertised.is_empty() { self.admin.external_servers().await? } else { advertised };
        let drained = joined.iter().any(|host| host.name == self.host.as_str() && host.drained);
        let id = Id::new(Kind::HostGrant, self.namespace.as_str(), self.host.as_str());
        let labels = BTreeMap::from_iter(self.labels);
        let grant =
            Resource::new(id, Spec::HostGrant(HostGrant { service_accounts: self.service_accounts, labels, drained }));
        if !self.replace {
            check_unchanged(&client, &self.namespace, &self.host, &manifest(&grant)).await?;
        }
        apply_one(&client, &grant).await?;
        let token = client.create_join_token(&hosts(), &self.host, &[].into(), self.ttl).await.map_err(failed)?;
        let bootstrap = HostBootstrap {
            host: self.host.to_string(),
            servers: servers.iter().map(ToString::to_string).collect(),
            roots: fs::read_to_string(self.admin.roots()?)?,
        };
        if servers.iter().all(ServerAddress::is_loopback) {
            writeln!(
                io::stderr(),
                "Only this machine reaches {}. For another one, start the server with --listen-mesh-addr 0.0.0.0:15012, \
                 and add the host with --advertise HOST:15012.",
                bootstrap.servers.join(", ")
            )?;
        }
        writeln!(
            io::stderr(),
            "Run this on {}. It works once, until {}:",
            self.host,
            expiry::display(token.expires_at)
        )?;
        let encoded = json!(HostToken { bootstrap, token: token.token }).to_string();
        let expires = Timestamp::from_seconds(token.expires_at);
        let token = format!("{PREFIX}{}", BASE64_URL_SAFE_NO_PAD.encode(encoded));
        let command = format!("meshstore host join {token}");
        let document = json!({"name": self.host.as_str(), "token": token, "expires": expires, "command": command});
        self.output.print_line(&document, command)
    }
}

/// Fails, with the difference, if the host has a grant that allows something else than `grant`.
async fn check_unchanged(
    client: &Client,
    namespace: &Namespace,
    host: &ServiceAccount,
    grant: &Value,
) -> Result<(), Failure> {
    let request = GetRequest {
        kind: "hostgrant".to_owned(),
        namespace: namespace.to_string(),
        name: host.to_string(),
        revision: 0,
    };
    let Some(stored) = client.mesh_get(request).await.map_err(failed)?.resources.pop() else { return Ok(()) };
    let old = allowed_by(&serde_json::from_str(&stored.json).map_err(Failure::error)?);
    let new = allowed_by(grant);
    if old == new {
        return Ok(());
    }
    let removed = old.difference(&new).map(|line| format!("\n  - {line}"));
    let difference: String = removed.chain(new.difference(&old).map(|line| format!("\n  + {line}"))).collect();
    let failure = Failure::error(format!("this would change the existing HostGrant {namespace}/{host}:{difference}"));
    Err(failure.hint("name all that the host may run, and add --replace; workloads of a removed service account lose their certificates"))
}

/// One line for each service account and each label of a `HostGrant`.
fn allowed_by(grant: &Value) -> BTreeSet<String> {
    let service_accounts = grant["spec"]["serviceAccounts"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let labels = grant["spec"]["labels"].as_object().into_iter().flatten();
    let labels = labels.map(|(key, value)| format!("label {key}={}", value.as_str().unwrap_or_default()));
    service_accounts.map(|service_account| format!("service account {service_account}")).chain(labels).collect()
}

fn hosts() -> Namespace {
    Namespace::parse(HOSTS_NAMESPACE).expect("a DNS label")
}
