//! Where the log is stored on the engine, and how it is recovered at startup.
//!
//! - An entry's key is its index, big-endian, so the engine's order is the log's order.
//! - The whole log is read at startup. Corruption is found then, and not when a follower needs the entry.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::{Batch, Durability, Engine, Keyspace};
use openraft::{AsyncRuntime, EntryPayload, log_id::LogIdOptionExt, type_config::alias::AsyncRuntimeOf};
use rand::RngExt;
use tracing::warn;

use super::cache::{IndexRange, LogCache};
use crate::{
    ClusterId, Config, MemberId, RaftError,
    boot_history::{BOOT_IDS_MAX, BootHistory, Disk, LastSeen},
    codec::{self, AppliedState, BootIds, DecodeError, Identity, payload_bytes},
    types::{COUNT_MAX, Entry, LogId, StoredMembership, Types, Vote, log_id},
};

/// The keyspaces of a member's log.
pub(crate) const KEYSPACES: &[Keyspace] = &[ENTRIES, META];

const ENTRIES: Keyspace = Keyspace::new("raft_log");
const META: Keyspace = Keyspace::new("raft_meta");

const IDENTITY: &str = "identity";
const BOOT_IDS: &str = "sessions";
/// The key of the record that says, as text, why this disk must not be used any more.
const LOST_DATA: &str = "forgetful";
/// The key of a marker that exists if the last boot had `--force-new-cluster`.
const FORCED: &str = "forced";
const VOTE: &str = "vote";
const COMMITTED: &str = "committed";
const PURGED: &str = "purged";
/// The key of the last [`AppliedState`] that was on stable storage.
const DURABLE: &str = "durable";
/// The key prefix of the [`LastSeen`] record of each other member. The member's id follows, big-endian.
const KNOWN_BOOTS: &[u8] = b"life/";

/// A member's log as it was found at startup.
#[derive(Debug)]
pub(crate) struct RecoveredLog {
    /// This member's boot history, this boot included.
    pub(crate) own: BootHistory,
    /// What is known of the other members.
    pub(crate) known: BTreeMap<u64, LastSeen>,
    pub(super) vote: Option<Vote>,
    pub(super) committed: Option<LogId>,
    pub(super) purged: Option<LogId>,
    pub(super) last: Option<LogId>,
    /// The last membership in the log, if there is any.
    pub(super) membership: Option<StoredMembership>,
    pub(super) cache: LogCache,
    /// The last entry that the state has.
    pub(super) applied: Option<LogId>,
    /// The log has a record of an entry that is durable.
    pub(super) has_durable: bool,
}

/// The result of reading the whole log.
struct LogScan {
    last: Option<LogId>,
    membership: Option<StoredMembership>,
    cache: LogCache,
}

/// Reads and checks the log, and counts this boot. `applied` is the last entry that the state machine has applied.
///
/// # Errors
/// [`RaftError::WrongOwner`] for the log of another member, [`RaftError::Corrupt`] for a corrupt or incomplete one,
/// [`RaftError::LostData`] for one that another member has rejected, unless the configuration allows that. The log is
/// not changed then.
pub(crate) fn recover(engine: &Engine, config: &Config, applied: Option<&LogId>) -> Result<RecoveredLog, RaftError> {
    if let Some(reason) = engine.get(META, LOST_DATA.as_bytes())? {
        let reason = String::from_utf8_lossy(&reason).into_owned();
        if !config.ignore_lost_data && !config.force_new_cluster {
            return Err(RaftError::LostData { reason });
        }
        warn!(reason, "another member has rejected this disk: acknowledged writes may be missing on it");
    }
    let vote = meta(engine, VOTE, codec::decode_vote)?;
    let committed = meta(engine, COMMITTED, codec::decode_log_id)?;
    let purged = purged(engine)?;
    let durable = durable(engine)?.and_then(|state| state.applied);
    let LogScan { last, membership, cache } = scan(engine, purged, config.cache_bytes_max)?;
    if committed.as_ref() > last.as_ref() {
        let reason = format!(
            "it ends before entry {}, but all entries before {} were committed",
            last.next_index(),
            committed.next_index()
        );
        return Err(corrupt("log", reason));
    }
    if vote.is_none() && applied.is_some() {
        return Err(corrupt("vote", "it is missing, although this member has applied entries"));
    }
    let known = known_peers(engine)?;
    let (disk, boot_ids) = count_boot(engine, config, vote.is_none() && last.is_none())?;
    // The applied state counts too, because a crash can leave an installed snapshot that is ahead of the log.
    let log_end = last.max(applied.copied()).unwrap_or(log_id(0, 0));
    let own = BootHistory { disk, boot_ids, log_end };
    // A state that has lost what was durable is served only after the replay of those entries.
    let committed = committed.max(durable.min(last));
    let (applied, has_durable) = (applied.copied(), durable.is_some());
    let mut recovered =
        RecoveredLog { own, known, vote, committed, purged, last, membership, cache, applied, has_durable };
    if let Some(applied) = applied.filter(|applied| Some(*applied) > last) {
        restart_after(engine, config, &applied, &mut recovered)?;
    }
    Ok(recovered)
}

/// Makes the log begin after a state that came from another member, and is ahead of it. Each entry is either in that
/// state, or is of an earlier term and was never committed.
fn restart_after(
    engine: &Engine,
    config: &Config,
    applied: &LogId,
    recovered: &mut RecoveredLog,
) -> Result<(), RaftError> {
    let mut batch = Batch::new();
    truncate(&mut batch, 0);
    purge(&mut batch, applied);
    let term = applied.leader_id.term;
    if recovered.vote.is_none_or(|vote| vote.leader_id.term < term) {
        // A member's term is never behind its log. That term has had its leader, so a vote in it decides nothing.
        let vote = Vote::new(term, config.member.0);
        put_vote(&mut batch, &vote);
        recovered.vote = Some(vote);
    }
    engine.write(batch, Durability::Synced)?;
    recovered.purged = Some(*applied);
    recovered.last = Some(*applied);
    recovered.membership = None;
    recovered.cache = LogCache::new(applied.index + 1, config.cache_bytes_max);
    Ok(())
}

/// The last entry that was purged.
pub(super) fn purged(engine: &Engine) -> Result<Option<LogId>, RaftError> {
    meta(engine, PURGED, codec::decode_log_id)
}

/// The last state that was recorded as durable.
pub(super) fn durable(engine: &Engine) -> Result<Option<AppliedState>, RaftError> {
    meta(engine, DURABLE, codec::decode_applied_state)
}

pub(super) fn has_entry(engine: &Engine, index: u64) -> Result<bool, RaftError> {
    Ok(engine.get(ENTRIES, &key(index))?.is_some())
}

/// Checks that the log has what its oldest file holds: its first entry, and the records that are rarely written.
pub(super) fn check_beginning(engine: &Engine) -> Result<(), RaftError> {
    let Some(first) = read(engine, IndexRange { start: 0, end: u64::MAX }, 0)?.into_iter().next() else {
        return Ok(());
    };
    let expected = purged(engine)?.next_index();
    if first.log_id.index != expected {
        return Err(missing_entry(expected));
    }
    match meta(engine, IDENTITY, codec::decode_identity)? {
        Some(identity) => earlier_boot_ids(engine, identity.disk.boot_count).map(drop),
        None => Err(corrupt(IDENTITY, "it is missing, but the log is not empty")),
    }
}

/// Reads and checks all entries, and returns the last membership among them.
pub(super) fn last_membership(engine: &Engine) -> Result<Option<StoredMembership>, RaftError> {
    Ok(scan(engine, purged(engine)?, 0)?.membership)
}

/// Checks that the log belongs to this member, or claims a new one. Increments the boot count, and returns the
/// last boot IDs.
fn count_boot(engine: &Engine, config: &Config, is_new: bool) -> Result<(Disk, Vec<u64>), RaftError> {
    let Config { cluster, member, .. } = *config;
    let before = match meta(engine, IDENTITY, codec::decode_identity)? {
        Some(found) if (found.cluster, found.member) != (cluster.0, member.0) => {
            let found_cluster = ClusterId(found.cluster);
            let found_member = MemberId(found.member);
            return Err(RaftError::WrongOwner { cluster, member, found_cluster, found_member });
        }
        Some(found) => found.disk,
        None if is_new => Disk { incarnation: random_id(), boot_count: 0 },
        None => return Err(corrupt(IDENTITY, "it is missing, but the log is not empty")),
    };
    let earlier = earlier_boot_ids(engine, before.boot_count)?;
    let disk = Disk { boot_count: before.boot_count + 1, ..before };
    let boot_ids = std::iter::once(random_id()).chain(earlier).take(BOOT_IDS_MAX).collect();
    let boot_ids = BootIds { boot_count: disk.boot_count, boot_ids };
    let mut batch = Batch::new();
    let identity = Identity { cluster: cluster.0, member: member.0, disk };
    batch.put(META, IDENTITY.as_bytes(), codec::encode_identity(&identity));
    batch.put(META, BOOT_IDS.as_bytes(), codec::encode_boot_ids(&boot_ids));
    engine.write(batch, Durability::Synced)?;
    Ok((disk, boot_ids.boot_ids))
}

/// The last boot IDs of a member that has started `boot_count` times, the latest first.
fn earlier_boot_ids(engine: &Engine, boot_count: u64) -> Result<Vec<u64>, RaftError> {
    match meta(engine, BOOT_IDS, codec::decode_boot_ids)? {
        Some(earlier) if earlier.boot_count == boot_count => Ok(earlier.boot_ids),
        None if boot_count == 0 => Ok(Vec::new()),
        Some(_) | None => Err(corrupt("boot history", "it lacks the last boot")),
    }
}

/// A random number other than 0. It comes from openraft's runtime, so that a simulation is deterministic.
fn random_id() -> u64 {
    AsyncRuntimeOf::<Types>::thread_rng().random_range(1..=u64::MAX)
}

fn known_peers(engine: &Engine) -> Result<BTreeMap<u64, LastSeen>, RaftError> {
    let mut known = BTreeMap::new();
    let mut cursor = engine.cursor(META)?;
    cursor.seek(KNOWN_BOOTS);
    while let Some((key, value)) = cursor.entry() {
        let Some(member) = key.strip_prefix(KNOWN_BOOTS) else { break };
        let member = <[u8; 8]>::try_from(member).map(u64::from_be_bytes);
        let member = member.map_err(|_| corrupt("known member", "its key is not a member's id"))?;
        let named = |error: DecodeError| error.of(format!("known member {member:x}"));
        known.insert(member, codec::decode_last_seen(Bytes::copy_from_slice(value)).map_err(named)?);
        cursor.next();
    }
    cursor.status()?;
    Ok(known)
}

/// Reads all entries after `purged`, and caches the last ones.
fn scan(engine: &Engine, purged: Option<LogId>, bytes_max: usize) -> Result<LogScan, RaftError> {
    let first = purged.next_index();
    let mut last = purged;
    let mut membership = None;
    let mut cache = LogCache::new(first, bytes_max);
    let whole = IndexRange { start: 0, end: u64::MAX };
    for_each(engine, whole, |entry| {
        let LogId { leader_id, index } = entry.log_id;
        let expected = last.next_index();
        if index != expected {
            return Err(missing_entry(expected));
        }
        if last.is_some_and(|last| last.leader_id > leader_id) {
            return Err(corrupt(&entry_name(index), "its term is older than that of the entry before it"));
        }
        last = Some(entry.log_id);
        if let EntryPayload::Membership(changed) = &entry.payload {
            membership = Some(StoredMembership::new(last, changed.clone()));
        }
        cache.push(entry).map_err(|error| corrupt("log", error.to_string()))?;
        cache.written(index + 1);
        Ok(true)
    })?;
    Ok(LogScan { last, membership, cache })
}

/// The entries of `range` on disk, until they exceed `bytes_max`.
pub(super) fn read(engine: &Engine, range: IndexRange, bytes_max: usize) -> Result<Vec<Entry>, RaftError> {
    let mut entries = Vec::new();
    let mut bytes = 0_usize;
    for_each(engine, range, |entry| {
        bytes = bytes.saturating_add(payload_bytes(&entry));
        entries.push(entry);
        Ok(bytes <= bytes_max)
    })?;
    Ok(entries)
}

/// Calls `visit` for each entry of `range`, until it returns `false`.
fn for_each(
    engine: &Engine,
    range: IndexRange,
    mut visit: impl FnMut(Entry) -> Result<bool, RaftError>,
) -> Result<(), RaftError> {
    let mut cursor = engine.cursor(ENTRIES)?;
    cursor.seek(&range.start.to_be_bytes());
    while let Some((key, value)) = cursor.entry() {
        let index = <[u8; 8]>::try_from(key).map(u64::from_be_bytes);
        let index = index.map_err(|_| corrupt("log", format!("key {key:?} is not an index")))?;
        if index > COUNT_MAX {
            return Err(corrupt(&entry_name(index), "its index is out of range"));
        }
        if index >= range.end || !visit(entry(index, Bytes::copy_from_slice(value))?)? {
            break;
        }
        cursor.next();
    }
    Ok(cursor.status()?)
}

fn entry(index: u64, record: Bytes) -> Result<Entry, RaftError> {
    let entry = codec::decode_entry(record).map_err(|error| error.of(entry_name(index)))?;
    if entry.log_id.index == index {
        Ok(entry)
    } else {
        Err(corrupt(&entry_name(index), format!("it says it is entry {}", entry.log_id.index)))
    }
}

fn meta<T>(
    engine: &Engine,
    name: &str,
    decode: impl FnOnce(Bytes) -> Result<T, DecodeError>,
) -> Result<Option<T>, RaftError> {
    let record = engine.get(META, name.as_bytes())?;
    record.map(decode).transpose().map_err(|error| error.of(name))
}

/// The error for an entry that is missing in the log.
pub(super) fn missing_entry(index: u64) -> RaftError {
    corrupt(&entry_name(index), "it is missing")
}

fn entry_name(index: u64) -> String {
    format!("entry {index}")
}

pub(super) fn corrupt(what: &str, reason: impl Into<String>) -> RaftError {
    RaftError::Corrupt { what: what.to_owned(), reason: reason.into() }
}

/// Stores a record of the type with the tag `kind`. An entry goes to the index that it names, or near it.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn put_record(batch: &mut Batch, kind: u8, record: Bytes) {
    let index = record.get(9..17).and_then(|index| index.try_into().ok()).map_or(0, u64::from_be_bytes);
    match kind {
        0 => batch.put(META, IDENTITY.as_bytes(), record),
        1 => batch.put(META, VOTE.as_bytes(), record),
        2 => batch.put(META, COMMITTED.as_bytes(), record),
        3 => batch.put(META, PURGED.as_bytes(), record),
        4 => batch.put(META, [KNOWN_BOOTS, &index.to_be_bytes()].concat(), record),
        6 => batch.put(META, BOOT_IDS.as_bytes(), record),
        5 | 7..=250 => batch.put(ENTRIES, key(index), record),
        off => batch.put(ENTRIES, key(u64::from(off)), record),
    }
}

pub(super) fn put_entry(batch: &mut Batch, entry: &Entry) {
    batch.put(ENTRIES, key(entry.log_id.index), codec::encode_entry(entry));
}

pub(super) fn put_vote(batch: &mut Batch, vote: &Vote) {
    batch.put(META, VOTE.as_bytes(), codec::encode_vote(vote));
}

pub(super) fn put_committed(batch: &mut Batch, committed: &LogId) {
    batch.put(META, COMMITTED.as_bytes(), codec::encode_log_id(committed));
}

pub(super) fn put_durable(batch: &mut Batch, state: &AppliedState) {
    batch.put(META, DURABLE.as_bytes(), codec::encode_applied_state(state));
}

pub(super) fn put_last_seen(batch: &mut Batch, member: u64, known: &LastSeen) {
    batch.put(META, [KNOWN_BOOTS, &member.to_be_bytes()].concat(), codec::encode_last_seen(known));
}

pub(super) fn put_lost_data(batch: &mut Batch, reason: &str) {
    batch.put(META, LOST_DATA.as_bytes(), reason.to_owned());
}

/// Removes the mark that another member has rejected this disk. The mark is obsolete once no other member is left.
pub(super) fn clear_lost_data(batch: &mut Batch) {
    batch.delete(META, LOST_DATA.as_bytes());
}

/// Whether the last boot had `--force-new-cluster`.
pub(super) fn was_forced(engine: &Engine) -> Result<bool, RaftError> {
    Ok(engine.get(META, FORCED.as_bytes())?.is_some())
}

pub(super) fn put_forced(batch: &mut Batch, is_forced: bool) {
    if is_forced {
        batch.put(META, FORCED.as_bytes(), Bytes::new());
    } else {
        batch.delete(META, FORCED.as_bytes());
    }
}

pub(super) fn truncate(batch: &mut Batch, from: u64) {
    batch.delete_range(ENTRIES, key(from), key(u64::MAX));
}

pub(super) fn purge(batch: &mut Batch, upto: &LogId) {
    batch.put(META, PURGED.as_bytes(), codec::encode_log_id(upto));
    batch.delete_range(ENTRIES, key(0), key(upto.index + 1));
}

fn key(index: u64) -> Bytes {
    Bytes::copy_from_slice(&index.to_be_bytes())
}
