//! Checks between members, without a network. Each check is tested alone, although both sides of a call compare.

use engine::Engine;
use tokio::task::JoinHandle;

use super::*;
use crate::{
    Config,
    boot_history::Disk,
    log::{self, LogStore},
    tests::copy,
    threads::WorkLoop,
    types::log_id,
};

/// A running member, as far as other members can see it.
struct TestMember {
    member: u64,
    known_peers: KnownPeers,
    fatal: Fatal,
    store: LogStore,
    writer: JoinHandle<()>,
}

fn disk() -> Engine {
    Engine::in_memory(log::KEYSPACES)
}

impl TestMember {
    fn start(member: u64, disk: &Engine) -> Self {
        Self::try_start(member, disk).unwrap()
    }

    fn try_start(member: u64, disk: &Engine) -> Result<Self, RaftError> {
        let id = (ClusterId(1), MemberId(member));
        let recovered = log::recover(disk, &Config::new(id.0, id.1), None)?;
        let boot_records = (recovered.own.clone(), recovered.known.clone());
        let fatal = Fatal::new();
        let (store, writer, _) = LogStore::new(disk.clone(), recovered, usize::MAX, fatal.clone());
        let releases = Releases::new(Release::CURRENT, watch::channel(None).1);
        let member_set = watch::channel(Arc::default()).1;
        let known_peers = KnownPeers::new(id, boot_records, releases, store.peer_store(), member_set, fatal.clone());
        Ok(Self { member, known_peers, fatal, store, writer: tokio::spawn(writer.run(WorkLoop::default())) })
    }

    /// Stops the member after all writes are on disk.
    async fn shutdown(self) {
        drop(self.store);
        self.writer.await.unwrap();
    }

    fn header(&self, to: &TestMember) -> pb::Header {
        self.known_peers.header(to.member)
    }

    async fn check_caller(&self, header: pb::Header) -> Result<u64, Rejection> {
        self.known_peers.check_caller(Some(&header)).await
    }

    async fn call(&self, to: &TestMember) -> Result<u64, Rejection> {
        to.check_caller(self.header(to)).await
    }

    fn known(&self, member: u64) -> Option<LastSeen> {
        self.known_peers.all().into_iter().find_map(|(id, known)| (id == member).then_some(known))
    }

    /// Why the member stopped.
    fn reason(&self) -> String {
        match self.fatal.get() {
            Some(RaftError::LostData { reason }) => reason,
            other => panic!("{other:?}"),
        }
    }
}

fn data_lost(rejected: Result<u64, Rejection>) -> String {
    match rejected {
        Err(Rejection::LostData(reason)) => reason,
        other => panic!("{other:?}"),
    }
}

/// Member 1, which knows member 2; member 2 on an older copy of its disk, with the same boot count; and the copy.
async fn one_and_a_copy() -> (TestMember, TestMember, Engine) {
    let one = TestMember::start(1, &disk());
    let original_disk = disk();
    TestMember::start(2, &original_disk).shutdown().await;
    let older = copy(&original_disk, log::KEYSPACES);
    let two = TestMember::start(2, &original_disk);
    two.call(&one).await.unwrap();
    two.shutdown().await;
    (one, TestMember::start(2, &older), older)
}

#[tokio::test]
async fn a_caller_on_an_older_copy_is_rejected() {
    let (one, copied, _) = one_and_a_copy().await;
    let reason = data_lost(copied.call(&one).await);
    assert_eq!(
        reason,
        "member 2 had another boot ID at boot 2: this disk is an older copy, or the member was started on two copies"
    );
}

#[tokio::test]
async fn a_called_member_on_an_older_copy_stops_permanently() {
    let (one, copied, older) = one_and_a_copy().await;
    assert_eq!(one.call(&copied).await, Err(Rejection::Stopped));
    let reason = copied.reason();
    assert!(reason.starts_with("member 1 reports that this member had another boot ID at boot 2"), "{reason}");
    let third = TestMember::start(3, &disk());
    assert_eq!(third.call(&copied).await, Err(Rejection::Stopped), "for any caller");
    copied.shutdown().await;
    match TestMember::try_start(2, &older) {
        Err(RaftError::LostData { reason: kept }) => assert_eq!(kept, reason),
        other => panic!("{:?}", other.err()),
    }
}

#[tokio::test]
async fn a_member_stops_when_a_peer_reports_that_its_disk_is_stale() {
    let (one, copied, _) = one_and_a_copy().await;
    copied.known_peers.merge(1, one.known_peers.all()).await;
    assert!(copied.reason().starts_with("member 1 reports that this member had another boot ID at boot 2"));
}

#[tokio::test]
async fn a_called_member_on_another_disk_stops() {
    let one = TestMember::start(1, &disk());
    let two = TestMember::start(2, &disk());
    two.call(&one).await.unwrap();
    let emptied = TestMember::start(2, &disk());
    assert_eq!(one.call(&emptied).await, Err(Rejection::Stopped));
    assert_eq!(emptied.reason(), "member 1 reports that this member was on another disk before");
}

#[tokio::test]
async fn a_caller_without_an_incarnation_is_rejected() {
    let one = TestMember::start(1, &disk());
    let two = TestMember::start(2, &disk());
    let header = pb::Header { sender_incarnation: 0, ..two.header(&one) };
    assert_eq!(one.check_caller(header).await, Err(Rejection::Invalid(InvalidMessage::Missing("incarnation"))));
    assert_eq!(one.known(2), None);
}

#[tokio::test]
async fn a_caller_without_a_boot_id_is_rejected() {
    let one = TestMember::start(1, &disk());
    let two = TestMember::start(2, &disk());
    let header = pb::Header { sender_boot_ids: Vec::new(), ..two.header(&one) };
    assert_eq!(one.check_caller(header).await, Err(Rejection::Invalid(InvalidMessage::Missing("boot ID"))));
    assert_eq!(one.known(2), None);
}

#[tokio::test]
async fn a_caller_older_than_the_first_release_is_rejected_before_the_cluster_has_a_version() {
    let one = TestMember::start(1, &disk());
    let two = TestMember::start(2, &disk());
    let header = pb::Header { sender_release: Release::FIRST.number() - 1, ..two.header(&one) };
    let rejected = one.check_caller(header).await;
    assert!(matches!(rejected, Err(Rejection::TooOld { version: Release::FIRST, .. })), "{rejected:?}");
}

#[tokio::test]
async fn a_member_that_lost_entries_is_rejected_until_its_next_boot() {
    let one = TestMember::start(1, &disk());
    let original_disk = disk();
    let two = TestMember::start(2, &original_disk);
    two.call(&one).await.unwrap();
    one.known_peers.report_lost_entries(2, &log_id(1, 5));
    assert_eq!(data_lost(two.call(&one).await), "member 2 lost entries that it had acknowledged");
    let header = one.header(&two);
    two.shutdown().await;

    let two = TestMember::start(2, &original_disk);
    two.check_caller(header.clone()).await.unwrap();
    two.call(&one).await.unwrap();
    assert!(header.recipient_lost && !one.header(&two).recipient_lost);
    one.known_peers.report_lost_entries(2, &log_id(1, 5));
    assert_eq!(one.call(&two).await, Err(Rejection::Stopped));
    assert_eq!(two.reason(), "member 1 reports that this member lost entries that it had acknowledged");
}

#[tokio::test]
async fn acknowledged_entries_are_remembered_across_restarts_and_shared() {
    let acknowledged = |index| Some(AcknowledgedEntry { boot_count: 1, log_id: log_id(1, index) });
    let mine = disk();
    let original_disk = disk();
    let (one, two, third) =
        (TestMember::start(1, &mine), TestMember::start(2, &original_disk), TestMember::start(3, &disk()));
    two.call(&one).await.unwrap();
    two.call(&third).await.unwrap();
    one.known_peers.record_acknowledged(2, acknowledged(5).unwrap());
    one.known_peers.save_changes().await;
    one.shutdown().await;
    two.shutdown().await;

    let one = TestMember::start(1, &mine);
    let two = TestMember::start(2, &original_disk);
    assert_eq!(one.known(2).unwrap().acknowledged, acknowledged(5), "it is on the disk");
    assert!(data_lost(two.call(&one).await).contains("its log ended at entry 0"));
    let log_end = Some(pb::LogId { term: 1, index: 5 });
    one.check_caller(pb::Header { sender_log_end_at_start: log_end, ..two.header(&one) }).await.unwrap();
    one.shutdown().await;
    let one = TestMember::start(1, &mine);
    assert_eq!(
        one.known(2),
        Some(LastSeen { acknowledged: acknowledged(5), ..two.known_peers.own().last_seen() }),
        "the same holds for a boot"
    );

    // For a member that knows member 2, and one that does not.
    let fourth = TestMember::start(4, &disk());
    for other in [&third, &fourth] {
        other.known_peers.merge(1, one.known_peers.all()).await;
        let known = other.known(2).unwrap();
        assert_eq!(
            (known.disk.incarnation, known.acknowledged),
            (two.known_peers.own().disk.incarnation, acknowledged(5))
        );
        let elsewhere =
            LastSeen { disk: Disk { incarnation: 1, boot_count: 9 }, boot_id: 9, acknowledged: acknowledged(9) };
        other.known_peers.merge(1, [(2, elsewhere)]).await;
        assert_eq!(other.known(2), Some(known), "another disk's");
    }
}
