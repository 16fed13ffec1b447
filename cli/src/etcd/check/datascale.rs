//! `check datascale`: how much memory the first endpoint needs for many keys.

use super::{
    CheckFlags, Load, clean_up, clients,
    load::{self, KeyValueSpec, Pacer},
    require_no_keys,
};
use crate::{
    etcd::Context,
    failure::{Exit, Failure},
    progress_bar::ProgressBar,
};
use std::{
    io::{self, Write},
    time::Duration,
};
use tokio::time::interval;

/// Interval at which writes are started.
const TICK: Duration = Duration::from_millis(1);
/// The server's metric for its memory.
const MEMORY: &str = "process_resident_memory_bytes";

fn keys(load: Load) -> usize {
    match load {
        Load::Small => 10_000,
        Load::Medium => 100_000,
        Load::Large => 1_000_000,
        Load::ExtraLarge => 3_000_000,
    }
}

pub(super) async fn run(context: &Context, flags: &CheckFlags, prefix: &str) -> Result<(), Failure> {
    let clients = clients(context, flags.load)?;
    require_no_keys(&clients[0], prefix).await?;
    let before = memory(context).await?;
    let spec = KeyValueSpec { prefix: prefix.to_owned(), key_bytes: 512, value_bytes: 512 };
    let count = keys(flags.load);
    let pacer = Pacer::new(clients.len());
    let size = spec.key_bytes + spec.value_bytes;
    writeln!(
        io::stdout(),
        "Start data scale check for work load [{count} key-value pairs, {size} bytes per key-value, {} concurrent clients].",
        clients.len()
    )?;
    let outcome = load::run(&clients, &spec, &pacer, write_all(count, &pacer)).await;
    let after = memory(context).await?;
    clean_up(context, &clients[0], flags, prefix).await?;
    if outcome.errors.is_empty() {
        let used = (after - before) / f64::from(1 << 20);
        return Ok(writeln!(io::stdout(), "PASS: Approximate system memory used : {used:.2} MB.")?);
    }
    writeln!(io::stdout(), "FAIL: too many errors")?;
    for (error, times) in &outcome.errors {
        writeln!(io::stdout(), "FAIL: ERROR({error}) -> {times}")?;
    }
    Err(Failure::already_printed(Exit::Error))
}

/// Starts `count` writes as fast as the clients complete them. Ctrl-C stops it.
async fn write_all(count: usize, pacer: &Pacer) {
    let mut progress = ProgressBar::new(count as u64);
    let writing = async {
        let mut ticks = interval(TICK);
        let mut left = count;
        while pacer.done() < count as u64 {
            ticks.tick().await;
            left -= pacer.start(left);
            progress.show("writing", pacer.done());
        }
    };
    tokio::select! {
        () = writing => {}
        _ = tokio::signal::ctrl_c() => {}
    }
}

/// Resident memory of the first endpoint in bytes.
async fn memory(context: &Context) -> Result<f64, Failure> {
    let metrics = context.client()?.metrics().await?;
    let value = metrics.lines().find_map(|line| line.strip_prefix(MEMORY)?.trim().parse::<f64>().ok());
    value.ok_or_else(|| {
        let failure = Failure::error(format!("the first endpoint has no metric {MEMORY}"));
        failure.hint("the first of --endpoints must be a server's client URL")
    })
}
