//! The demo's output: progress, suggestions and results.
//!
//! - It is coloured on a terminal only, and not if `NO_COLOR` is set.
//! - The demo continues when its output is closed.

use std::{
    env,
    io::{IsTerminal, Write, stdout},
    time::Instant,
};

const BOLD: &str = "1";
const DIM: &str = "2";
const GREEN: &str = "32";
const RED: &str = "31";

/// Prints to standard output.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Terminal {
    /// Whether the output is coloured.
    colour: bool,
}

impl Terminal {
    /// Detects whether standard output takes colours.
    pub(crate) fn stdout() -> Self {
        Self { colour: stdout().is_terminal() && env::var_os("NO_COLOR").is_none() }
    }

    /// Prints a title after an empty line.
    pub(crate) fn heading(self, text: &str) {
        self.line(&format!("\n{}", self.paint(BOLD, text)));
    }

    /// Prints a line.
    #[expect(clippy::unused_self, reason = "callers need not know that it is always standard output")]
    pub(crate) fn line(self, text: &str) {
        // The demo continues when its output is closed.
        let _ = writeln!(stdout().lock(), "{text}");
    }

    /// Prints a finished step and its duration.
    pub(crate) fn done(self, what: &str, since: Instant) {
        let elapsed = self.paint(DIM, &types::rounded_duration(since.elapsed()));
        self.line(&format!("  {} {what} {elapsed}", self.paint(GREEN, "✓")));
    }

    /// Prints a successful check.
    pub(crate) fn passed(self, what: &str) {
        self.line(&format!("  {} {what}", self.paint(GREEN, "✓")));
    }

    /// Prints a failed check.
    pub(crate) fn failed(self, what: &str) {
        self.line(&format!("  {} {what}", self.paint(RED, "✗")));
    }

    /// Makes text bold.
    pub(crate) fn bold(self, text: &str) -> String {
        self.paint(BOLD, text)
    }

    fn paint(self, style: &str, text: &str) -> String {
        if self.colour { format!("\u{1b}[{style}m{text}\u{1b}[0m") } else { text.to_owned() }
    }
}
