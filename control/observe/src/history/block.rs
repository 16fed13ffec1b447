//! The counts of all edges in one time bucket, packed.
//!
//! For each edge with traffic, in the order of their indexes: the delta to the previous index, the length of the rest,
//! a bitmap of the non-zero counters and gauges, those values, and for each map its length and its entries, with the
//! delta of each key. All are varints.
//!
//! Blocks are stored, and members of two releases replicate each other's files. A reader skips the maps that it does
//! not know, so a new map may follow the last one. Any other change needs a new version of the files.

use prost::encoding::{decode_varint, encode_varint};
use proto::{
    mesh::{Outcome, Traffic},
    traffic_fields,
};

use crate::{counts::failures, inferred::convert_denials};

/// The bit of the first gauge. Those below are for counters.
const GAUGES_BIT: u32 = 21;

/// The traffic in one time bucket.
#[derive(PartialEq, prost::Message)]
pub(super) struct Block {
    /// Seconds of Unix time.
    #[prost(uint64, tag = "1")]
    pub(super) start: u64,
    /// The Unix time since which the member had received reports without a pause, at the bucket's first report.
    #[prost(uint64, tag = "2")]
    pub(super) since_millis: u64,
    #[prost(bytes = "vec", tag = "3")]
    bytes: Vec<u8>,
}

/// The packed counts of one edge.
#[derive(Clone, Copy, Debug)]
pub(super) struct PackedCounts<'a>(&'a [u8]);

impl Block {
    /// `edges`: by ascending index.
    pub(super) fn new<'a>(start: u64, since_millis: u64, edges: impl Iterator<Item = (usize, &'a Traffic)>) -> Self {
        let mut bytes = Vec::new();
        let mut counts = Vec::new();
        let mut last = 0;
        for (index, traffic) in edges {
            counts.clear();
            pack(traffic, &mut counts);
            encode_varint((index - last) as u64, &mut bytes);
            encode_varint(counts.len() as u64, &mut bytes);
            bytes.extend_from_slice(&counts);
            last = index;
        }
        bytes.shrink_to_fit();
        Self { start, since_millis, bytes }
    }

    /// Bytes in memory.
    pub(super) fn size(&self) -> usize {
        size_of::<Self>() + self.bytes.len()
    }

    /// The edges with traffic.
    pub(super) fn edges(&self) -> impl Iterator<Item = (usize, PackedCounts<'_>)> {
        let mut rest = &*self.bytes;
        let mut last = 0_usize;
        std::iter::from_fn(move || {
            last = last.checked_add(usize::try_from(decode_varint(&mut rest).ok()?).ok()?)?;
            let length = usize::try_from(decode_varint(&mut rest).ok()?).ok()?;
            let (counts, after) = rest.split_at_checked(length)?;
            rest = after;
            Some((last, PackedCounts(counts)))
        })
    }
}

impl PackedCounts<'_> {
    /// Adds the counts to `traffic`, which is of another time. So gauges keep their peak. Returns the packed gauges.
    pub(super) fn add_to(self, traffic: &mut Traffic) -> [u64; 4] {
        let errors = |traffic: &Traffic| failures(traffic).saturating_add(traffic.failed_connections);
        let errors_before = errors(traffic);
        let mut rest = self.0;
        let mut is_truncated = false;
        let mut next = || decode_varint(&mut rest).inspect_err(|_| is_truncated = true).unwrap_or_default();
        let present = next();
        for (bit, counter) in (0..).zip(traffic_fields!(counters: &mut traffic)) {
            if present >> bit & 1 == 1 {
                *counter = counter.saturating_add(next());
            }
        }
        let mut gauges = [0; 4];
        for ((bit, peak), gauge) in (GAUGES_BIT..).zip(traffic_fields!(gauges: &mut traffic)).zip(&mut gauges) {
            if present >> bit & 1 == 1 {
                *gauge = next();
                *peak = (*peak).max(*gauge);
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
        // The counts of release 0.4.0 end before the map of outcomes, and do not say why a call has failed.
        if is_truncated {
            traffic.add_outcome(Outcome::Unknown, errors(traffic) - errors_before);
            convert_denials(traffic);
        }
        gauges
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
        busy.add_outcome(Outcome::Limited, 25);
        let values = [u64::MAX, 1 << 40].into_iter().chain(1..);
        traffic_fields!(counters: &mut busy).into_iter().zip(values).for_each(|(counter, value)| *counter = value);
        traffic_fields!(gauges: &mut busy).into_iter().zip(7..).for_each(|(gauge, value)| *gauge = value);
        let quiet = Traffic { server_errors: 1, open_connections: 2, ..Traffic::default() };
        let block = Block::new(60, 0, [(3, &busy), (700, &quiet)].into_iter());
        let found: Vec<_> = block.edges().collect();
        assert_eq!(found.iter().map(|(id, _)| *id).collect::<Vec<_>>(), [3, 700]);
        let mut sum = Traffic::default();
        found[0].1.add_to(&mut sum);
        assert_eq!(sum, busy);
        found[1].1.add_to(&mut sum);
        assert_eq!((sum.server_errors, sum.open_connections), (2, 7), "a gauge keeps its peak");
        assert_eq!(found[1].1.0.len(), 10, "a bitmap of four bytes, two values, and four empty maps");
    }

    #[test]
    fn the_counts_of_release_0_4_get_outcomes() {
        // The bitmap has the counters 0, 1, 2 and 8: 5 successes, 3 client errors, 1 server error and 2 denials. Of the
        // three maps, only the second has an entry: 3 times status 403.
        let stored = [0x87, 0x02, 5, 3, 1, 2, 0, 1, 0x93, 0x03, 3, 0];
        let mut traffic = Traffic::default();
        PackedCounts(&stored).add_to(&mut traffic);
        let expected = Traffic {
            succeeded: 5,
            client_errors: 1,
            server_errors: 1,
            statuses: [(403, 1)].into(),
            outcomes: [(Outcome::Unknown.key(), 1), (Outcome::Denied.key(), 2)].into(),
            ..Traffic::default()
        };
        assert_eq!(traffic, expected);
    }
}
