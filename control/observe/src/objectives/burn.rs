//! Burn rates: how fast an SLO's error budget is spent.
//!
//! - The windows and thresholds are those of Google's SRE workbook, "Alerting on SLOs": a budget burns only if it does
//!   so over a long and over a short window. So neither a short outage counts, nor one that is over.

use std::time::Duration;

use proto::mesh::{BurnRate, ObjectiveState};
use resources::kinds::objective::SloSettings;

use super::{
    sli::{self, SliCounts},
    sums::RequestSums,
};
use crate::{
    counts::number,
    states::SloState::{self, FastBurn, NoTraffic, SlowBurn},
};

const MINUTE: Duration = Duration::from_mins(1);
const HOUR: Duration = Duration::from_hours(1);

/// The minimum number of failed requests in the long window.
const BAD_MIN: u64 = 10;

/// A long and a short window. Above `threshold` in both, the budget burns.
struct BurnWindows {
    long: Duration,
    short: Duration,
    threshold: f64,
    state: SloState,
}

const PAIRS: [BurnWindows; 3] = [
    BurnWindows { long: HOUR, short: MINUTE.saturating_mul(5), threshold: 14.4, state: FastBurn },
    BurnWindows { long: HOUR.saturating_mul(6), short: MINUTE.saturating_mul(30), threshold: 6.0, state: FastBurn },
    BurnWindows { long: HOUR.saturating_mul(72), short: HOUR.saturating_mul(6), threshold: 1.0, state: SlowBurn },
];

/// The state of an SLO at a minute of Unix time.
pub(super) fn state(
    name: &(String, String),
    settings: &SloSettings,
    sums: &RequestSums,
    minute: u64,
) -> ObjectiveState {
    let total = sums.within(minute, settings.window);
    let rate = |counts| rate(settings, counts);
    let pairs = || PAIRS.iter().filter(|pair| pair.long <= settings.window.max(HOUR));
    let burns = pairs().find(|pair| {
        let long = sums.within(minute, pair.long);
        let short = sums.within(minute, pair.short);
        long.bad() >= BAD_MIN && rate(long) >= pair.threshold && rate(short) >= pair.threshold
    });
    let mut windows: Vec<_> = pairs().flat_map(|pair| [pair.long, pair.short]).collect();
    windows.sort();
    windows.dedup();
    let burn_rates = windows.into_iter().map(|window| BurnRate {
        window_seconds: u32::try_from(window.as_secs()).unwrap_or(u32::MAX),
        rate: rate(sums.within(minute, window)),
    });
    ObjectiveState {
        namespace: name.0.clone(),
        name: name.1.clone(),
        service: settings.host.clone(),
        description: sli::text(settings),
        // Removes the floating-point error of the division by 100.
        target: (settings.target * 1e9).round() / 1e9,
        observed: number(total.good) / number(total.all.max(1)),
        budget_remaining: 1.0 - rate(total),
        requests: total.all,
        burn_rates: burn_rates.collect(),
        state: if total.all == 0 { NoTraffic } else { burns.map_or(SloState::Ok, |pair| pair.state) }.to_string(),
    }
}

/// The burn rate of these requests. At 1, the error budget lasts exactly for the SLO's window.
fn rate(settings: &SloSettings, counts: SliCounts) -> f64 {
    // A target of 100 % leaves no budget. One failed request spends it.
    counts.error_rate() / (1.0 - settings.target).max(f64::EPSILON)
}

/// Formats the length of a window for a label, for example `5m`, `1h` or `3d`.
pub(super) fn window_label(seconds: u64) -> String {
    match seconds {
        0..3600 => format!("{}m", seconds / 60),
        3600..86_400 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use resources::kinds::objective::Sli;

    use super::*;

    const NOW: u64 = 30_000_000;

    /// The state of an SLO of 99 %, if these shares of a hundred requests a minute fail: in the last 40 minutes, the
    /// hour before that, and earlier.
    fn with_bad(bad: [u64; 3]) -> ObjectiveState {
        let settings = SloSettings { host: "orders".into(), sli: Sli::Availability, target: 0.99, window: HOUR * 720 };
        let minutes = (0..360).map(|ago| {
            let bad = bad[match ago {
                0..40 => 0,
                40..100 => 1,
                _ => 2,
            }];
            (NOW - ago, SliCounts { good: 100 - bad, all: 100 })
        });
        let mut sums = RequestSums::default();
        sums.set(0, minutes.collect());
        sums.close(NOW, settings.window);
        state(&("default".into(), "orders".into()), &settings, &sums, NOW)
    }

    #[test]
    fn a_burn_needs_both_windows_above_the_threshold() {
        let cases = [
            ([0, 0, 0], "ok"),
            ([50, 20, 0], "fast burn"),
            ([0, 90, 0], "slow burn"), // It is over.
            ([2, 0, 0], "ok"),         // It has just begun.
            ([7, 7, 7], "fast burn"),
            ([2, 2, 2], "slow burn"),
        ];
        for (bad, expected) in cases {
            assert_eq!(with_bad(bad).state, expected, "{bad:?}");
        }
    }

    #[test]
    fn the_budget_is_what_may_still_fail() {
        let state = with_bad([1, 1, 1]);
        assert!(state.budget_remaining.abs() < 1e-9, "{}", state.budget_remaining);
        assert!((state.observed - 0.99).abs() < 1e-9 && state.requests == 36_000);
        let rates: Vec<_> = state.burn_rates.iter().map(|burn| window_label(burn.window_seconds.into())).collect();
        assert_eq!(rates, ["5m", "30m", "1h", "6h", "3d"]);
    }
}
