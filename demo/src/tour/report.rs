//! The report of the tour, with the expected and the measured result of each step.

use std::time::Duration;

use crate::terminal::Terminal;

/// The result of a step.
#[derive(Clone, Debug)]
pub(super) struct StepResult {
    pub(super) step: &'static str,
    pub(super) expected: String,
    pub(super) measured: String,
    /// The propagation delay, if the step changed a route.
    pub(super) propagation: Option<Duration>,
    pub(super) passed: bool,
}

/// The results so far.
#[derive(Debug)]
pub(super) struct Report {
    terminal: Terminal,
    steps: usize,
    failures: usize,
}

impl Report {
    pub(super) fn new(terminal: Terminal) -> Self {
        Self { terminal, steps: 0, failures: 0 }
    }

    /// Counts a result and prints it.
    pub(super) fn add(&mut self, result: StepResult) {
        let StepResult { step, expected, measured, propagation, passed } = result;
        let line = format!("{step}: {measured}");
        self.steps += 1;
        if passed {
            self.terminal.passed(&line);
        } else {
            self.failures += 1;
            self.terminal.failed(&line);
        }
        self.terminal.line(&format!("      expected: {expected}"));
        if let Some(delay) = propagation.map(types::rounded_duration) {
            self.terminal.line(&format!("      propagation: {delay} from the apply to the new route's first response"));
        }
    }

    /// Prints the total, or fails if a step has failed.
    pub(super) fn conclude(self) -> anyhow::Result<()> {
        let Self { terminal, steps, failures } = self;
        anyhow::ensure!(failures == 0, "{failures} of {steps} steps of the tour failed");
        terminal.line(&format!("\nAll {steps} steps of the tour passed."));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_failed_step_fails_the_tour() {
        let mut report = Report::new(Terminal::stdout());
        for passed in [false, true] {
            let [expected, measured] = ["this", "that"].map(str::to_owned);
            report.add(StepResult { step: "a step", expected, measured, propagation: None, passed });
        }
        assert_eq!(report.conclude().unwrap_err().to_string(), "1 of 2 steps of the tour failed");
    }
}
