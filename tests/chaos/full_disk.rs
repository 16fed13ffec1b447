//! Full disks.

use std::{fs::File, io::Write, path::Path};

use client::{AlarmKind, Client, Config, Get, Put};
use harness::{Server, eventually, free_port};
use history::Outcome;

use crate::{run::Run, volume::Volume};

const DISK_BYTES: u64 = 400 << 20;

/// Writes zeros until `left` bytes are free.
fn fill(dir: &Path, left: u64) {
    let free = || {
        let disk = rustix::fs::statvfs(dir).unwrap();
        disk.f_bavail * disk.f_frsize
    };
    let mut file = File::options().create(true).append(true).open(dir.join("filler")).unwrap();
    let chunk = vec![0; 1 << 20];
    while free() > left {
        let bytes = (free() - left).min(chunk.len() as u64);
        if file.write_all(&chunk[..usize::try_from(bytes).unwrap()]).is_err() {
            return;
        }
    }
}

/// When only the reserve is left, the whole cluster rejects writes that may grow the database, but serves reads and
/// membership changes. When nothing is left, the member continues or stops, and the others serve reads. No data is lost
/// in either case.
#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_rejects_writes_and_loses_nothing() {
    let Some(volume) = Volume::tmpfs(DISK_BYTES) else { return };
    let mut run = Run::start_on("a_full_disk_rejects_writes_and_loses_nothing", &[volume.path()]).await;
    let filler = volume.path().join("filler");

    fill(&volume.path(), DISK_BYTES / 20);
    let rejected = || async {
        match run.put(1).await {
            Outcome::Failed(text) if text.contains("database space exceeded") => Some(()),
            _ => None,
        }
    };
    eventually("a put is rejected because the disk is full", rejected).await;
    for at in run.members() {
        run.client_of(at).get(Get::prefix("k")).await.unwrap();
    }
    // Adding a member with a larger disk is one way to recover.
    let client = run.client();
    let added = client.member_add(vec![format!("https://{}", free_port())], true).await.unwrap();
    client.member_remove(added.member.id).await.unwrap();
    std::fs::remove_file(&filler).unwrap();
    disarm(&run).await;
    run.wait_for_writes("when there is space again").await;

    // Space that is preallocated for the WAL may still hold some writes.
    fill(&volume.path(), 0);
    for _ in 0..50 {
        run.put(1).await;
    }
    let stopped = run.has_exited(0);
    if stopped {
        let (_, log) = run.wait_for_exit(0).await;
        assert!(log.contains("No space left on device"), "{log}");
    }
    run.client_of(1).get(Get::prefix("k")).await.unwrap();
    std::fs::remove_file(&filler).unwrap();
    if stopped {
        run.spawn(0);
    }
    disarm(&run).await;
    run.finish().await;
}

/// The WAL is on a separate disk, and only that one is full.
#[tokio::test(flavor = "multi_thread")]
async fn a_full_wal_disk_rejects_writes_too() {
    let Some(volume) = Volume::tmpfs(DISK_BYTES) else { return };
    let server = Server::start_with(&[&format!("--wal-dir={}", volume.path().display())]).await;
    let client = Client::connect(&Config::new([server.endpoint()])).unwrap();
    let put = || async { client.put(Put::new("k", "1")).await };
    eventually("a put", || async { put().await.ok() }).await;
    fill(&volume.path(), DISK_BYTES / 20);
    let rejected = || async {
        let error = put().await.err()?.to_string();
        error.contains("database space exceeded").then_some(())
    };
    eventually("a put is rejected because the disk is full", rejected).await;
    assert_eq!(client.get(Get::key("k")).await.unwrap().kvs.len(), 1);
    std::fs::remove_file(volume.path().join("filler")).unwrap();
    let accepted = || async {
        for alarm in client.alarms().await.ok()?.alarms {
            client.alarm_disarm(alarm).await.ok()?;
        }
        put().await.ok()
    };
    eventually("a put succeeds when there is space again", accepted).await;
}

/// Disarms the alarm until a put succeeds. The alarm returns if the member has not checked its disk since space was
/// freed.
async fn disarm(run: &Run) {
    let client = run.client();
    let disarmed = || async {
        for alarm in client.alarms().await.ok()?.alarms {
            assert_eq!(alarm.kind, AlarmKind::NoSpace);
            client.alarm_disarm(alarm).await.ok()?;
        }
        matches!(run.put(1).await, Outcome::Succeeded(_)).then_some(())
    };
    eventually("a put succeeds when the alarm is disarmed", disarmed).await;
}
