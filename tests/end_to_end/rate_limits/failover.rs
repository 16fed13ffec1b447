//! A global limit allows traffic, and about holds, while members and proxies die. A coordinator that shuts down
//! releases its lock.

use harness::eventually;

use crate::federation::cluster::Cluster;

const LIMIT: u32 = 4_000;

/// Serves on port 9080, and writes the number of its requests to `served`. Sends requests to the ports of its
/// arguments, until all that are open respond with 429.
const LOAD: &str = "import http.client, http.server, os, sys, threading, time
ports = sys.argv[1:]
served, lock, exhausted = 0, threading.Lock(), set()
def publish(name, text):
    with open(name + '.new', 'w') as file:
        file.write(str(text))
    os.rename(name + '.new', name)
class App(http.server.BaseHTTPRequestHandler):
    protocol_version = 'HTTP/1.1'
    def do_GET(self):
        global served
        with lock:
            served += 1
            publish('served', served)
        self.send_response(204)
        self.end_headers()
    def log_message(*_):
        pass
def call(port):
    connection = http.client.HTTPConnection('127.0.0.1', port, timeout=10)
    while True:
        try:
            connection.request('GET', '/')
            response = connection.getresponse()
            response.read()
            is_exhausted = response.status == 429
        except ConnectionRefusedError:
            is_exhausted = True
            connection.close()
        except (OSError, http.client.HTTPException):
            is_exhausted = False
            connection.close()
        (exhausted.add if is_exhausted else exhausted.discard)(port)
        time.sleep(len(ports) / 200)
server = http.server.ThreadingHTTPServer(('127.0.0.1', 9080), App)
threading.Thread(target=server.serve_forever, daemon=True).start()
for port in ports:
    threading.Thread(target=call, args=(int(port),), daemon=True).start()
while len(exhausted) < len(ports):
    time.sleep(0.1)
publish('finished', served)
";

async fn served(cluster: &Cluster) -> u32 {
    cluster.run("cat served").await.ok().and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// The member that has published its address as the coordinator, as `member` reads it.
async fn coordinator_at(cluster: &Cluster, member: usize) -> Option<usize> {
    let get =
        format!("meshstore get /mesh/rate-limits-address --print-value-only --endpoints 127.0.0.1:{}", 3_370 + member);
    let address = cluster.run(&get).await.ok()?;
    Some(address.trim().rsplit(':').next()?.parse::<usize>().ok()? - 15_012)
}

/// The members that hold the coordinator's lock or wait for it, as `member` reads them.
async fn candidates_at(cluster: &Cluster, member: usize) -> Option<usize> {
    let get = format!(
        "meshstore get --prefix /mesh/rate-limits-member/ --keys-only --endpoints 127.0.0.1:{}",
        3_370 + member
    );
    Some(cluster.run(&get).await.ok()?.split_whitespace().count())
}

/// Waits until the application has served another twentieth of the limit.
async fn progress(cluster: &Cluster, after: &str) {
    let before = served(cluster).await;
    eventually(&format!("requests pass after {after}"), || async {
        (served(cluster).await > before + LIMIT / 20).then_some(())
    })
    .await;
}

async fn holds_with(proxies: u16) {
    let Some([mut cluster]) = Cluster::several([3]).await else { return };
    cluster.apply(&format!(
        "{{apiVersion: security.istio.io/v1, kind: PeerAuthentication, metadata: {{name: open}}, spec: {{mtls: {{mode: PERMISSIVE}}}}}}\n---\n\
         {{apiVersion: meshstore.io/v1, kind: RateLimit, metadata: {{name: all}}, spec: {{requests: {LIMIT}, per: hour, scope: Global}}}}"
    ))
    .await;
    let ports: Vec<_> = (20_000..).take(proxies.into()).collect();
    for (port, member) in ports.iter().zip((15_012..15_015).cycle()) {
        let flags = format!(
            "sidecar --server 127.0.0.1:{member} --service-account app --health none --limit workers=1 --inbound http=127.0.0.1:{port}:9080"
        );
        cluster.start_proxy(&format!("app-{port}"), "default/app", *port, &flags).await;
    }
    cluster.write("load.py", LOAD);
    let listed: Vec<_> = ports.iter().map(u16::to_string).collect();
    cluster.start("load", &format!("python3 load.py {}", listed.join(" ")));
    progress(&cluster, "the start").await;

    let coordinator = coordinator_at(&cluster, 0).await.unwrap();
    cluster.process(&format!("member-{coordinator}")).kill();
    progress(&cluster, "the crash of the coordinator").await;
    if proxies > 1 {
        cluster.process("app-20000").kill();
    }
    for member in (0..3).filter(|member| *member != coordinator) {
        cluster.process(&format!("member-{member}")).kill();
    }
    progress(&cluster, "the loss of all members").await;
    (0..3).for_each(|member| cluster.start_member(member));
    progress(&cluster, "their restart").await;

    let total: u32 =
        eventually("the limit is reached", || async { cluster.run("cat finished").await.ok()?.parse().ok() }).await;
    println!("{proxies} proxies have allowed {total} of {LIMIT} requests");
    // Each of the two failovers forgets a second of about 200 requests, or more on a busy machine. The dead proxy loses
    // its leases.
    assert!((LIMIT * 7 / 8..=LIMIT * 5 / 4).contains(&total), "{total}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_global_limit_outlasts_the_loss_of_all_members() {
    let is_long = std::env::var_os("MESHSTORE_TEST_LONG").is_some();
    for proxies in if is_long { &[1, 10, 50][..] } else { &[10] } {
        holds_with(*proxies).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_coordinator_releases_its_lock() {
    let Some([mut cluster]) = Cluster::several([3]).await else { return };
    cluster.apply("{apiVersion: meshstore.io/v1, kind: RateLimit, metadata: {name: all}, spec: {requests: 9, per: hour, scope: Global}}").await;
    eventually("all members campaign", || async { candidates_at(&cluster, 0).await.filter(|count| *count == 3) }).await;
    let stopped = eventually("a member is the coordinator", || coordinator_at(&cluster, 0)).await;
    cluster.terminate(&format!("member-{stopped}")).await;

    let other = (stopped + 1) % 3;
    assert_eq!(eventually("the store responds", || candidates_at(&cluster, other)).await, 2);
    let successor = || async { coordinator_at(&cluster, other).await.filter(|member| *member != stopped) };
    eventually("another member is the coordinator", successor).await;
}
