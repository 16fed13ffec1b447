//! A client's HTTP/1.1 connection.
//!
//! - One request at a time: the next one is read after the response was written.
//! - The task that forwards a request reads its body from the connection. Nothing reads ahead of it.
//! - An endpoint that responds early gets the rest of the request afterwards. What it does not take is discarded.
//! - A client that sends a malformed request gets a response, and time to read it, before the connection closes
//!   (lingering close).
//! - A client's FIN cancels its request, as in Envoy. If the role allows it, a client may half-close after its last
//!   request. A half-close and a close look the same, so the FIN is then passed on, and the endpoint decides.
//! - A client cannot be signalled to disconnect between two requests. When its connection drains, it gets a grace
//!   period for one more request, whose response has `Connection: close`.

use std::{
    future::poll_fn,
    io,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use codecs::{
    BufferedSocket, ByteStream,
    http1::{
        BodyLength, DeadlineTimer, HeadLimits, Malformed, MalformedHead, OutgoingMessage, Parsed, ResponseContext,
        request_line, take_request, yield_before_write,
    },
};
use futures_util::{FutureExt, future::BoxFuture};
use http::{Method, StatusCode, Version};
use http_body::{Body, Frame};
use message::{Headers, RequestHead};

use super::{
    access::{Grant, RequestAuthorization},
    connection::{ConnectionVersions, HttpConnection},
    exchange::Exchange,
    failure::Failure,
    hop_by_hop::strip_hop_by_hop,
    reply::Response,
    response_body::{ResponseBody, Tunnel},
    role::Role,
};
use crate::{body::SharedSocket, in_box::in_box, poll_on_wake::PollOnWake, upstream::InterimResponses};

/// Serves requests until the connection closes.
pub(super) fn serve(versions: ConnectionVersions, socket: BufferedSocket) -> impl Future<Output = io::Result<()>> {
    let mut access = RequestAuthorization::new(versions);
    let connection = access.begin();
    let drain = connection.drain.clone();
    let limits = &connection.shared.limits;
    let mut server = Server {
        account: net::Account::current(),
        negotiated_half_close: socket.io.negotiated_half_close(),
        shared: SharedSocket::new(socket),
        limits: HeadLimits {
            bytes: limits.h1_header_bytes_max,
            headers: limits.headers_max,
            target_bytes: limits.uri_bytes_max,
            requires_crlf: Role::of(&connection.config).requires_crlf,
        },
        searched: 0,
        outgoing: OutgoingMessage::default(),
        head_bytes: 0,
        unread: None,
        ended: false,
        may_half_close: false,
        interim: Arc::default(),
        timer: DeadlineTimer::after(connection.idle_timeout()),
        connection,
    };
    // An idle connection holds this future. So all that follows the wait for a head is boxed.
    async move {
        let drained = pin!(drain.cancelled());
        let mut drained = PollOnWake::new(drained);
        loop {
            let request = server.read_head(&mut drained).await?;
            match server.dispatch(request, &mut access).await? {
                AfterResponse::Request => access.watch(Grant::default()),
                last => return Box::pin(server.end(last, &mut access)).await,
            }
        }
    }
}

/// What arrived next.
enum NextRequest {
    Request(Parsed<RequestHead>),
    MalformedHead(MalformedHead),
    /// The client began a request, but did not continue.
    TimedOut,
    Closed,
}

/// What follows a response.
enum AfterResponse {
    Request,
    Close {
        /// Whether the client has not sent its whole request.
        sending: bool,
    },
    Tunnel(Box<Tunnel>),
}

struct Server {
    connection: Arc<HttpConnection>,
    /// The connection has one request at a time, so that request needs no account of its own.
    account: net::Account,
    shared: Arc<SharedSocket>,
    limits: HeadLimits,
    /// Bytes that were searched for the end of the next head.
    searched: usize,
    outgoing: OutgoingMessage,
    /// The size of the current response's headers.
    head_bytes: usize,
    /// Counts `outgoing` while the client does not read it. The request's own reservation ends before the last write.
    unread: Option<net::Transfer>,
    /// Whether the whole response was added to `outgoing`.
    ended: bool,
    /// Whether the client may still want the current response after its FIN.
    may_half_close: bool,
    /// Whether the client is a sidecar that may half-close after any request. It cancels one without `close_notify`.
    negotiated_half_close: bool,
    interim: Arc<InterimResponses>,
    timer: DeadlineTimer,
}

impl Drop for Server {
    /// Closes the connection, although a body may still share it.
    fn drop(&mut self) {
        let socket = self.shared.0.lock().socket.take();
        if let Some(socket) = socket.filter(|_| self.outgoing.is_close_delimited()) {
            // This body ends when the connection closes. Without a reset, the client could mistake a partial body for
            // the whole.
            socket.reset_on_close(true);
        }
    }
}

impl Server {
    fn read_head(&mut self, drained: &mut (impl Future + Unpin)) -> impl Future<Output = io::Result<NextRequest>> {
        let mut begun = false;
        let mut is_draining = false;
        let mut partial_head = None;
        self.timer.set(self.connection.idle_timeout());
        poll_fn(move |cx| {
            let mut state = self.shared.0.lock();
            loop {
                let socket = state.socket()?;
                match take_request(&mut socket.input, &mut self.searched, self.limits) {
                    Ok(Some(head)) => return Poll::Ready(Ok(NextRequest::Request(head))),
                    Ok(None) => {}
                    Err(malformed) => return Poll::Ready(Ok(NextRequest::MalformedHead(malformed))),
                }
                if !begun && !socket.input.is_empty() {
                    begun = true;
                    self.timer.set(self.connection.shared.limits.request_headers_timeout);
                }
                if begun {
                    let reserve = || self.account.begin_transfer(net::Awaits::Sender, 0);
                    partial_head.get_or_insert_with(reserve).resize(socket.input.capacity());
                }
                match state.poll_fill(cx)? {
                    Poll::Ready(0) if begun => {
                        let head = state.socket()?.input.split().freeze();
                        return Poll::Ready(Ok(NextRequest::MalformedHead(MalformedHead {
                            why: Malformed::Syntax,
                            head,
                        })));
                    }
                    Poll::Ready(0) => return Poll::Ready(Ok(NextRequest::Closed)),
                    Poll::Ready(_) => {}
                    Poll::Pending if !begun && !is_draining && drained.poll_unpin(cx).is_ready() => {
                        is_draining = true;
                        self.timer.set(self.connection.drain_idle_timeout());
                    }
                    Poll::Pending => {
                        return self
                            .timer
                            .poll(cx)
                            .map(|()| Ok(if begun { NextRequest::TimedOut } else { NextRequest::Closed }));
                    }
                }
            }
        })
    }

    /// Responds to what has arrived, under the current configuration.
    fn dispatch<'a>(
        &'a mut self,
        request: NextRequest,
        access: &'a mut RequestAuthorization,
    ) -> BoxFuture<'a, io::Result<AfterResponse>> {
        self.connection = access.begin();
        match request {
            NextRequest::Request(Parsed { head, length, keep_alive, .. }) => {
                let body = self.shared.begin(length);
                let exchange = Exchange::new(self.connection.clone(), &self.account, head, body, self.interim.clone());
                Box::into_pin(in_box(|| self.respond_to(exchange, keep_alive, access))) as _
            }
            NextRequest::MalformedHead(malformed) => self.reject_head(malformed, access).boxed(),
            NextRequest::TimedOut => self.time_out(access).boxed(),
            NextRequest::Closed => async { Ok(AfterResponse::Close { sending: false }) }.boxed(),
        }
    }

    /// Closes the connection after its last response, or relays it as a tunnel.
    async fn end(&mut self, last: AfterResponse, access: &mut RequestAuthorization) -> io::Result<()> {
        let Some(socket) = self.shared.0.lock().socket.take() else { return Ok(()) };
        let shared = &self.connection.shared;
        if let AfterResponse::Tunnel(tunnel) = last {
            Box::pin(tunnel.relay(shared, access, socket)).await;
            return Ok(());
        }
        socket
            .close(matches!(last, AfterResponse::Close { sending: true }), shared.limits.lingering_close_timeout)
            .await
    }

    async fn respond_to(
        &mut self,
        mut exchange: Box<Exchange>,
        keep_alive: bool,
        access: &mut RequestAuthorization,
    ) -> io::Result<AfterResponse> {
        let to = ResponseContext { method: exchange.head.method.clone(), version: exchange.head.version };
        self.may_half_close = !keep_alive && Role::of(&self.connection.config).allows_half_close;
        self.timer.set(self.connection.idle_timeout());
        let outcome = {
            let mut running = pin!(exchange.run(access));
            let outcome = poll_fn(|cx| {
                let outcome = running.as_mut().poll(cx);
                // An HTTP/1.0 client would mistake an interim response for the final one.
                let takes_interim = to.version == Version::HTTP_11;
                while let Some(mut head) = self.interim.take_next() {
                    if takes_interim {
                        strip_hop_by_hop(&mut head.headers);
                        self.shared.0.lock().add_interim(&OutgoingMessage::interim(&head));
                    }
                }
                match outcome {
                    Poll::Ready(outcome) => Poll::Ready(Some(outcome)),
                    Poll::Pending if matches!(self.shared.0.lock().poll_interim(cx), Poll::Ready(Err(_))) => {
                        Poll::Ready(None)
                    }
                    Poll::Pending => self.poll_disconnected(cx).map(|()| None),
                }
            });
            outcome.await
        };
        let outcome = match outcome {
            None | Some(Err(Failure::ClientLeft)) => return Ok(AfterResponse::Close { sending: false }),
            Some(outcome) => outcome,
        };
        let response = exchange.finish(outcome).await;
        self.respond(response, &to, keep_alive, access).await
    }

    /// Waits until the client no longer wants the response.
    fn poll_disconnected(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let is_fin = ready!(self.shared.poll_disconnected(cx)).is_ok();
        if !(is_fin && (self.may_half_close || self.negotiated_half_close)) {
            return Poll::Ready(());
        }
        if self.interim.record_half_close() {
            // The task wakes itself, so that its next poll passes the half-close on to the endpoint.
            cx.waker().wake_by_ref();
        }
        self.timer.poll(cx)
    }

    /// Sends a local reply to a request whose head cannot be parsed.
    async fn reject_head(
        &mut self,
        malformed: MalformedHead,
        access: &mut RequestAuthorization,
    ) -> io::Result<AfterResponse> {
        self.reject(request_line(&malformed.head), malformed.why.status(), &malformed.why.to_string(), access).await
    }

    /// Sends a local reply to a request whose head did not arrive in time.
    async fn time_out(&mut self, access: &mut RequestAuthorization) -> io::Result<AfterResponse> {
        let seen = self.shared.0.lock().socket()?.input.split();
        self.reject(request_line(&seen), StatusCode::REQUEST_TIMEOUT, "request header timeout", access).await
    }

    async fn reject(
        &mut self,
        line: (String, String),
        status: StatusCode,
        why: &str,
        access: &mut RequestAuthorization,
    ) -> io::Result<AfterResponse> {
        let to = ResponseContext { method: Method::GET, version: Version::HTTP_11 };
        let response = Box::pin(Exchange::reject_malformed(self.connection.clone(), line, status, why)).await;
        Box::pin(self.respond(response, &to, false, access)).await?;
        Ok(AfterResponse::Close { sending: true })
    }

    async fn respond(
        &mut self,
        mut response: Box<Response>,
        to: &ResponseContext,
        keep_alive: bool,
        access: &mut RequestAuthorization,
    ) -> io::Result<AfterResponse> {
        let Response { head, body, .. } = &mut *response;
        // The endpoint may continue reading the request during and after its response.
        // But a client that gets no `100 Continue` may never send its body.
        let readable = if body.takes_request() && head.status != StatusCode::SWITCHING_PROTOCOLS {
            self.shared.is_request_read() || !(self.interim.awaits_continue() || body.endpoint_closes())
        } else {
            self.shared.finish_request()
        };
        let keep_alive = keep_alive && readable && !self.connection.drain.is_cancelled();
        let length = body.size_hint().exact().map_or(BodyLength::Chunked, BodyLength::Exact);
        self.timer.set(self.connection.idle_timeout());
        poll_fn(|cx| match self.shared.0.lock().poll_interim(cx) {
            Poll::Pending => self.timer.poll(cx).map(|()| Err(io::ErrorKind::TimedOut.into())),
            written @ Poll::Ready(_) => written,
        })
        .await?;
        let keep_alive = self.outgoing.response(head, to, length, keep_alive);
        self.ended = !to.has_body(head.status);
        self.head_bytes = head.headers.http1_bytes_max();
        // The response's headers are freed now, because its body may stream for hours.
        head.headers = Headers::default();
        if self.ended {
            body.finish();
        }
        yield_before_write().await;
        let sending = async {
            poll_fn(|cx| self.poll_send(cx, body)).await?;
            if body.is_end_stream() && body.takes_request() {
                poll_fn(|cx| body.poll_upload(cx, self.connection.shared.limits.body_timeout)).await;
            }
            io::Result::Ok(())
        };
        let sent = access.guard(pin!(sending)).await;
        match sent {
            Ok(sent) => sent?,
            Err(denial) => {
                body.deny(&denial);
                return Err(io::ErrorKind::PermissionDenied.into());
            }
        }
        if let Some(tunnel) = body.take_tunnel() {
            return Ok(AfterResponse::Tunnel(Box::new(tunnel)));
        }
        drop(response);
        if keep_alive && !self.shared.is_request_read() {
            // The response has announced keep-alive, so the client may send its next request without noticing a close.
            self.timer.set(self.connection.shared.limits.lingering_close_timeout);
            poll_fn(|cx| if self.shared.poll_discard(cx).is_ready() { Poll::Ready(()) } else { self.timer.poll(cx) })
                .await;
        }
        let read = self.shared.end_request();
        Ok(if read && keep_alive { AfterResponse::Request } else { AfterResponse::Close { sending: !read } })
    }

    /// Writes the response. While the client is slow, the request continues.
    fn poll_send(&mut self, cx: &mut Context<'_>, body: &mut ResponseBody) -> Poll<io::Result<()>> {
        loop {
            if !self.ended && self.outgoing.takes_body() {
                let frame = if body.is_end_stream() { Poll::Ready(None) } else { Pin::new(&mut *body).poll_frame(cx) };
                match frame {
                    Poll::Ready(frame) => {
                        if matches!(frame, Some(Err(_))) {
                            // Without the head, the client could not distinguish this from a request that was never
                            // processed.
                            let _best_effort = self.outgoing.poll_write(&mut self.shared.0.lock().socket()?.io, cx);
                        }
                        self.add(frame.transpose().map_err(io::Error::other)?, body.is_end_stream())?;
                        if self.ended {
                            body.finish();
                        }
                    }
                    Poll::Pending if self.outgoing.is_flushed() => {
                        if self.interim.is_half_closed() {
                            body.pass_half_close(cx);
                        }
                        return self.poll_disconnected(cx).map(|()| Err(io::ErrorKind::ConnectionAborted.into()));
                    }
                    Poll::Pending => {}
                }
            }
            let written = {
                let mut state = self.shared.0.lock();
                self.outgoing.poll_write(&mut state.socket()?.io, cx)?
            };
            if written.is_pending() {
                self.unread.get_or_insert_with(|| self.account.begin_transfer(net::Awaits::Reader, self.head_bytes));
                body.count_backlog();
                body.poll_progress(cx).map_err(io::Error::other)?;
                return self.timer.poll(cx).map(|()| Err(io::ErrorKind::TimedOut.into()));
            }
            self.unread = None;
            if self.ended {
                return Poll::Ready(Ok(()));
            }
            self.timer.set(self.connection.idle_timeout());
        }
    }

    fn add(&mut self, frame: Option<Frame<Bytes>>, last: bool) -> io::Result<()> {
        let trailers = match frame.map(Frame::into_data) {
            Some(Ok(data)) => {
                self.outgoing.data(data)?;
                if !last {
                    return Ok(());
                }
                None
            }
            Some(Err(frame)) => frame.into_trailers().ok(),
            None => None,
        };
        self.ended = true;
        self.outgoing.end(trailers.as_ref())
    }
}
