//! Hashing and checking passwords.
//!
//! - bcrypt is slow on purpose. A few passwords are checked at a time, on the blocking pool.
//! - A check takes the same time for an unknown user as for a wrong password.

use std::{
    sync::{Arc, OnceLock},
    thread,
};

use bcrypt::Version;
use engine::ExecutionMode;
use store::PasswordHash;
use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::Status;
use zeroize::Zeroizing;

use crate::wire::status::{password_too_long, timed_out, too_many_requests};

/// Maximum number of callers in the queue. More are rejected.
const WAITING_MAX: usize = 256;
/// Longest password, bytes. bcrypt ignores the rest.
const PASSWORD_BYTES_MAX: usize = 72;

/// A password, zeroized on drop.
pub(crate) type Password = Zeroizing<String>;

/// Hashes and checks passwords.
#[derive(Debug)]
pub(crate) struct Passwords {
    cost: u32,
    execution_mode: ExecutionMode,
    concurrency: Semaphore,
    waiting: Semaphore,
    /// The dummy hash that is checked when a user has no password.
    dummy: Arc<OnceLock<PasswordHash>>,
}

impl Passwords {
    /// `cost` is the bcrypt cost of new hashes: see [`AuthConfig`](crate::AuthConfig).
    pub(crate) fn new(cost: u32, execution_mode: ExecutionMode) -> Self {
        // bcrypt gets only half of the cores, so that a flood of logins leaves the rest to authenticated users.
        let concurrency = thread::available_parallelism().map_or(1, usize::from).div_ceil(2);
        let concurrency = Semaphore::new(concurrency);
        let waiting = Semaphore::new(WAITING_MAX);
        Self { cost, execution_mode, concurrency, waiting, dummy: Arc::default() }
    }

    /// Hashes a new password.
    pub(crate) async fn hash(&self, password: Password) -> Result<PasswordHash, Status> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(password_too_long());
        }
        let cost = self.cost;
        self.work(move || hash(&password, cost)).await?
    }

    /// Whether `password` matches the hash. Without a hash it never matches, but takes the same time.
    pub(crate) async fn check(&self, password: Password, expected: Option<PasswordHash>) -> Result<bool, Status> {
        let cost = self.cost;
        let dummy = Arc::clone(&self.dummy);
        self.work(move || {
            let dummy = dummy.get_or_init(|| hash("dummy", cost).unwrap_or_default());
            let matches = verify(&password, expected.as_ref().unwrap_or(dummy));
            matches && expected.is_some()
        })
        .await
    }

    async fn work<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, Status> {
        let _permit: SemaphorePermit<'_> = {
            let _queued = self.waiting.try_acquire().map_err(|_full| too_many_requests())?;
            self.concurrency.acquire().await.map_err(|_closed| timed_out())?
        };
        let outcome = self.execution_mode.run_blocking(work).await;
        outcome.map_err(|error| Status::unknown(error.to_string()))
    }
}

/// Hashes a password in the bcrypt format that etcd writes, so that etcd can read the hash from a snapshot.
fn hash(password: &str, cost: u32) -> Result<PasswordHash, Status> {
    let parts = bcrypt::hash_with_result(password, cost).map_err(|error| Status::unknown(error.to_string()))?;
    Ok(PasswordHash::new(parts.format_for_version(Version::TwoA)))
}

fn verify(password: &str, expected: &PasswordHash) -> bool {
    let expected = std::str::from_utf8(expected.as_bytes()).unwrap_or_default();
    bcrypt::verify(password, expected).unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Instant;

    fn password(text: &str) -> Password {
        Zeroizing::new(text.to_owned())
    }

    #[tokio::test]
    async fn a_password_matches_only_its_own_hash() {
        let passwords = Passwords::new(4, ExecutionMode::Threads);
        for text in ["", "secret", "päss", &"x".repeat(72)] {
            let hash = passwords.hash(password(text)).await.expect("hashed");
            assert!(hash.as_bytes().starts_with(b"$2a$04$"));
            assert!(passwords.check(password(text), Some(hash.clone())).await.expect("checked"));
            assert!(!passwords.check(password("other"), Some(hash)).await.expect("checked"));
        }
        assert!(!passwords.check(password("dummy"), None).await.expect("checked"));
        assert!(!passwords.check(password(""), Some(PasswordHash::default())).await.expect("checked"));
        let rejected = passwords.hash(password(&"x".repeat(73))).await.expect_err("too long");
        assert_eq!(rejected.message(), "bcrypt: password length exceeds 72 bytes");
    }

    #[tokio::test]
    async fn an_unknown_user_takes_as_long_as_a_wrong_password() {
        let passwords = Passwords::new(10, ExecutionMode::Threads);
        let hash = passwords.hash(password("secret")).await.expect("hashed");
        passwords.check(password("warm"), None).await.expect("checked");
        let mut spent = [Instant::now().elapsed(); 2];
        for round in 0..10 {
            let expected = (round % 2 == 0).then(|| hash.clone());
            let started = Instant::now();
            passwords.check(password("wrong"), expected).await.expect("checked");
            spent[round % 2] += started.elapsed();
        }
        let [known, unknown] = spent.map(|spent| spent.as_secs_f64());
        // Skipping bcrypt for an unknown user would be a thousand times faster. The bounds are wide, because the
        // machine may be busy.
        assert!((0.3..3.0).contains(&(known / unknown)), "{known} s and {unknown} s");
    }

    #[tokio::test]
    async fn a_full_queue_rejects_callers() {
        let passwords = Passwords::new(4, ExecutionMode::Threads);
        let _all = passwords.waiting.try_acquire_many(u32::try_from(WAITING_MAX).expect("few")).expect("free");
        let rejected = passwords.check(password("x"), None).await.expect_err("full");
        assert_eq!(rejected.message(), "etcdserver: too many requests");
    }
}
