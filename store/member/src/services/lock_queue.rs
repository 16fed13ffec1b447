//! The queue behind locks and elections: keys with a lease, ordered by their create revision.
//!
//! - Each client waits only for the key before its own.
//! - All requests go through `KV` and `Lease` with the client's own credentials.
//! - Errors have the same message as there, but no code, as in etcd.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use proto::etcdserverpb::{
    self as pb, ResponseHeader, compare, kv_server::Kv, lease_server::Lease, range_request, request_op, response_op,
};
use store::{Change, Filter, WatchId, WatchRequest, WatchStart, WatchStream};
use tonic::{Extensions, Request, Status, metadata::MetadataMap};
use types::{KeyRange, Revision};

use crate::{
    auth::caller::Caller,
    core::Core,
    services::{kv::KvService, lease::LeaseService},
    wire::{
        deadline::Deadline,
        status::{failed, server_stopped, without_code},
    },
};

/// TTL of the lease that a client without one gets, seconds. Source: etcd `concurrency.defaultSessionTTL`.
const TTL_SECONDS: i64 = 60;

/// Creates sessions.
#[derive(Clone, Debug)]
pub(crate) struct Sessions {
    pub(crate) core: Arc<Core>,
    pub(crate) kv: KvService,
    pub(crate) lease: LeaseService,
}

/// One client's request to `Lock` or `Election`, with its credentials.
#[derive(Clone, Debug)]
pub(crate) struct Session {
    sessions: Sessions,
    metadata: MetadataMap,
    extensions: Extensions,
}

/// The result of a transaction: its header, whether it succeeded, and the keys that each read has found.
pub(crate) struct TxnResult {
    pub(crate) header: ResponseHeader,
    pub(crate) succeeded: bool,
    pub(crate) found: Vec<Vec<proto::mvccpb::KeyValue>>,
}

impl Sessions {
    /// Splits a request into its message and a session. The session has no deadline, since it may have to clean up
    /// after the call.
    pub(crate) fn open<T>(&self, request: Request<T>) -> (T, Session) {
        let (metadata, mut extensions, message) = request.into_parts();
        extensions.remove::<Deadline>();
        if let Some(caller) = extensions.get_mut::<Caller>() {
            caller.clear_deadline();
        }
        (message, Session { sessions: self.clone(), metadata, extensions })
    }
}

impl Session {
    pub(crate) fn core(&self) -> &Arc<Core> {
        &self.sessions.core
    }

    /// The same session with the member's own permissions, to clean up after the client.
    pub(crate) fn as_member(&self) -> Self {
        let mut session = self.clone();
        session.extensions.insert(Caller::ControlPlane);
        session
    }

    /// The client's lease, or a new one that is never renewed.
    pub(crate) async fn lease(&self, given: i64) -> Result<i64, Status> {
        if given != 0 {
            return Ok(given);
        }
        let grant = self.request(pb::LeaseGrantRequest { ttl: TTL_SECONDS, id: 0 }).await?;
        let granted = self.sessions.lease.lease_grant(grant).await.map_err(|status| without_code(&status))?;
        Ok(granted.into_inner().id)
    }

    pub(crate) async fn range(&self, request: pb::RangeRequest) -> Result<pb::RangeResponse, Status> {
        let response =
            self.sessions.kv.range(self.request(request).await?).await.map_err(|status| without_code(&status))?;
        Ok(response.into_inner())
    }

    pub(crate) async fn delete(&self, key: Bytes) -> Result<ResponseHeader, Status> {
        let request = self.request(pb::DeleteRangeRequest { key, ..Default::default() }).await?;
        let response = self.sessions.kv.delete_range(request).await.map_err(|status| without_code(&status))?;
        Ok(response.into_inner().header.unwrap_or_default())
    }

    pub(crate) async fn txn(&self, request: pb::TxnRequest) -> Result<TxnResult, Status> {
        let response =
            self.sessions.kv.txn(self.request(request).await?).await.map_err(|status| without_code(&status))?;
        let pb::TxnResponse { header, succeeded, responses } = response.into_inner();
        let found = responses.into_iter().filter_map(|op| match op.response {
            Some(response_op::Response::ResponseRange(range)) => Some(range.kvs),
            _ => None,
        });
        Ok(TxnResult { header: header.unwrap_or_default(), succeeded, found: found.collect() })
    }

    /// Returns when no key under the prefix is left that was created at `created_max` or before.
    pub(crate) async fn wait_for_earlier_keys(&self, prefix: &Bytes, created_max: i64) -> Result<(), Status> {
        loop {
            let last = pb::RangeRequest { max_create_revision: created_max, ..newest_under(prefix) };
            let response = self.range(last).await?;
            let Some(last) = response.kvs.into_iter().next() else { return Ok(()) };
            let mut changes = self.watch(KeyRange::One(last.key), response.header.map_or(0, |header| header.revision));
            // Any deletion or compaction ends the wait. The next read shows what is left.
            while changes.next().await?.is_some_and(|change| !matches!(change, Change::Delete { .. })) {}
        }
    }

    /// Watches keys from a revision on.
    pub(crate) fn watch(&self, keys: KeyRange, from: i64) -> Changes<'_> {
        let mut stream = self.core().view.watches().stream();
        let start = Revision::new(from).map_or(WatchStart::Next, WatchStart::At);
        let request =
            WatchRequest { id: WatchId(0), keys: keys.clone(), start, filter: Filter::default(), prev_kv: false };
        stream.watch(request).expect("it is the stream's only watch");
        Changes { session: self, keys, stream, waiting: VecDeque::new() }
    }

    /// A request with the client's current permissions, which may have changed while it waited.
    async fn request<T>(&self, message: T) -> Result<Request<T>, Status> {
        let mut extensions = self.extensions.clone();
        if let Some(caller) = extensions.get_mut::<Caller>() {
            let now = self.core().reauthenticate(caller).await.map_err(|status| without_code(&status))?;
            caller.set_user(now);
        }
        Ok(Request::from_parts(self.metadata.clone(), extensions, message))
    }
}

/// Changes of watched keys.
pub(crate) struct Changes<'a> {
    session: &'a Session,
    keys: KeyRange,
    stream: WatchStream,
    waiting: VecDeque<Change>,
}

impl Changes<'_> {
    /// The next change. `None` if it was compacted first: read the keys again. Fails as soon as the client may no
    /// longer read them.
    pub(crate) async fn next(&mut self) -> Result<Option<Change>, Status> {
        let core = self.session.core();
        loop {
            let permissions = core.view.auth_version();
            if let Some(caller) = self.session.extensions.get() {
                core.check_still_readable(caller, &self.keys).map_err(|status| without_code(&status))?;
            }
            if let Some(change) = self.waiting.pop_front() {
                return Ok(Some(change));
            }
            let response = tokio::select! {
                response = self.stream.next() => response,
                () = core.view.auth_changed(permissions) => continue,
            };
            match response.map_err(|error| failed(&error.into()))? {
                Some(store::WatchResponse::Events(events)) => {
                    self.waiting.extend(events.iter().map(|(change, _)| change.clone()));
                }
                Some(store::WatchResponse::Compacted { .. }) => return Ok(None),
                Some(store::WatchResponse::Progress { .. }) => {}
                None => return Err(server_stopped()),
            }
        }
    }
}

/// The prefix of all keys of a lock or an election.
pub(crate) fn prefix(name: &Bytes) -> Bytes {
    [name, &b"/"[..]].concat().into()
}

/// The key of a lease under a prefix: the lease's id in hexadecimal, as Go prints signed numbers.
pub(crate) fn key(prefix: &Bytes, lease: i64) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    [prefix, format!("{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat().into()
}

/// Reads the oldest key under a prefix.
pub(crate) fn oldest_under(prefix: &Bytes) -> pb::RangeRequest {
    one_under(prefix, range_request::SortOrder::Ascend)
}

/// Reads the newest key under a prefix.
fn newest_under(prefix: &Bytes) -> pb::RangeRequest {
    one_under(prefix, range_request::SortOrder::Descend)
}

fn one_under(prefix: &Bytes, order: range_request::SortOrder) -> pb::RangeRequest {
    let (key, range_end) = KeyRange::prefix(prefix.clone()).to_wire();
    let sort_target = range_request::SortTarget::Create.into();
    pb::RangeRequest { key, range_end, limit: 1, sort_order: order.into(), sort_target, ..Default::default() }
}

/// Reads one key.
pub(crate) fn get(key: Bytes) -> pb::RangeRequest {
    pb::RangeRequest { key, ..Default::default() }
}

/// Compares the create revision of a key; 0 if the key must not exist.
pub(crate) fn has_create_revision(key: Bytes, revision: i64) -> pb::Compare {
    pb::Compare {
        key,
        target: compare::CompareTarget::Create.into(),
        result: compare::CompareResult::Equal.into(),
        target_union: Some(compare::TargetUnion::CreateRevision(revision)),
        ..Default::default()
    }
}

pub(crate) fn put_op(key: Bytes, value: Bytes, lease: i64) -> pb::RequestOp {
    let put = pb::PutRequest { key, value, lease, ..Default::default() };
    pb::RequestOp { request: Some(request_op::Request::RequestPut(put)) }
}

pub(crate) fn range_op(range: pb::RangeRequest) -> pb::RequestOp {
    pb::RequestOp { request: Some(request_op::Request::RequestRange(range)) }
}

pub(crate) fn delete_op(key: Bytes) -> pb::RequestOp {
    let delete = pb::DeleteRangeRequest { key, ..Default::default() };
    pb::RequestOp { request: Some(request_op::Request::RequestDeleteRange(delete)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_consists_of_the_name_and_the_lease() {
        let prefix = prefix(&"lock".into());
        let cases = [(1, "lock/1"), (0x2267_a205_ccd1_6716, "lock/2267a205ccd16716"), (-5, "lock/-5")];
        for (lease, expected) in cases {
            assert_eq!(key(&prefix, lease), expected);
        }
        assert_eq!(key(&super::prefix(&Bytes::new()), 255), "/ff");
    }
}
