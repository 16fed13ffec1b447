//! Measures what the control plane spends on its proxies: on their first sync, on changes, and when a member restarts.
//!
//! Load: services in namespaces of ten, each with a `VirtualService`, a `DestinationRule` with two subsets, and two
//! endpoints. The proxies are delta xDS clients in this process. All of them use the first service. Unit: the server's
//! CPU time, the bytes of xDS responses, the time from sending a change until a proxy has it, and MiB. Linux only.
//!
//! `cargo bench --bench control_plane -- scoped storm --proxies 2000`

#![expect(clippy::print_stdout, reason = "a benchmark prints what it measured")]

mod changes;
mod mesh;
mod storm;
#[path = "../xds/lib.rs"]
mod xds;

use std::path::PathBuf;

use anyhow::{Context, ensure};
use clap::{Parser, ValueEnum};

/// Measures what the control plane spends on its proxies.
#[derive(Debug, Parser)]
struct Args {
    /// The scenarios to run. By default, all.
    scenarios: Vec<Scenario>,
    /// The meshstore binary to measure.
    #[arg(long, default_value = harness::meshstore())]
    binary: PathBuf,
    /// Services of the mesh: a multiple of 100.
    #[arg(long, default_value_t = 1000)]
    services: usize,
    /// Changes of each kind.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u8).range(1..))]
    changes: u8,
    /// Proxies of the scenarios `scoped` and `unscoped`.
    #[arg(long, default_value_t = 200)]
    sidecars: usize,
    /// The numbers of other proxies in the scenario `unreached`, ascending.
    #[arg(long, value_delimiter = ',', default_value = "100,5000")]
    others: Vec<usize>,
    /// Proxies of the scenario `on-demand`.
    #[arg(long, default_value_t = 1000)]
    subscribers: usize,
    /// Proxies of the scenario `storm`.
    #[arg(long, default_value_t = 10_000)]
    proxies: usize,
    /// In `unreached` and `storm`, the proxies are Envoys with a Sidecar resource, instead of ours.
    #[arg(long)]
    envoy: bool,
    /// The Envoys are older than 1.40, and get whole route tables. It does not apply to `storm`.
    #[arg(long)]
    without_vhds: bool,
    /// Given by `cargo bench`.
    #[arg(long, hide = true)]
    bench: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Scenario {
    /// Envoys that a Sidecar resource limits to ten services.
    Scoped,
    /// Envoys that get the whole mesh.
    Unscoped,
    /// A change that reaches one proxy, while many others are connected.
    Unreached,
    /// A change that reaches many of our proxies.
    OnDemand,
    /// One of three members is killed, and starts again.
    Storm,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut args = Args::parse();
    args.binary = args.binary.canonicalize().context("--binary")?;
    ensure!(args.services > 0 && args.services % 100 == 0, "--services must be a multiple of 100");
    for scenario in if args.scenarios.is_empty() { Scenario::value_variants() } else { &args.scenarios } {
        match scenario {
            Scenario::Scoped => changes::envoys(&args, true).await?,
            Scenario::Unscoped => changes::envoys(&args, false).await?,
            Scenario::Unreached => changes::unreached(&args).await?,
            Scenario::OnDemand => changes::on_demand(&args).await?,
            Scenario::Storm => storm::run(&args).await?,
        }
    }
    Ok(())
}
