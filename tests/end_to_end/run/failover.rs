//! Requests move to another instance when one fails, unless the failed instance may have processed them.

use super::{host::User, transparency::two_hosts};

/// The Python that has `grpcio`.
pub(super) fn grpc_python() -> String {
    format!("{}/.cache/meshstore/venv/streams/bin/python", std::env::var("HOME").unwrap())
}

/// Sends a second request on its connection once it has the file `stopped`, and then a third.
const KEEP_ALIVE_CLIENT: &str = "import http.client, os, time
connection = http.client.HTTPConnection('one.web', 8080)
def request():
    try:
        connection.request('GET', '/')
        response = connection.getresponse()
        response.read()
        return response.status
    except OSError as error:
        return type(error).__name__
print('first:', request(), flush=True)
while not os.path.exists('stopped'):
    time.sleep(0.05)
while (outcome := request()) == 503:
    time.sleep(0.05)
print('then:', outcome)
";

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_to_a_stopped_instance_closes_after_its_next_response() {
    let Some([mut first, mut second]) = two_hosts(User::Nobody).await else { return };
    first.serve("web", "--name one --port 8080 -- python3 -m http.server --protocol HTTP/1.1 8080").await;
    second.write("client.py", KEEP_ALIVE_CLIENT);
    second.start("client", "meshstore run --service shop -- python3 client.py");
    second.printed("client", "first: 200").await;
    first.terminate("web").await;
    second.write("stopped", "");
    second.printed("client", "then: ConnectionRefusedError").await;
}

/// With a name, a server of gRPC and HTTP/1.1 that closes both ports once it has the file `stop`, and keeps running.
/// Otherwise two clients of the service, one for each protocol.
const SELF_STOPPING: &str = "import grpc, http.client, http.server, os, sys, threading, time
from concurrent.futures import ThreadPoolExecutor
if sys.argv[1:]:
    name = sys.argv[1].encode()
    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            # Only now, no request is in its accept queue.
            if os.path.exists('stop'):
                server.stop(60)
                web.server_close()
            self.send_response(200)
            self.send_header('Content-Length', len(name))
            self.end_headers()
            self.wfile.write(name)
        def log_message(*_):
            pass
    web = http.server.HTTPServer(('', 8080), Handler)
    handler = grpc.method_handlers_generic_handler('Test', {'Call': grpc.unary_unary_rpc_method_handler(lambda *_: name)})
    server = grpc.server(ThreadPoolExecutor(), [handler])
    server.add_insecure_port('0.0.0.0:7001')
    server.start()
    while web.fileno() >= 0:
        web.handle_request()
    time.sleep(600)
def rpc(target):
    method = grpc.insecure_channel(target).unary_unary('/Test/Call')
    def call():
        try:
            return method(b'', wait_for_ready=True)
        except grpc.RpcError as error:
            # The server itself cancels calls that race with its stop.
            assert error.code().name == 'CANCELLED', error
            return b'one'
    return call
def get():
    connection.request('GET', '/')
    response = connection.getresponse()
    assert response.status == 200, response.status
    return response.read()
connection = http.client.HTTPConnection('shop', 8080)
def use(call):
    seen = set()
    while len(seen) < 2:
        seen.add(call())
    balanced.wait()
    in_a_row = 0
    while in_a_row < 200:
        in_a_row = in_a_row + 1 if call() == b'two' else 0
balanced = threading.Barrier(2, lambda: print('balanced', flush=True))
list(ThreadPoolExecutor(2).map(use, [get, rpc('shop:7001')]))
print('no call has failed')
";

#[tokio::test(flavor = "multi_thread")]
async fn no_call_fails_when_a_server_closes_its_port_by_itself() {
    let Some([mut first, mut second]) = two_hosts(User::Root).await else { return };
    let python = grpc_python();
    for (host, name) in [(&mut first, "one"), (&mut second, "two")] {
        host.write("pair.py", SELF_STOPPING);
        let flags = format!("--service shop --name {name} --port 7001 --port 8080");
        host.start(name, &format!("meshstore run {flags} -- {python} pair.py {name}"));
    }
    for name in ["one", "two"] {
        first.registered(name).await;
    }
    first.start("client", &format!("meshstore run --service web -- {python} pair.py"));
    first.printed("client", "balanced").await;
    first.write("stop", "");
    first.printed("client", "no call has failed").await;
}

/// Closes its port and its connection during a request for `/crash`.
const CRASHING: &str = "import http.server, signal
class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = 'HTTP/1.1'
    def do_GET(self):
        if self.path == '/crash':
            print('has crashed', flush=True)
            server.shutdown()
            server.socket.shutdown(2)
            self.close_connection = True
            return
        self.send_response(200)
        self.send_header('Content-Length', 0)
        self.end_headers()
server = http.server.ThreadingHTTPServer(('', 8080), Handler)
server.serve_forever()
signal.pause()
";

#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_crashes_an_instance_is_not_sent_to_another() {
    let Some([mut first, mut second]) = two_hosts(User::Nobody).await else { return };
    for (host, name) in [(&mut first, "one"), (&mut second, "two")] {
        host.write("crashing.py", CRASHING);
        host.start(name, &format!("meshstore run --service shop --name {name} --port 8080 -- python3 crashing.py"));
    }
    for name in ["one", "two"] {
        first.registered(name).await;
    }
    // The first requests leave a pooled connection to each instance.
    first.write(
        "client.py",
        "import http.client
connection = http.client.HTTPConnection('shop', 8080)
for path in ['/'] * 20 + ['/crash']:
    connection.request('GET', path)
    response = connection.getresponse()
    response.read()
print(response.status)
",
    );
    assert_eq!(first.run("meshstore run --service web -- python3 client.py").await.unwrap(), "503\n");
    assert_eq!((first.log("one") + &second.log("two")).matches("has crashed").count(), 1);
}
