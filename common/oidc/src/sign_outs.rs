//! The sessions that have ended before their expiry, at the dashboard or at a gateway.
//!
//! - A session is identified by its user and by the time at which it was issued, in nanoseconds of Unix time.
//! - All records are bounded. At a bound, the oldest sessions end, too. So no number of sign-outs revives a session.
//! - Records only grow until they expire, so replicas can merge them in any order.

use std::collections::BTreeMap;

use aws_lc_rs::hmac;
use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use serde::{Deserialize, Serialize};

/// Unexpired sessions of one user that are recorded one by one.
const SIGN_OUTS_MAX: usize = 100;

/// Proves to the control plane that a gateway has a login's cookie secret, without revealing that secret.
pub fn logout_token(cookie_secret: &[u8]) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, cookie_secret), b"logouts"))
}

/// The sessions that one user has signed out of. Each `expires` and `now` is in seconds of Unix time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignOuts {
    /// All sessions that were issued up to this time are invalid.
    issued_until: u64,
    /// The expiry of each later session that has ended, by the time at which it was issued.
    sessions: BTreeMap<u64, u64>,
    /// When the last session expires that was ever inserted. Afterwards the record is needless.
    pub expires: u64,
}

impl SignOuts {
    /// The record of one session.
    pub fn of(issued: u64, expires: u64) -> Self {
        Self { issued_until: 0, sessions: BTreeMap::from([(issued, expires)]), expires }
    }

    /// The form for the store and the wire.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("numbers are written as JSON")
    }

    /// The reverse of [`Self::encode`]. An unreadable record fails closed, and contains all sessions.
    pub fn decode(bytes: &[u8]) -> Self {
        let all = Self { issued_until: u64::MAX, sessions: BTreeMap::new(), expires: u64::MAX };
        serde_json::from_slice(bytes).unwrap_or(all)
    }

    /// Whether the session has ended.
    pub fn contains(&self, issued: u64) -> bool {
        issued <= self.issued_until || self.sessions.contains_key(&issued)
    }

    /// Adds the sessions of another record, and forgets those that have expired.
    pub fn merge(&mut self, other: &Self, now: u64) {
        self.issued_until = self.issued_until.max(other.issued_until);
        self.expires = self.expires.max(other.expires);
        for (issued, expires) in &other.sessions {
            let known = self.sessions.entry(*issued).or_default();
            *known = (*known).max(*expires);
        }
        self.sessions.retain(|_, expires| *expires > now);
        while self.sessions.len() > SIGN_OUTS_MAX
            && let Some((oldest, _)) = self.sessions.pop_first()
        {
            self.issued_until = self.issued_until.max(oldest);
        }
    }

    /// When the newest of its sessions was issued.
    pub fn newest(&self) -> u64 {
        self.sessions.last_key_value().map_or(0, |(issued, _)| *issued).max(self.issued_until)
    }

    /// A record of constant size that contains these sessions, and all older ones.
    #[must_use]
    pub fn widened(&self) -> Self {
        Self { issued_until: self.newest(), sessions: BTreeMap::new(), expires: self.expires }
    }
}

/// The sign-outs of one login, by user. The record with the empty name applies to all users.
#[derive(Default)]
pub struct SignOutList(BTreeMap<String, SignOuts>);

impl SignOutList {
    /// The users that are recorded one by one.
    pub const USERS_MAX: usize = 5_000;

    /// Whether the session has ended.
    pub fn contains(&self, user: &str, issued: u64) -> bool {
        [user, ""].into_iter().any(|name| self.0.get(name).is_some_and(|record| record.contains(issued)))
    }

    /// Adds sessions of a user. `now`: seconds of Unix time.
    pub fn merge(&mut self, user: &str, record: &SignOuts, now: u64) {
        self.0.entry(user.to_owned()).or_default().merge(record, now);
        if self.0.len() <= Self::USERS_MAX {
            return;
        }
        let oldest = self.0.iter().filter(|(name, _)| !name.is_empty()).min_by_key(|(_, record)| record.newest());
        let oldest = oldest.map(|(name, _)| name.clone());
        if let Some(evicted) = oldest.and_then(|name| self.0.remove(&name)) {
            self.0.entry(String::new()).or_default().merge(&evicted.widened(), now);
        }
    }

    /// Each user with its record.
    pub fn records(&self) -> impl Iterator<Item = (&String, &SignOuts)> {
        self.0.iter()
    }

    /// Keeps only the records that pass the test.
    pub fn retain(&mut self, is_kept: impl Fn(&str, &SignOuts) -> bool) {
        self.0.retain(|user, record| is_kept(user, record));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_number_of_sign_outs_revives_a_session() {
        let mut sign_outs = SignOuts::default();
        sign_outs.merge(&SignOuts::of(10, 100), 0);
        assert!(sign_outs.contains(10) && !sign_outs.contains(9));
        for issued in 11..1_000 {
            sign_outs.merge(&SignOuts::of(issued, 100), 0);
        }
        assert!((10..1_000).all(|issued| sign_outs.contains(issued)) && !sign_outs.contains(1_000));
        assert_eq!(sign_outs.sessions.len(), SIGN_OUTS_MAX);
        sign_outs.merge(&SignOuts::of(1_000, 200), 100);
        assert_eq!(sign_outs.sessions.len(), 1, "the expired ones are pruned");
    }

    #[test]
    fn a_full_list_ends_only_the_oldest_sessions_of_other_users() {
        let mut list = SignOutList::default();
        for issued in 10..5_020_u64 {
            list.merge(&issued.to_string(), &SignOuts::of(issued, 100), 0);
        }
        assert!((10..5_020_u64).all(|issued| list.contains(&issued.to_string(), issued)));
        assert!(list.contains("ann", 9) && !list.contains("ann", 100) && !list.contains("101", 100));
        assert_eq!(list.records().count(), SignOutList::USERS_MAX + 1);
    }
}
