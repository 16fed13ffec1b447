//! `meshstore backup` and `meshstore restore`: the store and the CA's keys in one encrypted file.
//!
//! - A backup is renamed into place only after it was synced and decrypted again. Only then are older ones deleted.
//! - `backup` writes no plaintext. `restore` decrypts the snapshot into an unlinked temporary file, which no crash leaves behind.

mod encryption;
mod file;
mod restore;

use std::{
    fs::{self, File},
    io::{self, IsTerminal, Write},
    num::NonZeroUsize,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use chrono::{NaiveDateTime, Utc};
use client::{Client, Password};
use types::TrustDomain;
use zeroize::Zeroizing;

use self::file::Header;
pub(crate) use self::restore::RestoreArgs;
use super::{
    failure::{Exit, Failure, unreadable, unwritable},
    mesh::{AdminFlags, failed},
    output::size,
    password,
    signals::until_stopped,
};

/// What follows the trust domain in the name of a backup. Such names sort by age.
const NAME_SUFFIX: &str = "-%Y%m%dT%H%M%SZ.backup";

/// Saves the store and the CA's keys in one encrypted file, through any member
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples: with a prompt for the passphrase; on a schedule
  meshstore backup mesh.backup
  meshstore backup /var/backups/meshstore --keep 14 --passphrase-file /etc/meshstore/backup-passphrase")]
pub(crate) struct BackupArgs {
    /// File to write, or a directory, in which the file is named by the trust domain and the time
    #[arg(value_name = "FILE|DIR")]
    target: PathBuf,
    /// Afterwards, keep only this many backups of this mesh in the directory [default: all]
    #[arg(long, value_name = "COUNT")]
    keep: Option<NonZeroUsize>,
    #[command(flatten)]
    passphrase: PassphraseFlag,
    #[command(flatten)]
    admin: AdminFlags,
}

#[derive(Debug, clap::Args)]
struct PassphraseFlag {
    /// File with the backup's passphrase [default: prompt for it]
    #[arg(long, value_name = "FILE", env = "MESHSTORE_BACKUP_PASSPHRASE_FILE")]
    passphrase_file: Option<PathBuf>,
}

impl BackupArgs {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let client = self.admin.client().await?;
        let trust_domain = self.admin.trust_domain()?;
        let passphrase = self.passphrase.read(true).await?;
        let path = self.path(&trust_domain)?;
        // After a signal, the dropped future deletes its partial file.
        let saving = save(&client, &trust_domain, &path, &passphrase);
        let interrupted = || Err(Failure::new(Exit::Interrupted, "interrupted: no backup was written"));
        until_stopped(|stop| async move { stop.run_until_cancelled(saving).await.unwrap_or_else(interrupted) }).await?;
        let bytes = path.metadata()?.len().try_into().unwrap_or_default();
        writeln!(io::stderr(), "Saved and verified a backup of {trust_domain} with the CA's keys, {}:", size(bytes))?;
        writeln!(io::stdout(), "{}", path.display())?;
        let Some(keep) = self.keep else { return Ok(()) };
        for old in older_backups(&path, &trust_domain)?.iter().skip(keep.get() - 1) {
            fs::remove_file(old)
                .map_err(|error| Failure::new(Exit::Io, format!("cannot delete {}: {error}", old.display())))?;
            writeln!(io::stderr(), "Deleted {}", old.display())?;
        }
        Ok(())
    }

    /// The file to write. Creates a missing directory.
    fn path(&self, trust_domain: &TrustDomain) -> Result<PathBuf, Failure> {
        let target = &self.target;
        if target.exists() && !target.is_dir() {
            let failure = Failure::bad_args(format!("{} already exists", target.display()));
            return Err(failure.hint("give a new file, or a directory"));
        }
        if !target.is_dir() && self.keep.is_none() && !target.as_os_str().as_encoded_bytes().ends_with(b"/") {
            return Ok(target.clone());
        }
        fs::DirBuilder::new().recursive(true).mode(0o700).create(target).map_err(|error| unwritable(target, &error))?;
        Ok(target.join(format!("{trust_domain}{}", Utc::now().format(NAME_SUFFIX))))
    }
}

async fn save(client: &Client, trust_domain: &TrustDomain, path: &Path, passphrase: &Password) -> Result<(), Failure> {
    let unwritten = |error: io::Error| unwritable(path, &error);
    let partial = tempfile::NamedTempFile::with_prefix_in(".partial-backup-", parent(path)).map_err(unwritten)?;
    let (keys, mut snapshot) = client.backup().await.map_err(failed)?;
    let mut writer =
        file::encrypt(partial.as_file(), &Header::new(trust_domain, &keys), passphrase).map_err(unwritten)?;
    while let Some(bytes) = snapshot.next().await.map_err(failed)? {
        writer.write_all(&bytes).map_err(unwritten)?;
    }
    writer.finish().and_then(File::sync_all).map_err(unwritten)?;
    // The download has verified the snapshot's checksum, and the decryption authenticates each byte and the end of the file.
    file::decrypt(partial.path(), passphrase, &mut io::sink())?;
    partial.persist(path).map_err(|error| unwritten(error.error))?;
    File::open(parent(path)).and_then(|directory| directory.sync_all()).map_err(unwritten)
}

/// The backups of this mesh in the directory of `newest` that are older than it, newest first.
fn older_backups(newest: &Path, trust_domain: &TrustDomain) -> io::Result<Vec<PathBuf>> {
    let time = |path: &Path| {
        let suffix = path.file_name()?.to_str()?.strip_prefix(trust_domain.as_str())?;
        NaiveDateTime::parse_from_str(suffix, NAME_SUFFIX).ok()
    };
    let mut found = fs::read_dir(parent(newest))?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    found.retain(|path| path.is_file() && time(path).is_some() && time(path) < time(newest));
    found.sort_by(|one, other| other.cmp(one));
    Ok(found)
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

impl PassphraseFlag {
    /// Reads the file, or prompts: twice for a new passphrase.
    async fn read(&self, is_new: bool) -> Result<Password, Failure> {
        if let Some(file) = &self.passphrase_file {
            let text = Zeroizing::new(
                fs::read_to_string(file).map_err(|error| unreadable("--passphrase-file", file, &error))?,
            );
            return match text.trim_end_matches(['\r', '\n']) {
                "" => Err(Failure::bad_args(format!("--passphrase-file: {} is empty", file.display()))),
                passphrase => Ok(Password::new(passphrase.to_owned())),
            };
        }
        if !io::stdin().is_terminal() {
            let failure = Failure::bad_args("a backup needs a passphrase, and there is no terminal to prompt for it");
            return Err(failure.hint("give --passphrase-file or MESHSTORE_BACKUP_PASSPHRASE_FILE"));
        }
        let passphrase = password::prompt_for("Passphrase of the backup: ").await?;
        if is_new && passphrase != password::prompt_for("Repeat it: ").await? {
            return Err(Failure::bad_args("the passphrases differ"));
        }
        Ok(passphrase)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_older_backups_of_the_same_mesh_can_be_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let files = [
            "prod-20260102T000000Z.backup",
            "prod-20250101T000000Z.backup",
            "prod-20260103T000000Z.backup",
            "prod-20270101T000000Z.backup",
            "prod-2-20250101T000000Z.backup",
            "prod-20250101T000000Z.backup.keep",
            "prod-before-upgrade.backup",
        ]
        .map(|name| directory.path().join(name));
        for file in &files {
            fs::write(file, "").unwrap();
        }
        assert_eq!(older_backups(&files[2], &TrustDomain::parse("prod").unwrap()).unwrap(), files[..2]);
    }
}
