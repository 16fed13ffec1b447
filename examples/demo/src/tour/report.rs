//! The table of the tour, with the expected and the measured result of each step.

use std::time::Duration;

use comfy_table::{Cell, Color, ContentArrangement, Table, presets::UTF8_BORDERS_ONLY};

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
    rows: Vec<StepResult>,
}

impl Report {
    pub(super) fn new(terminal: Terminal) -> Self {
        Self { terminal, rows: Vec::new() }
    }

    /// Adds a result and prints it.
    pub(super) fn add(&mut self, row: StepResult) {
        let line = format!("{}: {}", row.step, row.measured);
        if row.passed {
            self.terminal.passed(&line);
        } else {
            self.terminal.failed(&format!("{line} (expected {})", row.expected));
        }
        self.rows.push(row);
    }

    pub(super) fn steps(&self) -> usize {
        self.rows.len()
    }

    pub(super) fn failures(&self) -> usize {
        self.rows.iter().filter(|row| !row.passed).count()
    }

    /// Prints the table.
    pub(super) fn print(&self) {
        self.terminal.line(&format!("\n{}", self.table()));
        self.terminal.line("  propagation: time from the apply call to the first response by the new route");
    }

    fn table(&self) -> Table {
        let mut table = Table::new();
        table.load_preset(UTF8_BORDERS_ONLY).set_content_arrangement(ContentArrangement::Dynamic);
        if !self.terminal.colour {
            table.force_no_tty().set_width(TABLE_WIDTH);
        }
        table.set_header(["", "step", "expected", "measured", "propagation", "result"]);
        for (index, row) in self.rows.iter().enumerate() {
            let (result, color) = if row.passed { ("ok", Color::Green) } else { ("FAILED", Color::Red) };
            table.add_row([
                Cell::new(index + 1),
                Cell::new(row.step),
                Cell::new(&row.expected),
                Cell::new(&row.measured),
                Cell::new(row.propagation.map(types::rounded_duration).unwrap_or_default()),
                Cell::new(result).fg(color),
            ]);
        }
        table
    }
}

/// Width without a terminal.
const TABLE_WIDTH: u16 = 140;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failing_row_is_marked_and_counted() {
        let row = |passed| StepResult {
            step: "a step",
            expected: "this".to_owned(),
            measured: "that".to_owned(),
            propagation: Some(Duration::from_micros(3_200)),
            passed,
        };
        let mut report = Report::new(Terminal::stdout());
        report.add(row(true));
        report.add(row(false));
        assert_eq!((report.steps(), report.failures()), (2, 1));
        let text = report.table().to_string();
        assert_eq!((text.matches("FAILED").count(), text.matches("3.2 ms").count()), (1, 2), "{text}");
    }
}
