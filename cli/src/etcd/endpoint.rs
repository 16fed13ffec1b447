//! `endpoint status`, `health` and `hashkv`.

use super::Context;
use crate::{
    failure::{Exit, Failure},
    output::{EndpointHash, EndpointHealth, EndpointStatus, Response, alarm},
};
use client::{Client, ClientError, Get};
use futures_util::future::join_all;
use std::{
    io::{self, Write},
    time::Instant,
};
use types::Revision;

/// Prints status, health and key hashes of each endpoint
#[derive(Debug, clap::Args)]
pub(crate) struct EndpointArgs {
    #[command(flatten)]
    endpoints: Endpoints,
    #[command(subcommand)]
    subcommand: Endpoint,
}

#[derive(Debug, clap::Subcommand)]
enum Endpoint {
    /// Prints the status of each endpoint
    #[command(after_help = "Example:\n  meshstore store endpoint status --cluster -w table")]
    Status,
    /// Checks that each endpoint can commit, and has no alarms
    #[command(after_help = "Example:\n  meshstore store endpoint health --endpoints 10.0.0.1:2379,10.0.0.2:2379")]
    Health,
    /// Prints a hash of each endpoint's keys and their history
    #[command(
        name = "hashkv",
        after_help = "Example: all members must have the same hash\n  meshstore store endpoint hashkv --cluster --rev 1000"
    )]
    HashKv {
        /// Last revision to hash; 0 for the latest
        #[arg(long, value_name = "REVISION", default_value_t = 0)]
        rev: i64,
    },
}

/// Selects the endpoints.
#[derive(Debug, clap::Args)]
pub(crate) struct Endpoints {
    /// Use the client URLs of all members
    #[arg(long, global = true)]
    cluster: bool,
}

impl Endpoints {
    /// The endpoints of `--endpoints`, or with `--cluster` of all members.
    pub(crate) async fn of(&self, context: &Context) -> Result<Vec<String>, Failure> {
        if !self.cluster {
            return Ok(context.connection.endpoints.clone());
        }
        let members = context.client()?.member_list().await?.members;
        Ok(members.into_iter().flat_map(|member| member.client_urls).collect())
    }
}

impl EndpointArgs {
    pub(crate) async fn run(self, context: Context) -> Result<(), Failure> {
        let endpoints = self.endpoints.of(&context).await?;
        match self.subcommand {
            Endpoint::Status => status(&context, endpoints).await,
            Endpoint::Health => health(&context, endpoints).await,
            Endpoint::HashKv { rev } => hash(&context, endpoints, Revision::new(rev)).await,
        }
    }
}

/// Finds the leader among the endpoints, and returns a client for it.
pub(crate) async fn leader(context: &Context) -> Result<(u64, Client), Failure> {
    let endpoints = &context.connection.endpoints;
    for endpoint in endpoints {
        let client = context.connection.client_of(vec![endpoint.clone()])?;
        let status = client.status().await?;
        if status.leader == status.header.member_id {
            return Ok((status.leader, client));
        }
    }
    let failure = Failure::bad_args(format!("no leader endpoint given at [{}]", endpoints.join(" ")));
    Err(failure.hint("'meshstore store endpoint status --cluster' shows the leader"))
}

/// Sends a request to all endpoints concurrently. Prints errors, and returns the other responses and whether there were
/// errors.
async fn query_all<T>(
    context: &Context,
    endpoints: Vec<String>,
    what: &str,
    request: impl AsyncFn(Client) -> Result<T, ClientError>,
) -> Result<(Vec<(String, T)>, bool), Failure> {
    let one = async |endpoint: String| {
        let response = match context.connection.client_of(vec![endpoint.clone()]) {
            Ok(client) => request(client).await.map_err(Failure::from),
            Err(failure) => Err(failure),
        };
        (endpoint, response)
    };
    let mut responses = Vec::new();
    let mut failed = false;
    for (endpoint, response) in join_all(endpoints.into_iter().map(one)).await {
        match response {
            Ok(response) => responses.push((endpoint, response)),
            Err(failure) => {
                failed = true;
                writeln!(io::stderr(), "Failed to get the {what} of endpoint {endpoint} ({})", failure.text)?;
            }
        }
    }
    Ok((responses, failed))
}

async fn status(context: &Context, endpoints: Vec<String>) -> Result<(), Failure> {
    let (responses, failed) = query_all(context, endpoints, "status", async |client| client.status().await).await?;
    let all: Vec<_> = responses.into_iter().map(|(endpoint, status)| EndpointStatus { endpoint, status }).collect();
    context.print(&Response::Status(&all))?;
    if failed { Err(Failure::already_printed(Exit::Error)) } else { Ok(()) }
}

async fn hash(context: &Context, endpoints: Vec<String>, revision: Option<Revision>) -> Result<(), Failure> {
    let (responses, failed) =
        query_all(context, endpoints, "hash", async |client| client.hash_kv(revision).await).await?;
    let all: Vec<_> = responses.into_iter().map(|(endpoint, hash)| EndpointHash { endpoint, hash }).collect();
    context.print(&Response::Hash(&all))?;
    if failed { Err(Failure::already_printed(Exit::Error)) } else { Ok(()) }
}

async fn health(context: &Context, endpoints: Vec<String>) -> Result<(), Failure> {
    let check = |endpoint: String| async move {
        let started = Instant::now();
        let error = unhealthy(context, &endpoint).await;
        EndpointHealth { endpoint, took: started.elapsed(), error }
    };
    let all = join_all(endpoints.into_iter().map(check)).await;
    context.print(&Response::Health(&all))?;
    if all.iter().any(|health| health.error.is_some()) {
        return Err(Failure::error("unhealthy cluster"));
    }
    Ok(())
}

/// Why an endpoint is unhealthy. A linearizable read proves that there is a quorum, even if permission is denied.
async fn unhealthy(context: &Context, endpoint: &str) -> Option<String> {
    let client = match context.connection.client_of(vec![endpoint.to_owned()]) {
        Ok(client) => client,
        Err(failure) => return Some(failure.text),
    };
    match client.get(Get::key("health")).await {
        Ok(_) | Err(ClientError::Denied { code: client::Code::PermissionDenied, .. }) => alarmed(&client).await,
        Err(error) => Some(error.to_string()),
    }
}

async fn alarmed(client: &Client) -> Option<String> {
    match client.alarms().await {
        Ok(raised) if raised.alarms.is_empty() => None,
        Ok(raised) => {
            let names: Vec<_> = raised.alarms.iter().map(|one| alarm(one.kind)).collect();
            Some(format!("Active Alarm(s): {} ", names.join(" ")))
        }
        Err(_) => Some("Unable to fetch the alarm list".to_owned()),
    }
}
