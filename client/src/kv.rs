//! Reads and writes keys.

use crate::{
    Client, ClientError, SortBy, SortOrder,
    transport::{Retry, rpc},
};
use bytes::Bytes;
use proto::{
    etcdserverpb::{self as pb, kv_client::KvClient},
    mvccpb,
};
use types::{KeyRange, LeaseId, Revision};

/// A read of a range. Source: etcd v3 `RangeRequest`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Get {
    /// The keys.
    pub range: KeyRange,
    /// Maximum number of keys to return. `None`: all.
    pub limit: Option<u32>,
    /// The revision to read. `None`: the latest.
    pub revision: Option<Revision>,
    /// The sort order. `None`: by key, ascending.
    pub sort: Option<(SortBy, SortOrder)>,
    /// Reads the endpoint's own state, which may be stale.
    pub serializable: bool,
    /// Returns no values.
    pub keys_only: bool,
    /// Returns only the number of keys.
    pub count_only: bool,
    /// Lowest mod revision.
    pub min_mod_revision: Option<Revision>,
    /// Highest mod revision.
    pub max_mod_revision: Option<Revision>,
    /// Lowest create revision.
    pub min_create_revision: Option<Revision>,
    /// Highest create revision.
    pub max_create_revision: Option<Revision>,
}

impl Get {
    /// Reads all keys of `range` at the latest revision.
    pub fn new(range: KeyRange) -> Self {
        Self {
            range,
            limit: None,
            revision: None,
            sort: None,
            serializable: false,
            keys_only: false,
            count_only: false,
            min_mod_revision: None,
            max_mod_revision: None,
            min_create_revision: None,
            max_create_revision: None,
        }
    }

    /// Reads a single key.
    pub fn key(key: impl Into<Bytes>) -> Self {
        Self::new(KeyRange::One(key.into()))
    }

    /// Reads all keys with this prefix.
    pub fn prefix(prefix: impl Into<Bytes>) -> Self {
        Self::new(KeyRange::prefix(prefix))
    }

    pub(crate) fn into_wire(self) -> pb::RangeRequest {
        let (key, range_end) = range_to_wire(&self.range);
        let (target, order) = self.sort.map_or((0, 0), |(by, order)| (by.into(), order.into()));
        pb::RangeRequest {
            key,
            range_end,
            limit: self.limit.map_or(0, i64::from),
            revision: self.revision.map_or(0, Revision::get),
            sort_order: order,
            sort_target: target,
            serializable: self.serializable,
            keys_only: self.keys_only,
            count_only: self.count_only,
            min_mod_revision: self.min_mod_revision.map_or(0, Revision::get),
            max_mod_revision: self.max_mod_revision.map_or(0, Revision::get),
            min_create_revision: self.min_create_revision.map_or(0, Revision::get),
            max_create_revision: self.max_create_revision.map_or(0, Revision::get),
        }
    }
}

/// A write of a key. Source: etcd v3 `PutRequest`.
#[derive(Clone, Default, PartialEq, Eq, derive_more::Debug)]
// `Debug` omits the value, which may be a secret.
#[debug("Put {{ key: {key:?}, lease: {lease:?}, .. }}")]
pub struct Put {
    /// The key.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
    /// The lease to attach the key to. `None` detaches it.
    pub lease: Option<LeaseId>,
    /// Returns the previous key-value.
    pub prev_kv: bool,
    /// Keeps the current value. `value` must be empty, and the key must exist.
    pub ignore_value: bool,
    /// Keeps the current lease. `lease` must be `None`, and the key must exist.
    pub ignore_lease: bool,
}

impl Put {
    /// Writes `key` without a lease.
    pub fn new(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Self { key: key.into(), value: value.into(), ..Self::default() }
    }

    pub(crate) fn into_wire(self) -> pb::PutRequest {
        pb::PutRequest {
            key: self.key,
            value: self.value,
            lease: self.lease.map_or(0, LeaseId::get),
            prev_kv: self.prev_kv,
            ignore_value: self.ignore_value,
            ignore_lease: self.ignore_lease,
        }
    }
}

/// A deletion of a range. Source: etcd v3 `DeleteRangeRequest`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delete {
    /// The keys.
    pub range: KeyRange,
    /// Returns the deleted keys and values.
    pub prev_kv: bool,
}

impl Delete {
    /// Deletes all keys in `range`.
    pub fn new(range: KeyRange) -> Self {
        Self { range, prev_kv: false }
    }

    /// Deletes a single key.
    pub fn key(key: impl Into<Bytes>) -> Self {
        Self::new(KeyRange::One(key.into()))
    }

    /// Deletes all keys with this prefix.
    pub fn prefix(prefix: impl Into<Bytes>) -> Self {
        Self::new(KeyRange::prefix(prefix))
    }

    pub(crate) fn into_wire(self) -> pb::DeleteRangeRequest {
        let (key, range_end) = range_to_wire(&self.range);
        pb::DeleteRangeRequest { key, range_end, prev_kv: self.prev_kv }
    }
}

/// The responding member. All zero inside the response of a transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Header {
    /// The cluster.
    pub cluster_id: u64,
    /// The member.
    pub member_id: u64,
    /// The member's Raft term.
    pub raft_term: u64,
}

impl Header {
    /// Returns the header and its revision, if it has one.
    pub(crate) fn from_wire(header: Option<pb::ResponseHeader>) -> (Self, Option<Revision>) {
        header.map_or((Self::default(), None), |header| {
            let pb::ResponseHeader { cluster_id, member_id, revision, raft_term } = header;
            (Self { cluster_id, member_id, raft_term }, Revision::new(revision))
        })
    }

    /// Decodes the header of a response that must have a revision. A response without its own revision takes `outer`,
    /// the revision of the enclosing transaction.
    pub(crate) fn with_revision(
        header: Option<pb::ResponseHeader>,
        outer: Option<Revision>,
    ) -> Result<(Self, Revision), ClientError> {
        let (header, revision) = Self::from_wire(header);
        let revision = revision.or(outer).ok_or(ClientError::Protocol("a response without a revision"))?;
        Ok((header, revision))
    }
}

/// A key and its value at some revision.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
// `Debug` omits the value, which may be a secret.
#[debug("KeyValue {{ key: {key:?}, mod_revision: {mod_revision:?}, version: {version}, .. }}")]
pub struct KeyValue {
    /// The key.
    pub key: Bytes,
    /// The value. Empty with [`Get::keys_only`].
    pub value: Bytes,
    /// The revision that created the key.
    pub create_revision: Revision,
    /// The revision that last changed the key.
    pub mod_revision: Revision,
    /// The key's version: 1 when the key was created, plus 1 for each change since.
    pub version: i64,
    /// The lease that the key is attached to.
    pub lease: Option<LeaseId>,
}

impl KeyValue {
    pub(crate) fn from_wire(kv: mvccpb::KeyValue) -> Result<Self, ClientError> {
        let revision = |value| Revision::new(value).ok_or(ClientError::Protocol("a key without a revision"));
        Ok(Self {
            key: kv.key,
            value: kv.value,
            create_revision: revision(kv.create_revision)?,
            mod_revision: revision(kv.mod_revision)?,
            version: kv.version,
            lease: LeaseId::new(kv.lease),
        })
    }

    fn all_from_wire(kvs: Vec<mvccpb::KeyValue>) -> Result<Vec<Self>, ClientError> {
        kvs.into_iter().map(Self::from_wire).collect()
    }
}

/// The response to a [`Get`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GetResponse {
    /// The responding member.
    pub header: Header,
    /// The store's latest revision, which may be later than the revision of the read.
    pub revision: Revision,
    /// The keys in the requested order.
    pub kvs: Vec<KeyValue>,
    /// Whether there are more keys than the limit.
    pub more: bool,
    /// Number of keys in the range, regardless of limit and filters.
    pub count: u64,
}

impl GetResponse {
    pub(crate) fn from_wire(response: pb::RangeResponse, outer: Option<Revision>) -> Result<Self, ClientError> {
        let (header, revision) = Header::with_revision(response.header, outer)?;
        let kvs = KeyValue::all_from_wire(response.kvs)?;
        Ok(Self { header, revision, kvs, more: response.more, count: count(response.count)? })
    }
}

/// The response to a [`Put`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PutResponse {
    /// The responding member.
    pub header: Header,
    /// The revision of the change.
    pub revision: Revision,
    /// The previous key-value, if requested.
    pub prev_kv: Option<KeyValue>,
}

impl PutResponse {
    pub(crate) fn from_wire(response: pb::PutResponse, outer: Option<Revision>) -> Result<Self, ClientError> {
        let (header, revision) = Header::with_revision(response.header, outer)?;
        Ok(Self { header, revision, prev_kv: response.prev_kv.map(KeyValue::from_wire).transpose()? })
    }
}

/// The response to a [`Delete`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeleteResponse {
    /// The responding member.
    pub header: Header,
    /// The revision of the change, or the latest one if nothing was deleted.
    pub revision: Revision,
    /// Number of deleted keys.
    pub deleted: u64,
    /// The deleted keys and values, if requested.
    pub prev_kvs: Vec<KeyValue>,
}

impl DeleteResponse {
    pub(crate) fn from_wire(response: pb::DeleteRangeResponse, outer: Option<Revision>) -> Result<Self, ClientError> {
        let (header, revision) = Header::with_revision(response.header, outer)?;
        let prev_kvs = KeyValue::all_from_wire(response.prev_kvs)?;
        Ok(Self { header, revision, deleted: count(response.deleted)?, prev_kvs })
    }
}

/// A range as `key` and `range_end`. etcd rejects an empty `key`, so it becomes the lowest possible key, `\0`.
pub(crate) fn range_to_wire(range: &KeyRange) -> (Bytes, Bytes) {
    let (key, range_end) = range.to_wire();
    let from_lowest = key.is_empty() && !range_end.is_empty();
    (if from_lowest { Bytes::from_static(b"\0") } else { key }, range_end)
}

fn count(value: i64) -> Result<u64, ClientError> {
    u64::try_from(value).map_err(|_| ClientError::Protocol("a negative count"))
}

impl Client {
    /// Reads a range. Source: etcd v3 `KV.Range`.
    ///
    /// # Errors
    /// [`ClientError::Compacted`] if `get.revision` is compacted, `Rejected` if it is in the future.
    pub async fn get(&self, get: Get) -> Result<GetResponse, ClientError> {
        let request = get.into_wire();
        GetResponse::from_wire(rpc!(self, Retry::Always, KvClient::range(request))?, None)
    }

    /// Writes a key. Source: etcd v3 `KV.Put`.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] with `NotFound` if the lease does not exist.
    pub async fn put(&self, put: Put) -> Result<PutResponse, ClientError> {
        let request = put.into_wire();
        PutResponse::from_wire(rpc!(self, Retry::IfUnsent, KvClient::put(request))?, None)
    }

    /// Deletes a range. Source: etcd v3 `KV.DeleteRange`.
    ///
    /// # Errors
    /// See [`ClientError`]. An empty range is not an error.
    pub async fn delete(&self, delete: Delete) -> Result<DeleteResponse, ClientError> {
        let request = delete.into_wire();
        DeleteResponse::from_wire(rpc!(self, Retry::IfUnsent, KvClient::delete_range(request))?, None)
    }

    /// Compacts the history before `revision`. With `physical`, waits until it is removed from disk. Source: etcd v3
    /// `KV.Compact`.
    ///
    /// # Errors
    /// [`ClientError::Compacted`] if it is compacted already, `Rejected` if it is in the future.
    pub async fn compact(&self, revision: Revision, physical: bool) -> Result<(Header, Revision), ClientError> {
        let request = pb::CompactionRequest { revision: revision.get(), physical };
        Header::with_revision(rpc!(self, Retry::IfUnsent, KvClient::compact(request))?.header, None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_from_the_empty_key_starts_at_the_lowest_key() {
        let cases: [(KeyRange, &[u8], &[u8]); 4] = [
            (KeyRange::prefix(""), b"\0", b"\0"),
            (KeyRange::Between("".into(), "b".into()), b"\0", b"b"),
            (KeyRange::prefix("a"), b"a", b"b"),
            (KeyRange::One("".into()), b"", b""),
        ];
        for (range, key, end) in cases {
            assert_eq!(range_to_wire(&range), (Bytes::from_static(key), Bytes::from_static(end)), "{range:?}");
        }
    }
}
