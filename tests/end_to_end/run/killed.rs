//! Whichever process of `meshstore run` is killed, nothing is left.

use super::host::{Host, USERS, kill};
use harness::eventually;

/// An application that starts child processes.
const PROGRAM: &str = "sh -c 'sleep 1000 & python3 -m http.server 9080'";

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_process_leaves_nothing() {
    for user in USERS {
        let Some(mut host) = Host::new(user) else { return };
        host.start("server", "meshstore server");
        let call = "meshstore run --service shop -- curl --fail --silent http://reviews:9080/";
        for victim in ["meshstore run", "holder", "program"] {
            host.start("reviews", &format!("meshstore run --service reviews --port 9080 -- {PROGRAM}"));
            eventually("reviews responds", || async { host.run(call).await.ok() }).await;
            let children = host.children("reviews");
            assert_eq!(children.len(), 2, "holder and program");
            let holder = |process: &u32| {
                let command = std::fs::read_to_string(format!("/proc/{process}/cmdline")).unwrap_or_default();
                command.contains("namespace-holder")
            };
            let killed = match victim {
                "holder" => children.into_iter().find(holder).unwrap(),
                "program" => children.into_iter().find(|child| !holder(child)).unwrap(),
                _ => host.process("reviews").id(),
            };
            kill(killed);
            host.assert_no_leftover_processes().await;
            let is_deregistered = || async {
                let registered = host.run("meshstore mesh get workloadentries").await.ok()?;
                (!registered.contains("reviews-")).then_some(())
            };
            eventually("the workload is deregistered", is_deregistered).await;
        }
    }
}
