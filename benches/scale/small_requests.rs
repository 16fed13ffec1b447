//! A client with small puts and gets, a few hundred a second. It measures their latency while the server does something
//! large.

use std::time::{Duration, Instant};

use tokio::{sync::oneshot, task::JoinHandle};

use super::client::Client;

/// Interval between two requests.
const PAUSE: Duration = Duration::from_millis(2);

/// The running client.
pub(crate) struct SmallRequests {
    stop: oneshot::Sender<()>,
    running: JoinHandle<anyhow::Result<Latencies>>,
}

/// The sorted latencies of all requests.
#[derive(Default)]
pub(crate) struct Latencies {
    puts: Vec<Duration>,
    gets: Vec<Duration>,
}

impl SmallRequests {
    pub(crate) fn start(client: Client) -> Self {
        let (stop, stopped) = oneshot::channel();
        Self { stop, running: tokio::spawn(run(client, stopped)) }
    }

    pub(crate) async fn stop(self) -> anyhow::Result<Latencies> {
        // Sending fails if the client has exited with an error. The next line returns that error.
        let _exited = self.stop.send(()).is_err();
        self.running.await?
    }

    /// Measures for `span` on an idle server.
    pub(crate) async fn baseline(client: Client, span: Duration) -> anyhow::Result<Latencies> {
        let requests = Self::start(client);
        tokio::time::sleep(span).await;
        requests.stop().await
    }
}

async fn run(client: Client, mut stopped: oneshot::Receiver<()>) -> anyhow::Result<Latencies> {
    let mut seen = Latencies::default();
    while stopped.try_recv() == Err(oneshot::error::TryRecvError::Empty) {
        let begun = Instant::now();
        client.put("small", 256).await?;
        seen.puts.push(begun.elapsed());
        let begun = Instant::now();
        client.get("small").await?;
        seen.gets.push(begun.elapsed());
        tokio::time::sleep(PAUSE).await;
    }
    seen.puts.sort();
    seen.gets.sort();
    Ok(seen)
}

impl std::fmt::Display for Latencies {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "put {}, get {}", latencies(&self.puts), latencies(&self.gets))
    }
}

/// The median, 99th percentile and maximum of a sorted list.
pub(crate) fn latencies(ordered: &[Duration]) -> String {
    let at = |numerator: usize| ordered.get((ordered.len() * numerator / 100).min(ordered.len().saturating_sub(1)));
    let ms = |span: Option<&Duration>| span.map_or(0.0, |span| span.as_secs_f64() * 1000.0);
    format!("p50 {:.1} p99 {:.1} max {:.1} ms", ms(at(50)), ms(at(99)), ms(ordered.last()))
}
