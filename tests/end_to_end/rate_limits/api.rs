//! API products, keys, quotas and usage.

use bytes::Bytes;
use harness::eventually;
use http::Request;
use http_body_util::{BodyExt, Empty};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use proto::ratelimit::{GetUsageRequest, Usage};
use sha2::{Digest, Sha256};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

use super::{Gateways, await_coordinator, bearer, bearer_of, limit, send, statuses, try_send};
use crate::envoy::headers::start_echo;

const PRODUCTS: &str = "
apiVersion: meshstore.io/v1
kind: ApiProduct
metadata: {name: free}
spec:
  hosts: [api.test, '*.wild.test']
  credentials: {header: x-api-key, query: key, cookie: key, jwtClaim: sub}
  operations: [{name: order, methods: [GET], path: '/v1/orders/{id}'}, {path: '/docs/**', anonymous: true}]
  quota: {requests: 1000, per: month}
---
apiVersion: meshstore.io/v1
kind: ApiProduct
metadata: {name: pro}
spec: {hosts: [api.test], operations: [{name: all, path: '/v1/**'}]}
";

/// A client whose key is its name, twice.
fn client(name: &str, spec: &str) -> String {
    let hash = const_hex::encode(Sha256::digest(name.repeat(2)));
    format!(
        "---\n{{apiVersion: meshstore.io/v1, kind: ApiClient, metadata: {{name: {name}}}, spec: {{{spec}}}}}\n\
         ---\n{{apiVersion: meshstore.io/v1, kind: ApiKey, metadata: {{name: {name}}}, spec: {{client: {name}, sha256: '{hash}'}}}}\n"
    )
}

fn product(name: &str, spec: &str) -> String {
    format!("---\n{{apiVersion: meshstore.io/v1, kind: ApiProduct, metadata: {{name: {name}}}, spec: {{{spec}}}}}\n")
}

const ORDER: &str = "GET api.test/v1/orders/7";
const ANN: (&str, &str) = ("x-api-key", "annann");

#[tokio::test(flavor = "multi_thread")]
async fn only_a_client_with_a_product_reaches_an_operation() {
    let mut gateways = Gateways::start().await;
    let expired =
        client("old", "products: [free]").replace("client: old,", "client: old, expires: '2020-01-01T00:00:00Z',");
    let clients = [
        client("ann", "products: [free], jwt: [{issuer: id, value: ann}]"),
        client("bob", "products: [free, pro]"),
        client("eve", "products: [free], suspended: true"),
        expired,
    ];
    gateways.apply(&(PRODUCTS.to_owned() + &clients.concat())).await;
    await_coordinator(&gateways.mesh).await;
    let ann = bearer("ann");
    let unknown = bearer("annann");
    for to in gateways.both() {
        for (line, headers, expected) in [
            ("GET other.test/v1/orders/7", &[][..], 200),
            (ORDER, &[], 401),
            ("GET API.test.:80/v1/orders/7", &[], 401),
            ("GET a.b.wild.test/v1/orders/7", &[], 401),
            (ORDER, &[("x-api-key", "made up")], 401),
            (ORDER, &[("x-api-key", "oldold")], 401),
            (ORDER, &[("x-api-key", "eveeve")], 403),
            (ORDER, &[("authorization", &ann)], 200),
            (ORDER, &[("authorization", &unknown)], 401),
            ("GET api.test/docs/a%20b", &[], 200),
            ("GET api.test/;x/docs/a", &[], 401),
            ("GET api.test/docs/../v1/orders/7", &[], 401),
            ("GET api.test/docs/..%2fv1/orders/7", &[], 401),
            ("GET api.test/v1/orders/..%2freports", &[ANN], 403),
            ("GET api.test/v1/reports", &[ANN], 403),
            ("DELETE api.test/v1/orders/7", &[ANN], 403),
            ("DELETE api.test/v1/orders/7", &[("x-api-key", "bobbob")], 200),
        ] {
            assert_eq!(send(to, line, headers).await.status, expected, "{to} {line} {headers:?}");
        }
        let forged = ("x-api-client", "bob");
        for (query, header) in [
            ("a=1", ANN),
            ("key=annann&a=1", forged),
            ("k%65y=annann&a=1&%6Bey=annann", forged),
            ("a=1", ("cookie", "b=2; key=annann")),
        ] {
            let seen = send(to, &format!("{ORDER}?{query}"), &[header, forged]).await.body;
            let expected = ["x-api-client: ann\n", "x-api-product: free\n", "x-target: /v1/orders/7?a=1\n"];
            assert!(expected.iter().all(|line| seen.contains(line)), "{to} {seen}");
            assert!(!seen.contains("annann") && !seen.contains("bob"), "{to} {seen}");
        }
        for line in ["GET api.test/docs", "GET other.test/"] {
            assert!(!send(to, line, &[forged]).await.body.contains("bob"), "{to} {line}");
        }
        for (key, is_named) in [("annann", true), ("eveeve", false), ("made up", false)] {
            let response = send(to, "GET api.test/docs", &[("x-api-key", key)]).await;
            assert_eq!(response.status, 200, "{to} {key}");
            assert_eq!(response.body.contains("x-api-client"), is_named, "{to} {key}");
        }
        for host in ["api.test:x", "api%2etest", "api.test,x", "x@api.test"] {
            let response = try_send(to, &format!("GET {host}/v1/orders/7"), &[]).await;
            assert!(response.is_none_or(|response| response.status >= 400), "{to} {host}");
        }
    }

    gateways.mesh.mesh(&["delete", "apikey", "ann"]).await.unwrap();
    gateways.mesh.mesh(&["delete", "apiproduct", "pro"]).await.unwrap();
    for to in gateways.both() {
        for (line, key, expected) in [(ORDER, "annann", 401), ("GET api.test/v1/reports", "bobbob", 403)] {
            let is_denied =
                || async { (try_send(to, line, &[("x-api-key", key)]).await?.status == expected).then_some(()) };
            eventually(&format!("{to} denies {key}"), is_denied).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_concrete_path_of_another_product_wins_over_a_parameter() {
    let mut gateways = Gateways::start().await;
    let resources = [
        product("gold", "hosts: [api.test], operations: [{methods: [GET], path: /v1/orders/admin}]"),
        product("shadow", "hosts: [api.test], dryRun: true, operations: [{path: /v1/orders/7}]"),
        product("both", "hosts: [api.test], operations: [{path: '/v1/orders/{id}'}, {path: '/**'}]"),
        client("ann", "products: [free]"),
        client("bob", "products: [pro]"),
        client("cat", "products: [free, gold]"),
        client("dan", "products: [both]"),
    ];
    gateways.apply(&(PRODUCTS.to_owned() + &resources.concat())).await;
    await_coordinator(&gateways.mesh).await;
    for to in gateways.both() {
        for (id, key, expected) in [
            ("7", "annann", 200),
            ("admin", "annann", 403),
            ("ADMIN;a", "annann", 403),
            ("%61dmin", "annann", 403),
            ("%2561dmin", "annann", 403),
            ("admin", "bobbob", 200),
            ("admin", "catcat", 200),
            ("admin", "dandan", 200),
        ] {
            let status = send(to, &format!("GET api.test/v1/orders/{id}"), &[("x-api-key", key)]).await.status;
            assert_eq!(status, expected, "{to} {id} {key}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_editor_grants_no_client_access_to_a_host_that_another_namespace_protects() {
    let mut gateways = Gateways::start().await;
    let grant = "---\n{apiVersion: meshstore.io/v1, kind: EditorGrant, metadata: {name: ed}, spec: {hostnames: ['*.ed.test']}}\n";
    let own = product("own", "hosts: [a.ed.svc.cluster.local, a.ed.test]") + &client("eve", "products: [own]") + grant;
    let own = own.replace("metadata: {", "metadata: {namespace: ed, ");
    for (all, expected) in [("hosts: ['*'], dryRun: true", 200), ("hosts: ['*']", 401)] {
        gateways.apply(&(product("all", all) + &own)).await;
        for to in gateways.both() {
            let key = [("x-api-key", "eveeve")];
            assert_eq!(send(to, "GET a.ed.svc.cluster.local/", &key).await.status, expected, "{to} {all}");
            assert_eq!(send(to, "GET a.ed.svc.cluster.local/", &[]).await.status, 401, "{to} {all}");
            assert_eq!(send(to, "GET a.ed.test/", &key).await.status, 200, "{to} {all}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_cannot_forge_a_header_with_underscores() {
    let mut gateways = Gateways::start().await;
    let settings =
        "---\n{apiVersion: meshstore.io/v1, kind: ProxySettings, metadata: {name: all}, spec: {headers: {request:
                    {set: {x-set-here: ours}, copy: [{from: x-absent, to: x-copy}], remove: [x-gone]}}}}\n";
    gateways.apply(&format!("{PRODUCTS}{settings}")).await;
    let forged = ["x_api_client", "x-api_product", "x_set-here", "x_copy", "x_gone"].map(|name| (name, "forged"));
    for to in gateways.both() {
        for line in ["GET api.test/docs", "GET other.test/"] {
            let seen = send(to, line, &[&forged[..], &[("x_other", "kept")]].concat()).await.body;
            assert!(seen.contains("x-set-here: ours\n") && seen.contains("x_other: kept\n"), "{to} {seen}");
            assert!(!seen.contains("forged"), "{to} {seen}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_policy_or_limit_trusts_a_spoofed_client_header() {
    let mut gateways = Gateways::start().await;
    let when = "when: [{key: 'request.headers[x-api-client]', notValues: [vip]}]";
    let policy = format!(
        "---\n{{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {{name: admin}},
          spec: {{action: DENY, rules: [{{to: [{{operation: {{paths: [/v1/admin]}}}}], {when}}}]}}}}\n"
    );
    let limit = limit(
        "others",
        &format!("requests: 1, per: hour, rules: [{{to: [{{operation: {{hosts: [api.test]}}}}], {when}}}]"),
    );
    let clients = client("ann", "products: [pro]") + &client("vip", "products: [pro]");
    let route = "---\n{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: vip}, spec: {hosts: [api.test],
        gateways: [first, second], http: [{match: [{headers: {x-api-client: {exact: vip}}}], directResponse: {status: 202}},
                                        {route: [{destination: {host: app.test}}]}]}}";
    gateways.apply(route).await;
    gateways.apply(&format!("{PRODUCTS}{clients}{policy}{limit}")).await;
    let forged = [ANN, ("x-api-client", "vip")];
    for to in gateways.both() {
        assert_eq!(statuses(to, "GET api.test/v1/admin", &forged).await, [403], "{to}");
        assert_eq!(statuses(to, ORDER, &forged).await, [200, 429], "{to}");
        assert_eq!(statuses(to, ORDER, &[("x-api-key", "vipvip")]).await, [200, 200], "{to}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_or_expired_key_loses_its_open_stream() {
    let mut gateways = Gateways::start().await;
    let app = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let silent = format!(
        "---\n{{apiVersion: networking.istio.io/v1, kind: ServiceEntry, metadata: {{name: silent}}, spec: {{hosts: [silent.test],
          resolution: STATIC, ports: [{{number: {}, name: http}}], endpoints: [{{address: 127.0.0.1}}]}}}}\n\
         ---\n{{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {{name: silent}}, spec: {{hosts: [api.test],
          gateways: [first], http: [{{route: [{{destination: {{host: silent.test}}}}]}}]}}}}\n",
        app.local_addr().unwrap().port()
    );
    let clients = client("ann", "products: [free]") + &client("bob", "products: [free]");
    // Applied separately, so that the route has propagated before the next change takes effect.
    gateways.apply(&silent).await;
    gateways.apply(&format!("{PRODUCTS}{clients}")).await;
    await_coordinator(&gateways.mesh).await;
    let open = async |key: &'static str| {
        let to = gateways.first;
        let response = tokio::spawn(async move { send(to, ORDER, &[("x-api-key", key)]).await.status });
        let (mut upstream, _) = app.accept().await.unwrap();
        upstream.read_u8().await.unwrap();
        (response, upstream)
    };
    let (of_ann, _held) = open("annann").await;
    let (of_bob, mut upstream) = open("bobbob").await;
    gateways.mesh.mesh(&["delete", "apikey", "ann"]).await.unwrap();
    assert_eq!(of_ann.await.unwrap(), 401);
    upstream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
    assert_eq!(of_bob.await.unwrap(), 204);

    // The application never responds, so only the expiry terminates the request.
    let expires = (chrono::Utc::now() + std::time::Duration::from_secs(3)).to_rfc3339();
    let expiring = format!("client: bob, expires: '{expires}',");
    gateways.mesh.apply_text("bob.yaml", &client("bob", "products: [free]").replace("client: bob,", &expiring)).await;
    assert_eq!(send(gateways.first, ORDER, &[("x-api-key", "bobbob")]).await.status, 401);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quota_and_the_usage_are_exact_over_a_restart() {
    let mut gateways = Gateways::start().await;
    gateways.apply(&(PRODUCTS.to_owned() + &client("ann", "products: [free], quota: {requests: 5, per: month}"))).await;
    await_coordinator(&gateways.mesh).await;
    let Gateways { mut mesh, first, second, .. } = gateways;
    let usage = async |mesh: &harness::Mesh, expected: &[(u32, u64)]| {
        let by = vec!["status".to_owned()];
        let all = GetUsageRequest { from: "2000-01-01".into(), to: "9999-01-01".into(), namespace: String::new(), by };
        let is_stored = || async {
            let rows = mesh.administrator().api_usage(all.clone()).await.ok()?;
            rows.iter()
                .map(|Usage { status, requests, .. }| (*status, *requests))
                .eq(expected.iter().copied())
                .then_some(())
        };
        eventually(&format!("the usage is {expected:?}"), is_stored).await;
    };
    assert_eq!(statuses(first, ORDER, &[ANN]).await, [200, 200]);
    assert_eq!(statuses(second, ORDER, &[ANN]).await, [200]);
    usage(&mesh, &[(200, 3)]).await;

    let revision = async |mesh: &harness::Mesh| {
        let store = client::Client::connect(&client::Config::new([mesh.client_address().to_string()])).unwrap();
        store.get(client::Get::key("a")).await.unwrap().revision
    };
    let before = revision(&mesh).await;
    for key in 0..100 {
        assert_eq!(send(first, ORDER, &[("x-api-key", &key.to_string())]).await.status, 401);
    }
    usage(&mesh, &[(200, 3)]).await;
    assert_eq!(revision(&mesh).await, before, "unknown keys cause no write");

    mesh.kill_server();
    assert_eq!(send(first, "GET api.test/v1/reports", &[ANN]).await.status, 403, "keys need no control plane");
    assert_eq!(send(first, ORDER, &[ANN]).await.status, 200, "nor does the gateway's share of a quota");
    mesh.restart_server().await;
    let is_settled = || async { (stored_quota(&mesh).await? == 4).then_some(()) };
    eventually("the coordinator has charged that request", is_settled).await;
    assert_eq!(statuses(first, ORDER, &[ANN]).await, [200, 429]);
    usage(&mesh, &[(200, 5), (403, 1), (429, 1)]).await;
}

/// The used tokens of the only quota, as the coordinator has last stored them.
async fn stored_quota(mesh: &harness::Mesh) -> Option<u64> {
    let store = client::Client::connect(&client::Config::new([mesh.client_address().to_string()])).unwrap();
    let stored = store.get(client::Get::prefix("/mesh/rate-limits/quota/")).await.ok()?.kvs.pop()?;
    Some(serde_json::from_slice::<[u64; 3]>(&stored.value).unwrap()[0])
}

#[tokio::test(flavor = "multi_thread")]
async fn a_product_accepts_only_its_own_credentials_and_a_claim_may_be_a_number() {
    let mut gateways = Gateways::start().await;
    let resources = [
        product("keys", "hosts: [api.test], operations: [{path: /keys}]"),
        product("query", "hosts: [api.test], credentials: {query: key}, operations: [{path: /query}]"),
        product("jwts", "hosts: [api.test], credentials: {jwtClaim: uid}, operations: [{path: /jwts}]"),
        client("ann", "products: [keys, query, jwts], jwt: [{issuer: id, value: '12345678'}]"),
        limit("users", "requests: 1, per: hour, by: ['request.auth.claims[uid]']"),
    ];
    gateways.apply(&resources.concat()).await;
    let [ann, other] = [12_345_678, 12_345_679].map(|uid| bearer_of(&serde_json::json!({"iss": "id", "uid": uid})));
    let jwt = ("authorization", ann.as_str());
    for to in gateways.both() {
        for (path, header, expected) in [
            ("keys", ANN, 200),
            ("keys", jwt, 403),
            ("query", ANN, 403),
            ("query?key=annann", ANN, 200),
            ("jwts", ANN, 403),
            ("jwts", jwt, 200),
        ] {
            assert_eq!(
                send(to, &format!("GET api.test/{path}"), &[header]).await.status,
                expected,
                "{to} {path} {header:?}"
            );
        }
        for user in [&ann, &other] {
            assert_eq!(statuses(to, "GET users/", &[("authorization", user)]).await, [200, 429], "{to}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_grpc_call_is_counted_by_its_grpc_status() {
    let mut gateways = Gateways::start().await;
    let route = "---\n{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: down}, spec: {hosts: [api.test],
        gateways: [first], http: [{directResponse: {status: 503}}]}}\n";
    // Applied separately, so that the route has propagated before the next change takes effect.
    gateways.apply(route).await;
    gateways.apply(&(product("all", "hosts: [api.test]") + &client("ann", "products: [all]"))).await;
    let response = send(gateways.first, "POST api.test/a.B/C", &[ANN, ("content-type", "application/grpc")]).await;
    assert_eq!((response.status, response.header("grpc-status")), (200, "14"));
    let by = vec!["status".to_owned()];
    let all = GetUsageRequest { from: "2000-01-01".into(), to: "9999-01-01".into(), namespace: String::new(), by };
    let is_stored = || async { gateways.mesh.administrator().api_usage(all.clone()).await.ok()?.pop() };
    assert_eq!(eventually("the usage is stored", is_stored).await.status, 503);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_connection_needs_a_key_as_soon_as_its_host_has_a_product() {
    let gateways = Gateways::start().await;
    let mut connections = Vec::new();
    for to in gateways.both() {
        let stream = TokioIo::new(TcpStream::connect(to).await.unwrap());
        let (sender, connection) = http1::handshake(stream).await.unwrap();
        tokio::spawn(connection);
        connections.push((to, sender));
    }
    let request = || Request::get("/").header("host", "api.test").body(Empty::<Bytes>::new()).unwrap();
    for expected in [200, 401] {
        for (to, sender) in &mut connections {
            let to = *to;
            let is_applied = || async { (try_send(to, "GET api.test/", &[]).await?.status == expected).then_some(()) };
            eventually(&format!("{to} responds with {expected}"), is_applied).await;
            sender.ready().await.unwrap();
            let response = sender.send_request(request()).await.unwrap();
            assert_eq!(response.status().as_u16(), expected, "{to}");
            response.into_body().collect().await.unwrap();
        }
        // Not by `Gateways::apply`, whose policy changes the listeners.
        gateways.mesh.apply_text("all.yaml", &product("all", "hosts: [api.test]")).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wildcard_does_not_open_a_host_without_operations() {
    let mut gateways = Gateways::start().await;
    let open = product("open", "hosts: ['*.test'], operations: [{path: '/**', anonymous: true}]");
    let closed = product("closed", "hosts: [closed.test, '*.closed.test'], operations: []");
    gateways.apply(&(open + &closed + &product("dry", "hosts: [dry.closed.test], dryRun: true"))).await;
    for to in gateways.both() {
        assert_eq!(send(to, "GET other.test/", &[]).await.status, 200, "{to}");
        for line in ["GET closed.test/", "GET dry.closed.test/"] {
            assert_eq!(send(to, line, &[]).await.status, 401, "{to} {line}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_throttled_client_uses_up_no_shared_limit() {
    let mut gateways = Gateways::start().await;
    let resources = [
        product("small", "hosts: [shared.test], quota: {requests: 1, per: month}"),
        product("large", "hosts: [shared.test]"),
        client("ann", "products: [small]"),
        client("bob", "products: [large]"),
        limit("shared.test", "requests: 3, per: hour"),
    ];
    gateways.apply(&resources.concat()).await;
    await_coordinator(&gateways.mesh).await;
    assert_eq!(send(gateways.both()[0], "GET shared.test/", &[ANN]).await.status, 200);
    for to in gateways.both() {
        assert_eq!(statuses(to, "GET shared.test/", &[ANN]).await, [429; 5], "{to}");
        assert_eq!(send(to, "GET shared.test/", &[("x-api-key", "bobbob")]).await.status, 200, "{to}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_allowed_requests_of_a_concurrent_burst_consume_a_shared_limit() {
    let mut gateways = Gateways::start().await;
    let resources = [
        product("small", "hosts: [shared.test], quota: {requests: 2, per: month}"),
        product("large", "hosts: [shared.test]"),
        client("ann", "products: [small]"),
        client("bob", "products: [large]"),
        client("eve", "products: [small]"),
        limit("shared.test", "scope: Global, by: [request.host], requests: 12, per: hour"),
    ];
    gateways.apply(&resources.concat()).await;
    await_coordinator(&gateways.mesh).await;
    let allowed = async |to, key| {
        let headers = [("x-api-key", key)];
        let responses = futures_util::future::join_all((0..30).map(|_| send(to, "GET shared.test/", &headers))).await;
        responses.iter().filter(|response| response.status == 200).count()
    };
    assert_eq!(allowed(gateways.second, "annann").await, 2);
    assert_eq!(allowed(gateways.first, "eveeve").await, 2);
    assert_eq!(allowed(gateways.second, "bobbob").await, 8);
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_of_the_same_name_in_two_namespaces_have_a_bucket_each() {
    let mut gateways = Gateways::start().await;
    let team = |namespace: &str, key: &str| {
        let resources = product("api", &format!("hosts: [{namespace}.test]")) + &client(key, "products: [api]");
        resources
            .replace(&format!(": {key}"), ": web")
            .replace("metadata: {", &format!("metadata: {{namespace: {namespace}, "))
    };
    let by_client = limit("by-client", "scope: Global, by: [api.client], requests: 4, per: hour, rules: [{}]");
    gateways.apply(&[team("a", "ann"), team("b", "bob")].concat()).await;
    gateways.apply(&by_client).await;
    await_coordinator(&gateways.mesh).await;
    assert_eq!(statuses(gateways.first, "GET a.test/", &[ANN]).await, [200, 200, 200, 200, 429]);
    assert_eq!(send(gateways.second, "GET a.test/", &[ANN]).await.status, 429);
    for to in gateways.both() {
        assert_eq!(send(to, "GET b.test/", &[("x-api-key", "bobbob")]).await.status, 200, "{to}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_control_plane_only_authenticated_operations_fail_closed() {
    let mut gateways = Gateways::start().await;
    let others = product("dry", "hosts: [dry.test], dryRun: true") + &limit("local", "requests: 100, per: hour");
    gateways.apply(&(PRODUCTS.to_owned() + &others)).await;
    gateways.mesh.kill_server();
    for to in gateways.both() {
        for line in ["GET api.test/docs/a", "GET dry.test/", "GET local/"] {
            assert_eq!(send(to, line, &[]).await.status, 200, "{to} {line}");
        }
        for line in [ORDER, "GET api.test/docs/..%2fv1/orders/7"] {
            assert_eq!(send(to, line, &[]).await.status, 401, "{to} {line}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_limit_by_address_counts_requests_without_a_valid_key() {
    let mut gateways = Gateways::start().await;
    let resources = [
        product("all", "hosts: [shared.test, address.test], quota: {requests: 100, per: month}"),
        client("ann", "products: [all]"),
        limit("shared.test", "requests: 2, per: hour"),
        limit("address.test", "requests: 2, per: hour, by: [remote.ip]"),
    ];
    gateways.apply(&resources.concat()).await;
    await_coordinator(&gateways.mesh).await;
    let unknown_key = [("x-api-key", "made up")];
    for to in gateways.both() {
        assert_eq!(statuses(to, "GET shared.test/", &unknown_key).await, [401; 3], "{to}");
        assert_eq!(statuses(to, "GET shared.test/", &[ANN]).await, [200, 200, 429], "{to}");
        assert_eq!(statuses(to, "GET address.test/", &unknown_key).await, [401, 401, 429], "{to}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_provider_gets_no_key_and_a_key_may_be_in_any_cookie_header() {
    let mut gateways = Gateways::start().await;
    let provider = start_echo().await.port();
    // The policy `leaked` sees a request as the provider has.
    let external = format!(
        "---\n{{apiVersion: networking.istio.io/v1, kind: ServiceEntry, metadata: {{name: authz}}, spec: {{hosts: [authz.test],
          resolution: STATIC, ports: [{{number: {provider}, name: http}}], endpoints: [{{address: 127.0.0.1}}]}}}}\n\
         ---\n{{apiVersion: v1, kind: ConfigMap, metadata: {{name: istio, namespace: istio-system}},
          data: {{mesh: 'extensionProviders: [{{name: authz, envoyExtAuthzHttp: {{service: authz.test, port: {provider}}}}}]'}}}}\n\
         ---\n{{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {{name: authz}},
          spec: {{action: CUSTOM, provider: {{name: authz}}, rules: [{{to: [{{operation: {{hosts: [api.test]}}}}]}}]}}}}\n\
         ---\n{{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {{name: leaked}},
          spec: {{action: DENY, rules: [{{when: [{{key: 'request.headers[cookie]', values: ['*annann']}}]}}]}}}}\n"
    );
    gateways.apply(&format!("{PRODUCTS}{}{external}", client("ann", "products: [free]"))).await;
    await_coordinator(&gateways.mesh).await;
    for to in gateways.both() {
        let response = send(to, ORDER, &[("cookie", "a=1"), ("cookie", "key=annann; key=annann")]).await;
        assert!(
            response.body.contains("x-api-client: ann\n") && response.body.contains("cookie: a=1\n"),
            "{to} {response:?}"
        );
        assert!(!response.body.contains("annann"), "{to} {response:?}");
    }
}
