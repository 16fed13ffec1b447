//! Which address the name of an instance resolves to, and whom that address reaches later.

use std::collections::HashMap;

use types::virtual_ip;

use super::{
    host::{Host, User},
    transparency::two_hosts,
};

/// Responds with its first argument, on the port that is its second.
const NAMED: &str = "import http.server, sys
class Named(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.wfile.write(b'HTTP/1.0 200 OK\\r\\n\\r\\n' + sys.argv[1].encode())
http.server.HTTPServer(('', int(sys.argv[2])), Named).serve_forever()
";

/// Starts an instance that responds with its name.
async fn serve(host: &mut Host, service: &str, name: &str, flags: &str) {
    host.write("named.py", NAMED);
    host.start(
        name,
        &format!("meshstore run --service {service} --name {name} --port 8080 {flags} -- python3 named.py {name} 8080"),
    );
    host.expect(&format!("meshstore mesh get workloadentries -A -o name | grep -c '/{name}\\.'"), "1").await;
}

/// Starts an application whose sidecar outlives the commands that run in it.
async fn start_client(host: &mut Host, flags: &str) {
    host.start("client", &format!("meshstore run --service shop {flags} -- sh -c 'echo started; exec sleep infinity'"));
    host.printed("client", "started").await;
}

/// Prints the addresses of a name, with `virtual` for a virtual IP.
fn resolve(application: &str, name: &str) -> String {
    format!(r"meshstore {application} -- getent hosts {name} | sed 's/ .*//; s/^2[45].\..*/virtual/' | sort | xargs")
}

/// Prints the response, or `refused`.
fn call(application: &str, target: &str) -> String {
    format!("meshstore {application} -- curl --silent {target} || {{ [ $? = 7 ] && echo refused; }}")
}

const CLIENT: &str = "exec shop";
const NEW_CLIENT: &str = "run --service shop";

#[tokio::test(flavor = "multi_thread")]
async fn the_address_of_a_stopped_instance_gets_no_plaintext() {
    let Some([mut first, second]) = two_hosts(User::Nobody).await else { return };
    serve(&mut first, "web", "one", "").await;
    first.expect("meshstore mesh get instancenames -o name | wc -l", "1").await;
    first.terminate("one").await;
    first.start("outside", "python3 named.py outside 8080");
    second.expect("curl --silent 10.0.0.1:8080", "outside").await;
    let on_demand = format!("{NEW_CLIENT} --limit preloaded-hosts-max=0");
    for application in [NEW_CLIENT, &on_demand] {
        second.expect(&resolve(application, "one.web"), "10.0.0.1").await;
        assert_eq!(second.run(&call(application, "10.0.0.1:8080")).await.unwrap(), "refused\n", "{application}");
    }
    first.run("meshstore mesh delete instancename one.web").await.unwrap();
    second.expect(&call(&on_demand, "10.0.0.1:8080"), "outside").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_instance_has_a_virtual_ip_where_its_address_would_reach_another_server() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.start("server", "meshstore server");
    serve(&mut host, "web", "one", "").await;
    serve(&mut host, "web", "two", "").await;
    host.apply(
        "{apiVersion: v1, kind: Service, metadata: {name: all}, spec: {clusterIP: None, selector: {app: web}, ports: [{port: 8080}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: mapped}, spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}}",
    )
    .await;
    start_client(&mut host, "").await;
    host.expect(&resolve(NEW_CLIENT, "all"), "10.0.0.1 virtual").await;
    for (application, name, port, address) in [
        (CLIENT, "two.web", 8080, "virtual"),
        (CLIENT, "one.web", 8080, "10.0.0.1"),
        (CLIENT, "one.all", 8080, "10.0.0.1"),
        (CLIENT, "one.mapped", 80, "virtual"),
        // The calling instance listens on port 8080 itself, so it gets a virtual IP for its peer.
        ("exec two", "one.web", 8080, "virtual"),
    ] {
        host.expect(&resolve(application, name), address).await;
        host.expect(&call(application, &format!("{name}:{port}")), &name[..3]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_virtual_ip_from_elsewhere_reaches_only_a_known_namespace_in_a_large_mesh() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    let address = |service: &str, namespace: &str| virtual_ip::of(&format!("{service}.{namespace}.svc.cluster.local"));
    let names = |prefix| (0..50_000).map(move |number| format!("{prefix}{number}"));
    let own: HashMap<_, _> = names("own").map(|name| (address(&name, "default"), name)).collect();
    let collision = names("foreign").find_map(|name| Some((own.get(&address(&name, "other"))?, name)));
    let (own, foreign) = collision.expect("two names with one hash");
    let target = format!("{}:8080", address(own, "default"));
    let on_demand = format!("{NEW_CLIENT} --limit preloaded-hosts-max=0");

    host.start("server", "meshstore server");
    serve(&mut host, &foreign, "foreign", "--namespace other").await;
    assert_eq!(host.run(&call(&on_demand, &target)).await.unwrap(), "refused\n");
    serve(&mut host, "known", "known", "--namespace other").await;
    host.expect(&call(&on_demand, &format!("known.other:8080 {target}")), "knownforeign").await;
    serve(&mut host, own, "own", "").await;
    host.expect(&call(&on_demand, &target), "own").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lookup_gives_another_namespace_no_address_of_its_neighbor() {
    let Some([mut first, mut second]) = two_hosts(User::Nobody).await else { return };
    serve(&mut first, "db", "owner", "").await;
    serve(&mut first, "evil", "claimant", "--namespace other").await;
    start_client(&mut second, "--limit preloaded-hosts-max=0").await;
    second.expect(&call(CLIENT, "claimant.evil.other.svc:8080"), "claimant").await;
    let by_address = call(CLIENT, "10.0.0.1:8080");
    assert_eq!(second.run(&by_address).await.unwrap(), "owner");
    first.terminate("owner").await;
    assert_eq!(second.run(&by_address).await.unwrap(), "refused\n");
    // The sidecar of the other namespace takes the port itself.
    first.terminate("claimant").await;
    serve(&mut first, "evil", "claimant", "--namespace other").await;
    second.expect(&call(CLIENT, "claimant.evil.other.svc:8080"), "claimant").await;
    assert_eq!(second.run(&by_address).await.unwrap(), "refused\n");
    serve(&mut first, "db", "owner", "").await;
    second.expect(&by_address, "owner").await;
}

/// Listens, announces itself to the seed, and prints the outcome of the seed's only attempt to call it back.
const MEMBER: &str = "import socket, sys, threading
server = socket.create_server(('', 7000))
def respond(connection, peer):
    request = connection.recv(1)
    try:
        connection.sendall(call(peer[0], b'\\2') if request == b'\\1' else b'called back')
    except OSError as error:
        connection.sendall(repr(error).encode())
def call(host, request):
    connection = socket.create_connection((host, 7000))
    connection.sendall(request)
    return connection.recv(99)
def serve():
    while True:
        threading.Thread(target=respond, args=server.accept(), daemon=True).start()
threading.Thread(target=serve, daemon=len(sys.argv) > 1).start()
if sys.argv[1:]:
    print(call(sys.argv[1], b'\\1').decode())
";

#[tokio::test(flavor = "multi_thread")]
async fn a_starting_member_can_be_called_back() {
    let Some([mut first, second]) = two_hosts(User::Nobody).await else { return };
    first.write("member.py", MEMBER);
    second.write("member.py", MEMBER);
    first.serve("seed", "--protocol tcp --port 7000 -- python3 member.py").await;
    // Join three times, since a single callback could succeed by chance.
    let join = "meshstore run --service shop --protocol tcp --port 7000 -- python3 member.py seed";
    second.expect(&format!("for attempt in 1 2 3; do {join}; done | uniq"), "called back").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_by_name_does_not_reach_the_instance_that_has_taken_its_port() {
    for (protocol, expected) in [("--protocol http", "503"), ("--protocol tcp", "000")] {
        let Some([mut first, mut second]) = two_hosts(User::Root).await else { return };
        serve(&mut first, "db", "one", protocol).await;
        first.expect("meshstore mesh get instancenames -o name | wc -l", "1").await;
        start_client(&mut second, "").await;
        second.expect(&call(CLIENT, "one.db:8080"), "one").await;
        // Cut the client's sidecar off from the control plane, so that it keeps its stale endpoints.
        first.run("ip rule add to 10.0.0.2 ipproto tcp sport 15012 blackhole").await.unwrap();
        first.terminate("one").await;
        serve(&mut first, "db", "two", protocol).await;
        // With HTTP, this leaves a connection in the pool.
        second.expect(&call(CLIENT, "db:8080"), "two").await;
        let status = format!("meshstore {CLIENT} -- curl -so /dev/null -w '%{{http_code}}' one.db:8080 || true");
        assert_eq!(second.run(&status).await.unwrap(), expected);
    }
}

const DECLARED: &str = "{apiVersion: networking.istio.io/v1, kind: ServiceEntry, metadata: {name: floating}, spec: {
hosts: [floating.internal], addresses: [10.0.0.100], location: MESH_INTERNAL, resolution: STATIC,
ports: [{name: tcp, number: 8080, protocol: TCP}],
endpoints: [{address: 10.0.0.100, serviceAccount: shop, labels: {security.istio.io/tlsMode: istio}}]}}";

#[tokio::test(flavor = "multi_thread")]
async fn a_declared_floating_ip_reaches_the_instance_whose_host_has_it() {
    let Some([mut first, mut second]) = two_hosts(User::Nobody).await else { return };
    serve(&mut first, "shop", "one", "").await;
    second.write("named.py", NAMED);
    second.start("two", "meshstore run --service shop --name two --port 8080 -- python3 named.py two 8080");
    first.registered("two").await;
    first.apply(DECLARED).await;
    let floating = |verb| format!("ip address {verb} 10.0.0.100/24 dev eth0 && ip neighbour flush all");
    // STRICT mTLS would reject plaintext.
    let target = call("run --service client", "10.0.0.100:8080");
    second.run_as_root(&floating("add")).await.unwrap();
    first.expect(&target, "two").await;
    second.run_as_root(&floating("del")).await.unwrap();
    first.run_as_root(&floating("add")).await.unwrap();
    first.expect(&target, "one").await;
}
