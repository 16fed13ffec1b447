//! Exports a snapshot from the data directory of a stopped member.

use std::path::{Path, PathBuf};

use crate::{
    config::Config, error::ServerError, identity::member_file::Identity, member::Member, snapshot::SnapshotError,
};

/// Writes the state of the member in `data_dir` to the file `path`. Returns the length of the file. The member starts
/// for a moment, without contacting the others. The snapshot has the log entries that it knows to be committed.
///
/// # Errors
/// See [`SnapshotError`]. A file that was there before stays as it is.
pub async fn export_snapshot(data_dir: &Path, path: PathBuf) -> Result<u64, SnapshotError> {
    let member_error = |error: ServerError| SnapshotError::from(Box::new(error));
    let identity = Identity::load(data_dir).map_err(|error| member_error(error.into()))?;
    let Identity { name, peer_urls, .. } =
        identity.ok_or_else(|| member_error(ServerError::NotADataDir { path: data_dir.to_owned() }))?;
    let config = Config { data_dir: data_dir.to_owned(), name, advertise_peer_urls: peer_urls, ..Config::default() };
    let member = Member::open_offline(config).await.map_err(member_error)?;
    let saved = member.save_snapshot(path).await;
    member.shutdown().await.map_err(member_error)?;
    saved
}
