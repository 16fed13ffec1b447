//! The volume of a server's pod: its data directory, and the files beside it that outlast a restart.

use std::{fs, io};

use anyhow::Context;
use tracing::warn;

use crate::bootstrap::admin_files;

/// The file extensions of the files that lie beside the data directory.
const EPOCH: &str = "epoch";
const FORCE: &str = "force-new-cluster";
const STALE: &str = "stale";
/// The directory of the administrator's credentials, if the volume is the pod's working directory.
const CREDENTIALS: &str = "credentials";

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
    member: member::Config,
}

impl Volume {
    pub(super) fn new(member: member::Config) -> Self {
        Self { member }
    }

    pub(super) fn content(&self) -> anyhow::Result<Content> {
        Ok(if member::last_boot(&self.member.data_dir)?.is_none() || !self.member.workload_ca_keys().exists() {
            Content::Empty
        } else if self.member.member_ca_keys().exists() {
            Content::Member
        } else {
            Content::Restored
        })
    }

    /// The epoch of the cluster that the volume's member belongs to.
    pub(super) fn epoch(&self) -> anyhow::Result<u32> {
        let path = self.member.data_dir.with_extension(EPOCH);
        let Some(text) = if_exists(fs::read_to_string(&path))? else { return Ok(0) };
        text.trim().parse().with_context(|| format!("{} has no number", path.display()))
    }

    pub(super) fn set_epoch(&self, epoch: u32) -> io::Result<()> {
        tls::write_private(&self.member.data_dir.with_extension(EPOCH), epoch.to_string().as_bytes())
    }

    /// Makes the next start remove all other members.
    pub(super) fn request_force(&self) -> io::Result<()> {
        tls::write_private(&self.member.data_dir.with_extension(FORCE), b"")
    }

    pub(super) fn take_force_request(&self) -> io::Result<bool> {
        let was_requested = if_exists(fs::remove_file(self.member.data_dir.with_extension(FORCE)))?.is_some();
        if was_requested {
            // A request that came back after a power loss would remove the members that have joined since.
            durable::sync_dir(durable::parent(&self.member.data_dir))?;
        }
        Ok(was_requested)
    }

    /// Empties the data directory. The last member that was set aside stays on the volume, for an operator who needs
    /// its data.
    pub(super) fn set_aside(&self) -> anyhow::Result<()> {
        self.take_force_request()?;
        if member::last_boot(&self.member.data_dir)?.is_none() {
            if_exists(fs::remove_dir_all(&self.member.data_dir))?;
            return Ok(());
        }
        let stale = self.member.data_dir.with_extension(STALE);
        warn!(moved_to = %stale.display(), "the member on this volume belongs to an earlier cluster");
        if_exists(fs::remove_dir_all(&stale))?;
        Ok(durable::rename(&self.member.data_dir, &stale)?)
    }

    /// With an external key-encryption key, the volume must not give away the keys that lie beside the data directory.
    /// Those are the keys of a member that was set aside, and the administrator's credentials of an earlier start.
    pub(super) fn protect_leftovers(&self) -> anyhow::Result<()> {
        if self.member.keks.is_empty() {
            return Ok(());
        }
        let stale = member::Config { data_dir: self.member.data_dir.with_extension(STALE), ..self.member.clone() };
        if stale.data_dir.exists()
            && let Err(error) = stale.reseal_keys()
        {
            warn!(%error, "cannot encrypt the keys of the member that was set aside: delete its directory");
        }
        for file in admin_files(&self.member.data_dir.with_file_name(CREDENTIALS)) {
            if_exists(fs::remove_file(&file)).with_context(|| format!("cannot delete {}", file.display()))?;
        }
        Ok(())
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
        let volume =
            Volume::new(member::Config { data_dir: directory.path().join("data"), ..member::Config::default() });
        volume.set_epoch(2).unwrap();
        member::join_nonce(&volume.member.data_dir).unwrap();
        assert_eq!(volume.content().unwrap(), Content::Empty);
        volume.set_aside().unwrap();
        assert!(!volume.member.data_dir.exists());
    }
}
