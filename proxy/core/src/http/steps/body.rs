//! Applies the body limit, the body timeout and request buffering to a request.
//!
//! - A header alone exempts no request, because any client can send it. The configuration has to declare gRPC, too.
//! - The body of a request for an upgrade is an ordinary body. Only the tunnel after the endpoint's status 101 is
//!   exempt.

use std::pin::pin;

use filters::{GrpcWebCall, RequestBodyLimit};
use http::Version;
use http_body::Body;
use message::known::{CONTENT_LENGTH, EXPECT};
use xds::Protocol;

use super::mirror;
use crate::{
    body::{BodyError, Buffering, ClientBodyError, RequestBody},
    http::{
        access::RequestAuthorization,
        exchange::{Exchange, Flow, Routed},
        failure::Failure,
    },
};

/// Decides on the limit, the timeout and the buffering of the request's body. This step follows the filters, because
/// they find the limit and may change the cluster.
pub(in crate::http) fn apply_policies(exchange: &mut Exchange) -> Flow<'_> {
    let Exchange { connection, head, record, routed, body: RequestBody::Streaming(upload), .. } = exchange else {
        return Flow::Continue;
    };
    let Some(Routed { route, cluster: Ok(cluster), .. }) = routed else { return Flow::Continue };
    let claims_grpc = record.grpc && head.version == Version::HTTP_2 && head.extensions.get::<GrpcWebCall>().is_none();
    let declares_http2 = cluster.config.http.protocol == Protocol::Http2 && !cluster.config.is_h2_upgrade;
    if claims_grpc && (route.is_grpc_route() || declares_http2) {
        return Flow::Continue;
    }
    let shared = &connection.shared;
    let mut bytes_max = head.extensions.get::<RequestBodyLimit>().map(|limit| limit.0);
    if route.filters.own.as_ref().is_some_and(|own| own.buffers_request) {
        upload.buffering = Buffering::Due;
        bytes_max = Some(bytes_max.unwrap_or(u64::MAX).min(shared.disk_budget.body_bytes_max()));
    }
    // A port without a declared protocol may serve real gRPC streams. Such streams may stay idle, unless a policy
    // bounds their bodies.
    if bytes_max.is_some() || cluster.config.http.protocol == Protocol::Http1 {
        upload.limit_idle_time(shared.limits.body_timeout);
    }
    match bytes_max {
        Some(bytes) if upload.size_hint().lower().max(upload.received()) > bytes => {
            return Failure::Body(ClientBodyError::TooLarge).into();
        }
        Some(bytes) => upload.limit(bytes),
        None => {}
    }
    Flow::Continue
}

/// Reads the whole body, and then mirrors the request. This follows all steps, because access may be revoked during a
/// long upload.
pub(in crate::http) async fn buffer(exchange: &mut Exchange, access: &mut RequestAuthorization) -> Result<(), Failure> {
    access.guard(pin!(read_whole(exchange))).await??;
    mirror::send(exchange);
    Ok(())
}

async fn read_whole(exchange: &mut Exchange) -> Result<(), Failure> {
    let client = exchange.filter_request().client();
    let Exchange { connection, head, interim, routed: Some(routed), body: RequestBody::Streaming(upload), .. } =
        exchange
    else {
        return Ok(());
    };
    if let Some(limit) = routed.forward().and_then(|(forward, _)| forward.idle_timeout) {
        upload.limit_idle_time(limit);
    }
    interim.send_continue();
    let outcome = upload.buffer(&connection.shared.disk_budget, client).await;
    let length = outcome.map_err(|error| match error {
        BodyError::NotStored => Failure::BodyNotStored,
        _ => Failure::Body(upload.client_error().unwrap_or(ClientBodyError::Malformed)),
    })?;
    head.headers.remove(EXPECT);
    head.headers.insert_number(CONTENT_LENGTH, length);
    // The endpoints may have changed during the upload. The dynamic forward proxy has already resolved its own.
    let snapshot = connection.shared.snapshot.load();
    let current = routed.forward().and_then(|(_, entry)| snapshot.clusters.get(&entry.cluster).cloned());
    if let Some(cluster) = current.filter(|cluster| cluster.config.dynamic_forward_proxy_family().is_none()) {
        routed.cluster = Ok(cluster);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proto::route::RouteFilters;

    use super::{
        super::{http_filters, receive, route, testing::*},
        *,
    };
    use crate::body::tests::upload;

    #[tokio::test]
    async fn no_header_exempts_a_body_from_its_limit_or_from_buffering() {
        for (version, claim) in [
            (Version::HTTP_2, "content-type: application/grpc"),
            (Version::HTTP_11, "connection: upgrade\nupgrade: websocket"),
        ] {
            for (data, expected) in [("1234", Ok(Some(4))), ("12345", Err(413))] {
                let mut listener = TestListener::gateway();
                let own = pack(&RouteFilters { body_bytes_max: 4, buffers_request: true, ..RouteFilters::default() });
                listener.route.typed_per_filter_config.insert(filters::OwnFilters::NAME.to_owned(), own);
                let mut request = exchange(listener.connection(), &format!("POST / HTTP/1.1\nhost: a\n{claim}"));
                request.head.version = version;
                request.body = RequestBody::Streaming(upload(data.as_bytes(), 1).into());
                let steps = [receive::sanitize, route::find, http_filters::run, apply_policies];
                assert_eq!(pass(&mut request, &steps).await, None);
                assert!(request.body.awaits_buffering());
                let outcome = read_whole(&mut request).await.map_err(|failure| failure.status_and_text().0.as_u16());
                assert_eq!(outcome.map(|()| request.head.headers.get_number::<u64>(CONTENT_LENGTH)), expected);
            }
        }
    }
}
