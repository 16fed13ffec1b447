//! Runs many seeds, which must all pass; and some seeds twice, which must give the same result.
//!
//! - `MESHSTORE_SIM_SEEDS=1000` runs the seeds 1 to 1000.
//! - `MESHSTORE_SIM_SEED=7` runs seed 7 alone, and shows its logs.

use std::env;

use crate::processes::{RunResult, in_parallel, run};

/// Number of seeds by default. A seed takes about four seconds. `make test-all` and `make test-long` ask for more.
const SEEDS: u64 = 4;
/// Log filter for a single seed.
const LOG: &str = "info,turmoil=warn,openraft=warn";

fn number(name: &str) -> Option<u64> {
    env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name} is not a number: {text:?}")))
}

#[test]
fn all_seeds_pass() {
    if let Some(seed) = number("MESHSTORE_SIM_SEED") {
        let outcome = run(seed, None, Some(&env::var("RUST_LOG").unwrap_or_else(|_| LOG.to_owned())));
        println!("{}", outcome.stdout);
        assert!(outcome.passed, "seed {seed} failed");
        return;
    }
    let seeds: Vec<u64> = (1..=number("MESHSTORE_SIM_SEEDS").unwrap_or(SEEDS)).collect();
    let outcome = in_parallel(&seeds, |seed| {
        let outcome = run(*seed, None, None);
        println!("{}", outcome.stdout);
        outcome
    });
    let failed: Vec<u64> =
        seeds.iter().zip(&outcome).filter(|(_, outcome)| !outcome.passed).map(|(seed, _)| *seed).collect();
    assert!(failed.is_empty(), "seeds {failed:?} failed");
}

#[test]
fn a_seed_is_deterministic() {
    let seeds = [3, 4, 5, 11];
    let twice: Vec<u64> = seeds.iter().flat_map(|seed| [*seed; 2]).collect();
    let outcome: Vec<RunResult> = in_parallel(&twice, |seed| run(*seed, None, None));
    for pair in outcome.chunks(2) {
        assert_eq!(pair[0].stdout, pair[1].stdout);
    }
}
