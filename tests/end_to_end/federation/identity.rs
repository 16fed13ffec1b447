//! Invitations, new roots, revocations and ledgers, across clusters.

use std::cell::Cell;

use super::site::{OF_EAST, Site};

#[tokio::test(flavor = "multi_thread")]
async fn new_roots_and_revocations_reach_the_peer_first() {
    let Some([mut east, mut west]) = Site::several([1, 1]).await else { return };
    east.federate(&west).await;
    tokio::join!(east.offer_reviews(""), west.start_shop());
    west.gets(OF_EAST, "east").await;

    west.cut_off().await;
    east.admin("identity rotate --follow 0").await;
    let waiting = east.admin("identity rotate --status").await;
    assert!(waiting.contains("cluster west"), "{waiting}");
    west.reconnect().await;
    west.gets(OF_EAST, "east").await;

    let is_done = Cell::new(false);
    let rotate = async {
        west.admin("identity rotate --follow 120").await;
        east.expect("meshstore identity rotate --status | grep -ci draining", "1").await;
        is_done.set(true);
    };
    let call = async {
        while !is_done.get() {
            assert_eq!(west.call(OF_EAST).await, "east");
        }
    };
    tokio::join!(rotate, call);
    // A new proxy has no connection from before the rotations.
    west.process("shop").kill();
    west.start_shop().await;
    west.gets(OF_EAST, "east").await;

    east.admin("identity revoke default/reviews --reason stolen").await;
    assert_eq!(west.call(OF_EAST).await, "503");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_returns_to_an_old_state_is_followed_and_reported() {
    let Some([mut east, west]) = Site::several([1, 1]).await else { return };
    let join = format!("federation join {}", east.admin("federation invite west").await);
    assert!(east.try_admin(&join).await.unwrap_err().contains("is this the inviting cluster?"));
    west.admin(&join).await;
    assert!(west.try_admin(&join).await.unwrap_err().contains("was used or has expired"));
    east.admin("snapshot save backup.db --endpoints 127.0.0.1:3370").await;

    east.admin("federation export reviews").await;
    east.admin("identity issue default/batch --out batch").await;
    west.write("batch.crt", &east.run("cat batch/tls.crt").await.unwrap());
    let verified = west.admin("federation verify batch.crt").await;
    let size: u64 = verified.split_whitespace().last().unwrap().parse().unwrap();
    west.sees("east", "its ledger", |east| east["ledgerSize"] == size && east["imports"][0] == OF_EAST).await;

    east.process("member-0").kill();
    let member = "--data-dir data-0 --name m0 --initial-advertise-peer-urls https://127.0.0.1:3380";
    let restore = format!(
        "mv data-0 lost && meshstore snapshot restore backup.db {member} && cp -R lost/authority lost/authority.kek data-0/ \
         && meshstore cluster bootstrap {member}"
    );
    east.run(&restore).await.unwrap();
    east.start_member(0);
    west.sees("east", "the old exports", |east| east["state"] == "connected" && east["imports"][0].is_null()).await;
    west.sees("east", "another ledger", |east| east["problems"].to_string().contains("the ledger was changed")).await;
    assert!(west.try_admin("federation verify batch.crt").await.unwrap_err().contains("has no certificate"));

    // One side alone removes the other, and they join again.
    west.admin("federation remove east").await;
    west.expect("meshstore get --prefix /mesh/ --keys-only --endpoints 127.0.0.1:3370 | grep -c east || true", "0")
        .await;
    east.sees("west", "no link", |west| west["state"] != "connected").await;
    east.federate(&west).await;
    west.sees("east", "a new link", |east| east["state"] == "connected" && east["problems"][0].is_null()).await;
}
