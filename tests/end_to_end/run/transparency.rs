//! The same client and server see the same with and without the mesh.

use super::host::{Host, User};

/// The cases of `programs/transparency.py` that hold for any destination.
const CASES: &str = "addresses server_resets client_resets client_closes half_close refused spelling early_hints \
                     half_closed_request upgrade";

/// Nothing serves the last port.
const SERVICES: &str = "{apiVersion: v1, kind: Service, metadata: {name: peer}, spec: {selector: {app: peer},
 ports: [{name: tcp, port: 7001}, {name: http, port: 7002}, {name: tcp-closed, port: 7004, targetPort: closed}]}}";

/// A server on the first host, and a second host that has joined.
async fn two_hosts() -> Option<[Host; 2]> {
    let [mut first, mut second] = Host::several(User::Anonymous)?;
    first.start("server", "meshstore server --listen-mesh-addr 0.0.0.0:15012");
    first.expect("meshstore mesh get services >/dev/null && echo up", "up").await;
    let invitation = first.run("meshstore host invite vm --service-accounts shop --server 10.0.0.1:15012").await;
    second.join(&invitation.unwrap()).await;
    Some([first, second])
}

#[tokio::test(flavor = "multi_thread")]
async fn both_sides_see_what_they_see_without_the_mesh() {
    let Some([mut first, second]) = two_hosts().await else { return };
    let call = |host: &str, more: &str| format!("python3 transparency.py call {host} {CASES} {more}");
    let in_mesh = |command: String| format!("meshstore run --service shop -- {command}");
    first.start("alone", "python3 transparency.py serve");
    second
        .expect("python3 transparency.py call 10.0.0.1 half_close", "half_close: (b'1048576 bytes, end', 'end')")
        .await;
    let direct = second.run(&call("10.0.0.1", "datagrams")).await.unwrap();
    assert!(direct.contains("ConnectionResetError") && direct.contains("ConnectionRefusedError"), "{direct}");
    assert_eq!(second.run(&in_mesh(call("10.0.0.1", "datagrams"))).await.unwrap(), direct, "to a server outside");
    first.terminate("alone").await;

    first.apply(SERVICES).await;
    first.serve("peer", "--name one --port 7001 --port 7002 -- python3 transparency.py serve").await;
    let (direct, _) = direct.split_once("datagrams").unwrap();
    for host in ["peer", "one.peer", "10.0.0.1"] {
        assert_eq!(second.run(&in_mesh(call(host, ""))).await.unwrap(), direct, "to {host}");
    }
}

const ROUTE_TO_PAYROLL: &str = "{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: alias},
 spec: {hosts: [payroll.example], http: [{route: [{destination: {host: payroll, port: {number: 8082}}}]}]}}";

#[tokio::test(flavor = "multi_thread")]
async fn the_host_header_does_not_choose_the_service() {
    let Some(mut host) = Host::new(User::Anonymous) else { return };
    host.start("server", "meshstore server");
    for (name, port) in [("web", 8081), ("payroll", 8082), ("outside", 8083)] {
        host.run(&format!("mkdir {name} && echo {name} > {name}/index.html")).await.unwrap();
        let server = format!("python3 -m http.server --directory {name} {port}");
        match name {
            "outside" => host.start(name, &server),
            _ => host.serve(name, &format!("--port {port} -- {server}")).await,
        }
    }
    host.apply(ROUTE_TO_PAYROLL).await;
    for (url, expected) in [("web:8081", "web"), ("10.0.0.1:8083", "outside")] {
        for claimed in ["payroll:8082", "payroll", "payroll.example", "www.example"] {
            let call =
                format!("meshstore run --service shop -- curl --silent --header 'Host: {claimed}' http://{url}/");
            host.expect(&call, expected).await;
        }
    }
}

/// Listens on the ports of a sidecar and of DNS, and on its own address, and calls itself there.
const OWN_PORTS: &str = "import socket
udp = socket.socket(type=socket.SOCK_DGRAM)
udp.connect(('192.0.2.1', 9))
own = udp.getsockname()[0]
for address in [('', 15001), ('', 53), (own, 7000)]:
    with socket.create_server(address) as listener, socket.create_connection((own, address[1])):
        listener.accept()
print(own)
";

#[tokio::test(flavor = "multi_thread")]
async fn a_program_has_the_address_of_its_host_and_all_ports() {
    let Some(mut host) = Host::new(User::Root) else { return };
    host.start("server", "meshstore server");
    host.write("own_ports.py", OWN_PORTS);
    host.expect("meshstore run --service shop -- python3 own_ports.py", "10.0.0.1").await;
    host.serve("own", "--port 8001 -- python3 -m http.server --bind 10.0.0.1 8001").await;
    let status = "curl --silent --output /dev/null --write-out '%{http_code}'";
    host.expect(&format!("meshstore run --service shop -- {status} http://own:8001/"), "200").await;
    if host.run("ip -6 address show dev lo | grep -q ::1").await.is_ok() {
        host.serve("six", "--port 8002 --publish-loopback -- python3 -m http.server --bind ::1 8002").await;
        host.expect(&format!("meshstore run --service shop -- {status} http://six:8002/"), "200").await;
    }
}

/// Sends datagrams, and prints when the first gets a response and when none does any more.
const DATAGRAMS: &str = "import socket, time
udp = socket.socket(type=socket.SOCK_DGRAM)
udp.connect(('10.0.0.1', 7003))
udp.settimeout(5)
try:
    while udp.send(b'a') and udp.recv(1):
        print('passes', flush=True)
        time.sleep(0.1)
except TimeoutError:
    print('blocked')
";

#[tokio::test(flavor = "multi_thread")]
async fn the_egress_policy_ends_a_flow_of_datagrams() {
    let Some(mut host) = Host::new(User::Anonymous) else { return };
    host.start("server", "meshstore server");
    host.start("outside", "python3 transparency.py serve");
    host.expect("python3 transparency.py call 10.0.0.1 refused addresses | wc -l", "2").await;
    host.expect("meshstore mesh get services >/dev/null && echo up", "up").await;
    host.write("datagrams.py", DATAGRAMS);
    host.start("sender", "meshstore run --service shop -- python3 datagrams.py");
    harness::eventually("a response", || async { host.log("sender").contains("passes").then_some(()) }).await;
    host.apply("{apiVersion: networking.istio.io/v1, kind: Sidecar, metadata: {name: default}, spec: {outboundTrafficPolicy: {mode: REGISTRY_ONLY}}}").await;
    harness::eventually("no response", || async { host.log("sender").contains("blocked").then_some(()) }).await;
}
