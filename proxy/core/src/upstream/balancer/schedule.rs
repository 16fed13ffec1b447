//! The order of weighted round robin.

use std::{cmp::Reverse, collections::BTreeMap};

/// Longest schedule; weights are scaled down to fit.
const SCHEDULE_MAX: u64 = 4_096;

/// One round of smooth weighted round robin: each index occurs as often as its weight, as evenly spread as possible.
pub(super) fn schedule(weights: &[u64]) -> Vec<u32> {
    let weights = scaled(weights);
    let total: i64 = weights.iter().sum();
    let mut groups = groups(&weights);
    let next = |_| {
        for group in &mut groups {
            group.current_weight += group.weight;
        }
        let chosen = groups.iter_mut().max_by_key(|group| (group.current_weight, Reverse(group.hosts[group.next])))?;
        Some(chosen.take(total))
    };
    (0..total).filter_map(next).collect()
}

/// Divides weights by their greatest common divisor, and scales them down so that the schedule is not too long.
fn scaled(weights: &[u64]) -> Vec<i64> {
    let divisor = weights.iter().copied().fold(0, gcd).max(1);
    let total: u64 = weights.iter().sum::<u64>() / divisor;
    let scale = |weight: &u64| (weight / divisor * SCHEDULE_MAX.min(total) / total.max(1)).max(1);
    weights.iter().map(|weight| i64::try_from(scale(weight)).unwrap_or(1)).collect()
}

/// Hosts of the same weight, which are picked in round-robin order. Only the next host of each group has to be compared
/// with other groups, so that many hosts cost little.
struct WeightGroup {
    weight: i64,
    hosts: Vec<u32>,
    next: usize,
    /// The current weight of the next host and those after it. The hosts before it have already lost the total.
    current_weight: i64,
}

impl WeightGroup {
    fn take(&mut self, total: i64) -> u32 {
        let host = self.hosts[self.next];
        self.next += 1;
        if self.next == self.hosts.len() {
            self.next = 0;
            self.current_weight -= total;
        }
        host
    }
}

fn groups(weights: &[i64]) -> Vec<WeightGroup> {
    let mut by_weight: BTreeMap<i64, Vec<u32>> = BTreeMap::new();
    for (host, weight) in weights.iter().enumerate() {
        by_weight.entry(*weight).or_default().push(u32::try_from(host).unwrap_or(u32::MAX));
    }
    by_weight.into_iter().map(|(weight, hosts)| WeightGroup { weight, hosts, next: 0, current_weight: 0 }).collect()
}

fn gcd(a: u64, b: u64) -> u64 {
    if b == 0 { a } else { gcd(b, a % b) }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    /// The textbook algorithm: in each step every host gains its weight, and the host with the highest current weight
    /// loses the total.
    fn textbook(weights: &[u64]) -> Vec<u32> {
        let weights = scaled(weights);
        let total: i64 = weights.iter().sum();
        let mut current_weight = vec![0; weights.len()];
        let mut next = |_| {
            current_weight.iter_mut().zip(&weights).for_each(|(current_weight, weight)| *current_weight += weight);
            let chosen = (0..current_weight.len())
                .max_by_key(|at| (current_weight[*at], Reverse(*at)))
                .expect("there are weights");
            current_weight[chosen] -= total;
            u32::try_from(chosen).expect("few")
        };
        (0..total).map(&mut next).collect()
    }

    #[test]
    fn a_schedule_follows_the_weights() {
        assert_eq!(schedule(&[1, 1, 1]), [0, 1, 2]);
        assert_eq!(schedule(&[10, 10]), [0, 1]);
        assert_eq!(schedule(&[5, 1, 1]), [0, 0, 1, 0, 2, 0, 0]);
        let long = schedule(&[1_000_000, 1]);
        assert!(long.len() as u64 <= SCHEDULE_MAX + 1 && long.contains(&1));
        assert_eq!(schedule(&[]), [] as [u32; 0]);
    }

    #[test]
    fn many_hosts_occur_as_often_as_their_weight() {
        let weights: Vec<u64> = (0..100_000).map(|host| if host == 7 { 1_000_000 } else { 1 }).collect();
        let mut occurrences = vec![0; weights.len()];
        for host in schedule(&weights) {
            occurrences[host as usize] += 1;
        }
        assert_eq!(occurrences, scaled(&weights));
        assert!(occurrences[7] > 3_000, "{}", occurrences[7]);
    }

    proptest! {
        #[test]
        fn schedules_equal_the_textbook_ones(weights in vec(prop_oneof![3 => 1..5_u64, 1 => 1..1_000_u64], 1..40)) {
            prop_assert_eq!(schedule(&weights), textbook(&weights));
        }
    }
}
