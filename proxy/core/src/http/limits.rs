//! Charges a request to its rate limits, and maps its result to a status for the usage of its API client.

use std::sync::Arc;

use filters::{DenialReason, DryRun, GrpcWebCall, LocalReply, ResponseFlags, is_grpc, source_of_limit};
use http::StatusCode;
use limiter::{Denial, RateLimitDecision, Receipt};
use message::{Headers, RequestHead};
use types::rate::Charge;

use super::failure::Failure;
use crate::worker::ProxyShared;

/// The status of a request whose client has not waited for the response. Source: nginx.
pub(super) const CLIENT_CLOSED: u16 = 499;

/// Takes a request's tokens from its rate limits. The request gets the [`RateLimitDecision`] as an extension.
///
/// # Errors
/// [`Failure::Filter`] if a limit denies the request.
pub(super) async fn charge(
    shared: &ProxyShared,
    charges: &[Charge],
    head: &mut RequestHead,
) -> Result<Vec<Receipt>, Failure> {
    let (mut decision, receipts) = shared.limiter.charge_with_receipts(charges).await;
    if let Some(earlier) = head.extensions.get::<RateLimitDecision>().filter(|_| decision.denial.is_none()) {
        let statuses = earlier.bucket_status.into_iter().chain(decision.bucket_status);
        decision.bucket_status = statuses.min_by_key(|status| status.remaining);
    }
    if let Some(denial) = &decision.dry_run {
        head.extensions.insert(DryRun(denial.details()));
    }
    let is_grpc = is_grpc(&head.headers) || head.extensions.get::<GrpcWebCall>().is_some();
    let reply = decision.denial.as_ref().map(|denial| {
        let (status, body) = denial.response();
        let is_exceeded = matches!(denial, Denial::Exceeded(_));
        let (reason, limit) = match denial {
            Denial::Exceeded(limit) => (DenialReason::RateLimited, limit),
            Denial::Unavailable(limit) => (DenialReason::RateLimitUnavailable, limit),
        };
        let status = StatusCode::from_u16(status).unwrap_or(StatusCode::TOO_MANY_REQUESTS);
        LocalReply {
            grpc_status: (is_grpc && is_exceeded).then_some(tonic::Code::ResourceExhausted as u32),
            flags: if is_exceeded { ResponseFlags::RATE_LIMITED } else { ResponseFlags::RATE_LIMIT_SERVICE_ERROR },
            ..LocalReply::denying(reason, denial.details(), status, body).with_source(source_of_limit(limit))
        }
    });
    head.extensions.insert(decision);
    reply.map_or(Ok(receipts), |reply| Err(Failure::Filter(Box::new(reply))))
}

/// Tokens that a request has taken before a script. They go back to their buckets when this is dropped, which also
/// happens if the client disconnects.
pub(super) struct ReservedTokens {
    pub(super) shared: Arc<ProxyShared>,
    /// The receipts of the tokens that are reserved, and not spent yet.
    pub(super) receipts: Vec<Receipt>,
    /// The decision of [`Self::take_again`], if that has denied the request.
    pub(super) denial: Option<RateLimitDecision>,
}

impl ReservedTokens {
    /// Gives the tokens back, and returns what they were taken for.
    pub(super) fn release(&mut self) -> Vec<Charge> {
        let receipts = self.receipts.drain(..).inspect(|receipt| self.shared.limiter.refund(receipt));
        receipts.map(|receipt| receipt.charge).collect()
    }

    /// Takes the rate limits' tokens again that [`Self::release`] gave back while a script waited for the body.
    ///
    /// # Errors
    /// As [`charge`].
    pub(super) async fn take_again(&mut self, charges: &[Charge]) -> Result<(), Failure> {
        // The running script has borrowed the request's own head.
        let mut head = RequestHead::default();
        let taken = charge(&self.shared, charges, &mut head).await;
        self.denial = head.extensions.remove().filter(|_| taken.is_err());
        taken.map(|receipts| self.receipts = receipts)
    }
}

impl Drop for ReservedTokens {
    fn drop(&mut self) {
        self.release();
    }
}

/// Ends a reservation. The response does not report a bucket that gets its tokens back, but it does report a denial.
pub(super) fn end_reservation(mut reserved: ReservedTokens, head: &mut RequestHead) {
    if let Some(denied) = reserved.denial.take() {
        head.extensions.insert(denied);
    }
    let is_allowed = head.extensions.get::<RateLimitDecision>().is_some_and(|decision| decision.denial.is_none());
    if is_allowed && !reserved.receipts.is_empty() {
        head.extensions.remove::<RateLimitDecision>();
    }
}

/// Adds the `RateLimit-…` headers, unless an upstream proxy or application reports a lower remaining quota.
pub(super) fn add_headers(decision: &RateLimitDecision, headers: &mut Headers) {
    let upstream = headers.get_number::<u64>("ratelimit-remaining");
    if upstream.zip(decision.bucket_status).is_none_or(|(upstream, own)| own.remaining < upstream) {
        for (name, number) in decision.headers() {
            headers.insert_number(name, number);
        }
    }
}

/// The status in the usage of a gRPC call that has status 200 in HTTP. Source: `google/rpc/code.proto`.
///
/// A call without a gRPC status counts as served. Otherwise a client could cancel each stream once it has what it
/// wants.
pub(super) fn usage_status(grpc_status: Option<u32>) -> u16 {
    match grpc_status {
        None | Some(0) => 200,
        Some(1) => CLIENT_CLOSED,
        Some(3 | 9 | 11) => 400,
        Some(4) => 504,
        Some(5) => 404,
        Some(6 | 10) => 409,
        Some(7) => 403,
        Some(8) => 429,
        Some(12) => 501,
        Some(14) => 503,
        Some(16) => 401,
        Some(_) => 500,
    }
}
