use std::{io, thread::JoinHandle};

use bytes::Bytes;
use engine::{Batch, Durability};
use openraft::{EntryPayload, StorageError, testing::log as suite, type_config::TypeConfigExt};
use tempfile::TempDir;
use tokio::runtime::Handle;

use super::*;
use crate::{
    ClusterId, Config, MemberId,
    apply::{self, ApplyHandle},
    boot_history::Disk,
    codec::{self, AppliedState, Identity},
    pending_proposals::PendingProposals,
    tests::state_machine::{self, TestStateMachine},
    threads::WorkLoop,
    types::{Proposal, ProposalId, log_id},
};

/// A small cache, so that reads come from the disk too.
pub(super) fn config() -> Config {
    Config { cache_bytes_max: 400, ..Config::new(ClusterId(1), MemberId(1)) }
}

/// The store on `engine`, with its writer on a thread.
///
/// A test must wait for [`LogClosed`] before it ends. Otherwise that thread closes RocksDB while the process exits, and
/// crashes.
fn open(engine: Engine, fatal: Fatal) -> (LogStore, LogClosed) {
    let recovered = recover(&engine, &config(), None).unwrap();
    let (store, writer, closed) = LogStore::new(engine, recovered, usize::MAX, fatal);
    on_a_thread(writer.run(WorkLoop::default()));
    (store, closed)
}

pub(super) fn entry(term: u64, index: u64) -> Entry {
    let proposal = Proposal { id: ProposalId { member: 1, boot_id: 1, sequence: index }, commands: [].into() };
    Entry { log_id: log_id(term, index), payload: EntryPayload::Normal(proposal) }
}

/// Appends, and waits until the entries are on stable storage.
async fn append(
    store: &mut LogStore,
    entries: impl IntoIterator<Item = Entry, IntoIter: Send> + Send,
) -> io::Result<()> {
    let (done, flushed) = Types::oneshot();
    store.append(entries, IOFlushed::signal(done)).await?;
    flushed.await.map_err(io::Error::other)?
}

async fn read(store: &mut LogStore, range: impl RangeBounds<u64> + Clone + Debug + Send) -> Vec<(u64, u64)> {
    let entries = store.get_log_reader().await.try_get_log_entries(range).await.unwrap();
    entries.iter().map(|entry| (entry.log_id.leader_id.term, entry.log_id.index)).collect()
}

/// Runs a future that blocks its thread.
fn on_a_thread(body: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    let runtime = Handle::current();
    std::thread::spawn(move || runtime.block_on(body))
}

struct Builder;
type Guard = (TempDir, LogClosed);

/// Each store has a disk of its own.
impl suite::StoreBuilder<Types, LogStore, ApplyHandle, Guard> for Builder {
    async fn build(&self) -> Result<(Guard, LogStore, ApplyHandle), StorageError<Types>> {
        let dir = tempfile::tempdir().unwrap();
        let fatal = Fatal::new();
        let engine = Engine::journal(dir.path(), KEYSPACES).unwrap();
        let (store, closed) = open(engine, fatal.clone());
        let machine = TestStateMachine::new(Engine::in_memory(state_machine::KEYSPACES));
        let pending = Arc::new(PendingProposals::new(1, 1));
        let (apply_handle, applier, _) = apply::new_apply_thread(
            machine,
            AppliedState::default(),
            pending,
            &config(),
            store.retention(&config()),
            fatal,
        );
        on_a_thread(applier.run(WorkLoop::default()));
        Ok(((dir, closed), store, apply_handle))
    }
}

/// openraft's own test suite for storages, except for the transfer of snapshots: it assumes that a snapshot goes from
/// one state machine to another directly.
macro_rules! openraft_suite {
    ($($name:ident),* $(,)?) => {$(
        #[tokio::test(flavor = "multi_thread")]
        async fn $name() {
            use suite::StoreBuilder as _;
            let ((_dir, closed), store, apply_handle) = Builder.build().await.unwrap();
            suite::Suite::<Types, LogStore, ApplyHandle, Builder, Guard>::$name(store, apply_handle).await.unwrap();
            closed.wait().await;
        }
    )*};
}

openraft_suite!(
    last_membership_in_log_initial,
    last_membership_in_log,
    last_membership_in_log_multi_step,
    get_membership_initial,
    get_membership_from_log_and_empty_sm,
    get_membership_from_empty_log_and_sm,
    get_membership_from_log_le_sm_last_applied,
    get_membership_from_log_gt_sm_last_applied_1,
    get_membership_from_log_gt_sm_last_applied_2,
    get_initial_state_without_init,
    get_initial_state_membership_from_empty_log_and_sm,
    get_initial_state_membership_from_sm_inlog_is_smaller,
    get_initial_state_membership_from_log_insm_is_smaller,
    get_initial_state_with_state,
    get_initial_state_last_log_gt_sm,
    get_initial_state_last_log_lt_sm,
    get_initial_state_inverted_log_order,
    get_initial_state_conflict_at_same_index,
    get_initial_state_log_ids,
    get_initial_state_re_apply_committed,
    save_vote,
    get_log_entries,
    limited_get_log_entries,
    leader_bounded_stream,
    entries_stream,
    try_get_log_entry,
    log_reader_reads_new_entries,
    initial_logs,
    get_log_state,
    get_log_id,
    last_id_in_log,
    last_applied_state,
    purge_logs_upto_0,
    purge_logs_upto_5,
    purge_logs_upto_20,
    delete_logs_after_11,
    delete_logs_after_5,
    delete_logs_after_0,
    delete_logs_after_none,
    append_to_log,
    snapshot_meta,
    snapshot_meta_optional,
    apply_single,
    apply_multiple,
);

#[tokio::test(flavor = "multi_thread")]
async fn the_whole_log_is_recovered_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let start = || open(Engine::journal(dir.path(), KEYSPACES).unwrap(), Fatal::new());
    let (mut store, closed) = start();
    store.save_vote(&Vote::new_committed(2, 1)).await.unwrap();
    append(&mut store, (0..20).map(|index| entry(1, index))).await.unwrap();
    store.truncate_after(Some(log_id(1, 9))).await.unwrap();
    append(&mut store, (10..15).map(|index| entry(2, index))).await.unwrap();
    store.purge(log_id(1, 3)).await.unwrap();
    store.save_committed(Some(log_id(1, 8))).await.unwrap();
    // Also waits for the commit index, since writes keep their order.
    store.save_vote(&Vote::new(3, 1)).await.unwrap();
    drop(store);
    closed.wait().await;

    let (mut store, closed) = start();
    let expected: Vec<_> = (4..10).map(|index| (1, index)).chain((10..15).map(|index| (2, index))).collect();
    assert_eq!(read(&mut store, ..).await, expected);
    assert_eq!(read(&mut store, 8..=10).await, [(1, 8), (1, 9), (2, 10)]);
    assert_eq!(store.read_committed().await.unwrap(), Some(log_id(1, 8)));
    assert_eq!(store.get_log_reader().await.read_vote().await.unwrap(), Some(Vote::new(3, 1)));
    let state = store.get_log_state().await.unwrap();
    assert_eq!((state.last_purged_log_id, state.last_log_id), (Some(log_id(1, 3)), Some(log_id(2, 14))));
    drop(store);
    closed.wait().await;
}

/// openraft would send the entries after a gap as if there were none.
#[tokio::test(flavor = "multi_thread")]
async fn a_read_that_starts_at_a_purged_entry_returns_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (mut store, closed) = open(Engine::journal(dir.path(), KEYSPACES).unwrap(), Fatal::new());
    append(&mut store, (0..20).map(|index| entry(1, index))).await.unwrap();
    store.purge(log_id(1, 9)).await.unwrap();
    let mut reader = store.get_log_reader().await;
    for (start, indexes) in [(4, 0..0), (9, 0..0), (10, 10..15), (12, 12..15)] {
        let read = reader.limited_get_log_entries(start, 15).await.unwrap();
        assert_eq!(read.iter().map(|entry| entry.log_id.index).collect::<Vec<_>>(), indexes.collect::<Vec<_>>());
    }
    drop((store, reader));
    closed.wait().await;
}

/// Records with valid checksums, but with numbers that no log can reach.
#[test]
fn out_of_range_numbers_in_the_log_are_corruption() {
    let disk = Disk { incarnation: 1, boot_count: u64::MAX };
    let out_of_range = log_id(1, u64::MAX);
    let records: [(u8, Bytes); 5] = [
        (0, codec::encode_identity(&Identity { cluster: 1, member: 1, disk })),
        (1, codec::encode_vote(&Vote::new(u64::MAX, 1))),
        (2, codec::encode_log_id(&out_of_range)),
        (3, codec::encode_log_id(&out_of_range)),
        (5, codec::encode_entry(&entry(1, u64::MAX))),
    ];
    for (kind, record) in records {
        let engine = Engine::in_memory(KEYSPACES);
        let mut batch = Batch::new();
        put_record(&mut batch, kind, record);
        engine.write(batch, Durability::Buffered).unwrap();
        let recovered = recover(&engine, &config(), None);
        assert!(matches!(recovered, Err(RaftError::Corrupt { .. })), "{kind}: {recovered:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_write_stops_the_log_permanently() {
    let engine = Engine::in_memory(KEYSPACES);
    let recovered = recover(&engine, &config(), None).unwrap();
    let fatal = Fatal::new();
    // An engine without the log's keyspaces fails every write.
    let (mut store, writer, _) = LogStore::new(Engine::in_memory(&[]), recovered, usize::MAX, fatal.clone());
    let writer = on_a_thread(writer.run(WorkLoop::default()));
    assert!(append(&mut store, [entry(1, 0)]).await.is_err());
    assert!(matches!(fatal.wait().await, RaftError::Log(_)));
    writer.join().unwrap();
    assert!(append(&mut store, [entry(1, 1)]).await.is_err());
    assert!(store.save_vote(&Vote::new(1, 1)).await.is_err());
}
