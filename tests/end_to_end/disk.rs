//! Failed syncs, and `--wal-dir`.

use std::{fs, path::Path};

use client::{Client, Config, Get, Put};
use harness::{Server, eventually, free_port, meshstore, strace::SyncFault};

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_sync_stops_the_member_and_loses_no_acknowledged_write() {
    let mut server = Server::start().await;
    let client = Client::connect(&Config::new([server.endpoint()])).unwrap();
    let mut acknowledged = 0;
    for number in 0..200 {
        client.put(Put::new(format!("k{number:04}"), number.to_string())).await.unwrap();
        acknowledged = number;
    }
    let Some(failing) = SyncFault::fail(server.id(), "EIO").await else { return };
    for number in 200..400 {
        if client.put(Put::new(format!("k{number:04}"), number.to_string())).await.is_err() {
            break;
        }
        acknowledged = number;
    }
    assert_eq!(acknowledged, 199, "a write was acknowledged without a successful sync");
    let code = server.exit_code().await;
    assert!(code.is_some_and(|code| code != 0), "the exit code after a failed sync is {code:?}");
    let log = server.log();
    assert!(log.contains("the disk of the raft log failed") && log.contains("Input/output error"), "{log}");
    drop(failing);

    server.crash_and_restart().await;
    let client = Client::connect(&Config::new([server.endpoint()])).unwrap();
    let read = || async { client.get(Get::prefix("k")).await.ok() };
    let stored = eventually("a response after the restart", read).await;
    let keys: Vec<_> = stored.kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned()).collect();
    for number in 0..200 {
        assert!(keys.contains(&format!("k{number:04}")), "k{number:04}");
    }
}

/// The error of a server that must not start on this data directory with these flags.
async fn start_error(data: &Path, flags: &[&str]) -> String {
    let url = format!("http://{}", free_port());
    let mut server = tokio::process::Command::new(meshstore());
    server.args(["server", "--listen-client-urls", &url, "--listen-mesh-addr", &free_port().to_string()]);
    let output = harness::output(server.arg("--data-dir").arg(data).args(flags)).await;
    assert!(!output.status.success());
    String::from_utf8(output.stderr).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_wal_stays_in_its_directory() {
    let dir = tempfile::tempdir().unwrap();
    let [wal, away, other] = ["wal", "away", "other"].map(|name| dir.path().join(name));
    let wal_dir = format!("--wal-dir={}", wal.display());
    let other_dir = format!("--wal-dir={}", other.display());
    let mut server = Server::start_with(&[&wal_dir]).await;
    let put = async |server: &Server, key: &str| {
        let client = Client::connect(&Config::new([server.endpoint()])).unwrap();
        eventually("a put", || async { client.put(Put::new(key.to_owned(), "1")).await.ok() }).await;
    };
    let has = async |server: &Server, keys: &[&str]| {
        let client = Client::connect(&Config::new([server.endpoint()])).unwrap();
        let found = eventually("a read", || async { client.get(Get::prefix("k")).await.ok() }).await;
        let found: Vec<_> = found.kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned()).collect();
        assert_eq!(found, keys);
    };
    put(&server, "k1").await;
    let data = server.file("");
    let journals = || {
        let files = fs::read_dir(&wal).unwrap().map(|file| file.unwrap().path());
        files.filter(|file| file.extension().is_some_and(|extension| extension == "journal")).count()
    };
    assert!(journals() > 0 && fs::read_link(data.join("log")).unwrap() == fs::canonicalize(&wal).unwrap());
    let error = start_error(&dir.path().join("another"), &[&wal_dir]).await;
    assert!(error.contains("is not empty") && error.contains("--wal-dir"), "{error}");
    server.crash_and_restart().await;
    has(&server, &["k1"]).await;
    put(&server, "k2").await;
    server.kill();

    let error = start_error(&data, &[&other_dir]).await;
    assert!(error.contains("the log is in") && error.contains("wal"), "{error}");
    // The disk is not mounted; its mount point exists or not.
    fs::rename(&wal, &away).unwrap();
    for flags in [&[wal_dir.as_str()][..], &[], &[other_dir.as_str()]] {
        let error = start_error(&data, flags).await;
        assert!(error.contains("there is no log in"), "{error}");
    }
    fs::create_dir(&wal).unwrap();
    for flags in [&[wal_dir.as_str()][..], &[]] {
        let error = start_error(&data, flags).await;
        assert!(error.contains("there is no log in"), "{error}");
    }
    fs::remove_dir_all(&wal).unwrap();
    fs::rename(&away, &wal).unwrap();
    server.crash_and_restart().await;
    has(&server, &["k1", "k2"]).await;
}
