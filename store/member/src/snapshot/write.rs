//! Writes a member's state to a snapshot.
//!
//! - The state is read twice, because the file's first pages describe the rest. So a snapshot can be sent without a
//!   copy on the member's disk, which would be many times larger than the compressed state.

use std::{
    io::{self, Write},
    path::Path,
    thread::sleep,
    time::{Duration, Instant},
};

use aws_lc_rs::digest::{Context, SHA256};
use bbolt::{Layout, Writer};
use ca::CaLog;
use durable::{PRIVATE_FILE, PendingFile};
use engine::{EngineDir, Read, Snapshot};
use raft::{Member, Role};
use serde_json::json;
use store::{Export, StoreError};
use tokio_util::sync::CancellationToken;
use types::Release;

use super::format::write_bucket;
use crate::{
    ETCD_API_VERSION,
    core::Core,
    snapshot::{SnapshotError, checksum::DIGEST_BYTES, format, format::meta, io_error, users},
    state_machine::version_of,
};

/// How long to wait until the keys of a large lease are deleted.
const LEASE_CLEANUP_WAIT: Duration = Duration::from_secs(30);
/// Polling interval.
const LEASE_CLEANUP_POLL: Duration = Duration::from_millis(10);

/// The member, its position in the log, and the other members. etcd expects these in the file. A restored member gets
/// new ids.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotInfo {
    member: u64,
    index: u64,
    term: u64,
    members: Vec<Member>,
}

impl SnapshotInfo {
    pub(crate) fn of(core: &Core) -> Self {
        let raft = core.raft.status();
        Self { member: core.member.0, index: raft.applied_index, term: raft.term, members: core.raft.members() }
    }
}

/// Writes the current state and its checksum to the writer that `out` creates. `out` gets the length without the
/// checksum, which is also returned. Waits while the keys of a large lease are being deleted. Stops early if `stop` is
/// cancelled.
pub(crate) fn write<W: Write>(
    engine_dir: &EngineDir,
    info: &SnapshotInfo,
    stop: &CancellationToken,
    out: impl FnOnce(u64) -> W,
) -> Result<u64, SnapshotError> {
    let started = Instant::now();
    loop {
        let state = engine_dir.engine();
        let pinned = state.snapshot();
        match Export::new(&pinned) {
            Err(StoreError::LeaseCleanupPending) if started.elapsed() < LEASE_CLEANUP_WAIT && !stop.is_cancelled() => {
                sleep(LEASE_CLEANUP_POLL);
            }
            Err(error) => return Err(error.into()),
            Ok(export) => {
                let (_, layout) = write_state(&pinned, &export, info, stop, Writer::new(io::sink())?)?;
                let out = Checksummed { out: out(layout.bytes()), sha: Context::new(&SHA256) };
                let (out, written) = write_state(&pinned, &export, info, stop, Writer::with_layout(out, &layout)?)?;
                assert_eq!(written, layout, "both passes read the same state");
                out.finish().map_err(bbolt::Error::Io)?;
                return Ok(layout.bytes());
            }
        }
    }
}

fn write_state<W: Write>(
    pinned: &Snapshot<'_>,
    export: &Export<'_, Snapshot<'_>>,
    info: &SnapshotInfo,
    stop: &CancellationToken,
    mut writer: Writer<W>,
) -> Result<(W, Layout), SnapshotError> {
    write_keys(export, stop, &mut writer)?;
    write_leases(export, &mut writer)?;
    write_alarms(export, &mut writer)?;
    write_meta(export, info, version_of(pinned)?, &mut writer)?;
    write_members(info, &mut writer)?;
    users::write(&export.auth()?, &mut writer)?;
    for bucket in format::EMPTY {
        writer.bucket(bucket.as_bytes())?.finish()?;
    }
    write_own_buckets(pinned, &mut writer)?;
    Ok(writer.finish_pass()?)
}

fn write_keys(
    export: &Export<'_, Snapshot<'_>>,
    stop: &CancellationToken,
    writer: &mut Writer<impl Write>,
) -> Result<(), SnapshotError> {
    let mut bucket = writer.bucket(format::KEY.as_bytes())?;
    for key_write in export.key_writes()? {
        if stop.is_cancelled() {
            return Err(SnapshotError::Interrupted);
        }
        let (key, value) = format::entry(key_write?);
        bucket.put(&key, &value)?;
    }
    Ok(bucket.finish()?)
}

fn write_leases(export: &Export<'_, Snapshot<'_>>, writer: &mut Writer<impl Write>) -> Result<(), SnapshotError> {
    let mut leases: Vec<_> = export.leases()?.into_iter().map(format::lease_entry).collect();
    // Negative ids sort after the positive ones.
    leases.sort_unstable();
    write_bucket(writer, format::LEASE, leases)
}

fn write_alarms(export: &Export<'_, Snapshot<'_>>, writer: &mut Writer<impl Write>) -> Result<(), SnapshotError> {
    let mut alarms: Vec<_> = export.alarms()?.into_iter().map(format::alarm_key).collect();
    alarms.sort_unstable();
    write_bucket(writer, format::ALARM, alarms.into_iter().map(|alarm| (alarm, b"")))
}

fn write_meta(
    export: &Export<'_, Snapshot<'_>>,
    info: &SnapshotInfo,
    version: Option<Release>,
    writer: &mut Writer<impl Write>,
) -> Result<(), SnapshotError> {
    let voters = json!({ "voters": [info.member], "auto_leave": false });
    let compaction = |revision: i64| format::revision_key(revision, 0);
    let entries = [
        (meta::VOTERS, Some(voters.to_string().into_bytes())),
        (meta::INDEX, Some(info.index.to_be_bytes().to_vec())),
        (meta::FINISHED, export.finished_compaction().map(compaction)),
        (meta::SAVED_AT, Some(export.revision().get().to_be_bytes().to_vec())),
        (meta::MESHSTORE, version.map(|version| version.number().to_be_bytes().to_vec())),
        (meta::SCHEDULED, export.compacted().map(compaction)),
        (meta::STORAGE_VERSION, Some(ETCD_API_VERSION.into())),
        (meta::TERM, Some(info.term.to_be_bytes().to_vec())),
    ];
    write_bucket(writer, format::META, entries.into_iter().filter_map(|(key, value)| Some((key, value?))))
}

fn write_members(info: &SnapshotInfo, writer: &mut Writer<impl Write>) -> Result<(), SnapshotError> {
    let entry = |member: &Member| {
        let mut value = json!({
            "id": member.id.0,
            "peerURLs": member.node.peer_urls,
            "name": member.node.name,
            "clientURLs": member.node.client_urls,
        });
        if member.role == Role::Learner {
            value["isLearner"] = json!(true);
        }
        (member.id.to_string(), value.to_string())
    };
    let mut members: Vec<_> = info.members.iter().map(entry).collect();
    members.sort_unstable();
    write_bucket(writer, format::MEMBERS, members)
}

/// Copies the keyspaces that etcd does not have.
fn write_own_buckets(pinned: &Snapshot<'_>, writer: &mut Writer<impl Write>) -> Result<(), SnapshotError> {
    for &keyspace in CaLog::KEYSPACES {
        let mut bucket = writer.bucket(format::own_bucket(keyspace).as_bytes())?;
        pinned.walk(keyspace, |key, value| bucket.put(key, value).map_err(SnapshotError::from))?;
        bucket.finish()?;
    }
    Ok(())
}

/// Writes a snapshot with its checksum. The file is renamed into place atomically. Returns its length.
pub(crate) fn save(
    state: &EngineDir,
    info: &SnapshotInfo,
    stop: &CancellationToken,
    path: &Path,
) -> Result<u64, SnapshotError> {
    let pending = PendingFile::create(path, PRIVATE_FILE).map_err(io_error(durable::parent(path)))?;
    let bytes = write(state, info, stop, |_| pending.file())?;
    pending.commit().map_err(io_error(path))?;
    Ok(bytes + DIGEST_BYTES as u64)
}

/// Passes bytes on, and appends their checksum.
struct Checksummed<W> {
    out: W,
    sha: Context,
}

impl<W: Write> Checksummed<W> {
    fn finish(mut self) -> io::Result<()> {
        self.out.write_all(self.sha.finish().as_ref())
    }
}

impl<W: Write> Write for Checksummed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes)?;
        self.sha.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
