//! A mesh of five hosts under load: three with servers, and two that each run `shop` and `orders`. Every server and
//! every process of `orders` is killed once, and hosts are partitioned.
//!
//! The only requests that may fail are those that the lost process or host was handling.

use std::net::Ipv4Addr;

use super::{load::Load, testbed::Testbed};

const SERVERS: [Ipv4Addr; 3] = [host(1), host(2), host(3)];
const WORKLOADS: [Ipv4Addr; 2] = [host(11), host(12)];
/// Clients of `shop` on each host with workloads. Each sends one request at a time.
const CLIENTS: usize = 4;
/// Maximum number of requests of a host that may be in flight at a killed process: while the kernel terminates it, its
/// port still accepts connections, so a client may lose two.
const LOST_MAX: usize = 2 * CLIENTS;
/// Requests from each host after each change.
const REQUESTS: usize = 200;

const MESH: &str = "
apiVersion: v1
kind: Service
metadata: {name: orders}
spec:
  selector: {app: orders}
  ports: [{name: http, port: 80}]
";

const fn host(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, 0, number)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mesh_survives_the_loss_of_any_process_and_any_host() {
    let hosts: Vec<_> = SERVERS.into_iter().chain(WORKLOADS).collect();
    let Some(mut testbed) = Testbed::build(&hosts) else { return };
    start_servers(&mut testbed).await;
    for workload in WORKLOADS {
        start_workloads(&mut testbed, workload).await;
    }
    let loads = WORKLOADS.map(|host| Load::start(&testbed, host, CLIENTS, 15001, "orders"));
    expect_failures(&loads, 0, "before any loss").await;

    for server in SERVERS {
        let name = format!("server on {server}");
        testbed.kill(&name);
        expect_failures(&loads, 0, &format!("without the {name}")).await;
        testbed.restart(&name);
        all_servers_respond(&testbed).await;
        expect_failures(&loads, 0, &format!("with the {name} again")).await;
    }
    testbed.set_link_down(SERVERS[0]);
    expect_failures(&loads, 0, "without the host of a server").await;
    testbed.heal();
    all_servers_respond(&testbed).await;

    for process in ["orders", "sidecar of orders"] {
        let name = format!("{process} on {}", WORKLOADS[1]);
        testbed.kill(&name);
        expect_failures(&loads, LOST_MAX, &format!("without {name}")).await;
        testbed.restart(&name);
        wait_for_orders(&testbed).await;
        expect_failures(&loads, 0, &format!("with {name} again")).await;
    }

    let [first, second] = loads;
    // Requests on the lost host itself do not count.
    drop(second);
    testbed.set_link_down(WORKLOADS[1]);
    expect_failures(&[first], LOST_MAX, "without the second host").await;
}

/// Waits for further requests. At most `max` of each host may fail.
async fn expect_failures(loads: &[Load], max: usize, when: &str) {
    for load in loads {
        let failures = load.next(REQUESTS).await;
        assert!(failures.len() <= max, "{when}, {} requests failed: {:#?}", failures.len(), failures.first());
    }
}

/// Three servers, formed by `cluster bootstrap` and `cluster join`.
async fn start_servers(testbed: &mut Testbed) {
    let bootstrap = "meshstore cluster bootstrap --data-dir data --name a --member-token b --member-token c \
        --initial-advertise-peer-urls https://10.0.0.1:2380";
    let printed = testbed.retry(SERVERS[0], bootstrap, |_| true).await;
    let joins: Vec<_> =
        printed.lines().map(str::trim).filter(|line| line.starts_with("meshstore cluster join")).collect();
    assert_eq!(joins.len(), 2, "{printed}");
    for (at, server) in SERVERS.into_iter().enumerate() {
        if at > 0 {
            testbed.retry(server, &format!("{} --data-dir data", joins[at - 1]), |_| true).await;
        }
        let serve = format!(
            "meshstore server --data-dir data --initial-cluster-state existing --listen-mesh-addr 0.0.0.0:15012 \
             --listen-client-urls http://127.0.0.1:2379,http://{server}:2379 \
             --advertise-client-urls http://{server}:2379 --insecure-plaintext"
        );
        testbed.start(&format!("server on {server}"), server, &serve);
    }
    all_servers_respond(testbed).await;
    testbed.write(SERVERS[0], "mesh.yaml", MESH);
    testbed.retry(SERVERS[0], "meshstore mesh apply -f mesh.yaml", |_| true).await;
}

async fn all_servers_respond(testbed: &Testbed) {
    for server in SERVERS {
        testbed
            .retry(server, "meshstore cluster members -o json", |printed| {
                serde_json::from_str::<serde_json::Value>(printed).is_ok_and(|report| report["votersHealthy"] == 3)
            })
            .await;
    }
}

/// `orders` behind its sidecar, and the sidecar of `shop`.
async fn start_workloads(testbed: &mut Testbed, host: Ipv4Addr) {
    testbed.copy(SERVERS[0], "credentials/ca.crt", host);
    for service_account in ["orders", "shop"] {
        let token = format!("meshstore cluster token create default/{service_account} > {service_account}.token");
        testbed.retry(SERVERS[0], &token, |_| true).await;
        testbed.copy(SERVERS[0], &format!("{service_account}.token"), host);
    }
    testbed.start(&format!("orders on {host}"), host, "python3 -m http.server 8080 --bind 127.0.0.1");
    let sidecar = |service_account: &str, more: &str| {
        format!(
            "meshstore proxy sidecar --server 10.0.0.1:15012,10.0.0.2:15012 --trust-bundle ca.crt \
             --token-file {service_account}.token --service-account {service_account} --labels app={service_account} \
             --name {service_account}-{} {more}",
            host.octets()[3]
        )
    };
    let orders = sidecar("orders", &format!("--inbound http={host}:18080:8080"));
    testbed.start(&format!("sidecar of orders on {host}"), host, &orders);
    let shop = sidecar("shop", "--http-outbound 15001 --admin 127.0.0.1:15100");
    testbed.start(&format!("sidecar of shop on {host}"), host, &shop);
    wait_for_orders(testbed).await;
}

/// Waits until each workload of `orders` that was started is registered, and a request succeeds.
async fn wait_for_orders(testbed: &Testbed) {
    for host in WORKLOADS.into_iter().filter(|host| testbed.has(&format!("sidecar of shop on {host}"))) {
        let registered = |printed: &str| printed.contains(&format!("orders-{}", host.octets()[3]));
        testbed.retry(SERVERS[0], "meshstore mesh get workloadentries", registered).await;
        testbed.retry(host, "curl --fail --silent --proxy http://127.0.0.1:15001 http://orders/", |_| true).await;
    }
}
