//! The messages that a script creates from tables: the request of `httpCall`, and the response of `respond`.

use std::time::Duration;

use http::StatusCode;
use message::{RequestHead, ResponseHead};
use mlua::{Either, Error, IntoLuaMulti, Lua, LuaString, Result, Table};

use crate::{
    api::RunState,
    head::{Head, HeadCopy, Write},
    host::{HttpCall, Reply, Target},
    script::{limit_exceeded, printable},
};

/// The most uses of `httpCall` in one run. This bounds the load that one request can put on other services.
const CALLS_MAX: usize = 16;
/// The longest timeout of `httpCall`. It also applies to a call without a timeout, which Envoy would never end.
const TIMEOUT_MAX: Duration = Duration::from_secs(30);
/// A cluster's name has a host and a subset, so no real name is longer.
const CLUSTER_BYTES_MAX: usize = 512;

pub(crate) fn http_call(
    run: &mut RunState,
    (cluster, headers, body, timeout_ms, is_asynchronous): (LuaString, Table, Option<LuaString>, Option<u64>, bool),
) -> Result<HttpCall> {
    if run.calls == CALLS_MAX {
        return Err(limit_exceeded(&format!("a script may call httpCall() {CALLS_MAX} times for one message")));
    }
    run.calls += 1;
    let mut head = RequestHead::default();
    let edits = parse_headers(run, &headers, Target::Call)?.edits(Head::Request { head: &head, scheme: "" })?;
    edits.apply_to_request(&mut head);
    Ok(HttpCall {
        cluster: printable(&cluster.as_bytes(), CLUSTER_BYTES_MAX),
        head,
        body: run.copy_body(body.as_ref())?,
        timeout: timeout_ms.filter(|ms| *ms > 0).map_or(TIMEOUT_MAX, Duration::from_millis).min(TIMEOUT_MAX),
        is_asynchronous,
    })
}

pub(crate) fn respond(run: &RunState, (headers, body): (Table, Option<LuaString>)) -> Result<Reply> {
    if run.head.target != Target::Request {
        return Err(Error::runtime("only envoy_on_request can call respond(): set :status and the body instead"));
    }
    let mut head = ResponseHead::default();
    let edits = parse_headers(run, &headers, Target::Response)?.edits(Head::Response(&head))?;
    edits.apply_to_response(&mut head);
    let body = body.filter(|_| ![StatusCode::NO_CONTENT, StatusCode::NOT_MODIFIED].contains(&head.status));
    Ok(Reply { head, body: run.copy_body(body.as_ref())? })
}

/// The value of a header in the table is a string, or a list of strings.
fn parse_headers(run: &RunState, table: &Table, target: Target) -> Result<HeadCopy> {
    let mut head = HeadCopy::empty(target);
    table.for_each(|name: LuaString, values: Either<LuaString, Table>| {
        let mut add = |value: LuaString| head.write(Write::Add, &name.as_bytes(), &value.as_bytes(), &*run.stream);
        match values {
            Either::Left(value) => add(value),
            Either::Right(list) => list.sequence_values().try_for_each(|value| add(value?)),
        }
    })?;
    Ok(head)
}

/// The list of names and values, and the body. As in Envoy, an empty body is `nil`.
pub(crate) fn reply_to_lua(lua: &Lua, reply: &Reply) -> Result<impl IntoLuaMulti + use<>> {
    let body = (!reply.body.is_empty()).then(|| lua.create_string(&reply.body)).transpose()?;
    Ok((HeadCopy::new(Head::Response(&reply.head)).names_and_values(), body))
}
