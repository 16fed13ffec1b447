//! Routing.

use std::collections::BTreeMap;

use proto::envoy::config::{
    cluster::v3::Cluster,
    core::v3::{HeaderValue, HeaderValueOption, header_value_option::HeaderAppendAction},
    endpoint::v3::ClusterLoadAssignment,
    route::v3::{
        DirectResponseAction, HeaderMatcher, QueryParameterMatcher, RedirectAction, RetryPolicy, Route, RouteAction,
        WeightedCluster,
        header_matcher::HeaderMatchSpecifier,
        query_parameter_matcher::QueryParameterMatchSpecifier,
        redirect_action::{PathRewriteSpecifier, SchemeRewriteSpecifier},
        route,
        route_action::{ClusterSpecifier, HostRewriteSpecifier},
        weighted_cluster::ClusterWeight,
    },
};
use proto::envoy::extensions::filters::network::http_connection_manager::v3::HttpConnectionManager;
use tempfile::tempdir;
use tokio::net::TcpStream;

use crate::{
    app::{App, free_port, get, local},
    mesh::{Mesh, Proxy, eventually},
    protected::read_until_closed,
    resources::{
        assignment, bool_true, cluster, forward, hosts_table, http_listener, manager, normalizing_internally, number,
        on_prefix, route_to, table, tcp_listener,
    },
};

/// A proxy with one HTTP listener and the clusters `a` and `b`.
pub(crate) struct Fixture {
    pub(crate) mesh: Mesh,
    pub(crate) proxy: Proxy,
    pub(crate) port: u16,
    pub(crate) a: App,
    pub(crate) b: App,
    pub(crate) dir: tempfile::TempDir,
}

impl Fixture {
    pub(crate) async fn start(routes: Vec<Route>) -> Self {
        Self::with(routes, App::echo("a").await, App::echo("b").await).await
    }

    /// All requests go to `cluster`.
    pub(crate) async fn of_cluster(cluster: &Cluster, endpoints: &ClusterLoadAssignment) -> Self {
        let mesh = Mesh::start();
        mesh.state.put(&cluster.name, cluster);
        mesh.state.put(&cluster.name, endpoints);
        Self::in_mesh(mesh, vec![route_to(&cluster.name)], App::echo("a").await, App::echo("b").await).await
    }

    pub(crate) async fn with(routes: Vec<Route>, a: App, b: App) -> Self {
        Self::in_mesh(Mesh::start(), routes, a, b).await
    }

    async fn in_mesh(mesh: Mesh, routes: Vec<Route>, a: App, b: App) -> Self {
        let dir = tempdir().unwrap();
        let port = free_port();
        for (name, app) in [("a", &a), ("b", &b)] {
            mesh.state.put(name, &cluster(name));
            mesh.state.put(name, &assignment(name, &[app.address]));
        }
        mesh.state.put("http", &http_listener("http", port, &manager("routes")));
        mesh.state.put("routes", &table("routes", routes));
        let proxy = Proxy::ready(mesh.config("client", &dir)).await;
        Self { mesh, proxy, port, a, b, dir }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_are_matched_by_header_query_path_and_host() {
    let mut by_header = route_to("b");
    by_header.r#match.as_mut().unwrap().headers = vec![HeaderMatcher {
        name: "end-user".to_owned(),
        #[expect(deprecated, reason = "older control planes send it")]
        header_match_specifier: Some(HeaderMatchSpecifier::ExactMatch("jason".to_owned())),
        ..Default::default()
    }];
    let mut by_query = route_to("b");
    by_query.r#match.as_mut().unwrap().query_parameters = vec![QueryParameterMatcher {
        name: "beta".to_owned(),
        query_parameter_match_specifier: Some(QueryParameterMatchSpecifier::PresentMatch(true)),
    }];
    let by_path = on_prefix("/b/", forward("b"));
    let fixture = Fixture::start(vec![by_header, by_query, by_path, route_to("a")]).await;
    let proxy = local(fixture.port);
    for (target, headers, expected) in [
        ("/", vec![], "a"),
        ("/", vec![("end-user", "jason")], "b"),
        ("/", vec![("end-user", "jasons")], "a"),
        ("/?x=1&beta", vec![], "b"),
        ("/b/x", vec![], "b"),
        ("/x/../b/x", vec![], "b"),
        ("/%62/x", vec![], "b"),
        ("http://any.host/b/x", vec![], "b"),
    ] {
        let response = get(proxy, target, &headers).await.unwrap();
        assert_eq!((response.status, response.app()), (200, expected), "{target} {headers:?}");
    }
    for target in ["/a%2fb", "/a//b"] {
        let response = get(proxy, target, &[]).await.unwrap();
        assert!(response.body.starts_with(&format!("a GET {target}\n")), "{response:?}");
    }

    let hosts = hosts_table("routes", vec![("details:9080", vec![route_to("b")]), ("*.local", vec![route_to("a")])]);
    fixture.mesh.state.put("routes", &hosts);
    let status = async |host: &str| get(proxy, "/", &[("host", host)]).await.unwrap().status;
    eventually("unknown hosts have no route", async || status("other").await == 404).await;
    let app = async |host: &str| get(proxy, "/", &[("host", host)]).await.unwrap().app().to_owned();
    assert_eq!(app("Details:9080").await, "b");
    assert_eq!(app("x.local").await, "a");
    assert_eq!(app("x.local.").await, "a");
    let absolute = get(proxy, "http://details:9080/p?q", &[]).await.unwrap();
    assert!(absolute.body.starts_with("b GET /p?q\n") && absolute.has_line("host: details:9080"), "{absolute:?}");
    fixture.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn weights_split_traffic() {
    let weight =
        |name: &str, weight| ClusterWeight { name: name.to_owned(), weight: number(weight), ..Default::default() };
    let weighted = WeightedCluster { clusters: vec![weight("a", 90), weight("b", 10)], ..Default::default() };
    let action = RouteAction { cluster_specifier: Some(ClusterSpecifier::WeightedClusters(weighted)), ..forward("") };
    let fixture = Fixture::start(vec![on_prefix("/", action)]).await;
    let mut apps = BTreeMap::new();
    for _ in 0..1_000 {
        let response = get(local(fixture.port), "/", &[]).await.unwrap();
        *apps.entry(response.app().to_owned()).or_insert(0) += 1;
    }
    // Four standard deviations of 1,000 draws at 10 %: 38.
    assert!((62..=138).contains(&apps["b"]), "{apps:?}");
    fixture.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn routes_apply_rewrites_redirects_direct_responses_and_header_mutations() {
    let rewrite = RouteAction {
        prefix_rewrite: "/new/".to_owned(),
        host_rewrite_specifier: Some(HostRewriteSpecifier::HostRewriteLiteral("inner".to_owned())),
        ..forward("a")
    };
    let option = |key: &str, value: &str| HeaderValueOption {
        header: Some(HeaderValue { key: key.into(), value: value.into(), ..Default::default() }),
        append_action: HeaderAppendAction::OverwriteIfExistsOrAdd.into(),
        ..Default::default()
    };
    let rewrite = Route {
        request_headers_to_add: vec![option("x-added", "1")],
        request_headers_to_remove: vec!["x-secret".to_owned()],
        response_headers_to_add: vec![option("x-response", "2")],
        response_headers_to_remove: vec!["x-app".to_owned()],
        ..on_prefix("/old/", rewrite)
    };
    let redirect = Route {
        action: Some(route::Action::Redirect(RedirectAction {
            scheme_rewrite_specifier: Some(SchemeRewriteSpecifier::SchemeRedirect("https".to_owned())),
            path_rewrite_specifier: Some(PathRewriteSpecifier::PrefixRewrite("/there".to_owned())),
            ..Default::default()
        })),
        ..on_prefix("/here", forward("a"))
    };
    let direct = Route {
        action: Some(route::Action::DirectResponse(DirectResponseAction { status: 418, ..Default::default() })),
        ..on_prefix("/tea", forward("a"))
    };
    let missing = on_prefix("/missing", forward("nowhere"));
    let fixture = Fixture::start(vec![rewrite, redirect, direct, missing]).await;
    let proxy = local(fixture.port);

    let response = get(proxy, "/old/x?y=1", &[("x-secret", "s"), ("x-forwarded-client-cert", "By=me")]).await.unwrap();
    assert!(response.body.starts_with("a GET /new/x?y=1\n"), "{response:?}");
    assert!(
        response.has_line("host: inner")
            && response.has_line("x-added: 1")
            && response.has_line("x-forwarded-proto: http")
    );
    assert!(!response.body.contains("x-secret") && !response.body.contains("x-forwarded-client-cert"));
    assert!(response.body.contains("x-request-id: "));
    assert_eq!(response.headers["x-response"], "2");
    assert!(!response.headers.contains_key("x-app") && !response.headers.contains_key("keep-alive"));
    assert!(response.headers.contains_key("x-envoy-upstream-service-time"));

    let response = get(proxy, "/here/now?z", &[("host", "h:1")]).await.unwrap();
    assert_eq!((response.status, response.headers["location"].to_str().unwrap()), (301, "https://h/there/now?z"));
    assert_eq!(get(proxy, "/tea", &[]).await.unwrap().status, 418);
    assert_eq!(get(proxy, "/missing", &[]).await.unwrap().status, 503);
    assert_eq!(get(proxy, "/none", &[]).await.unwrap().status, 404);
    let metrics = fixture.proxy.metrics().await;
    assert!(metrics.contains("response_flags=\"NC\"") && metrics.contains("response_flags=\"NR\""), "{metrics}");
    fixture.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_endpoint_with_a_closed_port_is_deprioritized() {
    let mesh = Mesh::start();
    let dir = tempdir().unwrap();
    let port = free_port();
    let app = App::echo("a").await;
    mesh.state.put("app", &cluster("app"));
    mesh.state.put("app", &assignment("app", &[local(free_port()), app.address]));
    mesh.state.put("http", &http_listener("http", port, &manager("routes")));
    mesh.state.put("routes", &table("routes", vec![route_to("app")]));
    let proxy = Proxy::ready(mesh.config("client", &dir)).await;
    let mut failures = 0;
    for _ in 0..20 {
        failures += usize::from(get(local(port), "/", &[]).await.unwrap().status != 200);
    }
    // It is tried again after a second.
    assert!((1..=3).contains(&failures), "{failures} of 20 requests failed");
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_endpoint_gets_the_original_path_unless_a_route_reads_it() {
    let fixture = Fixture::start(vec![route_to("a")]).await;
    let gets = async |expected: &str| {
        let response = get(local(fixture.port), "//x/../%7Ey?q", &[]).await.unwrap();
        response.has_line(&format!("a GET {expected}?q"))
    };
    assert!(gets("/~y").await);
    fixture.mesh.state.put("http", &http_listener("http", fixture.port, &normalizing_internally(manager("routes"))));
    eventually("the path is forwarded as it was sent", async || gets("//x/../%7Ey").await).await;
    fixture.mesh.state.put("routes", &table("routes", vec![on_prefix("/x", forward("b")), route_to("a")]));
    eventually("the path is normalized", async || gets("/~y").await).await;
    fixture.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_routing_loop_stops_at_the_hop_limit() {
    let fixture = Fixture::start(vec![route_to("a")]).await;
    let http = free_port();
    let tcp = free_port();
    for (name, port) in [("http-loop", http), ("tcp-loop", tcp)] {
        fixture.mesh.state.put(name, &cluster(name));
        fixture.mesh.state.put(name, &assignment(name, &[local(port)]));
    }
    // The route tries to strip the hop count, and to amplify the request.
    let retry_policy = Some(RetryPolicy { retry_on: "5xx".to_owned(), num_retries: number(3), ..Default::default() });
    let header = Some(HeaderValue { key: "connection".into(), value: "x-meshstore-hops".into(), ..Default::default() });
    let hiding = Route {
        request_headers_to_remove: vec!["x-meshstore-hops".to_owned()],
        request_headers_to_add: vec![HeaderValueOption { header, ..Default::default() }],
        ..on_prefix("/", RouteAction { retry_policy, ..forward("http-loop") })
    };
    fixture.mesh.state.put("loop", &table("loop", vec![hiding]));
    let gateway = HttpConnectionManager { use_remote_address: bool_true(), ..manager("loop") };
    fixture.mesh.state.put("tcp", &tcp_listener("tcp", tcp, &[("tcp-loop", 1)]));
    fixture.mesh.state.put("gateway", &http_listener("gateway", http, &gateway));
    for port in [http, tcp] {
        eventually("the port is open", async || TcpStream::connect(local(port)).await.is_ok()).await;
    }
    assert_eq!(get(local(http), "/", &[("content-type", "application/grpc")]).await.unwrap().status, 508);
    read_until_closed(&mut TcpStream::connect(local(tcp)).await.unwrap()).await;
    let count = async |metric: &str| {
        let metrics = get(fixture.proxy.admin, "/metrics", &[]).await.unwrap().body;
        let lines = metrics.lines().filter(|line| line.starts_with(metric));
        lines.map(|line| line.rsplit(' ').next().unwrap().parse::<u32>().unwrap()).sum::<u32>()
    };
    eventually("each hop has had one request", async || count("istio_requests_total").await == 6).await;
    assert!((1..=2).contains(&count("istio_tcp_connections_opened_total").await));
    fixture.proxy.stop().await;
}
