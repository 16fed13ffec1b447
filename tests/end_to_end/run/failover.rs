//! A client that fails over by itself notices a failed instance as it does without the mesh.

use rustix::process::Signal;

use super::{
    host::{Host, User, signal},
    transparency::two_hosts,
};

/// The Python that has `grpcio`.
pub(super) fn grpc_python() -> String {
    format!("{}/.cache/meshstore/venv/streams/bin/python", std::env::var("HOME").unwrap())
}

/// Sends a second request on its connection once it has the file `crashed`, and then connects again.
const KEEP_ALIVE_CLIENT: &str = "import http.client, os, time
connection = http.client.HTTPConnection('one.web', 8080)
def request():
    try:
        connection.request('GET', '/')
        response = connection.getresponse()
        response.read()
        return response.status
    except OSError as error:
        connection.close()
        return type(error).__name__
print('first:', request(), flush=True)
while not os.path.exists('crashed'):
    time.sleep(0.05)
print(request(), request())
";

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_to_a_dead_instance_closes_without_the_control_plane() {
    let Some([mut first, mut second]) = two_hosts(User::Nobody).await else { return };
    first.serve("web", "--name one --port 8080 -- python3 -m http.server --protocol HTTP/1.1 8080").await;
    second.write("client.py", KEEP_ALIVE_CLIENT);
    second.start("client", "meshstore run --service shop -- python3 client.py");
    second.printed("client", "first: 200").await;
    first.terminate("server").await;
    first.terminate("web").await;
    second.write("crashed", "");
    second.printed("client", "RemoteDisconnected ConnectionRefusedError").await;
}

/// Connects, and again once it has the file `dead`.
const CONNECTING_CLIENT: &str = "import os, socket, time
def connect():
    try:
        socket.create_connection(('one.web', 8080), 2).close()
        return 'connected'
    except OSError as error:
        return type(error).__name__
while connect() != 'connected':
    time.sleep(0.05)
print('has connected', flush=True)
while not os.path.exists('dead'):
    time.sleep(0.05)
time.sleep(0.05)
print('then:', connect())
";

#[tokio::test(flavor = "multi_thread")]
async fn connect_times_out_right_after_a_host_has_died() {
    let Some([mut first, mut second]) = two_hosts(User::Nobody).await else { return };
    first.serve("web", "--name one --port 8080 -- python3 -m http.server 8080").await;
    second.write("client.py", CONNECTING_CLIENT);
    second.start("client", "meshstore run --service shop -- python3 client.py");
    second.printed("client", "has connected").await;
    first.run_as_root("ip rule add to 10.0.0.2 blackhole").await.unwrap();
    second.write("dead", "");
    second.printed("client", "then: TimeoutError").await;
}

/// With a port and a name, a gRPC server that responds with that. Otherwise a client of two such servers, whose deadlines expire before its keepalive does.
const GRPC: &str = "import grpc, sys, time
from concurrent.futures import ThreadPoolExecutor
if sys.argv[1:]:
    method = grpc.unary_unary_rpc_method_handler(lambda *_: sys.argv[2].encode())
    server = grpc.server(ThreadPoolExecutor(), [grpc.method_handlers_generic_handler('Test', {'Name': method})])
    server.add_insecure_port(f'0.0.0.0:{sys.argv[1]}')
    server.start()
    server.wait_for_termination()
keepalive = [(f'grpc.{name}_ms', 3000) for name in ['keepalive_time', 'keepalive_timeout', 'http2.ping_timeout']]
call = grpc.insecure_channel('ipv4:10.0.0.1:7001,10.0.0.1:7002', keepalive).unary_unary('/Test/Name')
while True:
    try:
        print('served by', call(b'', timeout=0.5).decode(), flush=True)
    except grpc.RpcError as error:
        print(error.code(), flush=True)
    time.sleep(0.05)
";

#[tokio::test(flavor = "multi_thread")]
async fn grpc_with_deadlines_and_keepalive_leaves_an_instance_that_hangs() {
    let Some(mut host) = Host::new(User::Root) else { return };
    let python = grpc_python();
    host.write("pair.py", GRPC);
    host.start("server", "meshstore server");
    for (name, port) in [("one", 7001), ("two", 7002)] {
        host.serve(name, &format!("--port {port} -- {python} pair.py {port} {name}")).await;
    }
    host.start("client", &format!("meshstore run --service shop -- {python} pair.py"));
    host.printed("client", "served by").await;
    let [hanging, other] = if host.log("client").contains("served by one") { ["one", "two"] } else { ["two", "one"] };
    let children = host.children(hanging);
    let is_server = |child: &u32| {
        std::fs::read_to_string(format!("/proc/{child}/cmdline")).is_ok_and(|command| command.contains("pair.py"))
    };
    let server = children.into_iter().find(is_server).expect("the server");
    signal(server, Signal::STOP);
    host.printed("client", &format!("served by {other}")).await;
    signal(server, Signal::CONT);
}

/// With an argument, a gRPC server with a `MaxConnectionAge`. Otherwise a client that prints when it has had three connections.
const AGING: &str = "import grpc, sys, time
from concurrent.futures import ThreadPoolExecutor
if sys.argv[1:]:
    handler = grpc.method_handlers_generic_handler('Test', {'Call': grpc.unary_unary_rpc_method_handler(lambda *_: b'')})
    server = grpc.server(ThreadPoolExecutor(), [handler], options=[('grpc.max_connection_age_ms', 1000)])
    server.add_insecure_port('0.0.0.0:7001')
    server.start()
    server.wait_for_termination()
call = grpc.insecure_channel('ipv4:10.0.0.1:7001').unary_unary('/Test/Call')
ports = set()
while len(ports) < 3:
    call(b'', wait_for_ready=True)
    for table in ['tcp', 'tcp6']:
        sockets = map(str.split, open(f'/proc/net/{table}'))
        ports |= {row[1] for row in sockets if row[2].endswith(':1B59') and row[3] == '01'}
    time.sleep(0.05)
print('three connections')
";

#[tokio::test(flavor = "multi_thread")]
async fn the_goaway_of_an_instance_reaches_its_client() {
    let Some(mut host) = Host::new(User::Root) else { return };
    let python = grpc_python();
    host.write("aging.py", AGING);
    host.start("server", "meshstore server");
    host.serve("aging", &format!("--port 7001 -- {python} aging.py serve")).await;
    host.start("client", &format!("meshstore run --service shop -- {python} aging.py"));
    host.printed("client", "three connections").await;
}

/// With a name, a server of gRPC and HTTP/1.1 that closes both ports once it has the file `stop`, and keeps running.
/// Otherwise three clients: of the service by both protocols, and of its instances.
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
def rpc(target, may_be_refused):
    method = grpc.insecure_channel(target, [('grpc.lb_policy_name', 'round_robin')]).unary_unary('/Test/Call')
    def call():
        try:
            return method(b'', wait_for_ready=True)
        except grpc.RpcError as error:
            # The server itself cancels calls that race with its stop. The libraries for Go and Java retry REFUSED_STREAM.
            assert error.code().name == 'CANCELLED' or (may_be_refused and 'error code 7' in error.details()), error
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
balanced = threading.Barrier(3, lambda: print('balanced', flush=True))
list(ThreadPoolExecutor(3).map(use, [get, rpc('shop:7001', False), rpc('ipv4:10.0.0.1:7001,10.0.0.2:7001', True)]))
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
    // The first requests leave a pooled connection to each instance. Unlike curl, this client resends nothing.
    first.write(
        "client.py",
        "import http.client
connection = http.client.HTTPConnection('shop', 8080)
for path in ['/'] * 20 + ['/crash']:
    connection.request('GET', path)
    connection.getresponse().read()
",
    );
    let error = first.run("meshstore run --service web -- python3 client.py").await.expect_err("no response");
    assert!(error.contains("RemoteDisconnected"), "{error}");
    assert_eq!((first.log("one") + &second.log("two")).matches("has crashed").count(), 1);
}

/// Stands for a server that is replacing its worker: it closes each connection in place of reading a second request.
const RETIRING: &str = "import socket, threading
def serve(connection):
    with connection:
        if connection.recv(9999):
            connection.sendall(b'HTTP/1.1 200 OK\\r\\nContent-Length: 0\\r\\n\\r\\n')
            connection.recv(1, socket.MSG_PEEK)
listener = socket.create_server(('', 8080))
while True:
    threading.Thread(target=serve, args=[listener.accept()[0]]).start()
";

#[tokio::test(flavor = "multi_thread")]
async fn a_post_on_a_new_connection_does_not_meet_the_close_of_an_idle_one() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.write("retiring.py", RETIRING);
    host.start("server", "meshstore server");
    host.serve("web", "--port 8080 -- python3 retiring.py").await;
    let posts = "for _ in $(seq 20); do curl -fsS -X POST web:8080 || exit; done";
    host.run(&format!("meshstore run --service shop -- sh -c '{posts}'")).await.unwrap();
}
