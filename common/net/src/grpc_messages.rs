//! Scans the messages of a gRPC body as their bytes arrive, and bounds the memory that each takes when it is decoded.
//!
//! - Two bytes on the wire can be an empty item of a repeated field, which takes hundreds of bytes in memory. So a
//!   limit of the message's size bounds nothing.
//! - A message that is too short to have too many fields passes. A longer one is first decoded from a buffer that
//!   fails after too many reads. A scanner of our own would have to agree with `prost` on every malformed input.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf, Bytes};
use http_body::{Body, Frame};
use prost::Message;
use tonic::Status;

/// Size of the gRPC message prefix: the compressed flag, and its length in four bytes.
const PREFIX_BYTES: usize = 5;
/// A field has at least two bytes, and takes as many reads: its tag, and its value or length.
const FIELD_READS_MIN: usize = 2;
/// The items of a batch may be one in this many of its fields. A real item has more fields than that.
const FIELDS_PER_ITEM: usize = 16;

/// How many fields one message may have, at any depth.
#[derive(Clone, Copy, Debug)]
pub struct DecodeLimit {
    fields_max: usize,
    /// Decodes a message, to count its fields. `None` if the message's type is unknown.
    decode: Option<fn(&mut CountedReads<'_>)>,
    /// Reads the items of a batch without keeping them. `None` for a message that is no batch.
    skip_items: Option<fn(&mut CountedReads<'_>)>,
}

impl DecodeLimit {
    /// For messages `M` of about `bytes_max` in memory. `Item`: the largest type that they repeat.
    pub const fn of<M: Message + Default, Item>(bytes_max: usize) -> Self {
        Self {
            fields_max: bytes_max / size_of::<Item>(),
            decode: Some(|reads| drop(M::decode(reads))),
            skip_items: None,
        }
    }

    /// As [`Self::of`], for a batch of large items. These are counted first, which takes no memory. `Envelope` has the
    /// fields that enclose the items, none of them repeated; `()` if the items are fields of `M` itself.
    pub const fn of_batch<M: Message + Default, Item, Envelope: Message + Default>(bytes_max: usize) -> Self {
        Self { skip_items: Some(|reads| drop(Envelope::decode(reads))), ..Self::of::<M, Item>(bytes_max) }
    }

    /// For messages of any type. Only short ones pass.
    pub const fn of_any<Item>(bytes_max: usize) -> Self {
        Self { fields_max: bytes_max / size_of::<Item>(), decode: None, skip_items: None }
    }

    /// A message of at most this length cannot have too many fields.
    fn unchecked_bytes_max(self) -> usize {
        if self.skip_items.is_some() { self.reads_max() / FIELDS_PER_ITEM } else { self.reads_max() }
    }

    fn reads_max(self) -> usize {
        self.fields_max.saturating_mul(FIELD_READS_MIN)
    }

    /// Checks one uncompressed message.
    ///
    /// # Errors
    /// `ResourceExhausted` if it has too many fields.
    pub fn check(self, message: &[u8]) -> Result<(), Status> {
        if message.len() <= self.unchecked_bytes_max() {
            return Ok(());
        }
        if let Some(skip_items) = self.skip_items {
            let mut reads = CountedReads { bytes: message, left: self.reads_max() / FIELDS_PER_ITEM };
            skip_items(&mut reads);
            if reads.left == 0 {
                let items = self.fields_max / FIELDS_PER_ITEM;
                let text = format!("a batch has about {items} repeated fields or more: send smaller batches");
                return Err(Status::resource_exhausted(text));
            }
            if message.len() <= self.reads_max() {
                return Ok(());
            }
        }
        let mut reads = CountedReads { bytes: message, left: self.reads_max() };
        let text = match self.decode.inspect(|decode| decode(&mut reads)) {
            Some(_) if reads.left > 0 => return Ok(()),
            Some(_) => format!("a message has about {} fields or more: send smaller messages", self.fields_max),
            None => format!("a message of this method can have at most {} bytes", self.unchecked_bytes_max()),
        };
        Err(Status::resource_exhausted(text))
    }
}

/// Bytes that turn into invalid protobuf after a number of reads. To end early instead would make the decoder panic.
struct CountedReads<'a> {
    bytes: &'a [u8],
    left: usize,
}

impl Buf for CountedReads<'_> {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        const ENDLESS_VARINT: &[u8] = &[0xff; 1024];
        if self.left > 0 { self.bytes } else { &ENDLESS_VARINT[..ENDLESS_VARINT.len().min(self.bytes.len())] }
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
        self.left = self.left.saturating_sub(1);
    }
}

/// The position in a stream of gRPC messages.
#[derive(Debug, Default)]
pub(crate) struct MessageScanner {
    limit: Option<DecodeLimit>,
    prefix: Vec<u8>,
    /// Bytes of the current message that have not arrived yet.
    missing: usize,
    /// Bytes that have arrived of the current message.
    arrived: usize,
    /// A copy of the current message's bytes so far, if the message is long enough to be checked.
    copy: Option<Vec<u8>>,
    has_message: bool,
}

impl MessageScanner {
    pub(crate) fn new(limit: Option<DecodeLimit>) -> Self {
        Self { limit, ..Self::default() }
    }

    /// Scans the next bytes. Returns how many bytes of an unfinished message have arrived.
    ///
    /// # Errors
    /// `ResourceExhausted` if they complete a message beyond the limit.
    pub(crate) fn advance(&mut self, mut data: &[u8]) -> Result<usize, Status> {
        while !data.is_empty() {
            if self.missing == 0 {
                data = self.read_prefix(data);
            }
            let (part, rest) = data.split_at(data.len().min(self.missing));
            data = rest;
            self.missing -= part.len();
            self.arrived += part.len();
            if let Some(copy) = &mut self.copy {
                copy.extend_from_slice(part);
            }
            if self.missing == 0 && self.prefix.is_empty() {
                self.has_message = true;
                self.limit.zip(self.copy.take()).map_or(Ok(()), |(limit, message)| limit.check(&message))?;
            }
        }
        Ok(if self.missing == 0 { self.prefix.len() } else { PREFIX_BYTES + self.arrived })
    }

    /// Whether a whole message has arrived.
    pub(crate) fn has_message(&self) -> bool {
        self.has_message
    }

    /// Returns what follows the prefix.
    fn read_prefix<'a>(&mut self, data: &'a [u8]) -> &'a [u8] {
        let (prefix, rest) = data.split_at(data.len().min(PREFIX_BYTES - self.prefix.len()));
        self.prefix.extend_from_slice(prefix);
        if let [_, a, b, c, d] = self.prefix[..] {
            self.prefix.clear();
            self.missing = u32::from_be_bytes([a, b, c, d]) as usize;
            self.arrived = 0;
            self.copy = self.limit.filter(|limit| self.missing > limit.unchecked_bytes_max()).map(|_| Vec::new());
        }
        rest
    }
}

/// A response body that fails at the first message beyond a limit.
#[derive(Debug)]
pub struct LimitedMessages<B> {
    body: B,
    scanner: MessageScanner,
}

impl<B> LimitedMessages<B> {
    /// `body` consists of uncompressed gRPC messages.
    pub fn new(body: B, limit: DecodeLimit) -> Self {
        Self { body, scanner: MessageScanner::new(Some(limit)) }
    }
}

impl<B: Body<Data = Bytes, Error = Status> + Unpin> Body for LimitedMessages<B> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        if let Some(data) = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()) {
            self.scanner.advance(data)?;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, PartialEq, Message)]
    struct Tree {
        #[prost(message, repeated, tag = "1")]
        children: Vec<Tree>,
        #[prost(bytes = "vec", tag = "2")]
        data: Vec<u8>,
    }

    /// Allows ten fields in a message.
    const LIMIT: DecodeLimit = DecodeLimit::of::<Tree, u8>(10);

    fn framed(message: &[u8]) -> Vec<u8> {
        [&[0][..], &u32::try_from(message.len()).expect("short").to_be_bytes(), message].concat()
    }

    fn passes(limit: DecodeLimit, stream: &[u8], chunk_size: usize) -> bool {
        let mut scanner = MessageScanner::new(Some(limit));
        stream.chunks(chunk_size).all(|chunk| scanner.advance(chunk).is_ok())
    }

    #[test]
    fn fields_count_at_any_depth_and_in_a_message_that_turns_out_malformed() {
        let empty = |count| b"\x0a\x00".repeat(count);
        let long = Tree { children: Vec::new(), data: empty(1000) }.encode_to_vec();
        // `prost` decodes a child that is longer than its parent, and fails only afterwards.
        let overlong = [&b"\x0a\x04\x0a\x2a\x78\x0f"[..], &empty(20)].concat();
        for (stream, expected) in [
            (framed(&empty(10)).repeat(3), true),
            (framed(&long).repeat(3), true),
            ([framed(&[]), framed(&empty(11))].concat(), false),
            (framed(&[&b"\x0a\x14"[..], &empty(10)].concat()), false),
            (framed(&overlong), false),
        ] {
            assert_eq!([1, 3, 10_000].map(|size| passes(LIMIT, &stream, size)), [expected; 3], "{stream:?}");
        }
        assert!(!passes(DecodeLimit::of_any::<u8>(10), &framed(&long), 100));
    }

    #[test]
    fn the_items_of_a_batch_are_counted_before_it_is_decoded() {
        let limit = DecodeLimit::of_batch::<Tree, u8, ()>(1600);
        let tree = |count, child: Tree| Tree { children: vec![child; count], data: Vec::new() };
        let batch = |items, fields| framed(&tree(items, tree(fields, Tree::default())).encode_to_vec());
        assert!(passes(limit, &batch(50, 20), 100));
        assert!(!passes(limit, &batch(200, 0), 100));
        assert!(!passes(limit, &batch(50, 100), 100));
    }

    proptest! {
        #[test]
        fn no_input_makes_the_check_panic(
            message in prop::collection::vec(prop_oneof![Just(0x0a), Just(0x12), Just(0x80), 0_u8..9, any::<u8>()], 0..99),
            fields_max in 0_usize..9,
        ) {
            passes(DecodeLimit::of::<Tree, u8>(fields_max), &framed(&message), 100);
        }

        #[test]
        fn messages_end_where_their_prefixes_say(lengths in prop::collection::vec(0_usize..9, 0..9), size in 1_usize..9) {
            let mut stream = Vec::new();
            let mut ends = vec![0];
            for length in lengths {
                stream.extend(framed(&vec![7; length]));
                ends.push(stream.len());
            }
            let mut scanner = MessageScanner::default();
            let mut at = 0;
            for chunk in stream.chunks(size) {
                at += chunk.len();
                let begun = ends.iter().rfind(|end| **end <= at).expect("0 is an end");
                prop_assert_eq!(scanner.advance(chunk).expect("no limit"), at - begun);
            }
        }
    }
}
