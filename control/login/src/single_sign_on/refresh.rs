//! Revokes the certificate of a login when the provider has removed the person, or one of the person's groups.
//!
//! - The store has the tokens of each certificate, encrypted, until the certificate expires.
//! - A provider may accept a refresh token only once. So a member first postpones the refresh in a transaction, and
//!   only the member whose transaction succeeds calls the provider.
//! - While the provider is unavailable, logins stay valid.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use client::{Get, KeyValue, Op, Put};
use control::{Login, RevokeTarget, store_status};
use futures_util::{StreamExt, stream};
use oidc::{LoginError, Seal, Tokens, now};
use tls::PeerInfo;
use tonic::Status;
use types::SpiffeId;

use super::{RelyingParty, Settings};
use crate::sessions::if_unchanged;

const PREFIX: &str = "/mesh/login-tokens/";
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// When a failed refresh is repeated. All calls of one refresh time out sooner.
const RETRY_SECONDS: u64 = 60;
const CONCURRENT_REFRESHES: usize = 8;

/// The serial number of a certificate, and the tokens of its login.
type Record = ([u8; 16], Tokens);

/// Stores the tokens of a new certificate, if they can be refreshed.
pub(super) async fn keep(relying_party: &RelyingParty, certificate: &PeerInfo, tokens: Tokens) -> Result<(), Status> {
    if tokens.refresh_token.is_none() {
        return Ok(());
    }
    let (Some(serial), Some(not_after)) = (certificate.serial, certificate.not_after) else {
        return Err(Status::internal("the new certificate has no serial number of the mesh"));
    };
    let ttl = Duration::from_secs(not_after.duration_since(SystemTime::now()).unwrap_or_default().as_secs() + 1);
    relying_party.store_sealed(&format!("{PREFIX}{}", const_hex::encode(serial)), &(serial, tokens), ttl).await
}

/// Refreshes each login when it is due. Every member runs this.
pub(crate) async fn refresh_logins(relying_party: Arc<RelyingParty>) {
    let relying_party = &*relying_party;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Ok(settings) = &Settings::of(&relying_party.config_store) else { continue };
        let Ok(found) = relying_party.store.get(Get::prefix(PREFIX)).await else { continue };
        let refresh_one = |kv: KeyValue| async move {
            if let Err(status) = Box::pin(refresh_if_due(relying_party, settings, &kv)).await {
                tracing::warn!(error = status.message(), "cannot refresh a login, will try again");
            }
        };
        stream::iter(found.kvs).for_each_concurrent(CONCURRENT_REFRESHES, refresh_one).await;
    }
}

async fn refresh_if_due(relying_party: &RelyingParty, settings: &Settings, kv: &KeyValue) -> Result<(), Status> {
    let key = String::from_utf8_lossy(&kv.key).into_owned();
    let record = relying_party.sessions.open::<Record>(&key, &String::from_utf8_lossy(&kv.value));
    let Some((serial, mut tokens)) = record.filter(|(_, tokens)| tokens.is_due(now())) else { return Ok(()) };
    // After a change of the issuer, the new provider must not get the tokens of the old one.
    let is_valid = |login: &Login| !relying_party.ca_log.is_revoked(&serial) && login.is_granted_by(&settings.snapshot);
    let Some(login) = relying_party.ca_log.login(&serial).filter(is_valid) else { return Ok(()) };
    let put = |tokens: &Tokens| Put {
        lease: kv.lease,
        ..Put::new(key.clone(), relying_party.sessions.seal(&key, &(serial, tokens), u64::MAX))
    };
    let store = &relying_party.store;
    tokens.refresh_at = now() + RETRY_SECONDS;
    if !if_unchanged(store, kv, Op::Put(put(&tokens))).await.map_err(|error| store_status(&error))? {
        return Ok(());
    }
    let refreshed = async { relying_party.providers.client("", &settings.client).await?.refresh(&tokens).await };
    let reason = match refreshed.await {
        Ok(new) if settings.person(&new.claims()).is_ok_and(|(_, groups)| login.groups.is_subset(&groups)) => {
            return store.put(put(&new)).await.map(drop).map_err(|error| store_status(&error));
        }
        Ok(_) => "the identity provider has removed the person from a group".to_owned(),
        Err(error @ LoginError::Unavailable(_)) => return Err(Status::unavailable(error.to_string())),
        Err(error) => error.to_string(),
    };
    let server = SpiffeId::server(relying_party.trust_domain.clone());
    relying_party.ca_log.revoke(RevokeTarget::Serial(serial), reason, &server).await.map(drop)
}
