//! Authorization: our proxy, Envoy and `meshstore mesh explain` make the same decision, which is the one that Istio's
//! users expect.

use std::net::SocketAddr;

use bytes::Bytes;
use harness::{Mesh, eventually, free_port};
use http::Method;
use http_body_util::{BodyExt, Empty};
use hyper_util::{client::legacy::Client, rt::TokioExecutor};

use super::{
    envoy_binary,
    headers::{start_echo, start_proxy},
};

/// A policy for both workloads, and the requests that test it.
struct Case {
    /// The `MeshConfig`.
    mesh: &'static str,
    action: &'static str,
    /// The items of `rules`.
    rules: &'static str,
    /// Method, path and headers; from a plaintext client if it begins with `plain`. Whether it is allowed.
    requests: &'static [(&'static str, bool)],
}

const CASES: &[Case] = &[
    Case {
        mesh: "",
        action: "ALLOW",
        rules: "
  - from: [{source: {principals: [cluster.local/ns/default/sa/caller]}}]
    to: [{operation: {methods: [GET], paths: [/reports/*]}}]",
        requests: &[
            ("GET /reports/1", true),
            ("GET /reports/1?page=2", true),
            ("POST /reports/1", false),
            ("GET /report", false),
            ("plain GET /reports/1", false),
        ],
    },
    Case {
        mesh: "",
        action: "ALLOW",
        rules: "
  - from: [{source: {principals: [cluster.local/ns/default/sa/caller]}}]
  - to: [{operation: {paths: [/reports/*]}}]",
        requests: &[("GET /other", true), ("plain GET /reports/1", true), ("plain GET /other", false)],
    },
    Case {
        mesh: "",
        action: "DENY",
        rules: "
  - to: [{operation: {paths: [/admin, /admin/*], notMethods: [OPTIONS]}}]",
        requests: &[
            ("GET /admin", false),
            ("GET /admin/x", false),
            ("GET /x/../admin", false),
            ("GET /%61dmin", false),
            ("OPTIONS /admin", true),
            ("GET /administrator", true),
            ("GET /", true),
        ],
    },
    Case {
        mesh: "",
        action: "ALLOW",
        rules: "
  - from: [{source: {namespaces: [def*]}}]
    to: [{operation: {paths: ['/x/{*}', '/y/{**}', '/s/{**}/cart']}}]
  - from: [{source: {namespaces: [other, default-2]}}]",
        requests: &[
            ("GET /x/a", true),
            ("GET /x/a/b", false),
            ("GET /y/", true),
            ("GET /y/a/b", true),
            ("GET /y", false),
            ("GET /s/a/b/cart", true),
            ("GET /s/cart", false),
            ("plain GET /x/a", false),
        ],
    },
    Case {
        mesh: "",
        action: "ALLOW",
        rules: "
  - from: [{source: {serviceAccounts: [other, default/caller]}}]
    when: [{key: 'request.headers[X-Team]', values: [red, blue*], notValues: [blue-2]}]",
        requests: &[
            ("GET / x-team:red", true),
            ("GET / x-team:blue-1", true),
            ("GET / x-team:blue-2", false),
            ("GET / x-team:Red", false),
            ("GET /", false),
        ],
    },
    Case {
        mesh: "",
        action: "DENY",
        rules: "
  - from: [{source: {notPrincipals: ['*']}}]
  - from: [{source: {ipBlocks: [10.0.0.0/8]}}]
  - to: [{operation: {hosts: [ADMIN.example.com]}}]",
        requests: &[("GET /", true), ("plain GET /", false), ("plain GET / host:admin.example.com", false)],
    },
    Case {
        mesh: "",
        action: "ALLOW",
        rules: "
  - when: [{key: source.ip, values: [127.0.0.1]}, {key: destination.port, notValues: ['1']}]
    to: [{operation: {hosts: ['*.example.com']}}]",
        requests: &[("plain GET / host:a.example.com", true), ("plain GET / host:example.com", false)],
    },
    Case {
        mesh: "trustDomainAliases: [old.example]",
        action: "ALLOW",
        rules: "
  - from: [{source: {principals: [old.example/ns/default/sa/caller]}}]
    to: [{operation: {paths: [/principals]}}]
  - from: [{source: {trustDomains: [old.example]}}]
    to: [{operation: {paths: [/domains]}}]
  - from: [{source: {trustDomains: [old.*, '*.example']}}]
    to: [{operation: {paths: [/others]}}]
  - from: [{source: {trustDomains: [clu*], notTrustDomains: ['*.example']}}]
    when: [{key: source.trustDomain, values: ['*'], notValues: [cluster]}]
    to: [{operation: {paths: [/parts]}}]",
        requests: &[
            ("GET /principals", true),
            ("GET /domains", true),
            ("GET /others", false),
            ("GET /parts", true),
            ("plain GET /parts", false),
        ],
    },
    Case {
        mesh: "pathNormalization: {normalization: NONE}",
        action: "DENY",
        rules: "\n  - to: [{operation: {paths: [/a/b]}}]",
        requests: &[("GET /a/b", false), ("GET /x/../a/b", true), ("GET /%61/b", true), ("GET /a//b", true)],
    },
    Case {
        mesh: "pathNormalization: {normalization: MERGE_SLASHES}",
        action: "DENY",
        rules: "\n  - to: [{operation: {paths: [/a/b]}}]",
        requests: &[("GET /x/../a/b", false), ("GET /%61/b", false), ("GET /a//b", false), ("GET /a%2fc", true)],
    },
    Case {
        mesh: "pathNormalization: {normalization: DECODE_AND_MERGE_SLASHES}",
        action: "DENY",
        rules: "\n  - to: [{operation: {paths: [/a/b]}}]",
        requests: &[("GET /a//b", false), ("GET /a%2Fb", false), ("GET /a%5cb", false), ("GET /a%252fb", true)],
    },
    Case { mesh: "", action: "AUDIT", rules: "\n  - {}", requests: &[("GET /", true), ("plain GET /", true)] },
    Case { mesh: "", action: "ALLOW", rules: "\n  - {}", requests: &[("GET /", true), ("plain GET /", true)] },
    Case { mesh: "", action: "DENY", rules: "\n  - {}", requests: &[("GET /", false), ("plain GET /", false)] },
];

/// A proxy of either kind in front of the application.
struct Callee {
    name: &'static str,
    inbound: SocketAddr,
}

#[tokio::test(flavor = "multi_thread")]
async fn our_proxy_and_envoy_make_the_same_decision() {
    let mut mesh = Mesh::start(&["caller"]).await;
    let app = start_echo().await;
    let [ours, envoy] = ["ours", "envoy"].map(|name| Callee { name, inbound: free_port() });
    for (callee, binary) in [(&ours, None), (&envoy, Some(envoy_binary()))] {
        let flags =
            [format!("--inbound=http={}:{}", callee.inbound, app.port()), format!("--labels=app={}", callee.name)];
        start_proxy(&mut mesh, "sidecar", callee.name, binary.as_deref(), &flags).await;
        let service = format!(
            "{{apiVersion: v1, kind: Service, metadata: {{name: {name}}}, spec: {{selector: {{app: {name}}}, \
             ports: [{{name: http, port: 80, targetPort: http}}]}}}}",
            name = callee.name
        );
        mesh.apply_text("service.yaml", &service).await;
    }
    let outbound = free_port();
    start_proxy(&mut mesh, "sidecar", "caller", None, &[format!("--http-outbound={}", outbound.port())]).await;
    for callee in [&ours, &envoy] {
        eventually("the services", || async { (decision(outbound, callee, "GET /").await?).then_some(()) }).await;
    }
    for Case { mesh: mesh_config, action, rules, requests } in CASES {
        let policy = format!(
            "apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: istio, namespace: istio-system}}\n\
             data: {{mesh: '{mesh_config}'}}\n---\n\
             apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: {{name: tried}}\nspec:\n  \
             action: {action}\n  rules:{rules}\n"
        );
        mesh.apply_text("policy.yaml", &policy).await;
        for (request, allowed) in *requests {
            assert_eq!(check_decision(&mesh, request).await, *allowed, "mesh explain: {request} for {policy}");
        }
        for callee in [&ours, &envoy] {
            // A connection that was open before may follow the earlier policy for a moment, so all requests are tried
            // until a whole round is as expected.
            let expected: Vec<_> = requests.iter().map(|(request, allowed)| (*request, Some(*allowed))).collect();
            eventually(&format!("{} makes the decisions {expected:?} for {policy}", callee.name), || async {
                let mut found = Vec::new();
                for (request, _) in *requests {
                    found.push((*request, decision(outbound, callee, request).await));
                }
                (found == expected).then_some(())
            })
            .await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pooled_connection_to_envoy_does_not_keep_the_old_policy() {
    let mut mesh = Mesh::start(&[]).await;
    let app = start_echo().await;
    let envoy = Callee { name: "envoy", inbound: free_port() };
    let flags = [format!("--inbound=http={}:{}", envoy.inbound, app.port())];
    start_proxy(&mut mesh, "sidecar", envoy.name, Some(&envoy_binary()), &flags).await;
    let on_new_connection = || decision(envoy.inbound, &envoy, "plain GET /");
    eventually("Envoy", || async { on_new_connection().await?.then_some(()) }).await;
    let pool = Client::builder(TokioExecutor::new()).build_http::<Empty<Bytes>>();
    let on_pooled_connection = || async {
        let response = pool.get(format!("http://{}/", envoy.inbound).parse().unwrap()).await.ok()?;
        let status = response.status().as_u16();
        response.into_body().collect().await.ok()?;
        Some(status)
    };
    assert_eq!(on_pooled_connection().await, Some(200));

    let deny_all = "{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: none}, spec: {}}";
    mesh.apply_text("policy.yaml", deny_all).await;
    eventually("the policy", || async { (!on_new_connection().await?).then_some(()) }).await;
    // Envoy closes a draining connection by its next response.
    on_pooled_connection().await;
    assert_eq!(on_pooled_connection().await, Some(403));
}

/// What `mesh explain` decides for a request to our proxy.
async fn check_decision(mesh: &Mesh, request: &str) -> bool {
    let plain = request.strip_prefix("plain ");
    let (words, headers): (Vec<_>, Vec<_>) = plain.unwrap_or(request).split(' ').partition(|word| !word.contains(':'));
    let line = words.join(" ");
    let from = if plain.is_some() { "outside" } else { "caller" };
    let mut flags = vec!["explain", from, "ours", &line, "--ip=127.0.0.1"];
    flags.extend(headers.iter().flat_map(|header| ["-H", header]));
    let found = mesh.mesh(&flags).await;
    assert!(found.is_ok() || found == Err(String::new()), "{found:?}");
    found.is_ok()
}

/// Whether a request is allowed; `None` if no policy decided. `outbound`: the proxy of the caller.
async fn decision(outbound: SocketAddr, callee: &Callee, request: &str) -> Option<bool> {
    let client = Client::builder(TokioExecutor::new()).build_http::<Empty<Bytes>>();
    let plain = request.strip_prefix("plain ");
    let address = if plain.is_some() { callee.inbound } else { outbound };
    let mut words = plain.unwrap_or(request).split(' ');
    let method: Method = words.next()?.parse().ok()?;
    let request = http::Request::builder().method(method).uri(format!("http://{address}{}", words.next()?));
    let headers: Vec<_> = words.filter_map(|word| word.split_once(':')).collect();
    let host = headers.iter().find(|(name, _)| *name == "host").map_or(callee.name, |(_, host)| host);
    let others = headers.iter().filter(|(name, _)| *name != "host");
    let request = others.fold(request.header("host", host), |request, (name, value)| request.header(*name, *value));
    match client.request(request.body(Empty::new()).ok()?).await.ok()?.status().as_u16() {
        200 => Some(true),
        403 => Some(false),
        _ => None,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn envoy_denies_methods_in_lower_case_and_resumes_no_session() {
    let mut mesh = Mesh::start(&[]).await;
    let app = start_echo().await;
    let inbound = free_port();
    let deny = "{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: no-delete},
                 spec: {action: DENY, rules: [{to: [{operation: {methods: [DELETE]}}]}]}}";
    mesh.apply_text("policy.yaml", deny).await;
    let flags = [format!("--inbound=http2={inbound}:{}", app.port())];
    start_proxy(&mut mesh, "sidecar", "envoy", Some(&envoy_binary()), &flags).await;
    let client = Client::builder(TokioExecutor::new()).http2_only(true).build_http::<Empty<Bytes>>();
    let status = async |method: &str| {
        let request = http::Request::builder().method(method).uri(format!("http://{inbound}/"));
        Some(client.request(request.body(Empty::new()).unwrap()).await.ok()?.status().as_u16())
    };
    assert_ne!(eventually("Envoy", || status("GET")).await, 403);
    assert_eq!(status("delete").await, Some(403));

    mesh.command("identity", &["issue", "default/shop", "--out", "shop"]).await.unwrap();
    let connect = format!(
        "for session in -sess_out -sess_in; do true | openssl s_client -connect {inbound} -alpn h2 -tls1_2 \
         -cert shop/tls.crt -cert_chain shop/tls.crt -key shop/tls.key $session session 2>&1; done"
    );
    let output = tokio::process::Command::new("sh").args(["-c", &connect]).current_dir(mesh.path("")).output().await;
    let output = String::from_utf8_lossy(&output.unwrap().stdout).into_owned();
    assert!(output.contains("New, TLSv1.2") && !output.contains("Reused") && !output.contains("alert"), "{output}");
}
