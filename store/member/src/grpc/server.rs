//! The entry point of gRPC calls.
//!
//! - Every call is counted, and is cancelled at the deadline that its client set.

use std::{
    convert::Infallible,
    future::ready,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use futures_util::future::Either;
use http::{Request, Response};
use http_body::{Body as _, Frame, SizeHint};
use http_body_util::BodyExt;
use tonic::{body::Body, service::Routes};
use tower::Service;
use types::access::is_administrative;

use crate::{
    audit::AuditLog,
    grpc::access_control::Authorized,
    services::kv::fast_path::{KV_PATHS, KvFastPath},
    telemetry::calls::{Call, CallMetrics, Counters},
    wire::{
        deadline::{Deadline, Timer},
        status::{self, deadline_exceeded},
    },
};

/// The gRPC services of one port. Clones share their counters: make one for each worker thread with
/// [`GrpcService::for_thread`].
#[derive(Clone, Debug)]
pub struct GrpcService {
    routes: Routes,
    /// The fast path of the `KV` service. It is tried before `routes`, since most calls are for `KV`.
    kv: Option<Authorized<KvFastPath>>,
    calls: Arc<CallMetrics>,
    counters: Arc<Counters>,
    audit_log: Option<AuditLog>,
}

impl GrpcService {
    pub(crate) fn new(routes: Routes, kv: Option<Authorized<KvFastPath>>, calls: Arc<CallMetrics>) -> Self {
        let counters = calls.add_thread();
        Self { routes: routes.prepare(), kv, calls, counters, audit_log: None }
    }

    /// Services of another port than the client port. Their calls appear in no metric.
    pub fn uncounted(routes: Routes) -> Self {
        Self::new(routes, None, Arc::new(CallMetrics::new(false, None)))
    }

    /// The same services, which record their administrative calls. Only a mesh has an audit log.
    #[must_use]
    pub fn with_audit_log(self, audit_log: Option<AuditLog>) -> Self {
        Self { audit_log, ..self }
    }

    /// Handles one call.
    pub fn handle<B>(&self, request: Request<B>) -> ResponseFuture
    where
        B: http_body::Body<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Into<tonic::codegen::StdError>,
    {
        let call = Some(self.calls.start(&self.counters, request.uri().path(), request.headers()));
        let deadline = Deadline::of(request.headers());
        let counters = Arc::clone(&self.counters);
        let count = move |frame: &Frame<Bytes>| counters.add_received(frame.data_ref().map_or(0, Bytes::len));
        let mut request = request.map(|body| body.inspect_frame(count));
        let deadline = match deadline {
            Ok(deadline) => deadline,
            Err(malformed) => {
                let rejected = ready(Ok(malformed.into_http()));
                return ResponseFuture { response: Either::Right(Box::pin(rejected)), call, timer: None };
            }
        };
        let mut audit = None;
        if let Some(log) = self.audit_log.as_ref().filter(|_| is_administrative(request.uri().path())) {
            // An audited call runs to its end, so its handler does not get the client's deadline.
            audit = Some((log.clone(), request.extensions().clone()));
            request.extensions_mut().insert(log.clone());
        } else if let Some(deadline) = deadline {
            request.extensions_mut().insert(deadline);
        }
        let response = match &self.kv {
            Some(kv) if request.uri().path().starts_with(KV_PATHS) => {
                Either::Right(kv.clone().call(request.map(Body::new)))
            }
            Some(_) | None => Either::Left(self.routes.clone().call(request)),
        };
        let response = match audit {
            Some((log, extensions)) => Either::Right(log.run(extensions, response)),
            None => response,
        };
        ResponseFuture { response, call, timer: deadline.map(Timer::new) }
    }

    /// The same services with counters of their own.
    #[must_use]
    pub fn for_thread(&self) -> Self {
        Self { counters: self.calls.add_thread(), ..self.clone() }
    }
}

impl<B> Service<Request<B>> for GrpcService
where
    B: http_body::Body<Data = Bytes> + Send + Unpin + 'static,
    B::Error: Into<tonic::codegen::StdError>,
{
    type Response = Response<ResponseBody>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(())) // as `Routes` is, always
    }

    fn call(&mut self, request: Request<B>) -> ResponseFuture {
        self.handle(request)
    }
}

type FutureOf<S> = <S as Service<Request<Body>>>::Future;

/// The response to a call, once it is ready.
pub struct ResponseFuture {
    response: Either<FutureOf<Routes>, FutureOf<Authorized<KvFastPath>>>,
    call: Option<Call>,
    timer: Option<Timer>,
}

impl Future for ResponseFuture {
    type Output = Result<Response<ResponseBody>, Infallible>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let response = match Pin::new(&mut self.response).poll(cx) {
            Poll::Ready(Ok(response)) => response,
            Poll::Pending => {
                ready!(poll_timer(&mut self.timer, cx));
                self.timer = None;
                deadline_exceeded().into_http()
            }
        };
        let mut call = self.call.take().expect("a future is not polled after it is ready");
        call.record_status(response.headers());
        let timer = self.timer.take();
        Poll::Ready(Ok(response.map(|body| ResponseBody { body, call, timer, has_begun: false })))
    }
}

/// Ready at the call's deadline, if it has one.
fn poll_timer(timer: &mut Option<Timer>, cx: &mut Context<'_>) -> Poll<()> {
    timer.as_mut().map_or(Poll::Pending, |timer| timer.poll(cx))
}

/// The body of a response, its bytes and its status counted.
#[derive(Debug)]
pub struct ResponseBody {
    body: Body,
    call: Call,
    timer: Option<Timer>,
    /// A frame was sent, so the next data frame belongs to a stream.
    has_begun: bool,
}

impl ResponseBody {
    /// The next frame, or `DEADLINE_EXCEEDED` at the call's deadline.
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, tonic::Status>>> {
        let frame = match Pin::new(&mut self.body).poll_frame(cx) {
            Poll::Pending => {
                ready!(poll_timer(&mut self.timer, cx));
                None
            }
            // A busy stream always has a frame, so the deadline must be checked here, too.
            Poll::Ready(Some(Ok(frame))) if frame.is_data() && self.has_begun => {
                (!self.timer.as_ref().is_some_and(Timer::has_passed)).then_some(frame)
            }
            Poll::Ready(frame) => {
                self.has_begun = true;
                return Poll::Ready(frame);
            }
        };
        Poll::Ready(Some(frame.map_or_else(|| self.end(), Ok)))
    }

    fn end(&mut self) -> Result<Frame<Bytes>, tonic::Status> {
        self.timer = None;
        self.body = Body::empty();
        status::trailers(&deadline_exceeded())
    }
}

impl http_body::Body for ResponseBody {
    type Data = Bytes;
    type Error = tonic::Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, tonic::Status>>> {
        let frame = ready!(self.poll_next(cx));
        if let Some(Ok(frame)) = &frame {
            if let Some(data) = frame.data_ref() {
                self.call.add_sent(data.len());
            } else if let Some(trailers) = frame.trailers_ref() {
                self.call.record_status(trailers);
            }
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
