//! Measures what an API key and a global rate limit cost one request at a gateway, with 100,000 keys.
//!
//! It calls the functions that the proxy calls, on one thread. The coordinator is a function that grants all requested
//! tokens, so the figures include the proxy's work for leases, but not the network or the control plane. Run
//! `make bench BENCH=api_key`.

use std::{
    error::Error,
    hint::black_box,
    time::{Duration, Instant},
};

use filters::{ApiClientShard, ApiClients, ApiProducts, Credential};
use http::Request;
use limiter::{Limiter, UsageCounters};
use prost::Message;
use proto::ratelimit::{self as wire, LeaseTokensRequest, LeaseTokensResponse, TokenLease};
use types::names::{API_SHARDS, api_shard};

/// As in the binary.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const KEYS: usize = 100_000;
/// The default of the proxy's `buckets-max`.
const BUCKETS_MAX: usize = 50_000;
const ROUNDS: usize = 5;
const BATCHES: usize = 5_000;
/// Requests are built in batches, outside the measured time. A batch is small enough to stay in the CPU's cache, as a
/// parsed request is.
const BATCH: usize = 100;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

fn key(client: usize) -> String {
    format!("{client:048}")
}

/// One key for each client.
fn api_clients() -> Result<ApiClients> {
    let mut shards = vec![wire::ApiClientShard::default(); API_SHARDS.into()];
    for index in 0..KEYS {
        let name = format!("client-{index}");
        let digest = Credential::of_key(key(index).as_bytes()).digest;
        let credential =
            wire::Credential { digest: digest.to_vec().into(), client: name.clone(), ..wire::Credential::default() };
        shards[usize::from(digest[0] % API_SHARDS)].credentials.push(credential);
        let shard = &mut shards[usize::from(filters::bucket_key([&name])[0] % API_SHARDS)];
        shard.clients.push(wire::Client { name, products: vec!["paid".to_owned()], ..wire::Client::default() });
    }
    let compile = |(index, shard): (u8, wire::ApiClientShard)| {
        Ok((api_shard("default", index).into(), ApiClientShard::decode(&shard.encode_to_vec())?.into()))
    };
    (0..).zip(shards).map(compile).collect()
}

/// One product with ten operations.
fn products(limit: Option<wire::Rate>) -> Result<ApiProducts> {
    let operation = |index| wire::Operation {
        name: format!("get-{index}"),
        path: format!("/v1/things-{index}/{{id}}"),
        cost: 1,
        ..wire::Operation::default()
    };
    let product = wire::Product {
        namespace: "default".to_owned(),
        name: "paid".to_owned(),
        hosts: vec!["api.example.com".to_owned()],
        operations: (0..10).map(operation).collect(),
        header: "x-api-key".to_owned(),
        limit,
        ..wire::Product::default()
    };
    Ok(ApiProducts::compile(&wire::ApiProductsFilter { products: vec![product] })?)
}

fn grant(request: &LeaseTokensRequest) -> LeaseTokensResponse {
    let lease = |bucket: &wire::TokenRequest| TokenLease {
        tokens: bucket.needed + bucket.prefetch,
        remaining: u32::MAX.into(),
        ttl_micros: 60_000_000,
        ..TokenLease::default()
    };
    LeaseTokensResponse { leases: request.buckets.iter().map(lease).collect() }
}

/// The median time of a request, of all rounds. The first `active` clients send them.
async fn measure(
    products: &ApiProducts,
    api_clients: &ApiClients,
    limiter: &Limiter,
    active: usize,
) -> Result<Duration> {
    let usage = UsageCounters::default();
    // A prime stride visits all clients, in an order that the CPU cannot prefetch.
    let mut clients = (0..).step_by(7_919).map(|step: usize| step % active);
    let mut rounds = Vec::new();
    for _ in 0..ROUNDS {
        let mut elapsed = Duration::ZERO;
        for _ in 0..BATCHES {
            let request = |client| {
                let request = Request::get("/v1/things-5/7").header("host", "api.example.com");
                Ok(request.header("x-api-key", key(client)).body(())?.into_parts().0.into())
            };
            let mut heads = clients.by_ref().take(BATCH).map(request).collect::<Result<Vec<_>>>()?;
            let began = Instant::now();
            for head in &mut heads {
                products.take_key(head, &[]);
                let charges = products.authorize(head, api_clients, &[]).map_err(|_| "a valid key is denied")?;
                if black_box(limiter.charge(&charges).await).denial.is_some() {
                    return Err("a request within its limit is denied".into());
                }
                usage.count(head.extensions.remove().ok_or("a request has no client")?, 200);
            }
            tokio::task::yield_now().await;
            elapsed += began.elapsed();
        }
        rounds.push(elapsed / u32::try_from(BATCHES * BATCH)?);
    }
    rounds.sort();
    Ok(rounds[ROUNDS / 2])
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let api_clients = api_clients()?;
    let limit = wire::Rate { requests: 1_000_000_000, per: "minute".to_owned(), burst: 1_000_000_000 };
    for (name, limit) in [("key and usage", None), ("key, usage and global limit", Some(limit))] {
        let products = products(limit)?;
        for active in [100, 10_000, KEYS] {
            let limiter = Limiter::new(BUCKETS_MAX);
            tokio::select! {
                time = measure(&products, &api_clients, &limiter, active) => println!("{name}, {active} active clients: {:.2?}", time?),
                () = limiter.run(|request| std::future::ready(Ok(grant(&request)))) => {}
            }
        }
    }
    Ok(())
}
