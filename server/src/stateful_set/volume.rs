//! The volume of a server's pod: its data directory, and the files beside it that outlast a restart.

use std::{fs, io, path::PathBuf};

use anyhow::Context;
use member::{member_ca_keys, workload_ca_keys};
use tracing::warn;

/// The extensions of the names beside the data directory.
const EPOCH: &str = "epoch";
const FORCE: &str = "force-new-cluster";
const STALE: &str = "stale";

/// What a data directory has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Content {
    /// No CA, or the leftovers of an interrupted attempt to join.
    Empty,
    /// A store and the mesh's CA, but no CA for members: a restored backup or checkpoint, or an interrupted bootstrap.
    Restored,
    Member,
}

pub(super) struct Volume {
    data_dir: PathBuf,
}

impl Volume {
    pub(super) fn new(data_dir: PathBuf) -> Self {
        Self { data_dir }
    }

    pub(super) fn content(&self) -> anyhow::Result<Content> {
        let data_dir = &self.data_dir;
        Ok(if member::last_boot(data_dir)?.is_none() || !workload_ca_keys(data_dir).exists() {
            Content::Empty
        } else if member_ca_keys(data_dir).exists() {
            Content::Member
        } else {
            Content::Restored
        })
    }

    /// The epoch of its member's cluster.
    pub(super) fn epoch(&self) -> anyhow::Result<u32> {
        let path = self.data_dir.with_extension(EPOCH);
        let Some(text) = if_exists(fs::read_to_string(&path))? else { return Ok(0) };
        text.trim().parse().with_context(|| format!("{} has no number", path.display()))
    }

    pub(super) fn set_epoch(&self, epoch: u32) -> io::Result<()> {
        tls::write_private(&self.data_dir.with_extension(EPOCH), epoch.to_string().as_bytes())
    }

    /// Makes the next start remove all other members.
    pub(super) fn request_force(&self) -> io::Result<()> {
        fs::write(self.data_dir.with_extension(FORCE), "")
    }

    pub(super) fn take_force_request(&self) -> io::Result<bool> {
        Ok(if_exists(fs::remove_file(self.data_dir.with_extension(FORCE)))?.is_some())
    }

    /// Empties the data directory. The last member that was set aside stays on the volume, for an operator who needs
    /// its data.
    pub(super) fn set_aside(&self) -> anyhow::Result<()> {
        self.take_force_request()?;
        if member::last_boot(&self.data_dir)?.is_none() {
            if_exists(fs::remove_dir_all(&self.data_dir))?;
            return Ok(());
        }
        let stale = self.data_dir.with_extension(STALE);
        warn!(moved_to = %stale.display(), "the member on this volume belongs to an earlier cluster");
        if_exists(fs::remove_dir_all(&stale))?;
        Ok(fs::rename(&self.data_dir, stale)?)
    }
}

fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attempt_to_join_leaves_the_volume_empty() {
        let directory = tempfile::tempdir().unwrap();
        let volume = Volume::new(directory.path().join("data"));
        volume.set_epoch(2).unwrap();
        member::join_nonce(&volume.data_dir).unwrap();
        assert_eq!(volume.content().unwrap(), Content::Empty);
        volume.set_aside().unwrap();
        assert!(!volume.data_dir.exists());
    }
}
