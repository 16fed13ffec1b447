//! Bounds what requests cost before they have arrived completely.
//!
//! Owns: the budget of a listener for such requests.
//!
//! - A connection may hold at most as many bytes as are still free for all others. So one alone gets half of the
//!   budget, two a third each, and the rest is always free for a well-behaved client. Source: dynamic thresholds,
//!   Choudhury and Hahne, IEEE/ACM Transactions on Networking 6(2), 1998.
//! - A request must arrive within the request timeout. In a stream of messages, each message counts alone, and pauses
//!   between messages may last for any time.
//! - Raft peers are trusted, and their listener has no budget.

mod read_ahead;

use std::{
    pin::Pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use http::{HeaderMap, Request};
use http_body::{Body, Frame, SizeHint};
use http_body_util::Either;
use parking_lot::Mutex;
use tokio::time::{Sleep, sleep};
use tokio_util::sync::CancellationToken;
use tonic::{Status, codegen::StdError};

use self::read_ahead::{ReadAhead, ReadAheadBody};
use crate::grpc_messages::{DecodeLimit, MessageScanner};

types::limits! {
    /// What requests may cost before they have arrived completely.
    #[derive(Clone, Copy, Debug)]
    pub struct RequestLimits {
        /// Bytes buffered for a port's incomplete requests. One connection may hold at most half of them.
        pub pending_request_bytes_max: usize = 128 << 20,
        /// Timeout for receiving a complete request; in a stream, for each message.
        pub request_timeout: Duration = Duration::from_mins(1),
        /// Maximum size of a request on the control plane port from an unauthenticated client, such as a proxy with a
        /// join token.
        pub unauthenticated_request_bytes_max: usize = 64 << 10,
        /// Concurrent requests on an unauthenticated connection to the control plane port.
        pub unauthenticated_streams_max: u32 = 8,
        /// Maximum age of an unauthenticated connection to the control plane port.
        pub unauthenticated_connection_age_max: Duration = Duration::from_mins(1),
    }
}

/// The budget of a listener. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Budget {
    limits: RequestLimits,
    held: Arc<AtomicUsize>,
}

/// The part of the budget that a connection holds.
#[derive(Debug)]
pub struct ConnectionBudget {
    port: Budget,
    held: AtomicUsize,
    /// The longest request, in bytes.
    request_bytes_max: usize,
    /// Cancelled when the connection has to close at once.
    pub(crate) closed: CancellationToken,
    /// The request bodies that are streams of gRPC messages.
    streams: Mutex<Vec<Weak<dyn ReadAhead>>>,
}

impl Budget {
    pub(crate) fn new(limits: RequestLimits) -> Self {
        Self { limits, held: Arc::default() }
    }

    pub(super) fn unauthenticated_streams_max(&self) -> u32 {
        self.limits.unauthenticated_streams_max
    }

    pub(super) fn unauthenticated_connection_age_max(&self) -> Duration {
        self.limits.unauthenticated_connection_age_max
    }

    /// `is_authenticated`: the peer is authenticated.
    pub(crate) fn connection(&self, is_authenticated: bool) -> Arc<ConnectionBudget> {
        let request_bytes_max =
            if is_authenticated { usize::MAX } else { self.limits.unauthenticated_request_bytes_max };
        Arc::new(ConnectionBudget {
            port: self.clone(),
            held: AtomicUsize::new(0),
            request_bytes_max,
            closed: CancellationToken::new(),
            streams: Mutex::default(),
        })
    }
}

impl ConnectionBudget {
    /// Closes the connection.
    pub(crate) fn close(&self) {
        self.closed.cancel();
    }

    /// Moves the messages that no handler has read yet out of `h2`.
    pub(super) fn read_ahead(&self) {
        let mut streams = self.streams.lock();
        streams.retain(|stream| stream.upgrade().inspect(|stream| stream.read_ahead()).is_some());
    }

    fn add_stream(&self, stream: Weak<dyn ReadAhead>) {
        let mut streams = self.streams.lock();
        if streams.len() == streams.capacity() {
            streams.retain(|stream| stream.strong_count() > 0);
        }
        streams.push(stream);
    }

    /// Takes `bytes`; `false` if that is more than this connection may hold.
    fn take(&self, bytes: usize) -> bool {
        let held = self.held.fetch_add(bytes, Relaxed) + bytes;
        let all = self.port.held.fetch_add(bytes, Relaxed) + bytes;
        if held <= self.port.limits.pending_request_bytes_max.saturating_sub(all) {
            return true;
        }
        self.release(bytes);
        false
    }

    fn release(&self, bytes: usize) {
        self.held.fetch_sub(bytes, Relaxed);
        self.port.held.fetch_sub(bytes, Relaxed);
    }
}

/// The framing of a request's body.
#[derive(Clone, Copy, Debug)]
pub enum BodyKind {
    /// The body is one request.
    Unary,
    /// The body is a stream of gRPC messages.
    GrpcStream,
    /// The body is a stream of JSON objects, whose handler bounds each.
    JsonStream,
}

/// The body of a request, with its costs bounded.
#[derive(Debug)]
pub struct RequestBody<B> {
    body: Either<B, ReadAheadBody<B>>,
    bounds: Option<BodyLimiter>,
}

#[derive(Debug)]
struct BodyLimiter {
    connection: Arc<ConnectionBudget>,
    kind: BodyKind,
    /// Finds the gRPC messages in the body. `None` for a body that needs no scan.
    messages: Option<MessageScanner>,
    /// The last frame of a unary call's message, until the body ends. The handler would wait for that with the message
    /// decoded, which takes far more memory than the budget counts.
    withheld: Option<Frame<Bytes>>,
    /// The size of the request's headers, until it is charged to the budget.
    headers: usize,
    received: usize,
    /// Bytes that this request has taken from the budget.
    held: usize,
    /// Set while a request or message is incomplete.
    deadline: Option<Pin<Box<Sleep>>>,
    /// Something must arrive in time: the rest of the request, or of a message.
    is_unfinished: bool,
}

impl<B: Body<Data = Bytes, Error: Into<StdError>> + Send + Unpin + 'static> RequestBody<B> {
    /// `connection`: `None` for trusted clients. `kind_of`: the kind of the bodies of a path. `decoding`: for gRPC.
    pub fn wrap(
        request: Request<B>,
        connection: Option<&Arc<ConnectionBudget>>,
        kind_of: impl FnOnce(&str) -> BodyKind,
        decoding: Option<DecodeLimit>,
    ) -> Request<Self> {
        let bounds = connection.filter(|_| !request.body().is_end_stream()).map(|connection| {
            let kind = kind_of(request.uri().path());
            let is_scanned = decoding.is_some() || matches!(kind, BodyKind::GrpcStream);
            BodyLimiter {
                connection: Arc::clone(connection),
                kind,
                messages: is_scanned.then(|| MessageScanner::new(decoding)),
                withheld: None,
                headers: size(request.headers()),
                received: 0,
                held: 0,
                deadline: None,
                is_unfinished: true,
            }
        });
        request.map(|body| {
            let body = match &bounds {
                Some(BodyLimiter { kind: BodyKind::GrpcStream, connection, .. }) => {
                    Either::Right(ReadAheadBody::new(body, connection))
                }
                _ => Either::Left(body),
            };
            Self { body, bounds }
        })
    }
}

/// The bytes of all headers.
fn size(headers: &HeaderMap) -> usize {
    headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum()
}

impl BodyLimiter {
    /// Counts data. `is_last`: it is the end of the body.
    fn receive(&mut self, data: &Bytes, is_last: bool) -> Result<(), Status> {
        self.received += data.len();
        let max = self.connection.request_bytes_max;
        if self.received > max {
            let text = format!("a request without a client certificate can have at most {max} bytes");
            return Err(Status::resource_exhausted(text));
        }
        if self.withheld.is_some() && !data.is_empty() {
            return Err(Status::invalid_argument("a unary call has more than one message"));
        }
        let of_message = self.messages.as_mut().map_or(Ok(0), |messages| messages.advance(data))?;
        let unfinished = match self.kind {
            _ if is_last => 0,
            BodyKind::Unary => self.received,
            BodyKind::GrpcStream => of_message,
            BodyKind::JsonStream => 0,
        };
        self.is_unfinished = unfinished > 0;
        if !self.is_unfinished {
            self.deadline = None;
        }
        self.hold(unfinished)
    }

    fn has_unary_message(&self) -> bool {
        matches!(self.kind, BodyKind::Unary) && self.messages.as_ref().is_some_and(MessageScanner::has_message)
    }

    /// Holds `bytes` of the budget, instead of those before.
    fn hold(&mut self, bytes: usize) -> Result<(), Status> {
        if let Some(less) = self.held.checked_sub(bytes) {
            self.connection.release(less);
        } else if !self.connection.take(bytes - self.held) {
            return Err(Status::resource_exhausted("the server is buffering too many incomplete requests, try again"));
        }
        self.held = bytes;
        Ok(())
    }

    /// Called while nothing arrives. Ready at the deadline.
    fn poll_deadline(&mut self, cx: &mut Context<'_>) -> Poll<Status> {
        if !self.is_unfinished {
            return Poll::Pending;
        }
        let headers = std::mem::take(&mut self.headers);
        if let Err(status) = self.hold(self.held + headers) {
            return Poll::Ready(status);
        }
        let timeout = self.connection.port.limits.request_timeout;
        ready!(self.deadline.get_or_insert_with(|| Box::pin(sleep(timeout))).as_mut().poll(cx));
        Poll::Ready(Status::deadline_exceeded(format!("the request did not arrive completely within {timeout:?}")))
    }
}

impl Drop for BodyLimiter {
    fn drop(&mut self) {
        self.connection.release(self.held);
    }
}

impl<B> Body for RequestBody<B>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: Into<StdError>,
{
    type Data = Bytes;
    type Error = StdError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, StdError>>> {
        let Self { body, bounds } = &mut *self;
        let rejection = loop {
            let polled = Pin::new(&mut *body).poll_frame(cx);
            let Some(bounded) = bounds else { return polled };
            let frame = match polled {
                Poll::Pending => break ready!(bounded.poll_deadline(cx)),
                Poll::Ready(Some(Ok(frame))) => frame,
                Poll::Ready(end) => {
                    let withheld = bounds.take().and_then(|mut bounded| bounded.withheld.take());
                    return Poll::Ready(end.or(withheld.map(Ok)));
                }
            };
            if let Some(Err(status)) = frame.data_ref().map(|data| bounded.receive(data, body.is_end_stream())) {
                break status;
            }
            if !bounded.has_unary_message() {
                return Poll::Ready(Some(Ok(frame)));
            }
            bounded.withheld.get_or_insert(frame);
        };
        *bounds = None;
        Poll::Ready(Some(Err(rejection.into())))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream() && self.bounds.as_ref().is_none_or(|bounds| bounds.withheld.is_none())
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::VecDeque, task::Waker};

    use http_body_util::{BodyExt, Full};

    use super::*;

    /// Frames that have arrived. After them, the client pauses. Clones share them.
    #[derive(Clone, Default)]
    struct FakeBody(Arc<Mutex<VecDeque<Bytes>>>);

    /// Both ends of a request.
    struct FakeRequest {
        sent: FakeBody,
        body: RequestBody<FakeBody>,
    }

    impl Body for FakeBody {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            self.0.lock().pop_front().map_or(Poll::Pending, |data| Poll::Ready(Some(Ok(Frame::data(data)))))
        }
    }

    fn limits() -> RequestLimits {
        RequestLimits {
            pending_request_bytes_max: 1000,
            unauthenticated_request_bytes_max: 10,
            ..RequestLimits::default()
        }
    }

    impl FakeRequest {
        fn new(kind: BodyKind, connection: &Arc<ConnectionBudget>, limit: Option<DecodeLimit>) -> Self {
            let sent = FakeBody::default();
            let body = RequestBody::wrap(Request::new(sent.clone()), Some(connection), |_| kind, limit).into_body();
            Self { sent, body }
        }

        fn send(&self, bytes: &[u8]) {
            self.sent.0.lock().push_back(Bytes::copy_from_slice(bytes));
        }

        /// The data that the handler gets next, which is empty if it has to wait, or the text of the error.
        fn read(&mut self) -> Result<Bytes, String> {
            match Pin::new(&mut self.body).poll_frame(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(Some(Ok(frame))) => Ok(frame.into_data().expect("data")),
                Poll::Ready(Some(Err(error))) => Err(error.to_string()),
                _ => Ok(Bytes::new()),
            }
        }
    }

    fn request(kind: BodyKind, connection: &Arc<ConnectionBudget>) -> FakeRequest {
        FakeRequest::new(kind, connection, None)
    }

    fn receive(request: &mut FakeRequest, bytes: &[u8]) -> Result<Bytes, String> {
        request.send(bytes);
        request.read()
    }

    #[test]
    fn small_messages_are_read_ahead_in_order_and_within_the_budget() {
        let port = Budget::new(limits());
        let connection = port.connection(true);
        let mut stream = request(BodyKind::GrpcStream, &connection);
        let messages: Vec<[u8; 6]> = (0..100).map(|number| [0, 0, 0, 0, 1, number]).collect();
        for message in &messages {
            stream.send(message);
        }
        connection.read_ahead();
        assert_eq!(port.held.load(Relaxed), 498, "whole messages, up to half of the budget");
        assert_eq!(stream.read().expect("the buffer"), messages[..83].concat());
        assert!(stream.read().expect_err("the message that did not fit").contains("buffering too many messages"));
        assert_eq!(port.held.load(Relaxed), 0);
    }

    #[test]
    fn one_connection_leaves_half_of_the_budget_to_others() {
        let port = Budget::new(limits());
        let many = port.connection(true);
        let other = port.connection(true);
        let mut unfinished: Vec<_> = (0..5).map(|_| request(BodyKind::Unary, &many)).collect();
        assert!(unfinished.iter_mut().all(|body| receive(body, &[0; 100]).is_ok()));
        let rejection = receive(&mut unfinished[0], &[0]).expect_err("more than half");
        assert!(rejection.contains("too many incomplete requests"), "{rejection}");
        let mut small = request(BodyKind::Unary, &other);
        receive(&mut small, &[0; 100]).expect("others are within the limit");
        drop((unfinished, small));
        assert_eq!(port.held.load(Relaxed), 0);
    }

    #[test]
    fn an_unauthenticated_client_sends_small_requests_only() {
        let connection = Budget::new(limits()).connection(false);
        let mut body = request(BodyKind::Unary, &connection);
        receive(&mut body, &[0; 10]).expect("small");
        let rejection = receive(&mut body, &[0]).expect_err("one byte more");
        assert!(rejection.contains("without a client certificate can have at most 10 bytes"), "{rejection}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_must_arrive_in_time() {
        let connection = Budget::new(RequestLimits::default()).connection(true);
        let message = [0, 0, 0, 0, 2, 8, 1];
        let cases = [
            (BodyKind::Unary, &message[..], true),
            (BodyKind::GrpcStream, &[], true),
            (BodyKind::GrpcStream, &message[..4], true),
            (BodyKind::GrpcStream, &message[..6], true),
            (BodyKind::GrpcStream, &message[..], false),
            (BodyKind::JsonStream, &message[..], false),
        ];
        for (kind, bytes, is_rejected) in cases {
            let mut body = request(kind, &connection);
            if !bytes.is_empty() {
                receive(&mut body, bytes).expect("received");
            }
            let next = std::future::poll_fn(|cx| Pin::new(&mut body.body).poll_frame(cx));
            let ended = tokio::time::timeout(Duration::from_hours(1), next).await;
            let text = ended.ok().flatten().map_or_default(|frame| frame.expect_err("an error").to_string());
            assert_eq!(text.contains("did not arrive completely within 60s"), is_rejected, "{kind:?} {bytes:?} {text}");
        }
    }

    #[tokio::test]
    async fn a_unary_message_is_not_decoded_before_its_request_ends() {
        let connection = Budget::new(limits()).connection(true);
        let limit = Some(DecodeLimit::of_any::<u8>(1000));
        let message = Bytes::from_static(&[0, 0, 0, 0, 2, 0x0a, 0]);
        let mut open = FakeRequest::new(BodyKind::Unary, &connection, limit);
        open.send(&message);
        assert_eq!(receive(&mut open, &[]), Ok(Bytes::new()));
        assert!(receive(&mut open, &[0]).expect_err("a second message").contains("more than one message"));
        let ended =
            RequestBody::wrap(Request::new(Full::new(message.clone())), Some(&connection), |_| BodyKind::Unary, limit);
        assert_eq!(ended.collect().await.expect("complete").to_bytes(), message);
    }
}
