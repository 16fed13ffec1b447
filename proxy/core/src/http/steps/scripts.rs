//! Runs the scripts of `TrafficExtension`s, and applies what they have changed. The crate `lua` has the sandbox and the
//! API.
//!
//! - A script that fails gives status 500. The message that it has worked on is never forwarded, or is aborted if
//!   `bodyChunks()` has forwarded a part of it. An error that a script skips is only reported.
//! - A body is read only if a script asks for it. The proxy alone decides how a message is framed.
//! - A changed request is routed again. If a script has moved it, the filters before that script check it again.

mod call;
mod chunks;
mod host;
#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Instant};

use bytes::Bytes;
use codecs::http1::ResponseContext;
use filters::{DenialReason, Effects, FilterRequest, HttpFilter, LocalReply, RequestView};
use http::{Method, StatusCode};
use http_body::Body;
use lua::{Edits, Head, Outcome, Reply, Script, ScriptError, SuspendedRun};
use message::known::{CONTENT_LENGTH, EXPECT, KnownHeaders};
use types::names::ROOT_NAMESPACE;

use self::{
    chunks::ChunkReader,
    host::{MessageBody, ScriptHost, ScriptStream},
};
use super::{forwarded::HOPS_MAX, route};
use crate::{
    body::{ClientBody, RequestBody, StreamingBody},
    http::{
        access::AuthorizedRequest,
        exchange::{Exchange, Flow, ScriptState, ScriptVerdicts},
        ext_authz::body_too_large,
        failure::Failure,
        reply::Response,
        response_body::ResponseBody,
    },
    overload,
    overload::ScriptReservation,
    worker::ProxyShared,
};

impl ScriptVerdicts {
    /// Keeps a namespace's script from moving a request past a mesh-wide script. Unlike a policy, the mesh-wide script
    /// cannot check the new target, because a second run would repeat its side effects.
    ///
    /// `moves_before`: the value of [`Self::moves`] when the run began. A run that reads chunks keeps that target.
    fn check_move(&mut self, script: &Arc<Script>, outcome: &Outcome, moves_before: usize) -> Result<(), Stop> {
        let keeps_target = matches!(outcome.edits, Edits { method: None, path: None, authority: None, .. });
        if script.namespace() != ROOT_NAMESPACE {
            self.moves += usize::from(!keeps_target && outcome.reply.is_none());
        } else if outcome.has_read_target {
            self.guard.get_or_insert_with(|| script.clone());
        } else {
            return Ok(());
        }
        let Some(guard) = self.guard.as_ref().filter(|_| self.moves > moves_before) else { return Ok(()) };
        Err(Stop::script(&format!(
            "the method, the path and the host cannot change after {} has read them: use an earlier phase or a higher priority",
            guard.name()
        )))
    }
}

/// Why a message does not pass a script.
enum Stop {
    /// The script is at fault.
    Script(ScriptError),
    /// The script has asked for a request body that exceeds the limit.
    BodyTooLarge,
    /// The script has responded, or the client or the endpoint is at fault.
    Other(Failure),
}

impl From<ScriptError> for Stop {
    fn from(error: ScriptError) -> Self {
        Self::Script(error)
    }
}

impl Stop {
    /// A fault of the script that has no line.
    fn script(message: &str) -> Self {
        Self::Script(ScriptError { line: None, message: message.to_owned() })
    }

    /// Reports a fault of the script, and returns the local reply.
    fn report(self, shared: &ProxyShared, script: &Arc<Script>) -> Failure {
        match self {
            Self::Script(error) => {
                record_error(shared, script, error);
                Failure::of_script()
            }
            Self::BodyTooLarge => body_too_large(Some(source(script))),
            Self::Other(failure) => failure,
        }
    }
}

fn record_error(shared: &ProxyShared, script: &Arc<Script>, error: ScriptError) {
    shared.telemetry.proxy_stats.script_errors.add();
    shared.scripts.record_failure(script, error, Instant::now());
}

fn source(script: &Script) -> String {
    format!("TrafficExtension {}", script.name())
}

/// Runs a script for the response, or for the request if there is no response.
async fn run(exchange: &mut Exchange, script: &Arc<Script>, response: Option<&mut Response>) -> Result<Outcome, Stop> {
    let Exchange { connection, head: request, body, interim, hops, scripts, record, .. } = exchange;
    let RequestView { scheme, authority, claims, .. } = RequestView::new(request, &connection.downstream.info);
    let ScriptState { called, metadata, reserved, tokens, .. } = &mut **scripts.get_or_insert_default();
    if called.is_empty() {
        connection.called_authority(authority).clone_into(called);
    }
    if connection.config.filters.skips(script, called) {
        return Ok(Outcome::default());
    }
    let claims = claims.map(|claims| claims.0.clone());
    let stream = Arc::new(ScriptStream {
        connection: connection.clone(),
        script: script.clone(),
        claims,
        version: record.client_version,
        client: record.client,
    });
    let to = ResponseContext { method: request.method.clone(), version: request.version };
    let (head, body) = match (response, body) {
        (Some(Response { head, body, .. }), _) => {
            let body = to.has_body(head.status).then_some(MessageBody::Response(body));
            (Head::Response(head), body)
        }
        (None, RequestBody::Streaming(upload)) => {
            (Head::Request { head: request, scheme }, Some(MessageBody::Request(upload, interim)))
        }
        (None, _) => (Head::Request { head: request, scheme }, None),
    };
    let hops = hops.unwrap_or_default();
    let mut of_run = ScriptReservation::default();
    let mut host = ScriptHost { connection, body, hops, tokens: tokens.as_mut(), reserved: &mut of_run };
    let sandbox = connection.shared.scripts.sandbox(connection.worker, &connection.shared.limits);
    let outcome = sandbox.run(script, head, stream, metadata, &mut host).await;
    reserved.resize(metadata.bytes());
    if let Ok(Outcome { skipped_error: Some(error), .. }) = &outcome {
        record_error(&connection.shared, script, error.clone());
    }
    outcome
}

/// Runs a script's `envoy_on_request`. An error is the local reply, which may be the script's own.
pub(super) async fn on_request(exchange: &mut Exchange, script: &Arc<Script>) -> Result<(), Failure> {
    let edits = run(exchange, script, None).await.and_then(|outcome| {
        let verdicts = exchange.scripts.get_or_insert_default().verdicts.clone();
        let moves_before = verdicts.lock().moves;
        verdicts.lock().check_move(script, &outcome, moves_before)?;
        let Outcome { edits, body, reply, suspended, .. } = outcome;
        if let Some(reply) = reply {
            spend_reserved_tokens(exchange);
            return Err(local_reply(&exchange.head.method, script, reply));
        }
        if let Some(body) = body {
            replace_request_body(exchange, body)?;
        }
        if let Some(run) = suspended {
            stream_request_body(exchange, script, run);
        }
        Ok(edits)
    });
    if matches!(edits, Err(Stop::Script(_))) {
        spend_reserved_tokens(exchange);
    }
    let edits = edits.map_err(|stop| stop.report(&exchange.connection.shared, script))?;
    if edits.is_empty() { Ok(()) } else { edit_request(exchange, script, edits).await }
}

/// Makes the request count in its rate limits. A script that responds or fails may have rejected guessed credentials,
/// so that request costs its tokens. A body that does not arrive tells the client nothing, and costs no token.
fn spend_reserved_tokens(exchange: &mut Exchange) {
    if let Some(tokens) = exchange.scripts.as_mut().and_then(|scripts| scripts.tokens.as_mut()) {
        tokens.receipts.clear();
    }
}

/// The result of `respond`.
fn local_reply(method: &Method, script: &Script, Reply { mut head, mut body }: Reply) -> Stop {
    /// Envoy's response code details.
    const DETAILS: &str = "lua_response";
    let status = head.status;
    if method == Method::CONNECT && status.is_success() {
        return Stop::script("respond cannot accept a CONNECT request");
    }
    if method == Method::HEAD && !body.is_empty() {
        head.headers.insert_number(CONTENT_LENGTH, body.len());
        body = Bytes::new();
    }
    let Ok(headers) = head.headers.to_map(KnownHeaders::default()) else {
        return Stop::script("the headers of respond are not valid");
    };
    let body = overload::reserve_body(body);
    let reply = if status.as_u16() >= 400 {
        LocalReply::denying(DenialReason::ScriptDenied, DETAILS, status, "").with_source(Some(source(script)))
    } else {
        LocalReply { details: Some(DETAILS.into()), ..LocalReply::new(proto::mesh::Outcome::Responded, status, "") }
    };
    Stop::Other(Failure::Filter(Box::new(LocalReply { body, headers, ..reply })))
}

/// Makes `data` look like the client's own body, so that limits, retries, mirrors and later filters need no special
/// case.
fn replace_request_body(exchange: &mut Exchange, data: Bytes) -> Result<(), Stop> {
    let Exchange { connection, head, body, record, upgrade, grant, .. } = exchange;
    head.headers.remove(EXPECT);
    head.headers.insert_number(CONTENT_LENGTH, data.len());
    if let RequestBody::Streaming(upload) = body {
        upload.replace(data);
        return Ok(());
    }
    if head.method == Method::CONNECT || upgrade.is_some() {
        return Err(Stop::script("setBytes cannot add a body to a request for a tunnel"));
    }
    let stats = record.body_stats.get_or_insert_default().clone();
    let sanitizer = connection.config.sanitizer.clone();
    let timeout = connection.shared.limits.body_timeout;
    let mut upload = StreamingBody::new(ClientBody::Empty, stats, sanitizer, net::Account::current(), timeout, false);
    upload.replace(data);
    *body = RequestBody::Streaming(Box::new(upload));
    if let Some(authorized) = &mut grant.authorized {
        authorized.has_body = true;
    }
    Ok(())
}

/// Lets a suspended run read the request's body while later filters and the endpoint read it.
fn stream_request_body(exchange: &mut Exchange, script: &Arc<Script>, run: Box<SuspendedRun>) {
    if !run.keeps_length {
        exchange.head.headers.remove(CONTENT_LENGTH);
    }
    let verdicts = exchange.scripts.get_or_insert_default().verdicts.clone();
    let reader = ChunkReader::new(exchange, script, run, verdicts);
    if let RequestBody::Streaming(upload) = &mut exchange.body {
        upload.filter(Box::new(reader));
    }
}

/// Changes the request's head, and routes the request again. With its old route, it would evade the filters of its new
/// path.
async fn edit_request(exchange: &mut Exchange, script: &Arc<Script>, edits: Edits) -> Result<(), Failure> {
    let Exchange { connection, head, record, .. } = exchange;
    let has_other_path = edits.path.as_ref().is_some_and(|target| target.path() != head.uri.path());
    let has_other_target = has_other_path || edits.method.is_some() || edits.authority.is_some();
    connection.apply_edits(&edits, head).map_err(Failure::Malformed)?;
    record.reserved.cover_head(overload::head_bytes(head));
    // As in Envoy, access logs see the changed headers.
    record.with_request(&head.headers);
    if edits.authority.is_some()
        && !connection.config.is_inbound_or_gateway()
        && let Flow::Wait(loading) = route::load_host(exchange)
    {
        loading.await?;
    }
    let was_rerouted = std::mem::take(&mut exchange.is_rerouted);
    exchange.route_again()?;
    let is_moved = has_other_target || exchange.is_rerouted;
    exchange.is_rerouted = was_rerouted || is_moved;
    if let Some(authorized) = &mut exchange.grant.authorized {
        authorized.record_edits(script, edits);
        if is_moved {
            authorized.record_move(script, &exchange.head).map_err(Failure::Malformed)?;
        }
    }
    Ok(())
}

/// Whether a script has moved the request, and the filters have not denied it anyway. `failure` is their local reply.
pub(super) fn needs_authorization(exchange: &Exchange, failure: Option<&Failure>) -> bool {
    exchange.grant.authorized.as_deref().is_some_and(AuthorizedRequest::is_moved)
        && failure.is_none_or(|failure| failure.status_and_text().0.as_u16() < 400)
}

/// Lets the filters before a script check the target to which that script has moved the request.
pub(super) async fn authorize_move(exchange: &mut Exchange) -> Result<(), Failure> {
    let Exchange { connection, head, body, interim, record, routed, grant, .. } = exchange;
    let Some(authorized) = &mut grant.authorized else { return Ok(()) };
    authorized.route = routed.as_ref().map(|routed| routed.route.clone());
    authorized.authorize_move(connection, head, Some((body, &**interim))).await?;
    // The endpoint of the final target trusts the headers of these services, so they have to replace the client's.
    let mut request = FilterRequest { head, connection: &connection.downstream.info, client: record.client };
    for result in authorized.checks_only_of_move() {
        let _allowed = result.check.decide(&mut request, result.response.clone());
    }
    Ok(())
}

/// Runs each script's `envoy_on_response`, in reverse order. If a script fails, the remaining ones see the local reply.
pub(in crate::http) fn respond<'a>(exchange: &'a mut Exchange, response: &'a mut Response) -> Flow<'a> {
    let config = &exchange.connection.config;
    if !config.filters.has_scripts || !exchange.record.reserved.is_admitted {
        return Flow::Continue;
    }
    // A script's call could continue a loop. That includes a malformed request, which is rejected before its hops are
    // counted.
    if config.is_inbound_or_gateway() && exchange.hops.is_none_or(|hops| config.is_edge_proxy && hops > HOPS_MAX) {
        return Flow::Continue;
    }
    let filters = config.filters.of_route(exchange.routed.as_ref().map(|routed| &routed.route.filters));
    let scripts: Vec<_> = filters.rev().filter_map(HttpFilter::script).cloned().collect();
    Flow::Wait(Box::pin(async move {
        for script in scripts {
            let outcome = run(exchange, &script, Some(&mut *response)).await;
            if let Err(stop) = outcome.and_then(|outcome| edit_response(exchange, &script, response, outcome)) {
                let failure = stop.report(&exchange.connection.shared, &script);
                *response = *exchange.local_reply(&failure);
            }
            exchange.record.reserved.cover_head(response.head.headers.http1_bytes_max());
        }
        Ok(())
    }))
}

/// Changes a response, and makes its framing agree with its new status and body.
fn edit_response(
    exchange: &Exchange,
    script: &Arc<Script>,
    response: &mut Response,
    outcome: Outcome,
) -> Result<(), Stop> {
    let Response { head, body, .. } = response;
    let method = &exchange.head.method;
    let opens_tunnel =
        |status: StatusCode| status.is_informational() || (method == Method::CONNECT && status.is_success());
    let forbids_body = |status: StatusCode| matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED);
    let old_status = head.status;
    outcome.edits.apply_to_response(head);
    if head.status != old_status {
        if opens_tunnel(old_status) || opens_tunnel(head.status) {
            return Err(Stop::script("a change of :status cannot open or close a tunnel"));
        }
        if forbids_body(old_status) || forbids_body(head.status) {
            head.headers.remove(CONTENT_LENGTH);
            *body = ResponseBody::full(Bytes::new());
        }
    }
    if let Some(data) = outcome.body.filter(|_| !opens_tunnel(head.status) && !forbids_body(head.status)) {
        head.headers.insert_number(CONTENT_LENGTH, data.len());
        let sent = if method == Method::HEAD { Bytes::new() } else { data };
        body.replace(overload::reserve_body(sent));
    }
    if let Some(run) = outcome.suspended.filter(|_| !body.is_end_stream()) {
        if !run.keeps_length {
            head.headers.remove(CONTENT_LENGTH);
        }
        body.filter(Box::new(ChunkReader::new(exchange, script, run, Arc::default())));
    }
    Ok(())
}
