//! The sessions of the dashboard.
//!
//! - A session belongs to the certificate of the user that started it. It has that user's role, and ends when the
//!   certificate is revoked or expires.
//! - Its token is the session itself, encrypted with the key that all members share. So it works on every member, also after
//!   a restart, and signing in needs no quorum.
//! - A link has a random token instead, which the member that issued it exchanges for a session once.

use std::{collections::HashMap, time::Duration};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use control::Cipher;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tls::{Credentials, PeerInfo};
use tonic::Status;
use types::SpiffeId;

use crate::report::unix_time;

/// How long the token of a link is valid.
const LINK_TTL: Duration = Duration::from_mins(10);
/// How long a session lasts by default.
pub(crate) const SESSION_TTL: Duration = Duration::from_hours(12);
/// Domain separation: no other ciphertext decrypts as a session.
const PURPOSE: &str = "dashboard session";

/// What a session's token contains.
#[derive(Serialize, Deserialize)]
struct Claims {
    user: String,
    serial: [u8; 16],
    /// Seconds of Unix time.
    expires: u64,
}

/// Starts and verifies sessions.
pub(crate) struct Sessions {
    cipher: Cipher,
    /// Knows the revoked certificates.
    credentials: Credentials,
    /// The session of each link.
    links: Mutex<TtlMap<String>>,
    signed_out: Mutex<TtlMap<()>>,
}

impl Sessions {
    /// `max`: the most unused links, and the most signed-out sessions, that are remembered.
    pub(crate) fn new(cipher: Cipher, credentials: Credentials, max: usize) -> Self {
        Self { cipher, credentials, links: Mutex::new(TtlMap::new(max)), signed_out: Mutex::new(TtlMap::new(max)) }
    }

    /// Starts a session for the user with this certificate. Returns its token.
    pub(crate) fn begin(&self, peer: &PeerInfo, ttl: Duration) -> Result<String, Status> {
        let (Some(user), Some(serial), Some(not_after)) = (&peer.spiffe_id, peer.serial, peer.not_after) else {
            return Err(Status::unauthenticated("a session requires a client certificate of the mesh"));
        };
        let lifetime = ttl.min(not_after.duration_since(std::time::SystemTime::now()).unwrap_or_default());
        let claims = Claims { user: user.to_string(), serial, expires: (unix_time() + lifetime).as_secs() };
        let claims = serde_json::to_vec(&claims).expect("numbers and strings are written as JSON");
        let token = self.cipher.encrypt(PURPOSE, &claims).map_err(|error| Status::internal(error.to_string()))?;
        Ok(BASE64_URL_SAFE_NO_PAD.encode(token))
    }

    /// A token that [`redeem`](Self::redeem) exchanges for this session.
    pub(crate) fn link(&self, session: String) -> String {
        let token = BASE64_URL_SAFE_NO_PAD.encode(rand::random::<[u8; 32]>());
        self.links.lock().insert(token.clone(), session, (unix_time() + LINK_TTL).as_secs());
        token
    }

    /// The session of a link, once.
    pub(crate) fn redeem(&self, link: &str) -> Option<String> {
        let (session, expires) = self.links.lock().entries.remove(link)?;
        (unix_time().as_secs() < expires && self.user(&session).is_some()).then_some(session)
    }

    /// The user of a session; `None` if there is no such session, or it has expired, or was revoked or signed out.
    pub(crate) fn user(&self, session: &str) -> Option<SpiffeId> {
        let claims = self.claims(session)?;
        let user = SpiffeId::parse(&claims.user).ok()?;
        let has_ended = claims.expires <= unix_time().as_secs()
            || self.credentials.watch_revocation_of(user.trust_domain(), claims.serial).is_revoked()
            || self.signed_out.lock().entries.contains_key(session);
        (!has_ended).then_some(user)
    }

    /// Ends a session on this member.
    pub(crate) fn end(&self, session: &str) {
        if let Some(claims) = self.claims(session) {
            self.signed_out.lock().insert(session.to_owned(), (), claims.expires);
        }
    }

    fn claims(&self, session: &str) -> Option<Claims> {
        let encrypted = BASE64_URL_SAFE_NO_PAD.decode(session).ok()?;
        serde_json::from_slice(&self.cipher.decrypt(PURPOSE, &encrypted).ok()?).ok()
    }
}

/// Values by token, each with its expiry in Unix seconds. When it is full, the one that expires first is evicted.
struct TtlMap<T> {
    max: usize,
    entries: HashMap<String, (T, u64)>,
}

impl<T> TtlMap<T> {
    fn new(max: usize) -> Self {
        Self { max, entries: HashMap::new() }
    }

    fn insert(&mut self, token: String, value: T, expires: u64) {
        if self.entries.len() >= self.max
            && let Some((first, _)) = self.entries.iter().min_by_key(|(_, (_, expires))| *expires)
        {
            self.entries.remove(&first.clone());
        }
        self.entries.insert(token, (value, expires));
    }
}
