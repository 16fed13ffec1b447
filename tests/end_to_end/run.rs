//! `meshstore run`: unmodified applications communicate over the mesh, and leave nothing behind.
//!
//! Each test has a host of its own, without a link to others, on which default ports are free.

mod ambiguous_paths;
mod clustered;
mod exec;
mod failover;
mod gateway_restarts;
mod graceful_shutdown;
pub(crate) mod host;
mod instance_addresses;
mod instance_names;
mod killed;
mod languages;
mod network_changes;
mod previous_release;
mod protocols;
mod proxyless;
mod reload;
mod sidecar_scope;
mod store;
mod system;
mod transparency;
mod zero_downtime;
mod zones;

use harness::eventually;
use host::{Host, USERS};

/// The first commands of `docs/start/quickstart.md`, in their order: server, `reviews`, `shop`.
fn guide() -> [String; 3] {
    let text = crate::book::page("start/quickstart.md");
    let blocks = text.split("```sh\n").skip(1).map(|block| block.split("```").next().unwrap().trim().to_owned());
    blocks.take(3).collect::<Vec<_>>().try_into().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn two_unmodified_applications_communicate_over_mutual_tls() {
    for user in USERS {
        let Some(mut host) = Host::new(user) else { return };
        let [server, reviews, shop] = guide();
        host.start("server", server.trim_end_matches('&'));
        host.start("reviews", reviews.trim_end_matches('&'));
        let page = eventually("the page of reviews", || async { host.run(&shop).await.ok() }).await;
        assert!(page.contains("Directory listing"), "{page}");
        let graph = || async {
            let graph = host.run("meshstore mesh graph").await.ok()?;
            let mut lines = graph.lines();
            lines.any(|line| ["shop", "reviews", "mutual"].iter().all(|word| line.contains(word))).then_some(())
        };
        eventually("an edge with mutual TLS", graph).await;
        // An application's exit status is that of the command.
        let failed = host.run("meshstore run --service shop -- sh -c 'exit 7'; echo status $?").await.unwrap();
        assert!(failed.contains("status 7"), "{failed}");
        let whoami = host.run("meshstore run --service shop -- id -u").await.unwrap();
        assert_eq!(whoami.trim(), user.id(), "the application keeps its user");
        host.terminate("reviews").await;
        host.assert_no_leftover_processes().await;
    }
}
