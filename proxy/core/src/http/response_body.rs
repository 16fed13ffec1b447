//! A response's body, which streams from the endpoint to the client and records the request at its end.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use codecs::{ByteStream, http2::Incoming};
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use tokio::time::{Instant, Sleep, sleep_until};

use super::{compression::BodyCompressor, failure::Failure, grpc_web::ResponseEncoder, record::RequestRecord};
use crate::{
    body::{BodyError, ChunkFilter, FilteredBody, IdleTimer},
    overload,
    upstream::{H2Upload, PooledConnection, UpstreamBody},
};

/// A response's body on its way to the client.
pub(crate) struct ResponseBody {
    inner: Inner,
    /// The request may continue after its response has ended: on this connection over HTTP/1.1, and as `upload` over
    /// HTTP/2.
    pooled: Option<PooledConnection>,
    upload: Option<Box<H2Upload>>,
    deadline: Option<Pin<Box<Sleep>>>,
    pub(super) idle_timer: Option<Box<IdleTimer>>,
    /// Runs while the request continues after its response.
    upload_timer: Option<Pin<Box<Sleep>>>,
    record: Option<Box<RequestRecord>>,
    /// Translates the body to gRPC-Web, if the client speaks that protocol.
    encoder: Option<Box<ResponseEncoder>>,
    /// Compresses the body. `None` if the body is not compressed, or has ended.
    compressor: Option<Box<BodyCompressor>>,
    /// The trailers, held back until the end of a body that is compressed or was read ahead.
    trailers: Option<Box<HeaderMap>>,
    /// See [`Self::count_backlog`].
    backlog: Option<net::Reservation>,
    /// Counts a request of the proxy itself in the memory budget, until this body is dropped. Such a request has no
    /// record.
    pub(super) own_request: Option<net::Reservation>,
}

/// A tunnel to an endpoint that carries another protocol than HTTP from now on.
pub(crate) struct Tunnel {
    pub(super) endpoint: Box<dyn ByteStream>,
    /// The idle timeout of its route.
    pub(super) idle_timeout: Option<Duration>,
    pub(super) pooled: Option<PooledConnection>,
    pub(super) record: Option<Box<RequestRecord>>,
}

enum Inner {
    Empty,
    Full(Bytes),
    H2(Incoming),
    /// The body is read from the HTTP/1.1 connection in `pooled`.
    H1,
    /// The endpoint has switched to another protocol.
    Tunnel(Box<dyn ByteStream>),
    /// See [`ResponseBody::filter`]. Until it ends, its source has the connection and the upload.
    Filtered(Box<FilteredBody<ResponseBody>>),
}

impl ResponseBody {
    /// A body from the proxy itself.
    pub(crate) fn full(bytes: Bytes) -> Self {
        Self::of(if bytes.is_empty() { Inner::Empty } else { Inner::Full(bytes) })
    }

    fn of(inner: Inner) -> Self {
        Self {
            inner,
            pooled: None,
            upload: None,
            deadline: None,
            idle_timer: None,
            upload_timer: None,
            record: None,
            encoder: None,
            compressor: None,
            trailers: None,
            backlog: None,
            own_request: None,
        }
    }

    /// An endpoint's body. After its end, the connection of `pooled` can serve other requests.
    pub(crate) fn upstream(body: UpstreamBody, pooled: PooledConnection) -> Self {
        let (inner, upload) = match body {
            UpstreamBody::H1 => (Inner::H1, None),
            UpstreamBody::H2(body, upload) => (Inner::H2(body), upload),
            UpstreamBody::Tunnel(endpoint) => (Inner::Tunnel(endpoint), None),
        };
        let mut body = Self { pooled: Some(pooled), upload, ..Self::of(inner) };
        body.release_at_end();
        body
    }

    /// The connections to relay between after the head was sent, if the response switches protocols.
    pub(crate) fn take_tunnel(&mut self) -> Option<Tunnel> {
        match std::mem::replace(&mut self.inner, Inner::Empty) {
            Inner::Tunnel(endpoint) => {
                let idle_timeout = self.idle_timer.take().map(|timer| timer.limit);
                Some(Tunnel { endpoint, idle_timeout, pooled: self.pooled.take(), record: self.record.take() })
            }
            other => {
                self.inner = other;
                None
            }
        }
    }

    /// Whether an endpoint or a script still sends the body.
    pub(crate) fn is_streaming(&self) -> bool {
        matches!(self.inner, Inner::H1 | Inner::H2(_) | Inner::Filtered(_))
    }

    /// Completes the request's record, once only the last part of the response remains to be written. A response to
    /// HEAD has no such part.
    pub(crate) fn finish(&mut self) {
        if matches!(self.inner, Inner::Tunnel(_)) {
            return;
        }
        self.inner = Inner::Empty;
        if let Some(mut record) = self.record.take() {
            record.complete();
        }
    }

    /// Counts the buffers that the endpoint fills while the client does not read, until the next frame is polled.
    pub(super) fn count_backlog(&mut self) {
        if let Some(record) = self.record.as_ref().filter(|_| self.backlog.is_none() && self.is_streaming()) {
            self.backlog = Some(overload::reserve_backlog(record.reserved.account(), &record.connection.shared.limits));
        }
    }

    /// Sends more of the request while the client reads no more of the response.
    pub(crate) fn poll_progress(&mut self, cx: &mut Context<'_>) -> Result<(), BodyError> {
        match (&mut self.inner, &mut self.pooled) {
            (Inner::Filtered(body), _) => body.source.poll_progress(cx),
            (Inner::H1, Some(pooled)) => pooled.h1().map_or(Ok(()), |connection| connection.poll_progress(cx)),
            (Inner::Empty, Some(_)) => {
                let _progress = self.poll_rest(cx);
                Ok(())
            }
            _ => H2Upload::progress(&mut self.upload, cx),
        }
    }

    /// Passes the client's half-close on to an endpoint that speaks HTTP/1.1.
    pub(super) fn pass_half_close(&mut self, cx: &mut Context<'_>) {
        if let Inner::Filtered(body) = &mut self.inner {
            body.source.pass_half_close(cx);
        } else if let Some(connection) = self.pooled.as_mut().and_then(PooledConnection::h1) {
            connection.pass_half_close(cx);
        }
    }

    /// Whether the endpoint may still read the request.
    pub(super) fn takes_request(&self) -> bool {
        match &self.inner {
            Inner::Filtered(body) => body.source.takes_request(),
            _ => self.pooled.is_some() || self.upload.is_some(),
        }
    }

    /// Whether the endpoint has announced that it closes its connection, so that it may never read the rest of the
    /// request.
    pub(super) fn endpoint_closes(&mut self) -> bool {
        if let Inner::Filtered(body) = &mut self.inner {
            return body.source.endpoint_closes();
        }
        self.pooled.as_mut().and_then(PooledConnection::h1).is_some_and(|connection| !connection.keeps_alive())
    }

    /// Sends the rest of the request after the response has ended, unless that stalls for `idle_timeout`.
    pub(super) fn poll_upload(&mut self, cx: &mut Context<'_>, idle_timeout: Duration) -> Poll<()> {
        if self.poll_rest(cx).is_ready() || self.upload_timer.as_ref().is_some_and(|timer| timer.is_elapsed()) {
            return Poll::Ready(());
        }
        // Whatever else has woken the task counts as progress.
        let deadline = Instant::now() + idle_timeout;
        let timer = self.upload_timer.get_or_insert_with(|| Box::pin(sleep_until(deadline)));
        timer.as_mut().reset(deadline);
        timer.as_mut().poll(cx)
    }

    fn poll_rest(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let Some(connection) = self.pooled.as_mut().and_then(PooledConnection::h1) {
            ready!(connection.poll_rest(cx));
        }
        match H2Upload::progress(&mut self.upload, cx) {
            Ok(()) if self.upload.is_some() => return Poll::Pending,
            Ok(()) => self.release(),
            // The stream was reset, which counts as a cancellation.
            Err(_) => self.pooled = None,
        }
        Poll::Ready(())
    }

    /// Aborts a response that a new policy denies.
    pub(super) fn deny(&mut self, denial: &Failure) {
        if let Some(record) = &mut self.record {
            record.denied(denial);
        }
    }

    /// Fails the body at `deadline`.
    pub(crate) fn set_deadline(&mut self, deadline: Instant) {
        if self.is_streaming() {
            self.deadline = Some(Box::pin(sleep_until(deadline)));
        }
    }

    /// Reads the whole body ahead, and counts it against the current account. It is sent as if nothing had been read.
    ///
    /// # Errors
    /// The body is broken, or longer than `bytes_max`. What was read is lost, so the body must not be sent.
    pub(super) async fn read_whole(&mut self, bytes_max: usize) -> Result<Bytes, BodyError> {
        let mut whole = net::CountedBytes::default();
        let mut trailers = None;
        while let Some(frame) = self.frame().await {
            match frame?.into_data() {
                Ok(data) if whole.as_ref().len() + data.len() > bytes_max => return Err(BodyError::TooLarge),
                Ok(data) => whole.extend(&data),
                Err(frame) => trailers = frame.into_trailers().ok().map(Box::new),
            }
        }
        let whole = Bytes::from(whole);
        self.replace(whole.clone());
        self.trailers = trailers;
        Ok(whole)
    }

    /// The trailers that [`Self::read_whole`] has found.
    pub(super) fn take_trailers(&mut self) -> HeaderMap {
        self.trailers.take().map_or_default(|trailers| *trailers)
    }

    /// Replaces the data. The trailers stay if the body was read completely. Otherwise the endpoint's response is
    /// cancelled.
    pub(super) fn replace(&mut self, data: Bytes) {
        let full = Self::full(data);
        if self.is_streaming() {
            *self = full;
        } else {
            self.inner = full.inner;
        }
    }

    /// Passes each chunk to `filter` while the body is sent. The timeouts also cover the time that the filter takes.
    pub(super) fn filter(&mut self, filter: Box<dyn ChunkFilter>) {
        let mut source = std::mem::replace(self, Self::of(Inner::Empty));
        self.deadline = source.deadline.take();
        self.idle_timer = source.idle_timer.take();
        self.inner = Inner::Filtered(Box::new(FilteredBody::new(source, filter)));
    }

    /// Translates the body to gRPC-Web while it is sent.
    pub(super) fn encode(&mut self, encoder: ResponseEncoder) {
        self.encoder = Some(Box::new(encoder));
    }

    /// Compresses the body while it is sent.
    pub(super) fn compress(&mut self, compressor: BodyCompressor) {
        self.compressor = Some(Box::new(compressor));
    }

    /// Keeps the request's record until the body has ended.
    pub(super) fn set_record(&mut self, mut record: Box<RequestRecord>) {
        if self.is_end_stream() {
            record.complete();
        }
        self.record = Some(record);
    }

    fn release_at_end(&mut self) {
        let ended = match &self.inner {
            Inner::H2(body) => body.is_end_stream(),
            Inner::Filtered(body) => body.is_end_stream(),
            Inner::H1 => {
                self.pooled.as_mut().and_then(PooledConnection::h1).is_none_or(|connection| connection.is_end())
            }
            Inner::Empty | Inner::Full(_) | Inner::Tunnel(_) => false,
        };
        if ended {
            self.end();
        }
    }

    fn end(&mut self) {
        if let Inner::Filtered(body) = &mut self.inner {
            self.pooled = body.source.pooled.take();
            self.upload = body.source.upload.take();
        }
        self.inner = Inner::Empty;
        self.deadline = None;
        let h1 = self.pooled.as_mut().and_then(PooledConnection::h1);
        if self.upload.is_none() && !h1.is_some_and(|connection| connection.is_uploading()) {
            self.release();
        }
    }

    fn release(&mut self) {
        if let Some(mut pooled) = self.pooled.take() {
            pooled.finish();
        }
    }

    fn poll_upstream(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        if let Some(trailers) = self.trailers.take_if(|_| !matches!(self.inner, Inner::Full(_))) {
            return Poll::Ready(Some(Ok(Frame::trailers(*trailers))));
        }
        match &mut self.inner {
            Inner::H2(body) => {
                H2Upload::progress(&mut self.upload, cx)?;
                Pin::new(body).poll_frame(cx).map_err(BodyError::from)
            }
            Inner::H1 => match self.pooled.as_mut().and_then(PooledConnection::h1) {
                Some(connection) => connection.poll_frame(cx),
                None => Poll::Ready(None),
            },
            Inner::Filtered(body) => Pin::new(body).poll_frame(cx),
            Inner::Full(bytes) => Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes))))),
            Inner::Empty | Inner::Tunnel(_) => Poll::Ready(None),
        }
    }

    /// Compresses a frame from the endpoint, and returns the frame for the client. `None` is the end of the body.
    fn compressed(&mut self, frame: Option<Frame<Bytes>>) -> Result<Option<Frame<Bytes>>, BodyError> {
        let Some(mut compressor) = self.compressor.take() else { return Ok(frame) };
        let data = match frame.map(Frame::into_data) {
            Some(Ok(data)) if matches!(self.inner, Inner::Empty) => compressor.finish(&data)?,
            Some(Ok(data)) => {
                let flushed = compressor.flush(&data)?;
                self.compressor = Some(compressor);
                flushed
            }
            end => {
                self.trailers = end.and_then(|frame| frame.err()?.into_trailers().ok()).map(Box::new);
                compressor.finish(&[])?
            }
        };
        Ok(Some(Frame::data(data)))
    }

    fn time_out(&mut self) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        (self.inner, self.pooled, self.deadline) = (Inner::Empty, None, None);
        if let Some(record) = &mut self.record {
            record.timed_out();
        }
        Poll::Ready(Some(Err(BodyError::Timeout)))
    }

    /// Each byte of a body from an endpoint passes here, whoever reads it. So this is where it is charged.
    fn record_frame(&mut self, frame: &mut Frame<Bytes>) {
        let Some(record) = &mut self.record else {
            if let Some(data) = frame.data_mut() {
                *data = overload::reserve_body(std::mem::take(data));
            }
            return;
        };
        if let Some(data) = frame.data_mut() {
            record.sent(data);
            // An HTTP/1.1 connection holds one chunk at a time, but `h2` queues them.
            if record.client_version == http::Version::HTTP_2 || data.len() > overload::COVERED_BYTES {
                overload::reserve_response_chunk(record.reserved.account(), data);
            }
        }
        if let Some(trailers) = frame.trailers_mut() {
            record.trailers(trailers);
            let bytes =
                trailers.iter().map(|(name, value)| overload::FIELD_BYTES + name.as_str().len() + value.len()).sum();
            if bytes > overload::COVERED_BYTES {
                overload::reserve_queued_head(trailers, bytes);
            }
        }
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = self.get_mut();
        if let Some(deadline) = &mut this.deadline
            && deadline.as_mut().poll(cx).is_ready()
        {
            return this.time_out();
        }
        this.backlog = None;
        let polled = this.poll_upstream(cx);
        if let Some(timer) = &mut this.idle_timer {
            let upload = this.record.as_ref().and_then(|record| record.body_stats.as_deref());
            if polled.is_ready() {
                timer.restart();
            } else if timer.poll_expired(cx, upload).is_ready() {
                return this.time_out();
            }
        }
        if let (Poll::Pending, Some(record)) = (&polled, &mut this.record) {
            record.awaits_body();
        }
        let frame = match ready!(polled) {
            Some(Err(error)) => {
                let connection = this.pooled.as_mut().and_then(PooledConnection::h1);
                let has_client_left = connection.is_some_and(|connection| connection.is_half_closed());
                (this.inner, this.pooled) = (Inner::Empty, None);
                if let Some(record) = this.record.as_mut().filter(|_| !has_client_left) {
                    record.terminated(&error);
                }
                return Poll::Ready(Some(Err(error)));
            }
            frame => frame.transpose()?,
        };
        if matches!(this.inner, Inner::Full(_)) {
            this.inner = Inner::Empty;
        }
        if frame.is_none() {
            this.end();
        }
        this.release_at_end();
        let mut frame = this.compressed(frame)?;
        if let Some(frame) = &mut frame {
            this.record_frame(frame);
        }
        if matches!(this.inner, Inner::Empty)
            && let Some(record) = &mut this.record
        {
            record.complete();
        }
        match &mut this.encoder {
            Some(encoder) => Poll::Ready(frame.map(|frame| Ok(encoder.encode(frame)))),
            None => Poll::Ready(frame.map(Ok)),
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self.inner, Inner::Empty) && self.trailers.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        match &self.inner {
            // HTTP/1.1 has trailers only after a body of unknown length.
            _ if self.trailers.is_some() => SizeHint::default(),
            Inner::Empty | Inner::Tunnel(_) => SizeHint::with_exact(0),
            _ if self.encoder.is_some() || self.compressor.is_some() => SizeHint::default(),
            Inner::Full(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Inner::H2(body) => body.size_hint(),
            Inner::Filtered(body) => body.size_hint(),
            Inner::H1 => self
                .pooled
                .as_ref()
                .and_then(PooledConnection::bytes_left)
                .map_or_else(SizeHint::default, SizeHint::with_exact),
        }
    }
}

#[cfg(test)]
mod tests {
    use net::{ConnectionTable, Resource, Usage};

    use super::*;
    use crate::fuzzing::TestListener;

    #[tokio::test]
    async fn trailers_follow_a_body_that_was_read_and_replaced() {
        let mut body = ResponseBody { trailers: Some(Box::default()), ..ResponseBody::full("old".into()) };
        assert_eq!(body.read_whole(3).await.unwrap(), "old");
        body.replace("new".into());
        assert_eq!(body.size_hint().exact(), None);
        assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), "new");
        assert!(body.frame().await.unwrap().unwrap().is_trailers());
        assert!(body.is_end_stream());
    }

    #[tokio::test]
    async fn trailers_follow_the_chunks_of_a_filter() {
        struct Brackets;
        impl ChunkFilter for Brackets {
            fn keeps_length(&self) -> bool {
                false
            }

            fn pass(self: Box<Self>, chunk: Bytes, is_last: bool) -> crate::body::Filtering {
                let next = (!is_last).then_some(self as Box<dyn ChunkFilter>);
                Box::pin(std::future::ready(Some(([&b"["[..], &chunk[..], b"]"].concat().into(), next))))
            }
        }
        let mut body = ResponseBody { trailers: Some(Box::default()), ..ResponseBody::full("a".into()) };
        body.filter(Box::new(Brackets));
        for expected in ["[a]", "[]"] {
            assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), expected);
        }
        assert!(body.frame().await.unwrap().unwrap().is_trailers());
        assert!(body.is_end_stream());
    }

    #[tokio::test]
    async fn the_window_of_the_endpoint_counts_while_the_client_is_blocked() {
        let table = ConnectionTable::with_budget("test", 1, Some(Usage { bytes: 1 << 20, requests: 8 }));
        let (slot, _evicted) = table.admit(std::net::IpAddr::from([10, 0, 0, 1])).unwrap();
        let connection = TestListener::gateway().connection();
        let window = connection.shared.limits.h2_window_bytes as usize;
        let mut body = ResponseBody::of(Inner::H1);
        body.record =
            Some(RequestRecord::begin(connection.into(), slot.account(), &message::RequestHead::default(), None));
        let used = || table.load(Resource::Memory).used;
        let before = used();
        body.count_backlog();
        assert!(used() > before + window);
        body.frame().await;
        assert!(used() <= before);
    }
}
