//! An HTTP/1.1 connection to an endpoint.
//!
//! - The request's body is sent while the response is awaited and read, by the task that polls the response.
//! - An endpoint may respond and close before it has read the request. Its response is still read. If it does not
//!   close, it gets the rest of a client's request.
//! - An endpoint may close an idle connection just when a request is sent. The request is returned if nothing of it was
//!   written, or if its method is idempotent. If the endpoint advertises a keep-alive timeout, the connection is
//!   drained before.
//! - A client's half-close follows its request. The endpoint then decides whether it still responds.

use std::{
    future::poll_fn,
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use bytes::Bytes;
use codecs::{
    BufferedSocket, ByteStream, Io,
    http1::{BodyLength, Decoded, Decoder, HeadLimits, OutgoingMessage, Parsed, take_response, yield_before_write},
};
use http::{Method, StatusCode};
use http_body::{Body, Frame};
use message::{Headers, RequestHead, ResponseHead, known::KEEP_ALIVE};
use tokio::io::AsyncWrite;

use super::{InterimResponses, SendFailure};
use crate::body::{BodyError, RequestBody};

/// A connection is drained this long before the keep-alive timeout that its endpoint has advertised.
const CLOSE_MARGIN: Duration = Duration::from_millis(500);

/// A connection to an endpoint, which carries one request at a time.
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent of each other")]
pub(crate) struct Client {
    socket: BufferedSocket,
    limits: HeadLimits,
    outgoing: OutgoingMessage,
    /// The request's body, until it is fully sent.
    upload: Option<RequestBody>,
    has_responded_early: bool,
    /// The last chunk of the request's body that was sent, until the response begins. Most bodies have only one.
    last_chunk: Bytes,
    decoder: Decoder,
    keep_alive: bool,
    /// The time from which the endpoint may be closing the idle connection, by its `Keep-Alive` header.
    closes_at: Option<Instant>,
    /// Whether it has carried a request before.
    reused: bool,
    /// See [`connect_resetting`](crate::overload::connect_resetting).
    resets_on_close: bool,
    /// Whether a client's half-close can still be passed on.
    takes_half_close: bool,
    is_half_closed: bool,
}

/// Why the head of a response could not be read.
enum ReadFailure {
    /// The endpoint has closed or reset the connection.
    Closed(io::Error),
    Other(SendFailure),
}

impl Client {
    pub(crate) fn new(io: Io, head_bytes_max: usize, resets_on_close: bool, takes_half_close: bool) -> Self {
        let limits = HeadLimits { bytes: head_bytes_max, headers: usize::MAX, target_bytes: 0, requires_crlf: false };
        Self {
            socket: BufferedSocket::new(io),
            limits,
            outgoing: OutgoingMessage::default(),
            upload: None,
            has_responded_early: false,
            decoder: Decoder::Exact(0),
            last_chunk: Bytes::new(),
            keep_alive: true,
            closes_at: None,
            reused: false,
            resets_on_close,
            takes_half_close,
            is_half_closed: false,
        }
    }

    /// Whether the connection can carry another request, unless the endpoint has closed it. [`Self::exchange`] checks
    /// that.
    pub(crate) fn is_reusable(&self) -> bool {
        self.is_complete() && self.closes_at.is_none_or(|closes_at| Instant::now() < closes_at)
    }

    /// Whether the endpoint has neither closed the pooled connection nor sent anything on it.
    pub(crate) fn is_idle(&mut self) -> bool {
        self.socket.is_idle()
    }

    /// Releases buffers before the connection is idle.
    pub(crate) fn release_buffers(&mut self) {
        self.last_chunk = Bytes::new();
        self.socket.shrink();
    }

    /// Whether it has carried a request before.
    pub(crate) fn was_used(&self) -> bool {
        self.reused
    }

    /// Whether any of the last request was written.
    pub(crate) fn has_written(&self) -> bool {
        self.outgoing.begun
    }

    /// Whether the last exchange was complete, and the endpoint allows keep-alive.
    pub(crate) fn is_complete(&self) -> bool {
        self.keep_alive && self.decoder.is_done() && !self.is_uploading()
    }

    /// Sends a request and waits for the response's head. [`send`](super::send) says what happens to `body`.
    pub(crate) async fn exchange(
        &mut self,
        head: &RequestHead,
        body: &mut Option<RequestBody>,
        interim: Option<&InterimResponses>,
    ) -> Result<ResponseHead, SendFailure> {
        let length = body.as_ref().ok_or(SendFailure::Unsent)?.size_hint().exact();
        self.outgoing.request(head, length.map_or(BodyLength::Chunked, BodyLength::Exact));
        yield_before_write().await;
        // The endpoint may have closed, or sent stray bytes, which would be mistaken for this request's response.
        if self.reused && poll_fn(|cx| Poll::Ready(!self.socket.poll_idle(cx) || self.socket.is_readable())).await {
            return Err(SendFailure::Unsent);
        }
        // On a reused connection, the idle check above has found nothing to read, and has already registered the task's
        // waker.
        let mut is_read_pending = self.reused;
        self.upload = body.take();
        let mut searched = 0;
        let mut has_interim = false;
        let read = poll_fn(|cx| {
            if let Err(error) = self.poll_progress(cx) {
                return Poll::Ready(Err(ReadFailure::Other(SendFailure::Reset(error))));
            }
            if interim.is_some_and(InterimResponses::is_half_closed) {
                self.pass_half_close(cx);
            }
            if std::mem::take(&mut is_read_pending) {
                return Poll::Pending;
            }
            loop {
                let response = ready!(self.poll_head(cx, &head.method, &mut searched))?;
                let status = response.head.status;
                if !status.is_informational() || status == StatusCode::SWITCHING_PROTOCOLS {
                    return Poll::Ready(Ok(response));
                }
                has_interim = true;
                if let Some(interim) = interim {
                    interim.add(response.head);
                }
            }
        });
        let read = read.await;
        let was_reused = std::mem::replace(&mut self.reused, true);
        let last_chunk = std::mem::take(&mut self.last_chunk);
        let whole_body = || (length == Some(last_chunk.len() as u64)).then(|| RequestBody::Full(last_chunk));
        match read {
            Ok(Parsed { head, length, keep_alive, .. }) => {
                if std::mem::take(&mut self.resets_on_close) {
                    self.socket.reset_on_close(false);
                }
                self.has_responded_early |= self.is_uploading();
                self.decoder = length.into();
                self.keep_alive = keep_alive && !self.is_half_closed;
                self.closes_at =
                    keep_alive_timeout(&head.headers).map(|idle| Instant::now() + idle.saturating_sub(CLOSE_MARGIN));
                // A 503 may come from a sidecar whose workload did not get the request, so the body is handed back for
                // a retry.
                if head.status == StatusCode::SERVICE_UNAVAILABLE {
                    *body = whole_body();
                }
                Ok(head)
            }
            // The endpoint has taken the half-close for a cancellation. A reset is still its own failure.
            Err(ReadFailure::Closed(error)) if self.is_half_closed => Err(match error.kind() {
                io::ErrorKind::UnexpectedEof => SendFailure::ClientLeft,
                _ => SendFailure::Reset(error.into()),
            }),
            Err(ReadFailure::Closed(error)) => {
                // The endpoint may close a persistent connection at any time (RFC 9112, section 9.3.1).
                let nothing_received = !has_interim && self.socket.input.is_empty();
                if !self.outgoing.begun || (was_reused && nothing_received && head.method.is_idempotent()) {
                    *body = whole_body();
                }
                Err(if body.is_some() { SendFailure::Unsent } else { SendFailure::Reset(error.into()) })
            }
            Err(ReadFailure::Other(failure)) => Err(failure),
        }
    }

    fn poll_head(
        &mut self,
        cx: &mut Context<'_>,
        method: &Method,
        searched: &mut usize,
    ) -> Poll<Result<Parsed<ResponseHead>, ReadFailure>> {
        loop {
            let head = take_response(&mut self.socket.input, searched, method, self.limits);
            if let Some(head) = head.map_err(|why| ReadFailure::Other(SendFailure::Malformed(why)))? {
                return Poll::Ready(Ok(head));
            }
            if ready!(self.socket.poll_fill(cx)).map_err(ReadFailure::Closed)? == 0 {
                return Poll::Ready(Err(ReadFailure::Closed(io::ErrorKind::UnexpectedEof.into())));
            }
        }
    }

    /// Sends what it can of the request. An endpoint that stops reading is not an error, because it may still respond.
    fn poll_upload(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BodyError>> {
        loop {
            let Some(body) = &mut self.upload else {
                return self.outgoing.poll_write(&mut self.socket.io, cx).map(|written| {
                    self.keep_alive &= written.is_ok();
                    Ok(())
                });
            };
            if self.outgoing.takes_body() {
                let frame = if body.is_end_stream() { Poll::Ready(None) } else { Pin::new(&mut *body).poll_frame(cx) };
                match frame {
                    Poll::Pending if self.outgoing.is_flushed() => return Poll::Pending,
                    Poll::Pending => {}
                    Poll::Ready(frame) => self.add(frame.transpose()?)?,
                }
            }
            if ready!(self.outgoing.poll_write(&mut self.socket.io, cx)).is_err() {
                // The endpoint has stopped reading. The response has the reason, if there is one.
                (self.upload, self.keep_alive) = (None, false);
                return Poll::Ready(Ok(()));
            }
        }
    }

    fn add(&mut self, frame: Option<Frame<Bytes>>) -> Result<(), BodyError> {
        if let Some(Ok(data)) = frame.map(Frame::into_data) {
            self.last_chunk = data.clone();
            self.outgoing.data(data)?;
            // Without a pause between them, the end is written with the last chunk.
            if self.upload.as_ref().is_some_and(|body| !body.is_end_stream()) {
                return Ok(());
            }
        }
        // Trailers are dropped, as in Envoy. uvicorn merges them into the headers, although no policy has seen them.
        self.outgoing.end(None)?;
        self.upload = None;
        Ok(())
    }

    /// Reads the next frame of the response's body, and continues sending the request's.
    pub(crate) fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        self.poll_progress(cx)?;
        loop {
            match self.decoder.decode(&mut self.socket.input)? {
                Decoded::Data(data) => return Poll::Ready(Some(Ok(Frame::data(data)))),
                Decoded::Trailers(trailers) => return Poll::Ready(Some(Ok(Frame::trailers(trailers)))),
                Decoded::End => return Poll::Ready(None),
                Decoded::Incomplete => {
                    if ready!(self.socket.poll_fill(cx))? > 0 {
                        continue;
                    }
                    if !matches!(self.decoder, Decoder::UntilClose) {
                        return Poll::Ready(Some(Err(io::Error::from(io::ErrorKind::UnexpectedEof).into())));
                    }
                    self.decoder = Decoder::Exact(0);
                }
            }
        }
    }

    /// Sends more of the request while the client reads no more of the response.
    pub(crate) fn poll_progress(&mut self, cx: &mut Context<'_>) -> Result<(), BodyError> {
        if !self.is_uploading() {
            return Ok(());
        }
        match self.poll_upload(cx) {
            Poll::Ready(result) => result,
            Poll::Pending => Ok(()),
        }
    }

    /// Shuts the connection down for writing, once the whole request is sent. The caller repeats this with each poll.
    #[cold]
    pub(crate) fn pass_half_close(&mut self, cx: &mut Context<'_>) {
        if self.takes_half_close && !self.is_uploading() {
            (self.is_half_closed, self.keep_alive) = (true, false);
            // An error means that the endpoint has closed, which reading shows as well.
            self.takes_half_close = Pin::new(&mut self.socket.io).poll_shutdown(cx).is_pending();
        }
    }

    /// Whether the endpoint has got the client's half-close.
    pub(crate) fn is_half_closed(&self) -> bool {
        self.is_half_closed
    }

    /// Whether a part of the request is not sent yet.
    pub(crate) fn is_uploading(&self) -> bool {
        self.upload.is_some() || !self.outgoing.is_flushed()
    }

    /// Whether the endpoint keeps the connection alive after this exchange.
    pub(crate) fn keeps_alive(&self) -> bool {
        self.keep_alive
    }

    /// Sends the rest of the request after the response has ended, until either side aborts.
    pub(crate) fn poll_rest(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.poll_upload(cx).is_ready() {
            return Poll::Ready(());
        }
        self.socket.poll_fill(cx).map(drop)
    }

    /// Whether the connection may carry the requests of other clients. An endpoint that has responded early might parse
    /// the rest of the body as the start of a request, which another client's request would then complete.
    pub(crate) fn is_shareable(&self) -> bool {
        !self.has_responded_early
    }

    /// Whether the response's body was read completely.
    pub(crate) fn is_end(&self) -> bool {
        self.decoder.is_done()
    }

    /// The bytes that are left of the response's body, if that is known.
    pub(crate) fn left(&self) -> Option<u64> {
        self.decoder.left()
    }

    /// The byte stream, after the endpoint has switched to another protocol.
    pub(crate) fn into_socket(self) -> BufferedSocket {
        self.socket
    }
}

/// Parses `Keep-Alive: timeout=5, max=100`, as Node.js, Apache and Tomcat send it.
fn keep_alive_timeout(headers: &Headers) -> Option<Duration> {
    let mut parameters = headers.get_str(KEEP_ALIVE)?.split(',');
    let seconds: u16 = parameters.find_map(|parameter| parameter.trim().strip_prefix("timeout="))?.parse().ok()?;
    Some(Duration::from_secs(seconds.into()))
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::{TcpListener, TcpStream},
    };

    use super::*;

    /// A connection that has carried one request, whose response had these headers; and the endpoint's side of it.
    async fn used(headers: &str) -> (Client, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let stream = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("connected");
        let mut client = Client::new(Io::Plain(stream), 1024, false, true);
        let (mut endpoint, _) = listener.accept().await.expect("accepted");
        endpoint.write_all(format!("HTTP/1.1 204 No Content\r\n{headers}\r\n").as_bytes()).await.expect("written");
        assert!(client.exchange(&RequestHead::default(), &mut Some(RequestBody::Empty), None).await.is_ok());
        (client, endpoint)
    }

    #[tokio::test]
    async fn a_request_is_returned_only_if_it_is_safe_to_retry() {
        for (method, is_closed_before, expected) in [("POST", true, true), ("POST", false, false), ("PUT", false, true)]
        {
            let (mut client, mut endpoint) = used("").await;
            if is_closed_before {
                endpoint.shutdown().await.expect("closed");
                assert!(!client.socket.has_input().await);
            }
            tokio::spawn(async move {
                let mut received = Vec::new();
                while !received.ends_with(b"order") && endpoint.read_buf(&mut received).await.is_ok_and(|read| read > 0)
                {
                }
            });
            let head = RequestHead { method: method.parse().expect("a method"), ..RequestHead::default() };
            let mut body = Some(RequestBody::Full("order".into()));
            let is_unsent = matches!(client.exchange(&head, &mut body, None).await, Err(SendFailure::Unsent));
            let is_whole = body.is_some_and(|body| body.size_hint().exact() == Some(5));
            assert_eq!([is_unsent, is_whole], [expected; 2], "{method}");
        }
    }

    #[tokio::test]
    async fn a_half_close_follows_the_request_unless_it_would_cancel_it() {
        for takes_half_close in [true, false] {
            let (mut client, mut endpoint) = used("").await;
            client.takes_half_close = takes_half_close;
            let responding = async {
                let mut received = Vec::new();
                while !received.ends_with(b"order") {
                    assert!(endpoint.read_buf(&mut received).await.expect("read") > 0);
                }
                if takes_half_close {
                    assert_eq!(endpoint.read_buf(&mut received).await.expect("read"), 0);
                }
                endpoint.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.expect("written");
            };
            let interim = InterimResponses::default();
            interim.record_half_close();
            let (head, mut body) = (RequestHead::default(), Some(RequestBody::Full("order".into())));
            let (outcome, ()) = tokio::join!(client.exchange(&head, &mut body, Some(&interim)), responding);
            assert_eq!((outcome.is_ok(), client.is_reusable()), (true, !takes_half_close));
        }
    }

    #[tokio::test]
    async fn a_request_is_not_sent_again_after_its_half_close() {
        for resets in [false, true] {
            let (mut client, mut endpoint) = used("").await;
            let closing = async move {
                endpoint.read_to_end(&mut Vec::new()).await.expect("read");
                socket2::SockRef::from(&endpoint).set_linger(resets.then_some(Duration::ZERO)).expect("set");
            };
            let interim = InterimResponses::default();
            interim.record_half_close();
            let (head, mut body) = (RequestHead::default(), Some(RequestBody::Empty));
            let (outcome, ()) = tokio::join!(client.exchange(&head, &mut body, Some(&interim)), closing);
            assert!(body.is_none());
            match outcome {
                Err(SendFailure::Reset(_)) => assert!(resets),
                outcome => assert!(!resets && matches!(outcome, Err(SendFailure::ClientLeft))),
            }
        }
    }

    #[tokio::test]
    async fn stray_bytes_are_not_the_response_to_the_next_request() {
        let (mut client, mut endpoint) = used("").await;
        endpoint.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.expect("written");
        while !client.socket.is_readable() {
            tokio::task::yield_now().await;
        }
        let outcome = client.exchange(&RequestHead::default(), &mut Some(RequestBody::Empty), None).await;
        assert!(matches!(outcome, Err(SendFailure::Unsent)));
    }

    #[tokio::test]
    async fn a_connection_is_drained_before_its_keep_alive_timeout() {
        for (header, expected) in [("max=5, timeout=0", false), ("timeout=600", true), ("timeout=soon", true)] {
            let (client, _endpoint) = used(&format!("keep-alive: {header}\r\n")).await;
            assert_eq!(client.is_reusable(), expected, "{header}");
        }
    }
}
