//! The book's commands for a single server.

use client::{Client, Config, Put};
use harness::Process;
use serde_json::Value;
use types::Release;

use super::{
    commands::Commands,
    site::{CLIENTS, PEERS, Site, stop, wait_for_exit},
};

/// Small, so that it fills quickly.
const QUOTA_BYTES: usize = 16 << 20;
const VALUE_BYTES: usize = 512 << 10;

pub(super) async fn follow(manual: &mut Commands) {
    let site = Site::with_defaults();
    let server = start_server(manual, &site).await;
    back_up(manual, &site, server).await;
    restore_snapshot(manual, &site).await;
    let server = migrate_from_etcd(manual, &site).await;
    migrate_to_etcd(manual, &site, server).await;
    upgrade(manual, &site).await;
    move_wal(manual, &site).await;
    out_of_space(manual, &site).await;
}

/// The value of the first key in the text.
async fn greeting(site: &Site) -> String {
    site.retry(1, "meshstore get greeting --print-value-only").await.trim_end().to_owned()
}

async fn revision(site: &Site) -> i64 {
    let status: Value = serde_json::from_str(&site.retry(1, "meshstore store endpoint status -w json").await).unwrap();
    status[0]["Status"]["header"]["revision"].as_i64().unwrap()
}

async fn start_server(manual: &mut Commands, site: &Site) -> Process {
    // A server creates its mesh only on the default ports, which a test cannot use.
    site.run_ok(1, "meshstore cluster bootstrap --data-dir data").await;
    let server = site.serve(1, &manual.next("meshstore server")).await;
    site.retry(1, &manual.next("meshstore put greeting")).await;
    assert_eq!(site.run_ok(1, &manual.next("etcdctl get greeting")).await, "greeting\nhello\n");
    site.run_ok(1, &manual.next("meshstore store endpoint health")).await;
    let health = site.run_ok(1, &manual.next("curl")).await;
    assert!(health.contains(r#""health":"true""#), "{health}");
    stop(server).await;

    let server = site.serve(1, &manual.next("ETCD_DATA_DIR=data meshstore server")).await;
    assert_eq!(greeting(site).await, "hello");
    stop(server).await;

    site.write_config("data");
    let server = site.serve(1, &manual.next("meshstore server --config-file")).await;
    assert_eq!(greeting(site).await, "hello");
    server
}

async fn back_up(manual: &mut Commands, site: &Site, server: Process) {
    let revision = revision(site).await;
    let of_the_file = |status: &str| status.split(", ").nth(1).unwrap().parse::<i64>().unwrap();
    // The control plane may write in between.
    site.run_ok(1, &manual.next("meshstore store snapshot save")).await;
    assert!(of_the_file(&site.run_ok(1, &manual.next("meshstore store snapshot status")).await) >= revision);
    for command in ["touch", "chmod", "tar -cf"] {
        site.run_ok(1, &manual.next(command)).await;
    }
    site.run_ok(1, &manual.next("etcdctl snapshot save")).await;
    assert!(of_the_file(&site.run_ok(1, &manual.next("etcdutl snapshot status")).await) >= revision);
    stop(server).await;
    site.run_ok(1, &manual.next("meshstore store snapshot export")).await;
}

async fn restore_snapshot(manual: &mut Commands, site: &Site) {
    for above in [0, 1_000_000_000] {
        site.run_ok(1, &manual.next("meshstore store snapshot restore backup.db")).await;
        site.run_ok(1, &manual.next("tar -xf")).await;
        let server = site.serve(1, &manual.next("meshstore server")).await;
        assert_eq!(greeting(site).await, "hello");
        assert!(revision(site).await >= above);
        // The credentials from before the backup work.
        site.retry(1, "meshstore mesh status").await;
        stop(server).await;
    }
}

/// Starts an etcd.
async fn etcd(site: &Site, command: &str) -> Process {
    site.set("ETCD_LISTEN_PEER_URLS", format!("http://{}", site.address(1, PEERS)));
    let etcd = site.serve(1, command).await;
    site.unset("ETCD_LISTEN_PEER_URLS");
    etcd
}

async fn stop_etcd(etcd: Process) {
    etcd.terminate();
    // etcd exits by the signal, without an exit code.
    wait_for_exit(etcd).await;
}

async fn migrate_from_etcd(manual: &mut Commands, site: &Site) -> Process {
    let etcd = etcd(site, "etcd --data-dir old").await;
    for value in ["welcome", "hello"] {
        site.retry(1, &format!("etcdctl put greeting {value}")).await;
    }
    let hash = site.run_ok(1, &manual.next("etcdctl endpoint hashkv")).await;
    site.run_ok(1, &manual.next("etcdctl snapshot save")).await;
    stop_etcd(etcd).await;
    site.run_ok(1, &manual.next("meshstore store snapshot import")).await;
    let server = site.serve(1, &manual.next("meshstore server")).await;
    assert_eq!(site.retry(1, &manual.next("meshstore store endpoint hashkv")).await, hash);
    assert_eq!(greeting(site).await, "hello");
    server
}

async fn migrate_to_etcd(manual: &mut Commands, site: &Site, server: Process) {
    let hash = site.run_ok(1, &manual.next("meshstore store endpoint hashkv")).await;
    site.run_ok(1, &manual.next("meshstore store snapshot export")).await;
    stop(server).await;
    site.run_ok(1, &manual.next("etcdutl snapshot restore")).await;
    let etcd = etcd(site, &manual.next("etcd --data-dir")).await;
    assert_eq!(site.retry(1, &manual.next("etcdctl endpoint hashkv")).await, hash);
    assert_eq!(greeting(site).await, "hello");
    stop_etcd(etcd).await;
}

/// From the previous release.
async fn upgrade(manual: &mut Commands, site: &Site) {
    site.wipe(1);
    site.set("ETCD_AS_RELEASE", Release::THIS.before().to_string());
    let server = site.serve(1, "meshstore server --data-dir data").await;
    site.retry(1, "meshstore put greeting hello").await;
    site.run_ok(1, &manual.next("meshstore store snapshot save")).await;
    stop(server).await;
    site.unset("ETCD_AS_RELEASE");

    let server = site.serve(1, &manual.next("meshstore server")).await;
    let probed = site.retry(1, &manual.next("meshstore cluster probe")).await;
    assert!(probed.contains(&format!("(cluster version {})", Release::THIS)), "{probed}");
    assert_eq!(greeting(site).await, "hello");
    stop(server).await;
}

/// Uses the data of the chapter before.
async fn move_wal(manual: &mut Commands, site: &Site) {
    site.run_ok(1, &manual.next("mv data/log")).await;
    let server = site.serve(1, &manual.next("meshstore server")).await;
    assert_eq!(greeting(site).await, "hello");
    stop(server).await;
    assert!(site.dir(1).join("data/log").is_symlink());
}

async fn out_of_space(manual: &mut Commands, site: &Site) {
    site.wipe(1);
    site.set("ETCD_QUOTA_BACKEND_BYTES", QUOTA_BYTES.to_string());
    let server = site.serve(1, "meshstore server --data-dir data").await;
    site.retry(1, "meshstore put greeting hello").await;

    fill(site).await;
    let alarms = site.run_ok(1, &manual.next("meshstore store alarm list")).await;
    assert!(alarms.contains("alarm:NOSPACE"), "{alarms}");
    for command in ["meshstore del logs/", "meshstore store compaction", "meshstore store alarm disarm"] {
        site.run_ok(1, &manual.next(command)).await;
    }
    site.run_ok(1, "meshstore put greeting again").await;

    fill(site).await;
    stop(server).await;
    let _server = site.serve(1, &manual.next("meshstore server")).await;
    site.retry(1, &manual.next("meshstore store alarm disarm")).await;
    site.run_ok(1, "meshstore put greeting hello").await;
    assert_eq!(greeting(site).await, "hello");
}

/// Writes until the quota is used up.
async fn fill(site: &Site) {
    let client = Client::connect(&Config::new([site.address(1, CLIENTS)])).unwrap();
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
