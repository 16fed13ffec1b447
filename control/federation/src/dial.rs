//! Connections to the servers of other clusters.

use std::time::Duration;

use control::federation::Peer;
use futures_util::future::select_ok;
use rand::seq::SliceRandom;
use tls::{AuthorityHash, Connector, Expect};
use tokio::time::{sleep, timeout};
use tonic::{
    Response, Status,
    transport::{Channel, Endpoint},
};
use types::{Namespace, ServiceAccount};

use crate::{Config, excerpt};

/// The next server is tried after this time, while the earlier attempts go on.
const STAGGER: Duration = Duration::from_millis(100);
/// The time in which a peer has to answer a call.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The time that a peer gets while a command waits. It is shorter than the command's own timeout, so that it learns the reason.
pub(crate) const COMMAND_TIMEOUT: Duration = Duration::from_secs(3);

/// The account of the servers, in every cluster.
pub(crate) fn server_account(config: &Config) -> (Namespace, ServiceAccount) {
    let id = types::SpiffeId::server(config.credentials.trust_domain());
    let (namespace, account) = id.account().expect("servers have a service account");
    (namespace.clone(), account.clone())
}

/// Connects to any server of `peer`, by mutual TLS. `learned`: the servers that the peer has named.
pub(crate) async fn peer(config: &Config, peer: &Peer, learned: Vec<String>) -> Result<Channel, String> {
    let server = Expect::OneOf(vec![types::SpiffeId::server(peer.trust_domain().clone())]);
    // `Connector::mesh` would believe a peer that calls our own certificate revoked.
    let connector = Connector::tls(tls::client_config(&config.credentials, server, tls::H2));
    any([peer.addresses().servers, learned].concat(), &connector).await
}

/// Connects to any server of a cluster that is known by its invitation only.
pub(crate) async fn inviting(
    config: &Config,
    servers: Vec<String>,
    authority: AuthorityHash,
) -> Result<Channel, String> {
    let (namespace, account) = server_account(config);
    let connector = Connector::tls(tls::pinned_client_config(authority, namespace, account, tls::H2));
    let silent = format!("{} does not answer: is a firewall in the way?", servers.join(", "));
    timeout(COMMAND_TIMEOUT, any(servers, &connector)).await.map_err(|_| excerpt(&silent))?
}

/// The answer to a call, or the reason for people.
pub(crate) async fn answer<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, String> {
    in_time(call).await.map_err(|status| reason(&status))
}

/// The answer to a call.
pub(crate) async fn in_time<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Status> {
    timeout(CALL_TIMEOUT, call).await.map_err(|_| Status::deadline_exceeded(""))?.map(Response::into_inner)
}

/// Why a call to a peer has failed.
pub(crate) fn reason(status: &Status) -> String {
    excerpt(&tls::call_error(status))
}

async fn any(mut servers: Vec<String>, connector: &Connector) -> Result<Channel, String> {
    if servers.is_empty() {
        return Err("no server is known".to_owned());
    }
    servers.sort();
    servers.dedup();
    // A member without a leader accepts connections, too. It must not be the first each time.
    servers.shuffle(&mut rand::rng());
    let mut attempts = Vec::new();
    for (place, server) in (0..).zip(servers) {
        attempts.push(Box::pin(connect_after(STAGGER * place, server, connector.clone())));
    }
    select_ok(attempts).await.map(|(channel, _others)| channel)
}

async fn connect_after(wait: Duration, server: String, connector: Connector) -> Result<Channel, String> {
    sleep(wait).await;
    // The connector makes the TLS handshake, whatever the scheme says.
    let endpoint =
        Endpoint::from_shared(format!("http://{server}")).map_err(|_| format!("{server:?} is not HOST:PORT"))?;
    endpoint.connect_with_connector(connector).await.map_err(|error| excerpt(&tls::connect_error(&error)))
}
