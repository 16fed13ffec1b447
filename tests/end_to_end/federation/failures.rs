//! Three clusters with a service of the same name, which lose members, gateways and each other.

use super::{
    blocks,
    site::{OF_EAST, Site},
};
use harness::quick_or_long;

const OF_NORTH: &str = "reviews.default.north.mesh";

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_loses_a_peer_loses_nothing_else() {
    let Some([mut east, mut west, mut north]) = Site::several(quick_or_long([1, 3, 1], [3, 3, 3])).await else {
        return;
    };
    east.federate(&west).await;
    west.federate(&north).await;
    tokio::join!(east.offer_reviews(""), north.offer_reviews(""), west.start_shop());
    west.admin("federation export reviews --merge").await;
    for (host, cluster) in [(OF_EAST, "east"), (OF_NORTH, "north"), ("reviews", "east"), ("reviews", "north")] {
        west.gets(host, cluster).await;
    }
    assert!(!north.admin("federation list").await.contains("east"), "the west passes nothing on");

    partition(&east, &mut west).await;
    moving_gateway(&mut east, &mut west).await;

    // Without the north's servers, its gateway and its workloads go on.
    (0..north.members).for_each(|at| north.process(&format!("member-{at}")).kill());
    west.sees("north", "no link", |north| north["state"] == "unreachable" && north["reachableGateways"] == 1).await;
    assert_eq!(west.call(OF_NORTH).await, "north");
}

async fn partition(east: &Site, west: &mut Site) {
    east.cut_off().await;
    west.sees("east", "no way", |east| east["state"] == "unreachable" && east["reachableGateways"] == 0).await;
    for _ in 0..10 {
        assert_eq!(west.call("reviews").await, "north");
    }
    // Meanwhile the whole west restarts, issues a certificate, and changes its routes.
    for at in 0..west.members {
        west.process(&format!("member-{at}")).kill();
        west.start_member(at);
    }
    west.sees("east", "its service", |east| east["imports"][0] == OF_EAST && east["lagSeconds"].as_u64() > Some(0))
        .await;
    west.start_reviews().await;
    west.gets("reviews", "west").await;
    west.apply(&blocks("yaml")[1].replace("weight: 90", "weight: 10")).await;
    let dashboard = west.run("curl -s 127.0.0.1:3370/v1/mesh/status").await.unwrap();
    assert!(dashboard.contains(r#""trustDomain":"east.example","state":"unreachable""#), "{dashboard}");

    east.reconnect().await;
    west.sees("east", "the link", |east| east["state"] == "connected").await;
    let resumed = west.run("grep -h 'linked to another cluster' member-*.log").await.unwrap();
    assert!(resumed.lines().all(|line| line.contains("changed_services=0")), "{resumed}");
    west.gets("reviews", "east").await;
    west.gets("reviews", "west").await;
}

/// The gateway gets another port, just when the member that runs the links has died.
async fn moving_gateway(east: &mut Site, west: &mut Site) {
    let mut members = (0..west.members).map(|at| format!("member-{at}"));
    let holder = members.find(|member| west.log(member).contains("this member runs the links")).unwrap();
    west.process(&holder).kill();
    east.start_gateway(15444).await;
    east.process("gateway-15443").terminate();
    west.sees("east", "the new gateway", |east| east["gateways"] == serde_json::json!(["10.0.0.1:15444"])).await;
    east.process("gateway-15443").kill();
    west.gets(OF_EAST, "east").await;
}
