//! Changes how a body is encoded, where a filter has decided so: compression, and gRPC-Web.

use bytes::Bytes;
use filters::{ContentCoding, WebEncoding, is_grpc};
use http::StatusCode;
use http_body::Body;
use message::known::{CONTENT_LENGTH, CONTENT_TYPE, GRPC_STATUS};

use crate::{
    body::RequestBody,
    http::{
        compression::BodyCompressor, connection::HttpConnection, failure::grpc_status, grpc_web::ResponseEncoder,
        reply::Response, response_body::ResponseBody,
    },
};

/// Compresses a response, if the listener's filters say so. `accepted`: the coding that the client has chosen.
pub(super) fn compress(connection: &HttpConnection, accepted: Option<ContentCoding>, response: &mut Response) {
    let status = response.head.status;
    // A 304 has no body, and must still have the `Vary` of the response that it validates.
    let body_bytes = response.body.size_hint().exact().filter(|bytes| *bytes > 0);
    let coding = connection.config.filters.negotiate_coding(accepted, status, &mut response.head.headers, body_bytes);
    if let Some(coding) = coding.filter(|_| has_body(status, response.body.size_hint().exact()))
        && let Ok(permit) = connection.shared.compressions.clone().try_acquire_owned()
    {
        coding.declare(&mut response.head.headers);
        response.body.compress(BodyCompressor::new(coding, permit));
    }
}

/// Over HTTP/2, the size of a 204 or a 304 is unknown until its stream ends.
fn has_body(status: StatusCode, bytes: Option<u64>) -> bool {
    bytes != Some(0) && !matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED)
}

/// Translates the body of a request to gRPC.
pub(super) fn from_grpc_web(body: &mut RequestBody, encoding: WebEncoding) {
    if let (RequestBody::Streaming(upload), WebEncoding::Base64) = (body, encoding) {
        upload.decode_base64();
    }
}

/// Translates a response to gRPC-Web.
pub(super) fn to_grpc_web(response: &mut Response, encoding: WebEncoding) {
    let status = response.head.status;
    let headers = &mut response.head.headers;
    // Some endpoints speak gRPC-Web themselves. Binary gRPC-Web frames its messages as gRPC does, so it is handled
    // alike.
    let is_web = headers.get(CONTENT_TYPE).and_then(WebEncoding::of) == Some(WebEncoding::Binary);
    let has_messages = status == StatusCode::OK && (is_web || is_grpc(headers));
    headers.insert(CONTENT_TYPE, encoding.media_type());
    headers.remove(CONTENT_LENGTH);
    if has_messages {
        response.body.encode(ResponseEncoder::new(encoding));
    } else {
        // The client would read an error page as messages.
        if !headers.contains(GRPC_STATUS) {
            headers.insert_number(GRPC_STATUS, grpc_status(status));
        }
        response.body = ResponseBody::full(Bytes::new());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_without_a_body_is_never_compressed() {
        let statuses = [StatusCode::OK, StatusCode::NO_CONTENT, StatusCode::NOT_MODIFIED];
        assert_eq!(statuses.map(|status| has_body(status, None)), [true, false, false]);
    }
}
