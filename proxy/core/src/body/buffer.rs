//! The buffer for a request body. Retries, external authorization, mirrors and request buffering all use it.
//!
//! - Appending takes amortized linear time, however small the frames are.
//! - Data is copied into chunks, because a small frame would keep its whole read buffer alive.
//! - A chunk counts against the client's connection once, until its last reader has sent it.

use std::{
    collections::VecDeque,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};
use net::{Account, Reservation, Usage};

use super::{BodyError, temporary_file::FileReader};

/// A chunk takes further frames until it has this size.
const CHUNK_BYTES: usize = 32 << 10;

/// A queue of the data and the trailers of a body. Reading it as a [`Body`] consumes it, and ends when the queue is
/// empty.
///
/// The default buffer counts against no account.
#[derive(Default)]
pub(super) struct BodyBuffer {
    account: Option<Account>,
    /// The data is in `file`, `sealed` and `open`, in this order.
    file: Option<FileReader>,
    sealed: VecDeque<Bytes>,
    open: Option<Chunk>,
    memory_bytes: usize,
    trailers: Option<Box<(HeaderMap, Option<Reservation>)>>,
}

struct Chunk {
    data: Vec<u8>,
    reservation: Option<Reservation>,
}

impl BodyBuffer {
    /// An empty buffer whose memory counts against `account`.
    pub(super) fn new(account: Account) -> Self {
        Self { account: Some(account), ..Self::default() }
    }

    pub(super) fn append(&mut self, frame: &Frame<Bytes>) {
        if let Some(trailers) = frame.trailers_ref() {
            let bytes = trailers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
            self.trailers = Some(Box::new((trailers.clone(), self.reserve(bytes))));
        }
        let Some(data) = frame.data_ref().filter(|data| !data.is_empty()) else { return };
        let mut chunk = self.open.take().unwrap_or_else(|| Chunk { data: Vec::new(), reservation: self.reserve(0) });
        chunk.data.extend_from_slice(data);
        self.memory_bytes += data.len();
        if chunk.data.len() < CHUNK_BYTES {
            chunk.count();
            self.open = Some(chunk);
        } else {
            self.sealed.push_back(chunk.seal());
        }
    }

    /// The unread bytes that are in memory.
    pub(super) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    pub(super) fn has_trailers(&self) -> bool {
        self.trailers.is_some()
    }

    /// The unread data that is in memory.
    pub(super) fn chunks(&mut self) -> &[Bytes] {
        self.sealed.extend(self.open.take().map(Chunk::seal));
        self.sealed.make_contiguous()
    }

    /// Removes the data that is in memory, so that the caller can write it to a file.
    pub(super) fn take_chunks(&mut self) -> Vec<Bytes> {
        self.memory_bytes = 0;
        self.sealed.drain(..).chain(self.open.take().map(Chunk::seal)).collect()
    }

    /// Puts the content of `file` before the data that is in memory.
    pub(super) fn begin_with(&mut self, file: FileReader) {
        self.file = Some(file);
    }

    /// A second buffer with the same content. The two share their chunks and their file.
    pub(super) fn share(&mut self) -> Self {
        Self {
            sealed: self.chunks().iter().cloned().collect(),
            account: self.account.clone(),
            file: self.file.as_ref().map(FileReader::share),
            open: None,
            memory_bytes: self.memory_bytes,
            trailers: self.trailers.as_deref().map(|(trailers, _)| Box::new((trailers.clone(), None))),
        }
    }

    /// Takes the content of `other`. Unlike with [`Self::share`], the memory counts against this buffer's own account.
    pub(super) fn copy_from(&mut self, other: &mut Self) {
        let sealed = other.chunks().iter().map(|chunk| self.counted(chunk.to_vec())).collect();
        *self = Self { account: self.account.take(), sealed, ..other.share() };
    }

    /// Counts a copy of a part of the body as the buffer's own chunks are counted.
    pub(super) fn counted(&self, data: Vec<u8>) -> Bytes {
        Chunk { reservation: self.reserve(data.len()), data }.seal()
    }

    fn reserve(&self, bytes: usize) -> Option<Reservation> {
        self.account.as_ref().map(|account| account.reserve(Usage::bytes(bytes)))
    }
}

impl Body for BodyBuffer {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = self.get_mut();
        if let Some(file) = &mut this.file {
            let data = ready!(file.poll_read(cx))?;
            this.file.take_if(|file| file.bytes_left() == 0);
            return Poll::Ready(Some(Ok(Frame::data(this.counted(data)))));
        }
        let Some(data) = this.sealed.pop_front().or_else(|| this.open.take().map(Chunk::seal)) else {
            return Poll::Ready(this.trailers.take().map(|trailers| Ok(Frame::trailers(trailers.0))));
        };
        this.memory_bytes -= data.len();
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    fn is_end_stream(&self) -> bool {
        self.memory_bytes == 0 && self.file.is_none() && self.trailers.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.file.as_ref().map_or(0, FileReader::bytes_left) + self.memory_bytes as u64)
    }
}

impl Chunk {
    fn count(&mut self) {
        if let Some(reservation) = &mut self.reservation {
            reservation.resize(self.data.capacity());
        }
    }

    fn seal(mut self) -> Bytes {
        self.data.shrink_to_fit();
        self.count();
        Bytes::from_owner(self)
    }
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}
