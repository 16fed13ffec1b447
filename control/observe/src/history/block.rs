//! The counts of all edges in one time bucket, packed.
//!
//! For each edge with traffic, in the order of their IDs: the delta to the previous ID, the length of the rest,
//! a bitmap of the non-zero counters and gauges, those values, and for each map its length and its entries, with the delta of
//! each key. All are varints.

use std::collections::BTreeMap;

use prost::encoding::{decode_varint, encode_varint};
use proto::{mesh::Traffic, traffic_fields};

/// The ID of an edge. It is never reused.
pub(super) type EdgeId = u64;

/// The bit of the first gauge. Those below are for counters.
const GAUGES_BIT: u32 = 21;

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
    /// Adds the counts to `traffic`, which is of another time. So gauges keep their peak.
    pub(super) fn add_to(self, traffic: &mut Traffic) {
        let mut rest = self.0;
        let mut next = || decode_varint(&mut rest).unwrap_or_default();
        let present = next();
        for (bit, counter) in (0..).zip(traffic_fields!(counters: &mut traffic)) {
            if present >> bit & 1 == 1 {
                *counter = counter.saturating_add(next());
            }
        }
        for (bit, gauge) in (GAUGES_BIT..).zip(traffic_fields!(gauges: &mut traffic)) {
            if present >> bit & 1 == 1 {
                *gauge = next().max(*gauge);
            }
        }
        for map in traffic_fields!(maps: &mut traffic) {
            let mut key = 0_u64;
            for _ in 0..next().min(self.0.len() as u64) {
                key = key.saturating_add(next());
                let count = map.entry(key).or_default();
                *count = count.saturating_add(next());
            }
        }
    }
}

fn pack(traffic: &Traffic, bytes: &mut Vec<u8>) {
    let counters = (0..).zip(traffic_fields!(counters: &traffic));
    let values = counters.chain((GAUGES_BIT..).zip(traffic_fields!(gauges: &traffic))).filter(|(_, value)| **value > 0);
    encode_varint(values.clone().fold(0, |present, (bit, _)| present | 1 << bit), bytes);
    values.for_each(|(_, value)| encode_varint(*value, bytes));
    for map in traffic_fields!(maps: &traffic) {
        encode_varint(map.len() as u64, bytes);
        let mut last = 0;
        for (key, count) in map {
            encode_varint(key - std::mem::replace(&mut last, *key), bytes);
            encode_varint(*count, bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::counts::traffic;

    #[test]
    fn packed_counts_round_trip_and_are_small() {
        let mut busy =
            Traffic { statuses: [(200, 290), (503, 11)].into(), ..traffic(&[(300, 11, 3), (1, 0, 3_600_000)]) };
        let values = [u64::MAX, 1 << 40].into_iter().chain(1..);
        traffic_fields!(counters: &mut busy).into_iter().zip(values).for_each(|(counter, value)| *counter = value);
        traffic_fields!(gauges: &mut busy).into_iter().zip(7..).for_each(|(gauge, value)| *gauge = value);
        let quiet = Traffic { server_errors: 1, open_connections: 2, ..Traffic::default() };
        let edges = BTreeMap::from([(3, busy.clone()), (700, quiet)]);
        let block = Block::new(60, &edges);
        let found: Vec<_> = block.edges().collect();
        assert_eq!(found.iter().map(|(id, _)| *id).collect::<Vec<_>>(), [3, 700]);
        let mut sum = Traffic::default();
        found[0].1.add_to(&mut sum);
        assert_eq!(sum, busy);
        found[1].1.add_to(&mut sum);
        assert_eq!((sum.server_errors, sum.open_connections), (2, 7), "a gauge keeps its peak");
        assert_eq!(found[1].1.0.len(), 9, "a bitmap of four bytes, two values, and three empty maps");
    }
}
