//! The requests of this benchmark. Each one checks its response.

use anyhow::{Context, ensure};
use proto::{
    etcdserverpb::{
        Compare, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest,
        PutResponse, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse,
        compare::{CompareTarget, TargetUnion},
        request_op,
    },
    mvccpb::KeyValue,
};

use super::grpc::{Connection, Requests, Responses};

/// Keys written and read.
pub(crate) const KEYS: usize = 10_000;
/// Bytes of each value.
pub(crate) const VALUE_BYTES: usize = 256;
/// Keys that one range returns.
const RANGE_KEYS: usize = 1_000;

/// One connection. Clones share it.
#[derive(Clone)]
pub(crate) struct Client(pub(crate) Connection);

impl Client {
    pub(crate) async fn connect(address: &str) -> anyhow::Result<Self> {
        let (connection, driver) = Connection::open(address).await?;
        // This task exits when the connection closes. The calls report its errors.
        drop(driver);
        Ok(Self(connection))
    }

    pub(crate) async fn put(&self, number: usize) -> anyhow::Result<()> {
        let put = PutRequest { key: key(number).into(), value: vec![b'v'; VALUE_BYTES].into(), ..Default::default() };
        let _: PutResponse = self.0.call("/etcdserverpb.KV/Put", &put).await?;
        Ok(())
    }

    pub(crate) async fn get(&self, number: usize, serializable: bool) -> anyhow::Result<()> {
        let found = self.read(RangeRequest { key: key(number).into(), serializable, ..Default::default() }).await?;
        ensure!(found.len() == 1, "{} was written and is not there", key(number));
        Ok(())
    }

    /// Reads a thousand keys, starting at this key or at the last thousand.
    pub(crate) async fn range(&self, from: usize) -> anyhow::Result<()> {
        let from = key(from.min(KEYS - RANGE_KEYS));
        let limit = i64::try_from(RANGE_KEYS)?;
        let range = RangeRequest { key: from.into(), range_end: "kez".into(), limit, ..Default::default() };
        ensure!(self.read(range).await?.len() == RANGE_KEYS, "a range of {RANGE_KEYS} keys has fewer");
        Ok(())
    }

    /// Creates a counter. Returns the revision.
    pub(crate) async fn counter(&self, number: usize) -> anyhow::Result<i64> {
        let put = PutRequest { key: counter(number).into(), value: "0".into(), ..Default::default() };
        let response: PutResponse = self.0.call("/etcdserverpb.KV/Put", &put).await?;
        Ok(response.header.context("no header")?.revision)
    }

    /// Writes the counter if its last revision is `revision`, which must hold. Returns the new revision.
    pub(crate) async fn increment(&self, number: usize, revision: i64) -> anyhow::Result<i64> {
        let compare = Compare {
            target: CompareTarget::Mod.into(),
            key: counter(number).into(),
            target_union: Some(TargetUnion::ModRevision(revision)),
            ..Default::default()
        };
        let put =
            PutRequest { key: counter(number).into(), value: vec![b'v'; VALUE_BYTES].into(), ..Default::default() };
        let write = RequestOp { request: Some(request_op::Request::RequestPut(put)) };
        let txn = TxnRequest { compare: vec![compare], success: vec![write], failure: Vec::new() };
        let response: TxnResponse = self.0.call("/etcdserverpb.KV/Txn", &txn).await?;
        ensure!(response.succeeded, "another client has written this counter");
        Ok(response.header.context("no header")?.revision)
    }

    pub(crate) async fn lease(&self) -> anyhow::Result<Lease> {
        let grant = LeaseGrantRequest { ttl: 60, id: 0 };
        let LeaseGrantResponse { id, .. } = self.0.call("/etcdserverpb.Lease/LeaseGrant", &grant).await?;
        let first = LeaseKeepAliveRequest { id };
        let (requests, mut responses) = self.0.stream("/etcdserverpb.Lease/LeaseKeepAlive", &first).await?;
        renewed(&mut responses).await?;
        Ok(Lease { id, requests, responses })
    }

    async fn read(&self, range: RangeRequest) -> anyhow::Result<Vec<KeyValue>> {
        let response: RangeResponse = self.0.call("/etcdserverpb.KV/Range", &range).await?;
        ensure!(response.kvs.iter().all(|found| found.value.len() == VALUE_BYTES), "a value has the wrong length");
        Ok(response.kvs)
    }
}

/// A lease and the stream that renews it.
pub(crate) struct Lease {
    id: i64,
    requests: Requests,
    responses: Responses,
}

impl Lease {
    pub(crate) async fn renew(&mut self) -> anyhow::Result<()> {
        self.requests.send(&LeaseKeepAliveRequest { id: self.id })?;
        renewed(&mut self.responses).await
    }
}

async fn renewed(responses: &mut Responses) -> anyhow::Result<()> {
    let response: LeaseKeepAliveResponse = responses.next().await?.context("the keep-alive stream closed")?;
    ensure!(response.ttl > 0, "lease {} has expired", response.id);
    Ok(())
}

/// A key by its number.
pub(crate) fn key(number: usize) -> String {
    format!("key/{number:08}")
}

fn counter(number: usize) -> String {
    format!("counter/{number:08}")
}
