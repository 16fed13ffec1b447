//! A member that needs compacted log entries receives a snapshot, even if it is killed during the transfer.

use std::{fs, path::Path};

use client::Put;
use harness::{Cluster, eventually, peer_certificates};
use types::Revision;

const KEYS: usize = 512;
const VALUE_BYTES: usize = 256 << 10;
/// The value is random and larger than a block, so the state cannot be compressed.
const STATE_BYTES: u64 = (KEYS * VALUE_BYTES) as u64;
/// How often the receiver is killed during the transfer.
const KILLS: usize = 3;

/// Bytes received of an incomplete snapshot.
fn incoming_bytes(data: &Path) -> u64 {
    let Ok(snapshots) = fs::read_dir(data.join("state/incoming")) else { return 0 };
    let files = snapshots.flatten().filter_map(|snapshot| fs::read_dir(snapshot.path()).ok()).flatten().flatten();
    files.filter_map(|file| file.metadata().ok()).map(|metadata| metadata.len()).sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_receiver_resumes_the_snapshot_transfer_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let short = ["--snapshot-count=200".to_owned(), "--snapshot-catchup-entries=100".to_owned()];
    let flags = [peer_certificates(dir.path()), short.to_vec()].concat();
    let mut cluster = Cluster::with_initial_cluster(&["a", "b", "c"], &flags).await;
    cluster.wait_for_voters(3).await;
    let receiver = 2;
    cluster.kill(receiver);
    let client = cluster.client();
    let mut revision = Revision::FIRST;
    let mut value = vec![0; VALUE_BYTES];
    rand::fill(&mut value[..]);
    for key in 0..KEYS {
        revision = client.put(Put::new(format!("key/{key:06}"), value.clone())).await.unwrap().revision;
    }
    let data = cluster.member(receiver).data.clone();
    let mut kept = 0;
    for kill in 0..KILLS {
        cluster.spawn(receiver);
        let more = || async { Some(incoming_bytes(&data)).filter(|bytes| *bytes > kept) };
        kept = eventually(&format!("more than {kept} bytes of the snapshot"), more).await;
        cluster.kill(receiver);
        let left = incoming_bytes(&data);
        assert!(left >= kept, "{left} of {kept} bytes were kept after kill {kill}");
        kept = left;
    }
    assert!(kept < STATE_BYTES, "the snapshot was complete before the last kill: {kept} bytes");
    cluster.start(receiver).await;
    let same = || async {
        let mut hashes = Vec::new();
        for at in 0..3 {
            hashes.push(cluster.client_of(at).hash_kv(Some(revision)).await.ok()?.hash);
        }
        Some(hashes).filter(|hashes| hashes.iter().all(|hash| *hash == hashes[0]))
    };
    eventually("equal hashes", same).await;
    let log = cluster.member_mut(receiver).process().unwrap().log();
    assert!(log.contains("installed a snapshot from another member"), "{log}");
}
