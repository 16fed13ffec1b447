//! Request mirroring: also sends requests to the mirror clusters of their route, and discards the responses.
//!
//! Owns: the mirrored requests in flight, and the parts of their bodies that are not sent yet.
//!
//! - A request never waits for a mirror. If the mirrors are too slow, mirrored requests are skipped or aborted.
//! - A mirrored body streams as the original does. A mirror never mistakes a part of a body for the whole.
//! - A mirrored request is a task of the same worker. It is sent once, and may outlive the original until its timeout.

use http::{HeaderMap, HeaderValue, Request, header::HOST};
use http_body::Body;
use http_body_util::BodyExt;
use tokio::sync::OwnedSemaphorePermit;
use xds::{Forward, without_port};

use super::{
    connection::HttpConnection,
    exchange::{Exchange, head_of},
    headers::{HOPS, HOPS_MAX},
    layers::{self, Handler},
};
use crate::body::{RequestBody, tee};

/// Mirrors a request that is about to be sent. `hops`: at a gateway, the gateways that it has passed, with this one.
pub(super) fn send_mirrors(
    connection: &HttpConnection,
    forward: &Forward,
    request: &mut Request<RequestBody>,
    hops: Option<u8>,
) {
    let shared = &connection.shared;
    for mirror in forward.mirrors.iter().filter(|mirror| mirror.fraction.sample()) {
        let Some(cluster) = shared.snapshot.load().clusters.get(&mirror.cluster).cloned() else { continue };
        let Ok(permit) = shared.mirrors.requests.clone().try_acquire_owned() else {
            return tracing::debug!(cluster = %mirror.cluster, "request not mirrored: too many mirrored requests are in flight");
        };
        let mut mirrored = Request::from_parts(head_of(request), RequestBody::Empty);
        if mirror.appends_shadow_suffix {
            append_shadow_suffix(mirrored.headers_mut());
        }
        // It may pass one more gateway. Otherwise mirrors in a routing loop would multiply at each hop.
        if let Some(hops) = hops {
            mirrored.headers_mut().insert(&HOPS, u16::from(hops.max(HOPS_MAX - 1)).into());
        }
        if let RequestBody::Streaming(upload) = request.body_mut() {
            let (tee, body) = tee(shared.mirrors.bytes.clone(), upload.size_hint().exact());
            upload.mirror_to(tee);
            *mirrored.body_mut() = RequestBody::Mirrored(body);
        }
        let timeout = forward.timeout.unwrap_or(shared.limits.mirror_timeout);
        tokio::spawn(send(Exchange::once(mirrored, connection.worker, Ok(cluster), Some(timeout)), permit));
    }
}

async fn send(mut exchange: Exchange, _permit: OwnedSemaphorePermit) {
    match layers::stack().handle(&mut exchange).await {
        // After the whole response, the connection can carry another request.
        Ok(mut response) => while let Some(Ok(_)) = response.body_mut().frame().await {},
        Err(failure) => tracing::debug!(?failure, "the mirror did not respond"),
    }
}

fn append_shadow_suffix(headers: &mut HeaderMap) {
    let authority = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let (host, port) = authority.split_at(without_port(authority).len());
    if let Ok(shadow_host) = HeaderValue::try_from(format!("{host}-shadow{port}")) {
        headers.insert(HOST, shadow_host);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shadow_suffix_comes_before_the_port() {
        for (host, expected) in [("shop", "shop-shadow"), ("shop:8080", "shop-shadow:8080")] {
            let mut headers = HeaderMap::from_iter([(HOST, HeaderValue::from_static(host))]);
            append_shadow_suffix(&mut headers);
            assert_eq!(headers[HOST], expected);
        }
    }
}
