//! Makes a history's calls with the real client.

use std::time::Duration;

use client::{
    Client, ClientError, Compare as ClientCompare, Delete, Event as ClientEvent, Get, KeyValue as ClientKeyValue, Op,
    OpResponse, Put, Txn,
};
use history::{Change, Compare, Event, KeyValue, Keys, OpResult, Outcome, Recorder, Request, Response, Target};
use tokio::time::{Instant, sleep};
use types::{KeyRange, LeaseId, Revision};

use crate::context::RunContext;

/// Delay before a failed call is retried.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The hosts of the current members.
pub(crate) async fn members(context: &RunContext, deadline: Instant) -> Result<Vec<String>, String> {
    let client = context.client(0);
    loop {
        match client.member_list().await {
            Ok(list) => {
                let host = |url: &String| url.strip_prefix("https://")?.split(':').next().map(str::to_owned);
                let hosts = list.members.iter().filter_map(|member| member.peer_urls.first().and_then(host));
                // Only started members count. If the response to a member's addition was lost, that member is listed
                // but was never started.
                let started = context.hosts();
                return Ok(hosts.filter(|host| started.contains(host)).collect());
            }
            Err(error) if Instant::now() > deadline => return Err(format!("no member serves: {error}")),
            Err(_) => sleep(RETRY_DELAY).await,
        }
    }
}

/// Makes a call, and records it with its outcome.
pub(crate) async fn call(
    context: &RunContext,
    client: &Client,
    client_id: u32,
    request: Request,
) -> Result<Response, ClientError> {
    let recorder: &Recorder = context.recorder();
    let call = recorder.call(client_id, "", request.clone());
    let result = perform(client, request).await;
    recorder.returned(
        call,
        match &result {
            Ok(response) => Outcome::Succeeded(response.clone()),
            Err(ClientError::Uncertain { text }) => Outcome::Unknown(text.clone()),
            Err(error) => Outcome::Failed(error.to_string()),
        },
    );
    result
}

async fn perform(client: &Client, request: Request) -> Result<Response, ClientError> {
    match op(request) {
        Op::Get(get) => client.get(get).await.map(OpResponse::Get),
        Op::Put(put) => client.put(put).await.map(OpResponse::Put),
        Op::Delete(delete) => client.delete(delete).await.map(OpResponse::Delete),
        Op::Txn(txn) => client.txn(txn).await.map(OpResponse::Txn),
    }
    .map(response)
}

pub(crate) fn range(keys: &Keys) -> KeyRange {
    match keys {
        Keys::One(key) => KeyRange::One(key.clone().into()),
        Keys::Prefix(prefix) => KeyRange::prefix(prefix.clone()),
        Keys::All => KeyRange::all(),
    }
}

fn op(request: Request) -> Op {
    match request {
        Request::Range { keys, revision, serializable, limit } => Op::Get(Get {
            revision: Revision::new(revision),
            serializable,
            limit: u32::try_from(limit).ok().filter(|limit| *limit > 0),
            ..Get::new(range(&keys))
        }),
        Request::Put { key, value, lease, prev } => {
            Op::Put(Put { lease: LeaseId::new(lease), prev_kv: prev, ..Put::new(key, value) })
        }
        Request::Delete { keys, prev } => Op::Delete(Delete { prev_kv: prev, ..Delete::new(range(&keys)) }),
        Request::Txn { compares, success, failure } => {
            let txn = compares.into_iter().fold(Txn::new(), |txn, Compare { key, target }| {
                txn.when(match target {
                    Target::Value(value) => ClientCompare::value(key).equal(value),
                    Target::ModRevision(revision) => ClientCompare::mod_revision(key).equal(revision),
                    Target::Version(version) => ClientCompare::version(key).equal(version),
                })
            });
            let txn = success.into_iter().map(op).fold(txn, Txn::then);
            Op::Txn(failure.into_iter().map(op).fold(txn, Txn::otherwise))
        }
    }
}

fn response(response: OpResponse) -> Response {
    let revision = match &response {
        OpResponse::Get(get) => get.revision,
        OpResponse::Put(put) => put.revision,
        OpResponse::Delete(delete) => delete.revision,
        OpResponse::Txn(txn) => txn.revision,
    };
    Response { revision: revision.get(), result: op_result(response) }
}

fn op_result(response: OpResponse) -> OpResult {
    let signed = |count: u64| i64::try_from(count).expect("few keys");
    match response {
        OpResponse::Get(get) => {
            OpResult::Range { kvs: get.kvs.iter().map(key_value).collect(), count: signed(get.count) }
        }
        OpResponse::Put(put) => OpResult::Put { prev: put.prev_kv.as_ref().map(key_value) },
        OpResponse::Delete(delete) => {
            OpResult::Delete { deleted: signed(delete.deleted), prev: delete.prev_kvs.iter().map(key_value).collect() }
        }
        OpResponse::Txn(txn) => {
            OpResult::Txn { succeeded: txn.succeeded, results: txn.responses.into_iter().map(op_result).collect() }
        }
    }
}

fn key_value(kv: &ClientKeyValue) -> KeyValue {
    KeyValue {
        key: text(&kv.key),
        value: text(&kv.value),
        create_revision: kv.create_revision.get(),
        mod_revision: kv.mod_revision.get(),
        version: kv.version,
        lease: kv.lease.map_or(0, LeaseId::get),
    }
}

/// Converts an event of the client to one of a history.
pub(crate) fn event(event: &ClientEvent) -> Event {
    let revision = event.revision().get();
    match event {
        ClientEvent::Put { kv, prev } => {
            Event { revision, change: Change::Put(key_value(kv)), prev: prev.as_ref().map(key_value) }
        }
        ClientEvent::Delete { key, prev, .. } => {
            Event { revision, change: Change::Delete(text(key)), prev: prev.as_ref().map(key_value) }
        }
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
