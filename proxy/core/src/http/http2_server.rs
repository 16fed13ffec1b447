//! A client's HTTP/2 connection.
//!
//! - Each stream is a task, which the connection's account owns. A change of policy resets only the streams that it
//!   denies, and sends no GOAWAY.
//! - A connection drains by two GOAWAY frames. `h2` sends the second when the client has acknowledged a PING, so no
//!   request in flight is refused. A client that acknowledges nothing gets it when the connection has been idle.
//! - `h2` closes the connection of a client that floods it with resets, stream errors, or empty or tiny DATA frames.

use std::{
    future::poll_fn,
    io, mem,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use agent::AuthorityRewriter;
use bytes::Bytes;
use codecs::{
    BufferedSocket,
    http1::date,
    http2::{
        FlowControl, FrameMeter, Incoming, Outgoing, Pinger, SendBodyError, TunnelStream, Windows,
        strip_connection_headers,
    },
};
use filters::is_grpc;
use futures_util::{FutureExt, future::OptionFuture};
use h2::{
    Reason,
    server::{Builder, Connection, SendResponse},
};
use http::Method;
use http_body::Body;
use message::{
    RequestHead, ResponseHead,
    known::{CONTENT_LENGTH, DATE, KnownHeaders},
};
use net::{Account, Cork, Task};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Sleep, sleep, timeout},
};

use super::{
    access::RequestAuthorization,
    connection::{ConnectionVersions, HttpConnection},
    exchange::Exchange,
    failure::Failure,
    hop_by_hop::strip_hop_by_hop,
    reply::Response,
    response_body::ResponseBody,
    role::Role,
    tunnel::{from_connect, to_connect_response},
};
use crate::{body::ClientBody, in_box::in_box, overload, poll_on_wake::PollOnWake};

/// How often a mesh client is pinged, and how long it has to respond. TCP keepalive detects other dead clients.
const KEEP_ALIVE: (Duration, Duration) = (Duration::from_mins(1), Duration::from_secs(30));
/// Locally reset streams, whose state is kept for a second. Trailers that are in flight on an evicted one would close
/// the connection. A connection with few concurrent streams keeps ten times their number.
const RESET_STREAMS_MAX: usize = 10_000;
/// Stream errors that a client may cause on one connection. Each queues an `RST_STREAM`, which takes memory until the
/// client reads it.
const STREAM_ERRORS_MAX: usize = 10_000;
/// Interim responses to one request. Flow control does not bound them, so more are dropped.
const INTERIM_MAX: u32 = 32;
/// How long a stream's task waits for `h2` to write the end of its response.
const UNSENT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a client may send after the last frame of the connection.
const LINGER: Duration = Duration::from_secs(1);

/// Serves requests until the connection closes.
pub(super) async fn serve(mut versions: ConnectionVersions, socket: BufferedSocket) -> Result<(), h2::Error> {
    let client = versions.latest();
    let limits = &client.shared.limits;
    let idle = client.idle_timeout();
    let streams_max = (Role::of(&client.config).h2_streams_max)(limits);
    // A connection may carry the requests of many clients, which must not wait for each other's uploads.
    let windows = Windows::initial(limits.h2_window_bytes, streams_max);
    let pinger = Pinger::default();
    let flow_control = FlowControl::new(windows, client.shared.window_budget.clone(), pinger.clone());
    let rewriter = client.downstream.destination.is_some().then(AuthorityRewriter::default);
    let meter = FrameMeter::default();
    let cork = Cork::new(LingeringSocket { socket, rewriter, meter, linger_timer: None });
    let handshake = builder(&client, streams_max, windows).handshake(cork.clone());
    let mut connection = timeout(idle, handshake).await.map_err(|_| Reason::SETTINGS_TIMEOUT)??;
    let keepalive = client.downstream.info.peer_identity.is_some().then_some(KEEP_ALIVE);
    let is_dead = pin!(pinger.run(connection.ping_pong(), keepalive, || true));
    let mut is_dead = PollOnWake::new(is_dead);
    let drains = pin!(client.drain.run_until_cancelled(client.activity.idle(idle)).fuse());
    let mut drains = PollOnWake::new(drains);
    let ignores_goaway = pin!(client.activity.idle(idle + UNSENT_TIMEOUT));
    let mut ignores_goaway = PollOnWake::new(ignores_goaway);
    let mut drain_idle = None;
    let account = Account::current();
    let mut buffers = account.reserve(net::Usage::default());
    let mut partial_head = None;
    // The queue in which `h2` keeps the frames to send never shrinks.
    let mut send_queue_bytes = 0;
    let mut expansion = overload::HeaderExpansion::default();
    let read_bytes = || cork.with_stream(|socket| socket.meter.read_bytes());
    let mut is_bomb = |head: &RequestHead| client.shared.is_gateway && expansion.is_bomb(head, read_bytes);
    let ended = loop {
        let served = poll_fn(|cx| {
            announce_version(&mut versions, &account);
            send_queue_bytes = send_queue_bytes.max(account.unread_transfers() * overload::FRAME_BYTES);
            flow_control.begin_poll(cork.read_bytes(), account.open_streams(), |connection_window, stream_window| {
                connection.set_target_window_size(connection_window);
                stream_window.is_none_or(|bytes| connection.set_initial_window_size(bytes).is_ok())
            });
            let polled = cork.batch(cx, |cx| {
                poll_streams(cx, &mut connection, &flow_control, &client, &versions, &account, &mut is_bomb)
            });
            let ((in_h2, coalesces), has_partial_head) = cork
                .with_stream(|socket| (socket.meter.end_poll(account.open_streams()), socket.meter.has_partial_head()));
            if coalesces {
                flow_control.coalesce();
            }
            if has_partial_head != partial_head.is_some() {
                partial_head = has_partial_head.then(|| account.begin_transfer(net::Awaits::Sender, 0));
            }
            let buffered = in_h2 + send_queue_bytes + cork.buffered_bytes() + flow_control.buffered_bytes();
            buffers.resize(overload::CONNECTION_BYTES + buffered);
            polled
        });
        tokio::select! {
            biased;
            _ = &mut drains => {
                connection.graceful_shutdown();
                drain_idle = Some(Box::pin(client.drain_idle()));
            }
            ended = served => break ended,
            Some(()) = OptionFuture::from(drain_idle.as_mut()) => {
                drain_idle = None;
                // `h2` may still have the end of a response for a slow client.
                if !connection.has_streams() {
                    connection.abrupt_shutdown(Reason::NO_ERROR);
                }
            }
            () = &mut is_dead => return Ok(()),
            () = &mut ignores_goaway => return Ok(()),
        }
    };
    drop((connection, cork));
    // A stream may still have bytes for its endpoint.
    poll_fn(|cx| {
        announce_version(&mut versions, &account);
        account.poll_streams_ended(cx)
    })
    .await;
    ended
}

/// Wakes all streams if the configuration has changed, so that they are authorized again.
fn announce_version(versions: &mut ConnectionVersions, account: &Account) {
    if versions.has_changed() {
        versions.latest();
        account.wake_streams();
    }
}

/// Runs the connection for one poll, and starts a task for each new stream. Ready when it has closed.
fn poll_streams(
    cx: &mut Context<'_>,
    connection: &mut Connection<impl AsyncRead + AsyncWrite + Unpin, Bytes>,
    flow_control: &FlowControl,
    client: &HttpConnection,
    versions: &ConnectionVersions,
    account: &Account,
    mut is_bomb: impl FnMut(&RequestHead) -> bool,
) -> Poll<Result<(), h2::Error>> {
    // If the connection's window cannot cover another stream, uploads could stall each other. Only a mesh client gets a
    // GOAWAY then: a proxy opens another connection, but some applications would not.
    if !flow_control.cover_streams(account.open_streams() + 1) && client.downstream.info.peer_identity.is_some() {
        connection.graceful_shutdown();
    }
    while let Poll::Ready(accepted) = connection.poll_accept(cx) {
        let Some((request, mut respond)) = accepted.transpose()? else { return Poll::Ready(Ok(())) };
        // A request that is cancelled already causes no work.
        if respond.poll_reset(&mut Context::from_waker(Waker::noop())).is_pending() {
            let (head, stream) = request.into_parts();
            let incoming = Incoming::new(stream, &head.headers, flow_control);
            let mut head = RequestHead::from(head);
            if is_bomb(&head) {
                account.count_as_shed();
                return Poll::Ready(Err(Reason::ENHANCE_YOUR_CALM.into()));
            }
            let (body, tunnel_input) = if head.method == Method::CONNECT {
                from_connect(&mut head);
                (ClientBody::Empty, Some(incoming))
            } else {
                (ClientBody::H2(incoming), None)
            };
            let mut access = RequestAuthorization::new(versions.clone());
            let task = account.begin_stream();
            let exchange = Exchange::new(access.begin(), task.account(), head, body, Arc::default());
            // Boxed, since spawning and completing a task copy its future several times.
            tokio::spawn(Box::into_pin(in_box(|| run_stream(task, exchange, access, tunnel_input, respond))));
            // This connection may just have been shed, and one read can have a thousand more requests.
            ready!(account.poll_turn(cx));
        }
    }
    Poll::Pending
}

/// Serves a stream until it ends or its account is shed. `tunnel_input` is the body of a `CONNECT` request.
async fn run_stream(
    task: Task,
    exchange: Box<Exchange>,
    access: RequestAuthorization,
    tunnel_input: Option<Incoming>,
    mut respond: SendResponse<Bytes>,
) {
    let account = task.account();
    let mut served = account.run(pin!(serve_stream(exchange, access, tunnel_input, &mut respond))).await;
    // `h2` may keep the end of a response for a client that does not read. Only this task can still reset the stream.
    if served.is_some() && account.bytes() > 2 * overload::COVERED_BYTES {
        served = account.run(Box::pin(timeout(UNSENT_TIMEOUT, account.released())).as_mut()).await.map(drop);
    }
    if served.is_none() {
        // Only an explicit reset makes `h2` drop the frames that it has queued for the stream.
        respond.send_reset(Reason::ENHANCE_YOUR_CALM);
    }
}

async fn serve_stream(
    mut exchange: Box<Exchange>,
    mut access: RequestAuthorization,
    tunnel_input: Option<Incoming>,
    respond: &mut SendResponse<Bytes>,
) {
    let shared = exchange.connection.shared.clone();
    let outcome = {
        let interim = exchange.interim.clone();
        let mut running = pin!(exchange.run(&mut access));
        let mut interim_left = 0..INTERIM_MAX;
        let outcome = poll_fn(|cx| {
            // The reset is checked first, because it also fails the request's body, which would count as a failure of
            // the endpoint.
            if respond.poll_reset(cx).is_ready() {
                return Poll::Ready(None);
            }
            let outcome = running.as_mut().poll(cx);
            for mut head in std::iter::from_fn(|| interim.take_next()).filter(|_| interim_left.next().is_some()) {
                strip_hop_by_hop(&mut head.headers);
                // An error is ignored here, because sending the final response will fail for the same reason.
                let _sent = to_h2(head).map(|head| respond.send_informational(head));
            }
            outcome.map(Some)
        });
        outcome.await
    };
    let Some(outcome) = outcome else { return };
    let mut response = exchange.finish(outcome).await;
    let Response { head, body, .. } = &mut *response;
    let tunnel = body.take_tunnel();
    if tunnel_input.is_some() {
        to_connect_response(head, tunnel.is_some());
    }
    strip_connection_headers(&mut head.headers);
    if !head.headers.contains(DATE) {
        head.headers.insert(DATE, date());
    }
    if !head.headers.contains(CONTENT_LENGTH)
        && let Some(length) = body.size_hint().exact().filter(|_| !body.is_end_stream())
    {
        head.headers.insert_number(CONTENT_LENGTH, length);
    }
    let grpc = is_grpc(&head.headers);
    let end_of_stream = tunnel.is_none() && body.is_end_stream();
    let Some(stream) = to_h2(mem::take(head)).and_then(|head| respond.send_response(head, end_of_stream).ok()) else {
        return respond.send_reset(Reason::INTERNAL_ERROR);
    };
    match tunnel.zip(tunnel_input) {
        Some((tunnel, input)) => {
            Box::pin(tunnel.relay(&shared, &mut access, TunnelStream::new(input, stream))).await;
        }
        None => send_body(&mut access, Outgoing::new(stream), body, grpc, shared.limits.body_timeout).await,
    }
}

/// Converts a response's head for `h2`. `None` if the headers exceed what `h2` can send.
fn to_h2(ResponseHead { status, headers, .. }: ResponseHead) -> Option<http::Response<()>> {
    let mut response = http::Response::new(());
    *response.status_mut() = status;
    *response.headers_mut() = headers.to_map(KnownHeaders::default()).ok()?;
    if status.is_informational() || headers.http1_bytes_max() > overload::COVERED_BYTES {
        overload::reserve_queued_head(response.headers_mut(), headers.http1_bytes_max());
    }
    Some(response)
}

/// Sends the response's body to the client, and the rest of the request's to the endpoint.
async fn send_body(
    access: &mut RequestAuthorization,
    mut outgoing: Outgoing,
    body: &mut ResponseBody,
    grpc: bool,
    body_timeout: Duration,
) {
    let has_data = !body.is_end_stream();
    let sending = async {
        if has_data {
            let sent = poll_fn(|cx| {
                let sent = outgoing.poll_send(cx, body);
                if outgoing.is_blocked() {
                    body.count_backlog();
                }
                if sent.is_pending() {
                    body.poll_progress(cx).map_err(SendBodyError::Body)?;
                }
                sent
            });
            sent.await?;
        }
        body.finish();
        poll_fn(|cx| body.poll_upload(cx, body_timeout)).await;
        Ok(())
    };
    let sent = access.guard(pin!(sending)).await;
    match sent {
        Ok(Ok(()) | Err(SendBodyError::Stream)) => {}
        Ok(Err(SendBodyError::Body(error))) => {
            // gRPC clients read a reset as INTERNAL, and reconnect only after UNAVAILABLE.
            let failure = Failure::of_response_body(&error).filter(|_| grpc);
            if failure.is_none_or(|failure| outgoing.stream.send_trailers(failure.grpc_trailers()).is_err()) {
                // A reset discards the stream's queued frames, so the connection's task has to write them first.
                tokio::task::yield_now().await;
                outgoing.stream.send_reset(error.reset_reason());
            }
        }
        Err(denial) => {
            body.deny(&denial);
            if !grpc || outgoing.stream.send_trailers(denial.grpc_trailers()).is_err() {
                outgoing.stream.send_reset(Reason::CANCEL);
            }
        }
    }
}

fn builder(connection: &HttpConnection, streams_max: u32, windows: Windows) -> Builder {
    let limits = &connection.shared.limits;
    let mut builder = Builder::new();
    builder
        .max_concurrent_streams(streams_max)
        .max_header_list_size(limits.h2_header_bytes_max)
        .initial_window_size(windows.stream)
        .initial_connection_window_size(windows.connection)
        .max_send_buffer_size(windows.stream as usize)
        .max_concurrent_reset_streams(RESET_STREAMS_MAX.min(10 * streams_max as usize))
        .max_local_error_reset_streams(Some(STREAM_ERRORS_MAX))
        // A client may cancel all its calls at once. More resets than that in one read are a Rapid Reset attack.
        .max_pending_accept_reset_streams(streams_max as usize);
    if connection.downstream.info.peer_identity.is_some() {
        // Another proxy carries many clients on this connection. `h2` never returns the budget of the small frames that
        // were in flight on a reset stream, so one client could use it up and close the connection. `FlowControl`
        // bounds their memory.
        builder.data_frame_budget(usize::MAX);
    }
    if connection.config.upgrades.websocket {
        builder.enable_connect_protocol();
    }
    builder
}

/// The byte stream of a connection.
///
/// It discards what still arrives before it closes. Otherwise the kernel would reset the connection, and the client
/// could lose the GOAWAY frame.
struct LingeringSocket {
    socket: BufferedSocket,
    /// Replaces invalid characters in `:authority`. Only a captured application gets this, because its `:authority`
    /// does not choose the service.
    rewriter: Option<AuthorityRewriter>,
    meter: FrameMeter,
    /// When the socket stops discarding input, and closes.
    linger_timer: Option<Pin<Box<Sleep>>>,
}

impl AsyncRead for LingeringSocket {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { socket, rewriter, meter, .. } = self.get_mut();
        let before = buffer.filled().len();
        ready!(Pin::new(socket).poll_read(cx, buffer))?;
        meter.read(&buffer.filled()[before..]);
        if let Some(rewriter) = rewriter {
            rewriter.rewrite(&mut buffer.filled_mut()[before..]);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for LingeringSocket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().socket).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().socket).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().socket).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.linger_timer.is_none() {
            ready!(Pin::new(&mut this.socket).poll_shutdown(cx))?;
        }
        let linger_timer = this.linger_timer.get_or_insert_with(|| Box::pin(sleep(LINGER)));
        if linger_timer.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Ok(()));
        }
        this.socket.poll_discard(cx)
    }
}
