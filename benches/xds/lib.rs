//! What the benchmarks of the control plane share: xDS clients, and measurements of a process.

mod session;
pub(crate) mod subscribers;
pub(crate) mod usage;

use std::time::{Duration, Instant};

use client::Client;
use proto::mesh::{ApplyRequest, Source};

/// Applies a file. Returns how long that took.
pub(crate) async fn apply(admin: &Client, text: String) -> anyhow::Result<Duration> {
    let request = ApplyRequest { sources: vec![Source { name: "mesh.yaml".to_owned(), text }], ..Default::default() };
    let sent = Instant::now();
    admin.mesh_apply(request).await?;
    Ok(sent.elapsed())
}

pub(crate) fn percentiles(mut times: Vec<Duration>, percents: &[usize]) -> String {
    times.sort_unstable();
    let at = |percent: &usize| times.get(times.len() * percent / 100).or(times.last()).copied().unwrap_or_default();
    percents.iter().map(at).map(milliseconds).collect::<Vec<_>>().join(" / ")
}

pub(crate) fn milliseconds(time: Duration) -> String {
    format!("{:.1} ms", time.as_secs_f64() * 1e3)
}
