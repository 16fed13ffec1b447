//! Serves one request: runs the steps of its role, forwards it, and runs the steps for its response.

use std::{pin::pin, sync::Arc, time::Duration};

use filters::{Direction, ResponseFlags};
use http::{StatusCode, Version};
use http_body::Body;
use http_body_util::BodyExt;
use message::{Headers, RequestHead, known::WORKLOAD_CLOSED};
use proto::mesh::Outcome;
use tokio::time::timeout;

use super::{
    access::RequestAuthorization,
    connection::HttpConnection,
    exchange::Exchange,
    failure::Failure,
    forward::within,
    reply::{Response, ResponseResult, plain},
    role::{RESPONSE_STEPS, Role},
    steps::{body, upstream},
};
use crate::body::{ClientBody, RequestBody};

/// The longest request body that is read before a local reply. It fits one HTTP/2 frame, so it follows its head
/// immediately.
const SHORT_BODY_BYTES_MAX: u64 = 16_384;

const SHORT_BODY_WAIT: Duration = Duration::from_millis(250);

impl Exchange {
    /// Serves the request until its response begins. Dropping the future cancels the request.
    pub(super) async fn run(&mut self, access: &mut RequestAuthorization) -> ResponseResult {
        // The deadline is the client's choice, so it does not count for outlier detection.
        let timeout = self.record.grpc.then(|| filters::grpc::timeout::parse(&self.head.headers)).flatten();
        within(timeout, pin!(self.respond(access))).await.unwrap_or(Err(Failure::DeadlineExceeded))
    }

    async fn respond(&mut self, access: &mut RequestAuthorization) -> ResponseResult {
        if let Some(local_reply) = self.pass_steps(Role::of(&self.connection.config).steps).await {
            if self.head.version == Version::HTTP_2 && !self.interim.awaits_continue() {
                Box::pin(discard_short_body(&mut self.body)).await;
            }
            return local_reply;
        }
        access.watch(std::mem::take(&mut self.grant));
        if self.body.awaits_buffering() {
            Box::pin(body::buffer(self, access)).await?;
        }
        access.guard(pin!(upstream::forward(self))).await.flatten()
    }

    /// Turns the outcome of [`Self::run`] into the response for the client. The request is recorded when that response
    /// is dropped.
    pub(super) async fn finish(mut self: Box<Self>, outcome: ResponseResult) -> Box<Response> {
        self.record.count_api_call(outcome.as_ref().map(|response| response.head.status));
        let mut response = outcome.unwrap_or_else(|failure| self.local_reply(&failure));
        // An error page replaces the response, and keeps its outcome.
        self.record.outcome = response.outcome;
        self.pass_response_steps(RESPONSE_STEPS, &mut response).await;
        if self.record.outcome != Outcome::Answered {
            self.signal_outcome(&mut response.head.headers);
        }
        self.record.responded(response.head.status, &response.head.headers);
        response.body.set_record(self.record);
        response
    }

    /// Tells the caller's proxy that this sidecar has responded, and not its workload. Any other client would pass the
    /// header on to its application.
    fn signal_outcome(&self, headers: &mut Headers) {
        let HttpConnection { config, downstream, .. } = &*self.connection;
        let has_reader = config.direction == Direction::Inbound && downstream.is_built_in_proxy;
        // A closed port has its own value, which allows a retry.
        if has_reader && !headers.contains(WORKLOAD_CLOSED) {
            headers.insert_number(WORKLOAD_CLOSED, self.record.outcome.key());
        }
    }

    /// The local reply to a request whose head could not be parsed. `line` is what was parsed of its method and target.
    pub(super) async fn reject_malformed(
        connection: Arc<HttpConnection>,
        (method, mut target): (String, String),
        status: StatusCode,
        why: &str,
    ) -> Box<Response> {
        if connection.config.filters.of_route(None).any(|filter| !filter.secret_names().is_empty()) {
            // The query is removed before the target is logged, because it may have an API key.
            target.truncate(target.find('?').unwrap_or(target.len()));
        }
        let mut exchange =
            Self::new(connection, &net::Account::current(), RequestHead::default(), ClientBody::Empty, Arc::default());
        exchange.record.arrived(&exchange.head);
        exchange.record.malformed(method, target);
        exchange.record.flag(ResponseFlags::DOWNSTREAM_PROTOCOL_ERROR);
        exchange.finish(Ok(plain(Outcome::BadRequest, status, format!("bad request: {why}").into()))).await
    }
}

/// Reads the body of a request that gets a local reply, if the client has declared a short one.
///
/// A response before the request's end resets the stream. RFC 9113 allows that, but curl 7 then drops the response.
async fn discard_short_body(body: &mut RequestBody) {
    if body.size_hint().exact().is_some_and(|bytes| (1..=SHORT_BODY_BYTES_MAX).contains(&bytes)) {
        // The response is the same if the body is late or broken.
        let _ = timeout(SHORT_BODY_WAIT, async { while let Some(Ok(_)) = body.frame().await {} }).await;
    }
}
