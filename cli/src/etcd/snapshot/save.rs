//! `snapshot save`: saves a snapshot of a member to a file.

use crate::{
    etcd::Context,
    failure::{Exit, Failure},
    progress_bar::ProgressBar,
};
use durable::{PRIVATE_FILE, PendingFile};
use std::{
    fs::File,
    io::{self, Write},
    path::PathBuf,
};

/// Saves a snapshot of a member to a file
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  meshstore store snapshot save backup.db --endpoints 10.0.0.1:2379")]
pub(crate) struct SaveArgs {
    /// File to write; it is named FILE.part until it is complete
    pub(super) file: PathBuf,
}

impl SaveArgs {
    pub(crate) async fn run(self, context: Context) -> Result<(), Failure> {
        if context.connection.endpoints.len() != 1 {
            let failure = Failure::bad_args("snapshot must be requested to one selected node, not multiple");
            return Err(failure.hint("give a single address by --endpoints"));
        }
        let mut part = self.file.clone();
        part.as_mut_os_string().push(".part");
        let pending = PendingFile::create_as(&self.file, &part, PRIVATE_FILE)
            .map_err(|error| Failure::new(Exit::Interrupted, format!("could not open {} ({error})", part.display())))?;
        receive(&context, pending.file()).await?;
        pending.commit()?;
        Ok(writeln!(io::stdout(), "Snapshot saved at {}", self.file.display())?)
    }
}

async fn receive(context: &Context, mut file: &File) -> Result<(), Failure> {
    let mut snapshot = context.client()?.snapshot().await?;
    let mut bar = None;
    let mut done = 0;
    while let Some(bytes) = snapshot.next().await? {
        file.write_all(&bytes)?;
        done += bytes.len() as u64;
        // The first chunk has the size of the snapshot.
        bar.get_or_insert_with(|| ProgressBar::new(done + snapshot.remaining_bytes())).show("saving", done);
    }
    Ok(())
}
