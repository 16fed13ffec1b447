//! `check perf`: writes at a fixed rate for a minute.

use super::{
    CheckFlags, Load, clean_up, clients,
    load::{self, KeyValueSpec, LoadResult, Pacer},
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
use tokio::time::{Instant, interval};

/// Duration of the test.
const TEST: Duration = Duration::from_mins(1);
/// Interval at which writes are started.
const TICK: Duration = Duration::from_millis(1);
/// The fraction of the rate that the cluster must reach.
const RATE_FRACTION_MIN: f64 = 0.9;
/// The highest latency of a write in seconds.
const SLOWEST_MAX: f64 = 0.5;
/// The highest standard deviation of the latency in seconds.
const DEVIATION_MAX: f64 = 0.1;

fn rate(load: Load) -> u32 {
    match load {
        Load::Small => 150,
        Load::Medium => 1000,
        Load::Large => 8000,
        Load::ExtraLarge => 15_000,
    }
}

pub(super) async fn run(context: &Context, flags: &CheckFlags, prefix: &str) -> Result<(), Failure> {
    let clients = clients(context, flags.load)?;
    let first = &clients[0];
    require_no_keys(first, prefix).await?;
    let spec = KeyValueSpec { prefix: prefix.to_owned(), key_bytes: 256, value_bytes: 1024 };
    let pacer = Pacer::new(clients.len());
    let target_rate = rate(flags.load);
    let (outcome, interrupted) = {
        let mut interrupted = false;
        let pacing = async {
            tokio::select! {
                () = write_at_rate(target_rate, &pacer) => {}
                _ = tokio::signal::ctrl_c() => interrupted = true,
            }
        };
        (load::run(&clients, &spec, &pacer, pacing).await, interrupted)
    };
    clean_up(context, first, flags, prefix).await?;
    if interrupted {
        return Err(Failure::error("interrupted; the keys are deleted"));
    }
    report(&outcome, target_rate)
}

/// Starts `rate` writes per second until the time is up.
async fn write_at_rate(rate: u32, pacer: &Pacer) {
    let mut progress = ProgressBar::new(TEST.as_secs());
    let started = Instant::now();
    let mut ticks = interval(TICK);
    let mut scheduled = 0_u64;
    while started.elapsed() < TEST {
        ticks.tick().await;
        let elapsed = started.elapsed();
        let due = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX).saturating_mul(rate.into()) / 1000;
        pacer.start(usize::try_from(due - scheduled).unwrap_or(usize::MAX));
        scheduled = due;
        progress.show("writing", elapsed.as_secs());
    }
}

/// Prints the results like etcdctl, and fails if the cluster was too slow.
fn report(outcome: &LoadResult, target_rate: u32) -> Result<(), Failure> {
    let mut stdout = io::stdout().lock();
    let mut passed = outcome.errors.is_empty();
    if !passed {
        writeln!(stdout, "FAIL: too many errors")?;
        for (error, times) in &outcome.errors {
            writeln!(stdout, "FAIL: ERROR({error}) -> {times}")?;
        }
    }
    let mut print_check = |good: bool, summary: String, failed: String| {
        passed &= good;
        if good { writeln!(stdout, "PASS: {summary}") } else { writeln!(stdout, "{failed}") }
    };
    let rate = outcome.rate();
    let slowest = outcome.slowest();
    let deviation = outcome.standard_deviation();
    let good = rate > RATE_FRACTION_MIN * f64::from(target_rate);
    let whole = rate.floor() + 1.0;
    print_check(
        good,
        format!("Throughput is {whole} writes/s"),
        format!("FAIL: Throughput too low: {whole} writes/s"),
    )?;
    let failed = format!("Slowest request took too long: {slowest:.6}s");
    print_check(slowest <= SLOWEST_MAX, format!("Slowest request took {slowest:.6}s"), failed)?;
    let failed = format!("Stddev too high: {deviation:.6}s");
    print_check(deviation <= DEVIATION_MAX, format!("Stddev is {deviation:.6}s"), failed)?;
    writeln!(stdout, "{}", if passed { "PASS" } else { "FAIL" })?;
    if passed { Ok(()) } else { Err(Failure::already_printed(Exit::Error)) }
}
