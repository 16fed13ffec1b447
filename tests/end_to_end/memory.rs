//! Reading the whole store takes little memory. `benches/scale` measures it with a gigabyte.

use std::fs;

use harness::Server;
use proto::etcdserverpb::{
    PutRequest, RangeRequest, RequestOp, SnapshotRequest, TxnRequest,
    kv_client::KvClient,
    maintenance_client::MaintenanceClient,
    range_request::{SortOrder, SortTarget},
    request_op::Request,
};
use tonic::transport::{Channel, Endpoint};

const KEYS: usize = 16 << 10;
const VALUE_BYTES: usize = 16 << 10;
const TXN_KEYS: usize = 64;
const PAGE_KEYS: i64 = 500;
/// Size of RocksDB's block cache. Source: `engine::Options`.
const CACHE_BYTES: u64 = 64 << 20;
/// The cache and half of the data: RocksDB is still compacting the earlier writes.
const GROWTH_MAX_BYTES: u64 = CACHE_BYTES + (KEYS * VALUE_BYTES) as u64 / 2;

async fn load(mut kv: KvClient<Channel>) {
    let keys: Vec<_> = (0..KEYS).collect();
    for keys in keys.chunks(TXN_KEYS) {
        let put = |key: &usize| PutRequest {
            key: format!("key/{key:06}").into(),
            value: vec![b'v'; VALUE_BYTES].into(),
            ..Default::default()
        };
        let puts = keys.iter().map(|key| RequestOp { request: Some(Request::RequestPut(put(key))) });
        kv.txn(TxnRequest { success: puts.collect(), ..Default::default() }).await.unwrap();
    }
}

fn everything() -> RangeRequest {
    RangeRequest { key: "key/".into(), range_end: "key0".into(), ..Default::default() }
}

fn newest_first() -> RangeRequest {
    let target = SortTarget::Mod.into();
    let order = SortOrder::Descend.into();
    RangeRequest { sort_target: target, sort_order: order, ..everything() }
}

async fn streamed(mut kv: KvClient<Channel>) -> usize {
    let mut chunks = kv.range_stream(everything()).await.unwrap().into_inner();
    let mut keys = 0;
    while let Some(chunk) = chunks.message().await.unwrap() {
        keys += chunk.range_response.unwrap().kvs.len();
    }
    keys
}

async fn whole(mut kv: KvClient<Channel>, request: RangeRequest) -> usize {
    kv.range(request).await.unwrap().into_inner().kvs.len()
}

async fn paginated(mut kv: KvClient<Channel>) -> usize {
    let mut keys = 0;
    let mut from = everything().key;
    loop {
        let page = RangeRequest { key: from, limit: PAGE_KEYS, ..everything() };
        let page = kv.range(page).await.unwrap().into_inner();
        keys += page.kvs.len();
        let last = &page.kvs.last().unwrap().key;
        if !page.more {
            return keys;
        }
        from = [&last[..], b"\0"].concat().into();
    }
}

async fn saved(channel: Channel) -> usize {
    let mut maintenance = MaintenanceClient::new(channel).max_decoding_message_size(usize::MAX);
    let mut chunks = maintenance.snapshot(SnapshotRequest {}).await.unwrap().into_inner();
    let mut bytes = 0;
    while let Some(chunk) = chunks.message().await.unwrap() {
        bytes += chunk.blob.len();
    }
    bytes / VALUE_BYTES
}

/// A memory size in bytes. Source: proc(5), `status`.
fn memory(server: &Server, field: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", server.id())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix(field)).unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() << 10
}

#[tokio::test]
async fn reading_the_whole_store_takes_little_memory() {
    let server = Server::start().await;
    let channel = Endpoint::from_shared(format!("http://{}", server.endpoint())).unwrap().connect().await.unwrap();
    let kv = KvClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
    load(kv.clone()).await;
    for method in ["Range", "newest first", "RangeStream", "pages", "Snapshot"] {
        let before = memory(&server, "VmRSS:");
        fs::write(format!("/proc/{}/clear_refs", server.id()), "5").unwrap();
        let keys = match method {
            "Range" => whole(kv.clone(), everything()).await,
            "newest first" => whole(kv.clone(), newest_first()).await,
            "RangeStream" => streamed(kv.clone()).await,
            "pages" => paginated(kv.clone()).await,
            _ => saved(channel.clone()).await,
        };
        assert!(keys >= KEYS, "{method}: {keys} of {KEYS} keys arrived");
        let rise = memory(&server, "VmHWM:").saturating_sub(before);
        println!("{method}: {} MiB above {} MiB", rise >> 20, before >> 20);
        assert!(rise <= GROWTH_MAX_BYTES, "{method}: memory rose by {} MiB", rise >> 20);
    }
}
