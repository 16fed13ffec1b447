//! Issues and renews the certificates of gateways by ACME (RFC 8555), with HTTP-01 challenges.
//!
//! Owns: the resources `AcmeCertificate`, the Secrets with their certificates, and the keys below `/mesh/acme/`.
//! In:   the Gateways that name an `AcmeIssuer`; the responses of ACME servers.
//! Out:  challenges and Secrets in the configuration, from which the control plane configures all instances of a
//!       gateway.
//!
//! - Only one member orders certificates, once for the whole mesh. Its writes are fenced.
//! - The backoff is stored before an order starts. So a crash or a new leader does not repeat the order early.
//! - A Secret of another owner is never overwritten.
//! - Each order has a deadline, and each response a size limit. A failing certificate or host does not block the
//!   others.
//! - Each namespace has a rate limit for orders, and few run concurrently. So it cannot stop the renewals of another.

mod account;
mod certificate;
mod error;
mod order;
mod schedule;
mod transport;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use client::{Client, ClientError, Tenure, Txn};
use compiler::{AcmeRequest, Snapshot, acme_requests};
use control::{Change, Cipher, ConfigStore, Mode};
use futures_util::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use proto::mesh::ProxiesResponse;
use resources::{
    Author, Id, Kind,
    kinds::acme_certificate::{AcmeCertificate, CONTROLLER},
};
use tasks::TaskGroup;
use tokio::{
    sync::Mutex,
    time::{Instant, sleep, sleep_until, timeout_at},
};
use tracing::warn;
use types::{RateLimiter, Revision};

/// The leader election lock of the member that orders certificates, and its TTL.
const LOCK: &str = "/mesh/acme/leader";
const LOCK_TTL: Duration = Duration::from_secs(5);
/// The poll interval for changes of the configuration, and for certificates that are due.
const INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of concurrent orders. Further ones wait.
const ORDERS_MAX: usize = 16;
const NAMESPACE_ORDERS_MAX: usize = 2;
/// The orders of one namespace per period: a sixth of what Let's Encrypt allows an account.
const RATE_LIMIT_ORDERS: u64 = 50;
const RATE_LIMIT_PERIOD: Duration = Duration::from_hours(3);
const RATE_LIMIT_BUCKETS_MAX: usize = 10_000;

/// Lists the proxies of all members.
pub type AllProxies = Box<dyn Fn() -> BoxFuture<'static, ProxiesResponse> + Send + Sync>;

/// What the ACME controller needs of its member.
pub struct Config {
    /// The local store.
    pub store: Client,
    /// The configuration, and its write path.
    pub config_store: ConfigStore,
    /// Encrypts the keys of ACME accounts.
    pub cipher: Cipher,
    /// Lists the proxies, to check that gateways have acknowledged a challenge.
    pub proxies: AllProxies,
}

/// Keeps the certificates up to date until `tasks` stops. While no Gateway names an issuer, it neither writes nor
/// connects.
pub fn start(config: Config, tasks: &TaskGroup) {
    let config = Arc::new(config);
    tasks.spawn_restarting("acme", move || run(config.clone()));
}

async fn run(config: Arc<Config>) {
    let config = &*config;
    let needed = || async move {
        let mut cache = RequestCache::default();
        while config.snapshot_with_certificates(&mut cache).is_none() {
            sleep(INTERVAL).await;
        }
    };
    let rate_limiter = &Mutex::new(RateLimiter::new(RATE_LIMIT_ORDERS, RATE_LIMIT_PERIOD, RATE_LIMIT_BUCKETS_MAX));
    let work =
        |tenure| async move { Leader { config, tenure, is_cut_off: AtomicBool::new(false), rate_limiter }.run().await };
    config.store.run_as_leader(LOCK, LOCK_TTL, needed, work).await;
}

/// The requests of the latest snapshot, by Secret.
#[derive(Default)]
struct RequestCache {
    revision: Option<Revision>,
    requests: BTreeMap<Id, AcmeRequest>,
}

impl Config {
    /// The configuration, if it requests a certificate or has the state of one. Updates `cache`.
    fn snapshot_with_certificates(&self, cache: &mut RequestCache) -> Option<Snapshot> {
        let snapshot = self.config_store.snapshot()?;
        if cache.revision != Some(snapshot.revision) {
            *cache = RequestCache { revision: Some(snapshot.revision), requests: acme_requests(&snapshot) };
        }
        let has_state = snapshot.all::<AcmeCertificate>().next().is_some();
        (has_state || !cache.requests.is_empty()).then_some(snapshot)
    }
}

/// The member that holds the lock.
struct Leader<'a> {
    config: &'a Config,
    tenure: Tenure,
    /// Whether the last order has not reached its ACME server.
    is_cut_off: AtomicBool,
    /// The orders that each namespace has left.
    rate_limiter: &'a Mutex<RateLimiter<String>>,
}

/// What a certificate needs next.
enum Job {
    /// The lock is that of the request's issuer. It keeps concurrent orders from registering an account each.
    Reconcile(AcmeRequest, Arc<Mutex<()>>),
    /// No Gateway requests the certificate any more. Its Secret stays, since a Gateway may still serve it.
    DeleteState,
}

impl Leader<'_> {
    /// Runs the jobs that are due, at most one for each Secret, until there are no certificates.
    async fn run(&self) -> Result<(), ClientError> {
        let mut account_locks = BTreeMap::<Id, Arc<Mutex<()>>>::new();
        let mut running = BTreeSet::<Id>::new();
        let mut jobs = FuturesUnordered::new();
        let mut cache = RequestCache::default();
        while let Some(snapshot) = self.config.snapshot_with_certificates(&mut cache) {
            for (secret, job) in due_jobs(&snapshot, &cache.requests, &mut account_locks) {
                if has_slot(&running, &secret.namespace) && running.insert(secret.clone()) {
                    jobs.push(self.run_job(secret, job));
                }
            }
            // A member that cannot reach an ACME server offers its lock to another only while no order runs. A handover
            // would cancel the orders of other namespaces and issuers.
            self.tenure.report(!running.is_empty() || !self.is_cut_off.load(Ordering::Relaxed));
            let next_poll = Instant::now() + INTERVAL;
            while let Ok(Some(finished)) = timeout_at(next_poll, jobs.next()).await {
                running.remove(&finished?);
            }
            sleep_until(next_poll).await;
        }
        Ok(())
    }

    /// Fails only if the fence is lost, since an error cancels all running orders. A failed job is still due.
    async fn run_job(&self, secret: Id, job: Job) -> Result<Id, ClientError> {
        let outcome = match job {
            Job::Reconcile(request, account_lock) => Box::pin(self.reconcile(&request, &account_lock)).await,
            Job::DeleteState => self.commit(Change::delete(&state_id(&secret))).await.map(drop),
        };
        if let Err(error) = outcome {
            let fenced = self.config.store.txn(Txn::new().when(self.tenure.fence.clone())).await;
            if fenced.is_ok_and(|response| !response.succeeded) {
                return Err(error);
            }
            warn!(%secret, %error, "cannot update an AcmeCertificate, will try again");
        }
        Ok(secret)
    }

    /// Stores one change. Returns its revision, or `None` if the store already has it.
    async fn commit(&self, change: Change) -> Result<Option<Revision>, ClientError> {
        let mode = Mode::PerObject { fence: vec![self.tenure.fence.clone()] };
        self.config.config_store.commit(vec![change], author(), mode).await?.into_result()
    }
}

/// Whether another job of a namespace may start.
fn has_slot(running: &BTreeSet<Id>, namespace: &str) -> bool {
    running.len() < ORDERS_MAX && running.iter().filter(|id| id.namespace == namespace).count() < NAMESPACE_ORDERS_MAX
}

/// The jobs that the configuration calls for, by Secret.
fn due_jobs(
    snapshot: &Snapshot,
    requests: &BTreeMap<Id, AcmeRequest>,
    account_locks: &mut BTreeMap<Id, Arc<Mutex<()>>>,
) -> Vec<(Id, Job)> {
    account_locks.retain(|_, lock| Arc::strong_count(lock) > 1);
    let mut jobs = Vec::new();
    for (stored, _) in snapshot.all::<AcmeCertificate>() {
        let secret = Id { kind: Kind::Secret, ..stored.id().clone() };
        if !requests.contains_key(&secret) {
            jobs.push((secret, Job::DeleteState));
        }
    }
    for (secret, request) in requests {
        let revisions = schedule::revisions(request, snapshot.get(secret).map(|stored| stored.modified));
        let state = snapshot.get(&state_id(secret)).and_then(|stored| stored.spec::<AcmeCertificate>());
        // Challenges without a running order are those of an earlier leader.
        if state
            .is_none_or(|state| schedule::is_due(state, &revisions, schedule::now()) || !state.challenges.is_empty())
        {
            let lock = account_locks.entry(request.issuer.id().clone()).or_default().clone();
            jobs.push((secret.clone(), Job::Reconcile(request.clone(), lock)));
        }
    }
    jobs
}

/// The `AcmeCertificate` of a Secret.
fn state_id(secret: &Id) -> Id {
    Id { kind: Kind::AcmeCertificate, ..secret.clone() }
}

fn author() -> Author {
    Author::Controller(CONTROLLER.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namespace_cannot_take_all_slots() {
        let running = BTreeSet::from(["a", "b"].map(|name| Id::new(Kind::Secret, "shop", name)));
        assert!(!has_slot(&running, "shop"));
        assert!(has_slot(&running, "bank"));
    }
}
