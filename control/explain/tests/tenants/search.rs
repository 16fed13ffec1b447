//! Runs a property, and checks that its cases were not vacuous.

use std::{cell::RefCell, collections::BTreeSet};

use proptest::{
    strategy::Strategy,
    test_runner::{Config, RngSeed, TestCaseResult, TestRunner},
};

/// A shorter run may miss a situation by chance.
const CASES_FOR_WITNESSES: u32 = 256;

/// The situations that the cases have reached.
#[derive(Default)]
pub(crate) struct Witnesses(BTreeSet<&'static str>);

impl Witnesses {
    pub(crate) fn note(&mut self, situation: &'static str, is_reached: bool) {
        self.0.extend(is_reached.then_some(situation));
    }
}

/// Fails with the shrunk case that violates the property, or if no case has reached one of the `situations`.
pub(crate) fn search<S: Strategy>(
    cases: &S,
    situations: &[&'static str],
    property: impl FnMut(S::Value, &mut Witnesses) -> TestCaseResult,
) {
    // A stored seed would mean another case after each change of a grammar.
    let mut config = Config { failure_persistence: None, max_shrink_iters: 2_000, ..Config::default() };
    // The default run always has the same cases, so that it reaches all situations. A longer run draws new ones.
    if std::env::var_os("PROPTEST_CASES").is_none() {
        config.rng_seed = RngSeed::Fixed(1);
    }
    let is_short = config.cases < CASES_FOR_WITNESSES;
    let property = RefCell::new(property);
    let witnesses = RefCell::new(Witnesses::default());
    let result = TestRunner::new(config).run(cases, |case| (*property.borrow_mut())(case, &mut witnesses.borrow_mut()));
    let failure = result.err().map_or_default(|error| error.to_string());
    assert!(failure.is_empty(), "{failure}");
    for situation in situations {
        assert!(is_short || witnesses.borrow().0.contains(situation), "in no case {situation}");
    }
}
