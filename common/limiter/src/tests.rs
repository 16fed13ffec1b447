use std::{
    future::ready,
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

use proto::ratelimit::{ReportUsageRequest, TokenLease, TokenRequest};
use types::rate::{ApiCall, Enforcement, Period, Rate};

use super::*;

fn charge(limit: &str, requests: u64, is_global: bool) -> Charge {
    Charge {
        limit: limit.into(),
        key: [0; 16],
        client: None,
        rate: Rate::new(requests, Period::Hour, 0).expect("not zero"),
        cost: 1,
        enforcement: Enforcement { is_global, is_dry_run: false, failure_mode: FailureMode::LocalShare },
    }
}

/// Runs `test` concurrently with the limiter's task.
async fn with_control_plane(
    limiter: &Limiter,
    control_plane: impl Fn(LeaseTokensRequest) -> Result<LeaseTokensResponse, Status>,
    test: impl Future<Output = ()>,
) {
    tokio::select! {
        () = limiter.run(|request| ready(control_plane(request))) => unreachable!("it never returns"),
        () = test => {}
    }
}

fn grant_all(request: &LeaseTokensRequest) -> LeaseTokensResponse {
    let lease = |tokens| TokenLease { tokens, remaining: 1 << 30, ttl_micros: 1 << 40, ..TokenLease::default() };
    LeaseTokensResponse { leases: request.buckets.iter().map(|one| lease(one.needed + one.prefetch)).collect() }
}

#[tokio::test]
async fn a_denied_request_costs_the_other_limits_nothing() {
    let limiter = Limiter::new(10);
    let both = [charge("wide", 3, false), charge("narrow", 1, false)];
    assert_eq!(limiter.charge(&both).await.bucket_status.map(|one| one.remaining), Some(0));
    for _ in 0..5 {
        let decision = limiter.charge(&both).await;
        assert_eq!(decision.denial, Some(Denial::Exceeded("narrow".into())));
        assert!(decision.headers().any(|(name, seconds)| name == "retry-after" && seconds > 3_000));
    }
    assert_eq!(limiter.charge(&both[..1]).await.bucket_status.map(|one| one.remaining), Some(1));
}

#[tokio::test(start_paused = true)]
async fn a_client_beyond_its_own_limit_leases_nothing_of_a_shared_one() {
    let limiter = Limiter::new(10);
    let control_plane = |request: LeaseTokensRequest| {
        assert!(request.buckets.iter().all(|one| one.limit == "own"), "{request:?}");
        Ok(LeaseTokensResponse { leases: vec![TokenLease { ttl_micros: 1 << 40, ..TokenLease::default() }] })
    };
    let charges = [charge("shared", 90, true), charge("own", 9, true)];
    let denied = async { assert_eq!(limiter.charge(&charges).await.denial, Some(Denial::Exceeded("own".into()))) };
    with_control_plane(&limiter, control_plane, denied).await;
}

#[tokio::test(start_paused = true)]
async fn a_costly_request_prefetches_nothing() {
    let limiter = Limiter::new(10);
    let control_plane = |request: LeaseTokensRequest| {
        assert_eq!(request.buckets[0].prefetch, 0);
        Ok(grant_all(&request))
    };
    let traffic = async {
        for _ in 0..3 {
            assert_eq!(limiter.charge(&[Charge { cost: 50, ..charge("a", 100, true) }]).await.denial, None);
        }
    };
    with_control_plane(&limiter, control_plane, traffic).await;
}

#[tokio::test]
async fn a_dry_run_only_reports() {
    let limiter = Limiter::new(10);
    let mut dry = charge("dry", 1, false);
    dry.enforcement.is_dry_run = true;
    let dry = [dry];
    assert_eq!(limiter.charge(&dry).await, RateLimitDecision::default());
    let expected = RateLimitDecision { dry_run: Some(Denial::Exceeded("dry".into())), ..RateLimitDecision::default() };
    assert_eq!(limiter.charge(&dry).await, expected);
}

#[tokio::test(start_paused = true)]
async fn steady_traffic_hardly_waits_and_leases_a_fraction_of_a_second() {
    let limiter = Limiter::new(10);
    let waited = AtomicU64::new(0);
    let leased = AtomicU64::new(0);
    let control_plane = |request: LeaseTokensRequest| {
        waited.fetch_add(request.buckets[0].needed, Relaxed);
        leased.fetch_add(request.buckets[0].needed + request.buckets[0].prefetch, Relaxed);
        Ok(grant_all(&request))
    };
    let traffic = async {
        for _ in 0..10_000 {
            assert_eq!(limiter.charge(&[charge("global", 1 << 30, true)]).await.denial, None);
            sleep(Duration::from_millis(1)).await;
        }
    };
    with_control_plane(&limiter, control_plane, traffic).await;
    assert!(waited.load(Relaxed) <= 2, "{waited:?}");
    assert!(leased.load(Relaxed) < 11_000, "{leased:?}");
}

#[tokio::test(start_paused = true)]
async fn a_changed_rate_and_an_idle_lease_return_their_tokens() {
    let limiter = Limiter::new(10);
    let leased = AtomicU64::new(0);
    let control_plane = |request: LeaseTokensRequest| {
        leased.fetch_add(request.buckets[0].needed + request.buckets[0].prefetch, Relaxed);
        leased.fetch_sub(request.buckets[0].returned, Relaxed);
        Ok(grant_all(&request))
    };
    let burst = async |requests, count| {
        let quota =
            [Charge { rate: Rate::new(requests, Period::Month, 0).expect("not zero"), ..charge("quota", 1, true) }];
        for _ in 0..count {
            assert_eq!(limiter.charge(&quota).await.denial, None);
        }
    };
    let traffic = async {
        burst(1_000_000, 200).await;
        assert!(leased.load(Relaxed) > 220, "there is a prefetch");
        sleep(Duration::from_mins(2)).await;
        assert_eq!(leased.load(Relaxed), 208);
        burst(1, 1).await;
        assert_eq!(leased.load(Relaxed), 202, "with a prefetch of one");
    };
    with_control_plane(&limiter, control_plane, traffic).await;
}

#[tokio::test(start_paused = true)]
async fn without_the_control_plane_a_limit_fails_closed_or_open_and_recovers() {
    let limiter = Limiter::new(10);
    let is_up = AtomicBool::new(false);
    let control_plane =
        |request| if is_up.load(Relaxed) { Ok(grant_all(&request)) } else { Err(Status::unavailable("down")) };
    let [closed, open] = [FailureMode::Closed, FailureMode::Open].map(|failure_mode| {
        let charge = charge("global", 5, true);
        [Charge { enforcement: Enforcement { failure_mode, ..charge.enforcement }, ..charge }]
    });
    let outage = async {
        assert_eq!(limiter.charge(&closed).await.denial, Some(Denial::Unavailable("global".into())));
        sleep(Duration::from_millis(100)).await;
        let start = Instant::now();
        assert_eq!(limiter.charge(&open).await.denial, None);
        assert!(start.elapsed().is_zero(), "a known outage delays no request");
        is_up.store(true, Relaxed);
        sleep(Duration::from_millis(100)).await;
        assert_eq!(limiter.charge(&closed).await.denial, None);
    };
    with_control_plane(&limiter, control_plane, outage).await;
}

#[tokio::test(start_paused = true)]
async fn without_the_control_plane_a_proxy_uses_its_share_and_settles_it_once() {
    let limiter = Limiter::new(10);
    let is_up = AtomicBool::new(true);
    let settled = AtomicU64::new(0);
    let control_plane = |request: LeaseTokensRequest| {
        if !is_up.load(Relaxed) {
            return Err(Status::unavailable("down"));
        }
        let TokenRequest { needed, owed, .. } = request.buckets[0];
        settled.fetch_add(owed, Relaxed);
        let lease = TokenLease { tokens: needed, remaining: 40, proxies: 4, ttl_micros: 1 << 40, ..Default::default() };
        Ok(LeaseTokensResponse { leases: vec![lease] })
    };
    let limit = [Charge { rate: Rate::new(100, Period::Month, 0).unwrap(), ..charge("global", 100, true) }];
    let denied_by_another = [limit[0].clone(), Charge { cost: 2_000, ..charge("other", 1_000, true) }];
    let outage = async {
        assert_eq!(limiter.charge(&limit).await.denial, None);
        is_up.store(false, Relaxed);
        for _ in 0..10 {
            assert!(limiter.charge(&denied_by_another).await.denial.is_some());
            assert_eq!(limiter.charge(&limit).await.denial, None, "a quarter of the 40 tokens that were left");
        }
        assert_eq!(limiter.charge(&limit).await.denial, Some(Denial::Exceeded("global".into())));
        is_up.store(true, Relaxed);
        sleep(Duration::from_secs(1)).await;
        assert_eq!(settled.load(Relaxed), 10);
        is_up.store(false, Relaxed);
        assert_eq!(
            limiter.charge(&limit).await.denial,
            None,
            "the next outage starts from what the coordinator reports"
        );
    };
    with_control_plane(&limiter, control_plane, outage).await;
}

#[tokio::test(start_paused = true)]
async fn restarts_during_an_outage_neither_renew_a_quota_nor_lose_its_debt() {
    let quota = [Charge { rate: Rate::new(10, Period::Month, 0).unwrap(), ..charge("quota", 10, true) }];
    let restarted = |old: &Limiter| {
        let new = Limiter::new(10);
        new.restore_quotas(old.save_quotas().expect("a quota"));
        new
    };
    let mut limiter = Limiter::new(10);
    for expected in [6, 4, 0] {
        let traffic = async {
            for request in 0..6 {
                assert_eq!(limiter.charge(&quota).await.denial.is_none(), request < expected);
            }
        };
        with_control_plane(&limiter, |_| Err(Status::unavailable("down")), traffic).await;
        limiter = restarted(&limiter);
    }
    let settled = AtomicU64::new(0);
    let control_plane = |request: LeaseTokensRequest| {
        settled.fetch_add(request.buckets[0].owed, Relaxed);
        Ok(grant_all(&request))
    };
    with_control_plane(&limiter, control_plane, sleep(Duration::from_secs(1))).await;
    assert_eq!(settled.load(Relaxed), 10);
}

#[tokio::test(start_paused = true)]
async fn a_debt_ends_with_its_period() {
    let limiter = Limiter::new(10);
    let is_up = AtomicBool::new(false);
    let control_plane = |request: LeaseTokensRequest| {
        assert_eq!(request.buckets[0].owed, 0);
        if is_up.load(Relaxed) { Ok(grant_all(&request)) } else { Err(Status::unavailable("down")) }
    };
    let limit = [charge("global", 100, true)];
    let outage = async {
        assert_eq!(limiter.charge(&limit).await.denial, None, "it has never had a lease");
        sleep(Duration::from_mins(61)).await;
        is_up.store(true, Relaxed);
        for _ in 0..2 {
            assert_eq!(limiter.charge(&limit).await.denial, None);
        }
    };
    with_control_plane(&limiter, control_plane, outage).await;
}

#[tokio::test(start_paused = true)]
async fn usage_is_reported_as_totals_until_it_is_stored() {
    let counters = UsageCounters::default();
    let call =
        ApiCall { namespace: "shop".into(), client: "acme".into(), product: "free".into(), operation: "list".into() };
    let reports = Mutex::new(Vec::new());
    let control_plane = |report: ReportUsageRequest| {
        let mut reports = reports.lock();
        reports.push(report.usage[0].requests);
        if reports.len() == 2 {
            counters.count(call.clone(), 200);
        }
        ready(if reports.len() == 1 { Err(Status::unavailable("down")) } else { Ok(()) })
    };
    counters.count(call.clone(), 200);
    counters.count(call.clone(), 200);
    counters.flush(control_plane, Duration::from_mins(1)).await;
    assert_eq!(*reports.lock(), [2, 2, 3]);
}

#[tokio::test(start_paused = true)]
async fn retry_after_is_the_longest_wait() {
    let short = Charge { rate: Rate::new(1, Period::Minute, 0).unwrap(), ..charge("short", 1, false) };
    let costly = Charge { rate: Rate::new(1, Period::Minute, 60).unwrap(), cost: 60, ..charge("costly", 1, false) };
    for long in [charge("local", 1, false), charge("global", 1, true), costly] {
        let limiter = Limiter::new(10);
        let last_token = TokenLease { tokens: 1, ttl_micros: 1 << 40, ..TokenLease::default() };
        let both = [short.clone(), long];
        let traffic = async {
            assert_eq!(limiter.charge(&both).await.denial, None);
            let decision = limiter.charge(&both).await;
            assert!(decision.headers().any(|(name, seconds)| name == "retry-after" && seconds > 3_000), "{both:?}");
        };
        with_control_plane(&limiter, |_| Ok(LeaseTokensResponse { leases: vec![last_token.clone()] }), traffic).await;
    }
}
