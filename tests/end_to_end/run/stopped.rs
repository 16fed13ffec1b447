//! Graceful shutdown of a program: it leaves the mesh, serves its last requests, and then gets the signal.

use super::host::{Host, User};
use harness::eventually;

/// Takes two seconds for a request, and calls another service when it gets SIGTERM.
const SLOW: &str = "import http.server, signal, sys, time, urllib.request
class Slow(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        print('requested', flush=True)
        time.sleep(2)
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b'responded')
def end(*_):
    print('reviews returned', urllib.request.urlopen('http://reviews:9080/').status, flush=True)
    sys.exit(3)
signal.signal(signal.SIGTERM, end)
http.server.ThreadingHTTPServer(('', 8000), Slow).serve_forever()
";

#[tokio::test(flavor = "multi_thread")]
async fn a_program_serves_its_last_requests_and_may_call_others_until_it_exits() {
    let Some(mut host) = Host::new(User::Anonymous) else { return };
    host.write("slow.py", SLOW);
    host.start("server", "meshstore server");
    host.start("reviews", "meshstore run --service reviews --port 9080 -- python3 -m http.server 9080");
    let call = "meshstore run --service shop -- curl --fail --silent http://reviews:9080/";
    eventually("reviews responds", || async { host.run(call).await.ok() }).await;
    host.start("slow", "meshstore run --service slow --port 8000 -- python3 slow.py");
    let registered =
        || async { host.run("meshstore mesh get workloadentries").await.ok().filter(|all| all.contains("slow")) };
    eventually("slow is registered", registered).await;

    host.start("caller", "meshstore run --service shop -- curl --fail --silent http://slow:8000/");
    eventually("slow has a request", || async { host.log("slow").contains("requested").then_some(()) }).await;
    host.process("slow").terminate();
    assert!(host.process("caller").wait().success());
    assert_eq!(host.log("caller"), "responded");
    assert_eq!(host.process("slow").wait().code(), Some(3), "the program's exit status");
    assert!(host.log("slow").contains("reviews returned 200"), "{}", host.log("slow"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_admits_a_program_where_there_are_no_credentials() {
    let Some(mut host) = Host::new(User::Anonymous) else { return };
    host.start("server", "meshstore server");
    let create = "meshstore cluster token create default/shop --labels app=shop > shop.token";
    eventually("a token", || async { host.run(create).await.ok() }).await;
    let flags = "--service shop --server 127.0.0.1:15012 --trust-bundle credentials/ca.crt --token-file shop.token";
    let run = format!("MESHSTORE_CREDENTIALS=/nowhere meshstore run {flags} -- echo joined");
    assert_eq!(host.run(&run).await.unwrap(), "joined\n");
    let rejection = host.run("MESHSTORE_CREDENTIALS=/nowhere meshstore run --service shop -- true").await.unwrap_err();
    assert!(rejection.contains("there are no administrator's credentials here"), "{rejection}");
}
