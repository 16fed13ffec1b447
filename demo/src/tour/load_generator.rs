//! A load generator for the page, and its results.
//!
//! - A request succeeds if the page has status 200 and is complete.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use futures_util::{StreamExt, stream};
use http::{HeaderMap, HeaderValue, StatusCode, header};

use crate::http::{Call, Client, HttpError, HttpResponse};

/// Concurrent requests.
const CONCURRENCY: usize = 8;
/// Timeout of a request.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Different failures kept for the report.
const FAILURES_SHOWN: usize = 3;

/// The stars on a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stars {
    None,
    Black,
    Red,
    /// The page shows an error instead.
    Missing,
}

/// The session cookie of a signed-in user.
#[derive(Clone, Debug)]
pub(super) struct Session(HeaderValue);

/// What one page showed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PageContent {
    /// The pod that served the reviews, for example `reviews-v2`.
    pub(super) reviews: String,
    pub(super) stars: Stars,
}

/// The results of many requests.
#[derive(Clone, Debug, Default)]
pub(super) struct LoadResults {
    seen: BTreeMap<(String, Stars), usize>,
    latencies: Vec<Duration>,
    failures: Vec<String>,
    failed: usize,
}

impl LoadResults {
    fn add(&mut self, latency: Duration, outcome: Result<PageContent, String>) {
        match outcome {
            Ok(page) => {
                self.latencies.push(latency);
                *self.seen.entry((page.reviews, page.stars)).or_default() += 1;
            }
            Err(failure) => {
                self.failed += 1;
                if self.failures.len() < FAILURES_SHOWN && !self.failures.contains(&failure) {
                    self.failures.push(failure);
                }
            }
        }
    }

    /// Adds other results.
    pub(super) fn merge(&mut self, other: Self) {
        for (what, count) in other.seen {
            *self.seen.entry(what).or_default() += count;
        }
        self.latencies.extend(other.latencies);
        self.failed += other.failed;
        self.failures.extend(other.failures);
        self.failures.truncate(FAILURES_SHOWN);
    }

    /// All requests, failed ones too.
    pub(super) fn total(&self) -> usize {
        self.latencies.len() + self.failed
    }

    pub(super) fn failed(&self) -> usize {
        self.failed
    }

    /// Requests that saw reviews of this pod.
    pub(super) fn by(&self, pod: &str) -> usize {
        self.seen.iter().filter(|((seen, _), _)| seen == pod).map(|(_, count)| count).sum()
    }

    /// Whether all requests succeeded, and saw reviews of this pod with these stars.
    pub(super) fn all_saw(&self, pod: &str, stars: Stars) -> bool {
        self.failed == 0 && self.seen.keys().all(|(seen, seen_stars)| seen == pod && *seen_stars == stars)
    }

    /// The p50 latency of the successful requests.
    pub(super) fn median(&self) -> Duration {
        let mut latencies = self.latencies.clone();
        latencies.sort_unstable();
        latencies.get(latencies.len() / 2).copied().unwrap_or_default()
    }

    /// Requests by pod, and failures, for the report.
    pub(super) fn summary(&self) -> String {
        let mut pods = BTreeMap::<&str, usize>::new();
        for ((pod, _), count) in &self.seen {
            *pods.entry(pod).or_default() += count;
        }
        let mut parts: Vec<_> = pods.into_iter().map(|(pod, count)| format!("{pod} {count}")).collect();
        if self.failed > 0 {
            parts.push(format!("{} failed ({})", self.failed, self.failures.join("; ")));
        }
        parts.join(", ")
    }
}

/// Sends requests for the page.
#[derive(Clone, Debug)]
pub(super) struct LoadGenerator {
    page: SocketAddr,
    client: Client,
}

impl LoadGenerator {
    /// Creates a load generator for the gateway at the address `page`.
    pub(super) fn new(page: SocketAddr) -> Self {
        Self { page, client: Client::new() }
    }

    /// Signs in by the page's form.
    pub(super) async fn sign_in_as_jason(&self) -> anyhow::Result<Session> {
        let host = self.page.to_string();
        let response = self.client.post_form(self.call(&host, "/login", None), "username=jason&passwd=jason").await?;
        ensure!(response.status == StatusCode::FOUND, "signing in has status {}", response.status);
        let cookie = response.headers.get(header::SET_COOKIE).and_then(|value| value.to_str().ok());
        let pair = cookie.and_then(|cookie| cookie.split(';').next()).context("signing in set no cookie")?;
        Ok(Session(HeaderValue::from_str(pair)?))
    }

    /// Opens the page `count` times, several times concurrently.
    pub(super) async fn run(&self, count: usize, session: Option<&Session>) -> LoadResults {
        let mut results = LoadResults::default();
        let mut outcomes = stream::iter(0..count).map(|_| self.once(session)).buffer_unordered(CONCURRENCY);
        while let Some((latency, outcome)) = outcomes.next().await {
            results.add(latency, outcome);
        }
        results
    }

    /// Opens the page repeatedly while `on` is true.
    pub(super) async fn run_while(&self, on: impl Fn() -> bool, on_request: impl Fn()) -> LoadResults {
        let mut results = LoadResults::default();
        while on() {
            let (latency, outcome) = self.once(None).await;
            results.add(latency, outcome);
            on_request();
        }
        results
    }

    async fn once(&self, session: Option<&Session>) -> (Duration, Result<PageContent, String>) {
        let start = Instant::now();
        let host = self.page.to_string();
        let response = self.client.get(self.call(&host, "/productpage", session)).await;
        (start.elapsed(), seen(response))
    }

    fn call<'a>(&self, host: &'a str, path: &'a str, session: Option<&Session>) -> Call<'a> {
        let headers = session.map(|Session(cookie)| (header::COOKIE, cookie.clone()));
        Call { to: self.page, host, path, headers: HeaderMap::from_iter(headers), timeout: TIMEOUT }
    }
}

fn seen(response: Result<HttpResponse, HttpError>) -> Result<PageContent, String> {
    let response = response.map_err(|error| error.to_string())?;
    let html = response.text();
    if response.status != StatusCode::OK {
        return Err(format!("status {}", response.status.as_u16()));
    }
    if let Some(code) = between(&html, "data-failed=\"", "\"") {
        return Err(format!("a part of the page failed with status {code}"));
    }
    let reviews = between(&html, "data-service=\"reviews\" data-pod=\"", "\"").ok_or("a page without reviews")?;
    Ok(PageContent { reviews: reviews.to_owned(), stars: stars(&html) })
}

fn stars(html: &str) -> Stars {
    let marks =
        [("class=\"missing\"", Stars::Missing), ("class=\"black\"", Stars::Black), ("class=\"red\"", Stars::Red)];
    marks.into_iter().find(|(mark, _)| html.contains(mark)).map_or(Stars::None, |(_, stars)| stars)
}

fn between<'a>(text: &'a str, before: &str, after: &str) -> Option<&'a str> {
    let (_, rest) = text.split_once(before)?;
    rest.split_once(after).map(|(inside, _)| inside)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn page(status: StatusCode, body: &'static str) -> Result<PageContent, String> {
        seen(Ok(HttpResponse { status, headers: HeaderMap::new(), body: Bytes::from_static(body.as_bytes()) }))
    }

    #[test]
    fn only_a_whole_page_is_a_success() {
        let whole = "<section data-service=\"reviews\" data-pod=\"reviews-v3\"><span class=\"red\">";
        let expected = PageContent { reviews: "reviews-v3".to_owned(), stars: Stars::Red };
        assert_eq!(page(StatusCode::OK, whole), Ok(expected));
        assert!(page(StatusCode::BAD_GATEWAY, whole).is_err());
        assert!(page(StatusCode::OK, "<section data-service=\"details\" data-failed=\"503\">").is_err());
        assert!(page(StatusCode::OK, "").is_err());
    }

    #[test]
    fn results_add_up() {
        let served_by = |pod: &str| Ok(PageContent { reviews: pod.to_owned(), stars: Stars::None });
        let mut results = LoadResults::default();
        for (milliseconds, outcome) in
            [(1, served_by("a")), (9, served_by("a")), (5, served_by("b")), (7, Err("x".to_owned()))]
        {
            results.add(Duration::from_millis(milliseconds), outcome);
        }
        let mut twice = results.clone();
        twice.merge(results.clone());
        assert_eq!((results.total(), results.failed(), results.by("a"), results.by("b")), (4, 1, 2, 1));
        assert_eq!(results.median(), Duration::from_millis(5));
        assert_eq!(results.summary(), "a 2, b 1, 1 failed (x)");
        assert_eq!((twice.total(), twice.failed(), twice.by("a")), (8, 2, 4));
        assert!(!results.all_saw("a", Stars::None));
    }
}
