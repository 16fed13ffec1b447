//! A member that is dropped without a shutdown. Its disk is as after a crash, and the process exits cleanly.

use std::{env, process::Command};

use meshstore_member::{Config, Member};
use proto::etcdserverpb::{self as pb, kv_client::KvClient};

/// The data directory for the child process.
const DATA: &str = "MESHSTORE_TEST_DROPPED";
/// The exit of the process races with the member's threads.
const TRIES: usize = 12;

#[test]
fn a_process_with_a_dropped_member_exits_cleanly() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    for round in 0..TRIES {
        let test = ["dropped::child_process_drops_a_member", "--exact", "--nocapture"];
        let program = env::current_exe().expect("this binary");
        let output = Command::new(program).args(test).env(DATA, dir.path()).output().expect("it runs");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "round {round}: {}: {stderr}", output.status);
    }
}

/// Not a test by itself: the test above runs it in a child process.
#[test]
fn child_process_drops_a_member() {
    let Ok(dir) = env::var(DATA) else { return };
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let config = Config { data_dir: dir.into(), ..Config::default() };
        let member = Member::start(config).await.expect("the member starts");
        let mut kv = KvClient::new(member.routes());
        for number in 0..50 {
            let put = pb::PutRequest {
                key: format!("k{number}").into(),
                value: vec![1; 100_000].into(),
                ..Default::default()
            };
            kv.put(put).await.expect("put");
        }
        drop((kv, member));
    });
}
