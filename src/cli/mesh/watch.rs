//! Output for a time window, which is printed once or each second.

use std::{
    io::{self, IsTerminal, Write},
    time::Duration,
};

use client::mesh::ObserveRequest;

use crate::cli::{duration, failure::Failure};

/// Time between two updates.
const INTERVAL: Duration = Duration::from_secs(1);
/// Clears a terminal.
const CLEAR: &str = "\x1b[H\x1b[2J\x1b[3J";

#[derive(Clone, Copy, Debug, clap::Args)]
pub(super) struct Watch {
    /// Time window to show, up to 6h
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = duration::parse)]
    since: Duration,
    /// Print it again each second, until Ctrl-C
    #[arg(long)]
    watch: bool,
}

impl Watch {
    /// Prints what `show` writes, once or repeatedly.
    pub(super) async fn show(
        self,
        show: impl AsyncFn(ObserveRequest, &mut Vec<u8>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let seconds = u32::try_from(self.since.as_secs()).unwrap_or(u32::MAX);
        loop {
            let mut text = Vec::new();
            show(ObserveRequest { seconds, ..ObserveRequest::default() }, &mut text).await?;
            let mut stdout = io::stdout().lock();
            if self.watch && stdout.is_terminal() {
                write!(stdout, "{CLEAR}")?;
            }
            stdout.write_all(&text)?;
            stdout.flush()?;
            drop(stdout);
            if !self.watch {
                return Ok(());
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }
}
