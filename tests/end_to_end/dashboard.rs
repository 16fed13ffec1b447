//! The dashboard in a real browser, on the real demo and with a real identity provider. The files `drive.mjs` have the
//! steps.

use std::fs;

use harness::{Mesh, Process, eventually, free_port, meshstore};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Command;

use crate::demo::children_of;

const DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/end_to_end/dashboard");

#[tokio::test(flavor = "multi_thread")]
async fn a_browser_shows_the_demo() {
    let dir = tempfile::tempdir().unwrap();
    let files = dir.path().join("files");
    let arguments = ["demo", "--no-open", "--port", "0", "--dir", files.to_str().unwrap()];
    let demo = Process::start("demo", meshstore(), arguments, dir.path());
    eventually("the demo's last line", || async { demo.log().contains("Press Ctrl-C").then_some(()) }).await;
    let log = demo.log();
    let dashboard = log.split_whitespace().find(|word| word.starts_with("http://")).unwrap();
    assert!(dashboard.contains("/dashboard/"), "the first link is {dashboard}");

    let ratings = StoppedProcess(app(demo.id(), "ratings"));
    let mut driver = Command::new("node");
    driver.arg("drive.mjs").args(["--dashboard", dashboard, "--stop", &ratings.0.to_string(), "--"]);
    driver.args(["env", "-C"]).arg(&files).args(suggested(&log, "reviews-90-10.yaml")).current_dir(DIR);
    let output = harness::output(&mut driver).await;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    assert!(output.status.success(), "{}{}", text(&output.stdout), text(&output.stderr));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_browser_edits_a_policy_revokes_a_certificate_and_watches_a_key() {
    let mut mesh = Mesh::start(&["bookinfo-ratings", "bookinfo-details"]).await;
    mesh.apply_examples(&["services.yaml"]).await;
    mesh.start_pod("ratings", "bookinfo-ratings").await;
    let details = mesh.start_pod("details", "bookinfo-details").await;
    let mut driver = Command::new("node");
    driver.arg(format!("{DIR}/control.mjs")).current_dir(mesh.path("")).env("PATH", harness::search_path());
    driver.args([mesh.address(), mesh.client_address(), details.outbound].map(|address| address.to_string()));
    harness::outcome(&mut driver).await.unwrap_or_else(|errors| panic!("{errors}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn people_log_in_to_an_application_the_dashboard_and_the_command_line() {
    let dashboard = free_port();
    let mut mesh = Mesh::start_with(&[], &["--listen-dashboard-addr", &dashboard.to_string()]).await;
    for name in ["edge-0", "edge-1"] {
        let label = format!("gateway.networking.k8s.io/gateway-name={name}");
        let token = mesh.create_token(&format!("default/{name}"), &["--labels", &label]).await;
        let line = format!(
            "proxy gateway --trusted-proxies 1 --service-account {name} --labels {label} --server {} --trust-bundle {} --token-file {} \
             --state-dir {} --admin {}",
            mesh.address(),
            mesh.trust_bundle().display(),
            token.display(),
            mesh.path(name),
            free_port(),
        );
        mesh.adopt(Process::start(name, meshstore(), line.split(' '), mesh.path("").as_ref()));
        eventually("the gateway", || async { mesh.mesh(&["status"]).await.ok().filter(|all| all.contains(name)) })
            .await;
    }
    let mut driver = Command::new("node");
    driver.arg(format!("{DIR}/login/drive.mjs")).current_dir(mesh.path("")).env("PATH", harness::search_path());
    driver.args([mesh.address(), dashboard, free_port(), free_port()].map(|address| address.port().to_string()));
    harness::outcome(&mut driver).await.unwrap_or_else(|errors| panic!("{errors}"));
}

/// The words of the command that the demo suggests with this text.
fn suggested<'a>(log: &'a str, text: &str) -> impl Iterator<Item = &'a str> {
    let line = log.lines().find(|line| line.contains(text)).unwrap();
    line.split_whitespace()
}

/// The process ID of one of Bookinfo's apps, from /proc.
fn app(demo: u32, name: &str) -> u32 {
    let is_app = |id: &u32| {
        let cmdline = fs::read_to_string(format!("/proc/{id}/cmdline")).unwrap_or_default();
        cmdline.contains(&format!("\0app\0{name}\0"))
    };
    children_of(demo).into_iter().find(is_app).unwrap()
}

/// A process that the test stops. It resumes when this is dropped, so that it can exit.
struct StoppedProcess(u32);

impl Drop for StoppedProcess {
    fn drop(&mut self) {
        if let Some(id) = i32::try_from(self.0).ok().and_then(Pid::from_raw) {
            // Fails only if the process has exited.
            let _ = kill_process(id, Signal::CONT);
        }
    }
}
