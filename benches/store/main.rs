//! Measures the throughput, latency and CPU cost of writes, reads and watches, compared with etcd in the same run.
//!
//! Load: closed loops of CLIENTS tasks on at most eight connections over loopback. There are 10,000 keys with values of
//! 256 bytes, and both servers use fsync. `range` reads 1,000 keys, `txn` is a compare-and-swap, `lease` renews a lease
//! on a stream. `watch` has CLIENTS watchers of one key, which eight tasks write in a tight loop. The servers alternate
//! after each round, so that noise affects them equally.
//! - `watch:1000@50` sends 50 puts a second to each server, so that their latencies are those of the same load.
//! - `--cluster` measures three members of each implementation. Writes go to all members, reads to the followers.
//! - `--slow-follower MS` measures two clusters of each implementation. In the second one, each sync of one follower
//!   takes this many milliseconds longer. Clients do not use that follower. The ratio compares the two clusters of an
//!   implementation.
//! - `echo` is the upper bound: the gRPC stack alone, without a store.
//!
//! Unit: operations a second (for `watch`: delivered events); milliseconds for a request (for `watch`: for a put);
//! microseconds of CPU time for an operation, of server and clients. All figures are medians of the rounds.
//!
//! `cargo bench --bench store -- --help`. Without an etcd in the PATH or in `ETCD`, only meshstore is measured.
//! `MESHSTORE` names another build than that of this run, for a single member.

#![expect(clippy::print_stdout, reason = "a benchmark prints what it measured")]

mod client;
#[path = "../cluster/lib.rs"]
#[expect(dead_code, reason = "the benchmark of failover uses the rest")]
mod cluster;
mod echo;
mod grpc;
mod server;
mod threads;
mod watchers;
mod workload;

use std::{net::SocketAddr, time::Duration};

use clap::Parser;

use self::{
    cluster::Cluster,
    server::Server,
    workload::{RoundResult, Workload},
};

/// Compares the store with etcd.
#[derive(Debug, Parser)]
struct Args {
    /// Workloads as NAME:CLIENTS, with put, get, serializable, range, txn, lease or watch. A suffix such as `@50`
    /// fixes the number of requests a second.
    #[arg(default_values = [
        "put:1", "put:64", "put:256", "put:1024", "get:1", "get:64", "get:256", "serializable:64", "range:8", "txn:64",
        "lease:64", "watch:1000", "watch:1000@50",
    ])]
    workloads: Vec<Workload>,
    /// Rounds for each workload.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Seconds for each server in each round.
    #[arg(long, default_value_t = 3.0)]
    seconds: f64,
    /// The etcd binary.
    #[arg(long, env = "ETCD", default_value = "etcd")]
    etcd: String,
    /// Measures three members of each implementation instead of one.
    #[arg(long)]
    cluster: bool,
    /// Measures the effect of a follower whose syncs take this many milliseconds longer. Needs strace.
    #[arg(long, value_name = "MS")]
    slow_follower: Option<u64>,
    /// Runs the echo server at this address. The benchmark starts it by itself.
    #[arg(long, hide = true)]
    echo: Option<SocketAddr>,
    /// Given by `cargo bench`.
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    match args.echo {
        Some(address) => echo::serve(address),
        None => tokio::runtime::Runtime::new()?.block_on(compare(args)),
    }
}

async fn compare(args: Args) -> anyhow::Result<()> {
    let groups = match args.slow_follower {
        Some(ms) => clusters_with_slow_disks(&args.etcd, Duration::from_millis(ms)).await?,
        None if args.cluster => vec![clusters(&args.etcd).await?],
        None => vec![single_members(&args.etcd).await?],
    };
    println!(
        "{:18} {:10} {:>9} {:>6} {:>8} {:>8} {:>9} {:>9}",
        "workload", "server", "ops/s", "ratio", "p50 ms", "p99 ms", "server us", "client us"
    );
    for workload in &args.workloads {
        for servers in &groups {
            measure(workload, servers, args.rounds, Duration::from_secs_f64(args.seconds)).await?;
        }
    }
    Ok(())
}

/// All servers, etcd first: the ratios refer to it.
async fn single_members(etcd: &str) -> anyhow::Result<Vec<Server>> {
    let mut servers = vec![Server::meshstore().await?, Server::echo().await?];
    match Server::etcd(etcd).await {
        Ok(etcd) => servers.insert(0, etcd),
        Err(error) => println!("without etcd: {error}"),
    }
    Ok(servers)
}

async fn clusters(etcd: &str) -> anyhow::Result<Vec<Server>> {
    let mut servers = vec![Server::of(Cluster::meshstore(None).await?)];
    if is_installed(etcd) {
        servers.insert(0, Server::of(Cluster::etcd(etcd, None).await?));
    }
    Ok(servers)
}

/// Two clusters of each implementation, without and with a slow disk.
async fn clusters_with_slow_disks(etcd: &str, sync_delay: Duration) -> anyhow::Result<Vec<Vec<Server>>> {
    let mut ours = Vec::new();
    let mut theirs = Vec::new();
    for sync_delay in [Duration::from_micros(1), sync_delay] {
        ours.push(Server::of(Cluster::meshstore(Some(sync_delay)).await?));
        if is_installed(etcd) {
            theirs.push(Server::of(Cluster::etcd(etcd, Some(sync_delay)).await?));
        }
    }
    Ok([theirs, ours].into_iter().filter(|servers| !servers.is_empty()).collect())
}

fn is_installed(etcd: &str) -> bool {
    let is_installed = std::process::Command::new(etcd).arg("--version").output().is_ok();
    if !is_installed {
        println!("without etcd: there is no {etcd}");
    }
    is_installed
}

async fn measure(workload: &Workload, servers: &[Server], rounds: usize, span: Duration) -> anyhow::Result<()> {
    let mut measured: Vec<Vec<RoundResult>> = servers.iter().map(|_| Vec::new()).collect();
    for _ in 0..rounds {
        for (server, measured) in servers.iter().zip(&mut measured) {
            measured.push(workload.run(server, span).await?);
        }
    }
    let medians: Vec<_> = measured.iter().map(|rounds| RoundResult::median(rounds)).collect();
    for (server, median) in servers.iter().zip(&medians) {
        println!(
            "{:18} {:10} {:>9.0} {:>6.2} {:>8.2} {:>8.2} {:>9.1} {:>9.1}",
            workload.to_string(),
            server.name,
            median.ops_per_second,
            median.ops_per_second / medians[0].ops_per_second,
            median.p50_ms,
            median.p99_ms,
            median.server_us_per_op,
            median.client_us_per_op
        );
    }
    Ok(())
}
