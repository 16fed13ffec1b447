//! The connection that all streams of the proxy share.
//!
//! - The member sends the list of all members on this connection. If that stream closes, the member is down or delivers
//!   no changes, and the proxy fails over to another one.
//! - After a stable connection, another member is tried after a short jitter. Only repeated failures back off, and not
//!   for long: the proxy reconnects soon after an outage of the whole cluster.
//! - Members that are down refuse at once, and overloaded ones time out. So a slow attempt also backs off by up to its
//!   own duration.
//! - Rebalancing: a member with more than its share of proxies redirects some. The proxy disconnects only once it has
//!   connected to the other member.

use std::{
    net::SocketAddr,
    time::{Duration, Instant, SystemTime},
};

use proto::mesh::{ServersRequest, workloads_client::WorkloadsClient};
use tasks::{Backoff, TaskGroup};
use tokio::{sync::watch, time::sleep};
use tokio_util::sync::CancellationToken;
use tonic::{Status, transport::Channel};
use types::pod::UNRECORDED_CERTIFICATE_HEADER;

use super::{Connection, Servers};

/// Initial and maximum backoff between attempts.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));
/// The longest additional backoff after a slow attempt.
const SLOW_BACKOFF_MAX: Duration = Duration::from_secs(5);
/// After a connection of this length, the next attempt does not back off.
const STABLE: Duration = Duration::from_secs(2);
/// The proxies of a member that fails reconnect within this time. It is short, since requests may wait for the control
/// plane.
const JITTER: Duration = Duration::from_millis(250);
/// How often a persistent failure is logged.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// A connection to the control plane.
#[derive(Clone, Debug)]
pub struct ServerConnection {
    /// For gRPC calls to the member.
    pub channel: Channel,
    /// The member's control plane port.
    pub address: SocketAddr,
    /// Cancels all streams of the connection. A stream that fails cancels it, too.
    pub lost: CancellationToken,
    /// When the certificate expires that the proxy presented. The control plane closes the connection then.
    expires: Option<SystemTime>,
}

impl ServerConnection {
    /// Whether the connection closed because its certificate expired. The proxy has a new one by then.
    pub fn has_expired(&self) -> bool {
        self.expires.is_some_and(|expires| expires <= SystemTime::now())
    }
}

/// The connection in use.
#[derive(Clone)]
pub struct ServerConnections(watch::Receiver<Option<ServerConnection>>);

impl ServerConnections {
    /// The current connection. `None` while the proxy is disconnected.
    pub fn current(&self) -> Option<ServerConnection> {
        self.0.borrow().clone().filter(|shared| !shared.lost.is_cancelled())
    }

    /// Waits for a connection.
    pub async fn next(&mut self) -> ServerConnection {
        let usable =
            |shared: &Option<ServerConnection>| shared.as_ref().is_some_and(|shared| !shared.lost.is_cancelled());
        let shared = self.0.wait_for(usable).await.ok().and_then(|shared| shared.clone());
        match shared {
            Some(shared) => shared,
            // The proxy is stopping.
            None => std::future::pending().await,
        }
    }
}

/// Keeps a connection to the control plane until `tasks` stop.
pub fn keep_connected(servers: Servers, tasks: &TaskGroup) -> ServerConnections {
    let (publish, receiver) = watch::channel(None);
    tasks.spawn("control-plane-connection", async move { reconnect(&servers, &publish).await });
    ServerConnections(receiver)
}

async fn reconnect(servers: &Servers, publish: &watch::Sender<Option<ServerConnection>>) {
    let mut backoff = BACKOFF;
    let mut reported = None::<Instant>;
    loop {
        // The control plane would reject an expired certificate, so the proxy waits for the renewal, which reports its
        // own errors.
        while servers.0.credentials.svid().is_some_and(|svid| svid.validity().not_after <= SystemTime::now()) {
            backoff.sleep().await;
        }
        let started = Instant::now();
        let connected = servers.connect().await;
        *servers.0.last_error.lock() = connected.as_ref().err().map(ToString::to_string);
        match connected {
            Ok(mut connection) => {
                reported = None;
                while let Some(next) = use_connection(servers, publish, connection).await {
                    connection = next;
                }
            }
            Err(error) => {
                if reported.is_none_or(|time| time.elapsed() > REPORT_INTERVAL) {
                    tracing::warn!(%error, "serving the last configuration, trying again");
                    reported = Some(Instant::now());
                }
                sleep(started.elapsed().min(SLOW_BACKOFF_MAX).mul_f64(rand::random())).await;
            }
        }
        if reported.is_none() && started.elapsed() > STABLE {
            backoff.reset();
            sleep(JITTER.mul_f64(rand::random())).await;
        } else {
            backoff.sleep().await;
        }
    }
}

/// Offers the connection to the proxy's streams until it is lost. After a redirect, returns the connection that
/// replaces it.
async fn use_connection(
    servers: &Servers,
    publish: &watch::Sender<Option<ServerConnection>>,
    connection: Connection,
) -> Option<Connection> {
    let channel = connection.channel.clone();
    let address = connection.address;
    let expires = connection.expires;
    let shared = ServerConnection { channel, address, lost: CancellationToken::new(), expires };
    let lost = shared.lost.clone();
    tracing::info!(server = %connection.server, "connected to the control plane");
    publish.send_replace(Some(shared.clone()));
    let redirected = lost.run_until_cancelled(until_redirected(servers, &connection)).await;
    lost.cancel();
    publish.send_replace(None);
    let reason = match redirected {
        Some(Ok(next)) => {
            tracing::info!(server = %next.server, "moving to a member with less load");
            return Some(next);
        }
        Some(Err(status)) => status,
        None => Status::unavailable("a stream closed"),
    };
    if shared.has_expired() {
        tracing::info!("reconnecting to the control plane with the new certificate");
        return None;
    }
    tracing::warn!(server = %connection.server, reason = net::call_error(&reason), "lost the control plane, failing over to another member");
    servers.mark_failed(connection.server);
    None
}

/// Watches the members until the connected one redirects the proxy to another that it can reach.
async fn until_redirected(servers: &Servers, connection: &Connection) -> Result<Connection, Status> {
    loop {
        let status = watch_members(servers, connection).await;
        let location = status.metadata().get("location").and_then(|value| value.to_str().ok()?.parse().ok());
        let Some(server) = location else { return Err(status) };
        // Only a redirect to a known server is followed. That excludes the loopback address of a member on another
        // host.
        if servers.all().contains(&server) {
            match servers.try_server(server).await {
                Ok(next) => return Ok(next),
                Err(error) => tracing::info!(%error, "cannot reach the member with less load, staying connected"),
            }
        }
    }
}

/// Watches the addresses of all members until the member closes the stream.
async fn watch_members(servers: &Servers, connection: &Connection) -> Status {
    let opened = WorkloadsClient::new(connection.channel.clone()).servers(ServersRequest {}).await;
    if opened.as_ref().is_ok_and(|response| response.metadata().contains_key(UNRECORDED_CERTIFICATE_HEADER)) {
        servers.0.certificate_unrecorded.notify_waiters();
    }
    let mut responses = match opened {
        Ok(response) => response.into_inner(),
        Err(status) => return status,
    };
    loop {
        match responses.message().await {
            Ok(Some(response)) => servers.update_members(connection.address, &response.servers).await,
            Ok(None) => return Status::unavailable("the control plane closed the stream"),
            Err(status) => return status,
        }
    }
}
