//! Output for a time window, which is printed once or each second.

use std::{
    io::{self, IsTerminal, Write},
    time::Duration,
};

use client::mesh::ObserveRequest;
use observe::TRAFFIC_RETENTION;

use super::AdminFlags;
use crate::{duration, failure::Failure};

/// Time between two updates.
const INTERVAL: Duration = Duration::from_secs(1);
/// The longest window that the control plane has in memory.
const SHORT_WINDOW: Duration = Duration::from_mins(15);
/// Clears a terminal.
const CLEAR: &str = "\x1b[H\x1b[2J\x1b[3J";

#[derive(Clone, Copy, Debug, clap::Args)]
pub(super) struct WatchFlags {
    /// Time window to show, up to 720h (30 days)
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = parse_since)]
    since: Duration,
    /// Print it again each second, until Ctrl-C
    #[arg(long)]
    watch: bool,
}

impl WatchFlags {
    /// Extends the request timeout by the time that the control plane may take to read a long window from disk.
    pub(super) fn with_timeout(self, mut admin: AdminFlags) -> AdminFlags {
        if self.since > SHORT_WINDOW {
            admin.extra_time = observe::Limits::default().history_query_timeout;
        }
        admin
    }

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

fn parse_since(text: &str) -> Result<Duration, String> {
    let since = duration::parse(text).map_err(|error| error.to_string())?;
    if since > TRAFFIC_RETENTION {
        let hours = TRAFFIC_RETENTION.as_secs() / 3600;
        return Err(format!("the control plane retains traffic metrics for {} days: use at most {hours}h", hours / 24));
    }
    Ok(since)
}
