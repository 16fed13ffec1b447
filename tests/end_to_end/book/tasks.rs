//! Each task that builds on the sample application runs as one shell script, on its own host.

use super::{blocks, matches_pattern, page, path};
use crate::run::host::{Host, User};

/// The link by which a task requests the sample application.
const NEEDS_SAMPLE: &str = "[sample application](setup.md)";

/// Declares a test for each page of `docs/tasks/`, with `_` for `-` in its name.
macro_rules! tasks {
    ($($name:ident)*) => {
        const TESTED: &[&str] = &[$(stringify!($name)),*];
        $(
            #[tokio::test(flavor = "multi_thread")]
            async fn $name() {
                follow(&page(&format!("tasks/{}.md", stringify!($name).replace('_', "-")))).await;
            }
        )*
    };
}

tasks! {
    access_logs alerts api_management authorization canary circuit_breaking cors dashboard edit egress egress_gateway exec
    external_authorization fault_injection gateway_api gitops health health_checks history incident ingress ingress_tls jwt
    kubernetes_ingress load_balancing locality lua mesh_config metrics mirroring mtls plugged_in_ca proxy_settings
    rate_limiting request_routing retries roles rollout route_settings sidecar_scope slos timeouts tracing
}

#[test]
fn every_task_with_the_sample_application_has_a_test() {
    for file in std::fs::read_dir(path("tasks")).unwrap() {
        let file = file.unwrap().path();
        let name = file.file_stem().unwrap().to_str().unwrap().replace('-', "_");
        // `identities_guide.rs` follows that page, and checks more.
        if name != "certificates" && std::fs::read_to_string(&file).unwrap().contains(NEEDS_SAMPLE) {
            assert!(TESTED.contains(&name.as_str()), "add {name} to the list of tasks");
        }
    }
}

/// This task starts its own server. It runs as root, because grpcurl is installed in the home directory.
#[tokio::test(flavor = "multi_thread")]
async fn grpc_api() {
    let Some(host) = Host::new(User::Root) else { return };
    let task = page("tasks/grpc-api.md");
    let script = format!("PATH=$PATH:{}\n{}", harness::tools().display(), text_of(&task, "sh"));
    check_output(&text_of(&task, "text"), &run_script(&host, &script).await);
}

async fn follow(task: &str) {
    let Some(host) = Host::new(User::Nobody) else { return };
    save_files(&host, task);
    let output = run_with_sample(&host, &text_of(task, "sh")).await;
    check_output(&text_of(task, "text"), &output);
}

/// Writes the files that a page tells its reader to save.
pub(super) fn save_files(host: &Host, page: &str) {
    for (info, text) in blocks(page) {
        if let Some(name) = info.strip_prefix("yaml ") {
            host.write(name, &format!("{text}\n"));
        }
    }
}

/// The lines that a page shows are in the output, in their order.
pub(super) fn check_output(shown: &str, output: &str) {
    let mut printed = output.lines();
    for line in shown.lines() {
        assert!(
            printed.any(|printed| matches_pattern(printed, line)),
            "{line:?} is missing or out of order in:\n{output}"
        );
    }
}

/// Starts the sample application, and runs `commands` in the same shell. Returns their output.
pub(super) async fn run_with_sample(host: &Host, commands: &str) -> String {
    let sample = text_of(&page("tasks/setup.md"), "sh");
    run_script(host, &format!("{{\n{sample}}} > /dev/null\n{commands}")).await
}

pub(super) async fn run_script(host: &Host, script: &str) -> String {
    host.write("task.sh", script);
    // Background processes would keep a pipe open.
    let run = "timeout 240 sh -ex task.sh > output 2> errors && cat output || ! tail -n 30 output errors *.log >&2";
    host.run(run).await.unwrap_or_else(|logs| panic!("{logs}"))
}

/// All code blocks of a page in one language.
pub(super) fn text_of(page: &str, language: &str) -> String {
    blocks(page).filter(|(info, _)| *info == language).flat_map(|(_, text)| [text, "\n"]).collect()
}
