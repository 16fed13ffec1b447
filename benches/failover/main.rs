//! Measures how long a cluster is unavailable for writes after its leader is killed, compared with etcd.
//!
//! Load: three members on loopback, connected by mTLS, with default timers. The leader gets SIGKILL. After that, a put
//! is sent to each other member every five milliseconds. The first acknowledgement ends the measurement. Then the
//! killed member starts again, and the cluster idles for up to a second, so that kills happen anywhere between two
//! heartbeats. The two implementations alternate after each kill.
//! Unit: milliseconds from the kill to the acknowledgement.
//!
//! `ETCD=/path/to/etcd MESHSTORE=/path/to/meshstore cargo bench --bench failover -- --kills 50`. Without etcd, only
//! meshstore is measured. Without `MESHSTORE`, it is the build of this run.

#![expect(clippy::print_stdout, reason = "a benchmark prints what it measured")]

#[expect(dead_code, reason = "the store's benchmark uses the rest")]
#[path = "../store/client.rs"]
mod client;
#[path = "../cluster/lib.rs"]
#[expect(dead_code, reason = "the store's benchmark uses the rest")]
mod cluster;
#[path = "../store/grpc.rs"]
mod grpc;

use std::time::Duration;

use anyhow::Context;
use clap::Parser;
use rand::RngExt;
use tokio::{
    task::JoinSet,
    time::{Instant, MissedTickBehavior, interval, sleep, timeout},
};

use self::{
    client::Client,
    cluster::{Cluster, MEMBERS},
};

/// Interval between two puts to one member.
const PUT_INTERVAL: Duration = Duration::from_millis(5);
/// A cluster that accepts no write for this long counts as failed.
const FAILED: Duration = Duration::from_secs(30);
/// Longest pause before a kill.
const IDLE_MAX: Duration = Duration::from_secs(1);

/// Measures how long a cluster rejects writes after its leader is killed.
#[derive(Debug, Parser)]
struct Args {
    /// Number of kills for each implementation.
    #[arg(long, default_value_t = 50)]
    kills: usize,
    /// The etcd binary.
    #[arg(long, env = "ETCD", default_value = "etcd")]
    etcd: String,
    /// Given by `cargo bench`.
    #[arg(long, hide = true)]
    bench: bool,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    let mut clusters = vec![Cluster::meshstore(None).await?];
    if std::process::Command::new(&args.etcd).arg("--version").output().is_ok() {
        clusters.push(Cluster::etcd(&args.etcd, None).await?);
    } else {
        println!("etcd is not measured: {} does not exist", args.etcd);
    }
    let mut measured = vec![Vec::new(); clusters.len()];
    for _ in 0..args.kills {
        for (cluster, measured) in clusters.iter_mut().zip(&mut measured) {
            measured.push(fail_over(cluster).await?);
        }
    }
    println!("{:10} {:>6} {:>8} {:>8} {:>8} {:>8}", "server", "kills", "min ms", "p50 ms", "p99 ms", "max ms");
    for (cluster, measured) in clusters.iter().zip(&mut measured) {
        measured.sort_unstable();
        let at = |percent: usize| measured[(measured.len() - 1) * percent / 100].as_secs_f64() * 1e3;
        let name = cluster.name;
        let kills = measured.len();
        println!("{name:10} {kills:>6} {:>8.0} {:>8.0} {:>8.0} {:>8.0}", at(0), at(50), at(99), at(100));
    }
    Ok(())
}

/// Kills the leader. Returns how long no write was acknowledged.
async fn fail_over(cluster: &mut Cluster) -> anyhow::Result<Duration> {
    let leader = cluster.ready().await?;
    sleep(rand::rng().random_range(Duration::ZERO..IDLE_MAX)).await;
    let mut others = Vec::new();
    for at in (0..MEMBERS).filter(|at| *at != leader) {
        others.push(Client::connect(&cluster.endpoint(at)).await?);
    }
    cluster.kill(leader);
    let killed = Instant::now();
    let acknowledged = timeout(FAILED, first_acknowledged(others)).await;
    let took = killed.elapsed();
    acknowledged.with_context(|| format!("{} accepted no write within {FAILED:?}", cluster.name))??;
    cluster.start_member(leader);
    Ok(took)
}

/// Sends puts until one is acknowledged, and drops the others.
async fn first_acknowledged(clients: Vec<Client>) -> anyhow::Result<()> {
    let mut puts = JoinSet::new();
    let mut ticks = interval(PUT_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = ticks.tick() => for (number, client) in clients.iter().enumerate() {
                let client = client.clone();
                puts.spawn(async move { client.put(number).await });
            },
            Some(put) = puts.join_next() => if put?.is_ok() {
                return Ok(());
            },
        }
    }
}
