//! `--force-new-cluster`: makes this member the only one of its cluster, after the quorum is permanently lost.
//!
//! - It is one atomic write. After a crash the membership is either the old one or this member alone.
//! - No entry is removed from the log: an entry that is not known to be committed may have been acknowledged all the
//!   same.
//! - The change is made in a new term, for which no other member can have voted, as far as this one knows.
//! - It is done once. If the flag is left in place, the next boot refuses to remove members that have joined since. A
//!   boot without the flag allows it again.

use std::collections::{BTreeMap, BTreeSet};

use engine::{Batch, Durability, Engine};
use openraft::{EntryPayload, log_id::LogIdOptionExt};
use tracing::{info, warn};

use super::disk::{self, RecoveredLog};
use crate::{
    Config, MemberId, Node, RaftError,
    codec::AppliedState,
    types::{Entry, LogId, Membership, StoredMembership, Vote, log_id},
};

/// Makes this member the only one, if `config` says so. `applied_state` is what the state machine has applied.
///
/// # Errors
/// [`RaftError::ForceNewCluster`] if this member is not in the membership that it has, or if the last boot did this
/// already and other members have joined since.
pub(crate) fn force_new_cluster(
    engine: &Engine,
    config: &Config,
    applied_state: &AppliedState,
    recovered: &mut RecoveredLog,
) -> Result<(), RaftError> {
    let was_forced = disk::was_forced(engine)?;
    let mut batch = Batch::new();
    disk::put_forced(&mut batch, config.force_new_cluster);
    if config.force_new_cluster {
        let member = config.member;
        let before = latest(recovered, applied_state);
        let local_node = before.get_node(&member.0).cloned().ok_or_else(|| rejected(NOT_A_MEMBER))?;
        if !is_single_member(&before, member) {
            if was_forced {
                return Err(rejected(ALREADY_FORCED));
            }
            remove_others(&mut batch, member, local_node, recovered)?;
            engine.write(batch, Durability::Synced)?;
            log_removed(member, &before, applied_state, recovered);
            return Ok(());
        }
        info!(%member, "this member is already the only one of its cluster: --force-new-cluster has no effect");
    }
    if was_forced != config.force_new_cluster {
        engine.write(batch, Durability::Synced)?;
    }
    Ok(())
}

const NOT_A_MEMBER: &str = "this member's own data does not list it as a member: it was removed, or joined only \
    recently; 'meshstore store snapshot export' saves its data";
const ALREADY_FORCED: &str = "this member's last boot did it already, and others have joined since: start it without the flag; if \
    that quorum is lost as well, start it once without and then again with the flag";

fn rejected(reason: &str) -> RaftError {
    RaftError::ForceNewCluster { reason: reason.to_owned() }
}

/// The latest membership, committed or not.
fn latest(recovered: &RecoveredLog, applied_state: &AppliedState) -> StoredMembership {
    let applied = &applied_state.member_set.membership;
    let in_log = recovered.membership.as_ref().filter(|in_log| in_log.log_id() > applied.log_id());
    in_log.unwrap_or(applied).clone()
}

fn is_single_member(membership: &StoredMembership, member: MemberId) -> bool {
    membership.nodes().all(|(id, _)| *id == member.0) && membership.voter_ids().eq([member.0])
}

/// Appends a single-member configuration, as the leader of a new term.
fn remove_others(
    batch: &mut Batch,
    member: MemberId,
    local_node: Node,
    recovered: &mut RecoveredLog,
) -> Result<(), RaftError> {
    let voted = recovered.vote.map_or(0, |vote| vote.leader_id.term);
    let term = voted.max(recovered.last.map_or(0, |last| last.leader_id.term)) + 1;
    let local_node = Node { auto_promote: false, ..local_node };
    let single_member = Membership::new(vec![BTreeSet::from([member.0])], BTreeMap::from([(member.0, local_node)]));
    let single_member = single_member.map_err(|error| disk::corrupt("membership", error.to_string()))?;
    let index = recovered.last.next_index();
    let entry = Entry { log_id: log_id(term, index), payload: EntryPayload::Membership(single_member) };
    let vote = Vote::new_committed(term, member.0);
    disk::put_entry(batch, &entry);
    disk::put_vote(batch, &vote);
    disk::clear_lost_data(batch);
    (recovered.vote, recovered.last) = (Some(vote), Some(entry.log_id));
    recovered.cache.push(entry).map_err(|error| disk::corrupt("log", error.to_string()))?;
    recovered.cache.written(index + 1);
    Ok(())
}

fn log_removed(member: MemberId, before: &StoredMembership, applied_state: &AppliedState, recovered: &RecoveredLog) {
    let others = before.nodes().filter(|(id, _)| **id != member.0);
    let removed: Vec<_> = others.map(|(id, node)| format!("{} ({})", MemberId(*id), node.name)).collect();
    let log_end = recovered.last.map_or(0, |last| last.index);
    let committed = recovered.committed.max(applied_state.applied).map_or(0, |committed: LogId| committed.index);
    warn!(
        %member,
        removed = removed.join(", "),
        term = recovered.vote.map_or(0, |vote| vote.leader_id.term),
        index = log_end,
        kept_uncommitted = log_end.saturating_sub(committed + 1),
        "made this the only member of the cluster: never start the removed members again; writes that are missing in \
         this member's log are lost; from now on start this member without --force-new-cluster"
    );
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use proptest::{collection::vec, prelude::*};

    use super::*;
    use crate::{
        log::{KEYSPACES, recover, tests},
        membership::MemberSet,
    };

    const LOCAL_ID: u64 = 1;
    const SECTOR_BYTES: usize = 512;

    fn forced() -> Config {
        Config { force_new_cluster: true, ..tests::config() }
    }

    fn node(member: u64) -> Node {
        Node { name: format!("m{member}"), auto_promote: true, ..Node::default() }
    }

    fn membership(voters: &[&[u64]], members: &[u64]) -> Membership {
        let nodes: BTreeMap<_, _> = members.iter().map(|member| (*member, node(*member))).collect();
        Membership::new(voters.iter().map(|set| set.iter().copied().collect()).collect(), nodes).unwrap()
    }

    fn changed(term: u64, index: u64, membership: Membership) -> Entry {
        Entry { log_id: log_id(term, index), payload: EntryPayload::Membership(membership) }
    }

    fn single_member() -> Membership {
        let local_node = Node { auto_promote: false, ..node(LOCAL_ID) };
        Membership::new(vec![BTreeSet::from([LOCAL_ID])], BTreeMap::from([(LOCAL_ID, local_node)])).unwrap()
    }

    fn applied(log_id: LogId, membership: StoredMembership) -> AppliedState {
        AppliedState { applied: Some(log_id), member_set: MemberSet { membership, ..MemberSet::default() } }
    }

    /// Writes a log that belongs to this member.
    fn write(engine: &Engine, entries: &[Entry], vote: &Vote) {
        recover(engine, &tests::config(), None).unwrap();
        let mut batch = Batch::new();
        for entry in entries {
            disk::put_entry(&mut batch, entry);
        }
        disk::put_vote(&mut batch, vote);
        engine.write(batch, Durability::Synced).unwrap();
    }

    /// The recovered state: the entries, the latest membership, and the vote.
    fn started(
        engine: &Engine,
        config: &Config,
        applied_state: &AppliedState,
    ) -> Result<(Vec<Entry>, Membership, Vote), RaftError> {
        let mut recovered = recover(engine, config, applied_state.applied.as_ref())?;
        force_new_cluster(engine, config, applied_state, &mut recovered)?;
        let again = recover(engine, config, applied_state.applied.as_ref())?;
        let log_state = |recovered: &RecoveredLog| (recovered.purged, recovered.last, recovered.vote);
        assert_eq!(log_state(&recovered), log_state(&again), "memory and disk agree");
        let entries = disk::read(engine, super::super::cache::IndexRange { start: 0, end: u64::MAX }, usize::MAX)?;
        Ok((entries, latest(&again, applied_state).membership().clone(), recovered.vote.unwrap()))
    }

    fn rejection(engine: &Engine, applied_state: &AppliedState) -> String {
        match started(engine, &forced(), applied_state) {
            Err(RaftError::ForceNewCluster { reason }) => reason,
            other => panic!("{other:?}"),
        }
    }

    /// Membership changes, each with the number of entries that follow it and of terms that precede it.
    fn any_changes() -> impl Strategy<Value = Vec<(Vec<Vec<u64>>, u64, u64)>> {
        let voters = vec(prop::collection::btree_set(1..6_u64, 1..4), 1..3);
        let voters = voters.prop_map(|sets| sets.into_iter().map(|set| set.into_iter().collect()).collect());
        vec((voters, 0..5_u64, 0..3_u64), 1..5)
    }

    proptest! {
        #[test]
        fn the_log_is_kept_and_all_others_are_removed(
            changes in any_changes(), voted in 0..20_u64, applied_percent in 0..=100_u64, purges: bool,
        ) {
            let mut entries = Vec::new();
            let mut term = 1;
            for (sets, more, terms) in changes {
                term += terms;
                let sets: Vec<&[u64]> = sets.iter().map(Vec::as_slice).collect();
                entries.push(changed(term, entries.len() as u64, membership(&sets, &[1, 2, 3, 4, 5])));
                let first = entries.len() as u64;
                entries.extend((first..first + more).map(|index| tests::entry(term, index)));
            }
            let engine = Engine::in_memory(KEYSPACES);
            write(&engine, &entries, &Vote::new(voted.max(term), 2));
            let at = usize::try_from(applied_percent * (entries.len() as u64 - 1) / 100).unwrap();
            let in_effect = entries[..=at].iter().rev().find_map(|entry| match &entry.payload {
                EntryPayload::Membership(one) => Some(StoredMembership::new(Some(entry.log_id), one.clone())),
                _ => None,
            });
            let applied_state = applied(entries[at].log_id, in_effect.unwrap());
            let kept = if purges {
                let mut batch = Batch::new();
                disk::purge(&mut batch, &entries[at].log_id);
                engine.write(batch, Durability::Synced).unwrap();
                entries.split_off(at + 1)
            } else {
                entries
            };

            let (now, members, vote) = started(&engine, &forced(), &applied_state).unwrap();
            prop_assert_eq!(&now[..kept.len()], &kept[..]);
            prop_assert_eq!(now.len(), kept.len() + 1);
            prop_assert_eq!(&members, &single_member());
            let new_term = now.last().unwrap().log_id.leader_id.term;
            prop_assert!(new_term > term && new_term > voted && vote == Vote::new_committed(new_term, LOCAL_ID));
            let again = started(&engine, &forced(), &applied_state).unwrap();
            prop_assert_eq!(&again.0, &now, "it is done once");
            prop_assert_eq!(&started(&engine, &tests::config(), &applied_state).unwrap().0, &now);
        }
    }

    #[test]
    fn a_log_that_ends_before_an_installed_snapshot_continues_after_it() {
        let engine = Engine::in_memory(KEYSPACES);
        write(&engine, &[changed(1, 0, membership(&[&[2]], &[2])), tests::entry(1, 1)], &Vote::new(1, 2));
        let members = StoredMembership::new(Some(log_id(2, 30)), membership(&[&[2, 3]], &[1, 2, 3]));
        let applied_state = applied(log_id(2, 40), members.clone());
        let (entries, now, _) = started(&engine, &forced(), &applied_state).unwrap();
        assert_eq!(entries.iter().map(|entry| entry.log_id).collect::<Vec<_>>(), [log_id(3, 41)]);
        assert_eq!(now, single_member());

        let engine = Engine::in_memory(KEYSPACES);
        write(&engine, &[changed(1, 0, membership(&[&[1]], &[1])), tests::entry(1, 1)], &Vote::new(1, 2));
        let (entries, ..) = started(&engine, &forced(), &applied(log_id(2, 1), members)).unwrap();
        assert_eq!(entries.iter().map(|entry| entry.log_id).collect::<Vec<_>>(), [log_id(3, 2)], "a conflict is gone");
    }

    #[test]
    fn force_new_cluster_fails_if_the_member_is_not_in_the_log() {
        let engine = Engine::in_memory(KEYSPACES);
        assert!(rejection(&engine, &AppliedState::default()).contains("does not list it as a member"));
        let entries = [changed(1, 0, membership(&[&[1, 2]], &[1, 2])), changed(1, 1, membership(&[&[2]], &[2]))];
        write(&engine, &entries, &Vote::new(1, 2));
        assert!(rejection(&engine, &AppliedState::default()).contains("does not list it as a member"));
        assert_eq!(started(&engine, &tests::config(), &AppliedState::default()).unwrap().0, entries);
    }

    #[test]
    fn a_flag_that_was_left_in_place_removes_no_new_members() {
        for entries in
            [vec![changed(1, 0, membership(&[&[1, 2]], &[1, 2]))], vec![changed(1, 0, membership(&[&[1]], &[1]))]]
        {
            let engine = Engine::in_memory(KEYSPACES);
            let applied_state = AppliedState::default();
            write(&engine, &entries, &Vote::new(1, 1));
            let (mut entries, ..) = started(&engine, &forced(), &applied_state).unwrap();
            let vote = Vote::new_committed(9, 1);
            entries.push(changed(9, entries.len() as u64, membership(&[&[1, 3]], &[1, 3])));
            write(&engine, &entries, &vote);
            for _ in 0..2 {
                assert!(rejection(&engine, &applied_state).contains("others have joined since"));
            }
            assert_eq!(started(&engine, &tests::config(), &applied_state).unwrap().0, entries);
            assert_eq!(started(&engine, &forced(), &applied_state).unwrap().1, single_member());
        }
    }

    fn copy(from: &Path, to: &Path) {
        fs::create_dir(to).unwrap();
        for file in fs::read_dir(from).unwrap() {
            let file = file.unwrap();
            fs::copy(file.path(), to.join(file.file_name())).unwrap();
        }
    }

    /// A crash leaves some of the written sectors, each of them whole.
    #[test]
    fn the_change_is_crash_atomic() {
        let dir = tempfile::tempdir().unwrap();
        let [before, after] = ["before", "after"].map(|name| dir.path().join(name));
        let open = |at: &Path| Engine::journal(at, KEYSPACES).unwrap();
        let entries = [changed(1, 0, membership(&[&[1, 2, 3]], &[1, 2, 3])), tests::entry(1, 1)];
        let engine = open(&before);
        write(&engine, &entries, &Vote::new(1, 2));
        let mut recovered = recover(&engine, &forced(), None).unwrap();
        drop(engine);
        copy(&before, &after);
        force_new_cluster(&open(&after), &forced(), &AppliedState::default(), &mut recovered).unwrap();
        let name = fs::read_dir(&before).unwrap().map(|file| file.unwrap().file_name());
        let name = name.filter(|name| Path::new(name).extension().is_some_and(|is| is == "journal")).max().unwrap();
        let [mut old, new] = [&before, &after].map(|dir| fs::read(dir.join(&name)).unwrap());
        // The old file is padded with zeros, because the journal writes its frames into preallocated zeros.
        old.resize(new.len(), 0);
        let pairs = old.chunks(SECTOR_BYTES).zip(new.chunks(SECTOR_BYTES));
        let changed: Vec<_> =
            pairs.enumerate().filter(|(_, (from, to))| from != to).map(|(sector, _)| sector).collect();

        let mut seen = BTreeSet::new();
        for sector in changed[0]..=changed[changed.len() - 1] + 1 {
            let cut = (sector * SECTOR_BYTES).min(new.len());
            let torn = dir.path().join(format!("torn-{sector}"));
            copy(&before, &torn);
            fs::write(torn.join(&name), [&new[..cut], &old[cut..]].concat()).unwrap();
            let (now, members, _) = started(&open(&torn), &tests::config(), &AppliedState::default()).unwrap();
            assert_eq!(now[..2], entries);
            assert_eq!(members == single_member(), now.len() == 3, "{members:?}");
            seen.insert(now.len());
            fs::remove_dir_all(torn).unwrap();
        }
        assert_eq!(seen, BTreeSet::from([2, 3]));
    }
}
