//! Request mirroring: also sends requests to the mirror clusters of their route, and discards the responses.
//!
//! Owns: the mirrored requests in flight, and the parts of their bodies that are not sent yet.
//!
//! - A request never waits for a mirror. If the mirrors are too slow, mirrored requests are skipped or aborted.
//! - A mirrored body streams as the original does. A mirror never mistakes a part of a body for the whole.
//! - A mirrored request is a task of the same worker. It is sent once, and may outlive the original until its timeout.
//! - A mirrored request has an account of its own, in the namespace of the original. It is shed before any client.

use std::{sync::Arc, time::Duration};

use filters::without_port;
use http::Method;
use http_body::Body;
use http_body_util::BodyExt;
use message::{
    Headers, RequestHead,
    known::{HOPS, HOST},
};

use super::forwarded::HOPS_MAX;
use crate::{
    body::{AdmittedMirror, RequestBody},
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
        let Some(admitted) = shared.mirrors.admit(0) else {
            tracing::debug!(cluster = %mirror.cluster, "request not mirrored: too many mirrored requests are in flight");
            break;
        };
        let mut head = head.clone();
        if mirror.appends_shadow_suffix {
            append_shadow_suffix(&mut head.headers);
        }
        // A mirrored request may pass only one more gateway. Otherwise mirrors in a routing loop would multiply at each
        // hop.
        if let Some(hops) = *hops {
            head.headers.insert_number(HOPS, hops.max(HOPS_MAX - 1));
        }
        let body = match body {
            RequestBody::Streaming(upload) => {
                let (tee, body) = admitted.tee(upload.size_hint().exact());
                upload.mirror_to(tee);
                RequestBody::Mirrored(body)
            }
            _ => RequestBody::Empty,
        };
        let timeout = forward.timeout.unwrap_or(shared.limits.mirror_timeout);
        send_in_background(admitted, cluster, connection.worker, (head, body), timeout);
    }
    Flow::Continue
}

/// Sends a request that no client waits for, and discards its response.
pub(super) fn send_in_background(
    AdmittedMirror { task, permits }: AdmittedMirror,
    cluster: Arc<Cluster>,
    worker: usize,
    request: (RequestHead, RequestBody),
    timeout: Duration,
) {
    tokio::spawn(overload::run_in_background(task, async move {
        let _permits = permits;
        match send_once(&cluster, worker, request, Some(timeout)).await {
            // After the whole response, the connection can carry another request.
            Ok(mut response) => while let Some(Ok(_)) = response.body.frame().await {},
            Err(failure) => {
                tracing::debug!(?failure, cluster = %cluster.config.name, "a mirrored request or an asynchronous call failed");
            }
        }
    }));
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
