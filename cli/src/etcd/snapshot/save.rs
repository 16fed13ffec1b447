//! `snapshot save`: saves a snapshot of a member to a file.

use crate::{
    etcd::Context,
    failure::{Exit, Failure},
    progress_bar::ProgressBar,
};
use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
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
        let opened = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&part);
        let mut file = opened
            .map_err(|error| Failure::new(Exit::Interrupted, format!("could not open {} ({error})", part.display())))?;
        if let Err(failure) = receive(&context, &mut file).await {
            // The partial file is useless. It is no error if it cannot be removed.
            let _ = fs::remove_file(&part);
            return Err(failure);
        }
        fs::rename(&part, &self.file)?;
        sync_directory(&self.file)?;
        Ok(writeln!(io::stdout(), "Snapshot saved at {}", self.file.display())?)
    }
}

async fn receive(context: &Context, file: &mut File) -> Result<(), Failure> {
    let mut snapshot = context.client()?.snapshot().await?;
    let mut bar = None;
    let mut done = 0;
    while let Some(bytes) = snapshot.next().await? {
        file.write_all(&bytes)?;
        done += bytes.len() as u64;
        // The first chunk has the size of the snapshot.
        bar.get_or_insert_with(|| ProgressBar::new(done + snapshot.remaining_bytes())).show("saving", done);
    }
    Ok(file.sync_all()?)
}

/// A new file is durable once its directory is synced.
fn sync_directory(path: &Path) -> io::Result<()> {
    let directory = path.parent().filter(|directory| !directory.as_os_str().is_empty()).unwrap_or(Path::new("."));
    File::open(directory)?.sync_all()
}
