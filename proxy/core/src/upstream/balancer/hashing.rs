//! Consistent hashing: ring hash (Karger et al., 1997) or a Maglev table (Eisenbud et al., 2016).
//!
//! - For the same endpoints, a hash maps to the same one as in Envoy. That fixes the hash keys and the rounding.
//!   Source: Envoy's `ring_hash` and `maglev` load balancers.

use xds::{ConsistentHash, xxhash};

/// Maps a hash to the index of a host.
#[derive(Debug)]
pub(super) enum ConsistentHashTable {
    /// Points in order, each with its host. A hash maps to the next point on the ring.
    Ring(Vec<(u64, u32)>),
    Maglev(Vec<u32>),
}

impl ConsistentHashTable {
    /// `hosts`: the address and the normalized weight of each. The weights are above 0 and add up to 1.
    pub(super) fn new(kind: ConsistentHash, hosts: &[(String, f64)]) -> Self {
        match kind {
            ConsistentHash::Ring { size_min, size_max } => Self::Ring(ring(hosts, size_min, size_max)),
            ConsistentHash::Maglev { size } => Self::Maglev(maglev(hosts, size as usize)),
        }
    }

    /// The host for a hash. Later attempts map to other slots of the table.
    pub(super) fn host(&self, hash: u64, attempt: usize) -> usize {
        let host = match self {
            Self::Ring(points) => {
                points[(points.partition_point(|(point, _)| *point < hash) + attempt) % points.len()].1
            }
            Self::Maglev(table) => table[modulo(hash ^ (attempt as u64).wrapping_neg(), table.len())],
        };
        host as usize
    }
}

#[expect(clippy::cast_possible_truncation, reason = "the remainder fits in a usize")]
fn modulo(hash: u64, size: usize) -> usize {
    (hash % size as u64) as usize
}

fn ring(hosts: &[(String, f64)], size_min: u32, size_max: u32) -> Vec<(u64, u32)> {
    // The size gives the smallest weight a whole number of points.
    let least = hosts.iter().map(|(_, normalized_weight)| *normalized_weight).fold(1.0, f64::min);
    let size = ((least * f64::from(size_min)).ceil() / least).min(size_max.into());
    let mut points = Vec::new();
    let mut target_hashes = 0.0;
    for (host, (address, normalized_weight)) in (0..).zip(hosts) {
        target_hashes += size * normalized_weight;
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "from 0 to about `size_max`")]
        let count = target_hashes.ceil() as usize - points.len();
        points.extend((0..count).map(|number| (xxhash(0, format!("{address}_{number}").as_bytes()), host)));
    }
    points.sort_unstable();
    points
}

/// A host's permutation of all slots of a Maglev table. It reaches each one, because the size is a prime number.
struct Permutation {
    host: u32,
    slot: usize,
    skip: usize,
    normalized_weight: f64,
    /// The host claims a slot when `round * normalized_weight` reaches this target. The target then grows by the
    /// largest normalized weight.
    target_weight: f64,
}

fn maglev(hosts: &[(String, f64)], size: usize) -> Vec<u32> {
    const FREE: u32 = u32::MAX;
    let max_normalized_weight = hosts.iter().map(|(_, normalized_weight)| *normalized_weight).fold(0.0, f64::max);
    let permutations = (0..).zip(hosts).map(|(host, (address, normalized_weight))| {
        let [start, skip] = [0, 1].map(|seed| xxhash(seed, address.as_bytes()));
        Permutation {
            host,
            slot: modulo(start, size),
            skip: modulo(skip, size - 1) + 1,
            normalized_weight: *normalized_weight,
            target_weight: 0.0,
        }
    });
    let mut permutations: Vec<_> = permutations.collect();
    permutations.sort_by_key(|permutation| &hosts[permutation.host as usize].0);
    let mut table = vec![FREE; size];
    let mut free = size;
    let mut round = 0.0;
    while free > 0 {
        round += 1.0;
        for permutation in permutations
            .iter_mut()
            .filter(|permutation| round * permutation.normalized_weight >= permutation.target_weight)
            .take(free)
        {
            while table[permutation.slot] != FREE {
                permutation.slot = (permutation.slot + permutation.skip) % size;
            }
            table[permutation.slot] = permutation.host;
            permutation.target_weight += max_normalized_weight;
            free -= 1;
        }
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    const KINDS: [ConsistentHash; 2] =
        [ConsistentHash::Ring { size_min: 1_024, size_max: 1 << 20 }, ConsistentHash::Maglev { size: 65_537 }];

    /// The hosts of 1,000 keys.
    fn assigned(kind: ConsistentHash, normalized_weights: &[f64]) -> Vec<usize> {
        let hosts: Vec<_> = (1..)
            .zip(normalized_weights)
            .map(|(octet, normalized_weight)| (format!("10.0.0.{octet}:80"), *normalized_weight))
            .collect();
        let table = ConsistentHashTable::new(kind, &hosts);
        (0..1_000_u32).map(|key| table.host(xxhash(0, &key.to_le_bytes()), 0)).collect()
    }

    #[test]
    fn keys_are_spread_by_weight() {
        for kind in KINDS {
            let first = assigned(kind, &[0.25, 0.75]).into_iter().filter(|host| *host == 0).count();
            assert!((190..310).contains(&first), "{kind:?}: {first}");
        }
    }

    #[test]
    fn most_keys_stay_when_a_host_is_added() {
        for kind in KINDS {
            let before = assigned(kind, &[1.0 / 9.0; 9]);
            let after = assigned(kind, &[0.1; 10]);
            let moved = before.iter().zip(&after).filter(|(before, after)| before != after).count();
            assert!((60..230).contains(&moved), "{kind:?}: {moved}");
        }
    }

    #[test]
    fn a_table_may_be_smaller_than_its_cluster() {
        for kind in [ConsistentHash::Ring { size_min: 1, size_max: 2 }, ConsistentHash::Maglev { size: 2 }] {
            assert!(assigned(kind, &[0.25; 4]).iter().all(|host| *host < 4));
        }
    }
}
