//! What this member knows of the others: their disks, their boots, their releases.
//!
//! Owns: for each member that this one has ever known, its disk and last boot, on stable storage; and the last
//!       committed entry that it is known to have, saved regularly.
//! In:   the headers of calls from other members, and what other members know.
//! Out:  the headers of this member's calls; rejections.
//!
//! - A member stays on one disk for its whole lifetime. On another disk, or an older copy of it, it has lost votes and
//!   entries. All members that knew it reject it, and it stops when it is notified.
//! - A member's boot is on stable storage here before it gets its first response. The last entries that members are
//!   known to have are saved and shared with each round of pings.
//! - Both sides of a call compare. The caller's header is checked against what is known of the caller, and contains
//!   what the caller knows of the other side. So a member on an older disk cannot vote for, or acknowledge entries to,
//!   a member that remembers the newer one.
//! - A member that detects that its disk is older refuses to start on it again.
//! - If a copy is started while the member is running, it looks like the member's next boot. Therefore a new boot is
//!   accepted only if the previous one no longer responds at the member's address. Otherwise the copy is rejected, and
//!   the member continues.
//! - A member whose release is older than the cluster's version is rejected, and stops when it is notified.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use proto::peer as pb;
use tokio::sync::watch;
use tracing::error;
use types::Release;

use super::{
    rejection::Rejection,
    wire::{self, InvalidMessage},
};
use crate::{
    ClusterId, MemberId, RaftError,
    boot_history::{AcknowledgedEntry, BootHistory, LastSeen},
    fatal::Fatal,
    log::PeerStore,
    membership::MemberSet,
    release::Releases,
    types::LogId,
};

/// What is known of all members. Shared by everything that talks to them.
#[derive(Debug)]
pub(crate) struct KnownPeers {
    cluster: u64,
    member: u64,
    own: BootHistory,
    pub(crate) releases: Releases,
    known: Mutex<BTreeMap<u64, PeerRecord>>,
    /// A lock that is held while a record changes, so that disk and memory agree.
    saving: tokio::sync::Mutex<()>,
    peer_store: PeerStore,
    member_set: watch::Receiver<Arc<MemberSet>>,
    fatal: Fatal,
}

#[derive(Clone, Copy, Debug)]
struct PeerRecord {
    known: LastSeen,
    /// The record is on disk, or queued to be written.
    is_saved: bool,
    /// Since its last boot the member lost entries that it had acknowledged to this one.
    has_lost: bool,
}

impl PeerRecord {
    fn saved(known: LastSeen) -> Self {
        Self { known, is_saved: true, has_lost: false }
    }
}

impl KnownPeers {
    pub(crate) fn new(
        (cluster, member): (ClusterId, MemberId),
        (own, known): (BootHistory, BTreeMap<u64, LastSeen>),
        releases: Releases,
        peer_store: PeerStore,
        member_set: watch::Receiver<Arc<MemberSet>>,
        fatal: Fatal,
    ) -> Self {
        Self {
            cluster: cluster.0,
            member: member.0,
            own,
            releases,
            known: Mutex::new(known.into_iter().map(|(member, known)| (member, PeerRecord::saved(known))).collect()),
            saving: tokio::sync::Mutex::default(),
            peer_store,
            member_set,
            fatal,
        }
    }

    /// The header of a call to `recipient`.
    pub(crate) fn header(&self, recipient: u64) -> pb::Header {
        let record = self.known.lock().get(&recipient).copied();
        let known = record.map(|record| record.known);
        pb::Header {
            cluster: self.cluster,
            sender: self.member,
            sender_incarnation: self.own.disk.incarnation,
            sender_boot_count: self.own.disk.boot_count,
            recipient,
            sender_release: self.releases.own().number(),
            sender_boot_ids: self.own.boot_ids.clone(),
            sender_log_end_at_start: Some(wire::log_id_to_wire(&self.own.log_end)),
            recipient_known: known.map(|known| wire::last_seen_to_wire(recipient, &known)),
            recipient_lost: record.is_some_and(|record| record.has_lost),
        }
    }

    /// Checks the caller and the recipient of a call, and returns the caller.
    pub(crate) async fn check_caller(&self, header: Option<&pb::Header>) -> Result<u64, Rejection> {
        let header = header.ok_or(Rejection::Invalid(InvalidMessage::Missing("header")))?;
        self.check_recipient(header)?;
        if self.fatal.happened() {
            return Err(Rejection::Stopped);
        }
        let sender = header.sender;
        if self.member_set.borrow().removed.contains(&sender) {
            return Err(Rejection::Removed(MemberId(sender)));
        }
        self.check_and_persist(sender, &wire::sender_from_wire(header).map_err(Rejection::Invalid)?).await?;
        let release = Release::from_number(header.sender_release);
        let version = self.releases.record(sender, release).unwrap_or(Release::FIRST);
        if release < version {
            return Err(Rejection::TooOld { member: MemberId(sender), release, version });
        }
        Ok(sender)
    }

    /// The last recorded boot ID of a member.
    pub(crate) fn boot_id(&self, member: u64) -> Option<u64> {
        self.known.lock().get(&member).map(|record| record.known.boot_id)
    }

    /// The recorded boot ID of the caller, if the caller's header shows a later boot. Otherwise `None`.
    pub(crate) fn previous_boot_id(&self, header: &pb::Header) -> Option<u64> {
        let known = self.known.lock().get(&header.sender)?.known;
        let is_later = header.sender_boot_count > known.disk.boot_count;
        is_later.then_some(known.boot_id)
    }

    fn check_recipient(&self, header: &pb::Header) -> Result<(), Rejection> {
        let sender = MemberId(header.sender);
        if header.cluster != self.cluster {
            let here = ClusterId(self.cluster);
            let there = ClusterId(header.cluster);
            let me = MemberId(self.member);
            let recipient = MemberId(header.recipient);
            return Err(Rejection::WrongAddress(format!(
                "member {sender} of cluster {there} tried to reach member {recipient}, but this is member {me} of cluster {here}"
            )));
        }
        if header.recipient != self.member || header.sender == self.member {
            let me = MemberId(self.member);
            let recipient = MemberId(header.recipient);
            return Err(Rejection::WrongAddress(format!(
                "member {sender} tried to reach member {recipient}, but this is member {me}"
            )));
        }
        if let Some(known) = &header.recipient_known
            && let Some(mismatch) = self.own.mismatch(&wire::last_seen_from_wire(known).map_err(Rejection::Invalid)?)
        {
            self.stop_data_lost(&format!("member {sender} reports that this member {mismatch}"));
            return Err(Rejection::Stopped);
        }
        if header.recipient_lost
            && header.recipient_known.is_some_and(|known| known.boot_count == self.own.disk.boot_count)
        {
            self.stop_data_lost(&format!(
                "member {sender} reports that this member lost entries that it had acknowledged"
            ));
            return Err(Rejection::Stopped);
        }
        Ok(())
    }

    /// Persists a member's boot. Rejects a member that is on another disk or an older copy.
    pub(crate) async fn check_and_persist(&self, member: u64, now: &BootHistory) -> Result<(), Rejection> {
        if self.check(member, now)? {
            return Ok(());
        }
        let _saving = self.saving.lock().await;
        if self.check(member, now)? {
            return Ok(());
        }
        self.persist_boot(member, now.last_seen()).await
    }

    /// Returns whether the member's boot is already known. Rejects a member that is on another disk or an older copy.
    fn check(&self, member: u64, now: &BootHistory) -> Result<bool, Rejection> {
        let record = self.known.lock().get(&member).copied();
        let id = MemberId(member);
        match record {
            Some(PeerRecord { has_lost: true, known, .. }) if known.disk == now.disk => {
                Err(Rejection::LostData(format!("member {id} lost entries that it had acknowledged")))
            }
            Some(PeerRecord { known, .. }) => match now.mismatch(&known) {
                Some(mismatch) => Err(Rejection::LostData(format!("member {id} {mismatch}"))),
                None => Ok(now.is_recorded_in(&known)),
            },
            None if now.disk.incarnation == 0 => Err(Rejection::Invalid(InvalidMessage::Missing("incarnation"))),
            None => Ok(false),
        }
    }

    /// Saves a member's boot on stable storage. Called with `saving` held.
    async fn persist_boot(&self, member: u64, now: LastSeen) -> Result<(), Rejection> {
        let before = self.known.lock().get(&member).and_then(|before| before.known.acknowledged);
        let known = LastSeen { acknowledged: now.acknowledged.or(before), ..now };
        self.peer_store.save(member, known).await.map_err(|_| Rejection::Stopped)?;
        let mut all = self.known.lock();
        let record = all.entry(member).or_insert(PeerRecord::saved(known));
        // The member may have acknowledged a later entry while the record was being saved. That entry is kept.
        record.known = LastSeen { acknowledged: record.known.acknowledged.or(known.acknowledged), ..known };
        record.has_lost = false;
        Ok(())
    }

    /// Records that a member has a committed entry on its disk.
    pub(crate) fn record_acknowledged(&self, member: u64, acknowledged: AcknowledgedEntry) {
        let mut known = self.known.lock();
        if let Some(record) = known.get_mut(&member)
            && record.known.record_acknowledged(acknowledged)
        {
            record.is_saved = false;
        }
    }

    /// Records that a member lost the entry `at`, which it had acknowledged to this one. From now on both reject each
    /// other.
    pub(crate) fn report_lost_entries(&self, member: u64, at: &LogId) {
        let mut known = self.known.lock();
        let Some(record) = known.get_mut(&member) else { return };
        if !std::mem::replace(&mut record.has_lost, true) {
            let member = MemberId(member);
            error!(%member, index = at.index, "member lost entries that it had acknowledged: replace it");
        }
    }

    /// Saves the records that have changed since the last call.
    pub(crate) async fn save_changes(&self) {
        let _saving = self.saving.lock().await;
        for (member, record) in self.known.lock().iter_mut().filter(|(_, record)| !record.is_saved) {
            record.is_saved = self.peer_store.save_later(*member, record.known);
        }
    }

    /// Merges another member's records of the others, and of this member.
    pub(crate) async fn merge(&self, from: u64, known: impl IntoIterator<Item = (u64, LastSeen)>) {
        for (member, theirs) in known {
            if member == self.member {
                if let Some(mismatch) = self.own.mismatch(&theirs) {
                    return self
                        .stop_data_lost(&format!("member {} reports that this member {mismatch}", MemberId(from)));
                }
            } else if self.merge_peer(member, theirs).await.is_err() {
                return;
            }
        }
    }

    /// Merges the record of one member. Its boot is adopted only if this member has no record of it.
    async fn merge_peer(&self, member: u64, theirs: LastSeen) -> Result<(), Rejection> {
        let _saving = self.saving.lock().await;
        let known = self.known.lock().get(&member).map(|record| record.known);
        match known {
            Some(known) if known.disk.incarnation == theirs.disk.incarnation => {
                if let Some(acknowledged) = theirs.acknowledged {
                    self.record_acknowledged(member, acknowledged);
                }
                Ok(())
            }
            Some(_) => Ok(()),
            None if theirs.disk.incarnation == 0 => Err(Rejection::Invalid(InvalidMessage::Missing("incarnation"))),
            None => self.persist_boot(member, theirs).await,
        }
    }

    /// This member's boot history.
    pub(crate) fn own(&self) -> &BootHistory {
        &self.own
    }

    /// The records of all members, this member first.
    pub(crate) fn all(&self) -> Vec<(u64, LastSeen)> {
        let known = self.known.lock();
        let others = known.iter().map(|(member, record)| (*member, record.known));
        [(self.member, self.own.last_seen())].into_iter().chain(others).collect()
    }

    /// Stops this member because it has lost data. It will refuse to start on this disk again.
    pub(crate) fn stop_data_lost(&self, reason: &str) {
        if !self.fatal.happened() {
            self.peer_store.mark_disk_unusable(reason.to_owned());
        }
        self.fatal.report(RaftError::LostData { reason: reason.to_owned() });
    }

    /// Records the release that a member reports in its response to a ping. If that member is the leader, checks
    /// whether this member's release may run in the cluster, and stops if not.
    pub(crate) fn check_ping_release(&self, member: u64, response: &pb::PingResponse) {
        let release = Release::from_number(response.release);
        self.releases.record(member, release);
        if response.leader != member {
            return;
        }
        // Until the cluster has agreed on a version, the leader's release is the upper bound of that version.
        let version = Some(response.cluster_version).filter(|version| *version != 0).map(Release::from_number);
        let checked = match version {
            Some(version) => self.releases.check(version),
            None if release < self.releases.own() => self.releases.check(release),
            None => Ok(()),
        };
        if let Err(error) = checked {
            self.fatal.report(error);
        }
    }

    /// Checks on the leader that this member's release may run at the cluster's version. A single member may skip
    /// releases, because it reads the data of all of them, and talks to no other.
    pub(crate) fn check_release_as_leader(&self) -> Result<(), RaftError> {
        let has_peers = self.member_set.borrow().membership.nodes().any(|(member, _)| *member != self.member);
        self.releases.version().filter(|_| has_peers).map_or(Ok(()), |version| self.releases.check(version))
    }

    /// Stops this member because its release is older than the cluster's version.
    pub(crate) fn stop_too_old(&self, version: Release) {
        self.fatal.report(RaftError::TooOld { release: self.releases.own(), version });
    }

    /// Stops this member if the leader sent data in a newer format.
    pub(crate) fn stop_if_newer_format(&self, error: InvalidMessage) {
        if let InvalidMessage::Corrupt(what, error) = error
            && error.newer_format().is_some()
        {
            self.fatal.report(error.of(format!("the leader's {what}")));
        }
    }

    /// Stops this member because it was removed.
    pub(crate) fn stop_removed(&self) {
        self.fatal.report(RaftError::Removed);
    }
}

#[cfg(test)]
mod tests;
