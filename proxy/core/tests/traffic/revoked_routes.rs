//! New routes close the open streams to a destination that they forbid, but not those that they only reroute.

use proto::envoy::{
    config::{
        cluster::v3::Cluster,
        core::v3::{Metadata, RuntimeFractionalPercent},
        route::v3::{DirectResponseAction, Route, route},
    },
    extensions::filters::network::http_connection_manager::v3::HttpConnectionManager,
    r#type::v3::FractionalPercent,
};
use proto::route::{RouteFilters, SessionPersistence, SourceRanges};
use tokio::{io::AsyncWriteExt, net::TcpStream, time::timeout};
use types::names::{
    ALLOW_ANY_ROUTE, BLACK_HOLE_CLUSTER, BLOCK_ALL_ROUTE, DISCOVERY_METADATA, REVOKED_BACKEND_PREFIX,
    REVOKED_BACKENDS_KEY,
};

use crate::{
    app::{App, free_port, get, local},
    mesh::eventually,
    protected::{Call, H2Client, Socket, TEST_TIMEOUT, read_until_closed, receive, streaming_app},
    resources::{
        any, assignment, bool_true, cluster, hosts_table, http_listener, manager, route_to, strings, table,
        tcp_listener,
    },
    routing::Fixture,
};

/// The cluster of a `ServiceEntry`, which streams are opened to.
const EXTERNAL: &str = "outbound|80||db.example";

/// A WebSocket over HTTP/1.1, and a gRPC stream over HTTP/2.
struct Streams {
    websocket: Socket,
    call: Call,
    _client: H2Client,
}

impl Streams {
    async fn open(port: u16) -> Self {
        eventually("the port serves", async || status(port).await == 200).await;
        let mut websocket: Socket = Box::new(TcpStream::connect(local(port)).await.unwrap());
        let request = b"GET /a HTTP/1.1\r\nhost: a\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n";
        websocket.write_all(request).await.unwrap();
        receive(&mut websocket, "\r\n\r\n").await.unwrap();
        let client = H2Client::new(Box::new(TcpStream::connect(local(port)).await.unwrap())).await;
        Self { websocket, call: client.call("/a").await, _client: client }
    }

    async fn assert_open(&mut self) {
        self.websocket.write_all(b"ping").await.unwrap();
        receive(&mut self.websocket, "ping").await.unwrap();
        self.call.assert_echoes().await;
    }

    async fn assert_closed(mut self) {
        read_until_closed(&mut self.websocket).await;
        let trailers = timeout(TEST_TIMEOUT, self.call.response.trailers()).await.expect("the call completes");
        assert_eq!(trailers.unwrap().unwrap()["grpc-status"], "14");
    }
}

/// The status of a new request; 0 without a response.
async fn status(port: u16) -> u16 {
    get(local(port), "/a", &[]).await.map_or(0, |response| response.status)
}

/// A sidecar that routes all requests to [`EXTERNAL`].
async fn start() -> Fixture {
    let fixture = Fixture::with(vec![route_to(EXTERNAL)], streaming_app().await, App::echo("b").await).await;
    fixture.mesh.state.put(EXTERNAL, &cluster(EXTERNAL));
    fixture.mesh.state.put(EXTERNAL, &assignment(EXTERNAL, &[fixture.a.address]));
    fixture
}

fn direct_response(name: &str, status: u32) -> Route {
    let action = route::Action::DirectResponse(DirectResponseAction { status, ..Default::default() });
    Route { name: name.to_owned(), action: Some(action), ..route_to("") }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sidecar_closes_only_the_streams_that_its_egress_policy_blocks() {
    let fixture = start().await;
    let state = &fixture.mesh.state;
    let mut streams = Streams::open(fixture.port).await;
    let allow_any = Route { name: ALLOW_ANY_ROUTE.to_owned(), ..route_to("b") };
    // A maintenance page, and a deleted Service.
    for (routes, expected) in
        [(vec![direct_response("", 503)], 503), (vec![direct_response(BLOCK_ALL_ROUTE, 502), allow_any], 502)]
    {
        state.put("routes", &table("routes", routes));
        eventually("the routes are active", async || status(fixture.port).await == expected).await;
        streams.assert_open().await;
    }
    state.put("routes", &table("routes", vec![direct_response(BLOCK_ALL_ROUTE, 502)]));
    streams.assert_closed().await;

    state.put("routes", &table("routes", vec![route_to(EXTERNAL)]));
    let streams = Streams::open(fixture.port).await;
    state.delete::<Cluster>(EXTERNAL);
    streams.assert_closed().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_closes_only_the_streams_without_a_route_or_a_grant() {
    let fixture = start().await;
    let state = &fixture.mesh.state;
    let port = free_port();
    let edge = HttpConnectionManager { use_remote_address: bool_true(), ..manager("routes") };
    state.put("edge", &http_listener("edge", port, &edge));
    let without_grant = |hosts: &str| {
        let filter_metadata = [(DISCOVERY_METADATA.to_owned(), strings(&[(REVOKED_BACKENDS_KEY, hosts)]))].into();
        let metadata = Some(Metadata { filter_metadata, ..Metadata::default() });
        table("routes", vec![Route { metadata, ..direct_response("", 500) }])
    };
    let mut streams = Streams::open(port).await;
    state.put("routes", &without_grant("other.example"));
    eventually("the routes are active", async || status(port).await == 500).await;
    streams.assert_open().await;
    state.put("routes", &without_grant("other.example,db.example"));
    streams.assert_closed().await;

    state.put("routes", &table("routes", vec![route_to(EXTERNAL)]));
    let streams = Streams::open(port).await;
    state.put("routes", &hosts_table("routes", vec![("other", vec![route_to(EXTERNAL)])]));
    streams.assert_closed().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tcp_listener_closes_only_the_connections_without_a_route_or_a_grant() {
    let fixture = start().await;
    let port = free_port();
    let route = |cluster: &str| fixture.mesh.state.put("tcp", &tcp_listener("tcp", port, &[(cluster, 1)]));
    for revoked in [BLACK_HOLE_CLUSTER.to_owned(), format!("{REVOKED_BACKEND_PREFIX}db.example")] {
        route(EXTERNAL);
        eventually("the port serves", async || status(port).await == 200).await;
        let mut socket: Socket = Box::new(TcpStream::connect(local(port)).await.unwrap());
        assert_eq!(crate::protected::status(&mut socket, "/a").await, Some(200));
        route("missing");
        eventually("the listener is active", async || status(port).await == 0).await;
        assert_eq!(crate::protected::status(&mut socket, "/a").await, Some(200));
        route(&revoked);
        read_until_closed(&mut socket).await;
    }
}

/// The routes of a rule whose two backends have a route each. The first gets `percent` of the requests.
fn shares(percent: u32, mut first: Route, second: Route) -> Vec<Route> {
    let default_value = Some(FractionalPercent { numerator: percent, ..FractionalPercent::default() });
    first.r#match.as_mut().unwrap().runtime_fraction =
        Some(RuntimeFractionalPercent { default_value, ..Default::default() });
    vec![first, second]
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_stream_passes_only_the_filters_of_its_own_backend() {
    let fixture = start().await;
    let state = &fixture.mesh.state;
    let port = free_port();
    let edge = HttpConnectionManager { use_remote_address: bool_true(), ..manager("routes") };
    state.put("edge", &http_listener("edge", port, &edge));
    let denying = |cluster| {
        let source_ranges = vec![SourceRanges { ranges: vec!["0.0.0.0/0".to_owned()], denies: true }];
        let filters = any(&RouteFilters { source_ranges, ..RouteFilters::default() });
        Route { typed_per_filter_config: [(filters::OwnFilters::NAME.to_owned(), filters)].into(), ..route_to(cluster) }
    };
    let mut streams = Streams::open(port).await;
    state.put("routes", &table("routes", shares(0, route_to(EXTERNAL), denying("b"))));
    eventually("new requests go to the other backend", async || status(port).await == 403).await;
    streams.assert_open().await;

    state.put("routes", &table("routes", shares(0, denying(EXTERNAL), route_to("b"))));
    read_until_closed(&mut streams.websocket).await;
}

fn with_session(cluster: &str) -> Route {
    let session = SessionPersistence { name: "x-session".to_owned(), is_header: true, ..Default::default() };
    let typed_filter_metadata = [(xds::SessionPersistence::NAME.to_owned(), any(&session))].into();
    Route { metadata: Some(Metadata { typed_filter_metadata, ..Metadata::default() }), ..route_to(cluster) }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_stays_with_a_backend_that_has_its_own_route() {
    let routes = shares(50, with_session("a"), with_session("b"));
    let fixture = Fixture::with(routes, App::echo("a").await, App::echo("b").await).await;
    let first = get(local(fixture.port), "/", &[]).await.unwrap();
    let session = first.headers["x-session"].to_str().unwrap();
    for _ in 0..30 {
        let response = get(local(fixture.port), "/", &[("x-session", session)]).await.unwrap();
        assert_eq!(
            (response.status, response.headers.get("x-session")),
            (200, None),
            "another endpoint begins a new session"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_server_gets_the_session_id_that_it_has_chosen() {
    let server = |id: &'static str| {
        App::start(move |request, _| {
            let status = if request.headers().get("x-session").is_none_or(|sent| sent == id) { 200 } else { 404 };
            let response = http::Response::builder().status(status).header("x-session", id);
            Box::pin(async move { response.body(crate::app::full("")).unwrap() })
        })
    };
    let routes = shares(50, with_session("a"), with_session("b"));
    let fixture = Fixture::with(routes, server("a").await, server("b").await).await;
    let first = get(local(fixture.port), "/", &[]).await.unwrap();
    let session = first.headers["x-session"].to_str().unwrap();
    for _ in 0..30 {
        let response = get(local(fixture.port), "/", &[("x-session", session)]).await.unwrap();
        assert_eq!((response.status, response.headers["x-session"].to_str().unwrap()), (200, session));
    }
}
