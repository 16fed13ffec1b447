//! One delta ADS stream, from its first request until it closes.

use std::{collections::HashMap, time::Instant};

use agent::{ServerConnection, node};
use futures_util::{StreamExt, stream};
use prost::{Message, Name};
use proto::{
    envoy::{
        config::{
            cluster::v3::Cluster,
            core::v3::Node,
            listener::v3::Listener,
            route::v3::{RouteConfiguration, VirtualHost},
        },
        service::discovery::v3::{
            DeltaDiscoveryRequest, DeltaDiscoveryResponse,
            aggregated_discovery_service_client::AggregatedDiscoveryServiceClient,
        },
    },
    google::rpc::Status as WireStatus,
};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use types::names::{RESPONSE_PARTS_FEATURE, VIRTUAL_HOSTS_FOLLOW};

use super::{
    Client, NamedResource,
    parts::{REQUEST_BYTES_MAX, ResponseParts, UpdateTooLarge, split_request},
};
use crate::snapshot::{RESOURCE_TYPES, ResourceType, WILDCARD, host_of_table};

/// Requests that wait to be sent. If the control plane does not read this many, the stream is closed.
const REQUESTS_QUEUE: usize = 64;
/// The error code of a NACK. Source: `google.rpc.Code.INVALID_ARGUMENT`.
const INVALID_ARGUMENT: i32 = 3;
/// Longest error message of a NACK, bytes.
const REASON_BYTES_MAX: usize = 4_096;

/// Why a stream closed. The next attempt may succeed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SessionError {
    #[error("the connection to the control plane is lost")]
    Lost,
    #[error("{}", net::call_error(.0))]
    Status(#[from] Status),
    #[error("the control plane closed the stream")]
    Closed,
    #[error("the control plane does not read the proxy's requests")]
    QueueFull,
    #[error(transparent)]
    UpdateTooLarge(#[from] UpdateTooLarge),
}

/// What an open stream reacts to.
enum Event {
    Response(Result<Option<DeltaDiscoveryResponse>, SessionError>),
    /// Downstream requests wait for hosts that are not loaded.
    HostsAwaited,
    /// No cluster waits for DNS any more.
    Resolved,
}

/// Runs one stream. `Ok` after `stop`.
pub(super) async fn run(
    client: &mut Client,
    connection: &ServerConnection,
    stop: &CancellationToken,
) -> Result<(), SessionError> {
    let mut api = AggregatedDiscoveryServiceClient::new(connection.channel.clone())
        .max_decoding_message_size(client.shared.limits.xds_message_bytes_max);
    let mut node = node(&client.config, client.config.advertise_address(connection.address));
    node.client_features.push(RESPONSE_PARTS_FEATURE.to_owned());
    let (requests, mut queue) = mpsc::channel(REQUESTS_QUEUE);
    let mut session = Session::new(requests, node);
    session.open(client)?;
    let outgoing =
        stream::poll_fn(move |cx| queue.poll_recv(cx)).flat_map(|request| stream::iter(split_request(request)));
    let opened = unless_lost(connection, api.delta_aggregated_resources(outgoing));
    let Some(opened) = client.apply_while(opened, stop).await else { return Ok(()) };
    let mut responses = opened?.into_inner();
    client.shared.telemetry.proxy_stats.xds_connected.set(true);
    tracing::info!("xDS stream open");
    let shared = client.shared.clone();
    let mut awaits_dns = client.awaits_dns.subscribe();
    let mut parts = ResponseParts::default();
    loop {
        let next = async {
            tokio::select! {
                response = unless_lost(connection, responses.message()) => Event::Response(response),
                () = shared.awaited_hosts.added.notified(), if !session.awaits_hosts => Event::HostsAwaited,
                _ = awaits_dns.wait_for(|awaits| !awaits), if session.delayed_ack.is_some() => Event::Resolved,
            }
        };
        match client.apply_while(next, stop).await {
            Some(Event::Response(response)) => {
                if let Some(whole) = parts.add(response?.ok_or(SessionError::Closed)?, &shared.limits)? {
                    session.acknowledge(client, whole)?;
                }
            }
            Some(Event::Resolved) => session.send_delayed_ack()?,
            Some(Event::HostsAwaited) => session.subscribe_to_hosts(client)?,
            None => return Ok(()),
        }
    }
}

async fn unless_lost<T>(
    connection: &ServerConnection,
    work: impl Future<Output = Result<T, Status>>,
) -> Result<T, SessionError> {
    tokio::select! {
        done = work => Ok(done?),
        () = connection.lost.cancelled() => Err(SessionError::Lost),
    }
}

struct Session {
    requests: mpsc::Sender<DeltaDiscoveryRequest>,
    /// The xDS node, which is sent only in the stream's first request.
    node: Option<Node>,
    /// Whether an on-demand xDS request is pending. Further hosts wait for the response, and then share one request.
    awaits_hosts: bool,
    /// The ACK of the last routes or listeners, while a cluster waits for DNS. Only one ACK is delayed, because the
    /// control plane stops sending updates to a proxy that owes several.
    delayed_ack: Option<DeltaDiscoveryRequest>,
    /// By type URL, the resources from before this stream that were too many to list in a request. The control plane
    /// sends all current resources of such a type again, but cannot know which others to remove.
    unlisted: HashMap<String, HashMap<String, String>>,
}

impl Session {
    fn new(requests: mpsc::Sender<DeltaDiscoveryRequest>, node: Node) -> Self {
        Self { requests, node: Some(node), awaits_hosts: false, delayed_ack: None, unlisted: HashMap::new() }
    }

    /// Sends the first requests, which say what the proxy has already.
    fn open(&mut self, client: &mut Client) -> Result<(), SessionError> {
        // The control plane has to know the on-demand subscriptions first, or it would remove their clusters. New hosts
        // come last, or their routes would arrive before their clusters: the downstream requests that wait for them
        // subscribe again.
        client.builder.unsubscribe_unresolved_hosts();
        client.shared.awaited_hosts.snapshot_replaced.notify_waiters();
        // The control plane responds to the first request for clusters, listeners and routes even if nothing has
        // changed.
        client.builder.awaited_types.clear();
        for ResourceType { type_url, names, .. } in &RESOURCE_TYPES {
            let is_awaited = names.is_none_or(|names| {
                let subscription = names(&mut client.builder);
                subscription.restart();
                has_routes(type_url) && !subscription.names.is_empty()
            });
            client.builder.awaited_types.extend(is_awaited.then_some(*type_url));
        }
        if let Some(routes) = ResourceType::find(&RouteConfiguration::type_url())
            && client.builder.hosts.count() > 0
        {
            self.subscribe_to(routes, client)?;
        }
        for resource_type in RESOURCE_TYPES.iter().filter(|known| known.names.is_none()) {
            self.send(DeltaDiscoveryRequest {
                type_url: resource_type.type_url.to_owned(),
                initial_resource_versions: client.resources.versions(resource_type),
                ..DeltaDiscoveryRequest::default()
            })?;
            RESOURCE_TYPES.iter().try_for_each(|resource_type| self.subscribe_to(resource_type, client))?;
        }
        Ok(())
    }

    /// On-demand xDS: subscribes to the hosts that downstream requests wait for.
    fn subscribe_to_hosts(&mut self, client: &mut Client) -> Result<(), SessionError> {
        for host in client.shared.awaited_hosts.take() {
            self.awaits_hosts |= client.builder.hosts.add(&host);
        }
        if self.awaits_hosts {
            client.shared.awaited_hosts.expect_response();
        }
        self.subscribe(client)
    }

    fn send(&mut self, mut request: DeltaDiscoveryRequest) -> Result<(), SessionError> {
        request.node = self.node.take();
        // Only the first request of a type may list versions, so several requests cannot share them.
        if request.encoded_len() > REQUEST_BYTES_MAX {
            let versions = std::mem::take(&mut request.initial_resource_versions);
            // The control plane itself reports a missing resource that the proxy subscribes to by name.
            if request.resource_names_subscribe.iter().all(|name| name == WILDCARD) {
                self.unlisted.insert(request.type_url.clone(), versions);
            }
        }
        self.requests.try_send(request).map_err(|_| SessionError::QueueFull)
    }

    /// Applies a response, and acknowledges or rejects it.
    fn acknowledge(&mut self, client: &mut Client, response: DeltaDiscoveryResponse) -> Result<(), SessionError> {
        let type_url = response.type_url.clone();
        let nonce = response.nonce.clone();
        let names_clusters = has_routes(&type_url) || type_url == Listener::type_url();
        if names_clusters {
            self.send_delayed_ack()?;
        }
        if type_url == RouteConfiguration::type_url() {
            self.awaits_hosts = false;
            client.shared.awaited_hosts.got_response();
        }
        self.remove_unlisted(client, &response);
        if type_url == Listener::type_url() {
            client
                .builder
                .begin_listeners(response.system_version_info.ends_with(VIRTUAL_HOSTS_FOLLOW), Instant::now());
        }
        client.builder.awaited_types.remove(type_url.as_str());
        let mut rejected = match ResourceType::find(&type_url) {
            Some(resource_type) => accept(client, resource_type, response),
            None => vec![format!("the proxy did not subscribe to type {type_url:?}")],
        };
        client.apply();
        if type_url == VirtualHost::type_url() {
            let stats = &client.shared.telemetry.proxy_stats;
            rejected.extend(client.builder.rejected_virtual_hosts().inspect(|_| stats.xds_rejected.add()));
        }
        self.subscribe(client)?;
        let error_detail = (!rejected.is_empty()).then(|| {
            let mut message = rejected.join("; ");
            message.truncate(message.floor_char_boundary(REASON_BYTES_MAX));
            tracing::warn!(type_url, error = message, "xDS resources rejected (NACK)");
            WireStatus { code: INVALID_ARGUMENT, message, ..WireStatus::default() }
        });
        let ack = DeltaDiscoveryRequest { type_url, response_nonce: nonce, error_detail, ..Default::default() };
        if names_clusters && rejected.is_empty() && *client.awaits_dns.borrow() {
            self.delayed_ack = Some(ack);
            return Ok(());
        }
        self.send(ack)
    }

    /// Removes the unlisted resources that no longer exist. The first response with listeners or virtual hosts has all
    /// current ones. Clusters take several responses, which all precede the listeners.
    fn remove_unlisted(&mut self, client: &mut Client, response: &DeltaDiscoveryResponse) {
        if let Some(unlisted) = self.unlisted.get_mut(&response.type_url) {
            for resource in &response.resources {
                unlisted.remove(&resource.name);
            }
        }
        let complete = match &response.type_url {
            url if *url == Listener::type_url() => vec![Listener::type_url(), Cluster::type_url()],
            url if *url == VirtualHost::type_url() => vec![VirtualHost::type_url()],
            _ => return,
        };
        for resource_type in complete.iter().filter_map(|url| ResourceType::find(url)) {
            for name in self.unlisted.remove(resource_type.type_url).unwrap_or_default().keys() {
                client.remove(resource_type, name);
            }
        }
    }

    fn send_delayed_ack(&mut self) -> Result<(), SessionError> {
        self.delayed_ack.take().map_or(Ok(()), |ack| self.send(ack))
    }

    /// Subscribes to the names that accepted resources refer to. Unsubscribes from all others, and drops their
    /// resources.
    fn subscribe(&mut self, client: &mut Client) -> Result<(), SessionError> {
        client.builder.hosts.evict(client.shared.limits.loaded_hosts_max, &client.shared.snapshot.load());
        RESOURCE_TYPES.iter().try_for_each(|resource_type| self.subscribe_to(resource_type, client))
    }

    fn subscribe_to(&mut self, resource_type: &ResourceType, client: &mut Client) -> Result<(), SessionError> {
        let Some(subscription) = resource_type.names.map(|names| names(&mut client.builder)) else { return Ok(()) };
        let is_first = subscription.is_unsent();
        let [add, drop] = subscription.take_changes();
        if add.is_empty() && drop.is_empty() {
            return Ok(());
        }
        let mut versions = if is_first { client.resources.versions(resource_type) } else { HashMap::new() };
        versions.retain(|name, _| {
            subscription.names.contains_key(WILDCARD) || subscription.names.contains_key(name.as_str())
        });
        for name in &drop {
            client.remove(resource_type, name);
        }
        client.resources.commit();
        self.send(DeltaDiscoveryRequest {
            type_url: resource_type.type_url.to_owned(),
            resource_names_subscribe: add,
            resource_names_unsubscribe: drop,
            initial_resource_versions: versions,
            ..DeltaDiscoveryRequest::default()
        })
    }
}

fn has_routes(type_url: &str) -> bool {
    type_url == RouteConfiguration::type_url() || type_url == VirtualHost::type_url()
}

/// Accepts the resources of a response one by one. Returns the rejected ones with the reason.
fn accept(client: &mut Client, resource_type: &'static ResourceType, response: DeltaDiscoveryResponse) -> Vec<String> {
    let mut rejected = Vec::new();
    let proxy_stats = &client.shared.telemetry.clone().proxy_stats;
    for wire in response.resources {
        // A resource without content is a heartbeat.
        let Some(any) = wire.resource else { continue };
        // The route table of an evicted host may have been in flight.
        if host_of_table(&wire.name).is_some_and(|host| !client.builder.hosts.contains(host)) {
            continue;
        }
        let name = wire.name.clone();
        match client.accept(NamedResource { resource_type, name: wire.name, version: wire.version, any }) {
            Ok(()) => proxy_stats.xds_accepted.add(),
            Err(error) => {
                proxy_stats.xds_rejected.add();
                rejected.push(format!("{name}: {error}"));
            }
        }
    }
    for name in response.removed_resources {
        client.remove(resource_type, &name);
    }
    rejected
}

#[cfg(test)]
mod tests;
