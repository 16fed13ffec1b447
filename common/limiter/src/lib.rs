//! Enforces rate limits and quotas for one proxy.
//!
//! Owns: the local buckets, the tokens leased from global ones, and the counts of API requests that are not stored yet.
//! In:   the [`Charge`]s of each request.
//! Out:  a [`RateLimitDecision`]; calls to the control plane, by a function that the owner passes.
//!
//! - While the control plane responds, a token of a global bucket is used only while it is leased. So all proxies
//!   together stay within a limit.
//! - Without the control plane, a proxy by default enforces its share of a global limit, and later settles what it has
//!   used.
//! - A request that one limit denies costs the others nothing. Its tightest global bucket is charged first, so a flood
//!   of denied requests rarely leases tokens that others need. What it does lease is returned.
//! - Memory is bounded, however many keys clients generate.

mod leases;
mod usage;

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, SystemTime},
};

use parking_lot::Mutex;
use proto::ratelimit::{LeaseTokensRequest, LeaseTokensResponse};
use tokio::time::{Instant, sleep};
use tonic::Status;
use types::{
    rate::{Bucket, Buckets, Charge, FailureMode},
    unix_micros,
};

use self::leases::Leases;
pub use self::{
    leases::{LEASES_PER_CALL_MAX, PREFETCH_DIVISOR, SavedQuotas},
    usage::{ROWS_PER_CALL_MAX, UsageCounters},
};

/// How often the buckets that are full again are evicted, and idle leases shrink.
const PRUNE_INTERVAL: Duration = Duration::from_secs(30);

/// The state of a token bucket, for the `ratelimit-*` response headers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BucketStatus {
    /// The size of the bucket.
    pub limit: u64,
    /// The tokens that are left. For a global bucket this is an estimate.
    pub remaining: u64,
    /// The time until the next refill. In a denial, until the refill that covers the request.
    pub reset: Duration,
}

impl BucketStatus {
    /// A request may cost more than one refill adds.
    fn until_covered(self, charge: &Charge) -> Self {
        let later = charge.rate.later_refills_micros(charge.cost.saturating_sub(self.remaining));
        Self { reset: self.reset.saturating_add(Duration::from_micros(later)), ..self }
    }
}

/// The result of a charge against one bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Taken(BucketStatus),
    Exhausted(BucketStatus),
    Unavailable,
}

/// The part of a bucket that one proxy may use by itself.
#[derive(Clone, Copy, Debug)]
struct Share {
    /// The number of proxies that use the bucket.
    proxies: u32,
    /// The tokens that all of them are known to have used in the current period.
    used: u64,
    /// Whether the proxy owes no tokens, so that `used` includes those of earlier outages.
    is_settled: bool,
}

impl Share {
    const WHOLE: Self = Self { proxies: 1, used: 0, is_settled: false };

    /// What a request costs the proxy's own copy of the bucket: as much as if every proxy had got such a request. A
    /// bucket that is smaller than that still allows one request.
    fn cost(self, charge: &Charge) -> u64 {
        charge.cost.saturating_mul(self.proxies.into()).min(charge.rate.burst()).max(charge.cost)
    }
}

/// Why a request is denied, with the ID of the limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Denial {
    /// The bucket has too few tokens.
    Exceeded(Arc<str>),
    /// The bucket is global, the control plane does not respond, and the limit fails closed.
    Unavailable(Arc<str>),
}

impl Denial {
    /// The HTTP status and the body of the response.
    pub fn response(&self) -> (u16, &'static str) {
        match self {
            Self::Exceeded(limit) if limit.starts_with("quota/") => (429, "quota exceeded"),
            Self::Exceeded(_) => (429, "rate limit exceeded"),
            Self::Unavailable(_) => (503, "the rate limit cannot be checked"),
        }
    }

    /// The response code details, for the access log.
    pub fn details(&self) -> String {
        match self {
            Self::Exceeded(limit) => format!("request_rate_limited[{limit}]"),
            Self::Unavailable(limit) => format!("rate_limiter_error[{limit}]"),
        }
    }
}

/// The decision about a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RateLimitDecision {
    /// Why the request is denied. `None` if it is allowed.
    pub denial: Option<Denial>,
    /// What a limit in dry run would have decided.
    pub dry_run: Option<Denial>,
    /// The status of the bucket which denies it for the longest time, else of the one with the fewest tokens.
    pub bucket_status: Option<BucketStatus>,
}

impl RateLimitDecision {
    /// The headers of the response. Source: draft-ietf-httpapi-ratelimit-headers-06, and RFC 9110 for `Retry-After`.
    pub fn headers(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
        let seconds = |status: BucketStatus| status.reset.as_secs() + u64::from(status.reset.subsec_nanos() > 0);
        let of_bucket = self.bucket_status.map(|status| {
            [
                ("ratelimit-limit", status.limit),
                ("ratelimit-remaining", status.remaining),
                ("ratelimit-reset", seconds(status)),
            ]
        });
        let retry_after = self.denial.as_ref().map(|_| ("retry-after", self.bucket_status.map_or(1, seconds).max(1)));
        of_bucket.into_iter().flatten().chain(retry_after)
    }
}

/// Tokens that a request has taken, and that [`Limiter::refund`] can return.
#[derive(Clone, Debug)]
pub struct Receipt {
    /// What was taken.
    pub charge: Charge,
    /// The share of the proxy's own bucket. `None` if the tokens were leased.
    share: Option<Share>,
    refill: Instant,
}

/// The buckets and leases of all limits.
#[derive(Debug)]
pub struct Limiter {
    /// The local buckets, by the ID of their limit.
    local: Mutex<HashMap<Arc<str>, Buckets>>,
    leases: Leases,
    buckets_max: usize,
}

impl Limiter {
    /// `buckets_max` bounds the buckets of each local limit, and all leases together.
    pub fn new(buckets_max: usize) -> Self {
        Self { local: Mutex::default(), leases: Leases::new(buckets_max), buckets_max }
    }

    /// Takes the tokens of all charges, or of none. It waits for the control plane only if a global bucket has no lease
    /// left.
    pub async fn charge(&self, charges: &[Charge]) -> RateLimitDecision {
        self.charge_with_receipts(charges).await.0
    }

    /// As [`Self::charge`]. An allowed request also gets a receipt for each bucket that it has taken tokens from.
    pub async fn charge_with_receipts(&self, charges: &[Charge]) -> (RateLimitDecision, Vec<Receipt>) {
        let mut charges: Vec<_> = charges.iter().collect();
        self.leases.sort(&mut charges);
        let mut decision = RateLimitDecision::default();
        let mut taken = Vec::new();
        let began = Instant::now();
        for (index, &charge) in charges.iter().enumerate() {
            let enforcement = charge.enforcement;
            let mut outcome = if enforcement.is_global {
                self.leases.take(charge).await
            } else {
                self.take_local(charge, Share::WHOLE)
            };
            let mut share = (!enforcement.is_global).then_some(Share::WHOLE);
            if outcome == Outcome::Unavailable && enforcement.failure_mode == FailureMode::LocalShare {
                outcome = self.take_local(charge, *share.insert(self.leases.share(charge)));
            }
            let (denial, status) = match outcome {
                Outcome::Taken(status) => {
                    taken.push(Receipt { charge: charge.clone(), share, refill: began + status.reset });
                    let is_fewest = decision.bucket_status.is_none_or(|other| status.remaining < other.remaining);
                    if is_fewest && !enforcement.is_dry_run {
                        decision.bucket_status = Some(status);
                    }
                    continue;
                }
                Outcome::Unavailable if enforcement.failure_mode == FailureMode::Open => continue,
                Outcome::Unavailable => (Denial::Unavailable(charge.limit.clone()), None),
                Outcome::Exhausted(status) => (Denial::Exceeded(charge.limit.clone()), Some(status)),
            };
            if !enforcement.is_dry_run {
                let bucket_status =
                    status.map(|status| self.longest_wait(status.until_covered(charge), &charges[index + 1..]));
                decision = RateLimitDecision { denial: Some(denial), bucket_status, ..decision };
                break;
            }
            decision.dry_run = Some(denial);
        }
        if decision.denial.is_some() {
            taken.drain(..).for_each(|receipt| self.refund(&receipt));
        }
        for Receipt { charge, refill, .. } in
            taken.iter().filter(|one| one.share.is_some() && one.charge.enforcement.is_global)
        {
            self.leases.owe(charge, *refill);
        }
        (decision, taken)
    }

    /// Returns the tokens of a receipt. What the proxy owes for the time without a control plane stays owed.
    pub fn refund(&self, Receipt { charge, share, refill }: &Receipt) {
        match share {
            // A token from before a refill must not be added to the new ones.
            _ if Instant::now() >= *refill => {}
            Some(share) => self.refund_local(charge, *share),
            None => self.leases.refund(charge),
        }
    }

    /// Leases tokens by `call` as requests need them. Never returns.
    pub async fn run<Call>(&self, call: impl Fn(LeaseTokensRequest) -> Call)
    where
        Call: Future<Output = Result<LeaseTokensResponse, Status>>,
    {
        let prune = async {
            loop {
                sleep(PRUNE_INTERVAL).await;
                let now = unix_micros(SystemTime::now());
                self.local.lock().retain(|_, buckets| buckets.prune(now));
                self.leases.prune();
            }
        };
        tokio::join!(self.leases.run(call), prune);
    }

    /// Returns all leased tokens by `call`, before the process exits. It times out after a second, and the remaining
    /// tokens are lost.
    pub async fn return_leases<Call>(&self, call: impl Fn(LeaseTokensRequest) -> Call)
    where
        Call: Future<Output = Result<LeaseTokensResponse, Status>>,
    {
        if let Err(status) = self.leases.return_all(call).await {
            tracing::warn!(error = status.message(), "cannot return the leased tokens of global rate limits");
        }
    }

    /// The state of quotas, for the process that follows this one. `None` if no quota is in use.
    pub fn save_quotas(&self) -> Option<SavedQuotas> {
        let local = self.local.lock();
        self.leases
            .save(|(limit, key)| local.get(limit).and_then(|buckets| buckets.get(key)).map_or(0, |bucket| bucket.used))
    }

    /// Continues from the state that another process has saved, and takes over the tokens that it owes.
    pub fn restore_quotas(&self, quotas: SavedQuotas) {
        self.leases.restore(quotas);
    }

    /// The status of the bucket that keeps a denied request waiting longest: the `denying` one, or another exhausted
    /// one. This takes and leases no tokens.
    fn longest_wait(&self, denying: BucketStatus, others: &[&Charge]) -> BucketStatus {
        let exhausted = others.iter().filter(|charge| !charge.enforcement.is_dry_run).filter_map(|charge| {
            let status =
                if charge.enforcement.is_global { self.leases.status(charge) } else { self.local_status(charge) };
            status.filter(|status| status.remaining < charge.cost).map(|status| status.until_covered(charge))
        });
        exhausted.chain([denying]).max_by_key(|status| status.reset).unwrap_or(denying)
    }

    fn local_status(&self, charge: &Charge) -> Option<BucketStatus> {
        let stored = self.local.lock().get(&charge.limit)?.get(&charge.key)?;
        let now = unix_micros(SystemTime::now());
        let bucket = stored.at(charge.rate, now);
        let reset = Duration::from_micros(bucket.refill_at.saturating_sub(now));
        Some(BucketStatus { limit: charge.rate.burst(), remaining: bucket.available(charge.rate), reset })
    }

    fn take_local(&self, charge: &Charge, share: Share) -> Outcome {
        let Charge { key, rate, .. } = *charge;
        let cost = share.cost(charge);
        let mut local = self.local.lock();
        // Read under the lock, so that no bucket sees time go back.
        let now = unix_micros(SystemTime::now());
        let buckets = local.entry(charge.limit.clone()).or_default();
        let bucket = buckets.get(&key).unwrap_or_default().at(rate, now);
        // The proxy's own copy counts each request once for every proxy. A quota would keep that estimate for up to a
        // month.
        let estimated = if share.is_settled && rate.is_quota() { 0 } else { bucket.used };
        let bucket = Bucket { used: estimated.max(share.used), ..bucket };
        let is_enough = bucket.available(rate) >= cost;
        let bucket = bucket.without(if is_enough { cost } else { 0 }, rate);
        buckets.insert(key, bucket, self.buckets_max, now);
        let reset = Duration::from_micros(bucket.refill_at.saturating_sub(now));
        let status = BucketStatus { limit: rate.burst(), remaining: bucket.available(rate), reset };
        if is_enough { Outcome::Taken(status) } else { Outcome::Exhausted(status) }
    }

    fn refund_local(&self, charge: &Charge, share: Share) {
        if let Some(buckets) = self.local.lock().get_mut(&charge.limit)
            && let Some(mut bucket) = buckets.get(&charge.key)
        {
            bucket.used = bucket.used.saturating_sub(share.cost(charge));
            buckets.insert(charge.key, bucket, self.buckets_max, 0);
        }
    }
}

#[cfg(test)]
mod tests;
