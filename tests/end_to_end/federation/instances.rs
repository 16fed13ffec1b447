//! A caller load-balances over the endpoints behind the east-west gateway of another cluster.

use super::cluster::{Cluster, EAST_REVIEWS};

/// Responds with its name. The one called `bad` has status 503.
const INSTANCE: &str = "import http.server, sys
class Named(http.server.BaseHTTPRequestHandler):
    protocol_version = 'HTTP/1.1'
    def do_GET(self):
        self.send_response(503 if sys.argv[1] == 'bad' else 200)
        self.send_header('content-length', len(sys.argv[1]) + 1)
        self.end_headers()
        self.wfile.write(sys.argv[1].encode() + b'\\n')
http.server.ThreadingHTTPServer(('', 80), Named).serve_forever()
";

const POLICY: &str = "{apiVersion: networking.istio.io/v1, kind: DestinationRule, metadata: {name: east},
 spec: {host: reviews.default.east.mesh, subsets: [{name: canary, labels: {version: v2}}],
        trafficPolicy: {outlierDetection: {consecutive5xxErrors: 2, baseEjectionTime: 1h}}}}
---
{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: east}, spec: {hosts: [reviews.default.east.mesh], http: [
 {match: [{uri: {prefix: /canary}}], route: [{destination: {host: reviews.default.east.mesh, subset: canary}}]},
 {route: [{destination: {host: reviews.default.east.mesh}}]}]}}";

fn start_instance(cluster: &mut Cluster, name: &str, version: &str) {
    let flags = format!("--service reviews --name {name} --version {version} --port 80");
    cluster.start(name, &format!("meshstore run {flags} -- python3 instance.py {name}"));
}

/// A command that prints the instances that respond to 60 requests on one connection.
fn responders(path: &str) -> String {
    format!("echo $(curl --silent --proxy 127.0.0.1:15001 'http://{EAST_REVIEWS}{path}?[1-60]' | sort -u)")
}

#[tokio::test(flavor = "multi_thread")]
async fn subsets_and_outlier_detection_see_the_endpoints_of_a_peer() {
    let Some([mut east, mut west]) = Cluster::several([1, 1]).await else { return };
    east.federate(&west).await;
    east.write("instance.py", INSTANCE);
    for (name, version) in [("one", "v1"), ("two", "v2"), ("bad", "v1")] {
        start_instance(&mut east, name, version);
    }
    tokio::join!(east.start_gateway(15443), west.start_shop());
    east.start_gateway(15444).await;
    east.admin("federation export reviews").await;
    west.expect_peer_status("east", "both gateways", |east| east["reachableGateways"] == 2).await;
    west.expect(&responders("/"), "bad one two").await;
    west.apply(POLICY).await;
    west.expect(&responders("/"), "one two").await;
    assert_eq!(west.run(&responders("/")).await.unwrap(), "one two\n");
    west.expect(&responders("/canary"), "two").await;

    // The west's control plane is down while the east replaces its instances. Only a subset has no fallback.
    west.process("member-0").kill();
    start_instance(&mut east, "three", "v1");
    east.registered("three").await;
    for name in ["bad", "one", "two"] {
        east.terminate(name).await;
    }
    west.expect(&responders("/"), "three").await;
    assert!(!west.run(&responders("/canary")).await.unwrap().contains("three"));
}
