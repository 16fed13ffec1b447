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
use http_body_util::{BodyExt, BodyStream, StreamBody};
use parking_lot::Mutex;
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, timeout},
};
use tonic::{Status, body::Body};

use super::{CallerBudget, Charge, LARGE_BYTES};
use crate::grpc_messages::MessageScanner;

/// The task and the stream of a call, without its headers.
const CALL_BYTES: usize = 8 << 10;
/// The same for a long-lived call. It is lower than the real cost, so that it leaves a service account its thousands of
/// proxies. Their services limit the number of such calls.
const LONG_LIVED_CALL_BYTES: usize = 2 << 10;
/// A request exists as it has arrived, in one buffer, and decoded.
const REQUEST_COPIES: usize = 3;
/// What `h2` spends on each frame that waits to be sent.
const FRAME_BYTES: usize = 512;
/// The part of a stream's receive buffer that is not charged. That buffer is as large as the stream's longest request.
/// The first request of a proxy that reconnects names all its resources, and thousands of proxies can be one caller.
const STREAM_BUFFER_BYTES: usize = 512 << 10;
/// A shorter frame of a request is copied, because it would keep a whole read buffer alive.
const SHARED_FRAME_BYTES_MIN: usize = 4 << 10;
/// How long a call may wait for room and for a permit.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the calls of a method last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallKind {
    /// It builds its response, and ends. It holds one of its caller's permits until then.
    Finite,
    /// It has one request, and then waits for events, as a lock or a watch does.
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
    /// `None` after its end.
    running: Mutex<Option<Running>>,
    delivery: Mutex<Delivery>,
}

/// What a call holds until its last frame is built.
#[derive(Debug)]
struct Running {
    body: Body,
    /// The task that waits for the next frame.
    waker: Option<Waker>,
    _admission: Admission,
}

#[derive(Debug)]
struct Admission {
    _call: Charge,
    _request: Option<Charge>,
    _permit: Option<OwnedSemaphorePermit>,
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
    /// Whether the next frame is yet to be built, so that waiting for room saves its memory.
    builds_next_frame: bool,
    room: Option<BoxFuture<'static, ()>>,
    has_ended: bool,
}

impl CallerBudget {
    /// Serves one call by `handle`, within this budget. A refusal is `RESOURCE_EXHAUSTED` for gRPC, and status 429 for
    /// other requests.
    pub async fn serve<F: Future<Output = Response<Body>>>(
        self,
        request: Request<Body>,
        kind: CallKind,
        handle: impl FnOnce(Request<Body>) -> F,
    ) -> Response<Body> {
        let (head, mut body) = request.into_parts();
        let admission = match self.admit(&head.headers, &mut body, kind).await {
            Ok(admission) => admission,
            Err(refusal) => return refused(&head.headers, refusal),
        };
        let response = handle(Request::from_parts(head, body)).await;
        if response.body().is_end_stream() {
            return response;
        }
        let is_grpc = is_grpc(response.headers());
        response.map(|body| {
            let running = Mutex::new(Some(Running { body, waker: None, _admission: admission }));
            let call = Arc::new_cyclic(|call| {
                let key = self.0.responding.lock().insert(call.clone());
                Call { budget: self, key, running, delivery: Mutex::default() }
            });
            let builds_next_frame = kind != CallKind::Finite;
            Body::new(ChargedBody { call, is_grpc, builds_next_frame, room: None, has_ended: false })
        })
    }

    async fn admit(&self, headers: &HeaderMap, body: &mut Body, kind: CallKind) -> Result<Admission, Status> {
        let mut call = self.charge(if kind == CallKind::Finite { CALL_BYTES } else { LONG_LIVED_CALL_BYTES })?;
        call.grow(headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum())?;
        if kind == CallKind::ClientStream && is_grpc(headers) {
            *body = charge_messages(std::mem::take(body), self.charge(0)?);
        }
        let is_whole = kind != CallKind::ClientStream && !body.is_end_stream();
        let request = if is_whole { Some(self.read_request(body).await?) } else { None };
        let permit = if kind == CallKind::Finite { Some(self.permit(request.as_ref()).await?) } else { None };
        Ok(Admission { _call: call, _request: request, _permit: permit })
    }

    /// Replaces `body` by a copy in memory. An error of the body is left for the call's handler to report.
    async fn read_request(&self, body: &mut Body) -> Result<Charge, Status> {
        let mut charge = self.charge(0)?;
        let mut frames = Vec::new();
        while let Some(frame) = body.frame().await {
            let data = match frame {
                Ok(frame) => frame.into_data().unwrap_or_default(),
                Err(error) => {
                    frames.push(Err(error));
                    break;
                }
            };
            let more = FRAME_BYTES + REQUEST_COPIES * data.len();
            // A request waits only once, so that those which have begun can finish.
            if charge.bytes < LARGE_BYTES && charge.bytes + more >= LARGE_BYTES {
                let _late = Box::pin(timeout(ADMISSION_TIMEOUT, self.wait_for_room())).await;
            }
            charge.grow(more)?;
            let data = if data.len() < SHARED_FRAME_BYTES_MIN { Bytes::copy_from_slice(&data) } else { data };
            frames.push(Ok(Frame::data(data)));
        }
        *body = Body::new(StreamBody::new(stream::iter(frames)));
        Ok(charge)
    }

    async fn permit(&self, request: Option<&Charge>) -> Result<OwnedSemaphorePermit, Status> {
        let building = &self.0.caller.building;
        // A large request has waited for room already, and is a part of the congestion now.
        let must_wait = self.is_congested() && request.is_none_or(|request| request.bytes < LARGE_BYTES);
        if !must_wait && let Ok(permit) = building.clone().try_acquire_owned() {
            return Ok(permit);
        }
        let acquire = async {
            let permit = building.clone().acquire_owned().await.ok()?;
            if request.is_none_or(|request| request.bytes < LARGE_BYTES) {
                self.wait_for_room().await;
            }
            Some(permit)
        };
        let permit = Box::pin(timeout(ADMISSION_TIMEOUT, acquire)).await.ok().flatten();
        permit.ok_or_else(|| {
            Status::resource_exhausted(self.refuse("has too many calls in progress (caller-calls-max, user-calls-max)"))
        })
    }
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
    /// Ends the call if its client has read nothing for too long.
    pub(super) fn check_delivery(&self, now: Instant) {
        let waits_since = {
            let mut delivery = self.delivery.lock();
            if delivery.frames == 0 {
                return;
            }
            *delivery.waits_since.get_or_insert(now)
        };
        if now.duration_since(waits_since) >= self.budget.0.pool.limits.response_timeout {
            let running = self.running.lock().take();
            running.and_then(|running| running.waker).into_iter().for_each(Waker::wake);
        }
    }

    /// The same data, which counts until the connection has sent it.
    fn charge_frame(self: &Arc<Self>, data: Bytes) -> Result<Bytes, Status> {
        let charge = self.budget.charge(FRAME_BYTES + data.len())?;
        self.delivery.lock().frames += 1;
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
        let mut delivery = self.call.delivery.lock();
        delivery.frames -= 1;
        delivery.waits_since = None;
    }
}

impl ChargedBody {
    fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.room.is_none() && self.builds_next_frame && self.call.budget.is_congested() {
            let budget = self.call.budget.clone();
            self.room = Some(async move { budget.wait_for_room().await }.boxed());
        }
        if let Some(room) = &mut self.room {
            ready!(room.poll_unpin(cx));
            self.room = None;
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
        ready!(self.poll_room(cx));
        let polled = self.call.running.lock().as_mut().map(|running| {
            let polled = Pin::new(&mut running.body).poll_frame(cx);
            if polled.is_pending() {
                running.waker = Some(cx.waker().clone());
            }
            (polled, running.body.is_end_stream())
        });
        let Some((polled, is_last)) = polled else {
            let timeout = self.call.budget.0.pool.limits.response_timeout;
            let status = Status::unavailable(format!("the client has not read its responses for {timeout:?}"));
            return Poll::Ready(Some(self.fail(status)));
        };
        let frame = match ready!(polled).map(|frame| frame.map(Frame::into_data)) {
            Some(Ok(Ok(data))) => match self.call.charge_frame(data) {
                Ok(data) => Some(Ok(Frame::data(data))),
                // etcd's clients resume a watch only after `Unavailable`.
                Err(refusal) if self.builds_next_frame => Some(self.fail(Status::unavailable(refusal.message()))),
                Err(refusal) => Some(self.fail(refusal)),
            },
            Some(Ok(Err(trailers))) => Some(Ok(trailers)),
            Some(Err(status)) => Some(Err(status)),
            None => None,
        };
        self.builds_next_frame = true;
        if is_last {
            self.end();
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.has_ended
    }

    fn size_hint(&self) -> SizeHint {
        self.call.running.lock().as_ref().map(|running| running.body.size_hint()).unwrap_or_default()
    }
}

impl Drop for ChargedBody {
    /// Unsent frames keep the [`Call`], but must not keep its permit.
    fn drop(&mut self) {
        self.end();
    }
}
