//! The sessions of the dashboard.
//!
//! - A session belongs to the certificate of the user that started it. It has that user's role, and is valid until
//!   the certificate is revoked or expires, or its CA is removed.
//! - A restore ends the sessions of browsers, since it may have lost their sign-outs. A script's token lasts as long as
//!   its certificate.
//! - Its token is the session itself, encrypted with the key that all members share. So it works on every member, also
//!   after a restart, and signing in needs no quorum.
//! - A sign-in link has a random token instead, which the member that issued it exchanges for a session once.
//! - A session alone is read-only: a browser sends its cookie to every port of the host, and a script's token is stored
//!   in files. A change also needs the session's CSRF token, which only the response to a link has.
//! - The store has one key for each user who has signed out. Its size is bounded: beyond that, the oldest sessions are
//!   invalidated, too.

use std::{
    collections::HashMap,
    time::{Duration, Instant, SystemTime},
};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use client::{Client, ClientError, Compare, Get, KeyValue, Op, Txn};
use control::{Caller, Cipher, SharedCertificateLog};
use oidc::SignOuts;
use parking_lot::Mutex;
use proto::mesh::SignInRequest;
use serde::{Deserialize, Serialize};
use tls::{Credentials, PeerInfo, RootId};
use tokio::time::timeout;
use tonic::Status;
use types::{RateLimiter, SpiffeId};

use crate::Config;

/// How long the token of a link is valid.
const LINK_TTL: Duration = Duration::from_mins(10);
/// How long a session lasts by default.
pub const SESSION_TTL: Duration = Duration::from_hours(12);
/// Domain separation: no other ciphertext decrypts as a session.
const PURPOSE: &str = "dashboard session";
const CSRF_PURPOSE: &str = "dashboard CSRF token";
/// The key prefix of the sessions that were ended before their expiry.
pub const SIGN_OUTS_PREFIX: &str = "/mesh/sign-outs/";
/// How often a user can sign out through one member. Each time is a write to the store.
const SIGN_OUTS_PER_MINUTE: u64 = 10;
const SIGN_OUT_TIMEOUT: Duration = Duration::from_secs(5);

/// What a session's token contains.
#[derive(Serialize, Deserialize)]
struct Claims {
    user: String,
    serial: [u8; 16],
    /// The [`RootId`] of the certificate. A token without one is invalid.
    root: [u8; 16],
    /// The ID of the Raft cluster, for the session of a browser.
    cluster_id: Option<String>,
    /// Nanoseconds of Unix time. It identifies the session among those of its user.
    issued: u64,
    /// Seconds of Unix time.
    expires: u64,
}

impl Claims {
    fn sign_outs_key(&self) -> String {
        format!("{SIGN_OUTS_PREFIX}{}", self.user.trim_start_matches("spiffe://"))
    }
}

/// Why a sign-out failed.
#[derive(Debug, thiserror::Error)]
pub enum SignOutError {
    /// The user has exceeded its share of writes to the store.
    #[error("this user has signed out too often: try again in a minute")]
    RateLimited,
    /// The store has rejected the write.
    #[error("cannot store the sign-out: {0}")]
    Store(#[from] ClientError),
    /// The store has not responded in time.
    #[error("cannot store the sign-out: the cluster may have no leader")]
    Timeout,
}

/// Starts and verifies sessions.
pub struct Sessions {
    cipher: Cipher,
    /// For revocation checks.
    credentials: Credentials,
    ca_log: SharedCertificateLog,
    cluster_id: String,
    /// The session of each link.
    links: Mutex<Links>,
    store: Client,
    /// Limits the sign-outs of each user.
    sign_out_rate: Mutex<RateLimiter<String>>,
}

impl Sessions {
    pub(crate) fn new(config: &Config) -> Self {
        let max = config.limits.sessions_max;
        Self {
            cipher: config.cipher.clone(),
            credentials: config.credentials.clone(),
            ca_log: config.ca_log.clone(),
            cluster_id: config.cluster_id.clone(),
            links: Mutex::new(Links { max, entries: HashMap::new() }),
            store: config.store.clone(),
            sign_out_rate: Mutex::new(RateLimiter::new(SIGN_OUTS_PER_MINUTE, Duration::from_mins(1), max)),
        }
    }

    /// Serves `Observe.SignIn`. Returns the token of a link for a browser, or that of a session for a script.
    pub fn sign_in(&self, peer: &PeerInfo, request: SignInRequest) -> Result<String, Status> {
        let SignInRequest { session: is_for_script, ttl_seconds } = request;
        let ttl = if ttl_seconds == 0 { SESSION_TTL } else { Duration::from_secs(ttl_seconds) };
        let session = self.begin(peer, ttl, is_for_script)?;
        Ok(if is_for_script { session } else { self.link(session) })
    }

    /// Starts a session for the user with this certificate. Returns its token.
    pub(crate) fn begin(&self, peer: &PeerInfo, ttl: Duration, is_for_script: bool) -> Result<String, Status> {
        let (Some(user), Some(serial), Some(not_after)) = (&peer.spiffe_id, peer.serial, peer.not_after) else {
            return Err(Status::unauthenticated("a session requires a client certificate of the mesh"));
        };
        let lifetime = ttl.min(not_after.duration_since(SystemTime::now()).unwrap_or_default());
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let issued = oidc::now_nanos();
        let claims = Claims {
            user: user.to_string(),
            serial,
            root: peer.root.0,
            cluster_id: (!is_for_script).then(|| self.cluster_id.clone()),
            issued,
            expires: (now + lifetime).as_secs(),
        };
        let claims = serde_json::to_vec(&claims).expect("numbers and strings are written as JSON");
        let token = self.cipher.encrypt(PURPOSE, &claims).map_err(|error| Status::internal(error.to_string()))?;
        Ok(BASE64_URL_SAFE_NO_PAD.encode(token))
    }

    /// A token that [`redeem`](Self::redeem) exchanges for this session.
    fn link(&self, session: String) -> String {
        let token = BASE64_URL_SAFE_NO_PAD.encode(rand::random::<[u8; 32]>());
        self.links.lock().insert(token.clone(), session, oidc::now() + LINK_TTL.as_secs());
        token
    }

    /// The session of a link, once.
    pub async fn redeem(&self, link: &str) -> Option<String> {
        let (session, expires) = self.links.lock().entries.remove(link)?;
        (oidc::now() < expires && self.user(&session).await.is_some()).then_some(session)
    }

    /// The user of a session; `None` if there is no such session, or it has expired, or was revoked or signed out, or
    /// if this member cannot read its own store.
    pub async fn user(&self, session: &str) -> Option<Caller> {
        let claims = self.claims(session)?;
        let user = Caller::authenticate(SpiffeId::parse(&claims.user).ok()?, &claims.serial, &*self.ca_log).ok()?;
        let is_invalid = claims.expires <= oidc::now()
            || claims.cluster_id.as_ref().is_some_and(|id| *id != self.cluster_id)
            || self
                .credentials
                .watch_revocation_of(user.trust_domain(), claims.serial, RootId(claims.root))
                .is_revoked()
            || sign_outs(&self.store, &claims.sign_outs_key(), true).await.ok()?.0.contains(claims.issued);
        (!is_invalid).then_some(user)
    }

    /// The token with which a session may make the changes that the role of its user allows.
    pub fn csrf_token(&self, session: &str) -> Option<String> {
        Some(BASE64_URL_SAFE_NO_PAD.encode(self.cipher.encrypt(CSRF_PURPOSE, session.as_bytes()).ok()?))
    }

    /// Whether `token` is the CSRF token of this session.
    pub fn may_write(&self, session: &str, token: &[u8]) -> bool {
        let encrypted = BASE64_URL_SAFE_NO_PAD.decode(token).unwrap_or_default();
        self.cipher.decrypt(CSRF_PURPOSE, &encrypted).is_ok_and(|of| of == session.as_bytes())
    }

    /// Invalidates a session on all members.
    pub async fn end(&self, session: &str) -> Result<(), SignOutError> {
        let Some(claims) = self.claims(session) else { return Ok(()) };
        self.sign_out_rate.lock().take(&claims.user, 1, Instant::now()).map_err(|_| SignOutError::RateLimited)?;
        let ended = SignOuts::of(claims.issued, claims.expires);
        let stored = timeout(SIGN_OUT_TIMEOUT, add_sign_outs(&self.store, &claims.sign_outs_key(), &ended)).await;
        Ok(stored.map_err(|_| SignOutError::Timeout)??)
    }

    fn claims(&self, session: &str) -> Option<Claims> {
        let encrypted = BASE64_URL_SAFE_NO_PAD.decode(session).ok()?;
        serde_json::from_slice(&self.cipher.decrypt(PURPOSE, &encrypted).ok()?).ok()
    }
}

/// The sign-outs under a key, and the revision of their last change, or 0. A `serializable` read needs no quorum.
async fn sign_outs(store: &Client, key: &str, serializable: bool) -> Result<(SignOuts, i64), ClientError> {
    let found = store.get(Get { serializable, ..Get::key(key.to_owned()) }).await?;
    Ok(found.kvs.first().map_or_default(|kv| (SignOuts::decode(&kv.value), kv.mod_revision.get())))
}

/// Adds sessions to the sign-outs under a key.
pub(crate) async fn add_sign_outs(store: &Client, key: &str, ended: &SignOuts) -> Result<(), ClientError> {
    loop {
        let (mut all, revision) = sign_outs(store, key, false).await?;
        all.merge(ended, oidc::now());
        let unchanged = Compare::mod_revision(key.to_owned()).equal(revision);
        if store.txn(Txn::new().when(unchanged).then(Op::put(key.to_owned(), all.encode()))).await?.succeeded {
            return Ok(());
        }
    }
}

/// Performs an operation unless a key has changed since it was read. Returns whether it was performed.
pub(crate) async fn if_unchanged(store: &Client, read: &KeyValue, op: Op) -> Result<bool, ClientError> {
    let unchanged = Compare::mod_revision(read.key.clone()).equal(read.mod_revision.get());
    Ok(store.txn(Txn::new().when(unchanged).then(op)).await?.succeeded)
}

/// Any member can finish a login that another one has started.
impl oidc::Seal for Sessions {
    fn encrypt(&self, purpose: &str, plaintext: &[u8]) -> Option<Vec<u8>> {
        self.cipher.encrypt(purpose, plaintext).ok()
    }

    fn decrypt(&self, purpose: &str, ciphertext: &[u8]) -> Option<Vec<u8>> {
        self.cipher.decrypt(purpose, ciphertext).ok()
    }
}

/// Sessions by the token of their link, each with the link's expiry in Unix seconds. When it is full, the one that
/// expires first is evicted.
struct Links {
    max: usize,
    entries: HashMap<String, (String, u64)>,
}

impl Links {
    fn insert(&mut self, token: String, session: String, expires: u64) {
        if self.entries.len() >= self.max
            && let Some((first, _)) = self.entries.iter().min_by_key(|(_, (_, expires))| *expires)
        {
            self.entries.remove(&first.clone());
        }
        self.entries.insert(token, (session, expires));
    }
}
