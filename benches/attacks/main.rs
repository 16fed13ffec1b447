//! Measures what an attack costs a server or a gateway in memory, and its other clients in latency.
//!
//! Load: one member with a mesh. A well-behaved client writes a key, then opens a new connection as the administrator
//! and requests the last certificate, in a closed loop: first as a baseline, then during each attack. All share the
//! machine's cores. Unit: milliseconds (p50 and p99), and MiB by which the server's memory grew until the end of the
//! attack.
//!
//! `cargo bench --bench attacks -- --seconds 5 idle`, or `--flood cookies` for a gateway.

#![expect(clippy::print_stdout, reason = "a benchmark prints what it measured")]

#[path = "../../tests/end_to_end/attacks/attackers.rs"]
mod attackers;
#[path = "../../tests/end_to_end/attacks/caller.rs"]
mod caller;
mod floods;
mod gateway;
mod workload;

use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use client::{Client, Put, identity::ListIssuedRequest};
use harness::Mesh;
use tls::{Credentials, ExpectedPeer, H2};
use tokio::task::JoinSet;

use self::{
    caller::{Caller, memory},
    workload::Workload,
};

/// The size of a large message to the mesh API, and to the store.
const APPLY_BYTES: usize = 32 << 20;
const PUT_BYTES: usize = 1 << 20;

/// Measures what attacks cost other clients.
#[derive(Debug, Parser)]
struct Args {
    /// The attacks on a server. By default all attacks and all floods run.
    attacks: Vec<Attack>,
    /// The attacks on a gateway. They need nginx, and the permission to create a cgroup.
    #[arg(long, value_delimiter = ',')]
    flood: Vec<attackers::Flood>,
    /// Duration of each measurement.
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Given by `cargo bench`.
    #[arg(long, hide = true)]
    bench: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Attack {
    /// Without a certificate: 80 connections with large requests that never complete, on the control plane port.
    Unauthenticated,
    /// Incomplete requests on the client port: 16 connections with 64 requests each.
    Clients,
    /// 9,000 connections without a certificate that do nothing.
    Idle,
    /// A workload registers itself again and again, each time with other labels, as large as it may.
    Registrations,
    /// A workload opens 400 streams, and subscribes on eight of them to half a million names each.
    Subscriptions,
    /// A workload requests certificates in a tight loop.
    Certificates,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    let time = Duration::from_secs(args.seconds);
    let (attacks, floods) = match (&args.attacks[..], &args.flood[..]) {
        ([], []) => (Attack::value_variants(), attackers::Flood::value_variants()),
        chosen => chosen,
    };
    if !attacks.is_empty() {
        attack_server(attacks, time).await?;
    }
    if !floods.is_empty() {
        floods::run(floods, time).await?;
    }
    Ok(())
}

async fn attack_server(attacks: &[Attack], time: Duration) -> anyhow::Result<()> {
    println!("{:14} {:>20} {:>24} {:>10}", "attack", "put ms, p50 / p99", "new client ms, p50 / p99", "memory MiB");
    for &attack in attacks {
        let mesh = Mesh::start(&["attacker"]).await;
        let baseline = measure(&mesh, time).await?;
        let before = memory(mesh.server_pid());
        let attackers = begin(attack, &mesh).await?;
        let attacked = measure(&mesh, time).await?;
        let rise = memory(mesh.server_pid()).saturating_sub(before) >> 20;
        drop(attackers);
        let name = attack.to_possible_value().map_or_default(|value| value.get_name().to_owned());
        println!("{:14} {:>20} {:>24}", "baseline", baseline.put, baseline.caller);
        println!("{name:14} {:>20} {:>24} {rise:>10}", attacked.put, attacked.caller);
    }
    Ok(())
}

/// The latencies of the well-behaved client.
struct Latencies {
    put: String,
    caller: String,
}

async fn measure(mesh: &Mesh, time: Duration) -> anyhow::Result<Latencies> {
    let store = Client::connect(&client::Config::new([mesh.client_address().to_string()]))?;
    let file = |name: &str| mesh.path(&format!("credentials/{name}"));
    let [chain, key, roots] = ["admin.crt", "admin.key", "ca.crt"].map(file);
    let credentials = Credentials::from_files(chain.as_ref(), key.as_ref(), roots.as_ref())?;
    let mut puts = Vec::new();
    let mut callers = Vec::new();
    let end = Instant::now() + time;
    while Instant::now() < end {
        let begin = Instant::now();
        store.put(Put::new("key", vec![b'v'; 256])).await?;
        puts.push(begin.elapsed());
        let begin = Instant::now();
        let tls = tls::client_config(&credentials, ExpectedPeer::OwnTrustDomain, H2);
        let config = client::Config { tls: Some(tls), ..client::Config::new([mesh.address().to_string()]) };
        Client::connect(&config)?.list_issued(ListIssuedRequest { limit: 1, ..ListIssuedRequest::default() }).await?;
        callers.push(begin.elapsed());
    }
    Ok(Latencies { put: percentiles(puts), caller: percentiles(callers) })
}

fn percentiles(mut times: Vec<Duration>) -> String {
    times.sort_unstable();
    let at = |percent: usize| times[(times.len() * percent / 100).min(times.len() - 1)].as_secs_f64() * 1e3;
    format!("{:.2} / {:.2}", at(50), at(99))
}

/// The tasks of an attack. Dropping it stops the attack.
#[derive(Default)]
struct Attackers {
    callers: Vec<Caller>,
    tasks: JoinSet<()>,
}

async fn begin(attack: Attack, mesh: &Mesh) -> anyhow::Result<Attackers> {
    let mut attackers = Attackers::default();
    let callers = &mut attackers.callers;
    let tasks = &mut attackers.tasks;
    match attack {
        Attack::Unauthenticated => {
            for _ in 0..80 {
                let mut caller = Caller::tls(mesh.address(), &mesh.trust_bundle()).await;
                caller.send_unfinished("/meshstore.mesh.v1.Mesh/Apply", APPLY_BYTES).await;
                callers.push(caller);
            }
        }
        Attack::Clients => {
            for _ in 0..16 {
                let mut caller = Caller::plaintext(mesh.client_address()).await;
                for _ in 0..64 {
                    caller.send_unfinished("/etcdserverpb.KV/Put", PUT_BYTES).await;
                }
                callers.push(caller);
            }
        }
        Attack::Idle => {
            for _ in 0..9_000 {
                callers.push(Caller::tls(mesh.address(), &mesh.trust_bundle()).await);
            }
        }
        Attack::Registrations | Attack::Subscriptions | Attack::Certificates => {
            let workload = Workload::join(mesh, "attacker").await?;
            match attack {
                Attack::Registrations => (0..8).for_each(|number| drop(tasks.spawn(workload.clone().register(number)))),
                Attack::Subscriptions => {
                    for messages in std::iter::repeat_n(12, 8).chain(std::iter::repeat_n(0, 392)) {
                        tasks.spawn(workload.clone().subscribe(messages));
                    }
                }
                _ => (0..8).for_each(|_| drop(tasks.spawn(workload.clone().renew()))),
            }
            tokio::time::sleep(Duration::from_secs(2)).await;
        }
    }
    Ok(attackers)
}
