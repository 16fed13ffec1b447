//! A client's HTTP/1.1 connection.
//!
//! - One request at a time: the next one is read after the response was written.
//! - The task that forwards a request reads its body from the connection. Nothing reads ahead of it.
//! - A client that sends what cannot be read gets a response, and time to read it, before the connection closes.

use std::{
    future::poll_fn,
    io,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, Version};
use http_body::{Body, Frame};
use tokio_util::sync::WaitForCancellationFuture;

use super::{
    connection::HttpConnection,
    handler::{handle, reject_malformed},
    response_body::ResponseBody,
    tunnel::Tunnel,
};
use crate::{
    body::SharedWire,
    http1::{
        BodyLength, DeadlineTimer, HeadLimits, Malformed, MalformedHead, Outgoing, RequestHead, ResponseContext, Wire,
        first_line, take_request,
    },
};

/// Serves requests until the connection closes. Returns it if it drains between two requests.
pub(crate) async fn serve(connection: Arc<HttpConnection>, wire: Wire) -> io::Result<Option<Wire>> {
    let drain = connection.drain.clone();
    let limits = &connection.shared.limits;
    let linger = limits.lingering_close_timeout;
    let mut drained = pin!(drain.cancelled());
    let mut server = Server {
        shared: SharedWire::new(wire),
        limits: HeadLimits {
            bytes: limits.head_bytes_max,
            headers: limits.headers_max,
            target_bytes: limits.uri_bytes_max,
        },
        searched: 0,
        outgoing: Outgoing::default(),
        ended: false,
        timer: DeadlineTimer::after(connection.idle_timeout()),
        connection,
    };
    loop {
        let next = match server.read_head(drained.as_mut()).await? {
            NextRequest::Request(head) => server.respond_to(head).await?,
            NextRequest::MalformedHead(malformed) => server.reject_head(&malformed).await?,
            NextRequest::TimedOut => server.time_out().await?,
            NextRequest::Drain => return Ok(server.shared.0.lock().wire.take()),
            NextRequest::Closed => AfterResponse::Close { sending: false },
        };
        match next {
            AfterResponse::Request => {}
            AfterResponse::Close { sending } => {
                let Some(wire) = server.shared.0.lock().wire.take() else { return Ok(None) };
                return wire.close(sending, linger).await.map(|()| None);
            }
            AfterResponse::Tunnel(tunnel) => {
                let Some(client) = server.shared.0.lock().wire.take() else { return Ok(None) };
                tunnel.join(&server.connection, client).await;
                return Ok(None);
            }
        }
    }
}

/// What arrived next.
#[expect(clippy::large_enum_variant, reason = "nearly all are requests")]
enum NextRequest {
    Request(RequestHead),
    MalformedHead(MalformedHead),
    /// The client began a request, but did not continue.
    TimedOut,
    /// The listener has changed or closed.
    Drain,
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
    shared: Arc<SharedWire>,
    limits: HeadLimits,
    /// Bytes that were searched for the end of the next head.
    searched: usize,
    outgoing: Outgoing,
    /// Whether the whole response was added to `outgoing`.
    ended: bool,
    timer: DeadlineTimer,
}

impl Drop for Server {
    /// Closes the connection, although a body may still share it.
    fn drop(&mut self) {
        self.shared.0.lock().wire = None;
    }
}

impl Server {
    async fn read_head(&mut self, mut drained: Pin<&mut WaitForCancellationFuture<'_>>) -> io::Result<NextRequest> {
        let idle = self.connection.idle_timeout();
        let limit = self.connection.shared.limits.head_timeout;
        let shared = self.shared.clone();
        let mut begun = false;
        self.timer.set(idle);
        poll_fn(|cx| {
            let mut state = shared.0.lock();
            let wire = state.wire()?;
            loop {
                match take_request(&mut wire.input, &mut self.searched, self.limits) {
                    Ok(Some(head)) => return Poll::Ready(Ok(NextRequest::Request(head))),
                    Ok(None) => {}
                    Err(malformed) => return Poll::Ready(Ok(NextRequest::MalformedHead(malformed))),
                }
                if !begun && !wire.input.is_empty() {
                    begun = true;
                    self.timer.set(limit);
                }
                match wire.poll_fill(cx)? {
                    Poll::Ready(0) if begun => {
                        let head = wire.input.split().freeze();
                        return Poll::Ready(Ok(NextRequest::MalformedHead(MalformedHead {
                            why: Malformed::Syntax,
                            head,
                        })));
                    }
                    Poll::Ready(0) => return Poll::Ready(Ok(NextRequest::Closed)),
                    Poll::Ready(_) => {}
                    Poll::Pending if !begun && drained.as_mut().poll(cx).is_ready() => {
                        return Poll::Ready(Ok(NextRequest::Drain));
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
        .await
    }

    async fn respond_to(&mut self, head: RequestHead) -> io::Result<AfterResponse> {
        let RequestHead { parts, length, keep_alive, waits } = head;
        let to = ResponseContext { method: parts.method.clone(), version: parts.version };
        let body = self.shared.begin(length, waits);
        let mut handled = pin!(handle(self.connection.clone(), Request::from_parts(parts, body)));
        let shared = &self.shared;
        let response = poll_fn(|cx| match handled.as_mut().poll(cx) {
            Poll::Ready(response) => Poll::Ready(Some(response)),
            Poll::Pending => shared.poll_disconnected(cx).map(|()| None),
        });
        match response.await {
            Some(response) => self.respond(response, &to, keep_alive).await,
            None => Ok(AfterResponse::Close { sending: false }),
        }
    }

    /// Sends a local reply to a request whose head cannot be read.
    async fn reject_head(&mut self, malformed: &MalformedHead) -> io::Result<AfterResponse> {
        self.reject(first_line(&malformed.head), malformed.why.status(), &malformed.why.to_string()).await
    }

    /// Sends a local reply to a request whose head did not arrive in time.
    async fn time_out(&mut self) -> io::Result<AfterResponse> {
        let seen = self.shared.0.lock().wire()?.input.split();
        self.reject(first_line(&seen), StatusCode::REQUEST_TIMEOUT, "the request's headers took too long").await
    }

    async fn reject(&mut self, line: (String, String), status: StatusCode, why: &str) -> io::Result<AfterResponse> {
        let to = ResponseContext { method: Method::GET, version: Version::HTTP_11 };
        let response = reject_malformed(&self.connection, line, status, why);
        self.respond(response, &to, false).await?;
        Ok(AfterResponse::Close { sending: true })
    }

    async fn respond(
        &mut self,
        response: Response<ResponseBody>,
        to: &ResponseContext,
        keep_alive: bool,
    ) -> io::Result<AfterResponse> {
        let (head, mut body) = response.into_parts();
        // The endpoint may continue reading the request while it responds.
        let readable = body.is_streaming() || self.shared.finish_request();
        let keep_alive = keep_alive && readable && !self.connection.drains();
        let length = body.size_hint().exact().map_or(BodyLength::Chunked, BodyLength::Exact);
        poll_fn(|cx| self.shared.0.lock().poll_interim(cx, false)).await?;
        let keep_alive = self.outgoing.response(&head, to, length, keep_alive);
        self.ended = !to.has_body(head.status);
        if self.ended {
            body.finish();
        }
        self.timer.set(self.connection.idle_timeout());
        let sent = poll_fn(|cx| self.poll_send(cx, &mut body)).await;
        if sent.is_err() && self.outgoing.ends_with_connection() {
            // Otherwise the client could mistake a partial body for the whole.
            self.shared.0.lock().wire()?.reset_on_close()?;
        }
        sent?;
        if let Some(tunnel) = body.take_tunnel() {
            return Ok(AfterResponse::Tunnel(Box::new(tunnel)));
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
                        self.add(frame.transpose().map_err(io::Error::other)?, body.is_end_stream())?;
                        if self.ended {
                            body.finish();
                        }
                    }
                    Poll::Pending if self.outgoing.is_empty() => {
                        return self
                            .shared
                            .poll_disconnected(cx)
                            .map(|()| Err(io::ErrorKind::ConnectionAborted.into()));
                    }
                    Poll::Pending => {}
                }
            }
            let written = {
                let mut state = self.shared.0.lock();
                self.outgoing.poll_write(&mut state.wire()?.io, cx)?
            };
            if written.is_pending() {
                body.poll_progress(cx).map_err(io::Error::other)?;
                return self.timer.poll(cx).map(|()| Err(io::ErrorKind::TimedOut.into()));
            }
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
