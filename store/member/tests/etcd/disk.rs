//! Full and corrupt disks. The member never loses acknowledged data, and reports what is wrong.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::Write,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use harness::{Requirement, skip};
use meshstore_member::{Config, Member, ServerError};
use proto::etcdserverpb::{
    self as pb, AlarmType, alarm_request::AlarmAction, kv_client::KvClient, maintenance_client::MaintenanceClient,
};
use tempfile::TempDir;
use tonic::{Code, Status, service::Routes};

/// A small tmpfs, unmounted when dropped.
struct SmallDisk(TempDir);

impl SmallDisk {
    /// `None` if the test may not mount, which it reports.
    fn mount() -> Option<Self> {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", "size=256m", "tmpfs"]).arg(dir.path()).output();
        if mounted.is_ok_and(|output| output.status.success()) {
            return Some(Self(dir));
        }
        skip(Requirement::MOUNT, "a small disk cannot be mounted");
        None
    }

    fn data(&self) -> PathBuf {
        self.0.path().join("data")
    }

    /// Fills the disk with up to `mebibytes_max` MiB, until the file is removed.
    fn fill(&self, mebibytes_max: usize) -> PathBuf {
        let path = self.0.path().join("filler");
        let mut file = File::create(&path).expect("made");
        let mut chunk = vec![1; 1 << 20];
        for _ in 0..mebibytes_max {
            while file.write_all(&chunk).is_err() && !chunk.is_empty() {
                chunk.truncate(chunk.len() / 2);
            }
        }
        path
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _unmounted = Command::new("umount").arg("--lazy").arg(self.0.path()).status();
    }
}

async fn start(data_dir: PathBuf) -> Result<Member, ServerError> {
    Member::start(Config { data_dir, ..Config::default() }).await
}

fn kv(member: &Member) -> KvClient<Routes> {
    KvClient::new(member.routes())
}

async fn put(member: &Member, key: &str, value: Vec<u8>) -> Result<(), Status> {
    let request = pb::PutRequest { key: key.to_owned().into(), value: value.into(), ..Default::default() };
    kv(member).put(request).await.map(drop)
}

async fn get(member: &Member, key: &str) -> Result<Option<Vec<u8>>, Status> {
    let request = pb::RangeRequest { key: key.to_owned().into(), ..Default::default() };
    let kvs = kv(member).range(request).await?.into_inner().kvs;
    Ok(kvs.first().map(|kv| kv.value.to_vec()))
}

async fn alarms(member: &Member, action: AlarmAction) -> Vec<AlarmType> {
    let request =
        pb::AlarmRequest { action: action.into(), member_id: member.id().0, alarm: AlarmType::Nospace.into() };
    let response =
        MaintenanceClient::new(member.routes()).alarm(request).await.expect("alarms can be listed and changed");
    response.into_inner().alarms.iter().map(pb::AlarmMember::alarm).collect()
}

/// A value that cannot be compressed.
fn value(number: usize) -> Vec<u8> {
    let mut state = number as u64 + 1;
    let next = |_| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 56) as u8
    };
    (0..256 << 10).map(next).collect()
}

async fn with_timeout<T>(what: &str, future: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_mins(1), future).await.expect(what)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_rejects_writes_but_not_reads_and_deletes() {
    let Some(disk) = SmallDisk::mount() else { return };
    let filler_file = disk.fill(64);
    let member = start(disk.data()).await.expect("it starts");
    let mut written = 0;
    let rejected = loop {
        match put(&member, &format!("k{written}"), value(written)).await {
            Ok(()) => written += 1,
            Err(status) => break status,
        }
    };
    assert_eq!(rejected.code(), Code::ResourceExhausted, "{rejected}");
    assert!(written > 20, "{written}");
    assert_eq!(alarms(&member, AlarmAction::Get).await, [AlarmType::Nospace]);
    for number in 0..written {
        assert_eq!(get(&member, &format!("k{number}")).await.expect("reads continue"), Some(value(number)));
    }

    let all = pb::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    let deleted = kv(&member).delete_range(all).await.expect("deletes continue").into_inner();
    assert_eq!(deleted.deleted, i64::try_from(written).expect("few"));
    let revision = deleted.header.expect("one").revision;
    kv(&member).compact(pb::CompactionRequest { revision, physical: true }).await.expect("compaction continues");
    fs::remove_file(filler_file).expect("removed");
    with_timeout("there is space again", async {
        loop {
            alarms(&member, AlarmAction::Deactivate).await;
            if put(&member, "again", vec![1]).await.is_ok() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    })
    .await;
    member.shutdown().await.expect("it stops");
    let member = start(disk.data()).await.expect("it starts");
    assert_eq!(get(&member, "again").await.expect("readable"), Some(vec![1]));
    assert_eq!(get(&member, "k0").await.expect("readable"), None);
    member.shutdown().await.expect("it stops");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_stops_on_a_completely_full_disk_without_losing_data() {
    let Some(disk) = SmallDisk::mount() else { return };
    let member = start(disk.data()).await.expect("it starts");
    for number in 0..20 {
        put(&member, &format!("k{number}"), value(number)).await.expect("there is space");
    }
    let filler_file = disk.fill(256);
    // Deletions are allowed on a full disk. Long ones use up the space that RocksDB has reserved.
    let mut deleted = 0;
    let failure = with_timeout("the disk is full", async {
        loop {
            let key = [b"x".repeat(1 << 20), deleted.to_string().into_bytes()].concat();
            let all = pb::DeleteRangeRequest { key: key.into(), ..Default::default() };
            if let Err(status) = kv(&member).delete_range(all).await {
                break status;
            }
            deleted += 1;
        }
    })
    .await;
    let fatal = with_timeout("the member reports why it stops", member.fatal()).await;
    let text = format!("{fatal} {fatal:?}");
    assert!(text.contains("No space left on device"), "{failure}: {text}");
    let _stopped_before = member.shutdown().await.is_err();

    fs::remove_file(filler_file).expect("removed");
    let member = start(disk.data()).await.expect("it starts again");
    for number in 0..20 {
        assert_eq!(get(&member, &format!("k{number}")).await.expect("readable"), Some(value(number)));
    }
    alarms(&member, AlarmAction::Deactivate).await;
    put(&member, "again", vec![1]).await.expect("there is space");
    member.shutdown().await.expect("it stops");
}

/// A member's data directory with some keys. `is_purged`: its log has lost the first entries.
async fn filled(is_purged: bool) -> TempDir {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let config = Config { data_dir: dir.path().join("data"), ..Config::default() };
    let config = if is_purged { Config { snapshot_count: 50, snapshot_catchup_entries: 5, ..config } } else { config };
    let member = Member::start(config).await.expect("it starts");
    for number in 0..200 {
        put(&member, &format!("k{number:03}"), vec![7; 2000]).await.expect("put");
    }
    member.shutdown().await.expect("it stops");
    dir
}

/// The content of all files below `dir`.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(dir).expect("there").map(|entry| entry.expect("readable").path());
    let content = |path: PathBuf| match fs::read(&path) {
        Ok(content) => BTreeMap::from([(path, content)]),
        Err(_) => files(&path),
    };
    paths.flat_map(content).collect()
}

/// Ways to damage the database in a directory. Each returns the file.
const DAMAGES: [fn(&Path) -> PathBuf; 3] = [
    |dir| {
        let table = largest(dir, "sst");
        flip(&table, 200);
        table
    },
    |dir| fs::remove_file(dir.join("CURRENT")).map(|()| dir.join("CURRENT")).expect("removed"),
    |dir| {
        let table = largest(dir, "sst");
        fs::remove_file(&table).expect("removed");
        table
    },
];

/// The largest file with this extension.
fn largest(dir: &Path, extension: &str) -> PathBuf {
    let files = fs::read_dir(dir).expect("there").map(|entry| entry.expect("readable").path());
    let files = files.filter(|path| path.extension().is_some_and(|found| found == extension));
    files.max_by_key(|path| fs::metadata(path).expect("there").len()).expect("a file")
}

fn flip(path: &Path, at: u64) {
    let file = File::options().read(true).write(true).open(path).expect("there");
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).expect("within the file");
    file.write_all_at(&[!byte[0]], at).expect("written");
}

fn expect_advice(error: &ServerError, file: &Path) {
    let text = error.to_string();
    let name = file.file_name().expect("a file").to_string_lossy();
    assert!(matches!(error, ServerError::Corrupt(_)), "{text}");
    assert!(text.contains(&*name), "{text} does not name {name}");
    assert!(text.contains("meshstore cluster replace"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_a_corrupt_disk_does_not_start_changes_nothing_and_gives_advice() {
    let journal: fn(&Path) -> PathBuf = |dir| {
        let segment = largest(&dir.join("../../log"), "journal");
        flip(&segment, 5000);
        segment
    };
    for damage in DAMAGES.into_iter().chain([journal]) {
        let dir = filled(true).await;
        let file = damage(&dir.path().join("data/state/db-1"));
        let before = files(dir.path());
        expect_advice(&start(dir.path().join("data")).await.expect_err("it is corrupt"), &file);
        assert!(files(dir.path()) == before, "{}", file.display());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_state_is_rebuilt_from_a_complete_log_and_kept() {
    for damage in DAMAGES {
        let dir = filled(false).await;
        let file = damage(&dir.path().join("data/state/db-1"));
        let member = start(dir.path().join("data")).await.expect("it starts");
        for number in 0..200 {
            assert_eq!(get(&member, &format!("k{number:03}")).await.expect("readable"), Some(vec![7; 2000]));
        }
        let status = MaintenanceClient::new(member.routes()).status(pb::StatusRequest {}).await.expect("a status");
        let errors = status.into_inner().errors.concat();
        assert!(errors.contains(&*file.file_name().expect("a name").to_string_lossy()), "{errors}");
        largest(&dir.path().join("data/state/damaged"), "sst");
        member.shutdown().await.expect("it stops");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_of_corrupt_data_stops_the_member() {
    let dir = filled(false).await;
    let mut config = Config { data_dir: dir.path().join("data"), ..Config::default() };
    // Reads must go to the disk.
    config.store.row_cache_bytes_max = 1;
    let member = Member::start(config).await.expect("it starts");
    for number in 0..200 {
        put(&member, &format!("n{number:03}"), value(number)).await.expect("put");
    }
    let tables = || {
        let files = fs::read_dir(dir.path().join("data/state/db-1")).expect("there");
        let files = files.filter_map(|entry| entry.ok().map(|entry| entry.path()));
        files.filter(|path| path.extension().is_some_and(|extension| extension == "sst")).collect::<Vec<_>>()
    };
    let bytes_of = |table: &PathBuf| fs::metadata(table).map_or(0, |table| table.len());
    with_timeout("the first keys are flushed to an SST file", async {
        while !tables().iter().any(|table| bytes_of(table) > 8 << 20) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    for table in tables() {
        let bytes = bytes_of(&table);
        (0..bytes / 4096).for_each(|page| flip(&table, page * 4096 + 100));
    }
    with_timeout("a read hits the corruption", async {
        for number in (0..200).cycle() {
            if get(&member, &format!("n{number:03}")).await.is_err() {
                break;
            }
            tokio::task::yield_now().await;
        }
    })
    .await;
    let fatal = with_timeout("the member reports why it stops", member.fatal()).await;
    assert!(matches!(fatal, ServerError::Corrupt(_)), "{fatal}");
    assert!(fatal.to_string().contains(".sst") && fatal.to_string().contains("meshstore cluster replace"), "{fatal}");
    let _stopped_before = member.shutdown().await.is_err();
}
