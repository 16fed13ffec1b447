//! `RangeStream`: a range in several messages.
//!
//! Source: etcd 3.7 `server/etcdserver/v3_server.go`.
//!
//! - At most two pages of a stream are in memory, even if the client is slow.
//! - Only the last message has a header, the count, and the flag `more`.

use std::sync::Arc;

use proto::etcdserverpb as pb;
use store::{Principal, Range};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::{
    core::{Core, response_stream},
    services::kv::range_pages,
    wire::{
        convert,
        status::{stream_in_key_order_only, stream_without_filters_only},
    },
};

type Stream = response_stream::ResponseSender<pb::RangeStreamResponse>;

/// The pages of one `RangeStream` response.
pub(crate) type Pages = ReceiverStream<Result<pb::RangeStreamResponse, Status>>;

/// Maximum number of pages that are queued for a slow client.
const QUEUE_MAX: usize = 1;
/// Maximum number of keys in the first page, so that it is sent quickly. Later pages are limited by their bytes alone.
const FIRST_KEYS: usize = 10;

/// Marks a request of the JSON gateway, which may stream any range.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AnyRange;

/// Rejects ranges that etcd does not stream.
pub(crate) fn check(range: Range) -> Result<Range, Status> {
    if !range.is_in_key_order() {
        return Err(stream_in_key_order_only());
    }
    if range.is_filtered() {
        return Err(stream_without_filters_only());
    }
    Ok(range)
}

/// Starts the stream.
pub(crate) fn start(core: &Arc<Core>, principal: Principal, range: Range) -> Pages {
    let core_for_task = Arc::clone(core);
    let response = |stream| async move {
        range_pages::within_time_limit(&core_for_task, &principal, send(&core_for_task, &principal, range, &stream))
            .await
    };
    response_stream::start(core, QUEUE_MAX, response)
}

async fn send(core: &Core, principal: &Principal, range: Range, stream: &Stream) -> Result<(), Status> {
    let mut pages = range_pages::begin(core, principal, range)?;
    let mut keys_max = FIRST_KEYS;
    loop {
        let kvs;
        (pages, kvs) = range_pages::next(core, principal, pages, keys_max).await?;
        keys_max = usize::MAX;
        let mut page =
            pb::RangeResponse { kvs: kvs.into_iter().map(convert::key_value).collect(), ..Default::default() };
        if pages.is_finished() {
            page.more = pages.has_more();
            page.header = Some(core.header(pages.revision()));
            page.count = range_pages::count(core, principal, pages).await?;
            return send_to_client(stream, page).await;
        }
        send_to_client(stream, page).await?;
    }
}

/// Fails if the client has disconnected, which stops the task; see [`start`].
async fn send_to_client(stream: &Stream, page: pb::RangeResponse) -> Result<(), Status> {
    let sent = stream.send(Ok(pb::RangeStreamResponse { range_response: Some(page) })).await;
    sent.map_err(|_disconnected| crate::wire::status::server_stopped())
}
