//! The timeout of a test.
//!
//! - Rust's test runner gives each test a thread with the test's name, and has no time limit. Here the time of a test
//!   starts when its thread first uses the harness, and stops when that thread exits.
//! - A thread cannot be killed. So a test that takes too long fails by name, and kills the test binary and its
//!   processes.

use std::{
    cell::OnceCell,
    env,
    io::{self, Write},
    process,
    sync::mpsc::{self, RecvTimeoutError, Sender},
    thread,
    time::Duration,
};

use rustix::process::{Signal, kill_process};

use super::{process::descendants, quick_or_long};

/// Overrides the timeout with a duration such as `30s`.
const VARIABLE: &str = "MESHSTORE_TEST_TIME_LIMIT";
/// The exit code of Rust's test runner after a failure.
const FAILED: i32 = 101;

thread_local! {
    /// Is dropped with the thread, which disarms its watchdog.
    static ALIVE: OnceCell<Sender<()>> = const { OnceCell::new() };
}

/// Starts the timer of the calling test, unless it runs already. Does nothing in benchmarks and outside test threads.
pub(crate) fn arm() {
    let thread = thread::current();
    let Some(test) = thread.name().filter(|name| name.contains("::")) else { return };
    ALIVE.with(|alive| {
        alive.get_or_init(|| watch(test.to_owned()));
    });
}

fn watch(test: String) -> Sender<()> {
    let default = quick_or_long(Duration::from_mins(10), Duration::from_hours(2));
    let limit = env::var(VARIABLE).map_or(default, |text| types::parse_duration(&text).unwrap());
    let (alive, disarmed) = mpsc::channel();
    thread::spawn(move || {
        if disarmed.recv_timeout(limit) == Err(RecvTimeoutError::Timeout) {
            // The test runner would capture `eprintln!`, and never print it.
            let _ = writeln!(io::stderr(), "\ntest {test} ... FAILED: timed out after {limit:?} ({VARIABLE})");
            for process in descendants(process::id()) {
                // Fails only if it has exited.
                let _ = kill_process(process, Signal::KILL);
            }
            process::exit(FAILED);
        }
    });
    alive
}
