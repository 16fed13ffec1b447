//! `check perf` and `check datascale`: load tests of a cluster.

mod datascale;
mod load;
mod perf;

use super::{Context, maintenance};
use crate::failure::{Exit, Failure};
use client::{Client, Delete, Get};
use std::io::{self, Write};
use types::Revision;

/// The commands of `check`. They write keys and delete them afterwards.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Check {
    /// Writes at a fixed rate for a minute, and checks throughput and latency
    #[command(after_help = "Example:\n  meshstore store check perf --load m --auto-compact")]
    Perf {
        #[command(flatten)]
        flags: CheckFlags,
        /// Prefix of the keys; no such keys may exist
        #[arg(long, default_value = "/etcdctl-check-perf/")]
        prefix: String,
    },
    /// Writes many keys, and prints how much memory the first endpoint needs for them
    #[command(after_help = "Example:\n  meshstore store check datascale --load s --auto-compact")]
    Datascale {
        #[command(flatten)]
        flags: CheckFlags,
        /// Prefix of the keys; no such keys may exist
        #[arg(long, default_value = "/etcdctl-check-datascale/")]
        prefix: String,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct CheckFlags {
    /// Size of the load
    #[arg(long, value_enum, default_value_t = Load::Small)]
    load: Load,
    /// Compact the history afterwards
    #[arg(long)]
    auto_compact: bool,
    /// Defragment the endpoints afterwards
    #[arg(long)]
    auto_defrag: bool,
}

/// The loads, with etcdctl's numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Load {
    /// perf: 150 writes/s by 50 clients; datascale: 10,000 keys of 1 KiB by 50 clients
    #[value(name = "s", alias = "small")]
    Small,
    /// perf: 1,000 writes/s by 200 clients; datascale: 100,000 keys by 200 clients
    #[value(name = "m", alias = "medium")]
    Medium,
    /// perf: 8,000 writes/s by 500 clients; datascale: 1,000,000 keys by 500 clients
    #[value(name = "l", alias = "large")]
    Large,
    /// perf: 15,000 writes/s by 1,000 clients; datascale: 3,000,000 keys by 1,000 clients
    #[value(name = "xl", alias = "xLarge")]
    ExtraLarge,
}

impl Load {
    fn clients(self) -> usize {
        match self {
            Self::Small => 50,
            Self::Medium => 200,
            Self::Large => 500,
            Self::ExtraLarge => 1000,
        }
    }
}

impl Check {
    pub(crate) async fn run(self, context: Context) -> Result<(), Failure> {
        match self {
            Self::Perf { flags, prefix } => perf::run(&context, &flags, &prefix).await,
            Self::Datascale { flags, prefix } => datascale::run(&context, &flags, &prefix).await,
        }
    }
}

/// The clients of a load, with a connection each.
fn clients(context: &Context, load: Load) -> Result<Vec<Client>, Failure> {
    (0..load.clients()).map(|_| context.client()).collect()
}

/// Fails if there are keys with this prefix, because the test would delete them.
async fn require_no_keys(client: &Client, prefix: &str) -> Result<(), Failure> {
    let found = client.get(Get { limit: Some(1), keys_only: true, ..Get::prefix(prefix.to_owned()) }).await?;
    if found.kvs.is_empty() {
        return Ok(());
    }
    let failure = Failure::new(Exit::InvalidInput, format!("there are already keys with prefix {prefix:?}"));
    Err(failure.hint(format!("delete them with 'meshstore del --prefix {prefix}', or give another --prefix")))
}

/// Deletes the keys, and compacts and defragments if the flags say so.
async fn clean_up(context: &Context, client: &Client, flags: &CheckFlags, prefix: &str) -> Result<(), Failure> {
    let deleted = client.delete(Delete::prefix(prefix.to_owned())).await?;
    if flags.auto_compact {
        compact(client, deleted.revision).await?;
    }
    if flags.auto_defrag {
        for endpoint in &context.connection.endpoints {
            writeln!(io::stdout(), "Defragmenting \"{endpoint}\"")?;
            maintenance::defragment(context, endpoint).await?;
            writeln!(io::stdout(), "Defragmented \"{endpoint}\"")?;
        }
    }
    Ok(())
}

async fn compact(client: &Client, revision: Revision) -> Result<(), Failure> {
    writeln!(io::stdout(), "Compacting with revision {revision}")?;
    client.compact(revision, true).await?;
    Ok(writeln!(io::stdout(), "Compacted with revision {revision}")?)
}
