//! What an unchanged application sees in the mesh: a pipe on a TCP port, and a proxy on an HTTP port.

use harness::{Requirement, skip};

use super::host::{Host, User};

/// The cases of `programs/transparency.py` that hold for any destination.
const CASES: &str = "addresses server_resets client_resets client_closes half_close refused header_case early_hints \
                     half_closed_request upgrade latin1 options paths not_modified expect_continue early_response \
                     bare_lf upgrade_required bound_source post_without_length invalid_hosts padded_chunk_size \
                     missing_body http_10_upgrade";

/// Nothing serves the last port.
const SERVICES: &str = "{apiVersion: v1, kind: Service, metadata: {name: peer}, spec: {selector: {app: peer},
 ports: [{name: tcp, port: 7001}, {name: http, port: 7002},
         {name: tcp-closed, port: 7004, targetPort: closed}]}}";

/// A server on the first host, and a second host that has joined.
pub(super) async fn two_hosts(user: User) -> Option<[Host; 2]> {
    let [mut first, mut second] = Host::several(user)?;
    first.start("server", "meshstore server --listen-mesh-addr 0.0.0.0:15012");
    first.expect("meshstore mesh get services >/dev/null && echo up", "up").await;
    let join = first.run("meshstore host add vm --service-accounts shop --server 10.0.0.1:15012").await;
    second.join(&join.unwrap()).await;
    Some([first, second])
}

#[tokio::test(flavor = "multi_thread")]
async fn both_sides_see_what_they_see_without_the_mesh() {
    let Some([mut first, second]) = two_hosts(User::Nobody).await else { return };
    let call = |host: &str, more: &str| format!("python3 transparency.py call {host} {CASES} {more}");
    let in_mesh = |command: String| format!("meshstore run --service shop -- {command}");
    first.start("alone", "python3 transparency.py serve");
    second
        .expect("python3 transparency.py call 10.0.0.1 half_close", "half_close: (b'1048576 bytes, EOF', 'EOF')")
        .await;
    let direct = second.run(&call("10.0.0.1", "datagrams tftp closed_udp_port unreachable")).await.unwrap();
    assert!(direct.contains("ConnectionResetError") && direct.contains("ConnectionRefusedError"), "{direct}");
    assert_eq!(
        second.run(&in_mesh(call("10.0.0.1", "datagrams tftp closed_udp_port unreachable"))).await.unwrap(),
        direct,
        "to an external server"
    );
    first.terminate("alone").await;

    first.apply(SERVICES).await;
    first.serve("peer", "--name one --port 7001 --port 7002 --udp-port 7003 -- python3 transparency.py serve").await;
    let (direct, by_udp) = direct.split_at(direct.find("datagrams").unwrap());
    let echoed = by_udp.lines().next().unwrap();
    let datagrams = "python3 transparency.py call 10.0.0.1 datagrams";
    second.expect(datagrams, echoed).await;
    second.expect(&in_mesh(datagrams.to_owned()), echoed).await;
    // The host's routes would choose another source address than the second.
    for address in ["127.0.0.1", "127.0.0.2"] {
        first.expect(&datagrams.replace("10.0.0.1", address), &echoed.replace("10.0.0.1", address)).await;
    }
    for name in ["peer", "one.peer"] {
        second.expect(&in_mesh(datagrams.replace("10.0.0.1", name) + " | grep -o '(9000'"), "(9000").await;
    }
    for host in ["peer", "one.peer", "10.0.0.1"] {
        assert_eq!(second.run(&in_mesh(call(host, ""))).await.unwrap(), direct, "to {host}");
    }
    for version in ["--http1.1", "--http2-prior-knowledge"] {
        let crash = second.run(&in_mesh(format!("curl -si {version} peer:7002/crash"))).await.unwrap();
        assert!(crash.contains(" 503 ") && !crash.contains("x-meshstore"), "{crash}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_http2_response_keeps_its_headers_if_its_server_closes_after_them() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.start("server", "meshstore server");
    host.serve("peer", "--port 7002 -- python3 http2_head.py serve").await;
    let statuses = host.run("meshstore run --service shop -- python3 http2_head.py call peer").await.unwrap();
    assert_eq!(statuses.trim(), "200");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_without_endpoints_refuses_connections() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.start("server", "meshstore server");
    host.serve("db", "--port 7001 -- python3 transparency.py serve").await;
    host.write("wait.py", "import os, socket; print(os.strerror(socket.socket().connect_ex(('db', 7001))))");
    let wait = "meshstore run --service shop -- python3 wait.py";
    host.expect(wait, "Success").await;
    host.terminate("db").await;
    host.expect(wait, "Connection refused").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_port_is_closed_until_the_application_opens_it() {
    let Some([mut first, second]) = two_hosts(User::Nobody).await else { return };
    let slow = "sh -c 'echo started; until [ -e go ]; do sleep 0.1; done; exec python3 web.py'";
    // The application never gets ready, since it opens only one of its two ports.
    first.start("web", &format!("meshstore run --service web --port 8080 --port 8081 -- {slow}"));
    first.printed("web", "started").await;
    first.reload(first.pid("web")).await;
    let connect = r#"python3 -c 'import socket; print(socket.socket().connect_ex(("10.0.0.1", 8080)))'"#;
    for client in [connect.to_owned(), format!("meshstore run --service shop -- {connect}")] {
        assert_eq!(second.run(&client).await.unwrap().trim(), "111", "{client}");
    }
    first.write("go", "");
    second.expect(connect, "0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_binds_its_hostname_if_that_is_the_name_of_its_service() {
    let Some(mut host) = Host::new(User::Root) else { return };
    host.start("server", "meshstore server");
    host.serve("web", "--name one --port 8080 -- python3 web.py").await;
    host.write("bind.py", "import socket\nprint(socket.create_server((socket.gethostname(), 8080)).getsockname()[0])");
    let run = "meshstore run --service web --name two --port 8080 -- python3 bind.py";
    host.expect(&format!("unshare --uts sh -c 'hostname web && {run}'"), "10.0.0.1").await;
}

/// As in passive FTP, sends each client another port, and greets it there. It also listens on a port outside its range.
const PASSIVE: &str = "import itertools, socket, sys
if sys.argv[1] == 'call':
    port = int(socket.create_connection(('ftp', 7001)).recv(9))
    sys.exit(print(socket.create_connection(('ftp', port)).recv(9).decode()))
control = socket.create_server(('', 7001))
unnamed = socket.create_server(('', 7103))
for port in itertools.cycle(range(7100, 7103)):
    with control.accept()[0] as client, socket.create_server(('', port)) as data:
        client.sendall(b'%d' % port)
        data.accept()[0].sendall(b'file')
";

#[tokio::test(flavor = "multi_thread")]
async fn an_application_opens_the_ports_of_a_range_at_run_time() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.start("server", "meshstore server");
    host.write("passive.py", PASSIVE);
    host.serve("ftp", "--port 7001 --port 7100-7102 -- python3 passive.py serve").await;
    let run = "meshstore run --service shop --";
    for _ in 0..2 {
        host.expect(&format!("{run} python3 passive.py call"), "file").await;
    }
    host.expect(&format!("{run} curl --silent ftp:7103; echo $?"), "7").await;
}

/// Responds when 16 requests are in flight, so that they fill the sidecars' pools. Closes the connection of `/crash`.
const CRASHING: &str = "import http.server, threading
barrier = threading.Barrier(16)
class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = 'HTTP/1.1'
    def do_GET(self):
        if self.path == '/crash':
            self.close_connection = True
            return print('crashed', flush=True)
        barrier.wait()
        self.send_response(204)
        self.end_headers()
http.server.ThreadingHTTPServer.request_queue_size = 16
http.server.ThreadingHTTPServer(('', 8080), Handler).serve_forever()
";

#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_crashes_its_server_is_resent_at_most_once() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.start("server", "meshstore server");
    host.write("crashing.py", CRASHING);
    host.serve("web", "--port 8080 -- python3 crashing.py").await;
    let calls =
        "for i in $(seq 16); do curl -s web:8080 & done; wait; curl -so /dev/null -w %{http_code} web:8080/crash";
    let status = host.run(&format!("meshstore run --service shop -- sh -c '{calls}'")).await.unwrap();
    assert_eq!(status, "503");
    assert!(matches!(host.log("web").matches("crashed").count(), 1 | 2), "{}", host.log("web"));
}

/// Uses one port for TCP and UDP.
const GOSSIP: &str = "import socket
tcp = socket.create_server(('', 7003))
udp = socket.socket(type=socket.SOCK_DGRAM)
udp.bind(('', 7003))
while True:
    udp.sendto(*udp.recvfrom(65536))
";

#[tokio::test(flavor = "multi_thread")]
async fn gossip_reaches_the_port_of_a_service_by_name() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.start("server", "meshstore server");
    host.write("gossip.py", GOSSIP);
    host.serve("peer", "--name one --port 7003 --udp-port 7003 -- python3 gossip.py").await;
    for name in ["peer", "one.peer"] {
        let call = format!("python3 transparency.py call {name} datagrams | grep -o '(9000'");
        host.expect(&format!("meshstore run --service shop -- {call}"), "(9000").await;
    }
}

const DENY_ADMIN: &str = "{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: admin},
 spec: {action: DENY, rules: [{to: [{operation: {ports: ['7002'], paths: ['/admin*']}}]}]}}";

#[tokio::test(flavor = "multi_thread")]
async fn a_path_policy_enables_path_normalization() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.start("server", "meshstore server");
    host.serve("peer", "--port 7002 -- python3 transparency.py serve").await;
    let call = |path| {
        let curl = format!("meshstore run --service shop -- curl --silent --path-as-is http://peer:7002{path}");
        format!("{curl} | grep -o 'GET [^ ]*\\|RBAC'")
    };
    host.expect(&call("/admin/../public"), "GET /admin/../public").await;
    let stream = "python3 transparency.py call peer held_upgrade";
    host.start("stream", &format!("meshstore run --service shop --name stream -- {stream}"));
    harness::eventually("an open stream", || async { host.log("stream").contains("is open").then_some(()) }).await;
    host.apply(DENY_ADMIN).await;
    harness::eventually("the stream is closed", || async {
        host.log("stream").contains("held_upgrade:").then_some(())
    })
    .await;
    host.expect(&call("/admin/../public"), "GET /public").await;
    host.expect(&call("/public/../admin"), "RBAC").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn connect_reaches_a_workload_only_on_a_tcp_port() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.start("server", "meshstore server");
    for (protocol, statuses) in [("tcp", "b'200', b'200'"), ("auto", "b'403', b'400'")] {
        host.serve(protocol, &format!("--protocol {protocol} --port 7002 -- python3 transparency.py serve")).await;
        let call = format!("meshstore run --service shop -- python3 transparency.py call {protocol} tunnels");
        host.expect(&call, &format!("tunnels: [{statuses}]")).await;
    }
}

const ROUTE_TO_PAYROLL: &str = "{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: alias},
 spec: {hosts: [payroll.example], http: [{route: [{destination: {host: payroll, port: {number: 8082}}}]}]}}";

#[tokio::test(flavor = "multi_thread")]
async fn the_host_header_does_not_choose_the_service() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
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

const NGINX: &str = "daemon off; pid nginx.pid; error_log stderr; events {}
http {
  access_log off; client_body_temp_path temp; proxy_temp_path temp; fastcgi_temp_path temp; uwsgi_temp_path temp; scgi_temp_path temp;
  upstream web { server web:8080; keepalive 4; }
  server {
    listen 8000;
    location / { proxy_pass http://web; proxy_http_version 1.1; proxy_set_header Connection ''; proxy_set_header Host $http_host; }
  }
}";

/// It resolves its upstream once, uses keep-alive connections to it, and forwards the `Host` of its clients.
#[tokio::test(flavor = "multi_thread")]
async fn nginx_is_a_reverse_proxy_through_a_rolling_update() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    if let Err(error) = host.run("/usr/sbin/nginx -v").await {
        return skip(Requirement::NGINX, &error);
    }
    host.start("server", "meshstore server");
    host.serve("payroll", "--port 8082 -- python3 -m http.server 8082").await;
    host.serve("web", "--port 8080 -- python3 web.py").await;
    host.write("nginx.conf", NGINX);
    host.serve("front", "--port 8000 -- /usr/sbin/nginx -e stderr -p . -c nginx.conf").await;
    let call = "meshstore run --service shop -- curl --silent --header 'Host: payroll:8082' http://front:8000/";
    host.expect(call, "python, called by front").await;
    host.start("next", "meshstore run --service web --name next --port 8080 -- python3 web.py");
    host.registered("next").await;
    host.terminate("web").await;
    assert_eq!(host.run(call).await.unwrap(), "python, called by front");
}

const TWO_ROUTES: &str = "{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: web}, spec: {hosts: [web],
 http: [{match: [{uri: {prefix: /api}}], timeout: 9s, route: [{destination: {host: web}}]}, {route: [{destination: {host: web}}]}]}}";

#[tokio::test(flavor = "multi_thread")]
async fn nginx_fails_over_from_a_service_with_routes_to_its_backup() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    if let Err(error) = host.run("/usr/sbin/nginx -v").await {
        return skip(Requirement::NGINX, &error);
    }
    host.start("server", "meshstore server");
    host.write("index.html", "the backup");
    host.serve("spare", "--port 8082 -- python3 -m http.server 8082").await;
    host.serve("web", "--port 8080 -- python3 web.py").await;
    host.apply(TWO_ROUTES).await;
    host.write("nginx.conf", &NGINX.replace("keepalive 4;", "server spare:8082 backup;"));
    host.serve("front", "--port 8000 --metrics 127.0.0.1:9100 -- /usr/sbin/nginx -e stderr -p . -c nginx.conf").await;
    let call = |host| format!("meshstore run --service shop -- curl --silent http://{host}/");
    host.expect(&call("front:8000"), "python, called by front").await;
    host.terminate("web").await;
    assert_eq!(host.run(&call("front:8000")).await.unwrap(), "the backup");
    // The failed call must appear in the request metrics, because SLOs count requests.
    let failed = r#"grep '^istio_requests_total.*response_code="503"' | grep 'service_name="web"' | grep -o '[0-9]*$'"#;
    host.expect(&format!("curl --silent 127.0.0.1:9100/metrics | {failed}"), "1").await;
    // A direct response route keeps the port open.
    let direct = "{directResponse: {status: 200, body: {string: maintenance}}}";
    host.apply(&TWO_ROUTES.replace("{route: [{destination: {host: web}}]}", direct)).await;
    host.expect(&call("web:8080"), "maintenance").await;
}

/// The container shares the network namespace of `meshstore run`. Its root file system is one static binary.
#[tokio::test(flavor = "multi_thread")]
async fn a_container_under_podman_serves_and_calls() {
    let Some(mut host) = Host::new(User::Root) else { return };
    let podman = "unshare --mount sh container.sh";
    if let Err(error) = host.run(&format!("mkdir root && cp $(command -v busybox) root && {podman} true")).await {
        return skip(Requirement::PODMAN, &error);
    }
    host.write("root/index.html", "from the container");
    host.start("server", "meshstore server");
    host.serve("web", "--port 8080 -- python3 web.py").await;
    host.expect(
        &format!("meshstore run --service shop -- {podman} wget -qO- http://web:8080/"),
        "python, called by shop",
    )
    .await;
    host.serve(
        "box",
        &format!("--port 8000 -- {podman} sh -c 'trap exit TERM; /busybox httpd -f -p 8000 -h / & wait'"),
    )
    .await;
    host.expect("meshstore run --service shop -- curl --silent http://box:8000/", "from the container").await;
    host.terminate("box").await;
}

const INGRESS: &str = "{apiVersion: networking.istio.io/v1, kind: Gateway, metadata: {name: edge}, spec: {selector: {istio: edge},
 servers: [{port: {number: 8443, name: https, protocol: HTTPS}, hosts: ['*'],
            tls: {mode: MUTUAL, serverCertificate: DIR/alice.crt, privateKey: DIR/alice.key, caCertificates: DIR/ca.crt}}]}}
---
{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: edge},
 spec: {hosts: ['*'], gateways: [edge], http: [{route: [{destination: {host: web}}]}]}}";

#[tokio::test(flavor = "multi_thread")]
async fn a_service_sees_the_client_certificate_from_a_gateway_but_not_from_a_workload() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.start("server", "meshstore server");
    host.serve("web", "--port 8080 -- python3 web.py").await;
    let issue = "openssl req -x509 -newkey rsa:2048 -nodes";
    let leaf = "-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:alice";
    let certificates = format!(
        "{issue} -subj /CN=ca -keyout ca.key -out ca.crt && {issue} -subj /CN=alice {leaf} -keyout alice.key -out alice.crt"
    );
    host.run(&certificates).await.unwrap();
    host.apply(&INGRESS.replace("DIR", host.run("pwd").await.unwrap().trim())).await;
    host.run("meshstore cluster token create default/edge --labels istio=edge > edge.token").await.unwrap();
    let flags = "--trust-bundle credentials/ca.crt --token-file edge.token --service-account edge --labels istio=edge";
    host.start("gateway", &format!("meshstore proxy gateway {flags}"));
    let clients = |flags: &str| {
        format!("curl --silent --http1.1 --insecure --header 'x-forwarded-client-cert: DNS=forged' {flags}/clients")
    };
    host.expect(&clients("--cert alice.crt --key alice.key https://127.0.0.1:8443"), "alice,edge").await;
    host.run("meshstore identity issue default/shop --out shop").await.unwrap();
    host.expect(&clients("--cert shop/tls.crt --key shop/tls.key https://127.0.0.1:8080"), "shop").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_application_keeps_the_transparent_huge_pages_that_its_sidecar_disables() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.start("server", "meshstore server");
    let read = "grep THP_enabled /proc/self/status";
    let direct = host.run(read).await.unwrap();
    host.expect(&format!("meshstore run --service shop -- {read}"), direct.trim()).await;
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
async fn an_application_has_the_address_of_its_host_and_all_ports() {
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

#[tokio::test(flavor = "multi_thread")]
async fn an_application_binds_and_pings_ipv4_and_ipv6_addresses() {
    let Some([mut host, other]) = Host::several(User::Root) else { return };
    host.start("server", "meshstore server");
    let add =
        |address| format!("ip address add {address}/64 dev $(ip -o route show 10.0.0.0/24 | cut -d' ' -f3) nodad");
    let has_ipv6 = host.run(&add("fd00::1")).await.is_ok() && other.run(&add("fd00::2")).await.is_ok();
    let ping = |address: &str, seconds: u8| {
        format!(
            "meshstore run --service shop -- busybox ping -c 1 -W {seconds} {address} | grep -o '[0-9]*% packet loss'"
        )
    };
    host.expect(&ping("10.0.0.2", 10), "0% packet loss").await;
    assert_eq!(host.run(&ping("10.0.0.3", 1)).await.unwrap().trim(), "100% packet loss");
    if has_ipv6 {
        host.expect(&ping("fd00::2", 10), "0% packet loss").await;
        assert_eq!(host.run(&ping("fd00::3", 1)).await.unwrap().trim(), "100% packet loss");
        host.serve("six", "--port 8002 -- python3 -m http.server --bind fd00::1 8002").await;
        host.expect("meshstore run --service shop -- curl -so /dev/null -w '%{http_code}' http://six:8002/", "200")
            .await;
    }
    host.apply(REGISTRY_ONLY).await;
    host.expect(&ping("10.0.0.2", 5), "100% packet loss").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_application_reaches_only_the_allowed_ports_of_its_hosts_loopback() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.start("server", "meshstore server");
    host.start("outside", "python3 transparency.py serve");
    let call = "python3 transparency.py call 127.0.0.1 addresses server_resets half_close refused datagrams";
    host.expect(&format!("{call} | wc -l"), "5").await;
    host.expect("meshstore mesh get services >/dev/null && echo up", "up").await;
    host.apply(REGISTRY_ONLY).await;
    let run = "meshstore run --service shop --allow-host-loopback 7001,7003,7004 --";
    host.expect(&format!("{run} {call}"), host.run(call).await.unwrap().trim()).await;
    // Nothing listens on 7999.
    let refused =
        host.run(&format!("{run} curl -s localhost:7999 localhost:7002 localhost:7002 2>&1; echo $?")).await.unwrap();
    let hints: Vec<_> = refused.lines().filter(|line| line.contains("--allow-host-loopback")).collect();
    assert!(refused.ends_with("\n7\n") && matches!(hints[..], [hint] if hint.contains("loopback 7002")), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_application_restarts_with_the_control_plane_addresses_in_its_state_directory() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.start("server", "meshstore server --listen-mesh-addr 0.0.0.0:15012");
    let run = "meshstore run --service shop --state-dir state --server 10.0.0.1";
    host.expect(&format!("{run}:15012 -- echo started"), "started").await;
    // A standalone server sends no list of members.
    host.run("echo 10.0.0.1:15012 > state/servers").await.unwrap();
    host.expect(&format!("{run}:1 -- echo started"), "started").await;
}

/// Prints how its command has exited, and the first notification on an abstract socket.
const PARENT: &str = "import os, socket, subprocess, sys
notifications = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
notifications.bind('\\0notify')
child = subprocess.Popen(sys.argv[1:], env={**os.environ, 'NOTIFY_SOCKET': '@notify'})
print(child.wait(), notifications.recv(99, socket.MSG_DONTWAIT).decode())
";

#[tokio::test(flavor = "multi_thread")]
async fn a_supervisor_sees_the_signal_and_the_daemon_of_an_application() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.start("server", "meshstore server");
    host.write("parent.py", PARENT);
    let run = "python3 parent.py meshstore run --service shop";
    host.expect(&format!("{run} -- sh -c 'sleep 1; kill -TERM $$'"), "-15 READY=1").await;
    let daemonize = "setsid --fork sh -c 'sleep 2; echo finished'";
    host.expect(&format!("{run} --wait-for-daemon -- {daemonize}"), "finished\n0 READY=1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_reader_of_a_pipe_gets_eof_when_the_application_closes_it() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.start("server", "meshstore server");
    let program = "sh -c 'echo ready; exec >&-; until test -e eof; do sleep 0.1; done'";
    host.expect(&format!("rm -f eof; meshstore run --service shop -- {program} | (cat; touch eof)"), "ready").await;
    let program = "sh -c 'echo ready >&3; exec 3>&-; until test -e eof; do sleep 0.1; done'";
    let run = format!("meshstore run --service shop -- {program} 3>&1 >/dev/null");
    host.expect(&format!("rm -f eof; {run} | (cat; touch eof)"), "ready").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hot_restart_opens_an_inherited_log_again() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.start("server", "meshstore server");
    host.serve("web", "--port 8080 --log-outputs /dev/fd/9 -- python3 web.py 9>log").await;
    host.reload(host.pid("web")).await;
}

const REGISTRY_ONLY: &str = "{apiVersion: networking.istio.io/v1, kind: Sidecar, metadata: {name: default},
 spec: {outboundTrafficPolicy: {mode: REGISTRY_ONLY}}}";

/// Responds to each query with this address, at port 53 of the same.
const NAME_SERVER: &str = "import socket, sys
udp = socket.socket(type=socket.SOCK_DGRAM)
udp.bind((sys.argv[1], 53))
while True:
    query, client = udp.recvfrom(512)
    record = bytes.fromhex('c00c00010001000000000004') + socket.inet_aton(sys.argv[1])
    udp.sendto(query[:2] + bytes.fromhex('81800001000100000000') + query[12:] + record, client)
";

/// Changes the host's resolv.conf, first in place and then by a rename, and waits for the effects. Descriptor 9 is the
/// host's mount namespace.
const CHANGES_RESOLV_CONF: &str = "import socket, subprocess, time
def on_host(script):
    subprocess.run(['nsenter', '--mount=/proc/self/fd/9', 'sh', '-c', script], close_fds=False, check=True)
print(socket.gethostbyname('www.example.'))
on_host('echo nameserver 10.0.0.2 > /etc/resolv.conf')
while (address := socket.gethostbyname('www.example.')) != '10.0.0.2':
    time.sleep(0.1)
print(address)
on_host('echo search edited.example >> /etc/resolv.conf')
while 'cluster.local edited.example' not in open('/etc/resolv.conf').read():
    time.sleep(0.1)
on_host('cd /etc && (cat resolv.conf; echo search corp.example) > next && mv next resolv.conf')
while 'cluster.local corp.example' not in open('/etc/resolv.conf').read():
    time.sleep(0.1)
";

#[tokio::test(flavor = "multi_thread")]
async fn an_application_follows_a_change_of_the_hosts_dns_server() {
    let Some(mut hosts) = Host::several::<2>(User::Root) else { return };
    for (host, address) in hosts.iter_mut().zip(["10.0.0.1", "10.0.0.2"]) {
        host.write("name_server.py", NAME_SERVER);
        host.start("dns", &format!("python3 name_server.py {address}"));
    }
    let [host, _] = &mut hosts;
    host.start("server", "meshstore server");
    host.write("change.py", CHANGES_RESOLV_CONF);
    let configure = "mkdir -p etc && cp -a /etc/alternatives /etc/passwd /etc/ld.so.cache etc && echo nameserver 10.0.0.1 > etc/resolv.conf && \
                     mount --bind etc /etc && exec 9< /proc/self/ns/mnt";
    let run = format!("unshare --mount sh -c '{configure} && meshstore run --service shop -- python3 change.py'");
    host.expect(&run, "10.0.0.1\n10.0.0.2").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lookup_fails_temporarily_while_the_dns_server_is_down() {
    let Some(mut host) = Host::new(User::Root) else { return };
    host.start("server", "meshstore server");
    host.write("resolv.conf", "nameserver 10.0.0.1\n");
    host.write("lookup.py", "import socket; socket.getaddrinfo('www.example.com', 80, socket.AF_INET)");
    for run in ["", "meshstore run --service shop --"] {
        let lookup = format!("mount --bind resolv.conf /etc/resolv.conf && {run} python3 lookup.py");
        host.expect(&format!("unshare --mount sh -c '{lookup}' 2>&1 | grep -o 'Errno -[0-9]*'"), "Errno -3").await;
    }
}

/// Counts the datagrams that its command sends. Option 33 is `SO_RCVBUFFORCE`.
const DATAGRAM_COUNTER: &str = "import socket, subprocess, sys
udp = socket.socket(type=socket.SOCK_DGRAM)
udp.setsockopt(socket.SOL_SOCKET, 33, 16 << 20)
udp.bind(('', 7550))
subprocess.run(sys.argv[1:], check=True)
udp.settimeout(1)
print(sum(len(udp.recv(1)) for _ in range(5000)))
";

#[tokio::test(flavor = "multi_thread")]
async fn a_burst_of_datagrams_arrives_completely() {
    let Some(mut host) = Host::new(User::Root) else { return };
    host.start("server", "meshstore server");
    host.write("count.py", DATAGRAM_COUNTER);
    let burst = "import socket, time; udp = socket.socket(type=socket.SOCK_DGRAM); \
                 [udp.sendto(b'a', ('10.0.0.1', 7550)) for _ in range(5000)]; time.sleep(1)";
    host.expect(&format!("python3 count.py meshstore run --service shop -- python3 -c \"{burst}\""), "5000").await;
}

/// A client uses a socket for each exchange, more than the sidecar has flows. Then 50 of its sockets wait for a
/// response together.
const SHORT_LIVED_SOCKETS: &str = "import socket, subprocess, sys
server = ('10.0.0.1', 7551)
def open_socket(port):
    udp = socket.socket(type=socket.SOCK_DGRAM)
    udp.bind(('', port))
    udp.settimeout(60)
    return udp
if sys.argv[1] == 'call':
    for port in range(20000, 21500):
        with open_socket(port) as udp:
            for _ in range(3):
                udp.sendto(b'a', server)
                udp.recv(1)
    waiting = [open_socket(0) for _ in range(50)]
    [udp.sendto(b'b', server) for udp in waiting]
    sys.exit(print(sum(len(udp.recv(1)) for udp in waiting)))
udp = open_socket(server[1])
client = subprocess.Popen(sys.argv[1:])
for _ in range(4500):
    udp.sendto(*udp.recvfrom(1))
for request in [udp.recvfrom(1) for _ in range(50)]:
    udp.sendto(*request)
client.wait()
";

#[tokio::test(flavor = "multi_thread")]
async fn the_udp_flows_of_closed_sockets_do_not_evict_new_ones() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.start("server", "meshstore server");
    host.write("sockets.py", SHORT_LIVED_SOCKETS);
    host.expect("meshstore mesh get services >/dev/null && echo up", "up").await;
    let call = "python3 sockets.py meshstore run --service shop -- python3 sockets.py call";
    assert_eq!(host.run(call).await.unwrap(), "50\n");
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
async fn the_egress_policy_terminates_a_udp_flow() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.start("server", "meshstore server");
    host.start("outside", "python3 transparency.py serve");
    host.expect("python3 transparency.py call 10.0.0.1 refused addresses | wc -l", "2").await;
    host.expect("meshstore mesh get services >/dev/null && echo up", "up").await;
    host.write("datagrams.py", DATAGRAMS);
    host.start("sender", "meshstore run --service shop -- python3 datagrams.py");
    harness::eventually("a response", || async { host.log("sender").contains("passes").then_some(()) }).await;
    host.apply(REGISTRY_ONLY).await;
    harness::eventually("no response", || async { host.log("sender").contains("blocked").then_some(()) }).await;
}

/// `serve` prints the port of each datagram. `call` uses one socket for an allowed port, another one, and the allowed
/// one again.
const TWO_PORTS: &str = "import select, socket, sys
if sys.argv[1] == 'call':
    udp = socket.socket(type=socket.SOCK_DGRAM)
    for port in 7001, 7002, 7001:
        udp.sendto(b'a', ('10.0.0.1', port))
        port == 7001 and udp.recv(1)
    sys.exit()
servers = [socket.socket(type=socket.SOCK_DGRAM) for _ in range(2)]
for server, port in zip(servers, (7002, 7001)):
    server.bind(('', port))
print('listening', flush=True)
while True:
    server = select.select(servers, [], [])[0][0]
    print(server.getsockname()[1], flush=True)
    server.sendto(*server.recvfrom(1))
";

#[tokio::test(flavor = "multi_thread")]
async fn the_egress_policy_checks_each_port_of_a_udp_flow() {
    let Some([mut first, mut second]) = two_hosts(User::Nobody).await else { return };
    // A workload on the second host claims the first host's address with the forbidden port.
    second
        .start("claim", "meshstore run --service shop --address 10.0.0.1 --port 7002 --health none -- sleep infinity");
    first.expect("meshstore mesh get workloadentries -o name | grep -c shop", "1").await;
    // The address of `web` makes a sidecar of a large mesh ask the control plane about other addresses of that network.
    first.serve("web", "--port 8080 -- python3 web.py").await;
    first
        .apply(
            "{apiVersion: networking.istio.io/v1, kind: ServiceEntry, metadata: {name: allowed},
 spec: {hosts: [allowed.test], addresses: [10.0.0.1], ports: [{number: 7001, name: tcp, protocol: TCP}], resolution: NONE}}",
        )
        .await;
    first.apply(REGISTRY_ONLY).await;
    first.write("ports.py", TWO_PORTS);
    second.write("ports.py", TWO_PORTS);
    first.start("outside", "python3 ports.py serve");
    first.printed("outside", "listening").await;
    second.expect("meshstore run --service shop -- curl --silent 10.0.0.1:15012 | cut -c 1-10", "no service").await;
    for preloaded in [50, 0] {
        let run =
            format!("meshstore run --service shop --limit preloaded-hosts-max={preloaded} -- python3 ports.py call");
        second.run(&run).await.unwrap();
    }
    let all_arrived = || async { (first.log("outside").matches("7001").count() == 4).then_some(()) };
    harness::eventually("four datagrams", all_arrived).await;
    assert!(!first.log("outside").contains("7002"));
}

/// Echoes on the ports 7101 and 7102.
const TCP_ECHO: &str = "import socketserver, threading
class Echo(socketserver.BaseRequestHandler):
    def handle(self):
        while data := self.request.recv(1):
            self.request.send(data)
for port in 7101, 7102:
    threading.Thread(target=socketserver.ThreadingTCPServer(('', port), Echo).serve_forever).start()
threading.Event().wait()
";

/// Uses a connection to each of them, until that to 7101 fails.
const TWO_CONNECTIONS: &str = "import socket, time
def connect(port):
    while (tcp := socket.socket()).connect_ex(('10.0.0.1', port)):
        time.sleep(0.1)
    return tcp
def works(tcp):
    try:
        return tcp.send(b'\\0') and tcp.recv(1) == b'\\0'
    except OSError:
        return False
blocked, declared = connect(7101), connect(7102)
while works(declared) and works(blocked):
    print('passes', flush=True)
    time.sleep(0.1)
print('declared:', works(declared), flush=True)
";

#[tokio::test(flavor = "multi_thread")]
async fn the_egress_policy_terminates_only_the_tcp_connections_that_it_blocks() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.start("server", "meshstore server");
    host.write("echo.py", TCP_ECHO);
    host.write("connections.py", TWO_CONNECTIONS);
    host.start("outside", "python3 echo.py");
    host.expect("meshstore mesh get services >/dev/null && echo up", "up").await;
    host.start("client", "meshstore run --service shop -- python3 connections.py");
    harness::eventually("a response", || async { host.log("client").contains("passes").then_some(()) }).await;
    let entry = "{apiVersion: networking.istio.io/v1, kind: ServiceEntry, metadata: {name: db}, spec: {hosts: [db.example.com],
 addresses: [10.0.0.1], resolution: STATIC, endpoints: [{address: 10.0.0.1}], ports: [{number: 7102, name: tcp, protocol: TCP}]}}";
    host.apply(&format!("{entry}\n---\n{REGISTRY_ONLY}")).await;
    harness::eventually("a reset", || async { host.log("client").contains("declared:").then_some(()) }).await;
    assert!(host.log("client").contains("declared: True"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_ca_of_an_envoy_gateway_asserts_no_identity_of_the_mesh() {
    let Some(mut host) = Host::new(User::Root) else { return };
    host.start("server", "meshstore server");
    host.serve("web", "--port 8080 -- python3 web.py").await;
    let issue = "openssl req -x509 -newkey rsa:2048 -nodes";
    host.run(&format!("{issue} -subj /CN=ca -keyout ca.key -out ca.crt")).await.unwrap();
    let trust_domain =
        "$(openssl x509 -in credentials/ca.crt -noout -ext subjectAltName | grep -o 'spiffe://[^/ ]*' | head -1)";
    for (name, domain) in [("alice", "spiffe://partner.example"), ("mallory", trust_domain)] {
        let leaf = format!(
            "-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=URI:{domain}/ns/default/sa/web"
        );
        host.run(&format!("{issue} -subj /CN={name} {leaf} -keyout {name}.key -out {name}.crt")).await.unwrap();
    }
    let names = host.run("openssl x509 -in mallory.crt -noout -ext subjectAltName").await.unwrap();
    assert!(names.contains("URI:spiffe://"), "{names}");
    host.apply(&INGRESS.replace("DIR", host.run("pwd").await.unwrap().trim())).await;
    host.apply(
        "{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: edge}, spec: {selector: {matchLabels: {istio: edge}},
          rules: [{from: [{source: {principals: [cluster.local/ns/default/sa/web, partner.example/ns/default/sa/web]}}]}]}}",
    )
    .await;
    host.run("meshstore cluster token create default/edge --labels istio=edge > edge.token").await.unwrap();
    let flags = "--trust-bundle credentials/ca.crt --token-file edge.token --service-account edge --labels istio=edge";
    host.start(
        "gateway",
        &format!("meshstore proxy gateway {flags} --envoy {}", harness::tools().join("envoy").display()),
    );
    let call = |name| {
        format!(
            "curl -skf -o /dev/null --cert {name}.crt --key {name}.key https://127.0.0.1:8443/ && echo served || echo denied"
        )
    };
    host.expect(&call("alice"), "served").await;
    assert_eq!(host.run(&call("mallory")).await.unwrap().trim(), "denied");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_git_protocol_is_not_mistaken_for_http() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.start("server", "meshstore server");
    host.run("git init repo && git -C repo -c user.name=a -c user.email=a@b commit --allow-empty -m first")
        .await
        .unwrap();
    host.serve("git", "--port 9418 -- git daemon --export-all --base-path=.").await;
    host.run("meshstore run --service shop -- git clone git://git/repo copy").await.unwrap();
    host.expect("git -C copy log --format=%s", "first").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_domain_does_not_replace_a_service() {
    let Some(mut host) = Host::new(User::Root) else { return };
    host.start("server", "meshstore server");
    host.serve("web", "--port 8080 -- python3 web.py").await;
    host.write("name_server.py", NAME_SERVER);
    host.start("dns", "python3 name_server.py 10.0.0.1");
    host.write("resolv.conf", "nameserver 10.0.0.1\nsearch corp.example\noptions attempts:1\n");
    let flags = "--limit preloaded-hosts-max=0 --limit host-load-timeout=1s";
    let client = format!("meshstore run --service shop {flags} -- sh -c \"echo started; exec sleep infinity\"");
    host.start(
        "client",
        &format!("unshare --mount sh -c 'mount --bind resolv.conf /etc/resolv.conf && exec {client}'"),
    );
    host.printed("client", "started").await;
    let resolve = |name: &str| format!("meshstore exec shop -- getent hosts {name} | cut -d ' ' -f 1");
    host.apply("{apiVersion: v1, kind: Service, metadata: {name: empty}, spec: {clusterIP: None, ports: [{port: 1}]}}")
        .await;
    host.apply(
        "{apiVersion: networking.istio.io/v1, kind: ServiceEntry, metadata: {name: old},
 spec: {hosts: [empty.corp.example], ports: [{number: 1, name: tcp, protocol: TCP}], resolution: DNS}}",
    )
    .await;
    host.expect(&format!("{} | grep -c '^2'", resolve("empty.corp.example")), "1").await;
    for name in ["empty", "empty.default", "empty.default.svc.cluster.local"] {
        let lookup =
            format!("import socket\ntry: print(socket.gethostbyname('{name}'))\nexcept OSError: print('none')");
        host.write("lookup.py", &lookup);
        host.expect("meshstore exec shop -- python3 lookup.py", "none").await;
    }
    host.terminate("server").await;
    host.expect(&resolve("wiki.corp.example"), "10.0.0.1").await;
    assert_ne!(host.run(&resolve("web")).await.unwrap().trim(), "10.0.0.1");
    // The standby configuration lacks these names, but they may belong to a Service that was created since.
    for name in ["newer", "newer.default.svc.cluster.local"] {
        assert_eq!(host.run(&resolve(name)).await.unwrap(), "", "{name}");
    }
}
