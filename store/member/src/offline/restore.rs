//! Restores a snapshot, or a checkpoint of a mesh, to a new data directory.
//!
//! - Everything is created in a staging directory next to the data directory, and renamed once a member has started
//!   from it. An interrupted restore leaves that directory, and the next one removes it.
//! - The restored member is a new one, with its own log, in a cluster of its own.
//! - Join tokens that are unused in the snapshot may have been used since. So they are revoked.

use std::{
    fs::{self, File, TryLockError},
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use ca::{CaKeys, CaLog, CaLogCheckpoint, CaLogView, Time, UnusedTokens};
use raft::{ClusterId, MemberId};
use store::{Change, KeyWrite, LoadStats, Loader};
use types::{Release, TrustDomain};

use crate::{
    config::Config,
    error::ServerError,
    member::Member,
    snapshot::{
        SnapshotError, io_error,
        load::{RestoreProgress, load_snapshot},
        read::SnapshotFile,
    },
    storage::{
        data_dir::{STATE, open_state},
        log_dir,
    },
};

/// What to restore, and where.
#[derive(Clone, Debug)]
pub struct RestoreOptions {
    /// The snapshot, from us or from etcd.
    pub snapshot: PathBuf,
    /// The new member. Its data directory and its log directory must not exist or be empty. It gets random IDs.
    pub config: Config,
    /// Do not verify the checksum.
    pub skip_hash_check: bool,
    /// Add this to the revision, and compact everything before. So clients that saw later revisions than those in the
    /// file never see the revision decrease.
    pub bump_revision: Option<u64>,
    /// The keys of the mesh's CA, which a snapshot does not have.
    pub ca_keys: Option<CaKeys>,
}

/// What was restored.
#[derive(Clone, Debug)]
pub struct RestoreSummary {
    /// The store's revision.
    pub revision: i64,
    /// The number of writes in the history.
    pub writes: u64,
    /// The number of writes skipped because the same revision wrote the key again.
    pub skipped: u64,
    /// The number of leases.
    pub leases: usize,
    /// The trust domain of the CA log, if any. The keys of the CA are not in the snapshot.
    pub trust_domain: Option<TrustDomain>,
    /// The join tokens that are revoked.
    pub revoked: UnusedTokens,
    /// The new member.
    pub member: MemberId,
    /// The new cluster.
    pub cluster: ClusterId,
}

/// Creates a data directory from a snapshot. `progress` is called regularly.
///
/// # Errors
/// See [`SnapshotError`]. The data directory is unchanged then.
pub async fn restore_snapshot(
    restore: RestoreOptions,
    progress: impl FnMut(RestoreProgress) + Send + 'static,
) -> Result<RestoreSummary, SnapshotError> {
    create_data_dir(restore.config.clone(), move |staged| load(&restore, staged, progress)).await
}

/// Creates a data directory that has only a CA and some keys. The keys keep their revisions, and must have no leases.
/// The store continues at `revision`, which must be later than those.
///
/// # Errors
/// See [`SnapshotError`]. The data directory is unchanged then.
pub async fn restore_checkpoint(
    config: Config,
    (ca_keys, ca_log): (CaKeys, CaLogCheckpoint),
    mut kvs: Vec<store::KeyValue>,
    revision: i64,
) -> Result<RestoreSummary, SnapshotError> {
    kvs.sort_by_key(|kv| kv.mod_revision);
    let load = move |staged: &Config| {
        let state = open_state(&staged.data_dir.join(STATE)).map_err(member_error)?.engine();
        ca_log.restore(&state, Time::now()).map_err(|error| member_error(error.into()))?;
        staged.workload_ca_keys().import(&ca_keys).map_err(|error| member_error(error.into()))?;
        let mut loader = Loader::new(&state)?;
        for (sub_revision, kv) in (0..).zip(kvs) {
            loader.key_write(&KeyWrite { sub_revision, change: Change::Put(kv) })?;
        }
        Ok(loader.finish(Some(revision), None)?)
    };
    create_data_dir(config, load).await
}

/// `load` creates the state of the member in the data directory of the configuration that it gets.
async fn create_data_dir(
    config: Config,
    load: impl FnOnce(&Config) -> Result<LoadStats, SnapshotError> + Send + 'static,
) -> Result<RestoreSummary, SnapshotError> {
    let target = config.clone();
    let blocking = tokio::task::spawn_blocking(move || {
        target.wal_dir.as_deref().map_or(Ok(()), log_dir::check_empty).map_err(member_error)?;
        let staging = StagingDir::start(&target.data_dir)?;
        let loaded = load(&Config { data_dir: staging.dir.clone(), ..target })?;
        Ok::<_, SnapshotError>((staging, loaded))
    });
    let (staging, loaded) = blocking.await.map_err(|_| SnapshotError::Interrupted)??;
    // The restored cluster gets new IDs, so that a member of the old cluster that starts again is not mistaken for one
    // of its members.
    let cluster_token = format!("{}-{:x}", config.cluster_token, rand::random::<u64>());
    let built = Config { data_dir: staging.dir.clone(), wal_dir: None, cluster_token, ..config.clone() };
    let member = Box::pin(Member::start(built)).await.map_err(member_error)?;
    let revoked = member.revoke_tokens().await.map_err(member_error)?;
    let restored = RestoreSummary {
        revision: loaded.revision.get(),
        writes: loaded.key_writes,
        skipped: loaded.skipped,
        leases: loaded.leases,
        trust_domain: trust_domain(&member.ca_log())?,
        revoked,
        member: member.id(),
        cluster: member.cluster_id(),
    };
    // Members that join later must copy this state, because no log can recreate it.
    member.purge_log().await.map_err(member_error)?;
    member.shutdown().await.map_err(member_error)?;
    if let Some(wal_dir) = &config.wal_dir {
        log_dir::move_log(&staging.dir, wal_dir).map_err(member_error)?;
    }
    staging.finish()?;
    Ok(restored)
}

fn member_error(error: ServerError) -> SnapshotError {
    SnapshotError::Member(Box::new(error))
}

fn trust_domain(ca_log: &CaLogView) -> Result<Option<TrustDomain>, SnapshotError> {
    let ca_init = ca_log.ca_init().map_err(|error| member_error(error.into()))?;
    Ok(ca_init.map(|ca_init| ca_init.trust_domain))
}

/// Creates the state of the member, and closes it again.
fn load(
    restore: &RestoreOptions,
    staged: &Config,
    mut progress: impl FnMut(RestoreProgress),
) -> Result<LoadStats, SnapshotError> {
    let verified = |bytes| progress(RestoreProgress::Verified(bytes));
    let source = SnapshotFile::open(&restore.snapshot, !restore.skip_hash_check, verified)?;
    let state = open_state(&staged.data_dir.join(STATE)).map_err(member_error)?.engine();
    check_release(source.meta()?.release)?;
    let loaded = load_snapshot(&source, &state, restore.bump_revision, progress)?;
    CaLog::retain_lineages(&state, Time::now()).map_err(|error| member_error(error.into()))?;
    state.sync()?;
    if let Some(keys) = &restore.ca_keys {
        staged.workload_ca_keys().import(keys).map_err(|error| member_error(error.into()))?;
    }
    Ok(loaded)
}

/// Checks that this release can read a snapshot that was `saved` at that cluster version. The restored cluster does not
/// keep the version.
pub(super) fn check_release(saved: Option<Release>) -> Result<(), SnapshotError> {
    match saved {
        Some(of) if !(Release::FIRST..=Release::CURRENT).contains(&of) => Err(SnapshotError::UnsupportedRelease(of)),
        Some(_) | None => Ok(()),
    }
}

/// The directory in which the data directory is created.
struct StagingDir {
    data_dir: PathBuf,
    dir: PathBuf,
    finished: bool,
    /// Locks the directory.
    _lock: File,
}

impl StagingDir {
    fn start(data_dir: &Path) -> Result<Self, SnapshotError> {
        if !is_missing_or_empty(data_dir).map_err(io_error(data_dir))? {
            return Err(SnapshotError::NotEmpty(data_dir.to_owned()));
        }
        if is_mount_point(data_dir).map_err(io_error(data_dir))? {
            return Err(SnapshotError::MountPoint(data_dir.to_owned()));
        }
        let mut name = data_dir.file_name().ok_or_else(|| SnapshotError::NotEmpty(data_dir.to_owned()))?.to_owned();
        name.push(".restoring");
        let dir = data_dir.with_file_name(name);
        let made = durable::create_dir(&dir, durable::PRIVATE_DIR);
        let lock = made.and_then(|()| File::open(&dir)).map_err(io_error(&dir))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(SnapshotError::Busy(data_dir.to_owned())),
            Err(TryLockError::Error(error)) => return Err(io_error(&dir)(error)),
        }
        clear(&dir).map_err(io_error(&dir))?;
        Ok(Self { data_dir: data_dir.to_owned(), dir, finished: false, _lock: lock })
    }

    /// Renames the directory to the data directory.
    fn finish(mut self) -> Result<(), SnapshotError> {
        let Self { data_dir, dir, finished, .. } = &mut self;
        durable::sync_dir(dir).and_then(|()| durable::rename(dir, data_dir)).map_err(io_error(&*data_dir))?;
        *finished = true;
        Ok(())
    }
}

/// Removes the directory after an error.
impl Drop for StagingDir {
    fn drop(&mut self) {
        if !self.finished {
            // An error is ignored, because the next restore removes what is left.
            let _ = fs::remove_dir_all(&self.dir);
        }
    }
}

/// Whether a directory is on another file system than its parent.
fn is_mount_point(path: &Path) -> io::Result<bool> {
    match path.metadata() {
        Ok(dir) => Ok(dir.dev() != durable::parent(path).metadata()?.dev()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Whether the directory does not exist or is empty.
fn is_missing_or_empty(path: &Path) -> io::Result<bool> {
    match fs::read_dir(path) {
        Ok(mut entries) => Ok(entries.next().is_none()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error),
    }
}

fn clear(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() { fs::remove_dir_all(path)? } else { fs::remove_file(path)? }
    }
    Ok(())
}
