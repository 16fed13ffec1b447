//! Measures the time from the commit of a route until traffic follows it, with our proxy and with Envoy, and from
//! the revocation of a workload until our proxy has closed its connection.
//!
//! Load: one member, one of our sidecars, and an unmodified Envoy on delta xDS with the same configuration. A route is
//! changed repeatedly. A client at each proxy sends requests over one connection until it gets the new response.
//! Unit: milliseconds to the first new response, from sending the apply call (which includes validation, the
//! transaction and its fsync), and from the call's return. The latter is 0 if the traffic changed before the call
//! returned.
//!
//! `cargo bench --bench propagation -- --flips 200`. `scripts/setup.sh test` installs Envoy.

#![expect(clippy::print_stdout, reason = "a benchmark prints what it measured")]

#[allow(dead_code, unused_imports, reason = "the end-to-end tests' own harness, of which this uses a part")]
#[expect(clippy::unwrap_used, reason = "a harness fails by panicking")]
#[path = "../../tests/end_to_end"]
mod end_to_end {
    pub(crate) mod envoy;
}

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use anyhow::Context;
use bytes::Bytes;
use clap::Parser;
use client::{Client, ca::RevocationTarget};
use end_to_end::envoy::{Envoy, Protocol, revocation::Workload};
use http_body_util::{BodyExt, Empty};
use hyper_util::{client::legacy::connect::HttpConnector, rt::TokioExecutor};
use proto::mesh::{ApplyRequest, Source};

/// Timeout for one change.
const DEADLINE: Duration = Duration::from_secs(10);

/// Measures the propagation delay of a route change.
#[derive(Debug, Parser)]
struct Args {
    /// Number of changes of the route.
    #[arg(long, default_value_t = 200)]
    flips: usize,
    /// Number of revoked workloads.
    #[arg(long, default_value_t = 50)]
    revocations: usize,
    /// Given by `cargo bench`.
    #[arg(long, hide = true)]
    bench: bool,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    let mut mesh = harness::Mesh::start(&["bookinfo-ratings", "bookinfo-reviews"]).await;
    mesh.apply_examples(&["services.yaml", "destination-rules.yaml", "peer-authentication.yaml"]).await;
    let sidecar = mesh.start_pod("ratings", "bookinfo-ratings").await;
    let envoy = Envoy::start(&mut mesh, Protocol::Delta).await;
    let admin = mesh.administrator();
    let proxies = [("meshstore", sidecar.outbound), ("envoy", envoy.outbound)];
    flip(&admin, &proxies.map(|(_, outbound)| outbound), usize::MAX).await?;

    let mut samples: [Vec<Sample>; 2] = Default::default();
    for number in 0..args.flips {
        let flipped = flip(&admin, &proxies.map(|(_, outbound)| outbound), number).await?;
        for (samples, sample) in samples.iter_mut().zip(flipped) {
            samples.push(sample);
        }
    }
    println!("{} flips; ms from sending the apply call, and from its return", args.flips);
    println!(
        "{:10} {:>9} {:>9} {:>9} {:>12} {:>12}",
        "proxy", "sent p50", "sent p99", "sent max", "returned p50", "returned p99"
    );
    for ((name, _), samples) in proxies.iter().zip(&samples) {
        let sent = |percent| percentile(samples, percent, |sample| sample.since_sent);
        let returned = |percent| percentile(samples, percent, |sample| sample.since_returned);
        println!(
            "{name:10} {:>9.2} {:>9.2} {:>9.2} {:>12.2} {:>12.2}",
            sent(50),
            sent(99),
            sent(100),
            returned(50),
            returned(99)
        );
    }
    let mut revocations = Vec::new();
    for number in 0..args.revocations {
        revocations.push(revoke(&admin, &mesh, sidecar.inbound, &format!("stolen-{number}")).await?);
    }
    let sent = |percent| percentile(&revocations, percent, |sample| sample.since_sent);
    println!("{} revocations; ms from sending the call until our proxy has closed the connection", args.revocations);
    println!("p50 {:.2}, p99 {:.2}, max {:.2}", sent(50), sent(99), sent(100));
    Ok(())
}

/// Revokes a workload that has an open connection, and waits until the proxy closes that.
async fn revoke(admin: &Client, mesh: &harness::Mesh, to: SocketAddr, service_account: &str) -> anyhow::Result<Sample> {
    let workload = Workload::join(mesh, service_account).await;
    let connection = workload.connect(to).await.context("no connection")?;
    let sent = Instant::now();
    let closed = tokio::spawn(async move {
        connection.closed().await;
        Instant::now()
    });
    admin.revoke(RevocationTarget::Identity(format!("default/{service_account}")), "benchmark").await?;
    let returned = Instant::now();
    let closed = tokio::time::timeout(DEADLINE, closed).await.context("the connection stays open")??;
    Ok(Sample { since_sent: closed - sent, since_returned: closed.saturating_duration_since(returned) })
}

/// The duration of one change at one proxy.
#[derive(Clone, Copy, Debug)]
struct Sample {
    since_sent: Duration,
    since_returned: Duration,
}

/// Applies the next route and waits until all proxies use it.
async fn flip(admin: &Client, proxies: &[SocketAddr], number: usize) -> anyhow::Result<Vec<Sample>> {
    let response = format!("flip-{number}");
    let watchers: Vec<_> =
        proxies.iter().map(|&proxy| tokio::spawn(first_new_response(proxy, response.clone()))).collect();
    let source = Source { name: "flip.yaml".to_owned(), text: route(&response) };
    let request = ApplyRequest { sources: vec![source], ..ApplyRequest::default() };
    let sent = Instant::now();
    admin.mesh_apply(request).await?;
    let returned = Instant::now();
    let mut samples = Vec::new();
    for watcher in watchers {
        let changed = tokio::time::timeout(DEADLINE, watcher).await.context("the traffic did not change")???;
        samples
            .push(Sample { since_sent: changed - sent, since_returned: changed.saturating_duration_since(returned) });
    }
    Ok(samples)
}

/// Sends requests until the response is the new one.
async fn first_new_response(proxy: SocketAddr, expected: String) -> anyhow::Result<Instant> {
    let client = hyper_util::client::legacy::Client::builder(TokioExecutor::new())
        .build::<_, Empty<Bytes>>(HttpConnector::new());
    loop {
        let request = http::Request::get(format!("http://{proxy}/flip")).header(http::header::HOST, "ratings:9080");
        let response = client.request(request.body(Empty::new())?).await?;
        if response.into_body().collect().await?.to_bytes() == expected.as_bytes() {
            return Ok(Instant::now());
        }
    }
}

/// A route with a direct response, so that no upstream affects the measurement.
fn route(response: &str) -> String {
    format!(
        "apiVersion: networking.istio.io/v1\n\
         kind: VirtualService\n\
         metadata: {{name: flip, namespace: default}}\n\
         spec:\n  hosts: [ratings]\n  http:\n  - directResponse: {{status: 200, body: {{string: {response}}}}}\n"
    )
}

fn percentile(samples: &[Sample], percent: usize, figure: impl Fn(&Sample) -> Duration) -> f64 {
    let mut figures: Vec<Duration> = samples.iter().map(figure).collect();
    figures.sort_unstable();
    let at = (figures.len() * percent / 100).min(figures.len() - 1);
    figures[at].as_secs_f64() * 1e3
}
