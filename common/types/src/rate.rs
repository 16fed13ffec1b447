//! The token buckets of rate limits and quotas. Times are microseconds of Unix time.
//!
//! - A bucket is refilled in steps, as with Envoy's `fill_interval`. So the 21st request within a minute of the first
//!   exceeds a limit of 20 a minute.
//! - The fill intervals of a day or a month follow the calendar, in UTC. Shorter ones begin with a bucket's first
//!   request.
//! - A bucket counts what was used, not what is left. So another [`Rate`] does not refill it.

use std::{collections::HashMap, sync::Arc, time::Duration};

use chrono::{DateTime, Datelike, Months, NaiveTime};

const SECOND: u64 = 1_000_000;
const DAY: u64 = 24 * 3_600 * SECOND;

/// The unit of a [`Rate`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Period {
    /// One second.
    Second,
    /// 60 seconds.
    Minute,
    /// 60 minutes.
    Hour,
    /// From midnight in UTC.
    Day,
    /// From the first of a month in UTC.
    Month,
}

impl Period {
    /// Parses its name, such as `minute`.
    pub fn parse(name: &str) -> Option<Self> {
        Some(match name {
            "second" => Self::Second,
            "minute" => Self::Minute,
            "hour" => Self::Hour,
            "day" => Self::Day,
            "month" => Self::Month,
            _ => return None,
        })
    }

    /// Its length. `None` if it follows the calendar.
    fn micros(self) -> Option<u64> {
        match self {
            Self::Second => Some(SECOND),
            Self::Minute => Some(60 * SECOND),
            Self::Hour => Some(3_600 * SECOND),
            Self::Day | Self::Month => None,
        }
    }
}

/// How many tokens a bucket holds, and how fast it is refilled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Rate {
    requests: u64,
    per: Period,
    burst: u64,
}

impl Rate {
    /// `burst` is the size of the bucket: 0 for `requests`, which it always is for a day or a month. `None` without
    /// requests.
    pub fn new(requests: u64, per: Period, burst: u64) -> Option<Self> {
        let burst = if burst == 0 || per.micros().is_none() { requests } else { burst };
        (requests > 0).then_some(Self { requests, per, burst })
    }

    /// The rate as text for messages, such as `10 per minute`.
    pub fn text(self) -> String {
        format!("{} per {}", self.requests, self.period_name())
    }

    /// The tokens that a bucket gains in one period.
    pub fn requests(self) -> u64 {
        self.requests
    }

    /// The name of its period, as [`Period::parse`] reads it.
    pub fn period_name(self) -> String {
        format!("{:?}", self.per).to_lowercase()
    }

    /// The size of a bucket.
    pub fn burst(self) -> u64 {
        self.burst
    }

    /// Whether it is per day or month.
    pub fn is_quota(self) -> bool {
        self.per.micros().is_none()
    }

    /// The time between two refills, unless it is a quota. A bucket that is smaller than `requests` is refilled more
    /// often.
    pub fn interval(self) -> Option<Duration> {
        self.interval_micros().map(Duration::from_micros)
    }

    /// The most tokens that one bucket can give within a time.
    pub fn tokens_within(self, seconds: u64) -> u64 {
        let interval = self.interval_micros().unwrap_or(if self.per == Period::Day { DAY } else { 28 * DAY });
        let refills = seconds.saturating_mul(SECOND).div_ceil(interval);
        self.burst.saturating_add(refills.saturating_mul(self.fill()))
    }

    /// How long after its next refill a bucket has regained this many tokens.
    pub fn later_refills_micros(self, tokens: u64) -> u64 {
        let refills = tokens.min(self.burst).div_ceil(self.fill()).saturating_sub(1);
        refills.saturating_mul(self.interval_micros().unwrap_or_default())
    }

    fn interval_micros(self) -> Option<u64> {
        let micros = (u128::from(self.per.micros()?) * u128::from(self.fill())).div_ceil(self.requests.into());
        Some(u64::try_from(micros).unwrap_or(u64::MAX))
    }

    /// The tokens of one refill.
    fn fill(self) -> u64 {
        self.burst.min(self.requests)
    }

    /// The first refill of a bucket whose first token is taken `now`.
    fn first_refill(self, now: u64) -> u64 {
        match self.interval_micros() {
            Some(interval) => now.saturating_add(interval),
            None if self.per == Period::Day => (now / DAY + 1).saturating_mul(DAY),
            None => next_month(now).unwrap_or(u64::MAX),
        }
    }
}

fn next_month(now: u64) -> Option<u64> {
    let today = DateTime::from_timestamp_micros(now.try_into().ok()?)?.date_naive();
    let first = today.with_day(1)?.checked_add_months(Months::new(1))?;
    first.and_time(NaiveTime::MIN).and_utc().timestamp_micros().try_into().ok()
}

/// One token bucket. The default is full.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bucket {
    /// The tokens that are missing.
    pub used: u64,
    /// The time of the next refill.
    pub refill_at: u64,
    /// When it is full again, and can be evicted.
    pub full_at: u64,
}

impl Bucket {
    /// The bucket at `now`, after the refills that are due.
    #[must_use]
    pub fn at(mut self, rate: Rate, now: u64) -> Self {
        // The period may have been shortened. A clock that steps backwards across midnight must not repeat a day.
        let longest = rate.interval_micros().unwrap_or(if rate.per == Period::Day { 2 * DAY } else { 62 * DAY });
        if self.refill_at > now.saturating_add(longest) {
            self.refill_at = rate.first_refill(now);
        }
        match (now.checked_sub(self.refill_at), rate.interval_micros()) {
            (None, _) => {}
            (Some(_), None) => self.used = 0,
            (Some(late), Some(interval)) => {
                let refills = late / interval + 1;
                self.used = self.used.min(rate.burst).saturating_sub(refills.saturating_mul(rate.fill()));
                self.refill_at = self.refill_at.saturating_add(refills.saturating_mul(interval));
            }
        }
        if self.used == 0 {
            self.refill_at = rate.first_refill(now);
        }
        self
    }

    /// The tokens that can be taken.
    pub fn available(self, rate: Rate) -> u64 {
        rate.burst.saturating_sub(self.used)
    }

    /// The bucket without these tokens. Call [`Self::at`] first.
    #[must_use]
    pub fn without(self, tokens: u64, rate: Rate) -> Self {
        let used = self.used.saturating_add(tokens);
        let later = rate.later_refills_micros(used);
        Self { used, refill_at: self.refill_at, full_at: self.refill_at.saturating_add(later) }
    }
}

/// Names a bucket among those of its limit. It is a digest, so that its size is fixed and it reveals no header or
/// address.
pub type BucketKey = [u8; 16];

/// The buckets of one limit that are not full.
#[derive(Debug, Default)]
pub struct Buckets(HashMap<BucketKey, Bucket>);

impl Buckets {
    /// A bucket as it was last stored.
    pub fn get(&self, key: &BucketKey) -> Option<Bucket> {
        self.0.get(key).copied()
    }

    /// All buckets as they were last stored.
    pub fn iter(&self) -> impl Iterator<Item = (BucketKey, Bucket)> {
        self.0.iter().map(|(key, bucket)| (*key, *bucket))
    }

    /// Stores a bucket. Beyond `max` buckets, the half with the fewest used tokens is evicted. So a flood of new keys
    /// does not refill the bucket of a heavy user.
    pub fn insert(&mut self, key: BucketKey, bucket: Bucket, max: usize, now: u64) {
        if self.0.len() >= max.max(2) && !self.0.contains_key(&key) {
            let mut all: Vec<_> = self.0.drain().filter(|(_, bucket)| bucket.full_at > now).collect();
            let kept = all.len().min(max / 2);
            if kept < all.len() {
                all.select_nth_unstable_by_key(kept, |(_, bucket)| std::cmp::Reverse(bucket.used));
            }
            self.0.extend(all.into_iter().take(kept));
        }
        self.0.insert(key, bucket);
    }

    /// Evicts the buckets that are full again. Returns whether any is left.
    pub fn prune(&mut self, now: u64) -> bool {
        self.0.retain(|_, bucket| bucket.full_at > now);
        self.0.shrink_to(2 * self.0.len());
        !self.0.is_empty()
    }
}

/// How a limit is enforced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Enforcement {
    /// Whether all proxies share its buckets.
    pub is_global: bool,
    /// Whether a request beyond it is only reported.
    pub is_dry_run: bool,
    /// What a proxy does while it cannot lease tokens of a global bucket.
    pub failure_mode: FailureMode,
}

/// How a global limit is enforced while the control plane is unavailable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureMode {
    /// Each proxy enforces its share of the limit by itself.
    LocalShare,
    /// All requests are allowed.
    Open,
    /// All requests are denied.
    Closed,
}

impl FailureMode {
    /// The mode that the fields `failOpen` and `failClosed` select. Validation rejects a limit with both.
    pub fn new(fail_open: bool, fail_closed: bool) -> Self {
        match (fail_open, fail_closed) {
            (_, true) => Self::Closed,
            (true, false) => Self::Open,
            (false, false) => Self::LocalShare,
        }
    }
}

/// What a request or a connection takes from one bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Charge {
    /// `KIND/NAMESPACE/NAME`, where the kind is `ratelimit`, or `limit` or `quota` for an `ApiProduct`.
    pub limit: Arc<str>,
    /// The bucket.
    pub key: BucketKey,
    /// The `ApiClient` that the key identifies, with the limits of an `ApiProduct`.
    pub client: Option<Arc<str>>,
    /// The bucket's size and refill.
    pub rate: Rate,
    /// The number of tokens to take.
    pub cost: u64,
    /// How the limit is enforced if the bucket lacks the tokens.
    pub enforcement: Enforcement,
}

/// A request of a known `ApiClient`, as usage reports count it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ApiCall {
    /// The namespace of the client and the product.
    pub namespace: Arc<str>,
    /// The name of the `ApiClient`.
    pub client: Arc<str>,
    /// The name of the `ApiProduct`. Empty if no product of the client has the operation.
    pub product: Arc<str>,
    /// The API operation that was called. Empty if no product of the client has it.
    pub operation: Arc<str>,
}

impl ApiCall {
    /// The client as `NAMESPACE/NAME`.
    pub fn qualified_client(&self) -> String {
        format!("{}/{}", self.namespace, self.client)
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    fn rate(requests: u64, per: Period, burst: u64) -> Rate {
        Rate::new(requests, per, burst).expect("not zero")
    }

    /// The times of those requests that get a token.
    fn allowed(rate: Rate, times: impl IntoIterator<Item = u64>) -> Vec<u64> {
        let mut bucket = Bucket::default();
        let allows = |now: &u64| {
            bucket = bucket.at(rate, *now);
            let tokens = bucket.available(rate).min(1);
            bucket = bucket.without(tokens, rate);
            tokens > 0
        };
        times.into_iter().filter(allows).collect()
    }

    #[test]
    fn a_minute_begins_with_its_first_request() {
        let seconds = (50..130).map(|second| second * SECOND);
        let expected: Vec<_> = [50, 51, 52, 110, 111, 112].map(|second| second * SECOND).into();
        assert_eq!(allowed(rate(3, Period::Minute, 0), seconds), expected);
    }

    #[test]
    fn the_burst_is_the_size_of_the_bucket() {
        let each_millisecond = || (0..3_000).map(|millis| millis * 1_000);
        assert_eq!(allowed(rate(10, Period::Second, 25), each_millisecond()).len(), 25 + 2 * 10);
        let smooth = allowed(rate(10, Period::Second, 1), each_millisecond());
        assert_eq!(smooth, (0..30).map(|step| step * SECOND / 10).collect::<Vec<_>>());
    }

    #[test]
    fn a_quota_follows_the_calendar() {
        let at = |text: &str| crate::unix_micros(DateTime::parse_from_rfc3339(text).expect("a date").into());
        let times =
            ["2028-01-31T23:59:59Z", "2028-02-01T00:00:00Z", "2028-02-29T23:59:59Z", "2028-03-01T00:00:00Z"].map(at);
        assert_eq!(allowed(rate(1, Period::Month, 0), times), [times[0], times[1], times[3]]);
        assert_eq!(allowed(rate(1, Period::Day, 0), times), times);
        let stepped_back = [times[1], times[0], times[1]];
        assert_eq!(allowed(rate(1, Period::Day, 0), stepped_back), [times[1]]);
    }

    #[test]
    fn another_rate_does_not_refill_a_bucket() {
        let hourly = rate(10, Period::Hour, 0);
        let empty = Bucket::default().at(hourly, 0).without(10, hourly);
        let available = |rate, now| empty.at(rate, 1).at(rate, now).available(rate);
        assert_eq!(available(rate(12, Period::Hour, 0), 2), 2);
        assert_eq!(available(rate(5, Period::Minute, 0), 2), 0);
        assert_eq!(available(rate(5, Period::Minute, 0), 61 * SECOND), 5);
    }

    #[test]
    fn a_flood_of_keys_is_bounded_and_refills_no_heavy_user() {
        let hourly = rate(10, Period::Hour, 0);
        let used = |tokens| Bucket::default().at(hourly, 0).without(tokens, hourly);
        let mut buckets = Buckets::default();
        buckets.insert([0xff; 16], used(10), 100, 0);
        for key in 0..10_000_u128 {
            buckets.insert(key.to_be_bytes(), used(1), 100, 0);
            assert!(buckets.0.len() <= 100);
        }
        assert_eq!(buckets.get(&[0xff; 16]), Some(used(10)));
        assert!(!buckets.prune(3_600 * SECOND));
    }

    proptest! {
        #[test]
        fn no_interval_has_more_than_the_burst_and_its_refills(
            requests in 1..20_u64, burst in 0..40_u64, gaps in vec(0..200_000_u64, 0..400),
        ) {
            let rate = rate(requests, Period::Second, burst);
            let times = allowed(rate, gaps.iter().scan(0, |now, gap| { *now += gap; Some(*now) }));
            for (first, start) in times.iter().enumerate() {
                for (count, end) in (1..).zip(&times[first..]) {
                    prop_assert!(count <= rate.burst + rate.fill() + (end - start) * requests / SECOND);
                }
            }
        }
    }
}
