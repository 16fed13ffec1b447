//! A progress bar on standard error, if that is a terminal.

use std::{
    io::{self, IsTerminal, Write},
    time::{Duration, Instant},
};

/// Width of the bar in characters.
const WIDTH: u64 = 30;
/// The bar appears after this time, and is updated at this interval.
const INTERVAL: Duration = Duration::from_millis(200);

/// A progress bar. It disappears when dropped.
#[derive(Debug)]
pub(crate) struct ProgressBar {
    /// Time of the next update. `None` without a terminal.
    next: Option<Instant>,
    drawn: bool,
    total: u64,
}

impl ProgressBar {
    /// Creates a bar that is full when the progress reaches `total`.
    pub(crate) fn new(total: u64) -> Self {
        Self { next: io::stderr().is_terminal().then(|| Instant::now() + INTERVAL), drawn: false, total: total.max(1) }
    }

    /// Updates the bar.
    pub(crate) fn show(&mut self, what: &str, done: u64) {
        if self.next.is_none_or(|next| Instant::now() < next) {
            return;
        }
        self.next = Some(Instant::now() + INTERVAL);
        self.drawn = true;
        // An error is ignored, because standard error may be closed.
        let _ = write!(io::stderr(), "\r{}", line(what, done, self.total));
    }
}

impl Drop for ProgressBar {
    fn drop(&mut self) {
        if self.drawn {
            let _ = write!(io::stderr(), "\r\x1b[K");
        }
    }
}

fn line(what: &str, done: u64, total: u64) -> String {
    let done = done.min(total);
    let part = |of: u64| usize::try_from(u128::from(done) * u128::from(of) / u128::from(total)).unwrap_or(0);
    let filled = part(WIDTH);
    let empty = usize::try_from(WIDTH).unwrap_or(0) - filled;
    format!("{what:<10} [{}{}] {:>3} %", "#".repeat(filled), " ".repeat(empty), part(100))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bar_has_a_fixed_width() {
        let cases = [(0, "  0 %", 0), (50, " 25 %", 7), (200, "100 %", 30), (999, "100 %", 30)];
        for (done, percent, filled) in cases {
            let line = line("loading", done, 200);
            assert!(line.ends_with(percent) && line.matches('#').count() == filled, "{line:?}");
            assert_eq!(line.len(), 49, "{line:?}");
        }
    }
}
