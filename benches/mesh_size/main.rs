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

#[expect(dead_code, reason = "the tests use the rest")]
#[path = "../../tests/end_to_end/large_mesh/setup.rs"]
mod setup;
#[path = "../xds/lib.rs"]
mod xds;

use std::{
    path::PathBuf,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use clap::Parser;
use client::Client;
use harness::Mesh;
use setup::Sidecar;
use xds::{
    apply, milliseconds, percentiles,
    subscribers::{Profile, Subscriber, Subscribers},
    usage::{CpuClock, memory_mib},
};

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
    let mesh = Mesh::start_program(program, &["caller"], &[]).await;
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
    let mut server_cpu = CpuClock::new(mesh.server_pid());
    let proxy = sidecar.process.id();
    let mut proxy_cpu = CpuClock::new(proxy);
    let server_before = server_cpu.read()?;
    let proxy_before = proxy_cpu.read()?;
    let mut applies = Vec::new();
    for percent in (1..100).cycle().take(changes as usize) {
        applies.push(apply(admin, setup::route(0, percent)).await?);
        tokio::time::sleep(PAUSE).await;
    }
    let cells = [
        percentiles(first_calls, &[50]),
        percentiles(applies, &[50, 100]),
        milliseconds(server_cpu.read()?.saturating_sub(server_before) / changes),
        milliseconds(proxy_cpu.read()?.saturating_sub(proxy_before) / changes),
        format!("{} / {} MiB", memory_mib(proxy, "RssAnon:")?, memory_mib(proxy, "VmRSS:")?),
    ];
    apply(admin, setup::route(0, 0)).await?;
    harness::eventually("the route propagates", || async { (sidecar.call("s0").await == "200 v2").then_some(()) })
        .await;
    Ok(cells)
}

/// Measures changes while many xDS clients subscribe. Times are from sending the change until a subscriber has it.
async fn with_subscribers(mesh: &Mesh, admin: &Client, args: &Args, services: usize) -> anyhow::Result<[String; 2]> {
    // Each subscriber calls the service `s0`, and other services than its neighbours.
    let profiles = (0..args.subscribers).map(|number| {
        let called = (1..CALLED).map(|at| (number * CALLED + at) % services).chain([0]);
        Profile {
            name: format!("subscriber-{number}"),
            namespace: "default".to_owned(),
            service_account: "subscriber".to_owned(),
            hosts: called.map(|service| format!("s{service}")).collect(),
            lacks_vhds: false,
        }
    });
    let mut subscribers = Subscribers::default();
    subscribers.connect(Subscriber::issue_all(admin, profiles).await?, mesh.address()).await?;
    let mut cpu = CpuClock::new(mesh.server_pid());
    let before = cpu.read()?;
    let mut delays = Vec::new();
    for percent in (1..100).cycle().take(args.changes as usize) {
        let sent = Instant::now();
        apply(admin, setup::route(0, percent)).await?;
        subscribers.updated(args.subscribers, sent).await?;
        delays.extend(subscribers.delays(sent));
        tokio::time::sleep(5 * PAUSE).await;
    }
    Ok([percentiles(delays, &[50, 99]), milliseconds(cpu.read()?.saturating_sub(before) / args.changes)])
}
