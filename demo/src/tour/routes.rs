//! The steps that change routes: by version, by weight, by user, and with fault injection.

use std::time::Duration;

use http::StatusCode;

use super::{
    load_generator::{LoadGenerator, Session, Stars},
    propagation::{self, Probe, Sample},
    report::StepResult,
};
use crate::{
    apps::{App, Version},
    bookinfo::Bookinfo,
    examples::{self, Example},
    http::Client,
};

const V1: &str = "reviews-v1";
const V2: &str = "reviews-v2";
const V3: &str = "reviews-v3";
/// Requests in steps where all must get the same version.
const SAME_REQUESTS: usize = 300;
/// Requests in the step with a weighted split.
const SPLIT_REQUESTS: usize = 2_000;
/// Requests in the step with an injected delay.
const DELAYED_REQUESTS: usize = 24;
/// The delay in `ratings-delay.yaml`.
const DELAY: Duration = Duration::from_secs(2);
/// Consecutive responses of one version that rule out chance, if three versions responded before: (1/3)^20.
const STREAK_OF_ALL: usize = 20;

/// Routes all requests to version 1.
pub(super) async fn all_v1(bookinfo: &mut Bookinfo, load: &LoadGenerator) -> anyhow::Result<StepResult> {
    let propagation = reviews_change(bookinfo, examples::ALL_V1, None, STREAK_OF_ALL, V1).await?;
    let results = load.run(SAME_REQUESTS, None).await;
    Ok(StepResult {
        step: "all to v1",
        expected: format!("{SAME_REQUESTS} of {SAME_REQUESTS} pages by {V1}, no stars"),
        measured: results.summary(),
        propagation: Some(propagation),
        passed: results.all_saw(V1, Stars::None) && results.total() == SAME_REQUESTS,
    })
}

/// Routes 90 % of the requests to version 1, and 10 % to version 3.
pub(super) async fn split(bookinfo: &mut Bookinfo, load: &LoadGenerator) -> anyhow::Result<StepResult> {
    let propagation = reviews_change(bookinfo, examples::REVIEWS_90_10, None, 1, V3).await?;
    let results = load.run(SPLIT_REQUESTS, None).await;
    let (low, high) = four_sigma(SPLIT_REQUESTS, 10);
    let stable = results.by(V1);
    let canary = results.by(V3);
    Ok(StepResult {
        step: "90/10 between v1 and v3",
        expected: format!("{low} to {high} of {SPLIT_REQUESTS} by {V3} (4 sigma), the others by {V1}"),
        measured: results.summary(),
        propagation: Some(propagation),
        passed: results.failed() == 0 && stable + canary == SPLIT_REQUESTS && (low..=high).contains(&canary),
    })
}

/// Routes user jason to version 2, and all others to version 1.
pub(super) async fn by_user(
    bookinfo: &mut Bookinfo,
    load: &LoadGenerator,
    jason: &Session,
) -> anyhow::Result<StepResult> {
    let propagation = reviews_change(bookinfo, examples::REVIEWS_JASON_V2, Some("jason"), 1, V2).await?;
    let (his, others) = tokio::join!(load.run(SAME_REQUESTS, Some(jason)), load.run(SAME_REQUESTS, None));
    Ok(StepResult {
        step: "user jason to v2",
        expected: format!("jason: {SAME_REQUESTS} by {V2}, black stars; others: {SAME_REQUESTS} by {V1}"),
        measured: format!("jason: {}; others: {}", his.summary(), others.summary()),
        propagation: Some(propagation),
        passed: his.all_saw(V2, Stars::Black) && others.all_saw(V1, Stars::None),
    })
}

/// Injects errors into jason's requests for ratings.
pub(super) async fn abort(
    bookinfo: &mut Bookinfo,
    load: &LoadGenerator,
    jason: &Session,
) -> anyhow::Result<StepResult> {
    let aborted = |sample: &Sample| sample.status == StatusCode::INTERNAL_SERVER_ERROR;
    let propagation =
        propagation::measure(bookinfo.apply(examples::RATINGS_ABORT), &ratings(bookinfo, "jason"), 1, aborted).await?;
    let (his, others) = tokio::join!(load.run(SAME_REQUESTS, Some(jason)), load.run(SAME_REQUESTS, None));
    let another = ratings(bookinfo, "robin").send().await?.status;
    Ok(StepResult {
        step: "ratings abort with 500 for jason",
        expected: "jason's page shows an error for the stars; other users see no change".to_owned(),
        measured: format!("jason: {}; others: {}; ratings for robin: {another}", his.summary(), others.summary()),
        propagation: Some(propagation),
        passed: his.all_saw(V2, Stars::Missing) && others.all_saw(V1, Stars::None) && another == StatusCode::OK,
    })
}

/// Injects a delay into jason's requests for ratings.
pub(super) async fn delay(
    bookinfo: &mut Bookinfo,
    load: &LoadGenerator,
    jason: &Session,
) -> anyhow::Result<StepResult> {
    let delayed = |sample: &Sample| sample.latency() >= DELAY;
    let shown =
        propagation::measure(bookinfo.apply(examples::RATINGS_DELAY), &ratings(bookinfo, "jason"), 1, delayed).await?;
    let (his, others) = tokio::join!(load.run(DELAYED_REQUESTS, Some(jason)), load.run(SAME_REQUESTS, None));
    let another = ratings(bookinfo, "robin").send().await?.latency();
    Ok(StepResult {
        step: "ratings delayed for jason",
        expected: format!("jason's p50 at least {}, with stars; others not delayed", types::rounded_duration(DELAY)),
        measured: format!(
            "p50: jason {}, others {}; ratings for robin {}",
            types::rounded_duration(his.median()),
            types::rounded_duration(others.median()),
            types::rounded_duration(another)
        ),
        // The injected delay is subtracted, because the first delayed response arrives that much later than the new
        // route.
        propagation: Some(shown.saturating_sub(DELAY)),
        passed: his.all_saw(V2, Stars::Black)
            && his.median() >= DELAY
            && others.all_saw(V1, Stars::None)
            && others.median() < DELAY / 2
            && another < DELAY / 2,
    })
}

/// Applies a route for reviews. Returns the time until `pod` serves requests of the productpage.
pub(super) async fn reviews_change(
    bookinfo: &Bookinfo,
    example: Example,
    user: Option<&'static str>,
    streak: usize,
    pod: &str,
) -> anyhow::Result<Duration> {
    let probe = Probe {
        pod: bookinfo.topology.pod(App::Productpage, Version::V1),
        host: "reviews:9080",
        path: "/reviews/0",
        user,
        client: Client::new(),
    };
    propagation::measure(bookinfo.apply(example), &probe, streak, |sample| sample.pod().as_deref() == Some(pod)).await
}

/// Requests for ratings by reviews v2.
fn ratings<'a>(bookinfo: &'a Bookinfo, user: &'static str) -> Probe<'a> {
    let pod = bookinfo.topology.pod(App::Reviews, Version::V2);
    Probe { pod, host: "ratings:9080", path: "/ratings/0", user: Some(user), client: Client::new() }
}

/// The range of four standard deviations around the mean, for `count` events with a chance of `percent`.
fn four_sigma(count: usize, percent: usize) -> (usize, usize) {
    let mean = count * percent / 100;
    // The square of 4 * sqrt(n p (1 - p)), in integer arithmetic.
    let spread = (16 * count * percent * (100 - percent) / 10_000).isqrt();
    (mean - spread.min(mean), mean + spread)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn four_sigma_of_two_thousand_at_a_tenth() {
        assert_eq!(four_sigma(2_000, 10), (147, 253));
        assert_eq!(four_sigma(10, 1), (0, 1));
    }

    #[test]
    fn the_delay_is_the_one_in_the_example() {
        assert!(examples::RATINGS_DELAY.text.contains(&format!("fixedDelay: {}s\n", DELAY.as_secs())));
    }
}
