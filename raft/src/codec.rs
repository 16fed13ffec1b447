//! The binary format of the log.
//!
//! Owns: the encoding of entries, votes, log ids, the member's identity and the state machine's applied state. It does
//!       not depend on the version of any library.
//!
//! - A record is a format version byte, its fields, and a CRC-32 of both. Integers are big-endian.
//! - A newer format is distinguished from corruption by its valid checksum.
//! - Any bytes decode to a value that round-trips, or to an error. Decoding never panics, and never
//!   allocates more than the length of the bytes justifies.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem::size_of,
};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use openraft::EntryPayload;

use crate::{
    Node, RaftError,
    boot_history::{AcknowledgedEntry, BOOT_IDS_MAX, Disk, LastSeen},
    membership::MemberSet,
    types::{COUNT_MAX, Entry, LogId, Membership, Proposal, ProposalId, StoredMembership, Vote, log_id},
};

/// The format that is written. A new format must be readable by one release before the next release writes it.
pub(crate) const FORMAT: u8 = 2;
const CRC_BYTES: usize = size_of::<u32>();

/// What is wrong with a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DecodeError {
    #[error("it is truncated")]
    Truncated,
    #[error("its checksum does not match")]
    Checksum,
    #[error("this release does not know format {0}")]
    Format(u8),
    #[error("field {0} has an invalid value")]
    Value(&'static str),
    #[error("it has trailing bytes")]
    TrailingBytes,
}

impl DecodeError {
    /// The format, if the record is intact and was written by a later release.
    pub(crate) fn newer_format(self) -> Option<u8> {
        match self {
            Self::Format(format) if format > FORMAT => Some(format),
            _ => None,
        }
    }

    /// The error for a record named `what`.
    pub(crate) fn of(self, what: impl Into<String>) -> RaftError {
        let what = what.into();
        match self.newer_format() {
            Some(format) => RaftError::NewerFormat { what, format },
            None => RaftError::Corrupt { what, reason: self.to_string() },
        }
    }
}

/// The member and the disk that a log belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) cluster: u64,
    pub(crate) member: u64,
    pub(crate) disk: Disk,
}

/// A member's last boot IDs, the latest first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BootIds {
    /// The member's boot count at the latest of these boots.
    pub(crate) boot_count: u64,
    pub(crate) boot_ids: Vec<u64>,
}

/// What the state machine stores together with the effects of the entries that it applied.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AppliedState {
    pub(crate) applied: Option<LogId>,
    pub(crate) member_set: MemberSet,
}

pub(crate) fn encode_entry(entry: &Entry) -> Bytes {
    with_checksum(payload_bytes(entry) + 64, |out| {
        put_log_id(out, &entry.log_id);
        match &entry.payload {
            EntryPayload::Blank => out.put_u8(0),
            EntryPayload::Normal(proposal) => {
                out.put_u8(1);
                put_proposal(out, proposal);
            }
            EntryPayload::Membership(membership) => {
                out.put_u8(2);
                put_membership(out, membership);
            }
        }
    })
}

pub(crate) fn decode_entry(bytes: Bytes) -> Result<Entry, DecodeError> {
    decode_record(bytes, |fields| {
        let log_id = fields.log_id()?;
        let payload = match fields.u8()? {
            0 => EntryPayload::Blank,
            1 => EntryPayload::Normal(fields.proposal()?),
            2 => EntryPayload::Membership(fields.membership()?),
            _ => return Err(DecodeError::Value("payload")),
        };
        Ok(Entry { log_id, payload })
    })
}

/// Approximate memory of an entry's payload, and length of its record.
pub(crate) fn payload_bytes(entry: &Entry) -> usize {
    match &entry.payload {
        EntryPayload::Blank => 0,
        EntryPayload::Normal(proposal) => proposal.bytes() + proposal.commands.len() * size_of::<u32>(),
        EntryPayload::Membership(membership) => {
            let voters: usize = membership.get_joint_config().iter().map(|voters| 4 + voters.len() * 8).sum();
            8 + voters + membership.nodes().map(|(_, node)| 8 + node_bytes(node)).sum::<usize>()
        }
    }
}

fn node_bytes(node: &Node) -> usize {
    let strings = [&node.name].into_iter().chain(&node.peer_urls).chain(&node.client_urls);
    1 + 2 * size_of::<u32>() + strings.map(|string| size_of::<u32>() + string.len()).sum::<usize>()
}

/// Encodes a proposal that is sent to the leader.
pub(crate) fn encode_proposal(proposal: &Proposal) -> Bytes {
    let bytes = proposal.bytes() + proposal.commands.len() * size_of::<u32>();
    with_checksum(bytes + 64, |out| put_proposal(out, proposal))
}

pub(crate) fn decode_proposal(bytes: Bytes) -> Result<Proposal, DecodeError> {
    decode_record(bytes, FieldReader::proposal)
}

pub(crate) fn encode_vote(vote: &Vote) -> Bytes {
    with_checksum(32, |out| {
        out.put_u64(vote.leader_id.term);
        out.put_u64(vote.leader_id.voted_for);
        out.put_u8(u8::from(vote.committed));
    })
}

pub(crate) fn decode_vote(bytes: Bytes) -> Result<Vote, DecodeError> {
    decode_record(bytes, |fields| {
        let term = fields.bounded_count("term")?;
        let voted_for = fields.u64()?;
        Ok(if fields.flag("committed")? { Vote::new_committed(term, voted_for) } else { Vote::new(term, voted_for) })
    })
}

pub(crate) fn encode_log_id(log_id: &LogId) -> Bytes {
    with_checksum(32, |out| put_log_id(out, log_id))
}

pub(crate) fn decode_log_id(bytes: Bytes) -> Result<LogId, DecodeError> {
    decode_record(bytes, FieldReader::log_id)
}

pub(crate) fn encode_identity(identity: &Identity) -> Bytes {
    with_checksum(32, |out| {
        out.put_u64(identity.cluster);
        out.put_u64(identity.member);
        out.put_u64(identity.disk.boot_count);
        out.put_u64(identity.disk.incarnation);
    })
}

pub(crate) fn decode_identity(bytes: Bytes) -> Result<Identity, DecodeError> {
    decode_record(bytes, |fields| {
        let cluster = fields.u64()?;
        let member = fields.u64()?;
        let boot_count = fields.bounded_count("boot count")?;
        let incarnation = fields.u64()?;
        Ok(Identity { cluster, member, disk: Disk { incarnation, boot_count } })
    })
}

pub(crate) fn encode_boot_ids(BootIds { boot_count, boot_ids }: &BootIds) -> Bytes {
    with_checksum(32 + boot_ids.len() * size_of::<u64>(), |out| {
        out.put_u64(*boot_count);
        put_count(out, boot_ids.len());
        for boot_id in boot_ids {
            out.put_u64(*boot_id);
        }
    })
}

pub(crate) fn decode_boot_ids(bytes: Bytes) -> Result<BootIds, DecodeError> {
    decode_record(bytes, |fields| {
        let boot_count = fields.u64()?;
        let count = fields.count(size_of::<u64>())?;
        if count > BOOT_IDS_MAX {
            return Err(DecodeError::Value("boot IDs"));
        }
        Ok(BootIds { boot_count, boot_ids: (0..count).map(|_| fields.u64()).collect::<Result<_, _>>()? })
    })
}

pub(crate) fn encode_last_seen(known: &LastSeen) -> Bytes {
    with_checksum(64, |out| {
        out.put_u64(known.disk.incarnation);
        out.put_u64(known.disk.boot_count);
        out.put_u64(known.boot_id);
        out.put_u64(known.acknowledged.map_or(0, |acknowledged| acknowledged.boot_count));
        put_optional_log_id(out, known.acknowledged.map(|acknowledged| acknowledged.log_id).as_ref());
    })
}

pub(crate) fn decode_last_seen(bytes: Bytes) -> Result<LastSeen, DecodeError> {
    decode_record(bytes, |fields| {
        let disk = Disk { incarnation: fields.u64()?, boot_count: fields.u64()? };
        let boot_id = fields.u64()?;
        let boot_count = fields.u64()?;
        let acknowledged = fields.optional_log_id()?.map(|log_id| AcknowledgedEntry { boot_count, log_id });
        if acknowledged.is_none() && boot_count != 0 {
            return Err(DecodeError::Value("boot count"));
        }
        Ok(LastSeen { disk, boot_id, acknowledged })
    })
}

pub(crate) fn encode_applied_state(state: &AppliedState) -> Bytes {
    let MemberSet { membership, removed } = &state.member_set;
    with_checksum(256, |out| {
        put_optional_log_id(out, state.applied.as_ref());
        put_optional_log_id(out, membership.log_id().as_ref());
        put_membership(out, membership.membership());
        put_members(out, removed);
    })
}

pub(crate) fn decode_applied_state(bytes: Bytes) -> Result<AppliedState, DecodeError> {
    decode_record(bytes, |fields| {
        let applied = fields.optional_log_id()?;
        let changed_at = fields.optional_log_id()?;
        let membership = StoredMembership::new(changed_at, fields.membership()?);
        let removed = fields.members()?;
        Ok(AppliedState { applied, member_set: MemberSet { membership, removed } })
    })
}

/// A record with the fields that `write` adds.
fn with_checksum(bytes: usize, write: impl FnOnce(&mut BytesMut)) -> Bytes {
    let mut out = BytesMut::with_capacity(bytes);
    out.put_u8(FORMAT);
    write(&mut out);
    let checksum = crc32fast::hash(&out);
    out.put_u32(checksum);
    out.freeze()
}

/// Decodes a record. `read` must consume all fields.
fn decode_record<T>(
    mut bytes: Bytes,
    read: impl FnOnce(&mut FieldReader) -> Result<T, DecodeError>,
) -> Result<T, DecodeError> {
    if bytes.len() <= CRC_BYTES {
        return Err(DecodeError::Truncated);
    }
    let mut checksum = bytes.split_off(bytes.len() - CRC_BYTES);
    if checksum.get_u32() != crc32fast::hash(&bytes) {
        return Err(DecodeError::Checksum);
    }
    let format = bytes.get_u8();
    if format != FORMAT {
        return Err(DecodeError::Format(format));
    }
    let mut fields = FieldReader { rest: bytes };
    let value = read(&mut fields)?;
    if fields.rest.is_empty() { Ok(value) } else { Err(DecodeError::TrailingBytes) }
}

fn put_log_id(out: &mut BytesMut, log_id: &LogId) {
    out.put_u64(log_id.leader_id.term);
    out.put_u64(log_id.index);
}

fn put_optional_log_id(out: &mut BytesMut, log_id: Option<&LogId>) {
    out.put_u8(u8::from(log_id.is_some()));
    if let Some(log_id) = log_id {
        put_log_id(out, log_id);
    }
}

fn put_proposal(out: &mut BytesMut, proposal: &Proposal) {
    out.put_u64(proposal.id.member);
    out.put_u64(proposal.id.boot_id);
    out.put_u64(proposal.id.sequence);
    put_count(out, proposal.commands.len());
    for command in proposal.commands.iter() {
        put_count(out, command.len());
        out.put_slice(command);
    }
}

fn put_membership(out: &mut BytesMut, membership: &Membership) {
    let configs = membership.get_joint_config();
    put_count(out, configs.len());
    for voters in configs {
        put_members(out, voters);
    }
    put_count(out, membership.nodes().count());
    for (member, node) in membership.nodes() {
        out.put_u64(*member);
        put_string(out, &node.name);
        put_strings(out, &node.peer_urls);
        put_strings(out, &node.client_urls);
        out.put_u8(u8::from(node.auto_promote));
    }
}

fn put_members(out: &mut BytesMut, members: &BTreeSet<u64>) {
    put_count(out, members.len());
    for member in members {
        out.put_u64(*member);
    }
}

fn put_strings(out: &mut BytesMut, strings: &[String]) {
    put_count(out, strings.len());
    for string in strings {
        put_string(out, string);
    }
}

fn put_string(out: &mut BytesMut, string: &str) {
    put_count(out, string.len());
    out.put_slice(string.as_bytes());
}

fn put_count(out: &mut BytesMut, count: usize) {
    out.put_u32(u32::try_from(count).expect("Config bounds commands and their number far below 2^32"));
}

/// Reads the remaining fields of a record.
struct FieldReader {
    rest: Bytes,
}

impl FieldReader {
    fn u8(&mut self) -> Result<u8, DecodeError> {
        self.rest.try_get_u8().map_err(|_| DecodeError::Truncated)
    }

    fn u64(&mut self) -> Result<u64, DecodeError> {
        self.rest.try_get_u64().map_err(|_| DecodeError::Truncated)
    }

    fn bounded_count(&mut self, field: &'static str) -> Result<u64, DecodeError> {
        let count = self.u64()?;
        if count > COUNT_MAX { Err(DecodeError::Value(field)) } else { Ok(count) }
    }

    fn flag(&mut self, field: &'static str) -> Result<bool, DecodeError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(DecodeError::Value(field)),
        }
    }

    /// The number of items that follow, each of at least `item_bytes`. Fails if the record is too short for them.
    fn count(&mut self, item_bytes: usize) -> Result<usize, DecodeError> {
        let count = self.rest.try_get_u32().map_err(|_| DecodeError::Truncated)? as usize;
        if count > self.rest.len() / item_bytes { Err(DecodeError::Truncated) } else { Ok(count) }
    }

    fn log_id(&mut self) -> Result<LogId, DecodeError> {
        Ok(log_id(self.bounded_count("term")?, self.bounded_count("index")?))
    }

    fn optional_log_id(&mut self) -> Result<Option<LogId>, DecodeError> {
        if self.flag("log id")? { self.log_id().map(Some) } else { Ok(None) }
    }

    fn proposal(&mut self) -> Result<Proposal, DecodeError> {
        let id = ProposalId { member: self.u64()?, boot_id: self.u64()?, sequence: self.u64()? };
        let commands = (0..self.count(size_of::<u32>())?).map(|_| self.command()).collect::<Result<_, _>>()?;
        Ok(Proposal { id, commands })
    }

    fn command(&mut self) -> Result<Bytes, DecodeError> {
        let bytes = self.count(1)?;
        Ok(self.rest.split_to(bytes))
    }

    fn membership(&mut self) -> Result<Membership, DecodeError> {
        let configs = (0..self.count(size_of::<u32>())?).map(|_| self.members()).collect::<Result<Vec<_>, _>>()?;
        let nodes = self.nodes()?;
        Membership::new(configs, nodes).map_err(|_| DecodeError::Value("voters"))
    }

    /// Members, ordered by id.
    fn nodes(&mut self) -> Result<BTreeMap<u64, Node>, DecodeError> {
        let mut nodes = BTreeMap::new();
        for _ in 0..self.count(size_of::<u64>() + 3 * size_of::<u32>() + 1)? {
            let member = self.u64()?;
            if nodes.last_key_value().is_some_and(|(last, _)| *last >= member) {
                return Err(DecodeError::Value("members"));
            }
            let name = self.string()?;
            let peer_urls = self.strings()?;
            let client_urls = self.strings()?;
            let auto_promote = self.flag("auto_promote")?;
            let node = Node { name, peer_urls, client_urls, auto_promote };
            nodes.insert(member, node);
        }
        Ok(nodes)
    }

    fn strings(&mut self) -> Result<Vec<String>, DecodeError> {
        (0..self.count(size_of::<u32>())?).map(|_| self.string()).collect()
    }

    fn string(&mut self) -> Result<String, DecodeError> {
        let bytes = self.count(1)?;
        String::from_utf8(self.rest.split_to(bytes).into()).map_err(|_| DecodeError::Value("string"))
    }

    /// Ids in ascending order.
    fn members(&mut self) -> Result<BTreeSet<u64>, DecodeError> {
        let mut members = BTreeSet::new();
        for _ in 0..self.count(size_of::<u64>())? {
            let member = self.u64()?;
            if members.last().is_some_and(|last| *last >= member) {
                return Err(DecodeError::Value("members"));
            }
            members.insert(member);
        }
        Ok(members)
    }
}

#[cfg(test)]
mod tests;
