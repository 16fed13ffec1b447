//! `Range` as streamed JSON.
//!
//! - The keys come from `RangeStream`, so only a few pages are in memory, however long the response is.
//! - In a long response the header and the count follow the keys, because they are known last. The order of JSON fields
//!   has no meaning.

use bytes::{BufMut, Bytes};
use futures_util::{Stream, StreamExt, stream};
use prost::Message;
use prost_reflect::MessageDescriptor;
use proto::etcdserverpb::{RangeRequest, RangeResponse, RangeStreamResponse};
use store::Projection;
use tonic::{Status, Streaming};
use types::KeyRange;

use crate::{
    http::gateway::json::to_text,
    wire::{convert, status},
};

/// The method that returns pages.
pub(crate) const PAGES_PATH: &str = "/etcdserverpb.KV/RangeStream";
/// Requests with a smaller limit are served in one response.
const KEYS_MIN: u64 = 100;

/// Whether the response to a request may be long.
pub(crate) fn may_be_long(request: &Bytes) -> bool {
    let range = RangeRequest::decode(request.clone()).ok().and_then(|request| convert::range(request).ok());
    range.is_some_and(|range| {
        let is_short = matches!(range.keys, KeyRange::One(_)) || range.limit.is_some_and(|keys| keys.get() < KEYS_MIN);
        !is_short && range.projection != Projection::CountOnly
    })
}

/// A response.
pub(crate) enum RangeBody<S> {
    Buffered(Vec<u8>),
    /// The text in chunks. It is truncated at an error.
    Streamed(S),
}

/// Merges the pages into one JSON object of the message `output`.
pub(crate) async fn to_json(
    output: MessageDescriptor,
    mut pages: Streaming<Bytes>,
) -> Result<RangeBody<impl Stream<Item = Result<Bytes, Status>> + Send + 'static>, Status> {
    let first = next(&mut pages).await?;
    if first.header.is_some() {
        return to_text(&output, first.encode_to_vec().into()).map(RangeBody::Buffered);
    }
    let writer = RangeJsonWriter { output, pages, has_keys: false };
    Ok(RangeBody::Streamed(stream::unfold(Some((writer, Some(first))), |state| async {
        let (mut writer, first) = state?;
        match writer.step(first).await {
            Ok((text, is_last)) => Some((Ok(text), (!is_last).then_some((writer, None)))),
            Err(status) => Some((Err(status), None)),
        }
    })))
}

async fn next(pages: &mut Streaming<Bytes>) -> Result<RangeResponse, Status> {
    let page = pages.next().await.ok_or_else(status::server_stopped)??;
    let page = RangeStreamResponse::decode(page).map_err(|error| Status::internal(error.to_string()))?;
    Ok(page.range_response.unwrap_or_default())
}

struct RangeJsonWriter {
    output: MessageDescriptor,
    pages: Streaming<Bytes>,
    /// Keys were written already.
    has_keys: bool,
}

impl RangeJsonWriter {
    /// The text of the next page, and whether it is the last. `first`: a page that was read already.
    async fn step(&mut self, first: Option<RangeResponse>) -> Result<(Bytes, bool), Status> {
        const KEYS: &[u8] = br#"{"kvs":["#;
        const END: &[u8] = b"]}";
        let mut page = match first {
            Some(first) => first,
            None => next(&mut self.pages).await?,
        };
        let mut out = Vec::new();
        let keys = RangeResponse { kvs: std::mem::take(&mut page.kvs), ..RangeResponse::default() };
        if !keys.kvs.is_empty() {
            let text = to_text(&self.output, keys.encode_to_vec().into())?;
            out.put_slice(if self.has_keys { b"," } else { KEYS });
            out.put_slice(&text[KEYS.len()..text.len() - END.len()]);
            self.has_keys = true;
        }
        let is_last = page.header.is_some();
        if is_last {
            let rest = to_text(&self.output, page.encode_to_vec().into())?;
            // The last page's fields continue the object that is already open, so their own opening brace is replaced.
            out.put_slice(if self.has_keys { b"]," } else { b"{" });
            out.put_slice(&rest[1..]);
        }
        Ok((out.into(), is_last))
    }
}
