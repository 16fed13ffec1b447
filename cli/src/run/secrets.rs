//! The files with which an application could impersonate another identity, or administer the mesh.
//!
//! Directories are hidden as a whole, because a renewed key is a new file, which a mount over the old one would not cover.

use std::{
    env, fs,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use member::workload_ca_keys;

use super::Args;
use crate::{context::ConfigFile, failure::Failure, mesh::CREDENTIALS, server_unit};

/// The state directories of proxies: the default, and those of the units in `deploy/`.
const STATE_DIRS: [&str; 4] =
    ["meshstore-proxy", "/var/lib/meshstore-sidecar", "/var/lib/meshstore-gateway", "/var/lib/meshstore-run"];
/// The files of `meshstore-backup.service`, which together give the CA's keys.
const BACKUP_PATHS: [&str; 2] = ["/var/backups/meshstore", "/etc/meshstore/backup-passphrase"];
/// The data directories of the documentation and of the package.
const DATA_DIRS: [&str; 2] = ["/var/lib/meshstore", server_unit::DATA_DIR];
/// Entries of a directory that are searched for data directories and credentials.
const ENTRIES_MAX: usize = 4_096;

impl Args {
    /// The absolute paths to hide from the application.
    ///
    /// # Errors
    /// The application would start in a hidden directory, or a path of `--hide` does not exist.
    pub(super) fn hidden_paths(&self) -> Result<Vec<PathBuf>, Failure> {
        if let Some(missing) = self.hide.iter().find(|path| !path.exists()) {
            return Err(Failure::bad_args(format!("--hide: {} does not exist", missing.display())));
        }
        if let Some(directory) = &self.state_dir {
            // Only what exists can be hidden. If this fails, the proxy reports the error.
            let _created = fs::DirBuilder::new().recursive(true).mode(0o700).create(directory);
        }
        let credentials = self.admin.directory().ok().filter(|directory| has_admin_key(directory));
        let credentials_parent = credentials.as_ref().map(|directory| directory.join(".."));
        let searched =
            [PathBuf::from(".")].into_iter().chain(credentials_parent).flat_map(|parent| subdirectories(&parent));
        let defaults = [CREDENTIALS]
            .into_iter()
            .chain(DATA_DIRS)
            .map(PathBuf::from)
            .chain(env::var_os("ETCD_DATA_DIR").map(Into::into));
        let found = searched
            .chain(defaults)
            .filter(|directory| has_admin_key(directory) || workload_ca_keys(directory).exists());
        let named = [credentials.clone(), self.state_dir.clone(), self.token_file.clone()].into_iter().flatten();
        let all = found
            .chain(named)
            .chain([ConfigFile::find(), ConfigFile::in_home()].iter().flat_map(context_directories).collect::<Vec<_>>())
            .chain(self.host.known_paths())
            .chain(STATE_DIRS.map(Into::into))
            .chain(BACKUP_PATHS.map(Into::into))
            .chain(self.hide.clone());
        // What this user cannot reach, the application cannot either.
        let mut hidden: Vec<_> = all.filter_map(|path| path.canonicalize().ok()).collect();
        hidden.sort();
        hidden.dedup();
        let current = env::current_dir().unwrap_or_default();
        if let Some(parent) = hidden.iter().find(|path| current.starts_with(path)) {
            let text = format!(
                "the application cannot start in {}, which has keys of the mesh and is hidden from it",
                parent.display()
            );
            return Err(
                Failure::bad_args(text).hint("run this command in another directory, or move the keys to their own")
            );
        }
        Ok(hidden)
    }
}

/// The credentials of all contexts, also of those that this command does not use.
fn context_directories(file: &ConfigFile) -> Vec<PathBuf> {
    let root = file.credentials_root();
    let named = file.read().unwrap_or_default().contexts.into_iter().map(|context| context.credentials);
    named.filter(|directory| !directory.starts_with(&root)).chain([root.clone()]).collect()
}

fn has_admin_key(directory: &Path) -> bool {
    ["admin.key", "admin.crt", "ca.crt"].iter().all(|name| directory.join(name).exists())
}

fn subdirectories(parent: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(parent).into_iter().flatten().flatten().take(ENTRIES_MAX);
    entries.filter(|entry| entry.file_type().is_ok_and(|kind| !kind.is_file())).map(|entry| entry.path()).collect()
}
