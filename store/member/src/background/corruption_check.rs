//! Compares the state of all members: keys, history, leases, users and the CA log.
//!
//! - The leader proposes a hash command for each range of the state, and asks each member for its hash. All members
//!   apply the same log, so a different hash means that one has lost or changed data without a checksum error.
//! - A pass over all ranges begins when a member has started or become the leader, and at the configured interval.
//! - The leader pauses after each range, so that no member hashes for more than a fiftieth of the time.
//! - A member that differs from an agreeing majority of the voters is told to repair itself.
//! - Without such a majority, the hash that most voters have is taken to be right, and in a tie the leader's. The alarm
//!   CORRUPT names the others. Until an operator disarms it, keys can be read but not written. Source: etcd
//!   `server/etcdserver/corrupt.go`, `PeriodicCheck`.
//! - A member that does not respond, for example because it lags, decides nothing, and is compared in the next pass.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::join_all;
use proto::member::{CallHeader, DoubtStateRequest, HashStateRequest, HashStateResponse};
use raft::{Member, MemberId, Role};
use store::{Alarm, AlarmChange, AlarmKind, Command};
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use tracing::{debug, error, info};
use types::Release;

use crate::{
    auth::caller::Caller,
    core::Core,
    state_machine::{
        ApplyResult,
        command::{ClusterCommand, Proposal},
        state_hash::{RangeHash, hash_range},
    },
};

/// The first cluster version at which members compare and repair their states.
pub(crate) const SINCE: Release = Release::new(0, 6);
/// How often the leader checks whether a pass is due.
const TICK: Duration = Duration::from_millis(250);
/// The shortest time from a pass that has left a member out to the next one.
const RETRY_PAUSE: Duration = Duration::from_secs(3);
/// A pause is this many times as long as the slowest member has hashed. With the cost of the command itself, that is
/// less than 2 % of a core.
const PAUSE_FACTOR: u32 = 60;

/// Each member that is connected, with the ID of its boot. This member has none.
type Boots = BTreeMap<MemberId, Option<u64>>;

/// Compares all members whenever that is due, while this one is the leader.
pub(crate) async fn run(core: Arc<Core>) {
    let mut compared = Boots::new();
    let mut last_pass = Instant::now();
    loop {
        sleep(TICK).await;
        core.standing.release_stale();
        let leadership = *core.raft.leadership().borrow();
        if !leadership.is_ready_leader || core.version() < SINCE {
            continue;
        }
        if core.raft.members().len() == 1 {
            core.standing.confirm(leadership.term);
            continue;
        }
        let mut boots = connected(&core);
        let is_known = |(member, boot): (&MemberId, &Option<u64>)| compared.get(member) == Some(boot);
        let is_current = core.standing.is_confirmed(leadership.term) && boots.iter().all(is_known);
        if is_current && last_pass.elapsed() < core.config.corrupt_check_interval {
            continue;
        }
        let mut pass =
            Pass { core: &core, term: leadership.term, members: boots.keys().copied().collect(), debt: Duration::ZERO };
        if let Err(status) = pass.run().await {
            debug!(error = status.message(), "cannot compare the state of the members, will try again");
            pass.members.clear();
        }
        let is_complete = pass.members.len() == boots.len();
        boots.retain(|member, _| pass.members.contains(member));
        compared = boots;
        last_pass = Instant::now();
        core.standing.is_awaited.store(false, Relaxed);
        sleep(if is_complete { pass.debt } else { pass.debt.max(RETRY_PAUSE) }).await;
    }
}

fn connected(core: &Core) -> Boots {
    let has_responded =
        |other: &raft::Progress| other.last_contact.is_some_and(|age| age < core.config.election_timeout);
    let others = core.raft.progress().into_iter().filter(has_responded);
    others.map(|other| (other.member, other.boot_id)).chain([(core.member, None)]).collect()
}

/// One comparison of all ranges.
struct Pass<'a> {
    core: &'a Core,
    term: u64,
    /// The members that have had the right hash in each range so far.
    members: BTreeSet<MemberId>,
    /// The pause that is still to be made.
    debt: Duration,
}

impl Pass<'_> {
    async fn run(&mut self) -> Result<(), Status> {
        let started = Instant::now();
        let mut from = Bytes::new();
        loop {
            from = self.compare_range(from).await?;
            if from.is_empty() {
                self.core.standing.confirm(self.term);
                let members = self.members.len();
                info!(members, elapsed_ms = started.elapsed().as_millis(), "the members have the same state");
                return Ok(());
            }
            // A member that waits for its repair cannot vote, so the pauses are made afterwards.
            if !self.core.standing.is_awaited.load(Relaxed) {
                sleep(std::mem::take(&mut self.debt)).await;
            }
        }
    }

    /// Returns where the next range begins. Fails unless a majority of the voters agrees with this member.
    async fn compare_range(&mut self, from: Bytes) -> Result<Bytes, Status> {
        let core = self.core;
        let index = self.propose(from).await?;
        let members = core.raft.members();
        let hashes = self.collect(&members, index).await;
        if core.raft.term() != self.term || !hashes.contains_key(&core.member) {
            return Err(Status::aborted("this member is no longer the leader, or has no hash"));
        }
        let voters: BTreeSet<_> = members.iter().filter(|one| one.role == Role::Voter).map(|one| one.id).collect();
        let verdict = judge(core.member, &voters, &hashes);
        let reason = |whose: &str| format!("at entry {index}, its state differed from that of {whose}");
        match &verdict {
            Verdict::Majority(outvoted) => self.doubt(&members, outvoted, &reason("the majority"), true).await,
            Verdict::Plurality(corrupt) => {
                self.doubt(&members, corrupt, &reason("others, and no majority agreed"), false).await;
                raise_alarms(core, corrupt).await?;
            }
            Verdict::Undecided(all) => {
                self.doubt(&members, all, &reason("another member, and too few responded"), false).await
            }
        }
        let own = &hashes[&core.member];
        self.members.retain(|member| hashes.get(member) == Some(own));
        if 2 * self.members.intersection(&voters).count() <= voters.len() {
            return Err(Status::aborted("no majority agrees with this member"));
        }
        Ok(own.next.clone())
    }

    /// Returns the index of the command.
    async fn propose(&self, from: Bytes) -> Result<u64, Status> {
        let applied = self.core.replicate(Proposal::cluster(&ClusterCommand::Hash(from)), None).await;
        match applied.map_err(|error| Status::unavailable(error.to_string()))? {
            ApplyResult::Cluster { index, .. } => Ok(index),
            _ => Err(Status::internal("the command has the result of another one")),
        }
    }

    /// The hashes of those members of this pass that respond.
    async fn collect(&mut self, members: &[Member], index: u64) -> BTreeMap<MemberId, RangeHash> {
        let asked: Vec<_> = members.iter().filter(|member| self.members.contains(&member.id)).collect();
        let responses = join_all(asked.iter().map(|member| hash_of(self.core, member, index))).await;
        let mut slowest = Duration::ZERO;
        let mut hashes = BTreeMap::new();
        for (member, response) in asked.into_iter().zip(responses) {
            match response {
                Ok(HashStateResponse { hash, next, elapsed_us }) => {
                    slowest = slowest.max(Duration::from_micros(elapsed_us).min(self.core.request_timeout()));
                    hashes.insert(member.id, RangeHash { hash, next });
                }
                Err(status) => debug!(member = %member.id, error = status.message(), "cannot get the hash of a member"),
            }
        }
        self.debt += slowest * PAUSE_FACTOR;
        hashes
    }

    /// Tells the `doubted` members. This member is the last, since it stops if it is outvoted.
    async fn doubt(&self, members: &[Member], doubted: &[MemberId], reason: &str, is_outvoted: bool) {
        let core = self.core;
        for member in members.iter().filter(|member| doubted.contains(&member.id)) {
            error!(member = %member.id, name = member.node.name, reason, "the state of a member differs");
            let Some(mut peers) = core.connections.to(member).filter(|_| member.id != core.member) else { continue };
            let request =
                DoubtStateRequest { header: Some(header(core, member)), reason: reason.to_owned(), is_outvoted };
            // If the call fails, the next pass finds the member again.
            drop(timeout(core.request_timeout(), peers.doubt_state(request)).await);
        }
        if doubted.contains(&core.member) {
            core.standing.doubt(reason.to_owned(), is_outvoted);
        }
    }
}

fn header(core: &Core, recipient: &Member) -> CallHeader {
    CallHeader { cluster: core.cluster.0, sender: core.member.0, recipient: recipient.id.0 }
}

async fn hash_of(core: &Core, member: &Member, index: u64) -> Result<HashStateResponse, Status> {
    let hashing = async {
        if member.id == core.member {
            return hash_local(core, index).await;
        }
        let mut peers = core.connections.to(member).ok_or_else(|| Status::unavailable("cannot connect to it"))?;
        Ok(peers.hash_state(HashStateRequest { header: Some(header(core, member)), index }).await?.into_inner())
    };
    timeout(core.request_timeout(), hashing).await.map_err(|_| Status::deadline_exceeded("no response in time"))?
}

/// Hashes this member's state as the command at `index` demands. Waits until that entry is applied.
pub(crate) async fn hash_local(core: &Core, index: u64) -> Result<HashStateResponse, Status> {
    let pinned = core.standing.take_pinned(index).await;
    let pinned = pinned.ok_or_else(|| Status::not_found("the state of that entry is gone"))?;
    let started = Instant::now();
    let hashing = move |_: &store::View| Ok(hash_range(pinned.snapshot.get(), &pinned.from)?);
    let RangeHash { hash, next } = core.scan_as(&store::Principal::Trusted, hashing).await?;
    Ok(HashStateResponse { hash, next, elapsed_us: started.elapsed().as_micros().try_into().unwrap_or(u64::MAX) })
}

async fn raise_alarms(core: &Core, members: &[MemberId]) -> Result<(), Status> {
    for member in members {
        let alarm = Alarm { member: member.0, kind: AlarmKind::Corrupt };
        if !core.view.alarms().contains(&alarm) {
            let command = Command::Alarm(AlarmChange { alarm, raised: true });
            core.propose(&command, &Caller::ControlPlane, &core.config.store).await?;
        }
    }
    Ok(())
}

/// What the hashes of one range show. Each variant has the members whose state is doubted.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    /// A majority of the voters agrees.
    Majority(Vec<MemberId>),
    /// All voters have responded, and no majority agrees.
    Plurality(Vec<MemberId>),
    /// The voters that have not responded would decide. If the others differ, all of them are doubted.
    Undecided(Vec<MemberId>),
}

fn judge<H: Ord>(leader: MemberId, voters: &BTreeSet<MemberId>, hashes: &BTreeMap<MemberId, H>) -> Verdict {
    let votes = |hash: &H| voters.iter().filter(|voter| hashes.get(voter) == Some(hash)).count();
    let Some(best) = hashes.values().max_by_key(|hash| (votes(hash), hashes.get(&leader) == Some(hash))) else {
        return Verdict::Undecided(Vec::new());
    };
    let differing: Vec<_> = hashes.iter().filter(|(_, hash)| *hash != best).map(|(member, _)| *member).collect();
    if 2 * votes(best) > voters.len() {
        Verdict::Majority(differing)
    } else if voters.iter().all(|voter| hashes.contains_key(voter)) {
        Verdict::Plurality(differing)
    } else {
        Verdict::Undecided(hashes.keys().copied().filter(|_| !differing.is_empty()).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::{Verdict::*, *};

    #[test]
    fn only_a_majority_of_the_voters_outvotes_a_member() {
        let ids = |ids: &[u64]| ids.iter().copied().map(MemberId).collect::<Vec<_>>();
        // The hashes begin with that of the leader. Members beyond the number of voters are learners.
        let cases: [(&str, u64, &[u32], Verdict); 11] = [
            ("all have the same", 3, &[7, 7, 7], Majority(ids(&[]))),
            ("one has not", 3, &[7, 8, 7], Majority(ids(&[2]))),
            ("the leader has not", 3, &[8, 7, 7], Majority(ids(&[1]))),
            ("two of five have not", 5, &[8, 9, 7, 7, 7], Majority(ids(&[1, 2]))),
            ("learners have no vote", 1, &[7, 8, 8], Majority(ids(&[2, 3]))),
            ("one against the leader", 2, &[7, 9], Plurality(ids(&[2]))),
            ("all differ", 3, &[7, 8, 9], Plurality(ids(&[2, 3]))),
            ("two against two", 4, &[7, 9, 9, 7], Plurality(ids(&[2, 3]))),
            ("one against the leader, and one is down", 3, &[7, 9], Undecided(ids(&[1, 2]))),
            ("two against one, and one is down", 4, &[7, 9, 9], Undecided(ids(&[1, 2, 3]))),
            ("only the leader has responded", 3, &[7], Undecided(ids(&[]))),
        ];
        for (what, voters, hashes, expected) in cases {
            let voters = (1..=voters).map(MemberId).collect();
            let hashes = (1..).map(MemberId).zip(hashes).collect();
            assert_eq!(judge(MemberId(1), &voters, &hashes), expected, "{what}");
        }
    }
}
