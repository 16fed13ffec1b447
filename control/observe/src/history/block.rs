//! The counts of all edges in one time bucket, packed.
//!
//! For each edge with traffic, in the order of their IDs: the delta to the previous ID, the length of the rest,
//! a bitmap of the non-zero counts, and those counts. All are varints.

use std::collections::BTreeMap;

use prost::encoding::{decode_varint, encode_varint};
use proto::mesh::Traffic;
use types::DurationHistogram;

/// The ID of an edge. It is never reused.
pub(super) type EdgeId = u64;

/// The counts that are kept besides the histogram of durations.
const SCALAR_COUNTERS: usize = 9;

/// The traffic in one time bucket.
#[derive(Debug)]
pub(super) struct Block {
    /// Seconds of Unix time.
    pub(super) start: u64,
    bytes: Box<[u8]>,
}

/// The packed counts of one edge.
#[derive(Clone, Copy, Debug)]
pub(super) struct Packed<'a>(&'a [u8]);

impl Block {
    pub(super) fn new(start: u64, edges: &BTreeMap<EdgeId, Traffic>) -> Self {
        let mut bytes = Vec::new();
        let mut counts = Vec::new();
        let mut last = 0;
        for (id, traffic) in edges {
            counts.clear();
            pack(traffic, &mut counts);
            encode_varint(id - last, &mut bytes);
            encode_varint(counts.len() as u64, &mut bytes);
            bytes.extend_from_slice(&counts);
            last = *id;
        }
        Self { start, bytes: bytes.into() }
    }

    /// Bytes in memory.
    pub(super) fn size(&self) -> usize {
        size_of::<Self>() + self.bytes.len()
    }

    /// The edges with traffic.
    pub(super) fn edges(&self) -> impl Iterator<Item = (EdgeId, Packed<'_>)> {
        let mut rest = &*self.bytes;
        let mut last = 0;
        std::iter::from_fn(move || {
            last += decode_varint(&mut rest).ok()?;
            let length = usize::try_from(decode_varint(&mut rest).ok()?).ok()?;
            let (counts, after) = rest.split_at_checked(length)?;
            rest = after;
            Some((last, Packed(counts)))
        })
    }
}

impl Packed<'_> {
    /// Adds the counts to `traffic`.
    pub(super) fn add_to(self, traffic: &mut Traffic) {
        let mut rest = self.0;
        let mut present = decode_varint(&mut rest).unwrap_or_default();
        if traffic.durations.len() <= DurationHistogram::MESH.len() {
            traffic.durations.resize(DurationHistogram::MESH.len() + 1, 0);
        }
        while present != 0 {
            let index = present.trailing_zeros() as usize;
            present &= present - 1;
            let Ok(more) = decode_varint(&mut rest) else { return };
            let count = match index.checked_sub(SCALAR_COUNTERS) {
                None => class(traffic, index),
                Some(bucket) => traffic.durations.get_mut(bucket),
            };
            if let Some(count) = count {
                *count = count.saturating_add(more);
            }
        }
    }
}

fn pack(traffic: &Traffic, bytes: &mut Vec<u8>) {
    let Traffic { succeeded, client_errors, server_errors, no_response, request_bytes, response_bytes, .. } = traffic;
    let classes = [succeeded, client_errors, server_errors, no_response, request_bytes, response_bytes];
    let others = [&traffic.connections, &traffic.closed_connections, &traffic.duration_micros];
    let durations = traffic.durations.iter().take(DurationHistogram::MESH.len() + 1);
    let counts = classes.into_iter().chain(others).chain(durations).enumerate().filter(|(_, count)| **count > 0);
    encode_varint(counts.clone().fold(0, |present, (index, _)| present | 1 << index), bytes);
    counts.for_each(|(_, count)| encode_varint(*count, bytes));
}

/// The count at this position of [`pack`].
fn class(traffic: &mut Traffic, index: usize) -> Option<&mut u64> {
    let Traffic { succeeded, client_errors, server_errors, no_response, request_bytes, response_bytes, .. } = traffic;
    let classes = [succeeded, client_errors, server_errors, no_response, request_bytes, response_bytes];
    let others = [&mut traffic.connections, &mut traffic.closed_connections, &mut traffic.duration_micros];
    classes.into_iter().chain(others).nth(index)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packed_counts_round_trip_and_are_small() {
        let mut durations = vec![0; DurationHistogram::MESH.len() + 1];
        (durations[2], durations[19]) = (300, 1);
        let busy = Traffic {
            succeeded: 290,
            no_response: 11,
            response_bytes: 1 << 40,
            connections: 3,
            closed_connections: u64::MAX,
            duration_micros: 3_600_900_000,
            durations,
            ..Traffic::default()
        };
        let quiet = Traffic { succeeded: 1, durations: vec![0, 0, 1], ..Traffic::default() };
        let edges = BTreeMap::from([(3, busy.clone()), (700, quiet)]);
        let block = Block::new(60, &edges);
        let found: Vec<_> = block.edges().collect();
        assert_eq!(found.iter().map(|(id, _)| *id).collect::<Vec<_>>(), [3, 700]);
        let mut sum = Traffic::default();
        found[0].1.add_to(&mut sum);
        assert_eq!(sum, busy);
        found[1].1.add_to(&mut sum);
        assert_eq!((sum.succeeded, sum.durations[2]), (291, 301));
        assert_eq!(found[1].1.0.len(), 4, "two counts, and a bitmap of two bytes");
    }
}
