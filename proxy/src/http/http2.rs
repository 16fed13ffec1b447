//! A client's HTTP/2 connection, which hyper serves.

use std::{
    convert::Infallible,
    io,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use http::{Method, Request};
use http_body::Body;
use http_body_util::BodyExt;
use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Sleep, sleep, timeout},
};

use super::{connection::HttpConnection, handler::handle, tunnel::handle_connect};
use crate::{
    body::{BodyError, ClientBody, RequestBody},
    http1::Wire,
    settings::Limits,
};

/// How often an idle connection is pinged.
const KEEP_ALIVE: Duration = Duration::from_mins(1);
/// Slow uploads of one client outside the mesh that leave flow control window for its other requests.
const SLOW_UPLOADS: u32 = 16;
/// How long a client may send after the last frame of the connection.
const LINGER: Duration = Duration::from_secs(1);
/// A body of at most one frame follows its head at once.
const SHORT_BODY_BYTES_MAX: u64 = 16_384;
const SHORT_BODY_WAIT: Duration = Duration::from_millis(250);

/// Serves requests until the connection closes.
pub(super) async fn serve(connection: Arc<HttpConnection>, wire: Wire) -> Result<(), BodyError> {
    let mut builder = builder(connection.config.edge, &connection.shared.limits);
    if connection.config.upgrades.websocket {
        builder.enable_connect_protocol();
    }
    let drain = connection.drain.clone();
    let activity = connection.activity.clone();
    let idle = connection.idle_timeout();
    let service = service_fn(move |request: Request<Incoming>| {
        let connection = connection.clone();
        async move {
            if request.method() == Method::CONNECT {
                return Ok(Box::pin(handle_connect(connection, request)).await);
            }
            Ok::<_, Infallible>(handle(connection, request.map(ClientBody::H2)).await)
        }
    });
    let io = TokioIo::new(Stream { wire, end: None });
    let mut served = pin!(builder.serve_connection(io, service));
    tokio::select! {
        result = served.as_mut() => return Ok(result?),
        () = activity.idle(idle) => {}
        () = drain.cancelled() => {}
    }
    served.as_mut().graceful_shutdown();
    Ok(served.await?)
}

/// Reads the body of a request that gets a local reply, if the client has announced a short one.
///
/// A response before the request's end resets the stream. RFC 9113 allows that, but curl 7 then drops the response.
pub(super) async fn discard_short_body(body: &mut RequestBody) {
    if body.size_hint().exact().is_some_and(|bytes| (1..=SHORT_BODY_BYTES_MAX).contains(&bytes)) {
        // The response is the same if the body is late or broken.
        let _ = timeout(SHORT_BODY_WAIT, async { while let Some(Ok(_)) = body.frame().await {} }).await;
    }
}

fn builder(edge: bool, limits: &Limits) -> http2::Builder<TokioExecutor> {
    // A peer in the mesh sends requests of many clients, which must not wait for each other.
    let slow_uploads = if edge { SLOW_UPLOADS } else { limits.h2_streams_max };
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .keep_alive_interval(KEEP_ALIVE)
        .max_concurrent_streams(limits.h2_streams_max)
        .max_header_list_size(limits.h2_header_bytes_max)
        .initial_stream_window_size(limits.h2_window_bytes)
        .initial_connection_window_size(limits.connection_window(slow_uploads))
        .max_send_buf_size(limits.h2_window_bytes as usize)
        .max_pending_accept_reset_streams(20);
    builder
}

/// The byte stream of a connection.
///
/// It discards what still arrives before it closes. Otherwise the kernel would reset the connection, and the client could
/// lose the last frame, which says why it ends.
struct Stream {
    wire: Wire,

    /// When it stops discarding.
    end: Option<Pin<Box<Sleep>>>,
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().wire).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().wire).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().wire).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.wire.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().wire).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.end.is_none() {
            ready!(Pin::new(&mut this.wire).poll_shutdown(cx))?;
        }
        let end = this.end.get_or_insert_with(|| Box::pin(sleep(LINGER)));
        if end.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Ok(()));
        }
        this.wire.poll_discard(cx)
    }
}
