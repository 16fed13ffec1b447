//! `snapshot save`, `status`, `restore` and `export`. The files are compatible with etcd in both directions.

mod export;
mod restore;
mod save;
mod status;

use std::path::Path;

use ::member::SnapshotError;

use super::Context;
use crate::{connection::ConnectionFlags, failure::Failure};

/// The commands of `snapshot`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Snapshot {
    #[command(args = ConnectionFlags::global())]
    Save(save::SaveArgs),
    Status(status::Args),
    #[command(visible_alias = "import")]
    Restore(restore::Args),
    #[command(args = ConnectionFlags::global())]
    Export(export::Args),
}

impl Snapshot {
    pub(crate) async fn run(self, flags: &ConnectionFlags) -> Result<(), Failure> {
        match self {
            Self::Save(arguments) => arguments.run(Context::new(flags).await?).await,
            Self::Status(arguments) => arguments.run().await,
            Self::Restore(arguments) => Box::pin(arguments.run()).await,
            Self::Export(arguments) => arguments.run(flags).await,
        }
    }
}

/// The failure for an error of a snapshot in `file`, with a hint.
pub(crate) fn snapshot_failure(file: &Path, error: SnapshotError) -> Failure {
    use SnapshotError::{
        Busy, ChecksumMismatch, Entry, File, Load, MountPoint, Newer, NoDigest, NotEmpty, UnsupportedRelease,
        UnvalidatedKeys,
    };
    let hint = match &error {
        NoDigest => Some("if the file was copied from a data directory, use --skip-hash-check"),
        ChecksumMismatch => Some("save it again, or use --skip-hash-check to restore what can be read"),
        NotEmpty(_) => Some("give another --data-dir, or move it away"),
        MountPoint(_) => Some("give a directory inside it"),
        Busy(_) => Some("wait until it has finished"),
        _ => None,
    };
    let is_about_file = matches!(
        error,
        File(_)
            | NoDigest
            | ChecksumMismatch
            | Entry { .. }
            | Newer(_)
            | UnsupportedRelease(_)
            | Load(_)
            | UnvalidatedKeys(_)
    );
    let failure = Failure::from(anyhow::Error::from(error));
    let text = if is_about_file { format!("{}: {}", file.display(), failure.text) } else { failure.text };
    Failure { text, hint: hint.map(str::to_owned), exit: failure.exit }
}
