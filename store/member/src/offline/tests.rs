//! Saves and restores snapshots, and rejects corrupt ones. `tests/end_to_end/snapshot.rs` exchanges snapshots with
//! etcd.

use std::{fs, path::Path, time::Duration};

use bytes::Bytes;
use proptest::prelude::*;
use proto::etcdserverpb::{PutRequest, RangeRequest, kv_client::KvClient};
use store::{Alarm, AlarmKind, Change, KeyValue, KeyWrite, Lease};
use types::{LeaseId, Release, Revision};

use super::{
    restore::{RestoreOptions, restore_snapshot},
    snapshot_status::snapshot_status,
};
use crate::{
    config::Config,
    member::Member,
    snapshot::{
        SnapshotError,
        format::{
            Entry, Meta, alarm_key, entry, lease_entry, read_alarm, read_entry, read_lease, read_revision_key,
            revision_key,
        },
        read::SnapshotFile,
    },
};

fn revision() -> impl Strategy<Value = Revision> {
    (1..=i64::MAX).prop_map(|value| Revision::new(value).expect("positive"))
}

prop_compose! {
    fn key_write()(
        sub_revision: u32, key in proptest::collection::vec(any::<u8>(), 1..40), value: Vec<u8>, lease: i64,
        mod_revision in revision(), create_revision in revision(), version in 1..i64::MAX, deleted: bool,
    ) -> KeyWrite {
        let key = Bytes::from(key);
        let lease = LeaseId::new(lease);
        let put = KeyValue { key: key.clone(), value: value.into(), create_revision, mod_revision, version, lease };
        let change = if deleted { Change::Delete { key, revision: mod_revision } } else { Change::Put(put) };
        KeyWrite { sub_revision, change }
    }
}

proptest! {
    #[test]
    fn a_write_round_trips_through_a_snapshot(key_write in key_write()) {
        let (key, value) = entry(key_write.clone());
        prop_assert_eq!(read_entry(&key, &value), Ok(Entry::Write(key_write)));
    }

    #[test]
    fn a_lease_round_trips_through_a_snapshot(id in any::<i64>().prop_filter_map("0 is none", LeaseId::new), ttl in 0..9_000_000_000_u64, left in 1..20_u64) {
        let ttl = Duration::from_secs(ttl);
        let left = Duration::from_secs(left);
        let lease = Lease { id, ttl, remaining: Some(left).filter(|left| *left < ttl), owner: Some("db/patroni".into()) };
        let (key, value) = lease_entry(lease.clone());
        prop_assert_eq!(read_lease(&key, &value), Some(lease));
    }

    #[test]
    fn reading_any_entry_does_not_panic(key: Vec<u8>, value: Vec<u8>) {
        let _ = (read_alarm(&key), read_entry(&key, &value), read_lease(&key, &value), Meta::default().read(&key, &value));
        let _ = (read_entry(&revision_key(7, 0), &value), Meta::default().read(b"scheduledCompactRev", &key));
    }
}

#[test]
fn an_alarm_round_trips_through_a_snapshot() {
    for kind in [AlarmKind::NoSpace, AlarmKind::Corrupt] {
        let alarm = Alarm { kind, member: u64::MAX };
        assert_eq!(read_alarm(&alarm_key(alarm)), Some(alarm));
    }
    assert_eq!(read_alarm(b""), None);
}

#[test]
fn revisions_have_etcds_format() {
    assert_eq!(revision_key(0x0102, 3), *b"\0\0\0\0\0\0\x01\x02_\0\0\0\0\0\0\0\x03");
    assert_eq!(read_revision_key(b"\0\0\0\0\0\0\x01\x02_\0\0\0\0\0\0\0\x03t"), Some((0x0102, 3, true)));
    for malformed in
        [&b""[..], b"\0\0\0\0\0\0\x01\x02-\0\0\0\0\0\0\0\x03", b"\0\0\0\0\0\0\x01\x02_\0\0\0\0\0\0\0\x03tt"]
    {
        assert_eq!(read_revision_key(malformed), None, "{malformed:?}");
    }
}

fn config(data_dir: &Path) -> Config {
    Config {
        data_dir: data_dir.to_owned(),
        election_timeout: Duration::from_millis(200),
        heartbeat: Duration::from_millis(20),
        ..Config::default()
    }
}

async fn put(member: &Member, key: &str, value: &str) {
    let request = PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..PutRequest::default() };
    KvClient::new(member.routes()).put(request).await.expect("put");
}

async fn get(member: &Member, key: &str, revision: i64) -> Option<Bytes> {
    let request = RangeRequest { key: key.to_owned().into(), revision, ..RangeRequest::default() };
    let mut response = KvClient::new(member.routes()).range(request).await.expect("get").into_inner();
    response.kvs.pop().map(|kv| kv.value)
}

/// A directory with the snapshot of a member that wrote the key `a` twice.
async fn saved() -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let member = Member::start(config(&dir.path().join("old"))).await.expect("starts");
    put(&member, "a", "1").await;
    put(&member, "a", "2").await;
    member.save_snapshot(dir.path().join("saved.db")).await.expect("saved");
    member.shutdown().await.expect("stops");
    dir
}

fn restore_of(dir: &Path) -> RestoreOptions {
    RestoreOptions {
        snapshot: dir.join("saved.db"),
        config: config(&dir.join("new")),
        skip_hash_check: false,
        bump_revision: None,
        ca_keys: None,
    }
}

#[tokio::test]
async fn a_snapshot_records_its_release_and_is_restored_only_if_that_is_supported() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = dir.path().join("saved.db");
    let member = Member::start(config(&dir.path().join("old"))).await.expect("starts");
    let at_this_release = async {
        loop {
            member.save_snapshot(path.clone()).await.expect("saved");
            let saved = SnapshotFile::open(&path, true, |_| {}).expect("whole").meta().expect("readable");
            if saved.release == Some(Release::CURRENT) {
                return;
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(30), at_this_release).await.expect("the version is agreed on");
    member.shutdown().await.expect("stops");
    restore_snapshot(restore_of(dir.path()), |_| {}).await.expect("restored");
    for number in [Release::FIRST.number() - 1, Release::CURRENT.number() + 1] {
        let saved = Release::from_number(number);
        let error = super::restore::check_release(Some(saved)).expect_err("rejected");
        assert!(matches!(error, SnapshotError::UnsupportedRelease(of) if of == saved), "{error}");
    }
}

#[tokio::test]
async fn a_snapshot_restores_the_history_to_a_new_member() {
    let dir = saved().await;
    let status = snapshot_status(&dir.path().join("saved.db")).expect("whole");
    assert_eq!((status.revision, status.total_keys, status.version.as_str()), (3, 1, crate::ETCD_API_VERSION));
    let mut requested = restore_of(dir.path());
    requested.config.cluster_token = "another".to_owned();
    let restored = restore_snapshot(requested.clone(), |_| {}).await.expect("restored");
    assert_eq!((restored.revision, restored.writes, restored.trust_domain), (3, 2, None));
    let member = Member::start(requested.config.clone()).await.expect("starts");
    assert_eq!(member.id(), restored.member);
    assert_eq!(get(&member, "a", 0).await.as_deref(), Some(&b"2"[..]));
    assert_eq!(get(&member, "a", 2).await.as_deref(), Some(&b"1"[..]));
    member.shutdown().await.expect("stops");
    assert!(matches!(restore_snapshot(requested.clone(), |_| {}).await, Err(SnapshotError::NotEmpty(_))));
    let other_token = Config { cluster_token: "etcd-cluster".to_owned(), ..requested.config };
    let member = Member::start(other_token).await.expect("keeps its identity");
    assert_eq!(member.id(), restored.member);
    member.shutdown().await.expect("stops");
}

#[tokio::test]
async fn restoring_with_a_bumped_revision_compacts_the_history() {
    let dir = saved().await;
    let requested = RestoreOptions { bump_revision: Some(1_000), ..restore_of(dir.path()) };
    let restored = restore_snapshot(requested.clone(), |_| {}).await.expect("restored");
    assert_eq!(restored.revision, 1_003);
    let member = Member::start(requested.config).await.expect("starts");
    put(&member, "b", "1").await;
    assert_eq!(get(&member, "b", 1_004).await.as_deref(), Some(&b"1"[..]));
    assert_eq!(get(&member, "a", 1_003).await.as_deref(), Some(&b"2"[..]));
    let old = RangeRequest { key: "a".into(), revision: 3, ..RangeRequest::default() };
    let rejected = KvClient::new(member.routes()).range(old).await.expect_err("compacted");
    assert_eq!(rejected.code(), tonic::Code::OutOfRange);
    member.shutdown().await.expect("stops");
}

#[tokio::test]
async fn a_corrupt_file_restores_nothing() {
    let dir = saved().await;
    let path = dir.path().join("saved.db");
    let whole = fs::read(dir.path().join("saved.db")).expect("read");
    let mut flipped = whole.clone();
    flipped[9_000] ^= 1;
    let without_digest = &whole[..whole.len() - 32];
    let truncated = &whole[..4096 * 3];
    let cases = [
        (&flipped[..], false, "the snapshot is corrupt: its checksum does not match"),
        (without_digest, false, "the snapshot has no checksum: it is incomplete, or was copied from a data directory"),
        (truncated, true, "page 1: the file is truncated"),
        (b"no database", true, "not a bbolt database: neither of its meta pages is valid"),
    ];
    for (bytes, skip_hash_check, expected) in cases {
        fs::write(&path, bytes).expect("written");
        let requested = RestoreOptions { skip_hash_check, ..restore_of(dir.path()) };
        let error = restore_snapshot(requested, |_| {}).await.expect_err("corrupt");
        assert_eq!(error.to_string(), expected);
        let left: Vec<_> =
            fs::read_dir(dir.path()).expect("read").map(|entry| entry.expect("read").file_name()).collect();
        assert_eq!(left.len(), 2, "{left:?}");
    }
    fs::write(&path, without_digest).expect("written");
    let requested = RestoreOptions { skip_hash_check: true, ..restore_of(dir.path()) };
    assert_eq!(restore_snapshot(requested, |_| {}).await.expect("restored").revision, 3);
}

#[tokio::test]
async fn a_snapshot_with_unknown_buckets_is_rejected() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let file = fs::File::create(dir.path().join("saved.db")).expect("made");
    let mut writer = bbolt::Writer::new(file).expect("written");
    writer.bucket(b"meshstore.visitors").expect("once").finish().expect("written");
    writer.finish().expect("written");
    let requested = RestoreOptions { skip_hash_check: true, ..restore_of(dir.path()) };
    let error = restore_snapshot(requested, |_| {}).await.expect_err("newer");
    assert!(matches!(error, SnapshotError::Newer(name) if name == "meshstore.visitors"));
}

#[tokio::test]
async fn restored_users_keep_their_permissions() {
    use proto::{authpb, etcdserverpb as pb, etcdserverpb::auth_client::AuthClient};

    let dir = tempfile::tempdir().expect("a temporary directory");
    let cheap =
        |config: Config| Config { auth: crate::config::auth::AuthConfig { bcrypt_cost: 4, ..config.auth }, ..config };
    let member = Member::start(cheap(config(&dir.path().join("old")))).await.expect("starts");
    let mut auth = AuthClient::new(member.routes());
    for name in ["root", "reader"] {
        let add = pb::AuthUserAddRequest { name: name.into(), password: name.into(), ..Default::default() };
        auth.user_add(add).await.expect("new");
    }
    let passwordless = pb::AuthUserAddRequest {
        name: "passwordless".into(),
        options: Some(authpb::UserAddOptions { no_password: true }),
        ..Default::default()
    };
    auth.user_add(passwordless).await.expect("new");
    auth.role_add(pb::AuthRoleAddRequest { name: "role".into() }).await.expect("new");
    for (perm_type, key, range_end) in [(0, "a", ""), (1, "b", "c"), (2, "d", "\0")] {
        let perm = Some(authpb::Permission { perm_type, key: key.into(), range_end: range_end.into() });
        let grant = pb::AuthRoleGrantPermissionRequest { name: "role".into(), perm };
        auth.role_grant_permission(grant).await.expect("a range");
    }
    for (user, role) in [("root", "root"), ("reader", "role")] {
        let grant = pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() };
        auth.user_grant_role(grant).await.expect("both are there");
    }
    auth.auth_enable(pb::AuthEnableRequest {}).await.expect("root is there");
    let before = member.view().auth();
    member.save_snapshot(dir.path().join("saved.db")).await.expect("saved");
    member.shutdown().await.expect("stops");

    let requested = restore_of(dir.path());
    restore_snapshot(requested.clone(), |_| {}).await.expect("restored");
    let member = Member::start(cheap(requested.config)).await.expect("starts");
    let after = member.view().auth();
    assert!(after.is_enabled() && after.revision() == before.revision());
    assert_eq!(after.users().collect::<Vec<_>>(), before.users().collect::<Vec<_>>());
    assert_eq!(after.roles().collect::<Vec<_>>(), before.roles().collect::<Vec<_>>());
    let request = || RangeRequest { key: "a".into(), ..RangeRequest::default() };
    KvClient::new(member.routes()).range(request()).await.expect_err("anonymous");
    let log_in = pb::AuthenticateRequest { name: "reader".into(), password: "reader".into() };
    let token =
        AuthClient::new(member.routes()).authenticate(log_in).await.expect("the password is right").into_inner();
    let mut request = tonic::Request::new(request());
    request.metadata_mut().insert("token", token.token.parse().expect("ASCII"));
    KvClient::new(member.routes()).range(request).await.expect("a reader");
    member.shutdown().await.expect("stops");
}

#[tokio::test]
async fn each_restore_creates_a_new_cluster_id() {
    let dir = saved().await;
    let requested = restore_of(dir.path());
    let first = restore_snapshot(requested.clone(), |_| {}).await.expect("restored");
    fs::remove_dir_all(&requested.config.data_dir).expect("removed");
    let second = restore_snapshot(requested, |_| {}).await.expect("restored");
    assert_ne!(first.cluster, second.cluster);
    assert_ne!(first.member, second.member);
}
