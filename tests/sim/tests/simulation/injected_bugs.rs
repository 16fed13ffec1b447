//! Checks that the simulation finds each injected bug within a number of seeds, and that the same seed passes without
//! the bug.
//!
//! - `MESHSTORE_TEST_LONG=1` tries all bugs. Otherwise one for each of four crates is tried, which a few seeds find.

use std::env;

use crate::processes::{in_parallel, run};
use types::Bug;

/// The bugs of a quick run.
const QUICK: [Bug; 4] = [Bug::VoteNotPersisted, Bug::StateNotSynced, Bug::EventLost, Bug::LeaseNotRevoked];

/// Seeds that are tried for each bug.
const SEEDS_MAX: u64 = 300;

#[test]
fn every_injected_bug_is_found() {
    let is_long = env::var("MESHSTORE_TEST_LONG").is_ok_and(|value| !matches!(value.as_str(), "" | "0"));
    let bugs = if is_long { &Bug::ALL[..] } else { &QUICK };
    let found = in_parallel(bugs, |bug| {
        let name = format!("{bug:?}");
        let failed =
            (1..=SEEDS_MAX).map(|seed| (seed, run(seed, Some(&name), None))).find(|(_, outcome)| !outcome.passed);
        let Some((seed, outcome)) = failed else {
            println!("{name}: NOT FOUND");
            return false;
        };
        let what = outcome.stdout.lines().find(|line| line.starts_with("- ")).unwrap_or("it crashed");
        println!("{name}: seed {seed}: {what}");
        let control = run(seed, None, None);
        assert!(control.passed, "seed {seed} fails without {name}, too:\n{}", control.stdout);
        true
    });
    let missed: Vec<_> = bugs.iter().zip(found).filter(|(_, found)| !found).map(|(bug, _)| bug).collect();
    assert!(missed.is_empty(), "not found in {SEEDS_MAX} seeds: {missed:?}");
}
