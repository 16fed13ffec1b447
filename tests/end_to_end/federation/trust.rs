//! Who a peer is, and what a peering remembers until its trust is reset.

use harness::{eventually, meshstore};

use super::cluster::{Cluster, EAST_REVIEWS};

/// A call with the west's certificate `batch`, through the east's gateway.
const AS_BATCH: &str = "curl -skf -m 5 --cert batch/tls.crt --key batch/tls.key --connect-to ::10.0.0.1:15443 \
                        https://80.reviews.default.west.peer/ || echo refused";

/// The east exports its reviews to the west, which has revoked the certificate `batch` since its backup.
async fn peer_and_revoke(east: &mut Cluster, west: &mut Cluster) {
    east.federate(west).await;
    tokio::join!(east.export_reviews("--to west"), west.start_shop());
    west.admin("identity issue default/batch --out batch").await;
    west.expect(AS_BATCH, "east").await;
    west.back_up().await;
    west.admin("identity revoke default/batch --reason stolen").await;
    west.expect(AS_BATCH, "refused").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_peer_gets_nothing_that_was_meant_for_another() {
    let Some([east, west, north]) = Cluster::several([1, 1, 1]).await else { return };
    let replaced = east.admin("federation generate-token west").await;
    east.federate(&west).await;
    let join = |token: &str, flags: &str| format!("federation join {} {flags}", token.trim());
    assert!(north.try_admin(&join(&replaced, "")).await.unwrap_err().contains("is revoked"));

    // The west cannot prove to be the cluster that the east knows under this name.
    let again = west.admin("federation generate-token east --trust-domain east.example").await;
    assert!(east.try_admin(&join(&again, "")).await.unwrap_err().contains("--trust-domain west.example"));
    assert!(
        east.try_admin(&join(&again, "--trust-domain partner.example")).await.unwrap_err().contains("and not partner")
    );

    let unused = east.admin("federation generate-token west --trust-domain west.example").await;
    assert!(east.admin("federation status").await.contains("UNUSED TOKEN FOR"));
    east.admin("federation export reviews --to west").await;
    east.admin("federation remove west").await;
    assert!(!east.admin("federation status").await.contains("UNUSED TOKEN FOR"));
    assert!(west.try_admin(&join(&unused, "--trust-domain east.example")).await.unwrap_err().contains("is revoked"));
    assert!(
        east.try_admin("federation generate-token west").await.unwrap_err().contains("ServiceExport default/reviews")
    );

    assert!(east.try_admin("federation generate-token east").await.unwrap_err().contains("the name of this cluster"));

    // The side that generates the token learns the trust domain only when the token is redeemed.
    let rules = "[{from: [{source: {trustDomains: [north.example]}}]}]";
    east.apply(&format!("{{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {{name: secret}}, spec: {{rules: {rules}}}}}")).await;
    let refusal = north.try_admin(&join(&east.admin("federation generate-token partner").await, "")).await.unwrap_err();
    assert!(refusal.contains("partner --trust-domain north.example") && !refusal.contains("secret"), "{refusal}");
    north.admin(&join(&east.admin("federation generate-token partner --trust-domain north.example").await, "")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_is_never_trusted_without_its_revocations() {
    let Some([mut east, mut west]) = Cluster::several([1, 1]).await else { return };
    peer_and_revoke(&mut east, &mut west).await;
    east.write("west.yaml", &west.admin("federation manifest").await);
    west.process("member-0").kill();
    for (forget, result) in [("mesh delete -f west.yaml", "east"), ("federation remove west", "503")] {
        east.admin(forget).await;
        east.admin("mesh apply --wait -f west.yaml").await;
        assert_eq!(west.run(AS_BATCH).await.unwrap().trim(), "refused", "{forget}");
        west.expect_response(EAST_REVIEWS, result).await;
    }
    west.start_member(0);
    west.expect_response(EAST_REVIEWS, "east").await;

    west.restore().await;
    east.expect_peer_status("west", "the rollback", |west| west.to_string().contains("lacks the revocation")).await;
    west.expect_peer_status("east", "the rollback", |east| east.to_string().contains("has rejected our trust bundle"))
        .await;
    assert_eq!(west.run(AS_BATCH).await.unwrap().trim(), "refused");
    east.apply(&west.admin("federation manifest --trust-resets 1").await).await;
    west.expect(AS_BATCH, "east").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_is_restored_to_an_earlier_ca_joins_again() {
    let Some([east, mut west]) = Cluster::several([1, 1]).await else { return };
    east.federate(&west).await;
    west.back_up().await;
    west.run("cp -R credentials backup/").await.unwrap();
    west.admin("identity rotate --follow 0").await;
    west.expect("meshstore identity rotate --status | grep -ciw old", "1").await;
    west.admin("identity rotate --remove-now --force --follow 0").await;
    east.expect("meshstore mesh get peerstates -n meshstore-system -o yaml | grep -c removedRoots", "1").await;
    west.run("rm -r credentials && cp -R backup/credentials .").await.unwrap();
    west.restore().await;
    let remedy = "federation generate-token west --trust-domain west.example";
    east.expect_peer_status("west", remedy, |west| west["reason"] == "Untrusted" && west.to_string().contains(remedy))
        .await;
    west.admin(&format!("federation join --trust-domain east.example {}", east.admin(remedy).await)).await;
    east.expect_peer_status("west", "the peering", |west| west["reason"] == "Connected").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the binary of the previous release in MESHSTORE_PREVIOUS_RELEASE"]
async fn a_peering_of_the_previous_release_survives_both_upgrades() {
    let clusters = Cluster::of_program(harness::previous_release(), [3, 1]).await;
    let [mut east, mut west] = clusters.expect("network namespaces, which need root");
    peer_and_revoke(&mut east, &mut west).await;
    // Revocations arrive after each step, also while a new member runs the peering beside old ones.
    for (step, member) in [0, 1, 0, 2, 0].into_iter().enumerate() {
        let upgraded = if step == 2 { &mut west } else { &mut east };
        upgraded.upgrade(meshstore());
        upgraded.terminate(&format!("member-{member}")).await;
        upgraded.start_member(member);
        assert_eq!(west.run(AS_BATCH).await.unwrap().trim(), "refused");
        let issue = format!("identity issue default/batch-{step} --out batch-{step}");
        eventually("a certificate", || async { west.try_admin(&issue).await.ok() }).await;
        let call = AS_BATCH.replace("batch/", &format!("batch-{step}/"));
        west.expect(&call, "east").await;
        let _may_lag = west.try_admin(&format!("identity revoke default/batch-{step} --reason stolen")).await;
        west.expect(&call, "refused").await;
        west.expect_response(EAST_REVIEWS, "east").await;
    }
    east.expect("meshstore mesh get peerstates -n meshstore-system -o yaml | grep -c expirations", "1").await;
}
