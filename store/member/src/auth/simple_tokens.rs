//! Simple tokens: a random prefix, and the log index of the login.
//!
//! In:   logins and changes of users, as the log is applied. So every member knows all tokens.
//!
//! - A token is valid until its TTL has passed since its last use on this member, its user is deleted or changes the
//!   password, or authentication is disabled.
//! - Only the user knows the prefix. Members and their logs have its SHA-256 hash.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use aws_lc_rs::digest::{SHA256, digest};
use parking_lot::RwLock;
use rand::RngExt;
use store::{AuthCommand, Command, TokenDigest};
use types::millis;

use crate::clock::Clock;

/// Length of a token's prefix. Source: etcd `defaultSimpleTokenLength`.
const PREFIX_LETTERS: usize = 16;
/// Maximum number of tokens on a member. At the limit, the least recently used half is evicted.
const TOKENS_MAX: usize = 100_000;
/// Fewer tokens than this are not searched for expired ones.
const EVICTION_THRESHOLD_MIN: usize = 1024;

/// The tokens of one member.
#[derive(Debug)]
pub(crate) struct SimpleTokens {
    ttl: Duration,
    clock: Clock,
    table: RwLock<TokenTable>,
}

#[derive(Debug, Default)]
struct TokenTable {
    tokens: HashMap<TokenDigest, TokenEntry>,
    /// The number of tokens at which expired ones are removed.
    evict_at: usize,
}

#[derive(Debug)]
struct TokenEntry {
    user: Arc<str>,
    index: u64,
    /// When the token expires, in milliseconds of the member's clock.
    expires_ms: AtomicU64,
}

/// The result of looking up a token.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum TokenLookup {
    /// The token is valid, and its TTL is reset.
    Valid(Arc<str>),
    /// This member does not know the token. Another member may have issued it at this index.
    Unknown {
        /// The log index of the login.
        index: u64,
    },
    /// Not a simple token.
    Malformed,
}

/// A change of the valid tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TokenChange {
    /// A user has logged in.
    Issued {
        /// The hash of the token's prefix.
        digest: TokenDigest,
        /// The log index of the login.
        index: u64,
        /// The user.
        user: Arc<str>,
    },
    /// All tokens of this user are invalid.
    UserRevoked(String),
    /// All tokens are invalid.
    AllRevoked,
}

impl TokenChange {
    /// The change that an applied command causes, if any.
    pub(crate) fn of(command: &Command, index: u64) -> Option<Self> {
        let Command::Auth(command) = command else { return None };
        match command {
            AuthCommand::Authenticate { user, token, .. } => {
                token.map(|digest| Self::Issued { digest, index, user: user.as_str().into() })
            }
            AuthCommand::UserDelete { name } | AuthCommand::UserChangePassword { name, .. } => {
                Some(Self::UserRevoked(name.clone()))
            }
            AuthCommand::Disable => Some(Self::AllRevoked),
            _ => None,
        }
    }
}

/// A new prefix, and its hash for the log.
pub(crate) fn new_prefix() -> (String, TokenDigest) {
    const LETTERS: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
    let mut rng = rand::rng();
    let prefix: String = (0..PREFIX_LETTERS).map(|_| char::from(LETTERS[rng.random_range(0..LETTERS.len())])).collect();
    let hash = hash(&prefix);
    (prefix, hash)
}

fn hash(prefix: &str) -> TokenDigest {
    digest(&SHA256, prefix.as_bytes()).as_ref().try_into().expect("SHA-256 has 32 bytes")
}

impl SimpleTokens {
    pub(crate) fn new(ttl: Duration, clock: Clock) -> Self {
        let table = TokenTable { tokens: HashMap::new(), evict_at: EVICTION_THRESHOLD_MIN };
        Self { ttl, clock, table: RwLock::new(table) }
    }

    /// Looks up a token.
    pub(crate) fn find(&self, token: &str) -> TokenLookup {
        let Some((prefix, index)) = token.split_once('.') else { return TokenLookup::Malformed };
        let Ok(index) = index.parse() else { return TokenLookup::Malformed };
        let now = self.now();
        let table = self.table.read();
        match table.tokens.get(&hash(prefix)) {
            Some(entry) if entry.index == index && now < entry.expires_ms.load(Ordering::Relaxed) => {
                entry.expires_ms.store(self.expiry(now), Ordering::Relaxed);
                TokenLookup::Valid(Arc::clone(&entry.user))
            }
            Some(_) | None => TokenLookup::Unknown { index },
        }
    }

    /// Applies a change.
    pub(crate) fn apply(&self, change: TokenChange) {
        let mut table = self.table.write();
        match change {
            TokenChange::Issued { digest, index, user } => {
                let now = self.now();
                table.evict(now);
                table.tokens.insert(digest, TokenEntry { user, index, expires_ms: self.expiry(now).into() });
            }
            TokenChange::UserRevoked(name) => table.tokens.retain(|_, entry| *entry.user != *name),
            TokenChange::AllRevoked => table.tokens.clear(),
        }
    }

    fn now(&self) -> u64 {
        millis(self.clock.now())
    }

    fn expiry(&self, now: u64) -> u64 {
        now.saturating_add(millis(self.ttl))
    }
}

impl TokenTable {
    /// Removes expired tokens when their number has doubled since the last time. At the limit, removes the least
    /// recently used half.
    fn evict(&mut self, now: u64) {
        if self.tokens.len() < self.evict_at {
            return;
        }
        self.tokens.retain(|_, entry| now < *entry.expires_ms.get_mut());
        if self.tokens.len() >= TOKENS_MAX {
            let mut expiries: Vec<u64> =
                self.tokens.values().map(|entry| entry.expires_ms.load(Ordering::Relaxed)).collect();
            let (_, &mut median, _) = expiries.select_nth_unstable(TOKENS_MAX / 2);
            self.tokens.retain(|_, entry| *entry.expires_ms.get_mut() > median);
        }
        self.evict_at = (2 * self.tokens.len()).clamp(EVICTION_THRESHOLD_MIN, TOKENS_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_mins(1);

    fn issued(prefix: &str, index: u64, user: &str) -> TokenChange {
        TokenChange::Issued { digest: hash(prefix), index, user: user.into() }
    }

    #[test]
    fn a_token_needs_the_right_prefix_and_index() {
        let tokens = SimpleTokens::new(MINUTE, Clock::start());
        let (prefix, digest) = new_prefix();
        assert!(prefix.len() == PREFIX_LETTERS && prefix.bytes().all(|byte| byte.is_ascii_alphabetic()));
        assert_ne!(new_prefix().0, prefix);
        tokens.apply(TokenChange::Issued { digest, index: 7, user: "u".into() });
        let cases = [
            (format!("{prefix}.7"), TokenLookup::Valid("u".into())),
            (format!("{prefix}.8"), TokenLookup::Unknown { index: 8 }),
            ("other.7".to_owned(), TokenLookup::Unknown { index: 7 }),
            (prefix.clone(), TokenLookup::Malformed),
            (format!("{prefix}.x"), TokenLookup::Malformed),
            (format!("{prefix}.7.7"), TokenLookup::Malformed),
            (String::new(), TokenLookup::Malformed),
        ];
        for (token, expected) in cases {
            assert_eq!(tokens.find(&token), expected, "{token:?}");
        }
    }

    #[test]
    fn tokens_are_revoked_with_their_user_or_password_or_with_auth() {
        let name = || "u".to_owned();
        let password = store::PasswordHash::default();
        for command in [
            AuthCommand::UserDelete { name: name() },
            AuthCommand::UserChangePassword { name: name(), password },
            AuthCommand::Disable,
        ] {
            let revokes_all = command == AuthCommand::Disable;
            let tokens = SimpleTokens::new(MINUTE, Clock::start());
            tokens.apply(issued("a", 1, "u"));
            tokens.apply(issued("b", 2, "v"));
            tokens.apply(TokenChange::of(&Command::Auth(command), 3).expect("it revokes tokens"));
            assert_eq!(tokens.find("a.1"), TokenLookup::Unknown { index: 1 });
            assert_eq!(tokens.find("b.2") == TokenLookup::Valid("v".into()), !revokes_all);
        }
    }

    #[test]
    fn a_token_expires_after_its_last_use() {
        let tokens = SimpleTokens::new(Duration::ZERO, Clock::start());
        tokens.apply(issued("a", 1, "u"));
        assert_eq!(tokens.find("a.1"), TokenLookup::Unknown { index: 1 });
        let tokens = SimpleTokens::new(MINUTE, Clock::start());
        tokens.apply(issued("a", 1, "u"));
        let expires_ms = || tokens.table.read().tokens[&hash("a")].expires_ms.load(Ordering::Relaxed);
        tokens.table.read().tokens[&hash("a")].expires_ms.fetch_sub(30_000, Ordering::Relaxed);
        let before = expires_ms();
        assert_eq!(tokens.find("a.1"), TokenLookup::Valid("u".into()));
        assert!(expires_ms() >= before + 30_000);
    }

    #[test]
    fn the_table_is_bounded() {
        let tokens = SimpleTokens::new(MINUTE, Clock::start());
        for index in 0..TOKENS_MAX as u64 + 10 {
            let mut digest = [0; 32];
            digest[..8].copy_from_slice(&index.to_be_bytes());
            tokens.apply(TokenChange::Issued { digest, index, user: "u".into() });
        }
        assert!(tokens.table.read().tokens.len() <= TOKENS_MAX);
        let expiring = SimpleTokens::new(Duration::ZERO, Clock::start());
        for index in 0..3000_u64 {
            expiring.apply(issued(&index.to_string(), index, "u"));
        }
        assert!(expiring.table.read().tokens.len() <= EVICTION_THRESHOLD_MIN);
    }
}
