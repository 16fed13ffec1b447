//! The standby configuration: what a first call needs while no server responds.
//!
//! Owns: the stream that keeps it up to date, and its file.
//! In:   compressed entries for all hosts and workload addresses of the mesh.
//! Out:  the resources for one name, as if on-demand xDS had sent them.
//!
//! - Those resources have no version, so the next xDS stream replaces them.
//! - The entries change often, and only a restart during an outage needs the file. So it is written when a stream
//!   closes.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use agent::{Config, ServerConnection, ServerConnections, StateDir, node};
use prost::{Message, Name};
use proto::{
    envoy::config::{cluster::v3::Cluster, endpoint::v3::ClusterLoadAssignment, route::v3::RouteConfiguration},
    google::protobuf::Any,
    mesh::{StandbyContent, StandbyRequest, StandbyResponse, workloads_client::WorkloadsClient},
};
use tasks::Backoff;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::NamedResource;
use crate::{
    snapshot::{ResourceType, table_of},
    worker::ProxyShared,
};

const FILE: &str = "standby.pb";
/// The backoff between attempts to open the standby stream on one connection.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_mins(1));

/// Restores the standby configuration from disk, and keeps it up to date until `stop`.
pub(crate) async fn run(
    shared: Arc<ProxyShared>,
    config: Config,
    mut connections: ServerConnections,
    dir: StateDir,
    stop: CancellationToken,
) {
    let standby = &shared.awaited_hosts.standby;
    let reading = dir.clone();
    if let Ok(Ok(Some(bytes))) = tokio::task::spawn_blocking(move || reading.read(FILE)).await {
        // A file that cannot be decoded is treated as an empty standby configuration.
        apply(&shared, StandbyResponse::decode(&*bytes).unwrap_or_default());
    }
    let mut saved = standby.lock().digest();
    while let Some(connection) = stop.run_until_cancelled(connections.next()).await {
        let following = connection.lost.run_until_cancelled(follow(&shared, &config, &connection));
        stop.run_until_cancelled(following).await;
        let unsaved = Some(standby.lock()).filter(|entries| entries.digest() != saved).map(|all| all.to_response());
        let Some(unsaved) = unsaved else { continue };
        saved = unsaved.digest;
        let dir = dir.clone();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || dir.write(FILE, &unsaved.encode_to_vec())).await {
            tracing::warn!(%error, "cannot save the standby configuration to the state directory");
        }
    }
}

/// Follows the standby configuration on one connection, from the moment that the proxy uses on-demand xDS.
async fn follow(shared: &ProxyShared, config: &Config, connection: &ServerConnection) {
    let node = node(config, config.advertise_address(connection.address)).id;
    let mut backoff = BACKOFF;
    loop {
        let replaced = shared.awaited_hosts.snapshot_replaced.notified();
        // The server knows the proxy by its xDS stream, so that has to be established first.
        if !shared.snapshot.load().is_on_demand() || shared.awaited_hosts.silence().is_some() {
            replaced.await;
            continue;
        }
        // Traffic does not need this stream, so its failure does not close the connection.
        if let Err(status) = receive(shared, connection, node.clone()).await {
            tracing::debug!(error = net::call_error(&status), "the stream of the standby configuration has closed");
        }
        backoff.sleep().await;
    }
}

async fn receive(shared: &ProxyShared, connection: &ServerConnection, node: String) -> Result<(), Status> {
    let mut api =
        WorkloadsClient::new(connection.channel.clone()).max_decoding_message_size(shared.limits.xds_message_bytes_max);
    let digest = shared.awaited_hosts.standby.lock().digest();
    let mut responses = api.standby(StandbyRequest { node, digest }).await?.into_inner();
    while let Some(response) = responses.message().await? {
        apply(shared, response);
    }
    Ok(())
}

fn apply(shared: &ProxyShared, response: StandbyResponse) {
    let mut entries = shared.awaited_hosts.standby.lock();
    entries.apply(response);
    shared.telemetry.proxy_stats.standby_entries.store(entries.count(), Relaxed);
}

/// The resources of an entry for the name `host`. The route table is the last, since it refers to the others.
pub(super) fn resources(host: &str, content: StandbyContent) -> impl Iterator<Item = NamedResource> {
    let clusters =
        content.clusters.into_iter().filter_map(|body| resource(body.into(), |cluster: Cluster| cluster.name));
    let name_of = |assignment: ClusterLoadAssignment| assignment.cluster_name;
    let endpoints = content.endpoints.into_iter().filter_map(move |body| resource(body.into(), name_of));
    // Concatenating two encoded messages merges them.
    let name = RouteConfiguration { name: table_of(host), ..RouteConfiguration::default() };
    let table = resource([name.encode_to_vec(), content.table.into()].concat(), |table: RouteConfiguration| table.name);
    clusters.chain(endpoints).chain(table)
}

fn resource<M: Name + Default>(body: Vec<u8>, name_of: impl Fn(M) -> String) -> Option<NamedResource> {
    let name = name_of(M::decode(&*body).ok()?);
    let any = Any { type_url: M::type_url(), value: body };
    Some(NamedResource { resource_type: ResourceType::find(&any.type_url)?, name, version: String::new(), any })
}
