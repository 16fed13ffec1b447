//! Peering tokens, by which two clusters exchange their initial trust bundles.
//!
//! - The joining cluster sends the secret only to a server whose CA the peering token pins.
//! - The store has a hash of the secret, with a lease. The caller that deletes the key has redeemed the peering token.
//! - A name has one token. It is void once a peer with that name has been added or deleted.
//! - `admission` decides on both sides whether the other cluster may have its name and its trust domain.

use std::{sync::Arc, time::Duration};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use client::{Delete, Get, KeyValue, Put};
use compiler::east_west_gateway::NO_GATEWAY_HINT;
use control::{Change, federation::FederationView};
use prost::Message;
use proto::federation::{
    AcceptRequest, Addresses, GeneratePeeringTokenRequest, JoinRequest, JoinResponse, PeerClusterInfo, PeeringToken,
    StoredPeeringToken, UnusedPeeringToken, peering_tokens_client::PeeringTokensClient,
    peering_tokens_server::PeeringTokens,
};
use resources::{
    Author, Id, Kind, Resource, Spec, is_dns_label,
    kinds::cluster_peer::{ClusterPeer, PEERS_NAMESPACE, is_host_port},
};
use tls::CaCertHash;
use tonic::{Code, Request, Response, Status};
use tracing::{info, warn};
use types::{Revision, TrustDomain};

use crate::{
    Config, KEY_PREFIX,
    admission::{self, Candidate},
    boundary::{excerpt, parse_servers},
    dial, digest,
    status::now,
    unavailable,
};

/// Maximum size of a peering handshake message.
pub(crate) const BYTES_MAX: usize = 32 << 10;
const TOKEN_PREFIX: &str = "meshstore-peer-";
const TTL_MAX: Duration = Duration::from_hours(7 * 24);

/// A cluster that may become a peer, as long as the configuration under its name stays as it was.
struct Admitted {
    name: String,
    trust_resets: u32,
    /// The revision of the `ClusterPeer` that it replaces.
    replaces: Option<Revision>,
}

/// Generates a peering token, and revokes the earlier one for its name.
pub(crate) async fn generate(config: &Config, request: GeneratePeeringTokenRequest) -> Result<String, Status> {
    let GeneratePeeringTokenRequest { name, ttl_seconds, own, trust_domain } = request;
    let ttl = Duration::from_secs(ttl_seconds.into());
    if ttl.is_zero() || ttl > TTL_MAX {
        return Err(Status::invalid_argument("the TTL of a peering token must be between a second and 7 days"));
    }
    let view = current_view(config).await?;
    let candidate =
        Candidate { name: &name, has_chosen_name: false, trust_domain: &trust_domain, confirmed: &trust_domain };
    admit(config, &view, candidate, true).await?;
    let info = cluster_info(config, own.clone()).await?;
    let secret: [u8; 32] = rand::random();
    let token = PeeringToken {
        servers: info.addresses.unwrap_or_default().servers,
        trust_domain: info.trust_domain,
        ca_cert_hash: CaCertHash::of(&config.issuer.oldest_ca().map_err(unavailable)?.issuing).to_string(),
        secret: secret.to_vec().into(),
        name: info.name,
    };
    let lease = config.store.lease_grant(ttl, None).await.map_err(unavailable)?.id;
    let stored = StoredPeeringToken { peer_created: peer_created(&view, &name), name: name.clone(), own, trust_domain };
    // The value has the expiry too, because a lease's TTL restarts with each new leader and with a restored backup.
    let value = [&(now() + ttl.as_secs()).to_be_bytes()[..], &stored.encode_to_vec()].concat();
    let record = Put { lease: Some(lease), ..Put::new(key(&secret), value) };
    let revision = config.store.put(record).await.map_err(unavailable)?.revision;
    revoke(config, &name, Some(revision)).await?;
    info!(peer = name, "peering token generated");
    Ok(format!("{TOKEN_PREFIX}{}", BASE64_URL_SAFE_NO_PAD.encode(token.encode_to_vec())))
}

/// The tokens that can still be redeemed, ordered by name. A serializable read, so it works without a leader.
pub(crate) async fn list(config: &Config) -> Result<Vec<UnusedPeeringToken>, Status> {
    let view = config.configuration.clone().current().await;
    let stored = config.store.get(Get { serializable: true, ..all_tokens() }).await.map_err(unavailable)?.kvs;
    let unused = |(expires_at, StoredPeeringToken { name, trust_domain, .. }): (u64, _)| UnusedPeeringToken {
        name,
        trust_domain,
        expires_at: expires_at.cast_signed(),
    };
    let mut tokens: Vec<_> = stored.iter().filter_map(|kv| valid(kv, &view)).map(unused).collect();
    tokens.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(tokens)
}

/// Deletes the tokens for this name, or only those from `before` a revision. Returns their number.
pub(crate) async fn revoke(config: &Config, name: &str, before: Option<Revision>) -> Result<usize, Status> {
    let mut stored = config.store.get(all_tokens()).await.map_err(unavailable)?.kvs;
    stored.retain(|kv| before.is_none_or(|revision| kv.create_revision < revision));
    stored.retain(|kv| decode(kv).is_some_and(|(_, token)| token.name == name));
    for kv in &stored {
        config.store.delete(Delete::key(kv.key.clone())).await.map_err(unavailable)?;
    }
    Ok(stored.len())
}

/// Redeems the peering token of another cluster.
pub(crate) async fn join(config: &Config, request: JoinRequest) -> Result<JoinResponse, Status> {
    let JoinRequest { token, name, own, trust_domain: confirmed } = request;
    let (PeeringToken { servers, trust_domain, secret, name: suggested, .. }, ca_cert_hash) = parse(&token)
        .ok_or_else(|| {
            Status::invalid_argument(
                "this is not the whole token that 'meshstore federation generate-token' has printed",
            )
        })?;
    let has_chosen_name = name.is_empty();
    let name = if has_chosen_name { suggested } else { name };
    let candidate = Candidate { name: &name, has_chosen_name, trust_domain: &trust_domain, confirmed: &confirmed };
    let admitted = admit(config, &current_view(config).await?, candidate, false).await?;
    let request = AcceptRequest { secret, cluster_info: Some(cluster_info(config, own).await?) };
    let failed = |reason: &dyn std::fmt::Display| Status::failed_precondition(format!("cannot join {name}: {reason}"));
    let channel = dial::by_ca_hash(parse_servers(servers), ca_cert_hash).await.map_err(|error| failed(&error))?;
    let mut client = PeeringTokensClient::new(channel).max_decoding_message_size(BYTES_MAX);
    let remote = dial::response_of(client.accept(request)).await.map_err(|error| failed(&error))?;
    if remote.trust_domain != trust_domain {
        return Err(failed(&"it has another trust domain than its peering token states"));
    }
    commit_peer(config, &admitted, &remote, false).await?;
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
        let unknown = || {
            Status::permission_denied("the peering token was used or has expired, or is revoked: generate a new one")
        };
        let found =
            config.store.get(Get::key(key.clone())).await.map_err(unavailable)?.kvs.pop().ok_or_else(unknown)?;
        let view = current_view(config).await?;
        let (_, stored) = valid(&found, &view).ok_or_else(unknown)?;
        // A rejected request does not consume the peering token.
        let (name, trust_domain) = (&stored.name, &remote.trust_domain);
        let candidate = Candidate { name, has_chosen_name: false, trust_domain, confirmed: &stored.trust_domain };
        let admitted =
            admit(config, &view, candidate, true).await.map_err(|refusal| for_other_cluster(refusal, candidate))?;
        commit_peer(config, &admitted, &remote, true).await?;
        let own = cluster_info(config, stored.own).await?;
        if config.store.delete(Delete::key(key)).await.map_err(unavailable)?.deleted == 0 {
            return Err(unknown());
        }
        commit_peer(config, &admitted, &remote, false).await?;
        Ok(Response::new(own))
    }
}

/// Logs a refusal that names this cluster's resources, and returns one that does not.
fn for_other_cluster(refusal: Status, Candidate { name, trust_domain, .. }: Candidate<'_>) -> Status {
    if refusal.code() != Code::AlreadyExists {
        return refusal;
    }
    warn!(reason = refusal.message(), "refused a cluster with a peering token");
    Status::already_exists(format!(
        "its administrator has to confirm this cluster's trust domain, by 'meshstore federation generate-token {name} \
         --trust-domain {trust_domain}'"
    ))
}

fn key(secret: &[u8]) -> String {
    format!("{KEY_PREFIX}tokens/{}", digest(secret))
}

fn all_tokens() -> Get {
    Get::prefix(format!("{KEY_PREFIX}tokens/"))
}

/// A stored peering token, with its expiry in Unix seconds.
fn decode(kv: &KeyValue) -> Option<(u64, StoredPeeringToken)> {
    let (expires_at, token) = kv.value.split_first_chunk()?;
    Some((u64::from_be_bytes(*expires_at), StoredPeeringToken::decode(token).ok()?))
}

/// As [`decode`], if the token can still be redeemed.
fn valid(kv: &KeyValue, view: &FederationView) -> Option<(u64, StoredPeeringToken)> {
    decode(kv)
        .filter(|(expires_at, token)| now() <= *expires_at && token.peer_created == peer_created(view, &token.name))
}

/// The revision that created the peer with this name, or 0. It changes when such a peer is added or deleted, by
/// whatever command or tool.
fn peer_created(view: &FederationView, name: &str) -> i64 {
    view.known_as(name).map_or(0, |stored| stored.created.get())
}

/// The configuration with all that administrators have applied so far, through any member.
async fn current_view(config: &Config) -> Result<FederationView, Status> {
    FederationView::newest(&config.config_store).await.map_err(unavailable)
}

fn parse(token: &str) -> Option<(PeeringToken, CaCertHash)> {
    let bytes = BASE64_URL_SAFE_NO_PAD.decode(token.trim().strip_prefix(TOKEN_PREFIX)?).ok()?;
    let token = PeeringToken::decode(&*bytes).ok().filter(|token| !token.secret.is_empty())?;
    TrustDomain::parse(&token.trust_domain).ok()?;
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

/// Checks that a candidate may become a peer. `has_token` says whether this cluster's token for the candidate's name is
/// the candidate's own.
async fn admit(
    config: &Config,
    view: &FederationView,
    candidate: Candidate<'_>,
    has_token: bool,
) -> Result<Admitted, Status> {
    let Candidate { name, trust_domain, .. } = candidate;
    let invalid = |message: String| Err(Status::invalid_argument(excerpt(&message)));
    if !is_dns_label(name) {
        return invalid(format!("{name:?} cannot be the name of a peer: use a-z, 0-9 and '-'"));
    }
    if let Some(error) = TrustDomain::parse(trust_domain).err().filter(|_| !trust_domain.is_empty()) {
        return invalid(error.to_string());
    }
    if trust_domain == config.credentials.trust_domain().as_str() {
        return invalid(format!("both sides have the trust domain {trust_domain}: was the token generated here?"));
    }
    if name == view.cluster_name() {
        return invalid(format!(
            "{name} is the name of this cluster: choose another for the peer, at a join by --name"
        ));
    }
    // Validation would reject the peer, but only after the other cluster has used up the token.
    if view.is_alias(trust_domain) {
        return invalid(format!("{trust_domain} is in trustDomainAliases: remove it there first"));
    }
    let mut tokens = list(config).await?;
    tokens.retain(|token| !has_token || token.name != name);
    let trust_resets = admission::admit(candidate, view.resources(), &tokens)
        .map_err(|refusal| Status::already_exists(format!("cannot peer with {name}: {refusal}")))?;
    let replaced = view.known_as(name).filter(|stored| stored.id().kind == Kind::ClusterPeer);
    Ok(Admitted { name: name.to_owned(), trust_resets, replaces: replaced.map(|stored| stored.modified) })
}

/// Commits the `ClusterPeer`, which validates what the other cluster has sent.
async fn commit_peer(
    config: &Config,
    Admitted { name, trust_resets, replaces }: &Admitted,
    remote: &PeerClusterInfo,
    dry_run: bool,
) -> Result<(), Status> {
    let PeerClusterInfo { trust_domain, roots, addresses, .. } = remote.clone();
    let Addresses { servers, gateways } = addresses.unwrap_or_default();
    let peer = ClusterPeer { trust_domain, roots, servers, gateways, trust_resets: *trust_resets };
    let peer = Resource::new(Id::new(Kind::ClusterPeer, PEERS_NAMESPACE, name), Spec::ClusterPeer(peer));
    config.commit(Change::put(peer).if_revision(*replaces), Author::Peering(name.clone()), dry_run).await?;
    if !dry_run {
        info!(peer = name, trust_domain = remote.trust_domain, "federated with another cluster");
    }
    Ok(())
}
