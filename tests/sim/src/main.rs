//! Simulates whole clusters, each from a seed.
//!
//! Owns: the simulation of a cluster and its clients on one thread, with simulated networks, disks and clocks; and the
//!       checks of what the clients saw.
//! In:   a seed as the only argument; in debug builds the name of a bug to inject after it.
//! Out:  one line about the run, or the violations and the command that reproduces the run.
//!
//! - Members run the production code of server, store and raft, over their own gRPC. Clients use the crate `client`.
//!   Only what lies below is simulated: TCP and TLS, RocksDB, threads, and the certificates by which members
//!   authenticate each other.
//! - Everything random comes from the seed. A run is deterministic to the nanosecond, which `tests/simulation/seeds.rs`
//!   checks.
//! - In the first part of a run faults are injected, as the seed's `Plan` says. Then they end, and the cluster must
//!   recover within a minute.
//! - The recorded history must be linearizable; watches must be complete and in order; leases must expire in time;
//!   permissions must hold; and in the end all members must have the same data.
//! - Debug builds contain deliberate bugs (`types::Bug`), which are off unless injected.
//!   `tests/simulation/injected_bugs.rs` checks that the simulation finds each of them.

mod calls;
mod churn;
mod clients;
mod context;
mod fault_injection;
mod final_checks;
mod lease_tracker;
mod leases;
mod machine;
mod network;
mod permissions;
mod plan;
mod randomness;
mod run;
mod users;
mod wall_clock;
mod watchers;

use std::{
    env,
    process::{ExitCode, exit},
    thread,
    time::Duration,
};

/// A run that takes longer than this, in real time, hangs.
const HANG_MAX: Duration = Duration::from_mins(10);

fn main() -> ExitCode {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let seed = arguments.first().and_then(|seed| seed.parse().ok());
    let Some((seed, prepare)) = seed.zip(preparation(&arguments[1.min(arguments.len())..])) else {
        eprintln!("usage: meshstore-sim SEED [BUG]");
        return ExitCode::from(2);
    };
    if env::var_os("RUST_LOG").is_some() {
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false).with_writer(std::io::stderr).init();
    }
    thread::spawn(move || {
        thread::sleep(HANG_MAX);
        println!("seed {seed} hangs\n{}", run::rerun_command(seed));
        exit(3);
    });
    match run::run(seed, prepare) {
        Ok(passed) => {
            println!("{passed}");
            ExitCode::SUCCESS
        }
        Err(failed) => {
            println!("{failed}");
            ExitCode::FAILURE
        }
    }
}

/// What is done on the run's thread before it begins. `None` if the arguments are invalid.
#[cfg(not(debug_assertions))]
fn preparation(arguments: &[String]) -> Option<fn()> {
    arguments.is_empty().then_some(|| ())
}

/// What is done on the run's thread before it begins: injects the bug. `None` if the arguments are invalid.
#[cfg(debug_assertions)]
fn preparation(arguments: &[String]) -> Option<Box<dyn FnOnce() + Send>> {
    match arguments {
        [] => Some(Box::new(|| ())),
        [name] => {
            let bug = types::Bug::ALL.into_iter().find(|bug| format!("{bug:?}") == *name)?;
            Some(Box::new(move || bug.inject()))
        }
        _ => None,
    }
}
