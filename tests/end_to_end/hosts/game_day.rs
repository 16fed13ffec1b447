//! A game day: each test causes an incident in a small production. The dashboard's first page, `doctor` and a webhook must name
//! its cause and nothing else, and all must clear after the repair.

mod shop;

use std::time::Duration;

use self::shop::{APP_1, APP_2, EDGE, OUTSIDE, SERVERS, Shop};

/// The requests of 100 seconds. A slowdown is compared with earlier traffic, which must outweigh it until its alert fires.
const BASELINE_REQUESTS: usize = 400;

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_redis() {
    let Some(mut shop) = Shop::open(1).await else { return };
    shop.serves(BASELINE_REQUESTS).await;
    shop.testbed.start("pauses", APP_2, "redis-cli -s redis.sock -r -1 -i 0.02 client pause 1000");
    shop.names(&["cart is slow", "in itself or in redis"]).await;
    shop.testbed.kill("pauses");
    shop.recovers_after(&["MeshServiceDegraded"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_bad_instance() {
    let Some(shop) = Shop::open(1).await else { return };
    shop.testbed.write(APP_2, "catalog-3.status", "500");
    shop.names(&["catalog is failing at catalog-3 on the host app-2"]).await;
    let host = &shop.api("hosts").await[1];
    assert_eq!([&host["name"], &host["health"]], ["app-2", "failing"]);
    shop.testbed.write(APP_2, "catalog-3.status", "200");
    shop.recovers_after(&["MeshServiceFailing"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_external_api() {
    let Some(shop) = Shop::open(1).await else { return };
    shop.testbed.write(OUTSIDE, "bank.status", "500");
    shop.names(&["api.bank.example is failing", "it affects payments, cart, web and edge"]).await;
    shop.testbed.write(OUTSIDE, "bank.status", "200");
    shop.recovers_after(&["MeshServiceFailing"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_policy_on_redis() {
    let Some(shop) = Shop::open(1).await else { return };
    let policy = "{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: lockdown}, \
                  spec: {selector: {matchLabels: {app: redis}}, action: DENY, rules: [{}]}}";
    shop.apply(policy).await;
    shop.names(&["redis denies calls", "AuthorizationPolicy default/lockdown", "revision"]).await;
    shop.mesh_prints("delete authorizationpolicy lockdown", "").await;
    shop.recovers_after(&["MeshServiceFailing"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_storm() {
    let Some(shop) = Shop::open(1).await else { return };
    shop.testbed.write(APP_1, "payments-1.status", "503 503 200");
    shop.names(&["payments is degraded", "times its load"]).await;
    shop.testbed.write(APP_1, "payments-1.status", "200");
    shop.recovers_after(&["MeshServiceDegraded"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn packet_loss_at_a_host() {
    let Some(shop) = Shop::open(1).await else { return };
    shop.serves(BASELINE_REQUESTS).await;
    let rule = "ip saddr 10.0.0.1-10.0.0.5 numgen random mod 4 0 drop";
    let table = format!("nft 'table ip loss {{ chain in {{ type filter hook input priority 0; {rule}; }}; }}'");
    shop.testbed.succeeds(APP_2, &table).await;
    shop.names(&["The host app-2 has a slow network"]).await;
    shop.testbed.succeeds(APP_2, "nft delete table ip loss").await;
    shop.recovers_after(&["MeshHostUnhealthy"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn low_disk_space() {
    let Some(mut shop) = Shop::open(3).await else { return };
    // The small disk exists only in the member's mount namespace, so it cannot outlive the test.
    let on_small_disk = "echo $$ > pid; mkdir disk; mount -t tmpfs -o size=400m tmpfs disk; mv data disk; \
                         exec meshstore server --data-dir disk/data";
    shop.testbed.terminate("10.0.0.3");
    shop.testbed.start("on-small-disk", SERVERS[2], &format!("unshare --mount sh -ec '{on_small_disk}'"));
    shop.testbed.prints(SERVERS[0], "meshstore cluster members", "3 of 3 voters are healthy").await;
    shop.serves(20).await;
    let disk = "/proc/$(cat pid)/cwd/disk";
    let fill = format!("fallocate -l $(($(stat -f -c '%a * %S' {disk}) - 20000000)) {disk}/filler");
    shop.testbed.succeeds(SERVERS[2], &fill).await;
    shop.names(&["member-3, the disk is nearly full"]).await;
    shop.testbed.succeeds(SERVERS[2], &format!("rm {disk}/filler")).await;
    shop.recovers_after(&["MeshDiskNearlyFull"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_certificate_whose_warning_was_silenced() {
    let Some(shop) = Shop::open(1).await else { return };
    let silence = shop.mesh_prints("alerts silence alertname=MeshSecretCertificateExpiring -m later", "").await;
    shop.set_certificate(Duration::from_secs(20)).await;
    shop.mesh_prints("alerts", "silenced (alertname=MeshSecretCertificateExpiring").await;
    shop.names(&["Secret default/shop has expired"]).await;
    shop.mesh_prints("alerts", "TLS handshakes with default/edge have failed").await;
    shop.set_certificate(Duration::from_hours(24)).await;
    shop.mesh_prints(&format!("alerts unsilence {silence}"), "has ended").await;
    shop.recovers_after(&["MeshSecretCertificateExpired"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_gateway() {
    let Some(mut shop) = Shop::open(1).await else { return };
    shop.testbed.kill("edge");
    shop.names(&["The Gateway default/edge has no proxy"]).await;
    let graph = shop.api("graph").await;
    assert!(graph["nodes"].as_array().unwrap().iter().any(|node| node["name"] == "edge" && node["health"] == "down"));
    shop.testbed.restart("edge");
    shop.recovers_after(&["MeshGatewayWithoutProxy"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn traffic_that_stops() {
    let Some(mut shop) = Shop::open(1).await else { return };
    for _ in 0..2 {
        shop.serves(BASELINE_REQUESTS).await;
    }
    shop.testbed.kill("clients");
    shop.names(&["The traffic from clients to edge has stopped"]).await;
    shop.testbed.restart("clients");
    shop.recovers_after(&["MeshTrafficStopped"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_loss_of_one_member_and_then_of_two() {
    let Some(mut shop) = Shop::open(3).await else { return };
    shop.testbed.kill("10.0.0.3");
    shop.names(&["The member member-3 is down"]).await;
    // The second member is lost with its host, so connections to it are not even refused.
    shop.testbed.set_link_down(SERVERS[1]);
    shop.testbed.kill("10.0.0.2");
    shop.names(&["no quorum", "member-2 and member-3"]).await;
    shop.mesh_prints("top --server 10.0.0.2,10.0.0.3,10.0.0.1", "no quorum").await;
    assert_eq!(shop.api("status").await["members"].as_array().unwrap().len(), 3);
    shop.testbed.heal();
    shop.testbed.restart("10.0.0.2");
    shop.testbed.restart("10.0.0.3");
    shop.recovers_after(&["MeshMemberDown", "MeshNoQuorum"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn routine_restarts_and_rolling_updates_raise_nothing() {
    let Some(mut shop) = Shop::open(3).await else { return };
    let stays_green = async |shop: &Shop| {
        for _ in 0..3 {
            // Other tests on this machine can slow the shop down.
            let mut problems = shop.first_page().await;
            problems.retain(|summary| !summary.contains("slow") && !summary.contains("latency"));
            assert_eq!(problems, [""; 0]);
            shop.serves(1).await;
        }
    };
    for (old, new, host, callees) in [
        ("catalog-1", "catalog-4", APP_1, ""),
        ("catalog-3", "catalog-5", APP_2, ""),
        ("cart-1", "cart-2", APP_2, "payments redis"),
    ] {
        shop.start_instance(new, host, callees).await;
        shop.testbed.terminate(old);
        stays_green(&shop).await;
    }
    let pid = shop.testbed.pid("edge");
    shop.testbed.succeeds(EDGE, &format!("meshstore proxy reload {pid}")).await;
    stays_green(&shop).await;
    for server in SERVERS.map(|address| address.to_string()) {
        shop.testbed.terminate(&server);
        shop.testbed.restart(&server);
        // A member is listed while it is down. Its proxies must not be, and no alert may fire.
        let is_back = |listed: &str| {
            assert!(["Gateway", "Proxy", "Endpoint", "Quorum"].iter().all(|word| !listed.contains(word)), "{listed}");
            !listed.contains("MeshMemberDown")
        };
        shop.testbed.retry(SERVERS[0], "meshstore mesh alerts", is_back).await;
        shop.serves(8).await;
        stays_green(&shop).await;
    }
    shop.recovers_after(&[]).await;
}
