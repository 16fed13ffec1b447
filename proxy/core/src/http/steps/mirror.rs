//! Request mirroring: also sends requests to the mirror clusters of their route, and discards the responses.
//!
//! Owns: the mirrored requests in flight, and the parts of their bodies that are not sent yet.
//!
//! - A request never waits for a mirror. If the mirrors are too slow, mirrored requests are skipped or aborted.
//! - A mirrored body streams as the original does. A mirror never mistakes a part of a body for the whole.
//! - A mirrored request is a task of the same worker. It is sent once, and may outlive the original until its timeout.

use std::{sync::Arc, time::Duration};

use filters::without_port;
use http::Method;
use http_body::Body;
use http_body_util::BodyExt;
use message::{
    Headers, RequestHead,
    known::{HOPS, HOST},
};
use tokio::sync::OwnedSemaphorePermit;

use super::forwarded::HOPS_MAX;
use crate::{
    body::{RequestBody, tee},
    http::{
        exchange::{Exchange, Flow, Routed},
        forward::send_once,
    },
    overload,
    upstream::Cluster,
};

/// Mirrors a request that is about to be forwarded, unless it opens a tunnel.
///
/// With request buffering, `body::buffer` calls this again when the whole body has arrived.
pub(in crate::http) fn send(exchange: &mut Exchange) -> Flow<'_> {
    let Exchange { connection, head, body, routed, hops, upgrade: None, .. } = exchange else { return Flow::Continue };
    let Some((forward, _)) = routed.as_ref().and_then(Routed::forward) else { return Flow::Continue };
    if body.awaits_buffering() {
        return Flow::Continue;
    }
    let shared = &connection.shared;
    for mirror in forward.mirrors.iter().filter(|mirror| head.method != Method::CONNECT && mirror.fraction.sample()) {
        let Some(cluster) = shared.snapshot.load().clusters.get(&mirror.cluster).cloned() else { continue };
        let Ok(permit) = shared.mirrors.requests.clone().try_acquire_owned() else {
            tracing::debug!(cluster = %mirror.cluster, "request not mirrored: too many mirrored requests are in flight");
            break;
        };
        let mut head = head.clone();
        if mirror.appends_shadow_suffix {
            append_shadow_suffix(&mut head.headers);
        }
        // It may pass one more gateway. Otherwise mirrors in a routing loop would multiply at each hop.
        if let Some(hops) = *hops {
            head.headers.insert_number(HOPS, hops.max(HOPS_MAX - 1));
        }
        let body = match body {
            RequestBody::Streaming(upload) => {
                let (tee, body) = tee(shared.mirrors.bytes.clone(), upload.size_hint().exact());
                upload.mirror_to(tee);
                RequestBody::Mirrored(body)
            }
            _ => RequestBody::Empty,
        };
        let timeout = forward.timeout.unwrap_or(shared.limits.mirror_timeout);
        let reserved = overload::reserve_copy(&connection.account, overload::head_bytes(&head));
        tokio::spawn(send_and_discard(cluster, connection.worker, (head, body), timeout, (permit, reserved)));
    }
    Flow::Continue
}

/// Sends a request that no client waits for. It holds a permit of the mirrors, and its memory, until it ends.
pub(super) async fn send_and_discard(
    cluster: Arc<Cluster>,
    worker: usize,
    request: (RequestHead, RequestBody),
    timeout: Duration,
    _held: (OwnedSemaphorePermit, net::Reservation),
) {
    match send_once(&cluster, worker, request, Some(timeout)).await {
        // After the whole response, the connection can carry another request.
        Ok(mut response) => while let Some(Ok(_)) = response.body.frame().await {},
        Err(failure) => {
            tracing::debug!(?failure, cluster = %cluster.config.name, "a mirrored request or an asynchronous call failed");
        }
    }
}

fn append_shadow_suffix(headers: &mut Headers) {
    let authority = headers.get_str(HOST).unwrap_or_default();
    let (host, port) = authority.split_at(without_port(authority).len());
    headers.insert(HOST, format!("{host}-shadow{port}"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shadow_suffix_comes_before_the_port() {
        for (host, expected) in [("shop", "shop-shadow"), ("shop:8080", "shop-shadow:8080")] {
            let mut headers = Headers::from_iter([(HOST, host)]);
            append_shadow_suffix(&mut headers);
            assert_eq!(headers.get_str(HOST), Some(expected));
        }
    }
}
