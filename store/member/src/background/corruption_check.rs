//! Compares the data of all members.
//!
//! Source: etcd `server/etcdserver/corrupt.go`, `PeriodicCheck`.
//!
//! - The leader regularly queries all members for the hash of their keys and history at one revision. All members apply
//!   the same log, so a different hash means that a member has lost or changed data without a checksum error.
//! - The alarm CORRUPT names that member. Until an operator disarms it, keys can be read but not written.
//! - The hash that most members have is taken to be right. In a tie between all members, the leader's hash is.
//! - A member that does not respond, or has compacted more, is compared the next time.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use proto::member::{HashRequest, HashResponse};
use raft::{Member, MemberId};
use store::{Alarm, AlarmChange, AlarmKind, Command};
use tokio::time::sleep;
use tonic::{Request, Status};
use tracing::{debug, error, warn};
use types::Revision;

use crate::{auth::caller::Caller, core::Core};

/// How long a member may take to read all of its keys.
const RESPONSE_TIMEOUT: Duration = Duration::from_mins(10);

/// Compares all members at the configured interval while this one is the leader.
pub(crate) async fn run(core: Arc<Core>, interval: Duration) {
    loop {
        sleep(interval).await;
        if core.raft.leadership().borrow().is_ready_leader
            && let Err(status) = compare(&core).await
        {
            warn!(error = status.message(), "cannot compare the data of the members, will try again");
        }
    }
}

/// Compares all members once, and raises the alarm for each that differs.
async fn compare(core: &Core) -> Result<(), Status> {
    core.wait_for_read_index().await?;
    let at = core.view.revision();
    let own = hash_local(core, Some(at)).await?;
    let mut hashes = BTreeMap::from([(core.member, own)]);
    let members = core.raft.members();
    for member in members.iter().filter(|member| member.id != core.member) {
        match hash_remote(core, member, at).await {
            Ok(hash) => drop(hashes.insert(member.id, hash)),
            Err(status) => debug!(member = %member.id, error = status.message(), "cannot compare the data of a member"),
        }
    }
    for member in differing(core.member, members.len(), &hashes) {
        let alarm = Alarm { member: member.0, kind: AlarmKind::Corrupt };
        if core.view.alarms().contains(&alarm) {
            continue;
        }
        error!(%member, revision = %at, "the data of this member differs from that of the others: replace the member");
        let command = Command::Alarm(AlarmChange { alarm, raised: true });
        core.propose(&command, &Caller::ControlPlane, &core.config.store).await?;
    }
    Ok(())
}

/// Hashes this member's data up to a revision.
pub(crate) async fn hash_local(core: &Core, at: Option<Revision>) -> Result<HashResponse, Status> {
    let history = core.view.complete_history(at).await;
    let hash = core.scan_as(&store::Principal::Trusted, move |_| history.hash_keys()).await?;
    Ok(HashResponse { compact_revision: hash.compacted, hash: hash.hash })
}

async fn hash_remote(core: &Core, member: &Member, at: Revision) -> Result<HashResponse, Status> {
    let mut peers = core.connections.to(member).ok_or_else(|| Status::unavailable("cannot connect to the member"))?;
    let mut request = Request::new(HashRequest { revision: at.get() });
    request.set_timeout(RESPONSE_TIMEOUT);
    Ok(peers.hash(request).await?.into_inner())
}

/// The members whose hash differs from the majority's; in a tie, from the leader's.
fn differing(leader: MemberId, members: usize, hashes: &BTreeMap<MemberId, HashResponse>) -> Vec<MemberId> {
    let Some(own) = hashes.get(&leader) else { return Vec::new() };
    let comparable = || hashes.iter().filter(|(_, hash)| hash.compact_revision == own.compact_revision);
    let mut counts: BTreeMap<u32, usize> = BTreeMap::new();
    for (_, hash) in comparable() {
        *counts.entry(hash.hash).or_default() += 1;
    }
    let best = counts.iter().max_by_key(|(hash, count)| (**count, **hash == own.hash));
    let is_conclusive = |count: usize| 2 * count > members || comparable().count() == members;
    let majority = best.filter(|(_, count)| is_conclusive(**count)).map(|(hash, _)| *hash);
    let Some(majority) = majority else { return Vec::new() };
    comparable().filter(|(_, hash)| hash.hash != majority).map(|(member, _)| *member).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The compacted revision and the hash of each member, the leader first.
    type Hashes = &'static [(i64, u32)];

    #[test]
    fn members_that_differ_from_the_majority_are_found() {
        let cases: [(&str, usize, Hashes, &[u64]); 9] = [
            ("all have the same", 3, &[(0, 7), (0, 7), (0, 7)], &[]),
            ("one has not", 3, &[(0, 7), (0, 8), (0, 7)], &[2]),
            ("the leader has not", 3, &[(0, 8), (0, 7), (0, 7)], &[1]),
            ("one against the leader", 2, &[(0, 7), (0, 9)], &[2]),
            ("one against the leader, and one is down", 3, &[(0, 7), (0, 9)], &[]),
            ("two against one, and one is down", 4, &[(0, 7), (0, 9), (0, 9)], &[]),
            ("two against two", 4, &[(0, 7), (0, 9), (0, 9), (0, 7)], &[2, 3]),
            ("it has compacted more", 3, &[(0, 7), (5, 9), (0, 7)], &[]),
            ("the leader is alone", 1, &[(0, 7)], &[]),
        ];
        for (what, count, hashes, expected) in cases {
            let members = (1..).map(MemberId);
            let hashes = hashes.iter().map(|&(compacted, hash)| HashResponse { compact_revision: compacted, hash });
            let differing = differing(MemberId(1), count, &members.zip(hashes).collect());
            assert_eq!(differing, expected.iter().copied().map(MemberId).collect::<Vec<_>>(), "{what}");
        }
    }
}
