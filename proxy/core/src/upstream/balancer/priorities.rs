//! How requests are distributed among priorities. Source: Envoy's documentation, "Priority levels" and "Panic
//! threshold".
//!
//! - A priority takes all remaining load while 72 % of its endpoints are healthy. With fewer, load spills over to the
//!   next one.
//! - Below 100 % total availability, a priority with too few healthy endpoints enters panic mode: it uses its unhealthy
//!   ones, too.

/// Envoy's default overprovisioning factor: healthy endpoints are assumed to handle this percentage of their usual
/// load.
const OVERPROVISIONING: usize = 140;

/// The endpoints of a priority or locality. There is at least one.
#[derive(Clone, Copy, Debug)]
pub(super) struct HostCounts {
    pub(super) healthy: usize,
    pub(super) all: usize,
}

/// The load of one priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Load {
    pub(super) percent: usize,
    pub(super) panics: bool,
}

impl HostCounts {
    /// The percentage of their share that the endpoints can take. It is 0 only if none is healthy.
    pub(super) fn availability(self) -> usize {
        (OVERPROVISIONING * self.healthy / self.all).clamp(self.healthy.min(1), 100)
    }
}

/// The load of each priority. The percentages add up to 100, or to 0 if no endpoint can be used.
pub(super) fn loads(priorities: &[HostCounts], panic_threshold: usize) -> Vec<Load> {
    let availability = priorities.iter().map(|count| count.availability()).sum::<usize>().min(100);
    let panics = |count: &HostCounts| availability < 100 && count.healthy * 100 < panic_threshold * count.all;
    let all_panic = priorities.iter().all(panics);
    let total = if all_panic { priorities.iter().map(|count| count.all).sum() } else { availability };
    let mut loads = Vec::new();
    let mut left = 100;
    for count in priorities {
        let size = if all_panic { count.all } else { count.availability() };
        let percent = (size * 100 / total.max(1)).min(left);
        left -= percent;
        loads.push(Load { percent, panics: panics(count) });
    }
    if let Some(first) = priorities.iter().position(|count| all_panic || count.healthy > 0) {
        loads[first].percent += left;
    }
    loads
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn load_spills_over_as_health_declines() {
        for (healthy, panic_threshold, percents, panics) in [
            ([100, 100, 100], 0, [100, 0, 0], [false; 3]),
            ([72, 100, 100], 0, [100, 0, 0], [false; 3]),
            ([50, 100, 100], 0, [70, 30, 0], [false; 3]),
            ([25, 25, 100], 50, [35, 35, 30], [false; 3]),
            ([0, 0, 1], 0, [0, 0, 100], [false; 3]),
            ([0, 0, 0], 0, [0, 0, 0], [false; 3]),
            ([5, 60, 0], 50, [8, 92, 0], [true, false, true]),
            ([0, 10, 0], 50, [34, 33, 33], [true; 3]),
        ] {
            let expected: Vec<_> =
                percents.into_iter().zip(panics).map(|(percent, panics)| Load { percent, panics }).collect();
            assert_eq!(
                loads(&healthy.map(|healthy| HostCounts { healthy, all: 100 }), panic_threshold),
                expected,
                "{healthy:?}"
            );
        }
    }
}
