//! The tokens that this process has leased from global buckets.
//!
//! - A lease grows with the demand, to a fraction of a second of it. It is renewed before it is exhausted. Then no
//!   request waits.
//! - It is renewed when half of the last granted prefetch is left. What it holds beyond two prefetches is returned:
//!   those are the tokens of denied or cancelled requests.
//! - A key's first request leases only its own cost. So keys that occur once hold no tokens.
//! - A request whose full cost the bucket cannot cover leases nothing.
//! - Tokens expire when their bucket is refilled.
//! - Tokens leave the lease before the call that returns them. So a failed call loses them, and none is ever used
//!   twice.
//! - Tokens that were used without a lease are owed until their bucket is refilled. They are settled once the control
//!   plane responds again, and never twice.
//! - One call is in flight at a time, for all buckets that need tokens.

mod saved;

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use proto::ratelimit::{LeaseTokensRequest, LeaseTokensResponse, TokenLease, TokenRequest};
use tokio::{
    sync::{Notify, oneshot},
    time::{Instant, sleep, timeout, timeout_at},
};
use tonic::Status;
use types::rate::{BucketKey, Charge, Rate};

pub use self::saved::SavedQuotas;
use crate::{BucketStatus, Outcome, Share};

/// The buckets of one call.
pub const LEASES_PER_CALL_MAX: usize = 256;
/// How long a request waits for tokens, and a call for its response. After failures for this long, requests do not
/// wait.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// A prefetch gets at most this fraction of what its bucket has left.
pub const PREFETCH_DIVISOR: u64 = 16;
const RETRY_DELAY: Duration = Duration::from_millis(25);
/// A lease that is exhausted within this time is doubled. One that lasts longer is halved.
const LEASE_TARGET: Duration = Duration::from_millis(200);
/// How many tokens an idle lease may have prefetched.
const IDLE_PREFETCH_MAX: u64 = 4;
/// A lease that has lasted this long returns all but a few tokens.
const IDLE_AFTER: Duration = Duration::from_secs(30);
/// How long the denial of an empty bucket is cached. Its limit may be raised at any time.
const DENIAL_TTL: Duration = Duration::from_millis(500);

type LeaseKey = (Arc<str>, BucketKey);

#[derive(Debug)]
pub(crate) struct Leases {
    state: Mutex<LeaseTable>,
    has_queued: Notify,
    capacity: usize,
    /// See [`LeaseTokensRequest::proxy`].
    proxy: u64,
}

#[derive(Debug, Default)]
struct LeaseTable {
    leases: HashMap<LeaseKey, Lease>,
    /// The leases that wait for the next call.
    queue: VecDeque<LeaseKey>,
    /// Consecutive failures of entire calls, not of single buckets.
    failures: Failures,
    /// The last [`TokenLease::proxies`] of each limit, while a lease or the configuration has the limit's ID.
    proxies: HashMap<Arc<str>, u32>,
}

/// The first and the last of the calls that have failed in a row.
#[derive(Debug, Default)]
struct Failures(Option<(Instant, Instant)>);

impl Failures {
    fn record(&mut self, has_failed: bool, sent: Instant, now: Instant) {
        let first = self.0.filter(|(_, last)| sent < *last + 2 * WAIT_MAX).map_or(sent, |(first, _)| first);
        self.0 = has_failed.then_some((first, now));
    }

    fn is_failing(&self) -> bool {
        self.0.is_some()
    }

    /// Whether waiting is pointless. A short failure may only mean that a control plane member does not have a new
    /// limit yet.
    fn are_persistent(&self, now: Instant) -> bool {
        self.0.is_some_and(|(first, last)| now > first + WAIT_MAX && now < last + 2 * WAIT_MAX)
    }
}

#[derive(Debug)]
struct Lease {
    client: Option<Arc<str>>,
    rate: Rate,
    tokens: u64,
    expires: Instant,
    /// Tokens from before a change of the rate. They are not used, and the next call returns them.
    outdated: u64,
    /// The tokens that were used without a lease, and when their bucket is refilled.
    debt: Option<(u64, Instant)>,
    /// [`TokenLease::refill_at`].
    refill_at: u64,
    /// What the bucket had left, and when that was. `None` before the first response.
    remaining: Option<(u64, Instant)>,
    /// The tokens that the last grant had beyond those that were needed.
    size: u64,
    /// Whether the bucket has granted the last prefetch.
    may_prefetch: bool,
    /// The cost of the last request.
    cost: u64,
    /// Whether the last grant had less than was needed.
    was_refused: bool,
    /// Whether it is in the queue, or in a call.
    is_requested: bool,
    failures: Failures,
    /// Requests, with their costs.
    waiters: VecDeque<(u64, oneshot::Sender<Outcome>)>,
}

impl Lease {
    fn new(client: Option<Arc<str>>, rate: Rate, now: Instant) -> Self {
        Self {
            client,
            rate,
            tokens: 0,
            expires: now,
            outdated: 0,
            debt: None,
            refill_at: 0,
            remaining: None,
            size: 0,
            may_prefetch: false,
            cost: 1,
            was_refused: false,
            is_requested: false,
            failures: Failures::default(),
            waiters: VecDeque::new(),
        }
    }

    fn bucket_status(&self, now: Instant) -> BucketStatus {
        let remaining = self.tokens.saturating_add(self.remaining.map_or(0, |(remaining, _)| remaining));
        BucketStatus { limit: self.rate.burst(), remaining, reset: self.expires.saturating_duration_since(now) }
    }

    /// The tokens that all proxies are known to have used in the current period.
    fn used(&self, now: Instant) -> u64 {
        if now < self.expires { self.rate.burst().saturating_sub(self.bucket_status(now).remaining) } else { 0 }
    }

    /// The tokens that have not expired.
    fn held(&self, now: Instant) -> u64 {
        if now < self.expires { self.tokens } else { 0 }
    }

    /// The tokens that were used without a lease in the current period.
    fn owed(&self, now: Instant) -> u64 {
        self.debt.filter(|(_, refill)| now < *refill).map_or(0, |(tokens, _)| tokens)
    }

    /// The tokens that it should return.
    fn surplus(&self, now: Instant) -> u64 {
        if self.waiters.is_empty() { self.held(now).saturating_sub(self.size.saturating_mul(2)) } else { 0 }
    }

    /// A request that leases nothing, and returns these tokens and the outdated ones.
    fn return_request(&mut self, (limit, key): &LeaseKey, returned: u64) -> TokenRequest {
        self.tokens -= returned;
        TokenRequest {
            limit: limit.to_string(),
            key: key.to_vec().into(),
            client: self.client.as_deref().unwrap_or_default().to_owned(),
            returned: returned.saturating_add(std::mem::take(&mut self.outdated)),
            refill_at: self.refill_at,
            ..TokenRequest::default()
        }
    }

    /// Decides about a request from the lease alone. `None` if only the global bucket can decide.
    fn try_take(&mut self, cost: u64, now: Instant) -> Option<Outcome> {
        if cost > self.rate.burst() && self.remaining.is_some() {
            return Some(Outcome::Exhausted(self.bucket_status(now)));
        }
        if now >= self.expires {
            self.tokens = 0;
            return None;
        }
        if let Some(left) = self.tokens.checked_sub(cost) {
            self.tokens = left;
            return Some(Outcome::Taken(self.bucket_status(now)));
        }
        let status = self.bucket_status(now);
        let is_recent = self.remaining.is_some_and(|(_, at)| now < at + DENIAL_TTL);
        (is_recent && status.remaining < cost).then_some(Outcome::Exhausted(status))
    }

    fn request(&mut self, key: &LeaseKey, now: Instant) -> TokenRequest {
        self.waiters.retain(|(_, waiter)| !waiter.is_closed());
        let surplus = self.surplus(now);
        if surplus > 0 {
            return self.return_request(key, surplus);
        }
        let prefetch = match self.remaining {
            None => 0,
            // A request that costs more than the largest prefetch gets none. A prefetch could not cover it, and would
            // only leave the bucket short for another proxy.
            Some(_) if self.cost > (self.rate.burst() / PREFETCH_DIVISOR).max(1) => 0,
            Some((_, at)) if now < at + LEASE_TARGET => self.size.saturating_mul(2).max(1),
            Some(_) => (self.size / 2).max(1),
        };
        let held = self.held(now);
        let all_or_nothing = self.waiters.iter().any(|(cost, _)| *cost > 1);
        // After a recent denial, the call asks only for the tokens of those waiters that the bucket can still cover.
        let recent = self.remaining.filter(|(_, at)| all_or_nothing && self.was_refused && now < *at + DENIAL_TTL);
        let available = recent.map_or(u64::MAX, |(remaining, _)| remaining.saturating_add(held));
        let add = |sum: u64, cost: u64| sum.checked_add(cost).filter(|sum| *sum <= available).unwrap_or(sum);
        let waiting = self.waiters.iter().map(|(cost, _)| *cost).fold(0, add);
        TokenRequest {
            needed: waiting.saturating_sub(held),
            prefetch: prefetch.min(self.rate.burst()),
            all_or_nothing,
            ..self.return_request(key, 0)
        }
    }

    /// Adds what a call has got, and serves the waiters in order. `sent`: when the call began, which is before the
    /// control plane's clock was read.
    fn add(&mut self, request: &TokenRequest, granted: &TokenLease, sent: Instant, now: Instant) {
        let expires = sent.checked_add(Duration::from_micros(granted.ttl_micros)).unwrap_or(sent);
        // Tokens that expire while the call is in flight may be from before a refill.
        self.tokens = self.held(now).saturating_add(granted.tokens);
        self.expires = expires;
        if std::mem::replace(&mut self.refill_at, granted.refill_at) != granted.refill_at {
            // The bucket has been refilled, so the outdated tokens belong to an earlier period, and are not returned.
            self.outdated = 0;
        }
        self.was_refused = granted.tokens < request.needed;
        if request.returned == 0 || request.needed > 0 {
            self.size = granted.tokens.saturating_sub(request.needed);
            // The first call requests no prefetch.
            self.may_prefetch = self.remaining.is_none() || self.size > 0;
        }
        self.remaining = Some((granted.remaining, now));
        // Tokens that have expired in flight still serve the waiters. Otherwise a bucket that is refilled faster than a
        // round trip would serve none.
        while let Some((cost, waiter)) = self.waiters.pop_front() {
            match self.try_take(cost, sent) {
                Some(outcome) => {
                    if matches!(waiter.send(outcome), Err(Outcome::Taken(_))) {
                        self.tokens += cost;
                    }
                }
                None => return self.waiters.push_front((cost, waiter)),
            }
        }
    }
}

impl Leases {
    pub(crate) fn new(capacity: usize) -> Self {
        Self { state: Mutex::default(), has_queued: Notify::new(), capacity, proxy: rand::random() }
    }

    /// Orders the charges of a request: the local ones, and then the global ones by how many such requests their
    /// buckets can cover.
    pub(crate) fn sort(&self, charges: &mut [&Charge]) {
        if charges.iter().filter(|charge| charge.enforcement.is_global).count() < 2 {
            return charges.sort_by_key(|charge| charge.enforcement.is_global);
        }
        let now = Instant::now();
        let leases = &self.state.lock().leases;
        let requests_left = |charge: &Charge| {
            let lease = leases.get(&(charge.limit.clone(), charge.key)).filter(|lease| now < lease.expires);
            lease.map_or(charge.rate.burst(), |lease| lease.bucket_status(now).remaining) / charge.cost.max(1)
        };
        charges.sort_by_key(|charge| charge.enforcement.is_global.then(|| requests_left(charge)));
    }

    pub(crate) async fn take(&self, charge: &Charge) -> Outcome {
        match self.take_or_wait(charge) {
            Ok(outcome) => outcome,
            // Boxed, so that the future of every request does not grow by the timer.
            Err(waiter) => {
                Box::pin(timeout(WAIT_MAX, waiter)).await.ok().and_then(Result::ok).unwrap_or(Outcome::Unavailable)
            }
        }
    }

    fn take_or_wait(&self, charge: &Charge) -> Result<Outcome, oneshot::Receiver<Outcome>> {
        let now = Instant::now();
        let key = (charge.limit.clone(), charge.key);
        let LeaseTable { leases, queue, failures, .. } = &mut *self.state.lock();
        if leases.len() >= self.capacity && !leases.contains_key(&key) {
            evict(leases, queue, self.capacity / 2, now);
        }
        let lease = leases.entry(key.clone()).or_insert_with(|| Lease::new(charge.client.clone(), charge.rate, now));
        if lease.rate != charge.rate {
            // Tokens that were leased under the old rate are not used, because the limit may have been lowered.
            lease.rate = charge.rate;
            lease.outdated = lease.outdated.saturating_add(lease.held(now));
            lease.expires = now;
        }
        lease.cost = charge.cost;
        let outcome = lease.try_take(charge.cost, now);
        let runs_low =
            matches!(outcome, Some(Outcome::Taken(_))) && lease.may_prefetch && lease.tokens <= lease.size / 2;
        if (outcome.is_none() || runs_low) && !std::mem::replace(&mut lease.is_requested, true) {
            queue.push_back(key);
            self.has_queued.notify_one();
        }
        let is_failing = failures.are_persistent(now) || lease.failures.are_persistent(now);
        if outcome.is_none() && !is_failing {
            let (waiter, outcome) = oneshot::channel();
            lease.waiters.push_back((charge.cost, waiter));
            return Err(outcome);
        }
        Ok(outcome.unwrap_or(Outcome::Unavailable))
    }

    /// What the coordinator has last reported of a bucket, unless it was refilled since.
    pub(crate) fn status(&self, charge: &Charge) -> Option<BucketStatus> {
        let now = Instant::now();
        let table = self.state.lock();
        let lease = table.leases.get(&(charge.limit.clone(), charge.key))?;
        (now < lease.expires && lease.rate == charge.rate).then(|| lease.bucket_status(now))
    }

    /// This proxy's share of a bucket, by what the coordinator has last reported. Without any report, that is the whole
    /// bucket.
    pub(crate) fn share(&self, charge: &Charge) -> Share {
        let now = Instant::now();
        let LeaseTable { leases, proxies, .. } = &*self.state.lock();
        let lease = leases.get(&(charge.limit.clone(), charge.key));
        Share {
            is_settled: lease.is_some_and(|lease| lease.debt.is_none()),
            proxies: proxies.get(&charge.limit).copied().unwrap_or(1),
            used: lease.map_or(0, |lease| lease.used(now)),
        }
    }

    /// Records a request that was allowed without a lease. [`Self::take`] has queued its lease already.
    pub(crate) fn owe(&self, charge: &Charge, refill: Instant) {
        if let Some(lease) = self.state.lock().leases.get_mut(&(charge.limit.clone(), charge.key)) {
            lease.debt = Some((lease.owed(Instant::now()).saturating_add(charge.cost), refill));
        }
    }

    pub(crate) fn refund(&self, charge: &Charge) {
        let key = (charge.limit.clone(), charge.key);
        let LeaseTable { leases, queue, .. } = &mut *self.state.lock();
        let Some(lease) = leases.get_mut(&key) else { return };
        lease.tokens = lease.tokens.saturating_add(charge.cost);
        self.return_surplus(&key, lease, queue, Instant::now());
    }

    fn return_surplus(&self, key: &LeaseKey, lease: &mut Lease, queue: &mut VecDeque<LeaseKey>, now: Instant) {
        if lease.surplus(now) > 0 && !std::mem::replace(&mut lease.is_requested, true) {
            queue.push_back(key.clone());
            self.has_queued.notify_one();
        }
    }

    pub(crate) async fn return_all<Call>(&self, call: impl Fn(LeaseTokensRequest) -> Call) -> Result<(), Status>
    where
        Call: Future<Output = Result<LeaseTokensResponse, Status>>,
    {
        let now = Instant::now();
        let return_request = |(key, lease): (&LeaseKey, &mut Lease)| {
            let held = lease.held(now);
            (held > 0).then(|| lease.return_request(key, held))
        };
        let all: Vec<_> = self.state.lock().leases.iter_mut().filter_map(return_request).collect();
        for buckets in all.chunks(LEASES_PER_CALL_MAX) {
            let response =
                timeout_at(now + WAIT_MAX, call(LeaseTokensRequest { buckets: buckets.to_vec(), proxy: self.proxy }))
                    .await;
            response.unwrap_or_else(|_| Err(no_response()))?;
        }
        Ok(())
    }

    /// Evicts the leases that have expired, and shrinks those that are idle.
    pub(crate) fn prune(&self) {
        let now = Instant::now();
        let LeaseTable { leases, queue, proxies, .. } = &mut *self.state.lock();
        proxies.retain(|limit, _| Arc::strong_count(limit) > 1);
        for (key, lease) in
            leases.iter_mut().filter(|(_, lease)| lease.remaining.is_some_and(|(_, at)| now > at + IDLE_AFTER))
        {
            lease.size = lease.size.min(IDLE_PREFETCH_MAX);
            self.return_surplus(key, lease, queue, now);
        }
        leases.retain(|_, lease| lease.is_requested || now < lease.expires || lease.owed(now) > 0);
        leases.shrink_to(2 * leases.len());
    }

    pub(crate) async fn run<Call>(&self, call: impl Fn(LeaseTokensRequest) -> Call)
    where
        Call: Future<Output = Result<LeaseTokensResponse, Status>>,
    {
        let mut last_error = String::new();
        loop {
            let sent = Instant::now();
            let requests = self.next_requests(sent);
            if requests.is_empty() {
                self.has_queued.notified().await;
                continue;
            }
            let buckets = requests.iter().map(|(_, request)| request.clone()).collect();
            let response = timeout(WAIT_MAX, call(LeaseTokensRequest { buckets, proxy: self.proxy })).await;
            let response = response.unwrap_or_else(|_| Err(no_response()));
            self.apply(requests, response.as_ref().ok().map(|response| &response.leases[..]), sent);
            let error = match &response {
                Ok(response) => response.leases.iter().map(|lease| &*lease.error).find(|error| !error.is_empty()),
                Err(status) => Some(status.message()),
            };
            if let Some(error) = error.filter(|error| *error != last_error) {
                tracing::warn!(error, "cannot lease tokens of a global rate limit, will try again");
            }
            // One bucket that fails does not delay the others.
            if !response.iter().flat_map(|response| &response.leases).any(|lease| lease.error.is_empty()) {
                sleep(RETRY_DELAY).await;
            }
            if let Some(error) = error {
                error.clone_into(&mut last_error);
            }
        }
    }

    fn next_requests(&self, now: Instant) -> Vec<(LeaseKey, TokenRequest)> {
        let LeaseTable { leases, queue, failures, .. } = &mut *self.state.lock();
        let request = |key: LeaseKey| {
            let lease = leases.get_mut(&key)?;
            let mut request = lease.request(&key, now);
            // A call that fails may still have arrived. So a debt is sent only once, after a call has succeeded.
            if !failures.is_failing() && !lease.failures.is_failing() {
                request.owed = lease.owed(now);
                lease.debt = None;
            }
            Some((key, request))
        };
        queue.drain(..queue.len().min(LEASES_PER_CALL_MAX)).filter_map(request).collect()
    }

    /// Applies the result of a call to its leases. `granted` is `None` if the call has failed.
    fn apply(&self, requests: Vec<(LeaseKey, TokenRequest)>, granted: Option<&[TokenLease]>, sent: Instant) {
        let now = Instant::now();
        let LeaseTable { leases, queue, failures, proxies } = &mut *self.state.lock();
        failures.record(granted.is_none(), sent, now);
        for (index, (key, request)) in requests.into_iter().enumerate() {
            let Some(lease) = leases.get_mut(&key) else { continue };
            let granted = granted.and_then(|all| all.get(index));
            lease.failures.record(granted.is_some_and(|granted| !granted.error.is_empty()), sent, now);
            if let Some(granted) = granted.filter(|granted| granted.error.is_empty()) {
                lease.add(&request, granted, sent, now);
                proxies.insert(key.0.clone(), granted.proxies.max(1));
            }
            // The coordinator responds, but keeps refusing this bucket. Its limit or its client has been deleted.
            if granted.is_some() && lease.failures.are_persistent(now) {
                lease.debt = None;
            }
            lease.waiters.retain(|(_, waiter)| !waiter.is_closed());
            lease.is_requested = !lease.waiters.is_empty() || lease.surplus(now) > 0 || lease.owed(now) > 0;
            if lease.is_requested {
                queue.push_back(key);
            }
        }
    }
}

fn no_response() -> Status {
    Status::deadline_exceeded("the control plane does not respond")
}

/// Keeps the leases that requests wait for, and up to `kept` of those with tokens or a debt. An evicted lease loses
/// these.
fn evict(leases: &mut HashMap<LeaseKey, Lease>, queue: &mut VecDeque<LeaseKey>, mut kept: usize, now: Instant) {
    leases.retain(|_, lease| {
        let is_kept = (lease.held(now) > 0 || lease.owed(now) > 0) && kept > 0;
        kept -= usize::from(is_kept);
        is_kept || lease.waiters.iter().any(|(_, waiter)| !waiter.is_closed())
    });
    queue.retain(|key| leases.contains_key(key));
}
