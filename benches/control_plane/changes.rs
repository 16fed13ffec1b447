//! What first syncs and changes cost one member. Each scenario starts a server, and prints a table.

use std::time::{Duration, Instant};

use client::Client;
use futures_util::future::try_join_all;
use harness::Mesh;
use tokio::time::sleep;

use crate::{
    Args, mesh,
    xds::{
        apply, milliseconds, percentiles,
        subscribers::{Profile, Subscriber, Subscribers},
        usage::{CpuClock, memory_mib},
    },
};

/// The server has finished its work if it sends nothing for this long, and uses less than a tenth of a core.
const QUIET: Duration = Duration::from_millis(100);
/// The number of changes in a burst.
const BURST: u32 = 100;

pub(crate) async fn envoys(args: &Args, is_scoped: bool) -> anyhow::Result<()> {
    let count = args.sidecars;
    let title = format!("{count} Envoys, {}", if is_scoped { "scoped" } else { "unscoped" });
    let mut bench = Bench::start(args, &title, is_scoped).await?;
    bench.connect((0..count).map(|number| mesh::proxy(number * args.services / count, number, true))).await?;
    bench.change("one route", count, |generation| mesh::route(0, generation)).await?;
    bench.change("one endpoint", count, |generation| mesh::endpoint(0, 2, generation)).await?;
    bench.change("the policy of one workload", 1, mesh::workload_policy).await?;
    bench.change("the policy of the mesh", count, mesh::mesh_policy).await?;
    let reach = if is_scoped { ", 99 of them outside every scope" } else { "" };
    bench.burst(&format!("100 endpoints in 1 s{reach}"), Duration::from_secs(1), 1).await?;
    bench.burst(&format!("100 endpoints at once{reach}"), Duration::ZERO, 2).await
}

pub(crate) async fn unreached(args: &Args) -> anyhow::Result<()> {
    let mut bench = Bench::start(args, "one change that reaches 1 proxy", args.envoy).await?;
    // Only the first proxy is in the first namespace.
    let service = |number| if number == 0 { 0 } else { 10 + number % (args.services - 10) };
    for &others in &args.others {
        let added = bench.subscribers.progress().count()..=others;
        bench.connect(added.map(|number| mesh::proxy(service(number), number, args.envoy))).await?;
        bench.change(&format!("a policy, with {others} others"), 1, mesh::workload_policy).await?;
        bench
            .change(&format!("an endpoint, with {others} others"), 1, |generation| mesh::endpoint(1, 2, generation))
            .await?;
    }
    Ok(())
}

pub(crate) async fn on_demand(args: &Args) -> anyhow::Result<()> {
    let count = args.subscribers;
    let mut bench = Bench::start(args, &format!("{count} on-demand proxies"), false).await?;
    bench.connect((0..count).map(|number| mesh::proxy(number % args.services, number, false))).await?;
    bench.change("one route", count, |generation| mesh::route(0, generation)).await?;
    bench.change("one endpoint", count, |generation| mesh::endpoint(0, 2, generation)).await
}

struct Bench<'a> {
    args: &'a Args,
    subscribers: Subscribers,
    mesh: Mesh,
    admin: Client,
    cpu: CpuClock,
    /// The CPU time of the idle server in a second.
    idle: Duration,
    generation: u8,
}

/// The totals at one moment.
struct Sample {
    time: Instant,
    cpu: Duration,
    bytes: usize,
}

impl<'a> Bench<'a> {
    async fn start(args: &'a Args, title: &str, is_scoped: bool) -> anyhow::Result<Self> {
        let mut mesh = Mesh::start_program(args.binary.clone(), &[], &[]).await;
        apply(&mesh.administrator(), mesh::resources(args.services, is_scoped)).await?;
        // The server is restarted, so that the memory for parsing the file is not measured.
        mesh.restart_server().await;
        let admin = mesh.administrator();
        // One change is applied before the measurements, because the first commit after a start indexes the mesh.
        apply(&admin, mesh::route(0, 0)).await?;
        println!(
            "\n| {} services, {title} | CPU | CPU above idle | bytes | p50 / p99 / max | RSS / anonymous |",
            args.services
        );
        println!("{}|", "|---".repeat(6));
        let cpu = CpuClock::new(mesh.server_pid());
        Ok(Self { args, subscribers: Subscribers::default(), mesh, admin, cpu, idle: Duration::ZERO, generation: 0 })
    }

    async fn connect(&mut self, profiles: impl Iterator<Item = Profile>) -> anyhow::Result<()> {
        let lacks_vhds = self.args.without_vhds;
        let profiles = profiles.map(|profile| Profile { lacks_vhds, ..profile });
        let added = Subscriber::issue_all(&self.admin, profiles).await?;
        let title = format!("first sync of {}", added.len());
        let before = self.settle().await?;
        self.subscribers.connect(added, self.mesh.address()).await?;
        let synced = self.settle().await?;
        sleep(Duration::from_secs(2)).await;
        self.idle = self.cpu.read()?.saturating_sub(synced.cpu) / 2;
        self.print(&title, [&before, &synced], 1, Vec::new())
    }

    /// Prints the mean cost of a change that `reached` proxies get.
    async fn change(&mut self, title: &str, reached: usize, document: impl Fn(u8) -> String) -> anyhow::Result<()> {
        let before = self.settle().await?;
        let mut delays = Vec::new();
        for _ in 0..self.args.changes {
            self.generation = self.generation % u8::MAX + 1;
            let sent = Instant::now();
            apply(&self.admin, document(self.generation)).await?;
            self.subscribers.updated(reached, sent).await?;
            self.settle().await?;
            delays.extend(self.subscribers.delays(sent));
        }
        let after = self.sample()?;
        self.print(title, [&before, &after], self.args.changes, delays)
    }

    /// Changes an endpoint of 100 services by separate calls. Times are from the first call until a proxy has its last
    /// update.
    async fn burst(&mut self, title: &str, duration: Duration, generation: u8) -> anyhow::Result<()> {
        let before = self.settle().await?;
        // The order is reversed, so that the service that all proxies use changes last.
        let services = (0..self.args.services).step_by(self.args.services / BURST as usize).rev();
        let admin = &self.admin;
        try_join_all((0..BURST).zip(services).map(async |(number, service)| {
            sleep(duration * number / BURST).await;
            apply(admin, mesh::endpoint(service, 1, generation)).await
        }))
        .await?;
        self.subscribers.updated(self.args.sidecars, before.time + duration * (BURST - 1) / BURST).await?;
        // The benchmark waits a little longer, because the server may pause between the pushes of a burst.
        sleep(Duration::from_secs(1)).await;
        let after = self.settle().await?;
        self.print(title, [&before, &after], 1, self.subscribers.delays(before.time).collect())
    }

    fn sample(&mut self) -> anyhow::Result<Sample> {
        let bytes = self.subscribers.progress().map(|progress| progress.bytes).sum();
        Ok(Sample { time: Instant::now(), cpu: self.cpu.read()?, bytes })
    }

    /// Waits until the server is [`QUIET`].
    async fn settle(&mut self) -> anyhow::Result<Sample> {
        loop {
            let before = self.sample()?;
            sleep(QUIET).await;
            let after = self.sample()?;
            if after.bytes == before.bytes && after.cpu < before.cpu + QUIET / 10 {
                return Ok(after);
            }
        }
    }

    fn print(
        &self,
        title: &str,
        [before, after]: [&Sample; 2],
        times: u8,
        delays: Vec<Duration>,
    ) -> anyhow::Result<()> {
        let cpu = after.cpu.saturating_sub(before.cpu);
        let idle = self.idle.mul_f64((after.time - before.time).as_secs_f64());
        println!(
            "| {title} | {} | {} | {} | {} | {} / {} MiB |",
            milliseconds(cpu / u32::from(times)),
            milliseconds(cpu.saturating_sub(idle) / u32::from(times)),
            (after.bytes - before.bytes) / usize::from(times),
            if delays.is_empty() { String::new() } else { percentiles(delays, &[50, 99, 100]) },
            memory_mib(self.mesh.server_pid(), "VmRSS:")?,
            memory_mib(self.mesh.server_pid(), "RssAnon:")?,
        );
        Ok(())
    }
}
