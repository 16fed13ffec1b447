//! Request mirroring: sends copies of requests to the mirrors of their route, and discards the responses.
//!
//! Owns: the copies that are in flight, and the parts of their bodies that are not sent yet.
//!
//! - A request never waits for a copy. If the mirrors are too slow, copies are skipped or aborted.
//! - A copy's body streams as the request's does. A mirror never mistakes a part of a body for the whole.
//! - A copy is a task of the request's worker. It is sent once, and may outlive the request until its timeout.

use http::{HeaderMap, HeaderValue, Request, header::HOST};
use http_body::Body;
use http_body_util::BodyExt;
use tokio::sync::OwnedSemaphorePermit;
use xds::{Forward, without_port};

use super::{
    connection::HttpConnection,
    exchange::{Exchange, head_of},
    layers::{self, Handle},
};
use crate::body::{RequestBody, tee};

/// Starts the copies of a request that is about to be sent.
pub(super) fn send_copies(connection: &HttpConnection, forward: &Forward, request: &mut Request<RequestBody>) {
    let shared = &connection.shared;
    for mirror in forward.mirrors.iter().filter(|mirror| mirror.share.draw()) {
        let Some(cluster) = shared.snapshot.load().clusters.get(&mirror.cluster).cloned() else { continue };
        let Ok(permit) = shared.mirrors.copies.clone().try_acquire_owned() else {
            return tracing::debug!(cluster = %mirror.cluster, "request not mirrored: too many mirrored requests are in flight");
        };
        let mut copy = Request::from_parts(head_of(request), RequestBody::Empty);
        if mirror.marks_host {
            mark_host(copy.headers_mut());
        }
        if let RequestBody::Streaming(upload) = request.body_mut() {
            let (tee, body) = tee(shared.mirrors.bytes.clone(), upload.size_hint().exact());
            upload.copy_to(tee);
            *copy.body_mut() = RequestBody::Copied(body);
        }
        let timeout = forward.timeout.unwrap_or(shared.limits.mirror_timeout);
        tokio::spawn(send(Exchange::once(copy, connection.worker, Ok(cluster), Some(timeout)), permit));
    }
}

async fn send(mut exchange: Exchange, _permit: OwnedSemaphorePermit) {
    match layers::stack().handle(&mut exchange).await {
        // After the whole response, the connection can carry another copy.
        Ok(mut response) => while let Some(Ok(_)) = response.body_mut().frame().await {},
        Err(failure) => tracing::debug!(?failure, "the mirror did not respond"),
    }
}

fn mark_host(headers: &mut HeaderMap) {
    let authority = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let (host, port) = authority.split_at(without_port(authority).len());
    if let Ok(marked) = HeaderValue::try_from(format!("{host}-shadow{port}")) {
        headers.insert(HOST, marked);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mark_comes_before_the_port() {
        for (host, expected) in [("shop", "shop-shadow"), ("shop:8080", "shop-shadow:8080")] {
            let mut headers = HeaderMap::from_iter([(HOST, HeaderValue::from_static(host))]);
            mark_host(&mut headers);
            assert_eq!(headers[HOST], expected);
        }
    }
}
