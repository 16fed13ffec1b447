//! Leases: (1) many leases on a few streams, renewed after a third of their TTL; (2) half as many that expire together,
//! each with a watched key; (3) one lease with very many keys, revoked. Small requests run at the same time.
//!
//! A lease expires early if its key disappears before its TTL has passed since the last renewal request. It expires
//! late by the time that its key exists longer than its TTL after the response to that renewal.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use proto::{
    etcdserverpb::{LeaseKeepAliveRequest, WatchCreateRequest, WatchRequest, watch_request::RequestUnion},
    mvccpb::event::EventType,
};
use tokio::{sync::mpsc, task::JoinSet};
use tokio_stream::wrappers::ReceiverStream;

use super::{
    client::Client,
    server::{Program, Server},
    small_requests::{SmallRequests, latencies},
};

/// TTL of the renewed leases, in seconds.
const RENEWED_TTL: i64 = 30;
/// How long the leases are renewed.
const RENEWAL_DURATION: Duration = Duration::from_mins(1);
const STREAMS: usize = 8;
/// TTL of the leases that expire together, in seconds. Renewing all of them takes less.
const EXPIRING_TTL: i64 = 20;
const GRANTS_IN_FLIGHT: usize = 256;
/// The measurement ends if no lease expires for this long.
const EXPIRY_WAIT_MAX: Duration = Duration::from_mins(3);

pub(crate) async fn measure(program: &Program, leases: usize) -> anyhow::Result<()> {
    let server = Server::start(program).await?;
    measure_renewals(program, &server, leases).await?;
    drop(server);
    let server = Server::start(program).await?;
    measure_expiry(program, &server, leases / 2).await?;
    drop(server);
    let server = Server::start(program).await?;
    measure_revoke(program, &server, leases).await
}

async fn grant(client: &Client, leases: usize, ttl: i64) -> anyhow::Result<()> {
    let grants = (1..=leases).map(|id| async move { client.grant(i64::try_from(id)?, ttl).await });
    stream::iter(grants).buffer_unordered(GRANTS_IN_FLIGHT).try_collect().await
}

/// Renews leases one after the other. Returns the times of each request and response. Fails if a lease has expired.
async fn renew(client: &Client, ids: Vec<i64>) -> anyhow::Result<Vec<(Instant, Instant)>> {
    let (requests, queue) = mpsc::channel(64);
    let sending = tokio::spawn({
        let ids = ids.clone();
        async move {
            let mut sent_at = Vec::with_capacity(ids.len());
            for id in ids {
                sent_at.push(Instant::now());
                if requests.send(LeaseKeepAliveRequest { id }).await.is_err() {
                    break;
                }
            }
            sent_at
        }
    });
    let mut responses = client.lease().lease_keep_alive(ReceiverStream::new(queue)).await?.into_inner();
    let mut renewed_at = Vec::with_capacity(ids.len());
    for id in ids {
        let response = responses.message().await?.context("the stream closed")?;
        ensure!(response.id == id && response.ttl > 0, "lease {id} has expired early: {response:?}");
        renewed_at.push(Instant::now());
    }
    Ok(sending.await?.into_iter().zip(renewed_at).collect())
}

async fn measure_renewals(program: &Program, server: &Server, leases: usize) -> anyhow::Result<()> {
    let client = server.client().await?;
    let begun = Instant::now();
    grant(&client, leases, RENEWED_TTL).await?;
    let granted = begun.elapsed();
    let small_requests = SmallRequests::start(server.client().await?);
    let begun = Instant::now();
    let third = Duration::from_secs(RENEWED_TTL.unsigned_abs()) / 3;
    let mut rounds = Vec::new();
    while begun.elapsed() < RENEWAL_DURATION {
        let round = Instant::now();
        renew_all(server, leases).await?;
        rounds.push(round.elapsed());
        tokio::time::sleep(third.saturating_sub(round.elapsed())).await;
    }
    rounds.sort();
    let median = rounds[rounds.len() / 2].as_millis().max(1);
    println!(
        "{:10} {leases} leases of {RENEWED_TTL} s: granted in {:.1} s; none expired in {} rounds of renewals, {} a second",
        program.name(),
        granted.as_secs_f64(),
        rounds.len(),
        leases as u128 * 1_000 / median,
    );
    println!("{:10} during the renewals:     {}", program.name(), small_requests.stop().await?);
    Ok(())
}

/// Renews all leases over several streams, each on its own connection.
async fn renew_all(server: &Server, leases: usize) -> anyhow::Result<Vec<(Instant, Instant)>> {
    let mut streams = JoinSet::new();
    for number in 0..STREAMS {
        let ids = (1..=leases)
            .skip(number * leases / STREAMS)
            .take((number + 1) * leases / STREAMS - number * leases / STREAMS);
        let ids = ids.map(i64::try_from).collect::<Result<Vec<_>, _>>()?;
        let client = server.client().await?;
        streams.spawn(async move { anyhow::Ok((number, renew(&client, ids).await?)) });
    }
    let mut renewed = streams.join_all().await.into_iter().collect::<anyhow::Result<Vec<_>>>()?;
    renewed.sort_by_key(|(number, _)| *number);
    Ok(renewed.into_iter().flat_map(|(_, renewed)| renewed).collect())
}

async fn measure_expiry(program: &Program, server: &Server, leases: usize) -> anyhow::Result<()> {
    let client = server.client().await?;
    // The TTL is long enough that no lease expires before all are renewed.
    grant(&client, leases, EXPIRING_TTL).await?;
    let puts = (1..=leases).map(|id| {
        let client = client.clone();
        async move { client.load(&format!("leased/{id:09}/"), 1, 1, i64::try_from(id)?).await }
    });
    let keep_alive =
        renew_until_loaded(server, leases, stream::iter(puts).buffer_unordered(GRANTS_IN_FLIGHT).try_collect::<()>());
    keep_alive.await?;
    let mut watch = watch(server).await?;
    let small_requests = SmallRequests::start(server.client().await?);
    let renewed = renew_all(server, leases).await?;
    let ttl = Duration::from_secs(EXPIRING_TTL.unsigned_abs());
    let mut early = 0;
    let mut late = Vec::with_capacity(leases);
    while late.len() < leases {
        let expired = tokio::time::timeout(EXPIRY_WAIT_MAX, watch.recv()).await?.context("the watch closed")?;
        for (id, at) in expired {
            let (sent_at, renewed_at) = renewed[id - 1];
            early += usize::from(at < sent_at + ttl);
            late.push(at.saturating_duration_since(renewed_at + ttl));
        }
    }
    late.sort();
    println!(
        "{:10} {leases} leases with a key, renewed within {:.1} s, expire: {early} early; late {}",
        program.name(),
        renewed.last().map_or(0.0, |(_, last)| last.duration_since(renewed[0].0).as_secs_f64()),
        latencies(&late),
    );
    println!("{:10} while they expire:       {}", program.name(), small_requests.stop().await?);
    Ok(())
}

/// Renews the leases while their keys are loaded.
async fn renew_until_loaded(
    server: &Server,
    leases: usize,
    loading: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    let renewing = async {
        loop {
            renew_all(server, leases).await?;
            tokio::time::sleep(Duration::from_secs(EXPIRING_TTL.unsigned_abs() / 5)).await;
        }
    };
    tokio::select! {
        loaded = loading => loaded,
        renewed = renewing => renewed,
    }
}

/// Watches the keys. Sends the numbers of expired leases with the time of each event.
async fn watch(server: &Server) -> anyhow::Result<mpsc::Receiver<Vec<(usize, Instant)>>> {
    let (requests, queue) = mpsc::channel(1);
    let create = WatchCreateRequest { key: "leased/".into(), range_end: "leased0".into(), ..Default::default() };
    requests.send(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }).await?;
    let mut responses = server.client().await?.watch().watch(ReceiverStream::new(queue)).await?.into_inner();
    ensure!(responses.message().await?.is_some_and(|response| response.created), "no watch");
    let (deletions, reported) = mpsc::channel(1_000);
    tokio::spawn(async move {
        while let Ok(Some(response)) = responses.message().await {
            let at = Instant::now();
            let deleted = response.events.iter().filter(|event| event.r#type == i32::from(EventType::Delete));
            let key = |event: &proto::mvccpb::Event| event.kv.as_ref().map_or_default(|kv| kv.key.clone());
            let id = |event| String::from_utf8_lossy(&key(event)).split('/').nth(1)?.parse().ok();
            if deletions.send(deleted.filter_map(id).map(|id| (id, at)).collect()).await.is_err() {
                break;
            }
        }
        // The sender of requests lives until here, because dropping it closes the watch stream.
        drop(requests);
    });
    Ok(reported)
}

async fn measure_revoke(program: &Program, server: &Server, keys: usize) -> anyhow::Result<()> {
    let client = server.client().await?;
    client.grant(1, 3_600).await?;
    client.load("leased/", keys, 16, 1).await?;
    tokio::time::sleep(Duration::from_secs(5)).await;
    let baseline = SmallRequests::baseline(server.client().await?, Duration::from_secs(5)).await?;
    let small_requests = SmallRequests::start(server.client().await?);
    tokio::time::sleep(Duration::from_secs(1)).await;
    let begun = Instant::now();
    client.revoke(1).await?;
    let took = begun.elapsed();
    tokio::time::sleep(Duration::from_secs(10)).await;
    let name = program.name();
    let seen = small_requests.stop().await?;
    println!("{name:10} a lease with {keys} keys is revoked in {:.0} ms", took.as_secs_f64() * 1000.0);
    println!("{name:10} baseline:                  {baseline}");
    println!("{name:10} while it is revoked:     {seen}");
    Ok(())
}
