//! Proxyless gRPC, with grpc-go and grpcio as clients and as servers. `programs/grpc_echo.py` describes both
//! applications.

use harness::{eventually, quick_or_long, tools};
use serde_json::{Value, json};

use super::host::{Host, User};
use crate::book::{blocks, matches_pattern, page};

const GO: &str = "grpc-echo";
/// The HTTP ports of the clients in Go and in Python.
const CLIENTS: [u16; 2] = [8001, 8002];

const SERVICE: &str = "
{apiVersion: v1, kind: Service, metadata: {name: echo}, spec: {selector: {app: echo}, ports: [{name: grpc, port: 80, targetPort: grpc}]}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: echo}
spec:
  host: echo
  subsets:
  - {name: go, labels: {version: go}}
  - {name: python, labels: {version: python}}
  - {name: sticky, labels: {app: echo}, trafficPolicy: {loadBalancer: {consistentHash: {httpHeaderName: user}}, outlierDetection: {interval: 1s}}}
  - {name: impostor, labels: {app: echo}, trafficPolicy: {tls: {mode: ISTIO_MUTUAL, subjectAltNames: ['spiffe://cluster.local/ns/default/sa/bank']}}}
";

const ROUTES: &str = "
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: echo}
spec:
  hosts: [echo]
  http:
  - {match: [{uri: {exact: /echo.Echo/Slow}}], timeout: 20ms, route: [{destination: {host: echo}}]}
  - {match: [{uri: {regex: .*/Flaky}}], retries: {attempts: 3, retryOn: unavailable, backoff: 1ms}, route: [{destination: {host: echo, subset: go}}]}
  - {match: [{uri: {regex: .*/Fault}}], fault: {abort: {grpcStatus: DATA_LOSS, percentage: {value: 100}}}, route: [{destination: {host: echo}}]}
  - {match: [{uri: {regex: .*/Sticky}}], route: [{destination: {host: echo, subset: sticky}}]}
  - {match: [{uri: {regex: .*/Impostor}}], route: [{destination: {host: echo, subset: impostor}}]}
  - {match: [{uri: {regex: .*/Missing}}], route: [{destination: {host: echo, subset: missing}}]}
  - match: [{uri: {regex: .*/Split}}]
    timeout: 900ms
    route: [{destination: {host: echo, subset: go}, weight: 50}, {destination: {host: echo, subset: python}, weight: 50}]
  - {match: [{withoutHeaders: {user: {exact: ann}}}], route: [{destination: {host: echo, subset: go}}]}
  - route: [{destination: {host: echo, subset: python}}]
";

const GRPC_ROUTE: &str = "
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata: {name: echo}
spec:
  parentRefs: [{group: '', kind: Service, name: echo}]
  rules: [{matches: [{method: {service: echo.Echo, method: Name}}], backendRefs: [{name: late, port: 7003}]}]
";

const GATEWAY: &str = "
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: edge}
spec: {selector: {istio: edge}, servers: [{port: {number: 8080, name: grpc, protocol: GRPC}, hosts: ['*']}]}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: edge}
spec: {hosts: ['*'], gateways: [edge], http: [{route: [{destination: {host: echo}}]}]}
";

/// The directory of the Python that has grpcio.
fn python_dir() -> String {
    tools().with_file_name("venv/streams/bin").display().to_string()
}

fn python() -> String {
    format!("{}/python grpc_echo.py", python_dir())
}

async fn with_server(user: User) -> Option<Host> {
    let mut host = Host::new(user)?;
    host.install(&tools().join(GO));
    host.start("server", "meshstore server");
    eventually("the server", || async { host.run("meshstore mesh get services").await.ok() }).await;
    Some(host)
}

/// A mesh with a server of `echo` and a client in each language.
async fn with_applications() -> Option<Host> {
    let mut host = with_server(User::Root).await?;
    host.apply(SERVICE).await;
    for (name, program, port, client) in [("go", GO, 7001, CLIENTS[0]), ("python", &python(), 7002, CLIENTS[1])] {
        let run = "meshstore run --proxyless --service";
        host.start(name, &format!("{run} echo --version {name} --port {port} -- {program} serve {port} {name}"));
        host.start(&format!("{name}-client"), &format!("{run} shop -- {program} client {client}"));
    }
    expect(&host, "echo:80/Name", "go python").await;
    Some(host)
}

/// Waits until the calls of both clients have these outcomes.
async fn expect(host: &Host, call: &str, outcomes: &str) {
    for port in CLIENTS {
        host.expect(&format!("curl -sS -m 10 '127.0.0.1:{port}/{call}'"), outcomes).await;
    }
}

fn policy(kind: &str, spec: &str) -> String {
    format!("{{apiVersion: security.istio.io/v1, kind: {kind}, metadata: {{name: echo}}, spec: {{{spec}}}}}")
}

/// The only test here that needs no Go toolchain, so that `make test` can run it.
#[tokio::test(flavor = "multi_thread")]
async fn a_python_client_calls_a_python_server() {
    let Some(mut host) = Host::new(User::Root) else { return };
    host.start("server", "meshstore server");
    host.serve("echo", &format!("--proxyless --port 7002 -- {} serve 7002 python", python())).await;
    host.start("client", &format!("meshstore run --proxyless --service shop -- {} client 8002", python()));
    host.expect("curl -sS -m 10 127.0.0.1:8002/echo:7002/Name", "python").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn open_channels_follow_routes_and_endpoints() {
    let Some(mut host) = with_applications().await else { return };
    expect(&host, "echo:80/Flaky", "go python unavailable").await;
    host.apply(ROUTES).await;
    for (call, outcomes) in [
        ("Name", "go"),
        ("Name?user=bob", "go"),
        ("Name?user=ann", "python"),
        ("Split", "go python"),
        ("Slow", "deadlineexceeded"),
        ("Flaky", "go"),
        ("Fault", "dataloss"),
        ("Impostor", "unavailable"),
        ("Missing", "unavailable"),
    ] {
        expect(&host, &format!("echo:80/{call}"), outcomes).await;
    }
    for port in CLIENTS {
        host.expect(&format!("curl -sS '127.0.0.1:{port}/echo:80/Sticky?user=[1-10]' | sort -u"), "go\npython").await;
        // Each target has an xDS stream of its own.
        host.expect(&format!("curl -sS '127.0.0.1:{port}/unknown-[1-10]/Name' | sort -u"), "unavailable").await;
    }
    let synced = || async {
        let status: Value = serde_json::from_str(&host.run("meshstore mesh status -o json").await.ok()?).ok()?;
        let all = status["proxies"].as_array()?;
        (all.len() == 4 && all.iter().all(|one| one["kind"] == "proxyless" && one["config"] == "synced")).then_some(())
    };
    eventually("one synced row for each workload", synced).await;
    let routes =
        host.run("meshstore mesh proxy-config $(meshstore mesh status | grep -om1 '^default/shop[^ ]*') routes").await;
    assert!(routes.as_ref().is_ok_and(|routes| routes.contains("echo.default")), "{routes:?}");
    assert!(!host.log("go-client").contains("closed an xDS stream"));

    expect(&host, "late:7003/Name", "unavailable").await;
    host.terminate("server").await;
    expect(&host, "echo:80/Name", "go").await;
    host.start("server", "meshstore server");
    host.serve("late", "--proxyless --user nobody --port 7003 -- grpc-echo serve 7003 late").await;
    expect(&host, "late:7003/Name", "late").await;
    host.apply(GRPC_ROUTE).await;
    expect(&host, "echo:80/Name", "late").await;
    host.run("meshstore mesh delete service late").await.unwrap();
    expect(&host, "late:7003/Name", "unavailable").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn servers_follow_policies_and_deny_what_grpc_cannot_enforce() {
    let Some(host) = with_applications().await else { return };
    let plaintext = "echo $(grpc-echo call 127.0.0.1:7001 Name) $(grpc-echo call 127.0.0.1:7002 Name)";
    host.expect(plaintext, "unavailable unavailable").await;
    host.run("meshstore identity issue default/shop --out tls && head -c 5 /dev/zero > message").await.unwrap();
    for (name, status) in [("tls/tls", 0), ("credentials/admin", 7)] {
        let call = format!(
            "curl -ski --cert {name}.crt --key {name}.key -H te:trailers -H content-type:application/grpc --data-binary @message \
             'https://127.0.0.1:[7001-7002]/echo.Echo/Name' | grep -ac 'grpc-status: {status}'"
        );
        host.expect(&call, "2").await;
    }
    for (action, rule, allowed, denied) in [
        ("ALLOW", "from: [{source: {serviceAccounts: [shop]}}], to: [{operation: {paths: ['*/A']}}]", "A", "B"),
        (
            "DENY",
            "from: [{source: {notNamespaces: [bank]}}], to: [{operation: {paths: ['*/A'], methods: [POST]}}]",
            "B",
            "A",
        ),
        (
            "DENY",
            "from: [{source: {ipBlocks: [127.0.0.0/8, 10.0.0.0/8]}}], to: [{operation: {paths: ['*/B'], hosts: ['ECHO*']}}]",
            "A",
            "B",
        ),
        ("DENY", "when: [{key: 'request.headers[User]', values: ['*']}]", "B", "B?user="),
        (
            "DENY",
            "when: [{key: 'request.headers[user]', values: [eve]}]",
            "A?user=ann&user=steve",
            "A?user=ann&user=eve&user=bob",
        ),
        ("DENY", "from: [{source: {requestPrincipals: [a/b]}}], to: [{operation: {paths: ['*/A']}}]", "B", "A"),
    ] {
        host.apply(&policy("AuthorizationPolicy", &format!("action: {action}, rules: [{{{rule}}}]"))).await;
        expect(&host, &format!("echo:80/{denied}"), "permissiondenied").await;
        expect(&host, &format!("echo:80/{allowed}"), "go python").await;
    }
    assert!(host.log("go").contains("ns[default]-policy[echo]-rule[0]"), "{}", host.log("go"));

    host.apply(&policy("PeerAuthentication", "mtls: {mode: DISABLE}")).await;
    host.expect(plaintext, "go python").await;
    expect(&host, "echo:80/Name", "go python").await;

    host.write("jwt.yaml", &policy("RequestAuthentication", "jwtRules: [{issuer: a, jwksUri: 'https://a.invalid/'}]"));
    for command in ["analyze --live", "apply -f"] {
        let output = host.run(&format!("meshstore mesh {command} jwt.yaml 2>&1 || true")).await.unwrap();
        assert!(
            ["jwt.yaml:1", "spec.jwtRules", "denies all calls"].iter().all(|part| output.contains(part)),
            "{output}"
        );
    }
    expect(&host, "echo:80/Name", "permissiondenied").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn applications_follow_a_rotation_of_the_ca() {
    let Some(mut host) = with_applications().await else { return };
    let followed = host.run("meshstore identity rotate --follow=90").await.unwrap();
    assert!(followed.contains("is removed: it is no longer trusted"), "{followed}");
    // These workloads have only the new root, and a certificate of it.
    host.serve("late", "--proxyless --port 7003 -- grpc-echo serve 7003 late").await;
    expect(&host, "late:7003/Name", "late").await;
    host.start("new-client", "meshstore run --proxyless --service cart -- grpc-echo client 8003");
    host.expect("curl -sS 127.0.0.1:8003/echo/Name", "go python").await;

    let revoked = host.run("meshstore identity revoke default/late --reason=test 2>&1").await.unwrap();
    assert!(revoked.contains("proxyless gRPC workloads accept a revoked certificate"), "{revoked}");
    expect(&host, "late:7003/Name", "unavailable").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn proxyless_workloads_and_proxies_call_each_other() {
    let Some(mut host) = with_applications().await else { return };
    host.serve("ours", "--port 7003 -- grpc-echo serve 7003 ours").await;
    expect(&host, "ours:7003/Name", "ours").await;
    let both = |target| format!("for call in 1 2 3 4 5 6 7 8; do grpc-echo call {target} Name; done | sort -u");
    host.expect(&format!("meshstore run --service cart -- sh -c '{}'", both("echo:80")), "go\npython").await;
    // grpc-go closes the connection of a sidecar that pings it during a long call.
    host.serve("idle", "--proxyless --port 7004 -- grpc-echo serve 7004 idle").await;
    let method = quick_or_long("Name", "Slow");
    host.expect(&format!("meshstore run --service cart -- grpc-echo call idle:7004 {method}"), "idle").await;

    host.apply(&format!("{GATEWAY}---{}", SERVICE.replace("echo", "envoy"))).await;
    host.start("app", "grpc-echo serve 7005 envoy");
    for (role, name, label, flags) in [
        ("sidecar", "envoy", "app=envoy", "--inbound grpc=0.0.0.0:17005:7005:grpc"),
        ("gateway", "edge", "istio=edge", ""),
    ] {
        host.run(&format!("meshstore cluster token create default/{name} --labels {label} > {name}.token"))
            .await
            .unwrap();
        let identity = format!(
            "--trust-bundle credentials/ca.crt --token-file {name}.token --service-account {name} --labels {label}"
        );
        let envoy = tools().join("envoy");
        host.start(
            name,
            &format!("meshstore proxy {role} --envoy {} --admin 127.0.0.1:0 {identity} {flags}", envoy.display()),
        );
    }
    expect(&host, "envoy:80/Name", "envoy").await;
    host.expect(&both("127.0.0.1:8080"), "go\npython").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_with_its_own_bootstrap_file_needs_no_agent() {
    let Some(mut host) = with_server(User::Root).await else { return };
    host.serve("echo", "--proxyless --port 7001 -- grpc-echo serve 7001 go").await;
    host.run("meshstore identity issue default/shop --out tls").await.unwrap();
    let page = page("tasks/proxyless-grpc.md");
    let mut bootstrap: Value =
        serde_json::from_str(blocks(&page).find(|(info, _)| *info == "json").unwrap().1).unwrap();
    bootstrap["xds_servers"][0]["server_uri"] = json!("localhost:15012");
    host.write("bootstrap.json", &bootstrap.to_string());
    for program in [GO, &python()] {
        host.expect(&format!("GRPC_XDS_BOOTSTRAP=bootstrap.json {program} call xds:///echo:7001 Name"), "go").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_agent_needs_no_root_and_leaves_nothing_behind() {
    let Some(mut host) = with_server(User::Nobody).await else { return };
    let run = "meshstore run --proxyless --service shop";
    let program = "cd $(dirname $GRPC_XDS_BOOTSTRAP); pwd; stat -c %a . certs/key.pem; exit 7";
    let output = host.run(&format!("{run} -- sh -c '{program}'; echo $?")).await.unwrap();
    let (dir, modes_and_status) = output.trim().split_once('\n').unwrap();
    assert_eq!(modes_and_status, "700\n600\n7");
    assert!(!std::path::Path::new(dir).exists());
    for flags in ["--udp-port 53", "--capture namespace", "--port 1-2", "--port 1 --health grpc"] {
        assert!(host.run(&format!("{run} {flags} -- true")).await.unwrap_err().contains("proxyless"), "{flags}");
    }

    // This server ignores the TLS settings of its listener.
    let program = "grpc-echo serve-without-credentials 7001 go & trap \"meshstore mesh get workloadentries > entries; kill $!\" TERM; wait";
    host.serve("careless", &format!("--proxyless --port 7001 -- sh -c '{program}'")).await;
    host.expect("grpc-echo call 127.0.0.1:7001 Name", "permissiondenied").await;
    host.terminate("careless").await;
    assert!(!host.run("cat entries").await.unwrap().contains("careless"), "it is deregistered before its SIGTERM");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_of_the_book_works_as_written() {
    let Some(host) = with_server(User::Root).await else { return };
    let page = page("tasks/proxyless-grpc.md");
    let mut commands = Vec::new();
    for (info, text) in blocks(&page) {
        commands.extend((info == "sh").then_some(text));
        if let Some((_, name)) = info.split_once(' ') {
            host.write(name, text);
        }
    }
    host.write("task.sh", &commands.join("\n"));
    let run = format!("PATH={}:$PATH timeout 120 bash -e task.sh > output 2>&1; cat output", python_dir());
    let output = host.run(&run).await.unwrap();
    let mut printed = output.lines();
    for line in blocks(&page).filter(|(info, _)| *info == "text").flat_map(|(_, text)| text.lines()) {
        assert!(printed.any(|printed| matches_pattern(printed, line)), "{line:?} is missing in:\n{output}");
    }
}
