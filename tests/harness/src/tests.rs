//! The harness fails the tests that it has to fail.

use std::{env, fs, path::Path};

use tokio::process::Command;

use super::{Process, output};

const PANICS: &str = "echo \"thread 'main' (7) panicked at src/main.rs:1:1:\" >&2";

fn finished(script: &str, arguments: &[&str], dir: &Path) -> Process {
    let mut process = Process::start("shell", "sh", ["-c", script].iter().chain(arguments), dir);
    process.wait();
    process
}

#[test]
#[should_panic(expected = "panicked at src/main.rs")]
fn a_panic_is_found_after_a_restart_has_replaced_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let first = finished(PANICS, &[], dir.path());
    assert_eq!(finished("echo fine", &[], dir.path()).log(), "fine\n");
    drop(first);
}

#[test]
#[should_panic(expected = "east/logs/ratings.log")]
fn a_panic_of_a_process_of_the_demo_is_found() {
    let dir = tempfile::tempdir().unwrap();
    let logs = dir.path().join("east/logs");
    fs::create_dir_all(&logs).unwrap();
    let script = format!("({PANICS}) 2> {}/ratings.log", logs.display());
    finished(&script, &["demo", "--dir", dir.path().to_str().unwrap()], dir.path());
}

#[tokio::test]
#[should_panic(expected = "panicked at src/main.rs")]
async fn a_panic_of_a_command_is_found() {
    output(Command::new("sh").args(["-c", PANICS])).await;
}

#[test]
#[ignore = "the next test runs it"]
fn hangs() {
    let dir = tempfile::tempdir().unwrap();
    Process::start("sleep", "sleep", ["600"], dir.path()).wait();
    loop {
        std::thread::park();
    }
}

#[tokio::test]
async fn a_test_that_hangs_fails_by_name() {
    let mut tests = Command::new(env::current_exe().unwrap());
    tests.args(["--ignored", "--test-threads=1", "hangs"]).env("MESHSTORE_TEST_TIME_LIMIT", "300ms");
    let failure = super::outcome(&mut tests).await.unwrap_err();
    assert!(failure.contains("test tests::hangs ... FAILED: timed out after 300ms"), "{failure}");
}
