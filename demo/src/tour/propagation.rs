//! Measures the propagation delay of a configuration change.
//!
//! - The delay starts with the apply call, and ends with the first response that only the new route can give. It
//!   includes validation, commit, the proxy's update and one request.

use std::{
    future::Future,
    time::{Duration, Instant},
};

use anyhow::{Context, anyhow};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use serde_json::Value;

use crate::{
    http::{Call, Client, HttpResponse},
    topology::Pod,
};

/// Timeout for a change to propagate.
const TIMEOUT: Duration = Duration::from_secs(30);
const END_USER: HeaderName = HeaderName::from_static("end-user");

/// Sends requests through a pod's sidecar, like its app.
#[derive(Debug)]
pub(super) struct Probe<'a> {
    pub(super) pod: &'a Pod,
    /// The service to call, for example `reviews:9080`.
    pub(super) host: &'static str,
    pub(super) path: &'static str,
    pub(super) user: Option<&'static str>,
    pub(super) client: Client,
}

/// A response to a probe, with its times.
#[derive(Debug)]
pub(super) struct Sample {
    pub(super) sent: Instant,
    pub(super) received: Instant,
    pub(super) status: StatusCode,
    response: HttpResponse,
}

impl Sample {
    /// The pod that responded, if the app reports it.
    pub(super) fn pod(&self) -> Option<String> {
        let body: Value = serde_json::from_slice(&self.response.body).ok()?;
        body["podname"].as_str().map(str::to_owned)
    }

    pub(super) fn text(&self) -> String {
        self.response.text()
    }

    pub(super) fn latency(&self) -> Duration {
        self.received - self.sent
    }
}

impl Probe<'_> {
    pub(super) async fn send(&self) -> anyhow::Result<Sample> {
        let user = self.user.map(|user| (END_USER, HeaderValue::from_static(user)));
        let headers = HeaderMap::from_iter(user);
        let call = Call { to: self.pod.outbound, host: self.host, path: self.path, headers, timeout: TIMEOUT };
        let sent = Instant::now();
        let response = self.client.get(call).await.with_context(|| format!("cannot reach {}", self.host))?;
        Ok(Sample { sent, received: Instant::now(), status: response.status, response })
    }

    /// Sends requests until `streak` consecutive responses are `new`. Returns the time of the first of them.
    async fn until(&self, streak: usize, new: impl Fn(&Sample) -> bool) -> anyhow::Result<Instant> {
        let mut first = None;
        let mut length = 0;
        loop {
            let sample = self.send().await?;
            if !new(&sample) {
                (first, length) = (None, 0);
                continue;
            }
            length += 1;
            let since = *first.get_or_insert(sample.received);
            if length >= streak {
                return Ok(since);
            }
        }
    }
}

/// Applies a change while probing, and returns its propagation delay.
///
/// `streak`: how many consecutive responses must be `new` to rule out chance.
pub(super) async fn measure(
    apply: impl Future<Output = anyhow::Result<()>>,
    probe: &Probe<'_>,
    streak: usize,
    new: impl Fn(&Sample) -> bool,
) -> anyhow::Result<Duration> {
    let start = Instant::now();
    let observed = async {
        let observed = tokio::time::timeout(TIMEOUT, probe.until(streak, new)).await;
        observed.map_err(|_| anyhow!("the change had no effect on traffic within {} s", TIMEOUT.as_secs()))?
    };
    let ((), observed) = tokio::try_join!(apply, observed)?;
    Ok(observed.saturating_duration_since(start))
}
