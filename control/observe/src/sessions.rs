//! The dashboard sessions of this member.
//!
//! - An invitation is a token that is valid once, for some minutes. It starts a session.
//! - Tokens are random, and only in memory. When there are too many, the oldest ones are evicted.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use rand::Rng;

/// How long an invitation is valid.
const INVITATION_TTL: Duration = Duration::from_mins(10);
/// How long a session lasts.
pub(crate) const SESSION_TTL: Duration = Duration::from_hours(12);

/// All invitations and sessions of this member.
#[derive(Debug)]
pub(crate) struct Sessions {
    invitations: Tokens,
    sessions: Tokens,
}

impl Sessions {
    /// `max`: the most sessions, and the most invitations.
    pub(crate) fn new(max: usize) -> Self {
        let tokens = |ttl| Tokens { ttl, max, begun: HashMap::new() };
        Self { invitations: tokens(INVITATION_TTL), sessions: tokens(SESSION_TTL) }
    }

    /// A token that starts a session once.
    pub(crate) fn invite(&mut self) -> String {
        self.invitations.add()
    }

    /// Starts a session. Returns its token.
    pub(crate) fn begin(&mut self) -> String {
        self.sessions.add()
    }

    /// Starts a session for an invitation.
    pub(crate) fn accept(&mut self, invitation: &str) -> Option<String> {
        self.invitations.end(invitation).then(|| self.begin())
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
    begun: HashMap<String, Instant>,
}

impl Tokens {
    fn add(&mut self) -> String {
        let ttl = self.ttl;
        self.begun.retain(|_, begun| begun.elapsed() < ttl);
        if self.begun.len() >= self.max {
            let oldest = self.begun.iter().min_by_key(|(_, begun)| **begun).map(|(token, _)| token.clone());
            if let Some(oldest) = oldest {
                self.begun.remove(&oldest);
            }
        }
        let mut secret = [0; 32];
        rand::rng().fill_bytes(&mut secret);
        let token = BASE64_URL_SAFE_NO_PAD.encode(secret);
        self.begun.insert(token.clone(), Instant::now());
        token
    }

    fn is_valid(&self, token: &str) -> bool {
        self.begun.get(token).is_some_and(|begun| begun.elapsed() < self.ttl)
    }

    /// Returns whether it was valid.
    fn end(&mut self, token: &str) -> bool {
        let was_valid = self.is_valid(token);
        self.begun.remove(token);
        was_valid
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invitation_starts_one_session() {
        let mut sessions = Sessions::new(2);
        let invitation = sessions.invite();
        assert!(!sessions.is_open(&invitation), "an invitation is no session");
        let session = sessions.accept(&invitation).expect("it is valid");
        assert_eq!(sessions.accept(&invitation), None, "it is valid once");
        assert!(sessions.is_open(&session));
        sessions.end(&session);
        assert!(!sessions.is_open(&session));
    }

    #[test]
    fn the_oldest_session_makes_room() {
        let mut sessions = Sessions::new(2);
        let all: Vec<_> = (0..3).map(|_| sessions.begin()).collect();
        assert_eq!(all.iter().map(|session| sessions.is_open(session)).collect::<Vec<_>>(), [false, true, true]);
    }
}
