//! The book's commands for a single server.

use client::{Client, Config, Put};
use harness::Process;
use serde_json::Value;
use types::Release;

use super::{
    commands::Commands,
    testbed::{CLIENT_PORT, PEER_PORT, Testbed, stop, wait_for_exit},
};

/// The store's quota, which is small so that the test fills it quickly.
const QUOTA_BYTES: usize = 16 << 20;
const VALUE_BYTES: usize = 512 << 10;

pub(super) async fn follow(book: &mut Commands) {
    let testbed = Testbed::with_defaults();
    let server = start_server(book, &testbed).await;
    back_up(book, &testbed, server).await;
    restore_snapshot(book, &testbed).await;
    let server = migrate_from_etcd(book, &testbed).await;
    migrate_to_etcd(book, &testbed, server).await;
    upgrade(book, &testbed).await;
    move_wal(book, &testbed).await;
    out_of_space(book, &testbed).await;
}

/// The value of the first key in the page.
async fn greeting(testbed: &Testbed) -> String {
    testbed.retry(1, "meshstore get greeting --print-value-only").await.trim_end().to_owned()
}

async fn revision(testbed: &Testbed) -> i64 {
    let status: Value =
        serde_json::from_str(&testbed.retry(1, "meshstore store endpoint status -w json").await).unwrap();
    status[0]["Status"]["header"]["revision"].as_i64().unwrap()
}

async fn start_server(book: &mut Commands, testbed: &Testbed) -> Process {
    // A server creates its mesh only on the default ports, which a test cannot use.
    testbed.run_ok(1, "meshstore cluster bootstrap --data-dir data").await;
    let server = testbed.serve(1, &book.next("meshstore server")).await;
    testbed.retry(1, &book.next("meshstore put greeting")).await;
    assert_eq!(testbed.run_ok(1, &book.next("etcdctl get greeting")).await, "greeting\nhello\n");
    testbed.run_ok(1, &book.next("meshstore store endpoint health")).await;
    let health = testbed.run_ok(1, &book.next("curl")).await;
    assert!(health.contains(r#""health":"true""#), "{health}");
    stop(server).await;

    let server = testbed.serve(1, &book.next("ETCD_DATA_DIR=data meshstore server")).await;
    assert_eq!(greeting(testbed).await, "hello");
    stop(server).await;

    testbed.write_config("data");
    let server = testbed.serve(1, &book.next("meshstore server --config-file")).await;
    assert_eq!(greeting(testbed).await, "hello");
    server
}

async fn back_up(book: &mut Commands, testbed: &Testbed, server: Process) {
    let revision = revision(testbed).await;
    let snapshot_revision = |status: &str| status.split(", ").nth(1).unwrap().parse::<i64>().unwrap();
    // The control plane may write in between.
    testbed.run_ok(1, &book.next("meshstore store snapshot save")).await;
    assert!(snapshot_revision(&testbed.run_ok(1, &book.next("meshstore store snapshot status")).await) >= revision);
    for command in ["touch", "chmod", "tar -cf"] {
        testbed.run_ok(1, &book.next(command)).await;
    }
    testbed.run_ok(1, &book.next("etcdctl snapshot save")).await;
    assert!(snapshot_revision(&testbed.run_ok(1, &book.next("etcdutl snapshot status")).await) >= revision);
    stop(server).await;
    testbed.run_ok(1, &book.next("meshstore store snapshot export")).await;
}

async fn restore_snapshot(book: &mut Commands, testbed: &Testbed) {
    for revision_min in [0, 1_000_000_000] {
        testbed.run_ok(1, &book.next("meshstore store snapshot restore backup.db")).await;
        testbed.run_ok(1, &book.next("tar -xf")).await;
        let server = testbed.serve(1, &book.next("meshstore server")).await;
        assert_eq!(greeting(testbed).await, "hello");
        assert!(revision(testbed).await >= revision_min);
        // The credentials from before the backup work.
        testbed.retry(1, "meshstore mesh status").await;
        stop(server).await;
    }
}

/// Starts an etcd.
async fn etcd(testbed: &Testbed, command: &str) -> Process {
    testbed.set("ETCD_LISTEN_PEER_URLS", format!("http://{}", testbed.address(1, PEER_PORT)));
    let etcd = testbed.serve(1, command).await;
    testbed.unset("ETCD_LISTEN_PEER_URLS");
    etcd
}

async fn stop_etcd(etcd: Process) {
    etcd.terminate();
    // etcd exits by the signal, without an exit code.
    wait_for_exit(etcd).await;
}

async fn migrate_from_etcd(book: &mut Commands, testbed: &Testbed) -> Process {
    let etcd = etcd(testbed, "etcd --data-dir old").await;
    for value in ["welcome", "hello"] {
        testbed.retry(1, &format!("etcdctl put greeting {value}")).await;
    }
    let hash = testbed.run_ok(1, &book.next("etcdctl endpoint hashkv")).await;
    testbed.run_ok(1, &book.next("etcdctl snapshot save")).await;
    stop_etcd(etcd).await;
    testbed.run_ok(1, &book.next("meshstore store snapshot import")).await;
    let server = testbed.serve(1, &book.next("meshstore server")).await;
    assert_eq!(testbed.retry(1, &book.next("meshstore store endpoint hashkv")).await, hash);
    assert_eq!(greeting(testbed).await, "hello");
    server
}

async fn migrate_to_etcd(book: &mut Commands, testbed: &Testbed, server: Process) {
    let hash = testbed.run_ok(1, &book.next("meshstore store endpoint hashkv")).await;
    testbed.run_ok(1, &book.next("meshstore store snapshot export")).await;
    stop(server).await;
    testbed.run_ok(1, &book.next("etcdutl snapshot restore")).await;
    let etcd = etcd(testbed, &book.next("etcd --data-dir")).await;
    assert_eq!(testbed.retry(1, &book.next("etcdctl endpoint hashkv")).await, hash);
    assert_eq!(greeting(testbed).await, "hello");
    stop_etcd(etcd).await;
}

/// The steps of an upgrade. `make test-upgrade` also changes the binary.
async fn upgrade(book: &mut Commands, testbed: &Testbed) {
    testbed.wipe(1);
    let server = testbed.serve(1, "meshstore server --data-dir data").await;
    testbed.retry(1, "meshstore put greeting hello").await;
    testbed.run_ok(1, &book.next("meshstore store snapshot save")).await;
    stop(server).await;

    let server = testbed.serve(1, &book.next("meshstore server")).await;
    let probed = testbed.retry(1, &book.next("meshstore cluster probe")).await;
    assert!(probed.contains(&format!("(cluster version {})", Release::CURRENT)), "{probed}");
    assert_eq!(greeting(testbed).await, "hello");
    stop(server).await;
}

/// Uses the data of the previous chapter.
async fn move_wal(book: &mut Commands, testbed: &Testbed) {
    testbed.run_ok(1, &book.next("mv data/log")).await;
    let server = testbed.serve(1, &book.next("meshstore server")).await;
    assert_eq!(greeting(testbed).await, "hello");
    stop(server).await;
    assert!(testbed.dir(1).join("data/log").is_symlink());
}

async fn out_of_space(book: &mut Commands, testbed: &Testbed) {
    testbed.wipe(1);
    testbed.set("ETCD_QUOTA_BACKEND_BYTES", QUOTA_BYTES.to_string());
    let server = testbed.serve(1, "meshstore server --data-dir data").await;
    testbed.retry(1, "meshstore put greeting hello").await;

    fill(testbed).await;
    let alarms = testbed.run_ok(1, &book.next("meshstore store alarm list")).await;
    assert!(alarms.contains("alarm:NOSPACE"), "{alarms}");
    for command in ["meshstore del logs/", "meshstore store compaction", "meshstore store alarm disarm"] {
        testbed.run_ok(1, &book.next(command)).await;
    }
    testbed.run_ok(1, "meshstore put greeting again").await;

    fill(testbed).await;
    stop(server).await;
    let _server = testbed.serve(1, &book.next("meshstore server")).await;
    testbed.retry(1, &book.next("meshstore store alarm disarm")).await;
    testbed.run_ok(1, "meshstore put greeting hello").await;
    assert_eq!(greeting(testbed).await, "hello");
}

/// Writes until the quota is exceeded.
async fn fill(testbed: &Testbed) {
    let client = Client::connect(&Config::new([testbed.address(1, CLIENT_PORT)])).unwrap();
    for number in 0..2 * QUOTA_BYTES / VALUE_BYTES {
        // Random data cannot be compressed.
        let mut value = vec![0; VALUE_BYTES];
        rand::fill(&mut value[..]);
        if let Err(error) = client.put(Put::new(format!("logs/{number}"), value)).await {
            assert!(error.to_string().contains("database space exceeded"), "{error}");
            return;
        }
    }
    panic!("the quota has no effect");
}
