//! Peering tokens, new roots, revocations and CA logs, across clusters.

use std::cell::Cell;

use super::cluster::{Cluster, EAST_REVIEWS};

#[tokio::test(flavor = "multi_thread")]
async fn new_roots_and_revocations_reach_the_peer_first() {
    let Some([mut east, mut west]) = Cluster::several([1, 1]).await else { return };
    east.federate(&west).await;
    tokio::join!(east.export_reviews(""), west.start_shop());
    west.expect_response(EAST_REVIEWS, "east").await;

    west.isolate().await;
    east.admin("identity rotate --follow 0").await;
    let waiting = east.admin("identity rotate --status").await;
    assert!(waiting.contains("cluster west"), "{waiting}");
    west.reconnect().await;
    west.expect_response(EAST_REVIEWS, "east").await;

    let is_done = Cell::new(false);
    let rotate = async {
        west.admin("identity rotate --follow 120").await;
        east.expect("meshstore identity rotate --status | grep -ciw old", "1").await;
        is_done.set(true);
    };
    let call = async {
        while !is_done.get() {
            assert_eq!(west.call(EAST_REVIEWS).await, "east");
        }
    };
    tokio::join!(rotate, call);
    // A new proxy has no connection from before the rotations.
    west.process("shop").kill();
    west.start_shop().await;
    west.expect_response(EAST_REVIEWS, "east").await;

    east.admin("identity revoke default/reviews --reason stolen").await;
    assert_eq!(west.call(EAST_REVIEWS).await, "503");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_whose_revocations_are_rejected_is_not_trusted() {
    let Some([mut east, mut west]) = Cluster::several([1, 1]).await else { return };
    east.federate(&west).await;
    tokio::join!(east.export_reviews(""), west.start_shop());
    tokio::join!(west.export_reviews(""), east.start_shop());
    let west_reviews = "reviews.default.west.mesh";
    west.expect_response(EAST_REVIEWS, "east").await;
    east.expect_response(west_reviews, "west").await;
    let steps = [("--limit peer-trust-bundle-bytes-max=100", "a", ["503", "503"]), ("", "b", ["east", "west"])];
    for (flags, service_account, [inbound, outbound]) in steps {
        east.restart_with(flags).await;
        west.admin(&format!("identity issue default/{service_account} --out {service_account}")).await;
        let revoked = west.try_admin(&format!("identity revoke default/{service_account} --reason stolen")).await;
        assert!(flags.is_empty() || revoked.is_err_and(|error| error.contains("not yet in these clusters: east")));
        west.expect_response(EAST_REVIEWS, inbound).await;
        east.expect_response(west_reviews, outbound).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_is_rolled_back_is_resynced_and_reported() {
    let Some([mut east, west]) = Cluster::several([1, 1]).await else { return };
    let join = format!("federation join {}", east.admin("federation generate-token west").await);
    assert!(east.try_admin(&join).await.unwrap_err().contains("was the token generated here?"));
    west.admin(&join).await;
    let again = format!("{} --trust-domain east.example", join.trim());
    assert!(west.try_admin(&again).await.unwrap_err().contains("was used or has expired"));
    east.back_up().await;

    east.admin("federation export reviews").await;
    east.admin("identity issue default/batch --out batch").await;
    west.write("batch.crt", &east.run("cat batch/tls.crt").await.unwrap());
    let verified = west.admin("federation verify batch.crt").await;
    let size: u64 = verified.split_whitespace().last().unwrap().parse().unwrap();
    west.expect_peer_status("east", "its CA log", |east| {
        east["caLogSize"] == size && east["imports"][0] == EAST_REVIEWS
    })
    .await;

    east.restore().await;
    west.expect_peer_status("east", "the old exports", |east| {
        east["state"] == "connected" && east["imports"][0].is_null()
    })
    .await;
    west.expect_peer_status("east", "another CA log", |east| {
        east["problems"].to_string().contains("the CA log was changed")
    })
    .await;
    assert!(west.try_admin("federation verify batch.crt").await.unwrap_err().contains("has no certificate"));

    // One side alone removes the other, and they join again.
    west.admin("federation remove east").await;
    west.expect("meshstore get --prefix /mesh/ --keys-only --endpoints 127.0.0.1:3370 | grep -c east || true", "0")
        .await;
    east.expect_peer_status("west", "no peering stream", |west| west["state"] != "connected").await;
    west.admin(&format!(
        "federation join {}",
        east.admin("federation generate-token west --trust-domain west.example").await
    ))
    .await;
    west.expect_peer_status("east", "a new peering stream", |east| {
        east["state"] == "connected" && east["problems"][0].is_null()
    })
    .await;
}
