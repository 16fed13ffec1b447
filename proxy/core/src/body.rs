//! Request bodies, which stream through the proxy.
//!
//! Owns: the body's counters, its mirroring, and the parts of it that are buffered.
//! In:   frames from a client's connection.
//! Out:  a [`RequestBody`] for each attempt, which `upstream` sends.

mod base64_decoder;
mod buffer;
mod client_stream;
mod filtered;
mod grpc_messages;
mod idle_timer;
mod replay;
mod tee;
mod temporary_file;
#[cfg(test)]
pub(crate) mod tests;

use std::{
    future::poll_fn,
    io,
    net::IpAddr,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use codecs::{http1::Malformed, http2::Incoming};
use filters::Sanitizer;
use futures_util::future::OptionFuture;
use http_body::{Body, Frame, SizeHint};
use telemetry::UploadProgress;
use tokio::{
    sync::broadcast,
    time::{Instant, Sleep, sleep_until},
};

use self::{
    base64_decoder::Base64Decoder,
    buffer::BodyBuffer,
    client_stream::ClientStream,
    tee::{MirroredBody, Tee},
    temporary_file::Shed,
};
use crate::overload;

pub(crate) use self::{
    client_stream::SharedSocket,
    filtered::{ChunkFilter, FilteredBody, Filtering},
    grpc_messages::GrpcMessages,
    idle_timer::IdleTimer,
    replay::{Replay, RetryBuffer, RetryBufferBudget},
    tee::{AdmittedMirror, MirrorBudget},
    temporary_file::DiskBudget,
};

/// Why a body was aborted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BodyError {
    #[error(transparent)]
    Peer(#[from] h2::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Malformed(#[from] Malformed),
    #[error("timed out waiting for the request body")]
    Stalled,
    #[error("the request body exceeds its limit")]
    TooLarge,
    #[error("the route's timeout has expired")]
    Timeout,
    #[error("a later attempt sends the body now")]
    Superseded,
    #[error("the body of a gRPC-Web call is not Base64")]
    Base64,
    #[error("the mirror is too slow, or the original request was aborted")]
    MirrorAborted,
    #[error("the request body could not be written to a temporary file")]
    NotStored,
    #[error("a script has failed or responded while it read the body")]
    Filtered,
}

impl BodyError {
    /// The code with which an HTTP/2 stream that carried the body is reset. That of the previous hop is propagated.
    pub(crate) fn reset_reason(&self) -> h2::Reason {
        let forwarded = match self {
            Self::Peer(error) if error.is_reset() => error.reason(),
            _ => None,
        };
        forwarded.filter(|reason| *reason != h2::Reason::NO_ERROR).unwrap_or(h2::Reason::INTERNAL_ERROR)
    }
}

/// What is wrong with a request's body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum ClientBodyError {
    Malformed = 1,
    Stalled,
    TooLarge,
}

/// Measures a request body while it is sent.
#[derive(Debug, Default)]
pub(crate) struct BodyStats {
    bytes: AtomicU64,
    /// Messages of gRPC.
    messages: AtomicU64,
    client_error: AtomicU8,
    /// Whether the response has begun. From then on, the body has no idle timeout.
    responded: AtomicBool,
    /// Whether the last poll of the body was pending, or failed.
    awaits_client: AtomicBool,
    last_frame: parking_lot::Mutex<Option<Instant>>,
}

impl UploadProgress for BodyStats {
    fn messages(&self) -> u64 {
        self.messages.load(Relaxed)
    }

    fn awaits_client(&self) -> bool {
        self.awaits_client.load(Relaxed)
    }
}

impl BodyStats {
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// What is wrong with the body, if the client caused the failure.
    pub(crate) fn client_error(&self) -> Option<ClientBodyError> {
        [ClientBodyError::Malformed, ClientBodyError::Stalled, ClientBodyError::TooLarge]
            .into_iter()
            .find(|client_error| *client_error as u8 == self.client_error.load(Relaxed))
    }

    pub(crate) fn responded(&self) {
        self.responded.store(true, Relaxed);
    }

    fn set_client_error(&self, client_error: ClientBodyError) {
        self.client_error.store(client_error as u8, Relaxed);
    }

    /// Notes that a frame has arrived or has left a buffer. Both are progress for the route's idle timeout.
    fn postpone_idle_timeout(&self) {
        *self.last_frame.lock() = Some(Instant::now());
    }

    fn record(&self, polled: Option<&Result<Frame<Bytes>, BodyError>>) {
        match polled {
            Some(Ok(frame)) => {
                let bytes = frame.data_ref().map_or(0, |data| data.len() as u64);
                self.bytes.fetch_add(bytes, Relaxed);
                self.postpone_idle_timeout();
            }
            Some(Err(BodyError::Malformed(_))) => self.set_client_error(ClientBodyError::Malformed),
            Some(Err(BodyError::Stalled)) => self.set_client_error(ClientBodyError::Stalled),
            Some(Err(_)) | None => {}
        }
    }
}

/// The body of a client's request, as its connection delivers it.
pub(crate) enum ClientBody {
    Empty,
    H1(ClientStream),
    H2(Incoming),
    /// See [`StreamingBody::filter`].
    Filtered(Box<FilteredBody<StreamingBody>>),
    #[cfg(test)]
    Frames(std::collections::VecDeque<Bytes>),
}

impl Body for ClientBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        match self.get_mut() {
            Self::Empty => Poll::Ready(None),
            Self::H1(body) => Pin::new(body).poll_frame(cx),
            Self::H2(body) => Pin::new(body).poll_frame(cx).map_err(BodyError::from),
            Self::Filtered(body) => Pin::new(body).poll_frame(cx),
            #[cfg(test)]
            Self::Frames(frames) => Poll::Ready(frames.pop_front().map(|data| Ok(Frame::data(data)))),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Empty => true,
            Self::H1(body) => body.is_end_stream(),
            Self::H2(body) => body.is_end_stream(),
            Self::Filtered(body) => body.is_end_stream(),
            #[cfg(test)]
            Self::Frames(frames) => frames.is_empty(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Empty => SizeHint::with_exact(0),
            Self::H1(body) => body.size_hint(),
            Self::H2(body) => body.size_hint(),
            Self::Filtered(body) => body.size_hint(),
            #[cfg(test)]
            Self::Frames(_) => SizeHint::default(),
        }
    }
}

/// The state of request buffering for one body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Buffering {
    /// The body streams.
    Off,
    /// The body has to be read before it is sent.
    Due,
    /// The whole body was read, checked against its limit, and decoded.
    Done,
}

/// A request's body, which fails after an idle timeout.
pub(crate) struct StreamingBody {
    body: ClientBody,
    /// Removes reserved headers from the body's trailers.
    pub(crate) sanitizer: Arc<Sanitizer>,
    upload: overload::Upload,
    account: net::Account,
    /// The part of the body that was read before it is sent. `ended` says whether the client has sent all of it.
    read_ahead: BodyBuffer,
    ended: bool,
    pub(crate) buffering: Buffering,
    body_stats: Arc<BodyStats>,
    bytes_max: u64,
    /// `None`: no timeout.
    idle_timeout: Option<Duration>,
    idle_timer: Option<Pin<Box<Sleep>>>,
    /// Counts the messages of a gRPC request.
    messages: Option<GrpcMessages>,
    /// Decodes the body of a `grpc-web-text` request.
    base64: Option<Box<Base64Decoder>>,
    /// Copies the frames to the mirrored requests. A mirror that falls behind is removed.
    mirrors: Vec<Tee>,
}

impl StreamingBody {
    /// `idle_timeout` does not apply to gRPC, whose streams may be idle for any time. See [`Self::limit_idle_time`].
    pub(crate) fn new(
        body: ClientBody,
        body_stats: Arc<BodyStats>,
        sanitizer: Arc<Sanitizer>,
        account: net::Account,
        idle_timeout: Duration,
        grpc: bool,
    ) -> Self {
        let idle_timeout = (!grpc).then_some(idle_timeout);
        let messages = grpc.then(GrpcMessages::default);
        Self {
            body,
            sanitizer,
            read_ahead: BodyBuffer::new(account.clone()),
            upload: overload::Upload::begin(&account, grpc),
            account,
            ended: false,
            buffering: Buffering::Off,
            body_stats,
            bytes_max: u64::MAX,
            idle_timeout,
            idle_timer: None,
            messages,
            base64: None,
            mirrors: Vec::new(),
        }
    }

    /// Fails the body, in place of the frame that exceeds `bytes_max`.
    pub(crate) fn limit(&mut self, bytes_max: u64) {
        self.bytes_max = bytes_max;
    }

    /// Lowers the idle timeout to `limit`. A request that claims to be gRPC gets it too, and its silence becomes a
    /// stall.
    pub(crate) fn limit_idle_time(&mut self, limit: Duration) {
        if self.idle_timeout.is_none() && !self.ended {
            self.upload = overload::Upload::begin(&self.account, false);
        }
        self.idle_timeout = Some(self.idle_timeout.unwrap_or(limit).min(limit));
    }

    /// Whether the body has exceeded its limit. This stays true, so that a retry cannot send a truncated body as
    /// complete.
    fn is_too_large(&self) -> bool {
        self.received() > self.bytes_max
    }

    /// Decodes the body from Base64 while it is sent.
    pub(crate) fn decode_base64(&mut self) {
        self.base64 = Some(Box::default());
    }

    /// Copies the body to a mirror while it is sent. The mirror of a buffered body reads at its own pace.
    pub(crate) fn mirror_to(&mut self, tee: Tee) {
        if self.buffering == Buffering::Done || self.is_end_stream() {
            tee.pass_whole(&mut self.read_ahead);
        } else {
            self.mirrors.push(tee);
        }
    }

    /// Copies a frame to the mirrors. `None` is the end of the body.
    fn mirror_frame(&mut self, frame: Option<&Frame<Bytes>>) {
        self.mirrors.retain(|tee| frame.is_none_or(|frame| tee.pass(frame)));
        if !self.mirrors.is_empty() && (frame.is_none_or(Frame::is_trailers) || self.is_end_stream()) {
            self.mirrors.drain(..).for_each(Tee::finish);
        }
    }

    /// Reads ahead until more than `bytes_max` bytes are there, or the body ends. It is sent as if nothing had been
    /// read. `stop_at_max`: do not check whether more follows. Returns those bytes, and whether they are the whole
    /// body.
    pub(crate) async fn peek(&mut self, bytes_max: usize, stop_at_max: bool) -> Result<(Bytes, bool), BodyError> {
        let wanted = if stop_at_max { bytes_max } else { bytes_max.saturating_add(1) };
        while !self.ended && self.read_ahead.memory_bytes() < wanted {
            match poll_fn(|cx| self.poll_client(cx)).await.transpose()? {
                Some(frame) => {
                    self.ended = frame.is_trailers() || self.body.is_end_stream();
                    self.read_ahead.append(&frame);
                }
                None => self.ended = true,
            }
        }
        let mut start = self.read_ahead.chunks().concat();
        let is_whole = self.ended && start.len() <= bytes_max;
        start.truncate(bytes_max);
        Ok((self.read_ahead.counted(start), is_whole))
    }

    /// Replaces the data of a body that is empty, or that [`Self::peek`] has read completely. The trailers stay.
    pub(crate) fn replace(&mut self, data: Bytes) {
        self.read_ahead.take_chunks();
        self.read_ahead.append(&Frame::data(data));
        self.upload.received(&self.account, None, true);
        self.ended = true;
    }

    /// Passes each chunk to `filter` before any later reader gets it. No part of the body must have been sent.
    pub(crate) fn filter(&mut self, filter: Box<dyn ChunkFilter>) {
        // The source has no counters, limits or timeouts of its own, because all its bytes pass this body again.
        let body = std::mem::replace(&mut self.body, ClientBody::Empty);
        let mut source =
            Self::new(body, Arc::default(), self.sanitizer.clone(), net::Account::default(), Duration::ZERO, true);
        source.read_ahead = std::mem::replace(&mut self.read_ahead, BodyBuffer::new(self.account.clone()));
        source.ended = std::mem::take(&mut self.ended);
        self.body_stats.bytes.store(0, Relaxed);
        self.messages = self.messages.take().map(|_| GrpcMessages::default());
        self.body = ClientBody::Filtered(Box::new(FilteredBody::new(source, filter)));
    }

    /// Reads the whole body ahead, and returns its length in bytes. A long body takes a part of the disk budget of
    /// `client`.
    ///
    /// # Errors
    /// The body is broken, too long, or could not be stored. What was read is lost, so the body must not be sent.
    pub(crate) async fn buffer(&mut self, disk: &Arc<DiskBudget>, client: IpAddr) -> Result<u64, BodyError> {
        let mut whole = BodyBuffer::new(self.account.clone());
        let mut file = None;
        let mut shed = None;
        loop {
            tokio::select! {
                biased;
                frame = poll_fn(|cx| Pin::new(&mut *self).poll_frame(cx)) => match frame {
                    Some(frame) => whole.append(&frame?),
                    None => break,
                },
                Some(uploads) = OptionFuture::from(shed.as_mut().map(broadcast::Receiver::recv)) => match uploads {
                    Ok(Shed::Stalled) if self.upload.is_stalled() => return Err(BodyError::NotStored),
                    Ok(Shed::OfClient(host)) if host == types::host_prefix(client) => return Err(BodyError::NotStored),
                    _ => {}
                },
            }
            if whole.memory_bytes() > disk.threshold_bytes {
                file = Some(disk.append(file, client, whole.take_chunks()).await?);
                shed.get_or_insert_with(|| disk.shed.subscribe());
            }
        }
        if let Some(file) = file {
            whole.begin_with(file.into_reader());
        }
        self.read_ahead = whole;
        self.ended = true;
        self.base64 = None;
        self.buffering = Buffering::Done;
        Ok(self.read_ahead.size_hint().lower())
    }

    /// The number of bytes that the client has sent so far.
    pub(crate) fn received(&self) -> u64 {
        self.body_stats.bytes()
    }

    /// What is wrong with the body, if the client caused the failure.
    pub(crate) fn client_error(&self) -> Option<ClientBodyError> {
        self.body_stats.client_error()
    }

    /// Waits for the idle timeout.
    fn poll_stalled(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(limit) = self.idle_timeout else { return Poll::Pending };
        let idle_timer = self.idle_timer.get_or_insert_with(|| Box::pin(sleep_until(Instant::now() + limit)));
        ready!(idle_timer.as_mut().poll(cx));
        if self.body_stats.responded.load(Relaxed) { Poll::Pending } else { Poll::Ready(()) }
    }

    /// The next frame that the client sends.
    fn poll_client(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let mut polled = match Pin::new(&mut self.body).poll_frame(cx) {
            Poll::Ready(polled) => polled,
            Poll::Pending => {
                ready!(self.poll_stalled(cx));
                Some(Err(BodyError::Stalled))
            }
        };
        self.idle_timer = None;
        if let Some(trailers) = polled.as_mut().and_then(|frame| frame.as_mut().ok()?.trailers_mut()) {
            self.sanitizer.sanitize_trailers(trailers);
        }
        let frame = polled.as_mut().and_then(|frame| frame.as_mut().ok());
        self.upload.received(&self.account, frame, self.body.is_end_stream());
        self.body_stats.record(polled.as_ref());
        if let (Some(messages), Some(Ok(frame))) = (&mut self.messages, &polled)
            && let Some(data) = frame.data_ref()
        {
            messages.read(data);
            self.body_stats.messages.store(messages.count(), Relaxed);
        }
        Poll::Ready(polled)
    }
}

impl Body for StreamingBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = self.get_mut();
        this.body_stats.awaits_client.store(true, Relaxed);
        let polled = if this.ended || !this.read_ahead.is_end_stream() {
            ready!(Pin::new(&mut this.read_ahead).poll_frame(cx)).inspect(|_| this.body_stats.postpone_idle_timeout())
        } else {
            ready!(this.poll_client(cx))
        };
        let mut frame = polled.transpose().inspect_err(|_| this.mirrors.clear())?;
        if this.is_too_large() {
            this.mirrors.clear();
            this.body_stats.set_client_error(ClientBodyError::TooLarge);
            return Poll::Ready(Some(Err(BodyError::TooLarge)));
        }
        if let Some(decoder) = &mut this.base64 {
            frame =
                decoder.decode(frame).inspect_err(|_| this.body_stats.set_client_error(ClientBodyError::Malformed))?;
        }
        this.body_stats.awaits_client.store(false, Relaxed);
        this.mirror_frame(frame.as_ref());
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.read_ahead.is_end_stream()
            && !self.is_too_large()
            && (self.ended || self.body.is_end_stream())
            && self.base64.as_deref().is_none_or(Base64Decoder::is_drained)
    }

    fn size_hint(&self) -> SizeHint {
        if self.base64.is_some() {
            return SizeHint::default();
        }
        let rest = if !self.ended {
            self.body.size_hint()
        } else if self.read_ahead.has_trailers() && self.buffering != Buffering::Done {
            // HTTP/1.1 has trailers only after a body of unknown length.
            SizeHint::default()
        } else {
            SizeHint::with_exact(0)
        };
        self.read_ahead.size_hint() + rest
    }
}

/// A request's body on its way to the endpoint.
pub(crate) enum RequestBody {
    Empty,
    /// A complete body that the proxy itself has generated.
    Full(Bytes),
    Streaming(Box<StreamingBody>),
    /// A client's body that is buffered, up to a limit, so that a retry can send it again.
    Replay(Replay),
    /// The copy of a client's body that a mirrored request sends.
    Mirrored(MirroredBody),
}

impl RequestBody {
    /// Whether the whole body has to be read before the request goes to an endpoint or a mirror.
    pub(crate) fn awaits_buffering(&self) -> bool {
        matches!(self, Self::Streaming(body) if body.buffering == Buffering::Due)
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        match self.get_mut() {
            Self::Empty => Poll::Ready(None),
            Self::Full(bytes) if bytes.is_empty() => Poll::Ready(None),
            Self::Full(bytes) => Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes))))),
            Self::Streaming(body) => Pin::new(body).poll_frame(cx),
            Self::Replay(body) => Pin::new(body).poll_frame(cx),
            Self::Mirrored(body) => Pin::new(body).poll_frame(cx),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Empty => true,
            Self::Full(bytes) => bytes.is_empty(),
            Self::Streaming(body) => body.is_end_stream(),
            Self::Replay(body) => body.is_end_stream(),
            Self::Mirrored(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Empty => SizeHint::with_exact(0),
            Self::Full(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Self::Streaming(body) => body.size_hint(),
            Self::Replay(body) => body.size_hint(),
            Self::Mirrored(body) => body.size_hint(),
        }
    }
}
