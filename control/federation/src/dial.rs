//! Connections to the servers of other clusters.

use std::{error::Error, iter::successors, time::Duration};

use compiler::Peer;
use net::{Connector, ConnectorError};
use rand::seq::SliceRandom;
use tls::{CaCertHash, ExpectedPeer};
use tokio::time::timeout;
use tonic::{
    Code, Response, Status,
    transport::{Channel, Endpoint},
};
use types::{Namespace, ServiceAccount, SpiffeId, names::PEERING_SNI};

use crate::{
    Config,
    boundary::{address_filter, excerpt},
    error::PeerCallError,
};

/// Timeout of a call to a peer.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout of a call to a peer on behalf of a command. It is shorter than the command's own timeout, so that the
/// command can report the reason.
pub(crate) const COMMAND_TIMEOUT: Duration = Duration::from_secs(3);

/// Connects to any server of `peer`, by mutual TLS.
pub(crate) async fn peer(config: &Config, peer: &Peer) -> Result<Channel, PeerCallError> {
    peer_at(config, peer, peer.peering().learned().map_or(&[], |state| &state.servers)).await
}

/// As [`peer`], with the servers that the peer has `advertised` besides those of its `ClusterPeer`.
pub(crate) async fn peer_at(config: &Config, peer: &Peer, advertised: &[String]) -> Result<Channel, PeerCallError> {
    let server = ExpectedPeer::OneOf(vec![SpiffeId::server(peer.trust_domain().clone())]);
    let declared = &peer.peering().declared.servers;
    let connector = Connector::mesh(&config.credentials, server).filtered(address_filter(declared));
    any([declared, advertised].concat(), &connector).await
}

/// Connects to any server of a cluster that is authenticated only by the CA hash in its peering token.
pub(crate) async fn by_ca_hash(servers: Vec<String>, ca_cert_hash: CaCertHash) -> Result<Channel, PeerCallError> {
    let connector =
        Connector::tls(tls::pinned_client_config(ca_cert_hash, Namespace::system(), ServiceAccount::server(), tls::H2));
    let connector = connector.filtered(address_filter(&servers));
    let unreachable = PeerCallError::Unreachable(excerpt(&servers.join(", ")));
    timeout(COMMAND_TIMEOUT, any(servers, &connector)).await.map_err(|_| unreachable)?
}

/// The response to a call, or why it failed.
pub(crate) async fn response_of<T>(
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, PeerCallError> {
    with_timeout(call).await.map_err(|status| PeerCallError::Status(reason(&status)))
}

pub(crate) async fn with_timeout<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Status> {
    timeout(CALL_TIMEOUT, call).await.map_err(|_| Status::deadline_exceeded(""))?.map(Response::into_inner)
}

/// Why the first call on a connection has failed. Only the status of a broken connection has a source.
pub(crate) fn first_call_error(status: &Status) -> PeerCallError {
    let is_refusal = status.source().is_some() || status.code() == Code::PermissionDenied;
    if is_refusal { PeerCallError::Refused(reason(status)) } else { PeerCallError::Status(reason(status)) }
}

/// Why a call to a peer has failed.
pub(crate) fn reason(status: &Status) -> String {
    excerpt(&net::call_error(status))
}

async fn any(mut servers: Vec<String>, connector: &Connector) -> Result<Channel, PeerCallError> {
    servers.sort();
    servers.dedup();
    // A member without a leader accepts connections, too. It must not always be tried first.
    servers.shuffle(&mut rand::rng());
    let connected = net::happy_eyeballs(servers, |server| connect(server, connector.clone())).await;
    connected.map_err(|mut failures| failures.pop().unwrap_or(PeerCallError::NoServer))
}

async fn connect(server: String, connector: Connector) -> Result<Channel, PeerCallError> {
    // The connector performs the TLS handshake, whatever the scheme says.
    let endpoint = Endpoint::from_shared(format!("http://{server}")).map_err(|_| PeerCallError::Address(server))?;
    endpoint.connect_with_connector(connector.with_server_name(PEERING_SNI)).await.map_err(|error| {
        let text = excerpt(&net::connect_error(&error));
        match successors(error.source(), |&cause| cause.source()).find_map(|cause| cause.downcast_ref()) {
            Some(ConnectorError::Handshake { source, .. }) if tls::handshake_error(source).is_some() => {
                PeerCallError::Untrusted(text)
            }
            Some(_) => PeerCallError::Connect(text),
            None => PeerCallError::Refused(text),
        }
    })
}
