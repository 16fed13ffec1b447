//! Measures what a million keys, a range of a gigabyte, a hundred thousand leases and a compaction cost, in memory,
//! disk space and latency of other requests, compared with etcd in the same run.
//!
//! Load: see the module of each scenario. Servers run one after another, on a disk, with fsync on.
//! Unit: MiB of resident memory as in proc(5), which for etcd includes mapped pages of its file; milliseconds; seconds.
//!
//! `cargo bench --bench scale -- --help`. Without an etcd in the PATH or in `ETCD`, only meshstore is measured.
//! `MESHSTORE` names another build than that of this run.

#![expect(clippy::print_stdout, reason = "a benchmark prints what it measured")]

mod client;
mod keys;
mod leases;
mod overwrites;
mod puts;
mod range;
mod server;
mod small_requests;

use clap::{Parser, ValueEnum};

use self::server::Program;

/// Measures the cost of large amounts of data.
#[derive(Debug, Parser)]
struct Args {
    /// What to measure. By default everything.
    scenarios: Vec<Scenario>,
    /// The meshstore binary.
    #[arg(long, env = "MESHSTORE", default_value = env!("CARGO_BIN_EXE_meshstore"))]
    meshstore: String,
    /// The etcd binary.
    #[arg(long, env = "ETCD", default_value = "etcd")]
    etcd: String,
    /// Number of keys for `keys`, and of writes for `overwrites`.
    #[arg(long, default_value_t = 1_000_000)]
    keys: usize,
    /// Bytes that `range` reads, MiB.
    #[arg(long, default_value_t = 1024)]
    range_mib: usize,
    /// Number of renewed leases. Half as many expire together, and one lease has this many keys.
    #[arg(long, default_value_t = 100_000)]
    leases: usize,
    /// Given by `cargo bench`.
    #[arg(long, hide = true)]
    bench: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Scenario {
    /// Memory of a small store under puts.
    Puts,
    /// Memory, disk and restart with many small keys.
    Keys,
    /// Disk space and latency after all keys were overwritten many times and the history is compacted.
    Overwrites,
    /// Memory for reading all data at once.
    Range,
    /// Leases: renewed, expired together, and revoked with very many keys.
    Leases,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    let selected = if args.scenarios.is_empty() { Scenario::value_variants().to_vec() } else { args.scenarios };
    let programs = [Program::Etcd(args.etcd), Program::Meshstore(args.meshstore)];
    let programs: Vec<_> = programs.into_iter().filter(Program::is_installed).collect();
    for scenario in selected {
        println!("\n{scenario:?}");
        for program in &programs {
            match scenario {
                Scenario::Puts => puts::measure(program).await?,
                Scenario::Keys => keys::measure(program, args.keys).await?,
                Scenario::Overwrites => overwrites::measure(program, args.keys).await?,
                Scenario::Range => range::measure(program, args.range_mib).await?,
                Scenario::Leases => leases::measure(program, args.leases).await?,
            }
        }
    }
    Ok(())
}
