//! Serves the metrics of a pod's application together with those of its sidecar, so that Prometheus needs no mutual
//! TLS.
//!
//! - Only the URL of the pod's annotations is fetched, and one redirect to the same port. Nothing of a client's request
//!   reaches the application.
//! - The sidecar's metrics are served even if the application fails. A gauge then says so.

use std::{io, net::Ipv4Addr, time::Duration};

use agent::{
    WorkloadNetwork,
    probe::{ProbeFailure, fetch_from_workload},
};
use bytes::Bytes;
use http::{
    HeaderMap, HeaderValue, Response, StatusCode, Uri,
    header::{ACCEPT, LOCATION},
};
use telemetry::Telemetry;
use tokio::{
    net::TcpStream,
    sync::Mutex,
    time::{Instant, timeout},
};
use types::prometheus::Exposition;

use super::{Reply, text};

/// Two documents of this format can be concatenated, unlike those of `OpenMetrics`.
const TEXT_FORMAT: &str = "text/plain; version=0.0.4; charset=utf-8";
/// The timeout for scraping the application. It is below Prometheus' default of 10 s, so that the sidecar's metrics
/// still arrive.
const TIMEOUT: Duration = Duration::from_secs(9);
const BYTES_MAX: usize = 32 << 20;
/// How long a result is reused. The port is open to all clients, which must not be able to load the application.
const RESULT_TTL: Duration = Duration::from_secs(1);
const UP: &str = "meshstore_application_scrape_up";

/// The metrics endpoint of the application.
pub(super) struct AppMetrics {
    url: Uri,
    /// The last scrape. The lock is held during a scrape, for at most [`TIMEOUT`], so that concurrent requests share
    /// that scrape.
    last: Mutex<Option<Scrape>>,
}

struct Scrape {
    finished: Instant,
    is_up: bool,
    merged: Bytes,
}

impl AppMetrics {
    pub(super) fn new(url: Uri) -> Self {
        Self { url, last: Mutex::default() }
    }

    /// The metrics of the proxy, followed by those of the application.
    pub(super) async fn merged(&self, telemetry: &Telemetry, app: &WorkloadNetwork) -> Reply {
        let mut last = self.last.lock().await;
        if let Some(recent) = last.as_ref().filter(|last| last.finished.elapsed() < RESULT_TTL) {
            return text(StatusCode::OK, TEXT_FORMAT, recent.merged.clone());
        }
        let scraped = timeout(TIMEOUT, self.scrape(app)).await.unwrap_or(Err(ProbeFailure::Timeout(TIMEOUT)));
        if let Err(failure) = &scraped
            && last.as_ref().is_none_or(|last| last.is_up)
        {
            tracing::warn!("cannot scrape the application: {} {failure}", self.url);
        }
        let is_up = scraped.is_ok();
        let mut own = Exposition::default();
        own.gauge(UP, "Whether the sidecar has scraped its application.").set(u8::from(is_up));
        let own = telemetry.render(own);
        let merged = Bytes::from([own.as_bytes(), &scraped.unwrap_or_default(), b"\n"].concat());
        *last = Some(Scrape { finished: Instant::now(), is_up, merged: merged.clone() });
        text(StatusCode::OK, TEXT_FORMAT, merged)
    }

    async fn scrape(&self, app: &WorkloadNetwork) -> Result<Bytes, ProbeFailure> {
        let mut response = self.get(&self.url, app).await?;
        // FastAPI redirects the path of a mounted metrics application from /metrics to /metrics/.
        if let Some(url) = self.redirect_target(&response) {
            response = self.get(&url, app).await?;
        }
        if response.status().is_success() {
            Ok(response.into_body())
        } else {
            Err(ProbeFailure::Status(response.status()))
        }
    }

    fn redirect_target(&self, response: &Response<Bytes>) -> Option<Uri> {
        let location = response.headers().get(LOCATION).filter(|_| response.status().is_redirection())?;
        let location = Uri::try_from(location.as_bytes()).ok()?;
        let is_local = location.authority().is_none() || location.authority() == self.url.authority();
        let mut url = self.url.clone().into_parts();
        url.path_and_query = location.path_and_query().cloned();
        Uri::from_parts(url).ok().filter(|_| is_local)
    }

    async fn get(&self, url: &Uri, app: &WorkloadNetwork) -> Result<Response<Bytes>, ProbeFailure> {
        let address = (Ipv4Addr::LOCALHOST, self.url.port_u16().unwrap_or(80));
        let tcp = match app.connect(address.into(), None).await {
            // Istio scrapes localhost, so applications bind their metrics there.
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => TcpStream::connect(address).await?,
            connected => connected?,
        };
        let headers =
            HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static("text/plain; version=0.0.4, */*; q=0.1"))]);
        fetch_from_workload(url, headers, tcp, BYTES_MAX).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_redirect_to_the_same_port_is_followed() {
        let metrics = AppMetrics::new(Uri::from_static("http://localhost:90/m"));
        for (location, is_followed) in
            [("/m/", true), ("http://localhost:90/m/", true), ("http://localhost:91/m/", false)]
        {
            let response = Response::builder().status(307).header(LOCATION, location).body(Bytes::new()).unwrap();
            assert_eq!(
                metrics.redirect_target(&response),
                is_followed.then(|| Uri::from_static("http://localhost:90/m/"))
            );
        }
    }
}
