//! Responses, and the local replies among them: responses from the proxy itself.

use bytes::Bytes;
use http::StatusCode;
use message::{ResponseHead, known::CONTENT_LENGTH};
use proto::mesh::Outcome;

use super::{
    failure::{Failure, grpc_head, grpc_status, plain_head},
    response_body::ResponseBody,
};

/// The response, or the reason why there is none.
pub(super) type ResponseResult = Result<Box<Response>, Failure>;

/// A response whose body may still stream.
pub(super) struct Response {
    pub(super) head: ResponseHead,
    pub(super) body: ResponseBody,
    /// Whether the proxy has generated the response, and not an endpoint.
    pub(super) is_local: bool,
    /// Whether a workload or a proxy has answered, and why. A response from an endpoint may be the local reply of its
    /// sidecar.
    pub(super) outcome: Outcome,
}

impl Failure {
    /// The response. A gRPC client gets a gRPC status.
    pub(super) fn reply(&self, grpc_client: bool) -> Box<Response> {
        let (head, body) = self.local_reply(grpc_client);
        Response::local(self.outcome(), head, body)
    }
}

impl Response {
    /// A response from the proxy itself.
    fn local(outcome: Outcome, head: ResponseHead, body: Bytes) -> Box<Self> {
        Box::new(Self { head, body: ResponseBody::full(body), is_local: true, outcome })
    }
}

/// A response with a plain-text body or without a body.
pub(super) fn plain(outcome: Outcome, status: StatusCode, text: Bytes) -> Box<Response> {
    Response::local(outcome, plain_head(status, &text), text)
}

/// A route's direct response. A gRPC client gets it as a gRPC status.
pub(super) fn direct_reply(outcome: Outcome, status: StatusCode, text: Bytes, grpc_client: bool) -> Box<Response> {
    if grpc_client {
        return Response::local(outcome, grpc_head(grpc_status(status), &text), Bytes::new());
    }
    let length = text.len();
    let mut response = plain(outcome, status, text);
    if length > 0 {
        // The response to HEAD has no body from which its length follows.
        response.head.headers.insert_number(CONTENT_LENGTH, length);
    }
    response
}

#[cfg(test)]
mod tests {
    use message::known::GRPC_STATUS;

    use super::*;
    use crate::http::failure::GRPC_MESSAGE_BYTES_MAX;

    #[test]
    fn a_grpc_client_gets_a_grpc_status() {
        assert_eq!(Failure::NoHealthyUpstream.reply(false).head.status, 503);
        let reply = Failure::NoHealthyUpstream.reply(true);
        assert_eq!((reply.head.status.as_u16(), reply.head.headers.get_number(GRPC_STATUS)), (200, Some(14)));
        assert_eq!(reply.head.headers.get_str("grpc-message"), Some("no healthy upstream"));
    }

    #[test]
    fn a_long_body_is_not_copied_into_a_grpc_message() {
        let response = direct_reply(Outcome::Responded, StatusCode::OK, vec![b'a'; 1 << 20].into(), true);
        assert_eq!(response.head.headers.get("grpc-message").map(<[u8]>::len), Some(GRPC_MESSAGE_BYTES_MAX));
    }
}
