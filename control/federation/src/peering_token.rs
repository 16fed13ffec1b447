//! Peering tokens, by which two clusters exchange their initial trust bundles.
//!
//! - The joining cluster sends the secret only to a server whose CA the peering token pins.
//! - The store has a hash of the secret, with a lease. The caller that deletes the key has redeemed the peering token.
//! - A joining cluster names its own trust domain. It is rejected if this cluster's policies already use that name for
//!   other identities.

use std::{sync::Arc, time::Duration};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use client::{Delete, Get, Put};
use compiler::east_west_gateway::NO_GATEWAY_HINT;
use control::{Change, Mode};
use prost::Message;
use proto::federation::{
    AcceptRequest, Addresses, GeneratePeeringTokenRequest, JoinRequest, JoinResponse, PeerClusterInfo, PeeringToken,
    peering_tokens_client::PeeringTokensClient, peering_tokens_server::PeeringTokens,
};
use resources::{
    Author, Id, Kind, Resource, Spec, is_dns_label,
    kinds::cluster_peer::{ClusterPeer, PEERS_NAMESPACE, is_host_port},
};
use tls::CaCertHash;
use tonic::{Request, Response, Status};
use tracing::info;
use types::Revision;

use crate::{Config, KEY_PREFIX, dial, digest, excerpt, status::now, unavailable};

/// Maximum size of a peering handshake message.
pub(crate) const BYTES_MAX: usize = 32 << 10;
const TOKEN_PREFIX: &str = "meshstore-peer-";
const TTL_MAX: Duration = Duration::from_hours(7 * 24);

/// Generates a peering token.
pub(crate) async fn generate(config: &Config, request: GeneratePeeringTokenRequest) -> Result<String, Status> {
    check_name(&request.name)?;
    let ttl = Duration::from_secs(request.ttl_seconds.into());
    if ttl.is_zero() || ttl > TTL_MAX {
        return Err(Status::invalid_argument("the TTL of a peering token must be between a second and 7 days"));
    }
    let own = cluster_info(config, request.own.clone()).await?;
    let secret: [u8; 32] = rand::random();
    let token = PeeringToken {
        servers: own.addresses.unwrap_or_default().servers,
        trust_domain: own.trust_domain,
        ca_cert_hash: CaCertHash::of(&config.issuer.oldest_ca().map_err(unavailable)?.issuing).to_string(),
        secret: secret.to_vec().into(),
        name: own.name,
    };
    let lease = config.store.lease_grant(ttl, None).await.map_err(unavailable)?.id;
    // The value has the expiry too, because a lease's TTL restarts with each new leader and with a restored backup.
    let value = [&(now() + ttl.as_secs()).to_be_bytes()[..], &request.encode_to_vec()].concat();
    let record = Put { lease: Some(lease), ..Put::new(key(&secret), value) };
    config.store.put(record).await.map_err(unavailable)?;
    info!(peer = request.name, "peering token generated");
    Ok(format!("{TOKEN_PREFIX}{}", BASE64_URL_SAFE_NO_PAD.encode(token.encode_to_vec())))
}

/// Redeems the peering token of another cluster.
pub(crate) async fn join(
    config: &Config,
    JoinRequest { token, name, own }: JoinRequest,
) -> Result<JoinResponse, Status> {
    let (PeeringToken { servers, trust_domain, secret, name: suggested, .. }, ca_cert_hash) = parse(&token)
        .ok_or_else(|| {
            Status::invalid_argument(
                "this is not the whole token that 'meshstore federation generate-token' has printed",
            )
        })?;
    let name = if name.is_empty() { suggested } else { name };
    check_name(&name)?;
    check_available(config, &name, &trust_domain).await?;
    let request = AcceptRequest { secret, cluster_info: Some(cluster_info(config, own).await?) };
    let failed = |reason: &dyn std::fmt::Display| Status::failed_precondition(format!("cannot join {name}: {reason}"));
    let channel = dial::by_ca_hash(servers, ca_cert_hash).await.map_err(|error| failed(&error))?;
    let mut client = PeeringTokensClient::new(channel).max_decoding_message_size(BYTES_MAX);
    let remote = dial::response_of(client.accept(request)).await.map_err(|error| failed(&error))?;
    if remote.trust_domain != trust_domain {
        return Err(failed(&"it has another trust domain than its peering token states"));
    }
    add_peer(config, &name, &remote).await?;
    Ok(JoinResponse { name, trust_domain })
}

pub(crate) struct HandshakeService(pub(crate) Arc<Config>);

#[tonic::async_trait]
impl PeeringTokens for HandshakeService {
    async fn accept(&self, request: Request<AcceptRequest>) -> Result<Response<PeerClusterInfo>, Status> {
        let config = &*self.0;
        let request = request.into_inner();
        let key = key(&request.secret);
        let remote = request.cluster_info.unwrap_or_default();
        let unknown = || Status::permission_denied("the peering token was used or has expired: generate a new one");
        let found = config.store.get(Get::key(key.clone())).await.map_err(unavailable)?;
        let stored = found.kvs.first().and_then(|kv| unexpired(&kv.value)).ok_or_else(unknown)?;
        // A rejected request does not consume the peering token.
        check_available(config, &stored.name, &remote.trust_domain).await?;
        commit_peer(config, &stored.name, &remote, Mode::AllOrNothing { dry_run: true, require_references: false })
            .await?;
        let own = cluster_info(config, stored.own).await?;
        if config.store.delete(Delete::key(key)).await.map_err(unavailable)?.deleted == 0 {
            return Err(unknown());
        }
        add_peer(config, &stored.name, &remote).await?;
        Ok(Response::new(own))
    }
}

fn key(secret: &[u8]) -> String {
    format!("{KEY_PREFIX}tokens/{}", digest(secret))
}

/// Decodes a stored peering token: its expiry in Unix seconds, and the administrator's request.
fn unexpired(value: &[u8]) -> Option<GeneratePeeringTokenRequest> {
    let (expires_at, request) = value.split_first_chunk()?;
    GeneratePeeringTokenRequest::decode(request).ok().filter(|_| now() <= u64::from_be_bytes(*expires_at))
}

fn parse(token: &str) -> Option<(PeeringToken, CaCertHash)> {
    let bytes = BASE64_URL_SAFE_NO_PAD.decode(token.trim().strip_prefix(TOKEN_PREFIX)?).ok()?;
    let token = PeeringToken::decode(&*bytes).ok().filter(|token| !token.secret.is_empty())?;
    CaCertHash::parse(&token.ca_cert_hash).map(|ca_cert_hash| (token, ca_cert_hash))
}

/// This cluster's trust domain, roots and addresses, for a new peer. `given`: the addresses that the administrator has
/// specified.
pub(crate) async fn cluster_info(config: &Config, given: Option<Addresses>) -> Result<PeerClusterInfo, Status> {
    let trust_domain = config.credentials.trust_domain().to_string();
    if trust_domain == "cluster.local" {
        return Err(Status::failed_precondition(
            "this cluster's trust domain is cluster.local, which every peer's policies read as the peer's own: only a cluster \
             that was bootstrapped with another --trust-domain can be federated",
        ));
    }
    let mut addresses = given.unwrap_or_default();
    if addresses.servers.is_empty() {
        // A member that has just started does not know the servers yet.
        config.directory.clone().listed().await;
        addresses.servers = config.own_servers().await;
    }
    if addresses.servers.is_empty() {
        return Err(Status::failed_precondition(format!("other clusters cannot reach this one: {NO_GATEWAY_HINT}")));
    }
    if let Some(wrong) = addresses.servers.iter().chain(&addresses.gateways).find(|address| !is_host_port(address)) {
        return Err(Status::invalid_argument(format!("{wrong:?} is not HOST:PORT")));
    }
    let name = config.configuration.clone().current().await.cluster_name();
    Ok(PeerClusterInfo {
        name,
        trust_domain,
        roots: config.own_trust_bundle().await?.roots,
        addresses: Some(addresses),
    })
}

fn check_name(name: &str) -> Result<(), Status> {
    let invalid = || Status::invalid_argument(format!("{name:?} cannot be the name of a peer: use a-z, 0-9 and '-'"));
    is_dns_label(name).then_some(()).ok_or_else(invalid)
}

/// Checks that neither name nor trust domain is taken. An existing peer may join again, with other roots.
async fn check_available(config: &Config, name: &str, trust_domain: &str) -> Result<(), Status> {
    let view = config.configuration.clone().current().await;
    let is_own = trust_domain == config.credentials.trust_domain().as_str();
    let conflict = match view.peer_of(trust_domain) {
        Some(peer) if peer.name() == name => return Ok(()),
        Some(peer) => format!("the trust domain {trust_domain} is that of the peer {} already", peer.name()),
        None if is_own => format!("both sides have the trust domain {trust_domain}: was the token generated here?"),
        // Validation would reject the peer, but only after the other cluster has used up the token.
        None if view.is_alias(trust_domain) => {
            format!("{trust_domain} is in trustDomainAliases: remove it there first")
        }
        None if view.peers().iter().any(|peer| peer.name() == name) => {
            format!("another cluster is called {name} already: remove it, or choose another name")
        }
        None => return Ok(()),
    };
    Err(Status::already_exists(conflict))
}

async fn add_peer(config: &Config, name: &str, remote: &PeerClusterInfo) -> Result<(), Status> {
    if let Some(revision) = commit_peer(config, name, remote, Mode::ALL_OR_NOTHING).await? {
        config.configuration.clone().at_least(revision).await;
    }
    info!(peer = name, trust_domain = remote.trust_domain, "federated with another cluster");
    Ok(())
}

/// Commits the `ClusterPeer`. Returns the revision, if something was stored.
async fn commit_peer(
    config: &Config,
    name: &str,
    remote: &PeerClusterInfo,
    mode: Mode,
) -> Result<Option<Revision>, Status> {
    let Addresses { servers, gateways } = remote.addresses.clone().unwrap_or_default();
    let peer =
        ClusterPeer { trust_domain: remote.trust_domain.clone(), roots: remote.roots.clone(), servers, gateways };
    let change = Change::put(Resource::new(Id::new(Kind::ClusterPeer, PEERS_NAMESPACE, name), Spec::ClusterPeer(peer)));
    let outcome =
        config.config_store.commit(vec![change], Author::Peering(name.to_owned()), mode).await.map_err(unavailable)?;
    match outcome.errors.first() {
        Some(error) => Err(Status::invalid_argument(excerpt(&format!("{}: {}", error.field, error.message)))),
        None => Ok(outcome.revision),
    }
}
