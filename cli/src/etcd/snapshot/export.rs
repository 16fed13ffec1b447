//! `snapshot export`: writes a snapshot of a server or a data directory for etcd.

use super::{save::SaveArgs, snapshot_failure};
use crate::{connection::ConnectionFlags, etcd::Context, failure::Failure};
use std::{
    io::{self, Write},
    path::PathBuf,
};

/// Exports a running server, or the data directory of a stopped one, for 'etcdutl snapshot restore'
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: migrate to etcd
  meshstore store snapshot export etcd.db --data-dir default.meshstore && etcdutl snapshot restore etcd.db")]
pub(crate) struct Args {
    /// File to write
    file: PathBuf,
    /// Data directory of a stopped server, instead of a running server
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
}

impl Args {
    pub(super) async fn run(self, flags: &ConnectionFlags) -> Result<(), Failure> {
        let Some(data_dir) = self.data_dir else {
            return SaveArgs { file: self.file }.run(Context::new(flags).await?).await;
        };
        let exported = ::member::export_snapshot(&data_dir, self.file.clone()).await;
        exported.map_err(|error| snapshot_failure(&self.file, error))?;
        Ok(writeln!(io::stdout(), "Snapshot saved at {}", self.file.display())?)
    }
}
