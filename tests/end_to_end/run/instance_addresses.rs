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
async fn a_resolved_address_reaches_only_the_service_of_its_name() {
    let Some([mut first, mut second]) = two_hosts(User::Nobody).await else { return };
    serve(&mut first, "web", "one", "").await;
    start_client(&mut second, "").await;
    second.expect(&resolve(CLIENT, "one.web"), "10.0.0.1").await;
    first.terminate("one").await;
    second.reload(second.pid("client")).await;
    for application in [CLIENT, NEW_CLIENT] {
        second.expect(&resolve(application, "one.web"), "10.0.0.1").await;
    }
    let cached = call(CLIENT, "10.0.0.1:8080");

    serve(&mut first, "other", "intruder", "").await;
    second.expect(&call(CLIENT, "intruder.other:8080"), "intruder").await;
    assert_eq!(second.run(&cached).await.unwrap(), "refused\n");
    assert!(second.log("client").contains("intruder.other.default"), "{}", second.log("client"));
    first.terminate("intruder").await;

    serve(&mut first, "web", "successor", "").await;
    second.expect(&cached, "successor").await;
    assert_eq!(second.run(&call(CLIENT, "one.web:8080")).await.unwrap(), "refused\n");
    first.terminate("successor").await;

    first.start("outside", "python3 named.py outside 8080");
    first.start("undeclared", "python3 named.py undeclared 8081");
    second.expect("curl --silent 10.0.0.1:8080", "outside").await;
    second.expect(&call(CLIENT, "one.web:8081"), "undeclared").await;
    assert_eq!(second.run(&cached).await.unwrap(), "refused\n");
    first.run("meshstore mesh delete service web").await.unwrap();
    second.expect(&format!("({cached}) | cut -c 1-10"), "no service").await;

    // A server without a sidecar has got plaintext anyway.
    first.apply(
        "{apiVersion: v1, kind: Service, metadata: {name: legacy}, spec: {selector: {app: legacy}, ports: [{port: 8081}]}}
---
{apiVersion: networking.istio.io/v1, kind: WorkloadEntry, metadata: {name: one}, spec: {address: 10.0.0.1, labels: {app: legacy}}}",
    ).await;
    second.expect(&resolve(CLIENT, "one.legacy"), "10.0.0.1").await;
    first.run("meshstore mesh delete service legacy").await.unwrap();
    second.expect(&resolve(CLIENT, "legacy"), "").await;
    assert_eq!(second.run(&call(CLIENT, "10.0.0.1:8081")).await.unwrap(), "undeclared");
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
        // The first Service has pinned the address, and its routes and policies may differ.
        (CLIENT, "one.all", 8080, "virtual"),
        (CLIENT, "one.mapped", 80, "virtual"),
        // It listens on that port itself.
        ("exec two", "one.web", 8080, "virtual"),
    ] {
        host.expect(&resolve(application, name), address).await;
        host.expect(&call(application, &format!("{name}:{port}")), &name[..3]).await;
    }
    host.terminate("one").await;
    host.expect(&resolve(CLIENT, "all"), "virtual").await;
    assert_eq!(host.run(&call(CLIENT, "10.0.0.1:8080")).await.unwrap(), "refused\n", "not its neighbor");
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
    // One start could also succeed by chance.
    let join = "meshstore run --service shop --protocol tcp --port 7000 -- python3 member.py seed";
    second.expect(&format!("for attempt in 1 2 3; do {join}; done | uniq"), "called back").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_instance_keeps_its_address_when_it_leaves_one_of_its_services() {
    let Some([mut first, mut second]) = two_hosts(User::Nobody).await else { return };
    let primary = |app: &str| {
        let spec = format!("{{clusterIP: None, selector: {{app: {app}}}, ports: [{{port: 8080}}]}}");
        format!("{{apiVersion: v1, kind: Service, metadata: {{name: primary}}, spec: {spec}}}")
    };
    first.apply(&primary("db")).await;
    serve(&mut first, "db", "one", "").await;
    start_client(&mut second, "--limit preloaded-hosts-max=0").await;
    second.expect(&resolve(CLIENT, "primary"), "10.0.0.1").await;
    first.apply(&primary("other")).await;
    second.expect(&resolve(CLIENT, "primary"), "").await;
    second.expect(&call(CLIENT, "10.0.0.1:8080"), "one").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_by_name_does_not_reach_the_instance_that_has_taken_its_port() {
    for (protocol, expected) in [("--protocol http", "503"), ("--protocol tcp", "000")] {
        let Some([mut first, mut second]) = two_hosts(User::Root).await else { return };
        serve(&mut first, "db", "one", protocol).await;
        first.expect("meshstore mesh get instancenames -o name | wc -l", "1").await;
        start_client(&mut second, "").await;
        second.expect(&call(CLIENT, "one.db:8080"), "one").await;
        // The client keeps its endpoints.
        first.run("ip rule add to 10.0.0.2 ipproto tcp sport 15012 blackhole").await.unwrap();
        first.terminate("one").await;
        serve(&mut first, "db", "two", protocol).await;
        // With HTTP, this leaves a connection in the pool.
        second.expect(&call(CLIENT, "db:8080"), "two").await;
        let status = format!("meshstore {CLIENT} -- curl -so /dev/null -w '%{{http_code}}' one.db:8080 || true");
        assert_eq!(second.run(&status).await.unwrap(), expected);
    }
}

/// Responds with its argument, and the address that its caller has connected to.
const FLOATING: &str = "import http.server, sys
class Floating(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.wfile.write(f'HTTP/1.0 200 OK\\r\\n\\r\\n{sys.argv[1]} {self.connection.getsockname()[0]}'.encode())
http.server.HTTPServer(('', 8080), Floating).serve_forever()
";

const DECLARED: &str = "{apiVersion: networking.istio.io/v1, kind: ServiceEntry, metadata: {name: floating}, spec: {
hosts: [floating.internal], addresses: [10.0.1.100], location: MESH_INTERNAL, resolution: STATIC,
ports: [{name: tcp, number: 8080, protocol: TCP}],
endpoints: [{address: 10.0.1.100, serviceAccount: shop, labels: {security.istio.io/tlsMode: istio}}]}}";

#[tokio::test(flavor = "multi_thread")]
async fn a_floating_ip_reaches_the_instance_whose_host_has_it() {
    let Some([mut first, mut second]) = two_hosts(User::Nobody).await else { return };
    for (host, name) in [(&mut first, "one"), (&mut second, "two")] {
        host.write("floating.py", FLOATING);
        host.start(
            name,
            &format!("meshstore run --service shop --name {name} --port 8080 -- python3 floating.py {name}"),
        );
    }
    first.expect("meshstore mesh get workloadentries -o name | wc -l", "2").await;
    // In a subnet that has no workload's own address.
    let floating = |verb| format!("ip address {verb} 10.0.1.100/24 dev eth0 && ip neighbour flush all");
    first.run_as_root("ip route add 10.0.1.0/24 dev eth0 metric 9").await.unwrap();
    second.run_as_root(&floating("add")).await.unwrap();
    let on_demand = "run --service client --limit preloaded-hosts-max=0";
    first.start("client", &format!("meshstore {on_demand} -- sh -c 'echo started; exec sleep infinity'"));
    first.printed("client", "started").await;
    // STRICT mTLS would reject plaintext.
    let target = "10.0.1.100:8080";
    for application in [on_demand, "exec client"] {
        first.expect(&call(application, target), "two 10.0.1.100").await;
    }
    let foreign = call("run --service client --namespace other", target);
    assert!(first.run(&foreign).await.is_err(), "it is unverified");
    first.apply(DECLARED).await;
    first.expect(&foreign, "two 10.0.1.100").await;
    first.run("meshstore mesh delete serviceentry floating").await.unwrap();

    second.run_as_root(&floating("del")).await.unwrap();
    first.expect(&call("exec client", target), "refused").await;
    first.run_as_root(&floating("add")).await.unwrap();
    first.expect(&call("exec client", target), "one 10.0.1.100").await;

    // The sidecar of a replacement gets another port.
    first.start("three", "meshstore run --service shop --name three --port 8080 -- python3 floating.py three");
    first.expect("meshstore mesh get workloadentries -o name | wc -l", "3").await;
    first.terminate("one").await;
    first.expect(&call("exec client", target), "three 10.0.1.100").await;
    first.start("one", "meshstore run --service shop --name one --port 8080 -- python3 floating.py one");
    first.expect(&call("exec client", target), "one 10.0.1.100").await;

    first.terminate("server").await;
    first.run_as_root(&floating("del")).await.unwrap();
    second.run_as_root(&floating("add")).await.unwrap();
    // A pooled connection from the address that has left gets no reset.
    first.expect(&call("exec client", &format!("--max-time 2 {target}")), "two 10.0.1.100").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_address_that_each_host_has_for_itself_stays_out_of_the_mesh() {
    let Some([mut first, mut second]) = two_hosts(User::Nobody).await else { return };
    let bridge = "ip link add docker0 up type veth && ip address add 172.17.0.1/16 dev docker0";
    first.run_as_root(bridge).await.unwrap();
    for host in [&first, &second] {
        host.run_as_root("ip address add 10.0.2.15/24 dev eth0").await.unwrap();
    }
    serve(&mut first, "web", "one", "").await;
    let claimed = "meshstore mesh get workloadentries -o yaml | grep -o 'secondary-address[^:]*' | sort -u";
    first.expect(claimed, "secondary-address.meshstore.io/10.0.2.15").await;
    second.write("named.py", NAMED);
    second.start("outside", "python3 named.py outside 8080");
    second.expect(&call(NEW_CLIENT, "web:8080 10.0.2.15:8080"), "oneoutside").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn servers_that_share_a_port_on_different_addresses_get_their_own_calls() {
    for order in [["front", "back"], ["back", "front"]] {
        let Some([mut first, mut second]) = two_hosts(User::Nobody).await else { return };
        first.run_as_root("ip address add 10.0.0.100/24 dev eth0").await.unwrap();
        let address = |name| if name == "front" { "10.0.0.100" } else { "10.0.0.1" };
        for name in order {
            first.write(&format!("{name}.py"), &NAMED.replace("(''", &format!("('{}'", address(name))));
            first.serve(name, &format!("--name {name}-0 --port 8080 -- python3 {name}.py {name} 8080")).await;
        }
        start_client(&mut second, "--limit preloaded-hosts-max=0").await;
        let targets = "front-0.front:8080 10.0.0.1:8080 10.0.0.100:8080 back-0.back:8080";
        second.expect(&call(CLIENT, targets), "frontbackfrontback").await;
        first.terminate(order[1]).await;
        // Only a client that has called the floating IP knows that it is in the mesh.
        for application in [CLIENT].into_iter().chain((order[1] == "back").then_some(NEW_CLIENT)) {
            let stopped = call(application, &format!("{}:8080", address(order[1])));
            assert_eq!(second.run(&stopped).await.unwrap(), "refused\n", "{application}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_secondary_address_can_leave_the_mesh() {
    let Some([mut first, mut second]) = two_hosts(User::Nobody).await else { return };
    serve(&mut first, "web", "one", "").await;
    start_client(&mut second, "").await;
    let floating = |verb| format!("ip address {verb} 10.0.0.100/24 dev eth0 && ip neighbour flush all");
    let target = call(CLIENT, "10.0.0.100:8080");
    first.run_as_root(&floating("add")).await.unwrap();
    second.expect(&target, "one").await;
    first.run_as_root(&floating("del")).await.unwrap();
    second.run_as_root(&floating("add")).await.unwrap();
    second.write("named.py", NAMED);
    second.start("outside", "python3 named.py outside 8080");
    second.expect(&call(NEW_CLIENT, "10.0.0.100:8080"), "outside").await;
    second.expect(&target, "refused").await;
    second.printed("client", "apply a WorkloadEntry").await;
    let spec = "{address: 10.0.0.100, ports: {auto-8080: 8080}, labels: {app: web}}";
    first
        .apply(&format!(
            "{{apiVersion: networking.istio.io/v1, kind: WorkloadEntry, metadata: {{name: outside}}, spec: {spec}}}"
        ))
        .await;
    second.expect(&target, "outside").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_false_claim_to_an_address_ends_when_it_is_withdrawn() {
    let Some([mut first, mut second, mut third]) = Host::several(User::Nobody) else { return };
    first.start("server", "meshstore server --listen-mesh-addr 0.0.0.0:15012");
    first.expect("meshstore mesh get services >/dev/null && echo up", "up").await;
    let join = first.run("meshstore host add vm --service-accounts shop --server 10.0.0.1:15012").await;
    second.join(&join.unwrap()).await;
    third.write("named.py", NAMED);
    third.start("outside", "python3 named.py outside 8080");
    serve(&mut first, "web", "one", "").await;
    start_client(&mut second, "").await;
    let target = format!("meshstore {CLIENT} -- curl --silent --fail 10.0.0.3:8080 || echo failed");
    second.expect(&target, "outside").await;
    let claim = "echo 1 > /proc/sys/net/ipv4/conf/all/arp_ignore && ip address add 10.0.0.3/32 dev lo";
    first.run_as_root(claim).await.unwrap();
    second.expect(&target, "failed").await;
    first.run_as_root("ip address del 10.0.0.3/32 dev lo").await.unwrap();
    second.expect(&target, "outside").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_on_a_standby_floating_ip_gets_no_calls_to_the_address_of_its_host() {
    let Some([mut first, second]) = two_hosts(User::Nobody).await else { return };
    first.run_as_root("echo 1 > /proc/sys/net/ipv4/ip_nonlocal_bind").await.unwrap();
    for (name, address) in [("front", "10.0.0.100"), ("back", "10.0.0.1")] {
        first.write(&format!("{name}.py"), &NAMED.replace("(''", &format!("('{address}'")));
        first.serve(name, &format!("--port 8080 -- python3 {name}.py {name} 8080")).await;
    }
    second.expect(&call(NEW_CLIENT, "10.0.0.1:8080 front:8080"), "backfront").await;
}
