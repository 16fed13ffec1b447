//! A self-contained part of the history, and its file.
//!
//! The file's message repeats the file's name, which has the version of the format.

use std::{io, sync::Arc};

use prost::Message;
use proto::mesh::Edge;
use types::SpiffeId;

use super::{EdgeKey, block::Block, file, tiers::SegmentName};

/// Time buckets of one origin, with the keys of their edges.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Segment {
    /// The keys of the edges, at the indexes that the blocks use.
    pub(super) keys: Vec<Arc<EdgeKey>>,
    /// The time buckets, oldest first.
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
        file::encode(&StoredSegment { name: name.to_string(), keys, blocks: self.blocks })
    }

    /// Fails with [`io::ErrorKind::InvalidData`] unless `content` is the intact file of this name.
    pub(super) fn decode(name: SegmentName, content: &[u8]) -> io::Result<Self> {
        let stored: StoredSegment = file::decode(content)?;
        if stored.name != name.to_string() {
            let problem = format!("it contains the segment {:?}", stored.name);
            return Err(io::Error::new(io::ErrorKind::InvalidData, problem));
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
