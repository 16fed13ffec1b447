//! `Range` with a response that is too long for memory: one message, streamed as it is read.
//!
//! - A message starts with its length, so the range is read twice: to measure it, and to send it.
//! - At most two pages of the response are in memory, even if the client is slow.
//! - If reading fails halfway, the call fails with that error and without a complete message.
//! - The exception is a page that a client has requested with a limit. It is read once, and sent by [`from_memory`].
//!
//! Source of the encoding: Protocol Buffers, "Encoding": consecutive partial messages are merged into one.

use std::{convert::Infallible, iter, mem, sync::Arc};

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use http::{HeaderMap, Response};
use http_body::Frame;
use http_body_util::StreamBody;
use prost::Message;
use proto::etcdserverpb as pb;
use store::{Order, PagedRange, Principal, Range};
use tonic::{Status, body::Body};

use crate::{
    core::{Core, response_stream},
    services::kv::{frame, range_pages},
    wire::convert,
};

/// Maximum number of bytes of keys in memory for a response that is sorted by key.
pub(crate) const IN_MEMORY_BYTES_MAX: usize = 4 << 20;
/// Like [`IN_MEMORY_BYTES_MAX`], for a request with a limit. Clients limit a page by its number of keys, so large
/// values make long pages.
pub(crate) const CLIENT_PAGE_BYTES_MAX: usize = 32 << 20;
/// Bytes that [`from_memory`] encodes at a time. They stay in the CPU cache until they are sent.
const PART_BYTES: usize = 256 << 10;
/// Maximum number of pages that are queued for a slow client.
const QUEUE_MAX: usize = 1;

type Frames = response_stream::ResponseSender<Frame<Bytes>>;

/// Sends a response that is in memory. Encodes each part when the connection can take it, and then frees its keys.
pub(crate) fn from_memory(mut response: pb::RangeResponse) -> Result<Response<Body>, Status> {
    let mut begin = BytesMut::new();
    frame::write_prefix(&mut begin, response.encoded_len())?;
    let mut kvs = mem::take(&mut response.kvs).into_iter();
    response.encode(&mut begin).expect("the buffer grows");
    let parts = iter::from_fn(move || {
        let mut part = pb::RangeResponse::default();
        let mut bytes = 0;
        while bytes < PART_BYTES
            && let Some(kv) = kvs.next()
        {
            bytes += kv.encoded_len();
            part.kvs.push(kv);
        }
        (!part.kvs.is_empty()).then(|| Bytes::from(part.encode_to_vec()))
    });
    let frames = iter::once(begin.freeze()).chain(parts).map(Frame::data).chain([trailers(&Status::ok(""))]);
    Ok(frame::response(Body::new(StreamBody::new(stream::iter(frames.map(Ok::<_, Infallible>))))))
}

/// Measures the response and starts to send it.
pub(crate) async fn handle(core: &Arc<Core>, principal: Principal, range: Range) -> Result<Response<Body>, Status> {
    // The length does not depend on the order, and reading in key order takes one pass.
    let order = if range.limit.is_none() { Order::default() } else { range.order };
    let mut measured = range_pages::begin(core, &principal, Range { order, ..range.clone() })?;
    let unread = measured.at_same_revision(range);
    let mut length = 0;
    while !measured.is_finished() {
        let part;
        (measured, part) = next(core, &principal, measured).await?;
        length += part.encoded_len();
    }
    let first = pb::RangeResponse {
        header: Some(core.header(measured.revision())),
        more: measured.has_more(),
        count: range_pages::count(core, &principal, measured).await?,
        kvs: Vec::new(),
    };
    let mut begin = BytesMut::new();
    frame::write_prefix(&mut begin, first.encoded_len() + length)?;
    first.encode(&mut begin).expect("the buffer grows");

    let core_for_task = Arc::clone(core);
    let send = |frames| async move {
        let sending = send(&core_for_task, &principal, begin.freeze(), unread, length, &frames);
        range_pages::within_time_limit(&core_for_task, &principal, sending).await
    };
    let frames = response_stream::start(core, QUEUE_MAX, send);
    let frames = frames.map(|frame| Ok::<_, Infallible>(frame.unwrap_or_else(|status| trailers(&status))));
    Ok(frame::response(Body::new(StreamBody::new(frames))))
}

async fn send(
    core: &Core,
    principal: &Principal,
    begin: Bytes,
    mut unread: PagedRange,
    length: usize,
    frames: &Frames,
) -> Result<(), Status> {
    send_to_client(frames, Frame::data(begin)).await?;
    let mut sent = 0;
    while !unread.is_finished() {
        let part;
        (unread, part) = next(core, principal, unread).await?;
        let mut data = BytesMut::with_capacity(part.encoded_len());
        part.encode(&mut data).expect("the buffer grows");
        // The page is freed once it is encoded, so that it is not in memory twice while the task waits for a slow
        // client.
        drop(part);
        sent += data.len();
        if sent > length {
            break;
        }
        send_to_client(frames, Frame::data(data.freeze())).await?;
    }
    if sent != length {
        return Err(Status::internal("etcdserver: the range response does not match its length prefix"));
    }
    send_to_client(frames, trailers(&Status::ok(""))).await
}

/// Reads the next keys as a partial response.
async fn next(
    core: &Core,
    principal: &Principal,
    pages: PagedRange,
) -> Result<(PagedRange, pb::RangeResponse), Status> {
    let (pages, kvs) = range_pages::next(core, principal, pages, usize::MAX).await?;
    Ok((pages, pb::RangeResponse { kvs: kvs.into_iter().map(convert::key_value).collect(), ..Default::default() }))
}

/// Fails if the client has disconnected, which stops the task; see [`handle`].
async fn send_to_client(frames: &Frames, frame: Frame<Bytes>) -> Result<(), Status> {
    frames.send(Ok(frame)).await.map_err(|_disconnected| crate::wire::status::server_stopped())
}

/// The trailers of a call, with its status.
fn trailers(status: &Status) -> Frame<Bytes> {
    let mut trailers = HeaderMap::new();
    // All status messages are valid header values.
    let _invalid_text = status.add_header(&mut trailers).is_err();
    Frame::trailers(trailers)
}
