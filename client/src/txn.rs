//! Transactions.

use crate::{
    Client, ClientError, CompareResult, Delete, DeleteResponse, Get, GetResponse, Header, Put, PutResponse,
    transport::{Retry, rpc},
};
use bytes::Bytes;
use proto::etcdserverpb::{self as pb, kv_client::KvClient};
use types::{LeaseId, Revision};

/// A transaction: if all comparisons are true, it executes `then`, else `otherwise`. Source: etcd v3 `TxnRequest`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Txn {
    when: Vec<Comparison>,
    then: Vec<Op>,
    otherwise: Vec<Op>,
}

impl Txn {
    /// An empty transaction, which succeeds.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a comparison.
    #[must_use]
    pub fn when(mut self, comparison: Comparison) -> Self {
        self.when.push(comparison);
        self
    }

    /// Adds an operation that runs if all comparisons are true.
    #[must_use]
    pub fn then(mut self, op: Op) -> Self {
        self.then.push(op);
        self
    }

    /// Adds an operation that runs if a comparison is false.
    #[must_use]
    pub fn otherwise(mut self, op: Op) -> Self {
        self.otherwise.push(op);
        self
    }

    /// Whether the transaction only reads.
    pub fn is_read_only(&self) -> bool {
        self.then.iter().chain(&self.otherwise).all(Op::is_read_only)
    }

    fn into_wire(self) -> pb::TxnRequest {
        let ops = |ops: Vec<Op>| ops.into_iter().map(Op::into_wire).collect();
        pb::TxnRequest {
            compare: self.when.into_iter().map(Comparison::into_wire).collect(),
            success: ops(self.then),
            failure: ops(self.otherwise),
        }
    }
}

/// An operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// Reads keys. It sees the earlier operations of the transaction.
    Get(Get),
    /// Writes a key. A transaction may write a key only once.
    Put(Put),
    /// Deletes keys.
    Delete(Delete),
    /// A nested transaction. Its comparisons see the state before the outermost transaction.
    Txn(Txn),
}

impl Op {
    /// Reads one key.
    pub fn get(key: impl Into<Bytes>) -> Self {
        Self::Get(Get::key(key))
    }

    /// Writes one key.
    pub fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Self::Put(Put::new(key, value))
    }

    /// Deletes one key.
    pub fn delete(key: impl Into<Bytes>) -> Self {
        Self::Delete(Delete::key(key))
    }

    fn is_read_only(&self) -> bool {
        match self {
            Self::Get(_) => true,
            Self::Put(_) | Self::Delete(_) => false,
            Self::Txn(txn) => txn.is_read_only(),
        }
    }

    fn into_wire(self) -> pb::RequestOp {
        use pb::request_op::Request;
        let request = match self {
            Self::Get(get) => Request::RequestRange(get.into_wire()),
            Self::Put(put) => Request::RequestPut(put.into_wire()),
            Self::Delete(delete) => Request::RequestDeleteRange(delete.into_wire()),
            Self::Txn(txn) => Request::RequestTxn(txn.into_wire()),
        };
        pb::RequestOp { request: Some(request) }
    }
}

/// The field to compare. For a missing key, all numbers are 0, and no value comparison is true.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CompareTarget {
    /// The number of changes since the key was created.
    Version(i64),
    /// The revision that created the key.
    CreateRevision(i64),
    /// The revision that last changed the key.
    ModRevision(i64),
    /// The value.
    Value(Bytes),
    /// The lease.
    Lease(Option<LeaseId>),
}

/// A comparison of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Comparison {
    key: Bytes,
    target: CompareTarget,
    result: CompareResult,
}

impl Comparison {
    fn into_wire(self) -> pb::Compare {
        use pb::compare::{CompareTarget as Target, TargetUnion};
        let (target, union) = match self.target {
            CompareTarget::Version(version) => (Target::Version, TargetUnion::Version(version)),
            CompareTarget::CreateRevision(revision) => (Target::Create, TargetUnion::CreateRevision(revision)),
            CompareTarget::ModRevision(revision) => (Target::Mod, TargetUnion::ModRevision(revision)),
            CompareTarget::Value(value) => (Target::Value, TargetUnion::Value(value)),
            CompareTarget::Lease(lease) => (Target::Lease, TargetUnion::Lease(lease.map_or(0, LeaseId::get))),
        };
        pb::Compare {
            result: self.result.into(),
            target: target.into(),
            key: self.key,
            range_end: Bytes::new(),
            target_union: Some(union),
        }
    }
}

/// Builds a comparison: `Compare::version("key").equal(0)`.
#[derive(Clone, Debug)]
pub struct Compare<V> {
    key: Bytes,
    target: fn(V) -> CompareTarget,
}

impl Compare<i64> {
    /// The version of `key`.
    pub fn version(key: impl Into<Bytes>) -> Self {
        Self { key: key.into(), target: CompareTarget::Version }
    }

    /// The revision that created `key`.
    pub fn create_revision(key: impl Into<Bytes>) -> Self {
        Self { key: key.into(), target: CompareTarget::CreateRevision }
    }

    /// The revision that last changed `key`.
    pub fn mod_revision(key: impl Into<Bytes>) -> Self {
        Self { key: key.into(), target: CompareTarget::ModRevision }
    }
}

impl Compare<Bytes> {
    /// The value of `key`.
    pub fn value(key: impl Into<Bytes>) -> Self {
        Self { key: key.into(), target: CompareTarget::Value }
    }
}

impl Compare<Option<LeaseId>> {
    /// The lease of `key`.
    pub fn lease(key: impl Into<Bytes>) -> Self {
        Self { key: key.into(), target: CompareTarget::Lease }
    }
}

impl<V> Compare<V> {
    /// A comparison that is true if the target equals `operand`.
    pub fn equal(self, operand: impl Into<V>) -> Comparison {
        self.is(CompareResult::Equal, operand)
    }

    /// A comparison that is true if the target compares to `operand` as `result` says.
    pub fn is(self, result: CompareResult, operand: impl Into<V>) -> Comparison {
        Comparison { key: self.key, target: (self.target)(operand.into()), result }
    }
}

/// The response to a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TxnResponse {
    /// The responding member.
    pub header: Header,
    /// The revision of the change, or the latest one if nothing was changed.
    pub revision: Revision,
    /// Whether all comparisons were true.
    pub succeeded: bool,
    /// The response of each executed operation, in order.
    pub responses: Vec<OpResponse>,
}

/// The response to an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OpResponse {
    /// The response to [`Op::Get`].
    Get(GetResponse),
    /// The response to [`Op::Put`].
    Put(PutResponse),
    /// The response to [`Op::Delete`].
    Delete(DeleteResponse),
    /// The response to [`Op::Txn`].
    Txn(TxnResponse),
}

impl TxnResponse {
    fn from_wire(response: pb::TxnResponse, outer: Option<Revision>) -> Result<Self, ClientError> {
        let (header, revision) = Header::with_revision(response.header, outer)?;
        let responses =
            response.responses.into_iter().map(|op| OpResponse::from_wire(op, revision)).collect::<Result<_, _>>()?;
        Ok(Self { header, revision, succeeded: response.succeeded, responses })
    }
}

impl OpResponse {
    fn from_wire(response: pb::ResponseOp, outer: Revision) -> Result<Self, ClientError> {
        use pb::response_op::Response;
        let outer = Some(outer);
        Ok(match response.response.ok_or(ClientError::Protocol("an empty response to an operation"))? {
            Response::ResponseRange(range) => Self::Get(GetResponse::from_wire(range, outer)?),
            Response::ResponsePut(put) => Self::Put(PutResponse::from_wire(put, outer)?),
            Response::ResponseDeleteRange(delete) => Self::Delete(DeleteResponse::from_wire(delete, outer)?),
            Response::ResponseTxn(txn) => Self::Txn(TxnResponse::from_wire(txn, outer)?),
        })
    }
}

impl Client {
    /// Runs a transaction. It is retried like a read if it only reads. Source: etcd v3 `KV.Txn`.
    ///
    /// # Errors
    /// See [`ClientError`]. If the server rejects one operation, it executes none.
    pub async fn txn(&self, txn: Txn) -> Result<TxnResponse, ClientError> {
        let retry = if txn.is_read_only() { Retry::Always } else { Retry::IfUnsent };
        let request = txn.into_wire();
        TxnResponse::from_wire(rpc!(self, retry, KvClient::txn(request))?, None)
    }
}
