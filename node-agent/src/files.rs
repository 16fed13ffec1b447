//! The agent's directories on the node.
//!
//! ```text
//! /var/lib/meshstore-node/RELEASE/   the binary and its libraries
//! /run/meshstore-node/POD_UID.rules  the rules that the pod should have, also for a sidecar
//! /run/meshstore-node/POD_UID/       what the next agent needs to adopt a proxy. It is in memory, and a reboot clears it.
//!     shared/                        what the proxy can read
//!         state/                     what the proxy can write, such as its key. The agent never opens a path in it.
//! ```

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
};

use serde::{Serialize, de::DeserializeOwned};

pub(crate) const STATE_DIR: &str = "/run/meshstore-node";
pub(crate) const RELEASES_DIR: &str = "/var/lib/meshstore-node";

pub(crate) fn pod_dir(uid: &str) -> PathBuf {
    Path::new(STATE_DIR).join(uid)
}

pub(crate) fn shared_dir(uid: &str) -> PathBuf {
    pod_dir(uid).join("shared")
}

pub(crate) fn rules_file(uid: &str) -> PathBuf {
    pod_dir(uid).with_extension("rules")
}

/// The pods that have a directory or a file.
pub(crate) fn pod_uids() -> io::Result<BTreeSet<String>> {
    let names =
        fs::read_dir(STATE_DIR)?.flatten().filter_map(|entry| Some(entry.path().file_stem()?.to_str()?.to_owned()));
    Ok(names.filter(|name| pod_dir(name).is_dir() || rules_file(name).exists()).collect())
}

/// Reads a JSON file. `None` if it is missing, or if another release has written it in a format that this one does not
/// know.
pub(crate) fn load<T: DeserializeOwned>(path: &Path) -> Option<T> {
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}

/// Replaces a file atomically.
pub(crate) fn save(path: &Path, value: &impl Serialize) -> io::Result<()> {
    let temporary = path.with_extension("new");
    fs::write(&temporary, serde_json::to_vec(value)?)?;
    fs::rename(temporary, path)
}

/// Removes a file or a tree, if it exists.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    match if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) } {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

pub(crate) fn clear(dir: &str) -> io::Result<()> {
    fs::read_dir(dir)?.try_for_each(|entry| remove(&entry?.path()))
}

/// Empties both directories. They are mount points in the agent's container, so it cannot remove them.
pub(crate) fn remove_all() -> io::Result<()> {
    [STATE_DIR, RELEASES_DIR].into_iter().try_for_each(clear)
}
