//! Members of different releases, and data written by a later release.

use bytes::Bytes;
use types::Release;

use super::{
    Disk,
    cluster::{Cluster, node, with_timeout},
    command, config,
    state_machine::{TestStateMachine, version},
};
use crate::{Config, InitialClusterState, KEYSPACES, MemberId, Raft, RaftError, codec};

const FIRST: Release = Release::FIRST;
const SECOND: Release = Release::new(0, 5);
const THIRD: Release = Release::new(0, 6);

/// Starts one member for each of `releases`.
async fn cluster_of(releases: &[Release]) -> Cluster {
    let mut cluster = Cluster::with_members(0).await;
    cluster.initial_voters = (1..=releases.len() as u64).collect();
    for (member, release) in (1..).zip(releases) {
        cluster.config.release = *release;
        cluster.start(member).await;
    }
    cluster.leader().await;
    cluster.all_pinged().await;
    cluster
}

async fn fatal(raft: &Raft<TestStateMachine>) -> RaftError {
    with_timeout("error that stops the member", raft.fatal()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn members_know_which_release_each_other_runs() {
    let cluster = cluster_of(&[FIRST, SECOND, SECOND]).await;
    for (member, others) in
        [(1, [(2, SECOND), (3, SECOND)]), (2, [(1, FIRST), (3, SECOND)]), (3, [(1, FIRST), (2, SECOND)])]
    {
        let known = cluster.raft(member).progress().into_iter().map(|other| (other.member.0, other.release));
        assert!(known.eq(others.map(|(other, release)| (other, Some(release)))), "member {member}");
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_reads_repeatedly_in_a_cluster_of_two_releases() {
    let cluster = cluster_of(&[FIRST, SECOND, SECOND]).await;
    let follower = cluster.raft(cluster.follower().await);
    for _ in 0..3 {
        with_timeout("index", follower.read_barrier()).await.unwrap();
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_older_than_the_clusters_version_is_rejected() {
    let mut cluster = cluster_of(&[SECOND, SECOND, SECOND]).await;
    let follower = cluster.follower().await;
    cluster.raft(follower).propose(version(SECOND)).await.unwrap();
    cluster
        .until("the version everywhere", || {
            cluster.members.values().all(|member| member.raft.version() == Some(SECOND)).then_some(())
        })
        .await;

    cluster.stop(follower).await.unwrap();
    cluster.config.release = FIRST;
    // The member's own state has the version.
    let rejected = cluster.try_start(follower, InitialClusterState::Existing).await.unwrap_err();
    assert!(
        matches!(rejected, RaftError::TooOld { release, version } if (release, version) == (FIRST, SECOND)),
        "{rejected}"
    );
    // A new member gets the version from the others.
    cluster.raft(cluster.leader().await).add_learner(MemberId(4), node(4)).await.unwrap();
    cluster.start(4).await;
    let error = fatal(&cluster.raft(4)).await;
    assert!(matches!(error, RaftError::TooOld { release: FIRST, version: SECOND }), "{error}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_too_new_for_the_clusters_version_stops() {
    let mut cluster = cluster_of(&[FIRST, FIRST, FIRST]).await;
    let follower = cluster.follower().await;
    cluster.stop(follower).await.unwrap();
    cluster.config.release = THIRD;
    // It gets the version after startup, or during it.
    let initial_state = cluster.new_cluster();
    let error = match cluster.try_start(follower, initial_state).await {
        Ok(()) => fatal(&cluster.raft(follower)).await,
        Err(rejected) => rejected,
    };
    assert!(matches!(error, RaftError::TooNew { version: FIRST, .. }), "{error}");
    assert!(error.to_string().contains(&format!("upgrades from is {SECOND}")), "{error}");
    cluster.shutdown().await;
}

fn in_a_later_format(mut record: Vec<u8>) -> Bytes {
    record.truncate(record.len() - size_of::<u32>());
    record[0] = codec::FORMAT + 1;
    let checksum = crc32fast::hash(&record);
    record.extend(checksum.to_be_bytes());
    record.into()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_in_a_newer_format_is_not_reported_as_corruption() {
    let disk = Disk::in_memory();
    let raft = disk.start(config()).await.unwrap();
    raft.propose(command(1)).await.unwrap();
    raft.shutdown().await.unwrap();
    let [entries, meta] = [KEYSPACES[0], KEYSPACES[1]];
    for (keyspace, key, name) in [(entries, &1_u64.to_be_bytes()[..], "entry 1"), (meta, b"vote", "vote")] {
        let good = disk.log.get(keyspace, key).unwrap().unwrap();
        let put = |record| {
            let mut batch = engine::Batch::new();
            batch.put(keyspace, Bytes::copy_from_slice(key), record);
            disk.log.write(batch, engine::Durability::Synced).unwrap();
        };
        put(in_a_later_format(good.to_vec()));
        let error = disk.start(config()).await.map(drop).unwrap_err();
        assert!(matches!(&error, RaftError::NewerFormat { what, .. } if what == name), "{error}");
        assert!(error.to_string().contains("start this member with the release that the others run"), "{error}");
        put(good);
    }
    disk.start(config()).await.unwrap().shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_entry_in_a_newer_format_stops_the_follower() {
    use proto::peer::{AppendRequest, Header, LogId, Vote, peer_client::PeerClient};
    let cluster = cluster_of(&[SECOND, SECOND]).await;
    let leader = cluster.leader().await;
    let follower = if leader == 1 { 2 } else { 1 };
    let status = cluster.raft(leader).status();
    let entry = crate::types::Entry {
        log_id: crate::types::log_id(status.term, status.log_index + 1),
        payload: openraft::EntryPayload::Blank,
    };
    let known = cluster.raft(leader).known();
    let (_, own) = known.iter().find(|(member, _)| *member == leader).unwrap();
    let request = AppendRequest {
        header: Some(Header {
            cluster: cluster.config.cluster.0,
            sender: leader,
            sender_incarnation: own.disk.incarnation,
            sender_boot_count: own.disk.boot_count,
            recipient: follower,
            sender_boot_ids: vec![own.boot_id],
            sender_log_end_at_start: Some(LogId::default()),
            sender_release: SECOND.number(),
            ..Header::default()
        }),
        vote: Some(Vote { term: status.term, member: leader, committed: true }),
        prev_log_id: Some(LogId { term: status.term, index: status.log_index }),
        leader_commit: None,
        entries: vec![in_a_later_format(codec::encode_entry(&entry).to_vec())],
        skip_duplicates: false,
    };
    let dialer = cluster.net.dialer(&Config { member: MemberId(leader), ..cluster.config.clone() });
    let channel = dialer.dial(MemberId(follower), &crate::Node::default(), crate::ConnectionClass::Heartbeat).unwrap();
    PeerClient::new(channel).heartbeat(request).await.unwrap_err();
    let error = fatal(&cluster.raft(follower)).await;
    assert!(matches!(&error, RaftError::NewerFormat { what, .. } if what == "the leader's entry"), "{error}");
    cluster.shutdown().await;
}
