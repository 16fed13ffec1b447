//! The dashboard sessions of this member.
//!
//! - A sign-in token is valid once, for some minutes. It starts a session.
//! - Tokens are random, and only in memory. When there are too many, the oldest ones are evicted.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use rand::Rng;

/// How long a sign-in token is valid.
const SIGN_IN_TOKEN_TTL: Duration = Duration::from_mins(10);
/// How long a session lasts.
pub(crate) const SESSION_TTL: Duration = Duration::from_hours(12);

/// All sign-in tokens and sessions of this member.
#[derive(Debug)]
pub(crate) struct Sessions {
    sign_in_tokens: Tokens,
    sessions: Tokens,
}

impl Sessions {
    /// `max`: the maximum number of sessions, and of sign-in tokens.
    pub(crate) fn new(max: usize) -> Self {
        let tokens = |ttl| Tokens { ttl, max, issued_at: HashMap::new() };
        Self { sign_in_tokens: tokens(SIGN_IN_TOKEN_TTL), sessions: tokens(SESSION_TTL) }
    }

    /// A token that starts a session once.
    pub(crate) fn issue_sign_in_token(&mut self) -> String {
        self.sign_in_tokens.add()
    }

    /// Starts a session. Returns its token.
    pub(crate) fn begin(&mut self) -> String {
        self.sessions.add()
    }

    /// Starts a session for a sign-in token.
    pub(crate) fn accept(&mut self, sign_in_token: &str) -> Option<String> {
        self.sign_in_tokens.end(sign_in_token).then(|| self.begin())
    }

    pub(crate) fn is_open(&self, session: &str) -> bool {
        self.sessions.is_valid(session)
    }

    pub(crate) fn end(&mut self, session: &str) {
        self.sessions.end(session);
    }
}

#[derive(Debug)]
struct Tokens {
    ttl: Duration,
    max: usize,
    issued_at: HashMap<String, Instant>,
}

impl Tokens {
    fn add(&mut self) -> String {
        let ttl = self.ttl;
        self.issued_at.retain(|_, issued_at| issued_at.elapsed() < ttl);
        if self.issued_at.len() >= self.max {
            let oldest = self.issued_at.iter().min_by_key(|(_, issued_at)| **issued_at).map(|(token, _)| token.clone());
            if let Some(oldest) = oldest {
                self.issued_at.remove(&oldest);
            }
        }
        let mut secret = [0; 32];
        rand::rng().fill_bytes(&mut secret);
        let token = BASE64_URL_SAFE_NO_PAD.encode(secret);
        self.issued_at.insert(token.clone(), Instant::now());
        token
    }

    fn is_valid(&self, token: &str) -> bool {
        self.issued_at.get(token).is_some_and(|issued_at| issued_at.elapsed() < self.ttl)
    }

    /// Returns whether it was valid.
    fn end(&mut self, token: &str) -> bool {
        let was_valid = self.is_valid(token);
        self.issued_at.remove(token);
        was_valid
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sign_in_token_starts_one_session() {
        let mut sessions = Sessions::new(2);
        let sign_in_token = sessions.issue_sign_in_token();
        assert!(!sessions.is_open(&sign_in_token), "a sign-in token is not a session");
        let session = sessions.accept(&sign_in_token).expect("it is valid");
        assert_eq!(sessions.accept(&sign_in_token), None, "it is valid once");
        assert!(sessions.is_open(&session));
        sessions.end(&session);
        assert!(!sessions.is_open(&session));
    }

    #[test]
    fn the_oldest_session_is_evicted() {
        let mut sessions = Sessions::new(2);
        let all: Vec<_> = (0..3).map(|_| sessions.begin()).collect();
        assert_eq!(all.iter().map(|session| sessions.is_open(session)).collect::<Vec<_>>(), [false, true, true]);
    }
}
