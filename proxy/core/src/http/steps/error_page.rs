//! Replaces an error response by the page that the route names for its status.
//!
//! - The page is requested once, from a cluster and not through a route. If that fails, the response stays as it is.
//! - The status stays, unless the page redirects. So no page turns a denial into a success.

use std::time::Duration;

use filters::ErrorPageRequest;
use http::{
    Method, StatusCode,
    header::{ALLOW, RETRY_AFTER, SET_COOKIE, WWW_AUTHENTICATE},
};
use message::known::HOPS;

use super::forwarded::HOPS_MAX;
use crate::{
    body::RequestBody,
    http::{
        exchange::{Exchange, Flow},
        forward::send_once,
        reply::Response,
    },
};

/// The time for the whole page, with its body.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Fetches the page for a response of an endpoint, or for a local reply.
pub(in crate::http) fn replace<'a>(exchange: &'a mut Exchange, response: &'a mut Response) -> Flow<'a> {
    let status = response.head.status;
    if status.as_u16() < 400 || status == StatusCode::LOOP_DETECTED || exchange.record.grpc {
        return Flow::Continue;
    }
    let Some(prepared) = exchange.head.extensions.get::<ErrorPageRequest>() else { return Flow::Continue };
    let Some((name, mut head)) = prepared.for_response(status, response.is_local) else { return Flow::Continue };
    let cluster = exchange.connection.shared.snapshot.load().clusters.get(name).cloned();
    let Some(cluster) = cluster else { return Flow::Continue };
    if exchange.head.method == Method::HEAD {
        head.method = Method::HEAD;
    }
    // The request may pass one more gateway. Otherwise a page that points back to this gateway would recurse.
    head.headers.insert_number(HOPS, exchange.hops.unwrap_or_default().max(HOPS_MAX - 1));
    let worker = exchange.connection.worker;
    Flow::Wait(Box::pin(async move {
        match send_once(&cluster, worker, (head, RequestBody::Empty), Some(TIMEOUT)).await {
            Ok(mut page) => {
                if !page.head.status.is_redirection() {
                    page.head.status = status;
                }
                // The client needs these headers to react to the error. The page sets no cookie for the route's host.
                for name in &[ALLOW, RETRY_AFTER, SET_COOKIE, WWW_AUTHENTICATE] {
                    page.head.headers.remove(name);
                    for value in response.head.headers.get_all(name) {
                        page.head.headers.append(name, value);
                    }
                }
                *response = *page;
            }
            Err(failure) => tracing::debug!(?failure, "the service with the error pages did not respond"),
        }
        Ok(())
    }))
}
