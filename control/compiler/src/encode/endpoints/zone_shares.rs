//! The arithmetic of zone-aware load balancing. Source: Envoy's documentation, "Zone aware routing".
//!
//! Let `c` be a zone's part of the callers, and `e` its part of the endpoints.
//!
//! - A caller keeps `min(1, e / c)` of its calls in its own zone. More would overload that zone's endpoints.
//! - The other zones divide the rest in proportion to their unused capacity, which is `max(0, e - c)`.
//! - So if all callers send equally much, all endpoints get the same load.

use std::collections::BTreeMap;

/// The share of a zone that gets all calls.
const WHOLE: u32 = 10_000;

/// The share of each zone of `endpoints` in the calls from the zone `own`. Both maps have weights of any scale, by
/// zone. `None` if `callers` has none in that zone, since the shares would then leave no room for its calls.
pub(super) fn of_caller(
    own: &str,
    callers: &BTreeMap<String, usize>,
    endpoints: &BTreeMap<String, u64>,
) -> Option<BTreeMap<String, u32>> {
    let all_callers: u128 = callers.values().map(|weight| *weight as u128).sum();
    let all_endpoints: u128 = endpoints.values().copied().map(u128::from).sum();
    // `demand` is a zone's part of the callers, and `capacity` its part of the endpoints. Each is multiplied by both
    // totals, to stay an integer.
    let demand = |zone: &str| callers.get(zone).map_or(0, |weight| *weight as u128 * all_endpoints);
    let capacity = |zone: &str| endpoints.get(zone).map_or(0, |weight| u128::from(*weight) * all_callers);
    let unused = |zone: &str| capacity(zone).saturating_sub(demand(zone));
    let whole = u128::from(WHOLE);
    let kept = (whole * capacity(own)).checked_div(demand(own))?.min(whole);
    let all_unused: u128 = endpoints.keys().map(|zone| unused(zone)).sum();
    let share = |zone: &str| if zone == own { kept } else { (whole - kept) * unused(zone) / all_unused.max(1) };
    Some(endpoints.keys().map(|zone| (zone.clone(), u32::try_from(share(zone)).unwrap_or(WHOLE))).collect())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The zones `0`, `1` and so on, without those whose count is 0.
    fn by_zone<T: From<u8>>(counts: impl Iterator<Item = u8>) -> BTreeMap<String, T> {
        counts
            .enumerate()
            .filter(|(_, count)| *count > 0)
            .map(|(zone, count)| (zone.to_string(), count.into()))
            .collect()
    }

    proptest! {
        #[test]
        fn the_load_is_equal_and_no_call_leaves_its_zone_needlessly(
            zones in prop::collection::vec((0..20_u8, 0..20_u8), 1..6),
        ) {
            let total = |count: fn(&(u8, u8)) -> u8| zones.iter().map(count).map(f64::from).sum::<f64>();
            let all_callers = total(|zone| zone.0);
            let all_endpoints = total(|zone| zone.1);
            prop_assume!(all_callers > 0.0 && all_endpoints > 0.0);
            let callers = by_zone(zones.iter().map(|zone| zone.0));
            let endpoints = by_zone(zones.iter().map(|zone| zone.1));
            // The part of all calls that goes from one zone to another.
            let flow = |from: usize, to: usize| {
                let shares = of_caller(&from.to_string(), &callers, &endpoints).unwrap_or_default();
                let share = shares.get(&to.to_string()).copied().unwrap_or_default();
                f64::from(zones[from].0) / all_callers * f64::from(share) / f64::from(WHOLE)
            };
            for (zone, (own_callers, own_endpoints)) in zones.iter().enumerate() {
                let demand = f64::from(*own_callers) / all_callers;
                let capacity = f64::from(*own_endpoints) / all_endpoints;
                let load: f64 = (0..zones.len()).map(|from| flow(from, zone)).sum();
                prop_assert!((load - capacity).abs() < 0.001, "zone {zone} has the load {load}");
                prop_assert!((flow(zone, zone) - demand.min(capacity)).abs() < 0.001, "zone {zone}");
                prop_assert_eq!(of_caller(&zone.to_string(), &callers, &endpoints).is_some(), *own_callers > 0);
            }
        }
    }
}
