//! Workloads, and their measured results.

use std::{
    fmt,
    num::NonZeroU32,
    str::FromStr,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use tokio::task::JoinSet;

use super::{
    client::{Client, KEYS},
    cluster,
    server::Server,
    threads::Threads,
    watchers,
};

/// Maximum number of connections for a workload.
const CONNECTIONS_MAX: usize = 8;
/// Warm-up before a measurement.
const WARM_UP: Duration = Duration::from_millis(500);
/// Writers during `watch`.
const WRITERS: usize = 8;

/// Closed loops of one operation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Workload {
    operation: Operation,
    /// Number of tasks; for `watch`, of watchers.
    clients: usize,
    /// Requests a second, of all tasks together. `None`: as many as the server can handle.
    rate: Option<NonZeroU32>,
}

/// The operation that each task repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Put,
    Get,
    Serializable,
    Range,
    Txn,
    KeepAlive,
    Watch,
}

const OPERATIONS: [(&str, Operation); 7] = [
    ("put", Operation::Put),
    ("get", Operation::Get),
    ("serializable", Operation::Serializable),
    ("range", Operation::Range),
    ("txn", Operation::Txn),
    ("lease", Operation::KeepAlive),
    ("watch", Operation::Watch),
];

impl FromStr for Workload {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let (text, rate) = match text.split_once('@') {
            Some((text, rate)) => (text, Some(rate.parse()?)),
            None => (text, None),
        };
        let (name, clients) = text.split_once(':').context("write OPERATION:CLIENTS, for example put:64")?;
        let operation = OPERATIONS.iter().find(|(known, _)| *known == name).map(|&(_, operation)| operation);
        let known = || format!("{name:?} is none of {:?}", OPERATIONS.map(|(name, _)| name));
        Ok(Self { operation: operation.with_context(known)?, clients: clients.parse()?, rate })
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = OPERATIONS.iter().find(|(_, operation)| *operation == self.operation).map_or("", |(name, _)| name);
        write!(f, "{name}:{}", self.clients)?;
        self.rate.map_or(Ok(()), |rate| write!(f, "@{rate}"))
    }
}

impl Workload {
    /// Runs the workload for `span`. A rejected request or an empty read is an error.
    pub(crate) async fn run(&self, server: &Server, span: Duration) -> anyhow::Result<RoundResult> {
        let count = self.clients.min(CONNECTIONS_MAX);
        let is_reading = matches!(self.operation, Operation::Get | Operation::Serializable | Operation::Range);
        let endpoints = server.endpoints(is_reading).await?;
        let threads = Threads::start()?;
        let mut connections = Vec::with_capacity(count);
        for number in 0..count {
            let endpoint = endpoints[number % endpoints.len()].clone();
            connections.push(threads.of(number).spawn(async move { Client::connect(&endpoint).await }).await??);
        }
        if is_reading {
            fill(&connections).await?;
        }
        let start = Instant::now();
        let begin = start + WARM_UP;
        let end = begin + span;
        let mut loops = JoinSet::new();
        let mut watching = JoinSet::new();
        if self.operation == Operation::Watch {
            for (number, connection) in connections.iter().enumerate() {
                let watchers = self.clients / count + usize::from(number < self.clients % count);
                let count = watchers::count(connection.clone(), watchers, begin, end);
                watching.spawn_on(count, threads.of(number));
            }
        }
        let client_tasks = if self.operation == Operation::Watch { WRITERS } else { self.clients };
        for number in 0..client_tasks {
            let connection = number % connections.len();
            let schedule = self.rate.map(|rate| Schedule::new(start, rate, number, client_tasks)).transpose()?;
            let client_loop =
                closed_loop(connections[connection].clone(), self.operation, number, schedule, begin, end);
            loops.spawn_on(client_loop, threads.of(connection));
        }
        tokio::time::sleep_until(begin.into()).await;
        let cpu = || anyhow::Ok((server.cpu()?, cluster::cpu(std::process::id())?));
        let (server_before, client_before) = cpu()?;
        tokio::time::sleep_until(end.into()).await;
        let (server_after, client_after) = cpu()?;
        let mut latencies = Vec::new();
        while let Some(done) = loops.join_next().await {
            latencies.extend(done??);
        }
        let mut events = 0;
        while let Some(seen) = watching.join_next().await {
            events += seen??;
        }
        let operations = if self.operation == Operation::Watch { events } else { latencies.len() };
        let cpu = (server_after.saturating_sub(server_before), client_after.saturating_sub(client_before));
        Ok(RoundResult::of(operations, latencies, span, cpu))
    }
}

async fn fill(connections: &[Client]) -> anyhow::Result<()> {
    let mut writers = JoinSet::new();
    for part in 0..64 {
        let client = connections[part % connections.len()].clone();
        writers.spawn(async move {
            for number in (part..KEYS).step_by(64) {
                client.put(number).await?;
            }
            anyhow::Ok(())
        });
    }
    while let Some(done) = writers.join_next().await {
        done??;
    }
    Ok(())
}

/// When one task sends its requests, in a workload with a fixed rate. The tasks take turns.
struct Schedule {
    next: Instant,
    period: Duration,
}

impl Schedule {
    fn new(start: Instant, rate: NonZeroU32, task: usize, tasks: usize) -> anyhow::Result<Self> {
        let gap = Duration::from_secs(1) / rate.get();
        Ok(Self { next: start + gap * u32::try_from(task)?, period: gap * u32::try_from(tasks)? })
    }

    /// Waits until the next request is due, and returns the start of its latency. If a slow response has delayed the
    /// request, that delay counts, which avoids coordinated omission. The timer's own delay does not count.
    async fn wait(&mut self) -> Instant {
        let due = self.next;
        self.next += self.period;
        if due <= Instant::now() {
            return due;
        }
        tokio::time::sleep_until(due.into()).await;
        Instant::now()
    }
}

/// Repeats an operation until `end`. Returns the latencies of those that started after `begin`.
async fn closed_loop(
    client: Client,
    operation: Operation,
    number: usize,
    mut schedule: Option<Schedule>,
    begin: Instant,
    end: Instant,
) -> anyhow::Result<Vec<Duration>> {
    // A stride without a common factor with KEYS visits every key.
    const STRIDE: usize = 7919;
    let mut latencies = Vec::new();
    let mut at = number * 31;
    let mut lease = if operation == Operation::KeepAlive { Some(client.lease().await?) } else { None };
    let mut counter = if operation == Operation::Txn { client.counter(number).await? } else { 0 };
    while Instant::now() < end {
        at = (at + STRIDE) % KEYS;
        let started = match &mut schedule {
            Some(schedule) => schedule.wait().await,
            None => Instant::now(),
        };
        match operation {
            Operation::Put => client.put(at).await?,
            Operation::Watch => client.put(watchers::KEY).await?,
            Operation::Get => client.get(at, false).await?,
            Operation::Serializable => client.get(at, true).await?,
            Operation::Range => client.range(at).await?,
            Operation::Txn => counter = client.increment(number, counter).await?,
            Operation::KeepAlive => lease.as_mut().context("granted above")?.renew().await?,
        }
        if (begin..end).contains(&started) {
            latencies.push(started.elapsed());
        }
    }
    ensure!(!latencies.is_empty(), "not one {operation:?} completed in time");
    Ok(latencies)
}

/// The results of a round.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RoundResult {
    /// Number of responses, or of events delivered to watchers.
    pub(crate) ops_per_second: f64,
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
    pub(crate) server_us_per_op: f64,
    pub(crate) client_us_per_op: f64,
}

impl RoundResult {
    #[expect(clippy::cast_precision_loss, reason = "counts of a few seconds are far below 2^52")]
    fn of(
        operations: usize,
        mut latencies: Vec<Duration>,
        span: Duration,
        (server, client): (Duration, Duration),
    ) -> Self {
        latencies.sort_unstable();
        let count = latencies.len();
        let at =
            |percent: usize| latencies.get(count * percent / 100).map_or(0.0, |latency| latency.as_secs_f64() * 1e3);
        let of_one = |cpu: Duration| cpu.as_secs_f64() * 1e6 / operations.max(1) as f64;
        Self {
            ops_per_second: operations as f64 / span.as_secs_f64(),
            p50_ms: at(50),
            p99_ms: at(99),
            server_us_per_op: of_one(server),
            client_us_per_op: of_one(client),
        }
    }

    /// The median of each figure.
    pub(crate) fn median(rounds: &[Self]) -> Self {
        let median = |figure: fn(&Self) -> f64| {
            let mut figures: Vec<f64> = rounds.iter().map(figure).collect();
            figures.sort_unstable_by(f64::total_cmp);
            figures[figures.len() / 2]
        };
        Self {
            ops_per_second: median(|round| round.ops_per_second),
            p50_ms: median(|round| round.p50_ms),
            p99_ms: median(|round| round.p99_ms),
            server_us_per_op: median(|round| round.server_us_per_op),
            client_us_per_op: median(|round| round.client_us_per_op),
        }
    }
}
