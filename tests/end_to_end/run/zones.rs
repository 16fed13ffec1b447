//! Zone-aware load balancing keeps calls in their zone, as far as equal load on the endpoints allows.

use std::collections::BTreeMap;

use super::host::{Host, User, exited, kill};

/// Each name starts with its zone.
const CALLERS: [&str; 6] = ["a1", "a2", "a3", "a4", "b1", "c1"];
const ENDPOINTS: [&str; 6] = ["a1", "a2", "b1", "b2", "c1", "c2"];
/// The calls of each caller. With this many, chance stays five standard deviations within the limits of the test.
const CALLS: u32 = 1200;

/// The rule still applies after one zone has stopped.
const RULE: &str = "apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: web}
spec:
  host: web
  trafficPolicy:
    loadBalancer: {simple: ROUND_ROBIN, zoneAwareLbSetting: {minClusterSize: 4}}
";

/// Responds with its name in a header.
const SERVER: &str = "import http.server, sys
class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = 'HTTP/1.1'
    def do_GET(self):
        self.send_response(200)
        self.send_header('Name', sys.argv[1])
        self.send_header('Content-Length', 0)
        self.end_headers()
    def log_message(*_):
        pass
http.server.ThreadingHTTPServer(('', 8080), Handler).serve_forever()
";

/// Each file starts its next phase. It has a port, because only a workload with a port registers as a replica.
const CLIENT: &str = "import http.client, os, socket, sys, time
listener = socket.create_server(('', 8080))
connection = http.client.HTTPConnection('web', 8080)
failures = []
def call():
    connection.request('GET', '/')
    response = connection.getresponse()
    body = response.read()
    if response.status != 200:
        failures.append((response.status, body))
    return response.getheader('Name')
def until(file, work):
    while not os.path.exists(file):
        work()
        time.sleep(0.01)
until('measure', lambda: None)
print('endpoints:', *[call() for _ in range(int(sys.argv[1]))], 'measured', flush=True)
until('stopped', call)
print('paused', flush=True)
until('crashed', lambda: None)
for _ in range(100):
    call()
print('failures:', failures, flush=True)
time.sleep(600)
";

async fn all_printed(host: &Host, text: &str) {
    for name in CALLERS {
        host.printed(&format!("shop-{name}"), text).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn uneven_callers_load_all_endpoints_alike_and_survive_the_loss_of_zones() {
    let Some(mut host) = Host::new(User::Root) else { return };
    host.start("server", "meshstore server");
    host.expect("meshstore mesh get services >/dev/null && echo up", "up").await;
    host.write("web.py", SERVER);
    host.write("shop.py", CLIENT);
    let endpoints = ENDPOINTS.map(|name| ("web", name, name.to_owned()));
    let callers = CALLERS.map(|name| ("shop", name, CALLS.to_string()));
    for (service, name, argument) in endpoints.into_iter().chain(callers) {
        let instance = format!("{service}-{name}");
        let flags = format!("--service {service} --name {instance} --labels istio-locality=eu.{}", &name[..1]);
        host.start(&instance, &format!("meshstore run {flags} --port 8080 -- python3 {service}.py {argument}"));
        host.registered(&instance).await;
    }
    host.write("rule.yaml", RULE);
    host.run("meshstore mesh apply --wait -f rule.yaml").await.unwrap();

    host.write("measure", "");
    all_printed(&host, "measured").await;
    let mut loads = BTreeMap::<String, u32>::new();
    let mut local = 0;
    for caller in CALLERS {
        let log = host.log(&format!("shop-{caller}"));
        for endpoint in
            log.split_once("endpoints:").unwrap().1.split_whitespace().filter(|word| ENDPOINTS.contains(word))
        {
            *loads.entry(endpoint.to_owned()).or_default() += 1;
            local += u32::from(endpoint[..1] == caller[..1]);
        }
    }
    let total: u32 = loads.values().sum();
    println!("calls by endpoint: {loads:?}; {local} of {total} stayed in their zone");
    // There are as many callers as endpoints, so the mean is the calls of one caller.
    assert_eq!((loads.len(), total), (ENDPOINTS.len(), 6 * CALLS));
    assert!(loads.values().all(|load| load.abs_diff(CALLS) <= CALLS / 10));
    assert!(local * 100 >= total * 60);

    for name in ["web-b1", "web-b2"] {
        host.terminate(name).await;
    }
    host.write("stopped", "");
    // A crash fails the requests that the endpoint is processing, so none is in flight then.
    all_printed(&host, "paused").await;
    for name in ["web-c1", "web-c2"] {
        let process = host.pid(name);
        kill(process);
        exited(process).await;
    }
    host.write("crashed", "");
    all_printed(&host, "failures:").await;
    for name in CALLERS {
        let log = host.log(&format!("shop-{name}"));
        assert!(log.contains("failures: []"), "{name}: {}", log.split_once("failures:").unwrap().1);
    }
}
