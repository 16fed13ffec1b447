//! How watch responses are encoded.
//!
//! - Events for several watches of a stream are encoded once. Each response adds only its own fields.
//! - Responses that are ready at the same time are batched.

use bytes::{BufMut, Bytes, BytesMut};
use futures_util::stream::BoxStream;
use prost::{Message, encoding};
use proto::{
    etcdserverpb::{ResponseHeader, WatchRequest, WatchResponse},
    mvccpb::{self, event::EventType},
};
use store::{Change, Events, KeyValue};
use tonic::{
    Status,
    codec::{Codec, EncodeBuf, Encoder},
};
use tonic_prost::ProstDecoder;

use crate::wire::convert;

/// The field number of `WatchResponse.events`. Source: etcd `rpc.proto`.
const EVENTS_FIELD: u32 = 11;

/// One response.
#[derive(Debug)]
pub(crate) enum WatchMessage {
    Whole(WatchResponse),
    /// A response whose events are encoded already: see [`encode`].
    Encoded {
        header: ResponseHeader,
        watch_id: i64,
        events: Bytes,
    },
}

/// Encodes events as a field of the response.
pub(crate) fn encode(events: &Events) -> Bytes {
    let mut out = BytesMut::new();
    for (change, previous) in events.iter() {
        encoding::message::encode(EVENTS_FIELD, &event(change, previous), &mut out);
    }
    out.freeze()
}

/// A delete event has only the key and its revision.
pub(crate) fn event(change: &Change, previous: Option<&KeyValue>) -> mvccpb::Event {
    let (kind, kv) = match change {
        Change::Put(kv) => (EventType::Put, convert::key_value(kv.clone())),
        Change::Delete { key, revision } => {
            let kv = mvccpb::KeyValue { key: key.clone(), mod_revision: revision.get(), ..Default::default() };
            (EventType::Delete, kv)
        }
    };
    mvccpb::Event { r#type: kind.into(), kv: Some(kv), prev_kv: previous.cloned().map(convert::key_value) }
}

/// The responses of one stream.
pub(crate) type WatchMessages = BoxStream<'static, Result<WatchMessage, Status>>;

/// Decodes requests as usual, and encodes [`WatchMessage`]s.
pub(crate) struct WatchCodec;

impl Codec for WatchCodec {
    type Encode = WatchMessage;
    type Decode = WatchRequest;
    type Encoder = MessageEncoder;
    type Decoder = ProstDecoder<WatchRequest>;

    fn encoder(&mut self) -> MessageEncoder {
        MessageEncoder
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstDecoder::default()
    }
}

pub(crate) struct MessageEncoder;

impl Encoder for MessageEncoder {
    type Item = WatchMessage;
    type Error = Status;

    fn encode(&mut self, message: WatchMessage, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        let (own, events) = match message {
            WatchMessage::Whole(response) => (response, Bytes::new()),
            WatchMessage::Encoded { header, watch_id, events } => {
                (WatchResponse { header: Some(header), watch_id, ..Default::default() }, events)
            }
        };
        own.encode(out).map_err(|error| Status::internal(error.to_string()))?;
        out.put(events);
        Ok(())
    }
}
