//! A reconnect storm: the leader of three members is killed, and starts again once its proxies have failed over.
//!
//! The members have their default limits. The proxies choose a member, ping it and fail over by the agent's own code.
//! They keep a registration, and follow their standby configuration. They send no telemetry.

use std::{
    net::SocketAddr,
    path::Path,
    time::{Duration, Instant},
};

use agent::{HotRestart, Servers, StateDir, keep_connected};
use anyhow::{Context, ensure};
use client::{Client, Config, Get};
use futures_util::{StreamExt, stream};
use harness::Cluster;
use net::ServerAddress;
use proto::mesh::{KeepAlive, RegisterRequest, Workload, register_request::Request, workloads_client::WorkloadsClient};
use tasks::Supervisor;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;

use crate::{
    Args, mesh,
    xds::{
        apply,
        subscribers::{Profile, Subscriber, Subscribers},
        usage::memory_mib,
    },
};

const MEMBERS: usize = 3;
/// The interval of a registration's keep-alives: a third of its TTL, as in the agent.
const KEEP_ALIVE: Duration = Duration::from_millis(3333);
/// Rebalancing is complete if no proxy has moved for this long.
const STABLE: Duration = Duration::from_secs(10);
const REBALANCING_MAX: Duration = Duration::from_secs(90);

pub(crate) async fn run(args: &Args) -> anyhow::Result<()> {
    let cluster = Cluster::of_program(args.binary.to_str().context("--binary")?, MEMBERS).await;
    let admin = cluster.administrator(0);
    apply(&admin, mesh::resources(args.services, args.envoy)).await?;
    let profiles = (0..args.proxies).map(|number| mesh::proxy(number % args.services, number, args.envoy));
    let issued = Subscriber::issue_all(&admin, profiles).await?;
    let members: Vec<_> = (0..MEMBERS).map(|at| cluster.member(at).mesh).collect();
    let dir = StateDir::open(Path::new(&cluster.path("proxies")), &HotRestart::default())?;
    let mut storm = Storm { subscribers: Subscribers::default(), cluster, totals: [0; 3] };
    println!(
        "\n| storm of {} proxies | time | new streams | resources | bytes | proxies of each member | peak RSS, MiB | Raft term |",
        args.proxies
    );
    println!("{}|", "|---".repeat(8));

    let started = Instant::now();
    storm.subscribers.start(issued, |subscriber| run_proxy(subscriber, members.clone(), dir.clone())).await?;
    let elapsed = started.elapsed();
    storm.last_move().await;
    storm.print("first sync, a few at a time", elapsed).await?;
    let resources = Get { keys_only: true, ..Get::prefix(resources::KEY_PREFIX) };
    let before = storm.client()?.get(resources.clone()).await?;

    let leader = storm.cluster.leader().await;
    let killed = Instant::now();
    storm.cluster.kill(leader);
    let is_up = |member| member != members[leader];
    storm.subscribers.wait("the failover", |all| all.progress().all(|one| one.synced_with.is_some_and(is_up))).await?;
    storm.print("the leader is killed, until all are synced", killed.elapsed()).await?;

    storm.cluster.start(leader).await;
    let elapsed = storm.last_move().await;
    storm.print("it has started again, until the last move", elapsed).await?;
    let spread = storm.distribution();
    ensure!(spread.iter().sum::<usize>() == args.proxies, "some proxies are not synced");
    ensure!(spread[leader] >= args.proxies / (MEMBERS + 1), "the proxies have not spread over the members");
    let after = storm.client()?.get(resources).await?;
    let kept = after.kvs.iter().filter(|kv| kv.mod_revision <= before.revision).count();
    let expired = before.kvs.len() - kept;
    println!("\nRegistrations that expired: {expired}");
    ensure!(expired == 0, "registrations have expired");
    Ok(())
}

struct Storm {
    subscribers: Subscribers,
    cluster: Cluster,
    /// The streams, resources and bytes up to the last row.
    totals: [usize; 3],
}

impl Storm {
    /// A client that is patient enough for members which share their cores with all proxies.
    fn client(&self) -> anyhow::Result<Client> {
        let config = Config::new(self.cluster.endpoints().split(','));
        Ok(Client::connect(&Config { request_timeout: Duration::from_mins(1), ..config })?)
    }

    /// Waits until rebalancing is complete. Returns the time until the last one moved.
    async fn last_move(&self) -> Duration {
        let started = Instant::now();
        let mut moved = started;
        while moved.elapsed() < STABLE && started.elapsed() < REBALANCING_MAX {
            let before = self.distribution();
            sleep(STABLE / 50).await;
            if self.distribution() != before {
                moved = Instant::now();
            }
        }
        moved - started
    }

    fn distribution(&self) -> [usize; MEMBERS] {
        std::array::from_fn(|at| {
            let member = Some(self.cluster.member(at).mesh);
            self.subscribers.progress().filter(|one| one.synced_with == member).count()
        })
    }

    async fn print(&mut self, title: &str, elapsed: Duration) -> anyhow::Result<()> {
        let totals = self.subscribers.progress().fold([0; 3], |[streams, resources, bytes], one| {
            [streams + one.streams, resources + one.resources, bytes + one.bytes]
        });
        let [streams, resources, bytes] = std::array::from_fn(|at| totals[at] - self.totals[at]);
        self.totals = totals;
        let mut peaks = Vec::new();
        for at in 0..MEMBERS {
            peaks.push(
                self.cluster.member_mut(at).process().map_or(Ok(0), |process| memory_mib(process.id(), "VmHWM:"))?,
            );
        }
        let proxies = self.distribution();
        let term = self.client()?.status().await?.raft_term;
        println!("| {title} | {elapsed:.1?} | {streams} | {resources} | {bytes} | {proxies:?} | {peaks:?} | {term} |");
        Ok(())
    }
}

/// Subscribes and registers at each member that the agent connects to.
async fn run_proxy(mut subscriber: Subscriber, members: Vec<SocketAddr>, dir: StateDir) -> anyhow::Result<()> {
    let members: Vec<ServerAddress> =
        members.iter().map(|member| member.to_string().parse()).collect::<Result<_, _>>()?;
    let tasks = Supervisor::default().group(CancellationToken::new());
    let _stop = tasks.stop_token().clone().drop_guard();
    let mut connections = keep_connected(Servers::load(&members, &subscriber.credentials, dir, None)?, &tasks);
    loop {
        let connection = connections.next().await;
        let registered = register(connection.channel.clone(), subscriber.profile.clone());
        tokio::select! {
            () = connection.lost.cancelled() => {}
            _closed = subscriber.subscribe(connection.channel.clone(), connection.address) => {}
            _closed = registered => {}
        }
        connection.lost.cancel();
        subscriber.progress.lock().synced_with = None;
    }
}

/// Keeps a registration until its stream closes. No Service selects it, so it changes no proxy's configuration.
async fn register(channel: Channel, profile: Profile) -> anyhow::Result<()> {
    let workload = Workload {
        instance: profile.name.clone(),
        name: profile.name,
        namespace: profile.namespace,
        service_account: profile.service_account,
        address: "127.0.0.1".to_owned(),
        ..Workload::default()
    };
    let keep_alives = stream::repeat(KEEP_ALIVE).then(sleep).map(|()| Request::KeepAlive(KeepAlive {}));
    let requests = stream::iter([Request::Workload(workload)]).chain(keep_alives);
    let requests = requests.map(|request| RegisterRequest { request: Some(request) });
    let mut responses = WorkloadsClient::new(channel).register(requests).await?.into_inner();
    while responses.message().await?.is_some() {}
    Ok(())
}
