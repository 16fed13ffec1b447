//! The body of a request over HTTP/1.1, which the task that forwards it reads from the client's connection.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
};

use bytes::{Buf, Bytes, BytesMut};
use codecs::{
    BufferedSocket,
    http1::{BodyLength, Decoded, Decoder},
};
use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;
use tokio::io::AsyncWrite;

use super::{BodyError, ClientBody};
use crate::poll_on_wake::WakeGate;

const INTERIM_BYTES_MAX: usize = 16 << 10;

/// The part of a connection that its task shares with the body of the current request.
pub(crate) struct SharedSocket(pub(crate) Mutex<SharedSocketState>);

pub(crate) struct SharedSocketState {
    /// The client's socket. `None` after the connection has closed.
    pub(crate) socket: Option<BufferedSocket>,
    /// Skips reads until the socket has woken the task. Without this gate, the task's check for a disconnect would cost
    /// a read on each poll.
    reads: WakeGate,
    /// The rest of the current request's body.
    decoder: Decoder,
    /// The number of the current request, by which the body of an earlier one knows that it has ended.
    request: u64,
    /// The unwritten bytes of interim responses, and what counts them.
    interim: Option<Box<(BytesMut, net::Transfer)>>,
    /// Wakes the connection's task when the request was read completely.
    connection_waker: Option<Waker>,
}

impl SharedSocketState {
    pub(crate) fn socket(&mut self) -> io::Result<&mut BufferedSocket> {
        self.socket.as_mut().ok_or_else(|| io::ErrorKind::NotConnected.into())
    }

    /// [`BufferedSocket::poll_fill`]. While the socket is shared, nothing else may read it.
    pub(crate) fn poll_fill(&mut self, cx: &Context<'_>) -> Poll<io::Result<usize>> {
        let socket = self.socket.as_mut().ok_or(io::ErrorKind::NotConnected)?;
        self.reads.poll(cx, |cx| socket.poll_fill(cx))
    }

    /// Consumes the next part of the request's body, as far as it has been read.
    fn decode(&mut self) -> Result<Decoded, BodyError> {
        Ok(self.decoder.decode(&mut self.socket.as_mut().ok_or(BodyError::Superseded)?.input)?)
    }

    /// Adds an interim response, unless the client has not read the earlier ones.
    pub(crate) fn add_interim(&mut self, response: &[u8]) {
        let begin = || Box::new((BytesMut::new(), net::Account::current().begin_transfer(net::Awaits::Reader, 0)));
        let (unwritten, transfer) = &mut **self.interim.get_or_insert_with(begin);
        if unwritten.len() < INTERIM_BYTES_MAX {
            unwritten.extend_from_slice(response);
            transfer.resize(unwritten.capacity());
        }
    }

    /// Writes the interim responses.
    pub(crate) fn poll_interim(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let Some((unwritten, _)) = self.interim.as_deref_mut() {
            let io = &mut self.socket.as_mut().ok_or(io::ErrorKind::NotConnected)?.io;
            let written = ready!(Pin::new(&mut *io).poll_write(cx, unwritten))?;
            unwritten.advance(written);
            self.interim.take_if(|interim| interim.0.is_empty());
            // What TLS may have buffered is flushed with the next write, at the latest.
            let _flushed = Pin::new(io).poll_flush(cx)?;
        }
        Poll::Ready(Ok(()))
    }
}

impl SharedSocket {
    pub(crate) fn new(socket: BufferedSocket) -> Arc<Self> {
        let state = SharedSocketState {
            socket: Some(socket),
            reads: WakeGate::default(),
            decoder: Decoder::Exact(0),
            request: 0,
            interim: None,
            connection_waker: None,
        };
        Arc::new(Self(Mutex::new(state)))
    }

    pub(crate) fn begin(self: &Arc<Self>, length: BodyLength) -> ClientBody {
        let mut state = self.0.lock();
        state.decoder = length.into();
        if length == BodyLength::Exact(0) {
            return ClientBody::Empty;
        }
        ClientBody::H1(ClientStream { shared: self.clone(), request: state.request })
    }

    /// Whether the whole request has been read.
    pub(crate) fn is_request_read(&self) -> bool {
        self.0.lock().decoder.is_done()
    }

    /// Waits until the client has closed the connection. While the request or the next one still arrives, only a failed
    /// read or write detects that.
    ///
    /// # Errors
    /// The connection has failed. Otherwise the client may have half-closed.
    pub(crate) fn poll_disconnected(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.0.lock();
        if !state.decoder.is_done() {
            if !state.connection_waker.as_ref().is_some_and(|connection_waker| connection_waker.will_wake(cx.waker())) {
                state.connection_waker = Some(cx.waker().clone());
            }
            return Poll::Pending;
        }
        if !state.socket()?.input.is_empty() || ready!(state.poll_fill(cx))? > 0 {
            Poll::Pending
        } else {
            Poll::Ready(Ok(()))
        }
    }

    /// Discards what has arrived of the request's body. Returns whether that was all.
    pub(crate) fn finish_request(&self) -> bool {
        let mut state = self.0.lock();
        let SharedSocketState { socket: Some(socket), decoder, .. } = &mut *state else { return false };
        while let Ok(Decoded::Data(_) | Decoded::Trailers(_)) = decoder.decode(&mut socket.input) {}
        decoder.is_done()
    }

    /// Discards the rest of the request's body as it arrives. Ready also if the client disconnects, or the body is
    /// malformed.
    pub(crate) fn poll_discard(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut state = self.0.lock();
        loop {
            match state.decode() {
                Ok(Decoded::Data(_) | Decoded::Trailers(_)) => {}
                Ok(Decoded::Incomplete) if ready!(state.poll_fill(cx)).is_ok_and(|read| read > 0) => {}
                Ok(Decoded::Incomplete | Decoded::End) | Err(_) => return Poll::Ready(()),
            }
        }
    }

    /// As [`Self::finish_request`], after the response. The request's body cannot be read any more.
    pub(crate) fn end_request(&self) -> bool {
        self.0.lock().request += 1;
        self.finish_request()
    }
}

/// The body of a client's request.
pub(crate) struct ClientStream {
    shared: Arc<SharedSocket>,
    request: u64,
}

impl Body for ClientStream {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let mut state = self.shared.0.lock();
        if state.request != self.request {
            return Poll::Ready(Some(Err(BodyError::Superseded)));
        }
        let frame = loop {
            match state.decode()? {
                Decoded::Data(data) => break Some(Ok(Frame::data(data))),
                Decoded::Trailers(trailers) => break Some(Ok(Frame::trailers(trailers))),
                Decoded::End => break None,
                Decoded::Incomplete => {
                    if ready!(state.poll_fill(cx))? == 0 {
                        return Poll::Ready(Some(Err(io::Error::from(io::ErrorKind::UnexpectedEof).into())));
                    }
                }
            }
        };
        if state.decoder.is_done()
            && let Some(connection_waker) = state.connection_waker.take()
            && !connection_waker.will_wake(cx.waker())
        {
            connection_waker.wake();
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        let state = self.shared.0.lock();
        state.request == self.request && state.decoder.is_done()
    }

    fn size_hint(&self) -> SizeHint {
        self.shared.0.lock().decoder.left().map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}
