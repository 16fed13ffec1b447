//! Tells a caller that its long message is arriving, so that its deadlines measure progress.
//!
//! A sender cannot see that itself, because its kernel buffers megabytes. tonic shows a handler only whole messages, so
//! this works on the HTTP bodies.
//!
//! - A report is an empty gRPC message in the response stream. Only a caller that asks for them gets any.
//! - Reports also keep HTTP/2 from sending a keep-alive ping, which would wait behind the data and time out.

use std::{
    convert::Infallible,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use http::{Request, Response};
use http_body::Frame;
use http_body_util::BodyExt;
use tokio::{sync::mpsc, time::Instant};
use tonic::{Status, body::Body, codegen::Service, server::NamedService};

use crate::peer::PROGRESS_KEY;

/// A gRPC message without compression and without content.
const EMPTY_MESSAGE: &[u8] = &[0; 5];
/// Shorter frames are not reported. They end a message, which gets its own response.
const FRAME_BYTES_MIN: usize = 4 << 10;

/// A gRPC service whose streams report the progress of their requests.
#[derive(Clone, Debug)]
pub struct ProgressReports<S> {
    service: S,
    /// The shortest time between two reports.
    interval: Duration,
}

impl<S> ProgressReports<S> {
    pub(super) fn new(service: S, interval: Duration) -> Self {
        Self { service, interval }
    }
}

impl<S: NamedService> NamedService for ProgressReports<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<Request<Body>> for ProgressReports<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        if !request.headers().contains_key(PROGRESS_KEY) {
            return self.service.call(request).boxed();
        }
        let (report, reports) = mpsc::channel(1);
        let interval = self.interval;
        let mut last = Instant::now();
        let observe = move |frame: &Frame<Bytes>| {
            if frame.data_ref().is_some_and(|data| data.len() >= FRAME_BYTES_MIN) && last.elapsed() >= interval {
                last = Instant::now();
                // A report that is still queued says the same.
                report.try_send(()).ok();
            }
        };
        let response = self.service.call(request.map(|body| Body::new(body.inspect_frame(observe))));
        async move { Ok(response.await?.map(|body| Body::new(ReportingBody { body, reports }))) }.boxed()
    }
}

/// A response body with reports between its messages. Each frame of tonic has whole messages.
struct ReportingBody {
    body: Body,
    reports: mpsc::Receiver<()>,
}

impl http_body::Body for ReportingBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        match Pin::new(&mut self.body).poll_frame(cx) {
            Poll::Pending if self.reports.poll_recv(cx) == Poll::Ready(Some(())) => {
                Poll::Ready(Some(Ok(Frame::data(Bytes::from_static(EMPTY_MESSAGE)))))
            }
            polled => polled,
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}
