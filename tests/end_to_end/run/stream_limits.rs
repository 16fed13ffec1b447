//! A server's `MaxConcurrentStreams` bounds the calls of each gRPC channel, as it does without the mesh.

use super::{
    failover::grpc_python,
    host::{Host, User},
};

#[tokio::test(flavor = "multi_thread")]
async fn a_channel_waits_at_its_servers_limit_and_blocks_no_other() {
    let Some(mut host) = Host::new(User::Root) else { return };
    let burst = format!("{} grpc_burst.py", grpc_python());
    host.start("server", "meshstore server");
    host.serve("model", &format!("--port 7001 -- {burst} serve 7001 4")).await;
    host.start("holder", &format!("meshstore run --service shop --name holder -- {burst} hold model:7001 4"));
    host.printed("holder", "holds 4").await;
    // The first burst needs three connections between the sidecars. In the second, waiting calls fill their flow control windows.
    for calls in ["250 1", "12 1000000"] {
        let most = host.run(&format!("meshstore run --service shop -- {burst} call model:7001 {calls}")).await.unwrap();
        assert!((1..=4).contains(&most.trim().parse().unwrap()), "{most} calls at the same time");
    }
}
