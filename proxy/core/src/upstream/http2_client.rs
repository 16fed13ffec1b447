//! An HTTP/2 connection to an endpoint, which the requests of many clients share.
//!
//! - Nothing that one client does makes either side close the connection while other clients use it.
//! - The request's body is sent while the response is awaited and read, by the task that polls the response.

use std::{
    future::poll_fn,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

use bytes::Bytes;
use codecs::{
    Io,
    http2::{CONNECTION_HEADERS, FlowControl, Incoming, Outgoing, Pinger, TunnelStream},
};
use h2::client::{Builder, SendRequest};
use http::{Method, Request, StatusCode, Uri, Version, header, uri::Scheme};
use http_body::Body;
use message::{
    RequestHead, ResponseHead,
    known::{CONTENT_LENGTH, HOST, TE},
};
use net::Cork;

use super::{
    InterimResponses, SendFailure, UpstreamBody,
    body::H2Upload,
    connector::{ConnectionSettings, Connector},
};
use crate::{body::RequestBody, websocket::ExtendedConnect};

/// A mesh proxy with open streams is pinged at this interval. If it takes as long to respond, it gets no new requests.
const PING_INTERVAL: Duration = Duration::from_secs(5);
/// A connection's streams fail if a ping gets no response for this long. With TCP's backoff, they outlast a network
/// outage of 25 s.
const PING_TIMEOUT: Duration = Duration::from_secs(30);
/// After this many cancelled requests, a connection gets no more. Servers mistake many resets for a Rapid Reset attack,
/// Envoy from 250 on and nghttp2 from 1,000, and would close the connection and fail all its streams.
const CANCELLED_MAX: u32 = 200;

/// Opens streams. The connection closes when this and all its streams are dropped.
pub(super) struct Client {
    sender: SendRequest<Bytes>,
    flow_control: FlowControl,
    pinger: Pinger,
    /// The requests that use the connection.
    pub(super) streams: Arc<AtomicU32>,
    /// Requests that are in flight, or whose response was not read completely.
    unfinished: AtomicU32,
}

impl Client {
    /// Returns the client, and the future that runs its connection. It waits for the endpoint's
    /// `SETTINGS_MAX_CONCURRENT_STREAMS`, beyond which requests would be refused.
    pub(super) async fn handshake(
        io: Io,
        connector: &Connector,
    ) -> Result<(Self, impl Future<Output = Result<(), h2::Error>> + Send + use<>), h2::Error> {
        let settings = &connector.settings;
        let pinger = Pinger::default();
        let flow_control = FlowControl::new(settings.h2_windows, connector.window_budget.clone(), pinger.clone());
        let cork = Cork::new(io);
        let (sender, mut connection) = builder(settings).handshake(cork.clone()).await?;
        poll_fn(|cx| match Pin::new(&mut connection).poll(cx) {
            Poll::Ready(closed) => Poll::Ready(closed.and(Err(h2::Reason::REFUSED_STREAM.into()))),
            Poll::Pending if connection.max_concurrent_send_streams() > 0 => Poll::Ready(Ok(())),
            Poll::Pending => Poll::Pending,
        })
        .await?;
        let client = Self {
            sender,
            flow_control: flow_control.clone(),
            pinger: pinger.clone(),
            streams: Arc::default(),
            unfinished: AtomicU32::new(0),
        };
        let streams = client.streams.clone();
        let pings_while_idle = settings.h2_keepalive.is_some();
        // Pings keep streams from waiting for a dead host. By default only the mesh's proxies are pinged, because
        // applications may reject pings.
        let times = settings.h2_keepalive.or(settings.is_proxy.then_some((PING_INTERVAL, PING_TIMEOUT)));
        let run = async move {
            let should_ping = || pings_while_idle || streams.load(Relaxed) > 0;
            let ping_timeout = pinger.run(connection.ping_pong(), times, should_ping);
            let closed = poll_fn(|cx| {
                let streams = streams.load(Relaxed) as usize;
                flow_control.begin_poll(cork.read_bytes(), streams, |connection_window, stream_window| {
                    connection.set_target_window_size(connection_window);
                    stream_window.is_none_or(|bytes| connection.set_initial_window_size(bytes).is_ok())
                });
                cork.batch(cx, |cx| Pin::new(&mut connection).poll(cx))
            });
            tokio::select! {
                biased;
                closed = closed => closed,
                () = ping_timeout => Err(h2::Reason::CONNECT_ERROR.into()),
            }
        };
        Ok((client, run))
    }

    /// Records that a response has been read completely.
    pub(super) fn finish(&self) {
        self.unfinished.fetch_sub(1, Relaxed);
    }

    /// Whether the connection accepts another request.
    pub(super) fn is_reusable(&self) -> bool {
        let cancelled = self.unfinished.load(Relaxed).saturating_sub(self.streams.load(Relaxed));
        cancelled < CANCELLED_MAX && !self.pinger.is_unresponsive(PING_INTERVAL) && self.open_sender().is_some()
    }

    /// Whether another stream is within `streams_max`, the endpoint's limit, and the connection's window.
    pub(super) fn has_capacity(&self, streams_max: u32) -> bool {
        let streams = self.streams.load(Relaxed);
        streams < streams_max && (streams as usize) < self.sender.current_max_send_streams() && self.has_window()
    }

    /// Whether the connection's receive window covers another stream. It may not, once the windows of streams have
    /// grown.
    pub(super) fn has_window(&self) -> bool {
        self.flow_control.cover_streams(self.streams.load(Relaxed) as usize + 1)
    }

    /// A sender without a waiting stream of its own is ready, unless the connection is closing.
    fn open_sender(&self) -> Option<SendRequest<Bytes>> {
        let mut sender = self.sender.clone();
        let ready = sender.poll_ready(&mut Context::from_waker(Waker::noop()));
        matches!(ready, Poll::Ready(Ok(()))).then_some(sender)
    }

    /// Sends a request and waits for the response's head. [`send`](super::send) says what happens to `body`.
    pub(super) async fn exchange(
        &self,
        head: &RequestHead,
        body: &mut Option<RequestBody>,
        interim: Option<&InterimResponses>,
    ) -> Result<(ResponseHead, UpstreamBody), SendFailure> {
        let mut sender = self.open_sender().ok_or(SendFailure::Unsent)?;
        let body = body.take().ok_or(SendFailure::Unsent)?;
        let upgrade = ExtendedConnect::of(&head.headers);
        let head = to_h2(head, body.size_hint().exact(), upgrade.as_deref());
        let head = head.map_err(|error| SendFailure::Reset(std::io::Error::other(error).into()))?;
        let has_body = upgrade.is_none() && !body.is_end_stream();
        let (mut response, stream) = sender.send_request(head, upgrade.is_none() && !has_body).map_err(failure)?;
        let (mut upload, tunnel) = if has_body {
            (Some(Box::new(H2Upload { outgoing: Outgoing::new(stream), body })), None)
        } else {
            (None, upgrade.map(|upgrade| (upgrade, stream)))
        };
        self.unfinished.fetch_add(1, Relaxed);
        let response = poll_fn(|cx| {
            H2Upload::progress(&mut upload, cx).map_err(SendFailure::Reset)?;
            while let Some(interim) = interim
                && let Poll::Ready(Some(head)) = response.poll_informational(cx)
            {
                interim.add(head.map_err(failure)?.into_parts().0.into());
            }
            Pin::new(&mut response).poll(cx).map_err(failure)
        });
        let (head, stream) = response.await?.into_parts();
        let incoming = Incoming::new(stream, &head.headers, &self.flow_control);
        let mut head = ResponseHead::from(head);
        let Some((upgrade, stream)) = tunnel.filter(|_| head.status == StatusCode::OK) else {
            return Ok((head, UpstreamBody::H2(incoming, upload)));
        };
        upgrade.accepted(&mut head);
        Ok((head, UpstreamBody::Tunnel(Box::new(TunnelStream::new(incoming, stream)))))
    }
}

/// Slow clients must not make the proxy buffer more than the flow control windows, nor stall the other streams of the
/// connection.
fn builder(settings: &ConnectionSettings) -> Builder {
    let mut builder = Builder::new();
    builder
        .enable_push(false)
        .initial_max_send_streams(0)
        .initial_window_size(settings.h2_windows.stream)
        .initial_connection_window_size(settings.h2_windows.connection)
        .max_send_buffer_size(settings.h2_windows.stream as usize)
        // Enough for the largest head of HTTP/1.1 that another sidecar accepts. HTTP/2 counts 32 more bytes for each
        // header.
        .max_header_list_size(80 << 10)
        // Both limits close the connection, and both count the frames that were in flight when a client cancelled. So
        // one client could end the streams of all others. `FlowControl` bounds the memory of small frames.
        .max_local_error_reset_streams(None)
        .data_frame_budget(usize::MAX);
    builder
}

fn is_graceful_goaway(error: &h2::Error) -> bool {
    error.is_go_away() && error.is_remote() && error.reason() == Some(h2::Reason::NO_ERROR)
}

fn failure(error: h2::Error) -> SendFailure {
    // A graceful GOAWAY fails only the streams above its last stream ID (RFC 9113, section 8.7).
    let is_unprocessed = error.reason() == Some(h2::Reason::REFUSED_STREAM) || is_graceful_goaway(&error);
    if is_unprocessed { SendFailure::Refused } else { SendFailure::Reset(error.into()) }
}

/// Converts to the HTTP/2 form, which has the host in `:authority`.
fn to_h2(
    head: &RequestHead,
    length: Option<u64>,
    upgrade: Option<&ExtendedConnect>,
) -> Result<Request<()>, http::Error> {
    let (mut parts, ()) = Request::new(()).into_parts();
    parts.version = Version::HTTP_2;
    parts.headers = head.headers.to_map(CONNECTION_HEADERS.with(HOST))?;
    if head.headers.get_all(TE).any(|te| te != b"trailers") {
        parts.headers.remove(header::TE);
    }
    if let Some(upgrade) = upgrade {
        parts.method = Method::CONNECT;
        parts.extensions.insert(upgrade.protocol());
        parts.headers.remove(header::CONTENT_LENGTH);
    } else {
        parts.method = head.method.clone();
        if let Some(length) = length.filter(|length| *length > 0 && !head.headers.contains(CONTENT_LENGTH)) {
            parts.headers.insert(header::CONTENT_LENGTH, length.into());
        }
    }
    parts.uri = head.uri.clone();
    if let Some(authority) = head.headers.get(HOST).and_then(|host| host.try_into().ok()) {
        let mut uri = parts.uri.into_parts();
        (uri.scheme, uri.authority) = (Some(Scheme::HTTP), Some(authority));
        parts.uri = Uri::from_parts(uri)?;
    }
    Ok(Request::from_parts(parts, ()))
}
