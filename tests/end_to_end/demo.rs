//! `meshstore demo`: every step of its tour succeeds, and no process remains after it.

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
};

use harness::{Process, eventually, meshstore};
use rustix::process::{Pid, Signal, kill_process};

/// One server, six apps with their sidecars, one gateway.
const CHILDREN: usize = 14;

#[test]
fn every_step_of_the_tour_succeeds() {
    tour("1");
}

#[test]
fn one_cluster_fails_over_to_another_without_a_failed_request() {
    tour("2");
}

/// It takes a minute or two on two cores.
fn tour(clusters: &str) {
    let dir = tempfile::tempdir().unwrap();
    let files = dir.path().join("files");
    let arguments =
        ["demo", "--tour", "--no-open", "--port", "0", "--clusters", clusters, "--dir", files.to_str().unwrap()];
    let mut demo = Process::start("demo", meshstore(), arguments, dir.path());
    assert!(demo.wait().success(), "{}", demo.log());
}

#[tokio::test]
async fn a_stopped_demo_leaves_no_process() {
    let mut demo = Demo::start().await;
    let id = Pid::from_raw(i32::try_from(demo.process.id()).unwrap()).unwrap();
    kill_process(id, Signal::TERM).unwrap();
    assert!(demo.process.wait().success());
    demo.assert_no_process_left().await;
}

#[tokio::test]
async fn a_killed_demo_leaves_no_process() {
    let mut demo = Demo::start().await;
    demo.process.kill();
    demo.assert_no_process_left().await;
}

#[tokio::test]
async fn the_suggested_commands_fit_a_line_and_can_be_pasted() {
    let demo = Demo::start().await;
    let printed = || async { Some(demo.process.log()).filter(|log| log.contains("Press Ctrl-C")) };
    let log = eventually("the suggestions", printed).await;
    let (_, suggestions) = log.split_once("\nTry\n").unwrap();
    let commands: Vec<_> = suggestions.lines().filter(|line| line.starts_with("    ")).collect();
    assert!(commands.len() > 1 && commands.iter().all(|command| command.len() <= 80), "{log}");
    // The user has not installed anything, so no command may depend on the `PATH`.
    harness::commands::run("sh", &["-ec", &format!("PATH=/nonexistent\n{}", commands.join("\n"))]).unwrap();
}

struct Demo {
    process: Process,
    children: Vec<u32>,
    _dir: tempfile::TempDir,
}

impl Demo {
    /// Starts the demo and waits until its page is served.
    async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let files = dir.path().join("files");
        let arguments = ["demo", "--no-open", "--port", "0", "--dir", files.to_str().unwrap()];
        let process = Process::start("demo", meshstore(), arguments, dir.path());
        eventually("the page", || async { process.log().contains("/productpage\n").then_some(()) }).await;
        let children = children_of(process.id());
        assert_eq!(children.len(), CHILDREN, "{}", process.log());
        Self { process, children, _dir: dir }
    }

    async fn assert_no_process_left(&self) {
        let exited = || async { self.children.iter().all(|id| !runs(*id)).then_some(()) };
        eventually("all child processes exit", exited).await;
    }
}

/// The process IDs of all children, from /proc.
pub(crate) fn children_of(parent: u32) -> Vec<u32> {
    let entries = fs::read_dir("/proc").unwrap().filter_map(Result::ok);
    let ids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    ids.filter(|id| stat(*id).is_some_and(|(_, its_parent)| its_parent == parent)).collect()
}

/// Whether a process runs. A zombie does not.
fn runs(id: u32) -> bool {
    stat(id).is_some_and(|(state, _)| state != "Z")
}

/// A process's state and parent.
fn stat(id: u32) -> Option<(String, u32)> {
    let text = fs::read_to_string(Path::new("/proc").join(id.to_string()).join("stat")).ok()?;
    // The name, in parentheses, may contain spaces and parentheses.
    let (_, rest) = text.rsplit_once(") ")?;
    let mut fields = rest.split(' ');
    Some((fields.next()?.to_owned(), fields.next()?.parse().ok()?))
}

/// Tests the mechanism with the smallest child process.
#[test]
fn a_child_stops_when_its_parent_closes_the_pipe() {
    let listen = harness::free_port().to_string();
    let errors = harness::Log::temporary();
    let mut child = Command::new(meshstore())
        .args(["demo", "app", "ratings", "--pod", "ratings-v1", "--outbound", "127.0.0.1:1", "--listen", &listen])
        .env("MESHSTORE_EXIT_WITH_PARENT", "stdin")
        .stdin(Stdio::piped())
        .stderr(errors.stdio())
        .spawn()
        .unwrap();
    drop(child.stdin.take());
    assert!(child.wait().is_ok());
}
