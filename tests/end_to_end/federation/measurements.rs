//! The numbers about federation in `benches/README.md`. They share the tests' hosts, and assert nothing about time.

use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::cluster::{Cluster, EAST_REVIEWS};

const SERVICES: usize = 1000;

/// Sends a request each 10 ms for eight seconds, each on a thread of its own. Prints how long requests got no response.
const LOAD: &str = "
import concurrent.futures as futures, time, urllib.request as request
opener = request.build_opener(request.ProxyHandler({'http': '127.0.0.1:15001'}))
def failed_at():
    start = time.monotonic()
    try: opener.open('http://reviews/', timeout=1).read()
    except OSError: return start
with futures.ThreadPoolExecutor(200) as pool:
    sent = [time.sleep(0.01) or pool.submit(failed_at) for _ in range(800)]
failed = [one.result() for one in sent if one.result()]
print(len(failed), 'of 800 requests took over a second, sent within %.2f s' % (failed[-1] - failed[0] if failed else 0))
";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement of two minutes"]
async fn measure() {
    let Some([mut east, mut west, mut north]) = Cluster::several([1, 1, 1]).await else { return };
    east.federate(&west).await;
    north.federate(&west).await;
    tokio::join!(east.export_reviews(""), north.export_reviews(""), west.start_shop());
    first_request(&east, &west).await;
    failover(&north, &west).await;
    idle_peering_stream(&east, &west).await;
}

async fn first_request(east: &Cluster, west: &Cluster) {
    let mut times = Vec::new();
    for _ in 0..9 {
        east.admin("federation unexport reviews").await;
        west.expect_peer_status("east", "no service", |east| east["imports"][0].is_null()).await;
        let start = Instant::now();
        east.admin("federation export reviews").await;
        while west.call(EAST_REVIEWS).await != "east" {}
        times.push(start.elapsed());
    }
    times.sort();
    eprintln!("from the start of 'federation export' to the first response: {times:.0?}");
}

async fn failover(north: &Cluster, west: &Cluster) {
    west.admin("federation export reviews --merge").await;
    west.expect_response("reviews", "north").await;
    west.write("measure.py", LOAD);
    let lose = async {
        sleep(Duration::from_secs(2)).await;
        north.isolate().await;
        let start = Instant::now();
        west.expect_peer_status("north", "no gateway", |north| north["reachableGateways"] == 0).await;
        start.elapsed()
    };
    let (load, detected) = tokio::join!(west.run("python3 measure.py"), lose);
    eprintln!(
        "one of two serving clusters becomes unreachable: detected after {detected:.1?}; {}",
        load.unwrap().trim()
    );
}

async fn idle_peering_stream(east: &Cluster, west: &Cluster) {
    let exported = |number| {
        format!(
            "{{apiVersion: v1, kind: Service, metadata: {{name: s{number}}}, spec: {{ports: [{{name: http, port: 80}}]}}}}\n---\n\
             {{apiVersion: meshstore.io/v1, kind: ServiceExport, metadata: {{name: s{number}}}, spec: {{}}}}\n"
        )
    };
    for numbers in (1..SERVICES).collect::<Vec<_>>().chunks(250) {
        east.apply(&numbers.iter().copied().map(exported).collect::<Vec<_>>().join("---\n")).await;
    }
    west.expect_peer_status("east", "all services", |east| east["imports"][SERVICES - 1].is_string()).await;
    west.expect_response(EAST_REVIEWS, "east").await;
    let bytes = async || -> u64 {
        let counters = east.run("cat /sys/class/net/eth0/statistics/[rt]x_bytes").await.unwrap();
        counters.lines().map(|count| count.parse::<u64>().unwrap()).sum()
    };
    let before = bytes().await;
    sleep(Duration::from_mins(1)).await;
    eprintln!("an idle peering stream with {SERVICES} services: {} bytes a minute on the wire", bytes().await - before);
}
