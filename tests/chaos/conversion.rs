//! Converts between the history's types and those of our client.

use client::{
    Client, ClientError, Comparison, Delete, DeleteResponse, Event as ClientEvent, Get, GetResponse, Op, OpResponse,
    Put, PutResponse, Txn,
};
use history::{Change, Compare, Event, KeyValue, Keys, OpResult, Outcome, Request, Response, Target};
use types::{KeyRange, LeaseId, Revision};

/// Sends a request and returns its outcome.
pub(crate) async fn send(client: &Client, request: &Request) -> Outcome {
    let responded = match operation(request) {
        Op::Get(get) => client.get(get).await.map(|response| (response.revision, range(&response))),
        Op::Put(put) => client.put(put).await.map(|response| (response.revision, put_result(&response))),
        Op::Delete(delete) => client.delete(delete).await.map(|response| (response.revision, delete_result(&response))),
        Op::Txn(txn) => client.txn(txn).await.map(|response| {
            let results = response.responses.into_iter().map(op_result).collect();
            (response.revision, OpResult::Txn { succeeded: response.succeeded, results })
        }),
    };
    match responded {
        Ok((revision, result)) => Outcome::Succeeded(Response { revision: revision.get(), result }),
        Err(error) => failure(&error),
    }
}

/// What the client guarantees about a failed call. The history checks this guarantee too.
fn failure(error: &ClientError) -> Outcome {
    match error {
        ClientError::Uncertain { .. } => Outcome::Unknown(error.to_string()),
        ClientError::InvalidChange { .. } | ClientError::Protocol(_) | ClientError::Config(_) => panic!("{error}"),
        ClientError::Unavailable { .. }
        | ClientError::Compacted { .. }
        | ClientError::Busy { .. }
        | ClientError::Denied { .. }
        | ClientError::Rejected { .. } => Outcome::Failed(error.to_string()),
    }
}

fn operation(request: &Request) -> Op {
    match request {
        Request::Range { keys, revision, serializable, limit } => Op::Get(Get {
            revision: Revision::new(*revision),
            serializable: *serializable,
            limit: u32::try_from(*limit).ok().filter(|limit| *limit > 0),
            ..Get::new(key_range(keys))
        }),
        Request::Put { key, value, lease, prev } => {
            let put = Put::new(key.clone(), value.clone());
            Op::Put(Put { lease: LeaseId::new(*lease), prev_kv: *prev, ..put })
        }
        Request::Delete { keys, prev } => Op::Delete(Delete { prev_kv: *prev, ..Delete::new(key_range(keys)) }),
        Request::Txn { compares, success, failure } => {
            let txn = compares.iter().map(comparison).fold(Txn::new(), Txn::when);
            let txn = success.iter().map(operation).fold(txn, Txn::then);
            Op::Txn(failure.iter().map(operation).fold(txn, Txn::otherwise))
        }
    }
}

pub(crate) fn key_range(keys: &Keys) -> KeyRange {
    match keys {
        Keys::One(key) => KeyRange::One(key.clone().into()),
        Keys::Prefix(prefix) => KeyRange::prefix(prefix.clone()),
        Keys::All => KeyRange::all(),
    }
}

fn comparison(compare: &Compare) -> Comparison {
    let key = compare.key.clone();
    match &compare.target {
        Target::Value(value) => client::Compare::value(key).equal(value.clone()),
        Target::ModRevision(revision) => client::Compare::mod_revision(key).equal(*revision),
        Target::Version(version) => client::Compare::version(key).equal(*version),
    }
}

fn op_result(response: OpResponse) -> OpResult {
    match response {
        OpResponse::Get(response) => range(&response),
        OpResponse::Put(response) => put_result(&response),
        OpResponse::Delete(response) => delete_result(&response),
        OpResponse::Txn(_) => panic!("the tests use no nested transactions"),
    }
}

fn range(response: &GetResponse) -> OpResult {
    let count = i64::try_from(response.count).unwrap();
    OpResult::Range { kvs: response.kvs.iter().map(key_value).collect(), count }
}

fn put_result(response: &PutResponse) -> OpResult {
    OpResult::Put { prev: response.prev_kv.as_ref().map(key_value) }
}

fn delete_result(response: &DeleteResponse) -> OpResult {
    let prev = response.prev_kvs.iter().map(key_value).collect();
    OpResult::Delete { deleted: i64::try_from(response.deleted).unwrap(), prev }
}

fn key_value(kv: &client::KeyValue) -> KeyValue {
    KeyValue {
        key: text(&kv.key),
        value: text(&kv.value),
        create_revision: kv.create_revision.get(),
        mod_revision: kv.mod_revision.get(),
        version: kv.version,
        lease: kv.lease.map_or(0, LeaseId::get),
    }
}

pub(crate) fn event(event: ClientEvent) -> Event {
    let revision = event.revision().get();
    match event {
        ClientEvent::Put { kv, prev } => {
            Event { revision, change: Change::Put(key_value(&kv)), prev: prev.as_ref().map(key_value) }
        }
        ClientEvent::Delete { key, prev, .. } => {
            Event { revision, change: Change::Delete(text(&key)), prev: prev.as_ref().map(key_value) }
        }
    }
}

/// Converts a protobuf event.
pub(crate) fn proto_event(event: proto::mvccpb::Event) -> Event {
    let kv = event.kv.unwrap();
    let revision = kv.mod_revision;
    let is_put = event.r#type == i32::from(proto::mvccpb::event::EventType::Put);
    let change = if is_put { Change::Put(proto_key_value(&kv)) } else { Change::Delete(text(&kv.key)) };
    Event { revision, change, prev: event.prev_kv.as_ref().map(proto_key_value) }
}

fn proto_key_value(kv: &proto::mvccpb::KeyValue) -> KeyValue {
    KeyValue {
        key: text(&kv.key),
        value: text(&kv.value),
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        lease: kv.lease,
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
