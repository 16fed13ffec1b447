//! Format json. As in etcdctl, some objects omit zero values and others do not.

use super::{EndpointHash, EndpointHealth, EndpointStatus, Response};
use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use client::{
    AlarmsResponse, DeleteResponse, Event, GetResponse, Header, KeyValue, MemberInfo, MemberListResponse,
    NamesResponse, OpResponse, Permission, PutResponse, RoleGetResponse, TimeToLiveResponse, TxnResponse, WatchBatch,
};
use serde_json::{Map, Value, json};
use std::io::{Result, Write};
use types::{LeaseId, Revision};

/// Prints a response as JSON. With `hex`, the IDs of members and cluster are hexadecimal. As in etcdctl, that applies
/// only to responses with members.
pub(crate) fn print(response: &Response<'_>, hex: bool, out: &mut dyn Write) -> Result<()> {
    serde_json::to_writer(&mut *out, &document(response, hex))?;
    writeln!(out)
}

/// Prints a response as a YAML document. A watch prints several.
pub(crate) fn print_yaml(response: &Response<'_>, hex: bool, out: &mut dyn Write) -> Result<()> {
    if matches!(response, Response::Watch(_)) {
        writeln!(out, "---")?;
    }
    let text = serde_saphyr::to_string(&document(response, hex)).map_err(std::io::Error::other)?;
    writeln!(out, "{}", text.trim_end())
}

fn document(response: &Response<'_>, hex: bool) -> Value {
    let has_members =
        matches!(response, Response::Members(_) | Response::MembersChanged(..) | Response::MemberAdded(_));
    let mut value = value(response);
    if hex && has_members {
        ids_in_hexadecimal(&mut value);
    }
    value
}

/// Makes all IDs hexadecimal, at any depth.
fn ids_in_hexadecimal(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(ids_in_hexadecimal),
        Value::Object(members) => members.iter_mut().for_each(|(name, value)| match value.as_u64() {
            Some(id) if ["cluster_id", "member_id", "ID"].contains(&name.as_str()) => *value = json!(format!("{id:x}")),
            _ => ids_in_hexadecimal(value),
        }),
        _ => {}
    }
}

fn value(response: &Response<'_>) -> Value {
    match response {
        Response::Get(response, _) => get(response),
        Response::Put(response) => put(response),
        Response::Delete(response) => delete(response),
        Response::Txn(response) => txn(response),
        Response::Watch(batch) => watch(batch),
        Response::Grant(grant) => {
            let rest = json!({"ID": grant.id.get(), "TTL": grant.ttl.as_secs(), "Error": ""});
            merge(header(grant.header, Some(grant.revision)), rest)
        }
        Response::KeepAlive(renewed) => {
            let rest = json!({"ID": renewed.id.get(), "TTL": renewed.ttl.as_secs()});
            merge(header(renewed.header, Some(renewed.revision)), rest)
        }
        Response::TimeToLive(response, _) => time_to_live(response),
        Response::Leases(response) => {
            let leases: Vec<_> = response.leases.iter().map(|id| json!({"id": id.get()})).collect();
            merge(header(response.header, Some(response.revision)), json!({"leases": leases}))
        }
        Response::Members(response) | Response::MembersChanged(response, _) => members(response),
        Response::MemberAdded(added) => {
            let all: Vec<_> = added.all.members.iter().map(member).collect();
            json!({"header": header(added.all.header, None), "member": member(&added.member), "members": all})
        }
        Response::Status(all) => all.iter().map(status).collect(),
        Response::Health(all) => all.iter().map(health).collect(),
        Response::Hash(all) => all.iter().map(hash).collect(),
        Response::Alarms(response) => alarms(response),
        Response::AuthStatus(status) => nonzero(json!({
            "header": header(status.header, Some(status.revision)),
            "enabled": status.enabled,
            "authRevision": status.auth_revision,
        })),
        Response::User(response, _) | Response::Roles(response) => names("roles", response),
        Response::Users(response) => names("users", response),
        Response::Role(response, _) => role(response),
        Response::Done(metadata, _) => {
            nonzero(json!({"header": metadata.map(|(metadata, revision)| header(metadata, Some(revision)))}))
        }
    }
}

fn time_to_live(response: &TimeToLiveResponse) -> Value {
    let ttl = response.remaining.map_or(json!(-1), |ttl| json!(ttl.as_secs()));
    let keys: Value = if response.keys.is_empty() { Value::Null } else { response.keys.iter().map(base64).collect() };
    let rest = json!({"id": response.id.get(), "ttl": ttl, "granted-ttl": response.granted.as_secs(), "keys": keys});
    merge(header(response.header, Some(response.revision)), rest)
}

fn members(response: &MemberListResponse) -> Value {
    let all: Vec<_> = response.members.iter().map(member).collect();
    json!({"header": header(response.header, None), "members": all})
}

fn names(field: &str, response: &NamesResponse) -> Value {
    nonzero(json!({"header": header(response.header, Some(response.revision)), field: response.names}))
}

fn role(response: &RoleGetResponse) -> Value {
    let all: Vec<_> = response.permissions.iter().map(permission).collect();
    nonzero(json!({"header": header(response.header, Some(response.revision)), "perm": all}))
}

fn permission(permission: &Permission) -> Value {
    let (key, end) = permission.range.to_wire();
    nonzero(json!({"permType": i32::from(permission.kind), "key": base64(&key), "range_end": base64(&end)}))
}

fn alarms(response: &AlarmsResponse) -> Value {
    let all = response.alarms.iter().map(|one| nonzero(json!({"memberID": one.member_id, "alarm": one.kind.number()})));
    let header = header(response.header, response.revision);
    nonzero(json!({"header": header, "alarms": all.collect::<Vec<_>>()}))
}

fn hash(hash: &EndpointHash) -> Value {
    let EndpointHash { endpoint, hash } = hash;
    let value = nonzero(json!({
        "header": header(hash.header, Some(hash.revision)),
        "hash": hash.hash,
        "compact_revision": hash.compact_revision.map_or(0, Revision::get),
    }));
    json!({"Endpoint": endpoint, "HashKV": value})
}

/// Removes zero, false and empty values from an object.
fn nonzero(members: Value) -> Value {
    let is_zero = |value: &Value| match value {
        Value::Null => true,
        Value::Bool(value) => !value,
        Value::Number(number) => number.as_i64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(members) => members.is_empty(),
    };
    match members {
        Value::Object(members) => Value::Object(members.into_iter().filter(|(_, value)| !is_zero(value)).collect()),
        other => other,
    }
}

/// Merges two objects.
fn merge(first: Value, second: Value) -> Value {
    let members = |value| if let Value::Object(members) = value { members } else { Map::new() };
    Value::Object(members(first).into_iter().chain(members(second)).collect())
}

fn header(header: Header, revision: Option<Revision>) -> Value {
    nonzero(json!({
        "cluster_id": header.cluster_id,
        "member_id": header.member_id,
        "revision": revision.map_or(0, Revision::get),
        "raft_term": header.raft_term,
    }))
}

fn key_value(kv: &KeyValue) -> Value {
    nonzero(json!({
        "key": base64(&kv.key),
        "create_revision": kv.create_revision.get(),
        "mod_revision": kv.mod_revision.get(),
        "version": kv.version,
        "value": base64(&kv.value),
        "lease": kv.lease.map_or(0, LeaseId::get),
    }))
}

fn get(response: &GetResponse) -> Value {
    let kvs: Vec<_> = response.kvs.iter().map(key_value).collect();
    let header = header(response.header, Some(response.revision));
    nonzero(json!({"header": header, "kvs": kvs, "more": response.more, "count": response.count}))
}

fn put(response: &PutResponse) -> Value {
    let header = header(response.header, Some(response.revision));
    nonzero(json!({"header": header, "prev_kv": response.prev_kv.as_ref().map(key_value)}))
}

fn delete(response: &DeleteResponse) -> Value {
    let prev_kvs: Vec<_> = response.prev_kvs.iter().map(key_value).collect();
    let header = header(response.header, Some(response.revision));
    nonzero(json!({"header": header, "deleted": response.deleted, "prev_kvs": prev_kvs}))
}

fn txn(response: &TxnResponse) -> Value {
    let op = |op: &OpResponse| {
        let response = match op {
            OpResponse::Get(response) => json!({"response_range": get(response)}),
            OpResponse::Put(response) => json!({"response_put": put(response)}),
            OpResponse::Delete(response) => json!({"response_delete_range": delete(response)}),
            OpResponse::Txn(response) => json!({"response_txn": txn(response)}),
        };
        json!({"Response": response})
    };
    let responses: Vec<_> = response.responses.iter().map(op).collect();
    let header = header(response.header, Some(response.revision));
    nonzero(json!({"header": header, "succeeded": response.succeeded, "responses": responses}))
}

fn watch(batch: &WatchBatch) -> Value {
    let event = |event: &Event| match event {
        Event::Put { kv, prev } => nonzero(json!({"kv": key_value(kv), "prev_kv": prev.as_ref().map(key_value)})),
        Event::Delete { key, revision, prev } => nonzero(json!({
            "type": 1,
            "kv": {"key": base64(key), "mod_revision": revision.get()},
            "prev_kv": prev.as_ref().map(key_value),
        })),
    };
    let events: Vec<_> = batch.events.iter().map(event).collect();
    let header = header(batch.header, Some(batch.store_revision));
    json!({"Header": header, "Events": events, "CompactRevision": 0, "Canceled": false, "Created": false})
}

fn member(member: &MemberInfo) -> Value {
    nonzero(json!({
        "ID": member.id,
        "name": member.name,
        "peerURLs": member.peer_urls,
        "clientURLs": member.client_urls,
        "isLearner": member.is_learner,
    }))
}

fn status(status: &EndpointStatus) -> Value {
    let EndpointStatus { endpoint, status } = status;
    let status = nonzero(json!({
        "header": header(status.header, Some(status.revision)),
        "version": status.version,
        "dbSize": status.db_size_bytes,
        "leader": status.leader,
        "raftIndex": status.raft_index,
        "raftTerm": status.raft_term,
        "raftAppliedIndex": status.raft_applied_index,
        "errors": status.errors,
        "dbSizeInUse": status.db_size_in_use_bytes,
        "isLearner": status.is_learner,
    }));
    json!({"Endpoint": endpoint, "Status": status})
}

fn health(health: &EndpointHealth) -> Value {
    let EndpointHealth { endpoint, took, error } = health;
    let mut value = json!({"endpoint": endpoint, "health": error.is_none(), "took": format!("{took:?}")});
    if let Some(error) = error {
        value["error"] = json!(error);
    }
    value
}

/// Standard base64 with padding.
fn base64(bytes: &Bytes) -> String {
    STANDARD.encode(bytes)
}
