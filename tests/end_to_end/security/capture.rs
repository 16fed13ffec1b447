//! A workload is no more exposed in the mesh than outside it, and gets nothing but its own identity.

mod databases;
mod fail_closed;
mod isolation;
mod loopback;
mod other_users;
mod strict;

use harness::eventually;

use crate::run::host::{Host, User};

/// Runs the rest of a command as the user of a captured service.
const AS_SERVICE: &str = "setpriv --reuid nobody --regid nogroup --clear-groups";

/// Serves HTTP on the address and port of its arguments, and responds with its caller's address.
const PEER: &str = "import http.server, socket, sys
class Peer(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(self.client_address[0].encode())
class Server(http.server.ThreadingHTTPServer):
    address_family = socket.AF_INET6 if ':' in sys.argv[1] else socket.AF_INET
    def server_bind(self):
        http.server.socketserver.TCPServer.server_bind(self)
Server((sys.argv[1], int(sys.argv[2])), Peer).serve_forever()
";

/// A host with a permissive mesh, 10.0.0.1, and one outside the mesh, 10.0.0.2. Both have `peer.py`.
async fn host_and_external_client() -> Option<[Host; 2]> {
    let [mut host, outside] = Host::several(User::Root)?;
    host.run("ip route add default via 10.0.0.2 && chmod o+rx .").await.unwrap();
    host.start("server", "meshstore server --listen-mesh-addr 0.0.0.0:15012 --mtls permissive");
    host.write("peer.py", PEER);
    outside.write("peer.py", PEER);
    eventually("the server", || async { host.run("meshstore mesh status").await.ok() }).await;
    Some([host, outside])
}

/// Starts the sidecar of a service, whose service account, name and label `app` are `name`. It may have run before.
async fn start_sidecar(host: &mut Host, name: &str, flags: &str) {
    host.run(&format!("meshstore cluster token create default/{name} --labels app={name} > {name}.token"))
        .await
        .unwrap();
    let identity = format!("--name {name} --service-account {name} --labels app={name} --token-file {name}.token");
    let mesh = "--server 10.0.0.1:15012 --trust-bundle credentials/ca.crt --admin 127.0.0.1:0";
    host.start(name, &format!("meshstore proxy sidecar {mesh} {identity} {flags}"));
}

/// A command that prints the response to a request, or `closed`.
fn get(url: &str) -> String {
    format!("curl --silent --fail --globoff --max-time 3 {url} || echo closed")
}

/// Waits until the log of a process, and `mesh status`, report that a port is not published.
async fn expect_unpublished(host: &Host, process: &str, port: u16) {
    let text = format!("port {port} is bound to loopback only");
    eventually("a warning", || async { host.log(process).contains(&text).then_some(()) }).await;
    host.expect(&format!("meshstore mesh status | grep -q '{text}.*--publish-loopback' && echo said"), "said").await;
}
