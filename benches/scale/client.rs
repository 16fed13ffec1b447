//! The requests of these benchmarks.

use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use proto::etcdserverpb::{
    CompactionRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp, SnapshotRequest,
    TxnRequest,
    kv_client::KvClient,
    lease_client::LeaseClient,
    maintenance_client::MaintenanceClient,
    range_request::{SortOrder, SortTarget},
    request_op,
    watch_client::WatchClient,
};
use tonic::transport::{Channel, Endpoint};

/// Concurrent transactions while loading.
const TXNS_IN_FLIGHT: usize = 16;
/// Limits of a transaction: operations, and bytes of their values.
const TXN_OPS_MAX: usize = 128;
const TXN_BYTES_MAX: usize = 1 << 20;
/// Keys in a page.
const PAGE_KEYS: i64 = 1_000;

/// One connection. Clones share it.
#[derive(Clone)]
pub(crate) struct Client(Channel);

impl Client {
    pub(crate) async fn connect(address: &str) -> anyhow::Result<Self> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?.tcp_nodelay(true);
        let endpoint = endpoint.initial_stream_window_size(4 << 20).initial_connection_window_size(8 << 20);
        Ok(Self(endpoint.connect_timeout(Duration::from_secs(5)).connect().await?))
    }

    fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.0.clone()).max_decoding_message_size(usize::MAX)
    }

    pub(crate) fn lease(&self) -> LeaseClient<Channel> {
        LeaseClient::new(self.0.clone())
    }

    pub(crate) fn watch(&self) -> WatchClient<Channel> {
        WatchClient::new(self.0.clone()).max_decoding_message_size(usize::MAX)
    }

    pub(crate) async fn get(&self, key: &str) -> anyhow::Result<()> {
        self.kv().range(RangeRequest { key: key.to_owned().into(), ..Default::default() }).await?;
        Ok(())
    }

    /// Puts a key. Returns the revision.
    pub(crate) async fn put(&self, key: &str, value_bytes: usize) -> anyhow::Result<i64> {
        let put = put(key.to_owned(), value_bytes, 0);
        let response = self.kv().put(put).await?.into_inner();
        Ok(response.header.context("no header")?.revision)
    }

    /// Puts keys `PREFIX000000000…`, many in each transaction. Attaches them to `lease` unless that is 0.
    pub(crate) async fn load(&self, prefix: &str, keys: usize, value_bytes: usize, lease: i64) -> anyhow::Result<()> {
        let batch_size = (TXN_BYTES_MAX / value_bytes.max(1)).clamp(1, TXN_OPS_MAX);
        let txns = (0..keys.div_ceil(batch_size)).map(|txn| {
            let numbers = txn * batch_size..keys.min((txn + 1) * batch_size);
            let puts = numbers.map(|number| put(format!("{prefix}{number:09}"), value_bytes, lease));
            let op = |put| RequestOp { request: Some(request_op::Request::RequestPut(put)) };
            let txn = TxnRequest { success: puts.map(op).collect(), ..Default::default() };
            let mut kv = self.kv();
            async move { kv.txn(txn).await.map(drop) }
        });
        Ok(stream::iter(txns).buffer_unordered(TXNS_IN_FLIGHT).try_collect::<()>().await?)
    }

    pub(crate) async fn compact(&self, revision: i64) -> anyhow::Result<()> {
        self.kv().compact(CompactionRequest { revision, physical: false }).await?;
        Ok(())
    }

    /// Reads all keys in one response, in key order or newest first. Returns the bytes of their values.
    pub(crate) async fn whole(&self, newest_first: bool) -> anyhow::Result<usize> {
        let mut request = everything(Vec::new());
        if newest_first {
            (request.sort_target, request.sort_order) = (SortTarget::Mod.into(), SortOrder::Descend.into());
        }
        let response = self.kv().range(request).await?.into_inner();
        Ok(response.kvs.iter().map(|kv| kv.value.len()).sum())
    }

    /// Reads all keys page by page at one revision. With `is_written`, puts a key before each next page.
    pub(crate) async fn pages(&self, is_written: bool) -> anyhow::Result<usize> {
        let mut bytes = 0;
        let mut key = Vec::new();
        let mut revision = 0;
        loop {
            let page = RangeRequest { limit: PAGE_KEYS, revision, ..everything(key) };
            let response = self.kv().range(page).await?.into_inner();
            bytes += response.kvs.iter().map(|kv| kv.value.len()).sum::<usize>();
            if revision == 0 {
                revision = response.header.context("no header")?.revision;
            }
            if is_written {
                self.put("meanwhile", 1).await?;
            }
            match response.kvs.last() {
                Some(last) if response.more => key = [&last.key[..], b"\0"].concat(),
                _ => return Ok(bytes),
            }
        }
    }

    /// Reads all keys by `RangeStream`.
    pub(crate) async fn streamed(&self) -> anyhow::Result<usize> {
        let mut responses = self.kv().range_stream(everything(Vec::new())).await?.into_inner();
        let mut bytes = 0;
        while let Some(response) = responses.message().await? {
            bytes +=
                response.range_response.iter().flat_map(|chunk| &chunk.kvs).map(|kv| kv.value.len()).sum::<usize>();
        }
        Ok(bytes)
    }

    /// Reads a snapshot. Returns its size in bytes.
    pub(crate) async fn snapshot(&self) -> anyhow::Result<usize> {
        let maintenance = MaintenanceClient::new(self.0.clone()).max_decoding_message_size(usize::MAX);
        let mut chunks = maintenance.clone().snapshot(SnapshotRequest {}).await?.into_inner();
        let mut bytes = 0;
        while let Some(chunk) = chunks.message().await? {
            bytes += chunk.blob.len();
        }
        Ok(bytes)
    }

    /// Grants a lease with this ID.
    pub(crate) async fn grant(&self, id: i64, ttl: i64) -> anyhow::Result<()> {
        let granted = self.lease().lease_grant(LeaseGrantRequest { ttl, id }).await?.into_inner();
        ensure!(granted.ttl == ttl, "requested {ttl} s, granted {} s", granted.ttl);
        Ok(())
    }

    pub(crate) async fn revoke(&self, id: i64) -> anyhow::Result<()> {
        self.lease().lease_revoke(LeaseRevokeRequest { id }).await?;
        Ok(())
    }
}

pub(crate) fn put(key: String, value_bytes: usize, lease: i64) -> PutRequest {
    PutRequest { key: key.into(), value: vec![b'v'; value_bytes].into(), lease, ..Default::default() }
}

fn everything(from: Vec<u8>) -> RangeRequest {
    let key = if from.is_empty() { vec![0] } else { from };
    RangeRequest { key: key.into(), range_end: "\0".into(), ..Default::default() }
}
