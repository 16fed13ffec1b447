//! JWT-SVIDs for Workload API clients, and the JWT bundle that verifies them.
//!
//! Owns: the JWT bundle of the trust domain, in memory.
//! In:   the control plane, which signs each token and has the keys.
//!
//! - The JWT bundle is fetched again when the X.509 bundle changes, since both are rotated together, and every few
//!   minutes.

use std::{
    sync::atomic::Ordering::Relaxed,
    sync::{Arc, OnceLock},
    time::Duration,
};

use jsonwebtoken::{
    Algorithm, DecodingKey, Validation, decode, decode_header,
    jwk::{Jwk, JwkSet, PublicKeyUse},
};
use proto::ca::{CreateJwtSvidRequest, GetBundleRequest, jwt_svids_client::JwtSvidsClient};
use serde_json::Value;
use tls::Credentials;
use tokio::{sync::watch, time::sleep};
use tonic::{Status, transport::Channel};
use types::{SpiffeId, TrustDomain};

use super::caller::Caller;
use crate::{counters::IssuanceCounters, identity::request_jwt_svid, servers::ServerConnections};

/// How often the JWT bundle is fetched.
const REFRESH: Duration = Duration::from_mins(5);
/// Backoff after a failed fetch.
const RETRY: Duration = Duration::from_secs(1);
/// The allowed clock skew, in seconds.
const LEEWAY: u64 = 30;

/// The JWT-SVIDs of the trust domain.
pub(super) struct JwtSvids {
    connections: OnceLock<ServerConnections>,
    keys: watch::Sender<Option<JwkSet>>,
    /// The number of issued tokens.
    issued: Arc<IssuanceCounters>,
}

impl JwtSvids {
    pub(super) fn new(issued: Arc<IssuanceCounters>) -> Self {
        Self { connections: OnceLock::new(), keys: watch::Sender::new(None), issued }
    }

    /// The JWT bundle, once it is known.
    pub(super) fn keys(&self) -> watch::Receiver<Option<JwkSet>> {
        self.keys.subscribe()
    }

    /// Keeps the JWT bundle up to date forever.
    pub(super) async fn subscribe(&self, connections: ServerConnections, credentials: &Credentials) {
        let mut rotations = credentials.rotations();
        let connections = self.connections.get_or_init(|| connections);
        loop {
            let read = self.read(connections.clone().next().await.channel).await;
            let delay = match read {
                Ok(keys) => {
                    self.keys.send_if_modified(|known| known.replace(keys.clone()) != Some(keys));
                    REFRESH
                }
                Err(error) => {
                    tracing::debug!(error = net::call_error(&error), "cannot fetch the JWT bundle");
                    RETRY
                }
            };
            tokio::select! {
                () = sleep(delay) => {}
                () = rotations.changed() => {}
            }
        }
    }

    async fn read(&self, channel: Channel) -> Result<JwkSet, Status> {
        let bundle = JwtSvidsClient::new(channel).get_bundle(GetBundleRequest {}).await?.into_inner().bundle;
        let mut keys: JwkSet = serde_json::from_str(&bundle).map_err(|error| Status::internal(error.to_string()))?;
        keys.keys.retain(|key| key.common.public_key_use == Some(PublicKeyUse::Other("jwt-svid".to_owned())));
        Ok(keys)
    }

    /// Requests a token for a workload.
    pub(super) async fn issue(
        &self,
        identity: &SpiffeId,
        audience: Vec<String>,
        caller: &Caller,
    ) -> Result<String, Status> {
        let connections = self.connections.get().cloned();
        let connections = connections.ok_or_else(|| Status::unavailable("the proxy waits for the control plane"))?;
        let spiffe_id = identity.to_string();
        let selectors = caller.selectors.to_vec();
        let request = CreateJwtSvidRequest { spiffe_id, audience, selectors };
        let token = request_jwt_svid(connections, request).await?;
        self.issued.jwt_svids.fetch_add(1, Relaxed);
        Ok(token)
    }

    /// The identity and the claims in a token for this audience.
    ///
    /// # Errors
    /// `InvalidArgument` with what is wrong with the token.
    pub(super) fn verify(
        &self,
        token: &str,
        audience: &str,
        domain: &TrustDomain,
    ) -> Result<(SpiffeId, Value), Status> {
        let keys = self.keys.borrow();
        let keys = keys.as_ref().ok_or_else(|| Status::unavailable("the JWT bundle is not available yet"))?;
        let invalid = |reason: &str| Status::invalid_argument(format!("the JWT-SVID is not valid: {reason}"));
        let id = decode_header(token).map_err(|error| invalid(&error.to_string()))?.kid;
        let key = id.and_then(|id| keys.find(&id)).ok_or_else(|| invalid("no key of the trust domain signed it"))?;
        let claims = decode_by(key, token, audience).map_err(|error| invalid(&error.to_string()))?;
        let identity = claims["sub"].as_str().and_then(|id| SpiffeId::parse(id).ok());
        let identity = identity.filter(|id| id.trust_domain() == domain);
        Ok((identity.ok_or_else(|| invalid("sub is not an identity of the trust domain"))?, claims))
    }
}

fn decode_by(key: &Jwk, token: &str, audience: &str) -> jsonwebtoken::errors::Result<Value> {
    let mut validation = Validation::new(Algorithm::ES256);
    validation.set_audience(&[audience]);
    validation.set_required_spec_claims(&["exp", "aud", "sub"]);
    (validation.leeway, validation.validate_nbf) = (LEEWAY, true);
    Ok(decode::<Value>(token, &DecodingKey::from_jwk(key)?, &validation)?.claims)
}
