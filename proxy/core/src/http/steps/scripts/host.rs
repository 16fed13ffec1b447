//! What a running script gets from the proxy: facts about its stream, the body of its message, calls and the log.

use std::{net::IpAddr, sync::Arc};

use bytes::Bytes;
use filters::ScriptProperties;
use http::{HeaderName, Version};
use http_body::Body;
use lua::{Host, HttpCall, LogLevel, Reply, Script, Stream, Target};
use serde_json::Value;
use tokio::time::timeout;

use super::{Stop, call};
use crate::{
    body::{BodyError, StreamingBody},
    http::{connection::HttpConnection, failure::Failure, limits::ReservedTokens, response_body::ResponseBody},
    overload::ScriptReservation,
    upstream::InterimResponses,
};

/// The part of the proxy that a script uses without waiting.
pub(super) struct ScriptStream {
    pub(super) connection: Arc<HttpConnection>,
    pub(super) script: Arc<Script>,
    pub(super) claims: Option<Arc<Value>>,
    /// The HTTP version of the request as it has arrived.
    pub(super) version: Version,
    /// The client's address, which a trusted proxy may have forwarded.
    pub(super) client: Option<IpAddr>,
}

impl Stream for ScriptStream {
    fn claims(&self) -> Option<&Value> {
        self.claims.as_deref()
    }

    fn property(&self, method: &str) -> Value {
        let downstream = &self.connection.downstream;
        // A multiplexing sidecar uses HTTP/2 only to carry its workload's HTTP/1.1 requests, so the script sees
        // HTTP/1.1.
        let version = if downstream.multiplexes_http1 { Version::HTTP_11 } else { self.version };
        let session = downstream.tls_session.as_ref();
        ScriptProperties { connection: &downstream.info, session, version, client: self.client }.get(method)
    }

    fn may_set(&self, name: &HeaderName, target: Target) -> bool {
        self.connection.config.sanitizer.script_may_set(name, target)
    }

    fn log(&self, level: LogLevel, message: &str) {
        let traffic_extension = self.script.name();
        match level {
            LogLevel::Trace => tracing::trace!(traffic_extension, "script log: {message}"),
            LogLevel::Debug => tracing::debug!(traffic_extension, "script log: {message}"),
            LogLevel::Info => tracing::info!(traffic_extension, "script log: {message}"),
            LogLevel::Warn => tracing::warn!(traffic_extension, "script log: {message}"),
            LogLevel::Error => tracing::error!(traffic_extension, "script log: {message}"),
        }
    }
}

/// The part of the proxy that a script waits for.
pub(super) struct ScriptHost<'a> {
    pub(super) connection: &'a HttpConnection,
    /// The body that the script can read. `None` if the message cannot have a body.
    pub(super) body: Option<MessageBody<'a>>,
    /// The hop count of the request.
    pub(super) hops: u8,
    /// The tokens of rate limits that the request holds.
    pub(super) tokens: Option<&'a mut ReservedTokens>,
    pub(super) reserved: &'a mut ScriptReservation,
}

/// The body of the message that a script works on.
pub(super) enum MessageBody<'a> {
    Request(&'a mut StreamingBody, &'a InterimResponses),
    Response(&'a mut ResponseBody),
}

impl Host for ScriptHost<'_> {
    type Error = Stop;

    fn has_body(&self) -> bool {
        match &self.body {
            Some(MessageBody::Request(upload, _)) => !upload.is_end_stream(),
            Some(MessageBody::Response(body)) => body.size_hint().exact() != Some(0),
            None => false,
        }
    }

    // Few scripts read a body or make a call. Those futures are boxed, so that the future of every run does not grow by
    // them.
    async fn read_body(&mut self) -> Result<Option<Bytes>, Stop> {
        match &mut self.body {
            Some(MessageBody::Request(upload, interim)) => {
                // A client that stalls its upload must not keep tokens from other clients.
                let charges = self.tokens.as_mut().map_or_default(|tokens| tokens.release());
                let body = Box::pin(read_request(self.connection, upload, interim)).await?;
                if let Some(tokens) = &mut self.tokens {
                    Box::pin(tokens.take_again(&charges)).await.map_err(Stop::Other)?;
                }
                Ok(Some(body))
            }
            Some(MessageBody::Response(body)) => Box::pin(read_response(self.connection, body)).await,
            None => Ok(None),
        }
    }

    async fn call(&mut self, request: HttpCall) -> Result<Option<Reply>, String> {
        Box::pin(call::send(self.connection, self.hops, request)).await
    }

    async fn pause(&mut self) {
        tokio::task::yield_now().await;
    }

    fn reserve(&mut self, bytes: usize) {
        self.reserved.resize(bytes);
    }
}

async fn read_request(
    connection: &HttpConnection,
    upload: &mut StreamingBody,
    interim: &InterimResponses,
) -> Result<Bytes, Stop> {
    let limits = &connection.shared.limits;
    if upload.size_hint().lower() > limits.script_body_bytes_max as u64 {
        return Err(Stop::BodyTooLarge);
    }
    // Any client can claim to send gRPC, which has no idle timeout by default.
    upload.limit_idle_time(limits.body_timeout);
    interim.send_continue();
    let read = upload.peek(limits.script_body_bytes_max, false).await;
    let (bytes, is_whole) =
        read.map_err(|_| Stop::Other(upload.client_error().map_or(Failure::Reset, Failure::Body)))?;
    if is_whole { Ok(bytes) } else { Err(Stop::BodyTooLarge) }
}

/// The timeout covers the whole body, because the proxy does not notice a client that disconnects during the response
/// steps.
async fn read_response(connection: &HttpConnection, body: &mut ResponseBody) -> Result<Option<Bytes>, Stop> {
    if body.is_end_stream() {
        return Ok(None);
    }
    let limits = &connection.shared.limits;
    match timeout(limits.body_timeout, body.read_whole(limits.script_body_bytes_max)).await {
        Ok(Ok(bytes)) => Ok(Some(bytes)),
        Ok(Err(BodyError::TooLarge)) => Err(Stop::script("the response body exceeds the limit script-body-bytes-max")),
        Ok(Err(error)) => Err(Stop::Other(Failure::of_response_body(&error).unwrap_or(Failure::BrokenResponse))),
        Err(_) => Err(Stop::script("the response body did not end within the limit body-timeout")),
    }
}
