//! Sends copies of requests to the mirrors of their route, and discards the responses.
//!
//! Owns: the copies that are on their way, and the parts of their bodies that are not sent yet.
//!
//! - A request never waits for a copy. If the mirrors are too slow, copies are left out or broken off.
//! - A copy's body streams as the request's does. A mirror never takes a part of a body for the whole.
//! - A copy is a task of the request's worker. It is sent once, and may outlive the request until its timeout.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, header::HOST};
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use xds::{Forward, without_port};

use super::{
    body::{BodyError, RequestBody},
    connection::HttpConnection,
    exchange::{Exchange, head_of},
    layers::{self, Handle},
};
use crate::settings::Limits;

/// The least that a waiting frame counts for. A small frame keeps its whole read buffer alive.
const FRAME_BYTES_MIN: usize = 1 << 10;

/// What the copies of all requests may hold together.
pub(crate) struct MirrorBudget {
    copies: Arc<Semaphore>,
    bytes: Arc<Semaphore>,
}

impl MirrorBudget {
    pub(crate) fn new(limits: &Limits) -> Self {
        let of = |permits: usize| Arc::new(Semaphore::new(permits.min(Semaphore::MAX_PERMITS)));
        Self { copies: of(limits.mirrored_requests_max), bytes: of(limits.mirrored_bytes_max) }
    }
}

/// Starts the copies of a request that is about to be sent.
pub(super) fn send_copies(connection: &HttpConnection, forward: &Forward, request: &mut Request<RequestBody>) {
    let shared = &connection.shared;
    for mirror in forward.mirrors.iter().filter(|mirror| mirror.share.draw()) {
        let Some(cluster) = shared.snapshot.load().clusters.get(&mirror.cluster).cloned() else { continue };
        let Ok(permit) = shared.mirrors.copies.clone().try_acquire_owned() else {
            return tracing::debug!(cluster = %mirror.cluster, "request not mirrored: too many copies are on their way");
        };
        let mut copy = Request::from_parts(head_of(request), RequestBody::Empty);
        if mirror.marks_host {
            mark_host(copy.headers_mut());
        }
        if let RequestBody::Streaming(upload) = request.body_mut() {
            let (tee, body) = tee(shared.mirrors.bytes.clone(), upload.size_hint().exact());
            upload.copy_to(tee);
            *copy.body_mut() = RequestBody::Copied(body);
        }
        let timeout = forward.timeout.unwrap_or(shared.limits.mirror_timeout);
        tokio::spawn(send(Exchange::once(copy, connection.worker, Ok(cluster), Some(timeout)), permit));
    }
}

async fn send(mut exchange: Exchange, _permit: OwnedSemaphorePermit) {
    match layers::stack().handle(&mut exchange).await {
        // After the whole response, the connection can carry another copy.
        Ok(mut response) => while let Some(Ok(_)) = response.body_mut().frame().await {},
        Err(failure) => tracing::debug!(?failure, "the mirror did not answer"),
    }
}

fn mark_host(headers: &mut HeaderMap) {
    let authority = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let (host, port) = authority.split_at(without_port(authority).len());
    if let Ok(marked) = HeaderValue::try_from(format!("{host}-shadow{port}")) {
        headers.insert(HOST, marked);
    }
}

enum Part {
    Frame(Frame<Bytes>, OwnedSemaphorePermit),
    End,
}

/// Passes the frames of a body on to one copy. Dropping it before [`Tee::finish`] breaks the copy off.
pub(super) struct Tee {
    /// Bounded by the permits of `bytes`.
    parts: mpsc::UnboundedSender<Part>,
    bytes: Arc<Semaphore>,
}

/// The body of a copy.
pub(crate) struct CopiedBody {
    parts: mpsc::UnboundedReceiver<Part>,
    /// `None` while the length is unknown.
    bytes_left: Option<u64>,
    ended: bool,
}

fn tee(bytes: Arc<Semaphore>, length: Option<u64>) -> (Tee, CopiedBody) {
    let (sender, receiver) = mpsc::unbounded_channel();
    (Tee { parts: sender, bytes }, CopiedBody { parts: receiver, bytes_left: length, ended: false })
}

impl Tee {
    /// Returns false if the copy has ended, or if there is no room for the frame.
    pub(super) fn pass(&self, frame: &Frame<Bytes>) -> bool {
        let (copy, bytes) = match (frame.data_ref(), frame.trailers_ref()) {
            (Some(data), _) => (Frame::data(data.clone()), data.len()),
            (None, trailers) => (Frame::trailers(trailers.cloned().unwrap_or_default()), 0),
        };
        let bytes = u32::try_from(bytes.max(FRAME_BYTES_MIN)).unwrap_or(u32::MAX);
        let room = self.bytes.clone().try_acquire_many_owned(bytes);
        room.is_ok_and(|room| self.parts.send(Part::Frame(copy, room)).is_ok())
    }

    /// Says that the body is complete.
    pub(super) fn finish(self) {
        // The copy may have failed already.
        let _ = self.parts.send(Part::End);
    }
}

impl Body for CopiedBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        Poll::Ready(match ready!(self.parts.poll_recv(cx)) {
            Some(Part::Frame(frame, _room)) => {
                let bytes = frame.data_ref().map_or(0, |data| data.len() as u64);
                self.bytes_left = self.bytes_left.map(|left| left.saturating_sub(bytes));
                Some(Ok(frame))
            }
            None if !self.ended => Some(Err(BodyError::CopyBrokenOff)),
            Some(Part::End) | None => {
                self.ended = true;
                None
            }
        })
    }

    fn is_end_stream(&self) -> bool {
        self.ended
    }

    fn size_hint(&self) -> SizeHint {
        self.bytes_left.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_copy_is_whole_or_broken_off_and_gives_its_room_back() {
        let room = Arc::new(Semaphore::new(2 * FRAME_BYTES_MIN));
        for (frames, expected) in [(2, Some(Bytes::from("abab"))), (3, None)] {
            let (tee, body) = tee(room.clone(), None);
            if (0..frames).all(|_| tee.pass(&Frame::data("ab".into()))) {
                tee.finish();
            } else {
                drop(tee);
            }
            assert_eq!(body.collect().await.ok().map(http_body_util::Collected::to_bytes), expected);
            assert_eq!(room.available_permits(), 2 * FRAME_BYTES_MIN);
        }
    }

    #[test]
    fn the_mark_comes_before_the_port() {
        for (host, expected) in [("shop", "shop-shadow"), ("shop:8080", "shop-shadow:8080")] {
            let mut headers = HeaderMap::from_iter([(HOST, HeaderValue::from_static(host))]);
            mark_host(&mut headers);
            assert_eq!(headers[HOST], expected);
        }
    }
}
