//! Compares the state of all members: keys, history, leases, users and the CA log.
//!
//! - The leader proposes a hash command for each range of the state, and asks each member for its hash. All members
//!   apply the same log, so a different hash means that one has lost or changed data without a checksum error.
//! - A pass over all ranges begins when a member has started or become the leader, and at the configured interval.
//! - The leader pauses after each range, so that no member hashes for more than a fiftieth of the time.
//! - A member that differs from an agreeing majority of the voters still votes in the later ranges, because another
//!   member may differ there. After the last range, it is told to repair itself, as soon as the quorum can spare it.
//! - Without such a majority, the hash that most voters have is taken to be right, and in a tie the leader's. The alarm
//!   CORRUPT names the others. Until an operator disarms it, keys can be read but not written. Source: etcd
//!   `server/etcdserver/corrupt.go`, `PeriodicCheck`.
//! - A member that does not respond, for example because it lags, is compared in the next pass. If it would decide a
//!   mismatch and stays away, the alarm names all that have responded. So it does if only a copy would decide.
//! - A pass *proves* the agreeing states if they are those of all voters, or without copies those of a majority.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::join_all;
use proto::member::{CallHeader, DoubtStateRequest, HashStateRequest, HashStateResponse, Verdict};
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
/// How long a mismatch waits for the voters that would decide it, before the alarm is raised.
const UNDECIDED_MAX: Duration = Duration::from_mins(1);
/// A pause is this many times as long as the slowest member has hashed. With the cost of the command itself, that is
/// less than 2 % of a core.
const PAUSE_FACTOR: u32 = 60;

/// Each member that is connected, with the ID of its boot. This member has none.
type Boots = BTreeMap<MemberId, Option<u64>>;

/// Compares all members whenever that is due, while this one is the leader.
pub(crate) async fn run(core: Arc<Core>) {
    let mut compared = Boots::new();
    let mut last_pass = None;
    let mut undecided_since = None;
    loop {
        core.standing.release_stale();
        sleep(TICK).await;
        let leadership = *core.raft.leadership().borrow();
        if !leadership.is_ready_leader || core.version() < SINCE {
            continue;
        }
        if core.raft.members().len() == 1 {
            core.standing.confirm(leadership.term);
            last_pass = Some(Instant::now());
            continue;
        }
        let mut boots = connected(&core);
        let is_known = |(member, boot): (&MemberId, &Option<u64>)| compared.get(member) == Some(boot);
        let is_current = core.standing.is_confirmed(leadership.term) && boots.iter().all(is_known);
        if is_current && last_pass.is_some_and(|last| last.elapsed() < core.config.corrupt_check_interval) {
            continue;
        }
        let mut pass = Pass {
            core: &core,
            term: leadership.term,
            members: boots.keys().copied().collect(),
            copies: BTreeSet::new(),
            outvoted: BTreeMap::new(),
            undecided_since,
            debt: Duration::ZERO,
        };
        if let Err(status) = pass.run().await {
            debug!(error = status.message(), "cannot compare the state of the members, will try again");
            pass.members.clear();
        }
        let is_complete = pass.members.len() == boots.len();
        boots.retain(|member, _| pass.members.contains(member));
        compared = boots;
        undecided_since = pass.undecided_since;
        last_pass = Some(Instant::now());
        core.standing.is_awaited.store(false, Relaxed);
        if !is_complete {
            sleep(RETRY_PAUSE).await;
        }
        pass.pause().await;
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
    /// The members that have responded in each range so far.
    members: BTreeSet<MemberId>,
    /// The members whose state is a copy of another one.
    copies: BTreeSet<MemberId>,
    /// The members that have differed from a majority, and where.
    outvoted: BTreeMap<MemberId, String>,
    /// Since when passes have found a mismatch that too few voters could decide.
    undecided_since: Option<Instant>,
    /// The pause that is still to be made.
    debt: Duration,
}

impl Pass<'_> {
    async fn run(&mut self) -> Result<(), Status> {
        let started = Instant::now();
        let mut from = self.compare_range(Bytes::new()).await?;
        while !from.is_empty() {
            // A member that differs still serves, so the pauses are then left for later.
            if self.outvoted.is_empty() {
                self.pause().await;
            }
            from = self.compare_range(from).await?;
        }
        self.undecided_since = None;
        if let Some(reason) = self.outvoted.get(&self.core.member) {
            return self.step_down(reason).await;
        }
        self.core.standing.confirm(self.term);
        self.announce_proof().await;
        if self.outvoted.is_empty() {
            let members = self.members.len();
            info!(members, elapsed_ms = started.elapsed().as_millis(), "the members have the same state");
        }
        self.order_repairs().await;
        Ok(())
    }

    /// Tells the agreeing members if this pass has proven their state.
    async fn announce_proof(&mut self) {
        let voters = voters(self.core);
        let agreeing: BTreeSet<_> = self.members.iter().filter(|id| !self.outvoted.contains_key(id)).copied().collect();
        let originals = agreeing.intersection(&voters).filter(|id| !self.copies.contains(id)).count();
        if 2 * originals > voters.len() || voters.is_subset(&agreeing) {
            for member in agreeing {
                if tell(self.core, member, Verdict::Proven, "").await.is_err() {
                    self.members.remove(&member);
                }
            }
        }
    }

    /// Makes the pause that is due, unless a member waits for the comparison.
    async fn pause(&mut self) {
        while !self.debt.is_zero() && !self.core.standing.is_awaited.load(Relaxed) {
            let step = self.debt.min(TICK);
            sleep(step).await;
            self.debt -= step;
        }
    }

    /// Returns where the next range begins. Fails unless a majority of the voters agrees.
    async fn compare_range(&mut self, from: Bytes) -> Result<Bytes, Status> {
        let core = self.core;
        let index = self.propose(from).await?;
        let hashes = self.collect(index).await;
        if core.raft.term() != self.term || !hashes.contains_key(&core.member) {
            return Err(Status::aborted("this member is no longer the leader, or has no hash"));
        }
        self.members.retain(|member| hashes.contains_key(member));
        let reason = |whose: &str| format!("at entry {index}, its state differed from that of {whose}");
        match judge(core.member, &voters(core), &self.copies, &hashes) {
            Agreement::Majority(differing) => {
                doubt(core, &differing, &reason("the majority")).await;
                self.outvoted.extend(differing.iter().map(|member| (*member, reason("the majority"))));
                let right = hashes.iter().find(|(member, _)| !differing.contains(member));
                return Ok(right.map_or_default(|(_, hash)| hash.next.clone()));
            }
            Agreement::Plurality(corrupt) => {
                doubt(core, &corrupt, &reason("others, and no majority agreed")).await;
                raise_alarms(core, &corrupt).await?;
            }
            Agreement::Undecided(all) if all.is_empty() => {}
            Agreement::Undecided(all) => {
                doubt(core, &all, &reason("another member, and too few responded with a state of their own")).await;
                if self.undecided_since.get_or_insert_with(Instant::now).elapsed() > UNDECIDED_MAX {
                    self.undecided_since = None;
                    raise_alarms(core, &all).await?;
                }
            }
        }
        Err(Status::aborted("no majority agrees"))
    }

    /// Makes way for a leader with the right state, which orders the other repairs.
    async fn step_down(&self, reason: &str) -> Result<(), Status> {
        let voters = voters(self.core);
        let intact: Vec<_> = self.members.intersection(&voters).filter(|id| !self.outvoted.contains_key(id)).collect();
        match intact[..] {
            _ if 2 * intact.len() > voters.len() => self.core.standing.judge(Verdict::Outvoted, reason.to_owned()),
            // The next leader needs this member's hashes to find a majority in each range.
            [next, ..] => {
                let transferred = self.core.raft.transfer_leadership(*next).await;
                transferred.map_err(|error| Status::unavailable(error.to_string()))?;
            }
            [] => raise_alarms(self.core, &self.outvoted.keys().copied().collect::<Vec<_>>()).await?,
        }
        Err(Status::aborted("this member differs from the majority"))
    }

    /// Tells as many outvoted members to repair themselves as the quorum can spare. When one of them is back, the next
    /// pass finds the others again.
    async fn order_repairs(&mut self) {
        let voters = voters(self.core);
        let mut running = self.members.intersection(&voters).count();
        for (member, reason) in &self.outvoted {
            let remaining = running - usize::from(voters.contains(member) && self.members.contains(member));
            if 2 * remaining > voters.len() {
                running = remaining;
                if tell(self.core, *member, Verdict::Outvoted, reason).await.is_err() {
                    self.members.remove(member);
                }
            }
        }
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
    async fn collect(&mut self, index: u64) -> BTreeMap<MemberId, RangeHash> {
        let members = self.core.raft.members();
        let asked: Vec<_> = members.iter().filter(|member| self.members.contains(&member.id)).collect();
        let responses = join_all(asked.iter().map(|member| hash_of(self.core, member, index))).await;
        let mut slowest = Duration::ZERO;
        let mut hashes = BTreeMap::new();
        for (member, response) in asked.into_iter().zip(responses) {
            match response {
                Ok(HashStateResponse { hash, next, elapsed_us, is_copy }) => {
                    self.copies.extend(is_copy.then_some(member.id));
                    slowest = slowest.max(Duration::from_micros(elapsed_us).min(self.core.request_timeout()));
                    hashes.insert(member.id, RangeHash { hash, next });
                }
                Err(status) => debug!(member = %member.id, error = status.message(), "cannot get the hash of a member"),
            }
        }
        self.debt += slowest * PAUSE_FACTOR;
        hashes
    }
}

fn voters(core: &Core) -> BTreeSet<MemberId> {
    core.raft.members().iter().filter(|member| member.role == Role::Voter).map(|member| member.id).collect()
}

/// Tells the `doubted` members that they must not send their state.
async fn doubt(core: &Core, doubted: &[MemberId], reason: &str) {
    for member in core.raft.members().iter().filter(|member| doubted.contains(&member.id)) {
        error!(member = %member.id, name = member.node.name, reason, "the state of a member differs");
        // If the call fails, a later pass finds the member again.
        drop(tell(core, member.id, Verdict::Disputed, reason).await);
    }
}

/// Calls [`Standing::judge`](crate::state_machine::standing::Standing::judge) on `member`.
async fn tell(core: &Core, member: MemberId, verdict: Verdict, reason: &str) -> Result<(), Status> {
    if member == core.member {
        core.standing.judge(verdict, reason.to_owned());
        return Ok(());
    }
    let member = core.raft.members().into_iter().find(|known| known.id == member);
    let member = member.ok_or_else(|| Status::not_found("it is no longer a member"))?;
    let mut peers = core.connections.to(&member).ok_or_else(|| Status::unavailable("cannot connect to it"))?;
    let request =
        DoubtStateRequest { header: Some(header(core, &member)), reason: reason.to_owned(), verdict: verdict.into() };
    let told = timeout(core.request_timeout(), peers.doubt_state(request)).await;
    told.map_err(|_| Status::deadline_exceeded("no response in time"))?.map(drop)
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
    let elapsed_us = started.elapsed().as_micros().try_into().unwrap_or(u64::MAX);
    Ok(HashStateResponse { hash, next, elapsed_us, is_copy: core.standing.is_copy() })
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
enum Agreement {
    /// A majority of the voters agrees.
    Majority(Vec<MemberId>),
    /// All voters have responded with a state of their own, and no majority agrees.
    Plurality(Vec<MemberId>),
    /// Copies, or voters that have not responded, would decide. If the others differ, all of them are doubted.
    Undecided(Vec<MemberId>),
}

fn judge<H: Ord>(
    leader: MemberId,
    voters: &BTreeSet<MemberId>,
    copies: &BTreeSet<MemberId>,
    hashes: &BTreeMap<MemberId, H>,
) -> Agreement {
    let of_voters: BTreeSet<_> = voters.iter().filter_map(|voter| hashes.get(voter)).collect();
    let vote = |voter: &MemberId| hashes.get(voter).filter(|_| of_voters.len() == 1 || !copies.contains(voter));
    let support = |hash: &H| voters.iter().filter(|voter| vote(voter) == Some(hash)).count();
    let Some(best) = hashes.values().max_by_key(|hash| (support(hash), hashes.get(&leader) == Some(hash))) else {
        return Agreement::Undecided(Vec::new());
    };
    let differing: Vec<_> = hashes.iter().filter(|(_, hash)| *hash != best).map(|(member, _)| *member).collect();
    if 2 * support(best) > voters.len() {
        Agreement::Majority(differing)
    } else if voters.iter().all(|voter| vote(voter).is_some()) {
        Agreement::Plurality(differing)
    } else {
        Agreement::Undecided(hashes.keys().copied().filter(|_| !differing.is_empty()).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::{Agreement::*, *};

    #[test]
    fn only_a_majority_of_the_voters_outvotes_a_member() {
        let ids = |ids: &[u64]| ids.iter().copied().map(MemberId).collect::<Vec<_>>();
        // The hashes begin with that of the leader. Members beyond the number of voters are learners.
        let cases: [(&str, u64, &[u32], Agreement); 11] = [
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
            assert_eq!(judge(MemberId(1), &voters, &BTreeSet::new(), &hashes), expected, "{what}");
        }
    }

    #[test]
    fn a_copy_decides_no_mismatch() {
        let all = [1, 2, 3].map(MemberId);
        for (hashes, expected) in [
            (&[7, 7, 7][..], Majority(vec![])),
            (&[7, 7], Majority(vec![])),
            (&[7, 8, 7], Majority(vec![MemberId(2)])),
            (&[7, 7, 8], Undecided(all.into())),
        ] {
            let hashes = all.into_iter().zip(hashes).collect();
            assert_eq!(judge(MemberId(1), &all.into(), &[MemberId(2)].into(), &hashes), expected, "{hashes:?}");
        }
    }
}
