//! A self-contained part of the history, and its file format.
//!
//! A file is a Snappy stream, whose frames have CRC-32C checksums. It contains one length-delimited protobuf message,
//! so truncation is detected too. The message repeats the file's name, which has the version of the format.

use std::{
    io::{self, Read, Write},
    sync::Arc,
};

use prost::Message;
use proto::mesh::Edge;
use snap::{read::FrameDecoder, write::FrameEncoder};
use types::SpiffeId;

use super::{EdgeKey, block::Block, tiers::SegmentName};

/// Maximum size of a file's message. The limits on edges keep real ones far below it.
const MESSAGE_BYTES_MAX: u64 = 512 << 20;

/// Time buckets of one origin, with the keys of their edges.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Segment {
    /// By the indexes in the blocks.
    pub(super) keys: Vec<Arc<EdgeKey>>,
    /// Oldest first.
    pub(super) blocks: Vec<Block>,
}

#[derive(Message)]
struct StoredSegment {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, repeated, tag = "2")]
    keys: Vec<Edge>,
    #[prost(message, repeated, tag = "3")]
    blocks: Vec<Block>,
}

impl Segment {
    /// The start of its first bucket.
    pub(super) fn start(&self) -> u64 {
        self.blocks.first().map_or(0, |block| block.start)
    }

    /// The content of its file.
    pub(super) fn encode(self, name: SegmentName) -> io::Result<Vec<u8>> {
        let keys = self.keys.iter().map(|key| key.edge()).collect();
        let stored = StoredSegment { name: name.to_string(), keys, blocks: self.blocks };
        let mut encoder = FrameEncoder::new(Vec::new());
        encoder.write_all(&stored.encode_length_delimited_to_vec())?;
        encoder.into_inner().map_err(|error| io::Error::other(error.to_string()))
    }

    /// Fails with [`io::ErrorKind::InvalidData`] unless `content` is the intact file of this name.
    pub(super) fn decode(name: SegmentName, content: &[u8]) -> io::Result<Self> {
        let invalid = |problem: String| io::Error::new(io::ErrorKind::InvalidData, problem);
        let mut message = Vec::new();
        let decompressed = FrameDecoder::new(content).take(MESSAGE_BYTES_MAX).read_to_end(&mut message);
        decompressed.map_err(|error| invalid(error.to_string()))?;
        let stored = StoredSegment::decode_length_delimited(&*message).map_err(|error| invalid(error.to_string()))?;
        if stored.name != name.to_string() {
            return Err(invalid(format!("it contains the segment {:?}", stored.name)));
        }
        let key = |edge: Edge| EdgeKey {
            source: edge.source.unwrap_or_default(),
            destination: edge.destination.unwrap_or_default(),
            mutual_tls: edge.mutual_tls,
            inbound: edge.inbound,
            reporter_host: SpiffeId::parse(&edge.reporter_host).ok(),
            route: edge.route,
        };
        Ok(Self { keys: stored.keys.into_iter().map(key).map(Arc::new).collect(), blocks: stored.blocks })
    }
}
