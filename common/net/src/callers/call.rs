//! Charges one call to its caller: its request, its waiting, and its responses until they are sent.
//!
//! - A request is read completely before its call waits for a permit. An unread body would fill the flow-control window
//!   of its connection, and stall the calls that hold the permits.
//! - hyper does not poll the body of a response that its client does not read. So the body lives in a [`Call`], from
//!   which the supervisor can take it.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream};
use http::{HeaderMap, Request, Response, StatusCode, header::CONTENT_TYPE};
use http_body::{Body as HttpBody, Frame, SizeHint};
use http_body_util::{BodyExt, BodyStream, Full, StreamBody};
use parking_lot::Mutex;
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, timeout},
};
use tonic::{Status, body::Body, codegen::StdError};

use super::{CallerBudget, Charge, LARGE_BYTES};
use crate::grpc_messages::MessageScanner;

/// The task and the stream of a call, without its headers.
const CALL_BYTES: usize = 8 << 10;
/// The bytes that are charged for a long-lived call. This is below the real cost, so that one service account can have
/// thousands of proxies. The gRPC services themselves limit the number of such calls.
const LONG_LIVED_CALL_BYTES: usize = 2 << 10;
/// A request exists as it has arrived, in one buffer, and decoded. Only the first counts for a call that needs a
/// permit, because the permits bound the others.
const REQUEST_COPIES: usize = 3;
/// What `h2` spends on each frame that waits to be sent.
const FRAME_BYTES: usize = 512;
/// The part of a stream's receive buffer that is not charged. That buffer is as large as the stream's longest request.
/// The first request of a proxy that reconnects names all its resources, and thousands of proxies can be one caller.
const STREAM_BUFFER_BYTES: usize = 512 << 10;
/// A shorter frame of a request is copied, because it would keep a whole read buffer alive.
const SHARED_FRAME_BYTES_MIN: usize = 4 << 10;
/// What a handler may have built ahead of a client that does not read, such as two pages of a long range.
const BUILT_AHEAD_BYTES: usize = 5 << 20;
/// How long a call may wait for a permit. It may wait as long again for the end of its caller's congestion.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(3);

/// How long the calls of a method last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallKind {
    /// The call builds its response, and ends. It holds one of its caller's permits until then, unless its client
    /// stalls.
    Finite,
    /// The call has one request, and then waits for events, as a lock or a watch does. A user's call holds a permit
    /// until its response has begun, because that response may begin with the whole configuration.
    LongLived,
    /// Its client sends a stream of requests.
    ClientStream,
}

/// A call whose response has begun.
#[derive(Debug)]
pub(super) struct Call {
    budget: CallerBudget,
    /// Its key among the connection's calls.
    key: usize,
    /// What the call holds while it runs. `None` after it has ended.
    running: Mutex<Option<Running>>,
    delivery: Mutex<Delivery>,
}

/// What a call holds until its last frame is built.
#[derive(Debug)]
struct Running {
    body: Body,
    /// The task that waits for the next frame.
    waker: Option<Waker>,
    admission: Admission,
}

#[derive(Debug)]
struct Admission {
    _call: Charge,
    _request: Charge,
    permit: Option<OwnedSemaphorePermit>,
    /// A charge for the responses that the handler may have built ahead. It replaces the permit while the client does
    /// not read, so that the caller's other calls go on.
    built_ahead: Option<Charge>,
}

/// The frames of a call that are not sent yet.
#[derive(Debug, Default)]
struct Delivery {
    frames: usize,
    /// When the supervisor has first seen them wait. Each frame that is sent clears it.
    waits_since: Option<Instant>,
}

struct UnsentFrame {
    data: Bytes,
    call: Arc<Call>,
    _charge: Charge,
}

/// The body of a response, as hyper gets it.
struct ChargedBody {
    call: Arc<Call>,
    is_grpc: bool,
    kind: CallKind,
    /// The size of its largest frame so far.
    frame_bytes_max: Option<usize>,
    backpressure: Option<BoxFuture<'static, ()>>,
    has_ended: bool,
}

impl CallerBudget {
    /// Serves one call by `handle`, within this budget. A refusal is `RESOURCE_EXHAUSTED` for gRPC, and status 429 for
    /// other requests.
    pub async fn serve<F: Future<Output = Response<Body>>>(
        self,
        request: Request<impl HttpBody<Data = Bytes, Error: Into<StdError>> + Send + Unpin + 'static>,
        kind: CallKind,
        handle: impl FnOnce(Request<Body>) -> F,
    ) -> Response<Body> {
        let (head, body) = request.into_parts();
        let (admission, body) = match self.admit(&head.headers, body, kind).await {
            Ok(admitted) => admitted,
            Err(refusal) => return refused(&head.headers, refusal),
        };
        let response = handle(Request::from_parts(head, body)).await;
        if response.body().is_end_stream() {
            return response;
        }
        let is_grpc = is_grpc(response.headers());
        response.map(|body| {
            let running = Mutex::new(Some(Running { body, waker: None, admission }));
            let call = Arc::new_cyclic(|call| {
                let key = self.0.responding.lock().insert(call.clone());
                Call { budget: self, key, running, delivery: Mutex::default() }
            });
            Body::new(ChargedBody { call, is_grpc, kind, frame_bytes_max: None, backpressure: None, has_ended: false })
        })
    }

    /// Admits a call within its caller's budget, and returns the request's body for the call's handler.
    async fn admit(
        &self,
        headers: &HeaderMap,
        body: impl HttpBody<Data = Bytes, Error: Into<StdError>> + Send + Unpin + 'static,
        kind: CallKind,
    ) -> Result<(Admission, Body), Status> {
        let header_bytes: usize = headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
        let call =
            self.charge(header_bytes + if kind == CallKind::Finite { CALL_BYTES } else { LONG_LIVED_CALL_BYTES })?;
        let mut request = Charge { budget: self.clone(), bytes: 0 };
        let body = match kind {
            CallKind::ClientStream if is_grpc(headers) => charge_messages(Body::new(body), self.charge(0)?),
            CallKind::ClientStream => Body::new(body),
            CallKind::LongLived => read_request(body, REQUEST_COPIES, &mut request).await?,
            CallKind::Finite => read_request(body, 1, &mut request).await?,
        };
        let needs_permit = kind == CallKind::Finite || (kind == CallKind::LongLived && self.0.caller.is_user);
        let permit = if needs_permit { Some(self.permit().await?) } else { None };
        Ok((Admission { _call: call, _request: request, permit, built_ahead: None }, body))
    }

    async fn permit(&self) -> Result<OwnedSemaphorePermit, Status> {
        let building = &self.0.caller.building;
        let permit = match building.clone().try_acquire_owned() {
            Ok(permit) => Some(permit),
            Err(_) => {
                Box::pin(timeout(ADMISSION_TIMEOUT, building.clone().acquire_owned())).await.ok().and_then(Result::ok)
            }
        };
        let why = "has too many calls in progress (caller-calls-max, user-calls-max)";
        let permit = permit.ok_or_else(|| Status::resource_exhausted(self.refuse(why)))?;
        if self.is_congested() {
            let _late = Box::pin(timeout(ADMISSION_TIMEOUT, self.wait_while_congested())).await;
        }
        Ok(permit)
    }
}

/// Reads a whole body into memory, and adds this many `copies` of it to `charge`. An error of the body is left for the
/// call's handler to report.
async fn read_request(
    mut body: impl HttpBody<Data = Bytes, Error: Into<StdError>> + Unpin,
    copies: usize,
    charge: &mut Charge,
) -> Result<Body, Status> {
    let mut frames = Vec::new();
    while let Some(frame) = body.frame().await {
        let data = match frame {
            Ok(frame) => frame.into_data().unwrap_or_default(),
            Err(error) => {
                frames.push(Err(error.into()));
                break;
            }
        };
        charge.grow(FRAME_BYTES + copies * data.len())?;
        let data = if data.len() < SHARED_FRAME_BYTES_MIN { Bytes::copy_from_slice(&data) } else { data };
        if frames.is_empty() && body.is_end_stream() {
            return Ok(Body::new(Full::new(data)));
        }
        frames.push(Ok(Frame::data(data)));
    }
    Ok(if frames.is_empty() { Body::empty() } else { Body::new(StreamBody::new(stream::iter(frames))) })
}

/// The same stream of gRPC messages, which fails at a message that is too long for its caller's budget. A message
/// counts while it arrives. Afterwards, `buffer` counts the receive buffer that it has left behind.
fn charge_messages(body: Body, mut buffer: Charge) -> Body {
    let mut messages = MessageScanner::new(None);
    let mut arriving = None;
    Body::new(StreamBody::new(BodyStream::new(body).map(move |frame| {
        let frame = frame?;
        let arrived = frame.data_ref().map_or(Ok(0), |data| messages.advance(data))?;
        match &mut arriving {
            Some(Charge { bytes, .. }) if REQUEST_COPIES * arrived < *bytes => arriving = None,
            Some(charge) => charge.grow(REQUEST_COPIES * arrived - charge.bytes)?,
            None if arrived > 0 => arriving = Some(buffer.budget.charge(REQUEST_COPIES * arrived)?),
            None => {}
        }
        if let Some(more @ 1..) = arrived.checked_sub(STREAM_BUFFER_BYTES + buffer.bytes) {
            buffer.grow(more)?;
        }
        Ok::<_, Status>(frame)
    })))
}

fn is_grpc(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|content| content.as_bytes().starts_with(b"application/grpc"))
}

fn refused(request: &HeaderMap, refusal: Status) -> Response<Body> {
    if is_grpc(request) {
        return refusal.into_http();
    }
    let mut response = Response::new(Body::new(format!("{}\n", refusal.message())));
    *response.status_mut() = StatusCode::TOO_MANY_REQUESTS;
    response
}

impl Call {
    /// Takes the permit from a call whose client has stalled, and ends the call if that lasts too long.
    pub(super) fn check_delivery(&self, now: Instant) {
        let waits_since = {
            let mut delivery = self.delivery.lock();
            if delivery.frames == 0 {
                return;
            }
            *delivery.waits_since.get_or_insert(now)
        };
        let mut running = self.running.lock();
        let mut has_failed = now.duration_since(waits_since) >= self.budget.0.pool.limits.response_timeout;
        if let Some(Running { admission, .. }) = running.as_mut().filter(|_| waits_since < now)
            && admission.permit.take().is_some()
        {
            admission.built_ahead = self.budget.charge(BUILT_AHEAD_BYTES).ok();
            has_failed |= admission.built_ahead.is_none();
        }
        if has_failed {
            running.take().and_then(|running| running.waker).into_iter().for_each(Waker::wake);
        }
    }

    /// The same data, which counts until the connection has sent it.
    fn charge_frame(self: &Arc<Self>, data: Bytes) -> Result<Bytes, Status> {
        let charge = self.budget.charge(FRAME_BYTES + data.len())?;
        self.delivery.lock().frames += 1;
        if data.len() >= LARGE_BYTES {
            self.budget.begin_sending(data.len());
        }
        Ok(Bytes::from_owner(UnsentFrame { data, call: self.clone(), _charge: charge }))
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.budget.0.responding.lock().remove(self.key);
    }
}

impl AsRef<[u8]> for UnsentFrame {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Drop for UnsentFrame {
    fn drop(&mut self) {
        if self.data.len() >= LARGE_BYTES {
            self.call.budget.end_sending(self.data.len());
        }
        let mut delivery = self.call.delivery.lock();
        delivery.frames -= 1;
        delivery.waits_since = None;
    }
}

impl ChargedBody {
    /// Waits before a frame is built that may be large. A stream of small frames, such as the renewals of a lease, does
    /// not wait. Neither does the first frame of a finite call, which exists already.
    fn poll_backpressure(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let wait_max = match self.frame_bytes_max {
            None => (self.kind != CallKind::Finite).then_some(ADMISSION_TIMEOUT),
            Some(bytes) => (bytes >= LARGE_BYTES).then_some(self.call.budget.0.pool.limits.response_timeout),
        };
        if let Some(wait_max) = wait_max.filter(|_| self.backpressure.is_none() && self.call.budget.is_congested()) {
            let budget = self.call.budget.clone();
            self.backpressure =
                Some(async move { timeout(wait_max, budget.wait_while_congested()).await.unwrap_or_default() }.boxed());
        }
        if let Some(backpressure) = &mut self.backpressure {
            ready!(backpressure.poll_unpin(cx));
            self.backpressure = None;
        }
        Poll::Ready(())
    }

    /// Ends the call. HTTP without gRPC has no trailers, so its stream is reset.
    fn fail(&mut self, status: Status) -> Result<Frame<Bytes>, Status> {
        self.end();
        if !self.is_grpc {
            return Err(status);
        }
        let mut trailers = HeaderMap::new();
        status.add_header(&mut trailers)?;
        Ok(Frame::trailers(trailers))
    }

    fn end(&mut self) {
        self.has_ended = true;
        let _running = self.call.running.lock().take();
    }
}

impl HttpBody for ChargedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.has_ended {
            return Poll::Ready(None);
        }
        ready!(self.poll_backpressure(cx));
        let polled = self.call.running.lock().as_mut().map(|running| {
            let polled = Pin::new(&mut running.body).poll_frame(cx);
            running.admission.permit.take_if(|_| self.kind != CallKind::Finite);
            if polled.is_pending() {
                running.waker = Some(cx.waker().clone());
            }
            (polled, running.body.is_end_stream())
        });
        let Some((polled, is_last)) = polled else {
            let status = Status::unavailable("the client has left a response unread for too long");
            return Poll::Ready(Some(self.fail(status)));
        };
        let frame = match ready!(polled).map(|frame| frame.map(Frame::into_data)) {
            Some(Ok(Ok(data))) => match self.call.charge_frame(data) {
                Ok(data) => {
                    self.frame_bytes_max = self.frame_bytes_max.max(Some(data.len()));
                    Some(Ok(Frame::data(data)))
                }
                // etcd's clients resume a watch only after `Unavailable`.
                Err(refusal) if self.kind != CallKind::Finite => {
                    Some(self.fail(Status::unavailable(refusal.message())))
                }
                Err(refusal) => Some(self.fail(refusal)),
            },
            Some(Ok(Err(trailers))) => Some(Ok(trailers)),
            Some(Err(status)) => Some(Err(status)),
            None => None,
        };
        if is_last {
            self.end();
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.has_ended
    }

    fn size_hint(&self) -> SizeHint {
        self.call.running.lock().as_ref().map_or_default(|running| running.body.size_hint())
    }
}

impl Drop for ChargedBody {
    /// Unsent frames keep the [`Call`], but must not keep its permit.
    fn drop(&mut self) {
        self.end();
    }
}
