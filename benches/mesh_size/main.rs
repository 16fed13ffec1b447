//! Measures whether a change of one route weight costs the same in a small mesh and in a large one.
//!
//! Load: one member with 100, 1,000 and 10,000 services, each with a `DestinationRule` and a `VirtualService`, applied
//! as one file. One of our sidecars calls ten of them, and the weights of one of these change repeatedly. Then 1,000
//! xDS clients subscribe to that service and nine others each, and its weights change again.
//! Unit: milliseconds for each change, and MiB. Linux only.
//!
//! `cargo bench --bench mesh_size`

#![expect(clippy::print_stdout, reason = "a benchmark prints what it measured")]
#![expect(clippy::unwrap_used, reason = "the tests' harness fails by panicking")]

#[path = "../../tests/end_to_end/envoy/identity.rs"]
mod identity;
#[expect(dead_code, reason = "the tests use the rest")]
#[path = "../../tests/end_to_end/large_mesh/setup.rs"]
mod setup;
mod subscribers;

use std::{
    fs,
    path::PathBuf,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use clap::Parser;
use client::Client;
use harness::Mesh;
use proto::mesh::{ApplyRequest, Source};
use setup::Sidecar;
use subscribers::Subscribers;

/// The services that each proxy calls.
const CALLED: usize = 10;
/// The time after each change in which the server and the proxies finish their work.
const PAUSE: Duration = Duration::from_millis(20);

/// Measures what one change costs in meshes of several sizes.
#[derive(Debug, Parser)]
struct Args {
    /// The meshstore binary to measure.
    #[arg(long, default_value = harness::meshstore())]
    binary: PathBuf,
    /// Services of each mesh.
    #[arg(long, value_delimiter = ',', default_value = "100,1000,10000")]
    services: Vec<usize>,
    /// Changes of the weights in each part of the benchmark.
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..))]
    changes: u32,
    /// Clients that subscribe to the changed service.
    #[arg(long, default_value_t = 1000)]
    subscribers: usize,
    /// Given by `cargo bench`.
    #[arg(long, hide = true)]
    bench: bool,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    println!(
        "| services | apply all | first call | apply one, p50 / max | server CPU | proxy CPU | proxy memory, heap / resident \
         | {} subscribers, p50 / p99 | server CPU with them |\n{}|",
        args.subscribers,
        "|---".repeat(9)
    );
    for services in &args.services {
        println!("| {services} | {} |", measure(&args, *services).await?.join(" | "));
    }
    Ok(())
}

/// The cells of one row.
async fn measure(args: &Args, services: usize) -> anyhow::Result<Vec<String>> {
    let program = args.binary.canonicalize().context("--binary")?;
    // All subscribers share one certificate.
    let limits = ["--limit=certificate-streams-max=2000", "--limit=stream-opens-max=2000"];
    let mesh = Mesh::start_program(program, &["caller", subscribers::ACCOUNT], &limits).await;
    let admin = mesh.administrator();
    let whole = apply(&admin, setup::services(services) + &setup::workloads(CALLED).await).await?;
    let mut cells = vec![format!("{:.2} s", whole.as_secs_f64())];
    cells.extend(with_sidecar(&mesh, &admin, args.changes).await?);
    cells.extend(with_subscribers(&mesh, &admin, args, services).await?);
    Ok(cells)
}

async fn with_sidecar(mesh: &Mesh, admin: &Client, changes: u32) -> anyhow::Result<[String; 5]> {
    let sidecar = Sidecar::start(mesh, &[]).await;
    let mut first_calls = Vec::new();
    for number in 0..CALLED {
        let sent = Instant::now();
        let response = sidecar.call(&format!("s{number}")).await;
        first_calls.push(sent.elapsed());
        ensure!(response == "200 v1", "s{number} returns {response}");
    }
    let server = mesh.server_id();
    let proxy = sidecar.process.id();
    let (server_before, proxy_before) = (cpu(server)?, cpu(proxy)?);
    let mut applies = Vec::new();
    for percent in (1..100).cycle().take(changes as usize) {
        applies.push(apply(admin, setup::route(0, percent)).await?);
        tokio::time::sleep(PAUSE).await;
    }
    let cells = [
        percentiles(first_calls, &[50]),
        percentiles(applies, &[50, 100]),
        milliseconds(cpu(server)?.saturating_sub(server_before) / changes),
        milliseconds(cpu(proxy)?.saturating_sub(proxy_before) / changes),
        format!("{} / {} MiB", memory_mib(proxy, "RssAnon:")?, memory_mib(proxy, "VmRSS:")?),
    ];
    apply(admin, setup::route(0, 0)).await?;
    harness::eventually("the sidecar follows", || async { (sidecar.call("s0").await == "200 v2").then_some(()) }).await;
    Ok(cells)
}

/// Times are from sending the change until a subscriber has it.
async fn with_subscribers(mesh: &Mesh, admin: &Client, args: &Args, services: usize) -> anyhow::Result<[String; 2]> {
    let mut subscribers = Subscribers::connect(mesh, args.subscribers, services).await?;
    let before = cpu(mesh.server_id())?;
    let mut delays = Vec::new();
    for percent in (1..100).cycle().take(args.changes as usize) {
        let sent = Instant::now();
        apply(admin, setup::route(0, percent)).await?;
        delays.extend(subscribers.next_routes().await?.into_iter().map(|arrived| arrived - sent));
        tokio::time::sleep(5 * PAUSE).await;
    }
    Ok([percentiles(delays, &[50, 99]), milliseconds(cpu(mesh.server_id())?.saturating_sub(before) / args.changes)])
}

/// Applies a file. Returns how long that took.
async fn apply(admin: &Client, text: String) -> anyhow::Result<Duration> {
    let request = ApplyRequest { sources: vec![Source { name: "mesh.yaml".to_owned(), text }], ..Default::default() };
    let sent = Instant::now();
    let applied = admin.mesh_apply(request).await?;
    ensure!(applied.errors.is_empty(), "{:?}", applied.errors.first());
    Ok(sent.elapsed())
}

/// The CPU time of a process so far, with that of threads that have exited. Source: proc(5), in ticks of 10 ms.
fn cpu(process: u32) -> anyhow::Result<Duration> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat"))?;
    let (_, fields) = stat.rsplit_once(')').context("no name in stat")?;
    let ticks: Result<u64, _> = fields.split_whitespace().skip(11).take(2).map(str::parse::<u64>).sum();
    Ok(Duration::from_millis(10 * ticks?))
}

fn memory_mib(process: u32, field: &str) -> anyhow::Result<u64> {
    let status = fs::read_to_string(format!("/proc/{process}/status"))?;
    let kib = status.lines().find_map(|line| line.strip_prefix(field)?.split_whitespace().next());
    Ok(kib.with_context(|| format!("no {field} in status"))?.parse::<u64>()? >> 10)
}

fn percentiles(mut times: Vec<Duration>, percents: &[usize]) -> String {
    times.sort_unstable();
    let at = |percent: &usize| times.get(times.len() * percent / 100).or(times.last()).copied().unwrap_or_default();
    percents.iter().map(at).map(milliseconds).collect::<Vec<_>>().join(" / ")
}

fn milliseconds(time: Duration) -> String {
    format!("{:.1} ms", time.as_secs_f64() * 1e3)
}
