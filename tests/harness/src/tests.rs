//! Checks that the harness fails the tests that it has to fail.

use std::{fs, path::Path};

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
