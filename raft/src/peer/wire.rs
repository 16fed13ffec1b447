//! Conversion between wire messages and this crate's types.

use std::time::Duration;

use bytes::Bytes;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, VoteRequest, VoteResponse,
};
use proto::peer as pb;
use tokio::time::Instant;

use crate::{
    MemberId, MembershipChangeError, Node,
    boot_history::{AcknowledgedEntry, BOOT_IDS_MAX, BootHistory, Disk, LastSeen},
    codec::{self, DecodeError},
    types::{COUNT_MAX, Entry, LogId, Types, Vote, log_id},
};

/// What is wrong with a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidMessage {
    #[error("it has no {0}")]
    Missing(&'static str),
    #[error("its {0} is inconsistent with the rest")]
    Inconsistent(&'static str),
    #[error("its {0} is out of range")]
    OutOfRange(&'static str),
    #[error("its {0} is corrupt: {1}")]
    Corrupt(&'static str, DecodeError),
}

/// A deadline, in microseconds since a stream was opened.
pub(crate) fn deadline_to_wire(opened: Instant, deadline: Instant) -> u64 {
    // 0 means no deadline.
    u64::try_from(deadline.saturating_duration_since(opened).as_micros()).unwrap_or(u64::MAX).max(1)
}

/// Decodes a deadline, which counts from when the receiver saw the stream open. `None` if the deadline is beyond the
/// range of the clock.
pub(crate) fn deadline_from_wire(opened: Instant, deadline_us: u64) -> Option<Instant> {
    if deadline_us == 0 { None } else { opened.checked_add(Duration::from_micros(deadline_us)) }
}

pub(crate) fn vote_to_wire(vote: &Vote) -> pb::Vote {
    pb::Vote { term: vote.leader_id.term, member: vote.leader_id.voted_for, committed: vote.committed }
}

pub(crate) fn vote_from_wire(vote: Option<pb::Vote>) -> Result<Vote, InvalidMessage> {
    let pb::Vote { term, member, committed } = vote.ok_or(InvalidMessage::Missing("vote"))?;
    let term = bounded_count(term, "term")?;
    Ok(if committed { Vote::new_committed(term, member) } else { Vote::new(term, member) })
}

pub(crate) fn log_id_to_wire(log_id: &LogId) -> pb::LogId {
    pb::LogId { term: log_id.leader_id.term, index: log_id.index }
}

fn log_id_from_wire(at: pb::LogId) -> Result<LogId, InvalidMessage> {
    Ok(log_id(bounded_count(at.term, "term")?, bounded_count(at.index, "index")?))
}

fn bounded_count(number: u64, what: &'static str) -> Result<u64, InvalidMessage> {
    if number > COUNT_MAX { Err(InvalidMessage::OutOfRange(what)) } else { Ok(number) }
}

pub(crate) fn last_seen_to_wire(member: u64, known: &LastSeen) -> pb::KnownMember {
    let LastSeen { disk: Disk { incarnation, boot_count }, boot_id, acknowledged } = *known;
    let acknowledged_boot_count = acknowledged.map_or(0, |entry| entry.boot_count);
    pb::KnownMember {
        member,
        incarnation,
        boot_count,
        boot_id,
        acknowledged: acknowledged.map(|entry| log_id_to_wire(&entry.log_id)),
        acknowledged_boot_count,
    }
}

pub(crate) fn last_seen_from_wire(known: &pb::KnownMember) -> Result<LastSeen, InvalidMessage> {
    let at = known.acknowledged.map(log_id_from_wire).transpose()?;
    let acknowledged = at.map(|log_id| AcknowledgedEntry { boot_count: known.acknowledged_boot_count, log_id });
    Ok(LastSeen { disk: disk_from_wire(known.incarnation, known.boot_count)?, boot_id: known.boot_id, acknowledged })
}

fn disk_from_wire(incarnation: u64, boot_count: u64) -> Result<Disk, InvalidMessage> {
    Ok(Disk { incarnation, boot_count: bounded_count(boot_count, "boot count")? })
}

/// The boot history of a header's sender.
pub(crate) fn sender_from_wire(header: &pb::Header) -> Result<BootHistory, InvalidMessage> {
    let disk = disk_from_wire(header.sender_incarnation, header.sender_boot_count)?;
    boot_history_from_wire(disk, &header.sender_boot_ids, header.sender_log_end_at_start)
}

pub(crate) fn boot_history_from_wire(
    disk: Disk,
    boot_ids: &[u64],
    log_end: Option<pb::LogId>,
) -> Result<BootHistory, InvalidMessage> {
    if boot_ids.is_empty() {
        return Err(InvalidMessage::Missing("boot ID"));
    }
    let boot_ids = boot_ids.iter().take(BOOT_IDS_MAX).copied().collect();
    let log_end = log_id_from_wire(log_end.ok_or(InvalidMessage::Missing("log end"))?)?;
    Ok(BootHistory { disk, boot_ids, log_end })
}

pub(crate) fn vote_request_to_wire(header: pb::Header, request: &VoteRequest<Types>) -> pb::VoteRequest {
    pb::VoteRequest {
        header: Some(header),
        vote: Some(vote_to_wire(&request.vote)),
        last_log_id: request.last_log_id.as_ref().map(log_id_to_wire),
        leadership_transfer: request.leadership_transfer_from.is_some(),
    }
}

pub(crate) fn vote_request_from_wire(request: &pb::VoteRequest) -> Result<VoteRequest<Types>, InvalidMessage> {
    let last_log_id = request.last_log_id.map(log_id_from_wire).transpose()?;
    Ok(VoteRequest::new(vote_from_wire(request.vote)?, last_log_id))
}

pub(crate) fn vote_response_to_wire(response: &VoteResponse<Types>) -> pb::VoteResponse {
    pb::VoteResponse {
        vote: Some(vote_to_wire(&response.vote)),
        last_log_id: response.last_log_id.as_ref().map(log_id_to_wire),
        granted: response.vote_granted,
    }
}

pub(crate) fn vote_response_from_wire(response: pb::VoteResponse) -> Result<VoteResponse<Types>, InvalidMessage> {
    let last_log_id = response.last_log_id.map(log_id_from_wire).transpose()?;
    Ok(VoteResponse::new(vote_from_wire(response.vote)?, last_log_id, response.granted))
}

pub(crate) fn append_to_wire(header: Option<pb::Header>, request: &AppendEntriesRequest<Types>) -> pb::AppendRequest {
    pb::AppendRequest {
        header,
        vote: Some(vote_to_wire(&request.vote)),
        prev_log_id: request.prev_log_id.as_ref().map(log_id_to_wire),
        leader_commit: request.leader_commit.as_ref().map(log_id_to_wire),
        entries: request.entries.iter().map(codec::encode_entry).collect(),
        skip_duplicates: false,
    }
}

/// Checks that the entries are consecutive and follow `prev_log_id`, which openraft relies on.
pub(crate) fn append_from_wire(request: pb::AppendRequest) -> Result<AppendEntriesRequest<Types>, InvalidMessage> {
    let vote = vote_from_wire(request.vote)?;
    let prev_log_id = request.prev_log_id.map(log_id_from_wire).transpose()?;
    let mut entries = Vec::with_capacity(request.entries.len());
    let mut last = prev_log_id;
    for entry in request.entries {
        let entry: Entry = codec::decode_entry(entry).map_err(|error| InvalidMessage::Corrupt("entry", error))?;
        let follows = match last {
            Some(last) => last.index + 1 == entry.log_id.index && last < entry.log_id,
            None => entry.log_id.index == 0,
        };
        if !follows {
            return Err(InvalidMessage::Inconsistent("entry"));
        }
        last = Some(entry.log_id);
        entries.push(entry);
    }
    let leader_commit = request.leader_commit.map(log_id_from_wire).transpose()?;
    if !vote.committed || last.max(leader_commit).is_some_and(|last| last.leader_id.term > vote.leader_id.term) {
        return Err(InvalidMessage::Inconsistent("vote"));
    }
    Ok(AppendEntriesRequest { vote, prev_log_id, entries, leader_commit })
}

/// The result of an append request. `boot_count` is this member's.
pub(crate) fn append_result_to_wire(result: &AppendResult<Types>, boot_count: u64) -> pb::AppendResponse {
    use pb::append_response::Outcome;
    let outcome = match result {
        Ok(matched) => Outcome::Matched(pb::Matched { log_id: matched.as_ref().map(log_id_to_wire) }),
        Err(AppendError::Conflict { log_id, .. }) => Outcome::Conflict(log_id_to_wire(log_id)),
        Err(AppendError::HigherVote(vote)) => Outcome::HigherVote(vote_to_wire(vote)),
    };
    pb::AppendResponse { outcome: Some(outcome), boot_count }
}

pub(crate) fn append_result_from_wire(response: pb::AppendResponse) -> Result<AppendResult<Types>, InvalidMessage> {
    use pb::append_response::Outcome;
    Ok(match response.outcome.ok_or(InvalidMessage::Missing("outcome"))? {
        Outcome::Matched(matched) => Ok(matched.log_id.map(log_id_from_wire).transpose()?),
        // The conflict carries no hint of where the logs match, so the leader finds the last matching entry by binary
        // search.
        Outcome::Conflict(at) => Err(AppendError::Conflict { log_id: log_id_from_wire(at)?, hint: None }),
        Outcome::HigherVote(vote) => Err(AppendError::HigherVote(vote_from_wire(Some(vote))?)),
    })
}

pub(crate) fn transfer_to_wire(
    header: pb::Header,
    request: &TransferLeaderRequest<Types>,
) -> pb::TransferLeaderRequest {
    pb::TransferLeaderRequest {
        header: Some(header),
        vote: Some(vote_to_wire(request.from_leader())),
        to: *request.to_node_id(),
        last_log_id: request.last_log_id().map(log_id_to_wire),
    }
}

pub(crate) fn transfer_from_wire(
    request: &pb::TransferLeaderRequest,
) -> Result<TransferLeaderRequest<Types>, InvalidMessage> {
    let vote = vote_from_wire(request.vote)?;
    Ok(TransferLeaderRequest::new(vote, request.to, request.last_log_id.map(log_id_from_wire).transpose()?))
}

pub(crate) fn node_to_wire(node: Node) -> pb::Node {
    let Node { name, peer_urls, client_urls, auto_promote } = node;
    pb::Node { name, peer_urls, client_urls, auto_promote }
}

pub(crate) fn node_from_wire(node: pb::Node) -> Node {
    let pb::Node { name, peer_urls, client_urls, auto_promote } = node;
    Node { name, peer_urls, client_urls, auto_promote }
}

pub(crate) fn applied_state_from_wire(bytes: Bytes) -> Result<codec::AppliedState, InvalidMessage> {
    codec::decode_applied_state(bytes).map_err(|error| InvalidMessage::Corrupt("record", error))
}

pub(crate) fn rejection_to_wire(error: &MembershipChangeError) -> pb::ChangeRejection {
    use pb::ChangeRejectionKind as Kind;
    let rejection = |kind: Kind| pb::ChangeRejection { kind: kind.into(), ..pb::ChangeRejection::default() };
    let about = |kind: Kind, member: &MemberId| pb::ChangeRejection { member: member.0, ..rejection(kind) };
    match error {
        MembershipChangeError::NoLeader => rejection(Kind::NotLeader),
        MembershipChangeError::Unknown => rejection(Kind::Unknown),
        MembershipChangeError::InProgress => rejection(Kind::InProgress),
        MembershipChangeError::Exists(member) => about(Kind::Exists, member),
        MembershipChangeError::NameTaken { name, by } => {
            pb::ChangeRejection { reason: name.clone(), ..about(Kind::NameTaken, by) }
        }
        MembershipChangeError::Removed(member) => about(Kind::Removed, member),
        MembershipChangeError::NotFound(member) => about(Kind::NotFound, member),
        MembershipChangeError::NotLearner(member) => about(Kind::NotLearner, member),
        MembershipChangeError::NotVoter(member) => about(Kind::NotVoter, member),
        MembershipChangeError::NotReady { member, matched, last } => {
            pb::ChangeRejection { matched: *matched, last: *last, ..about(Kind::NotReady, member) }
        }
        MembershipChangeError::WouldLoseQuorum => rejection(Kind::WouldLoseQuorum),
        MembershipChangeError::Invalid(reason) => {
            pb::ChangeRejection { reason: reason.clone(), ..rejection(Kind::Invalid) }
        }
        MembershipChangeError::Stopped => rejection(Kind::Stopped),
    }
}

/// Decodes another member's rejection of a membership change. If that member has stopped, the error is `NoLeader`,
/// because `Stopped` would describe this member.
pub(crate) fn rejection_from_wire(rejection: pb::ChangeRejection) -> MembershipChangeError {
    use pb::ChangeRejectionKind as Kind;
    let member = MemberId(rejection.member);
    match rejection.kind() {
        Kind::Unknown => MembershipChangeError::Unknown,
        Kind::NotLeader | Kind::Stopped => MembershipChangeError::NoLeader,
        Kind::InProgress => MembershipChangeError::InProgress,
        Kind::Exists => MembershipChangeError::Exists(member),
        Kind::NameTaken => MembershipChangeError::NameTaken { name: rejection.reason, by: member },
        Kind::Removed => MembershipChangeError::Removed(member),
        Kind::NotFound => MembershipChangeError::NotFound(member),
        Kind::NotLearner => MembershipChangeError::NotLearner(member),
        Kind::NotVoter => MembershipChangeError::NotVoter(member),
        Kind::NotReady => MembershipChangeError::NotReady { member, matched: rejection.matched, last: rejection.last },
        Kind::WouldLoseQuorum => MembershipChangeError::WouldLoseQuorum,
        Kind::Invalid => MembershipChangeError::Invalid(rejection.reason),
    }
}

#[cfg(test)]
mod tests;
