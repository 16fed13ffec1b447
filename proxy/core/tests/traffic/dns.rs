//! DNS clusters.

use std::{
    collections::BTreeSet,
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use prost::Message;
use proto::envoy::{
    config::{
        cluster::v3::{
            Cluster, UpstreamConnectionOptions,
            cluster::{ClusterDiscoveryType, CustomClusterType, DiscoveryType, LbPolicy},
        },
        core::v3::TcpKeepalive,
    },
    extensions::{
        clusters::dynamic_forward_proxy::v3::{ClusterConfig, cluster_config::ClusterImplementationSpecifier},
        common::dynamic_forward_proxy::v3::DnsCacheConfig,
    },
};
use tempfile::{TempDir, tempdir};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

use crate::{
    app::{App, free_port, get, local},
    mesh::{Mesh, Proxy, eventually},
    name_server::{NameServer, ZoneEntry},
    resources::{
        any, assignment, cluster, dns_cluster, forward, http_listener, manager, number, on_prefix, route_to, table,
        tcp_listener,
    },
};

const NAME: &str = "books.example.com";
const ONE: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
const TWO: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 3);

/// A DNS server, applications at two addresses, and a proxy with the DNS cluster `books`.
struct DnsFixture {
    mesh: Mesh,
    proxy: Proxy,
    name_server: NameServer,
    one: App,
    two: App,
    port: u16,
    _dir: TempDir,
}

impl DnsFixture {
    async fn start(kind: DiscoveryType, change: impl FnOnce(Cluster) -> Cluster, entry: ZoneEntry) -> Self {
        let mesh = Mesh::start();
        let name_server = NameServer::start().await;
        let dir = tempdir().unwrap();
        let port = free_port();
        let app_port = free_port();
        let one = App::echo_at("one", SocketAddr::from((ONE, app_port))).await;
        let two = App::echo_at("two", SocketAddr::from((TWO, app_port))).await;
        name_server.set_entry(NAME, entry);
        mesh.state.put("books", &change(dns_cluster("books", kind, NAME, app_port)));
        mesh.state.put("http", &http_listener("http", port, &manager("routes")));
        mesh.state.put("routes", &table("routes", vec![route_to("books")]));
        let mut config = mesh.config("client", &dir);
        config.dns_resolver = Some(name_server.address);
        // One worker, so that all idle connections are in one pool.
        config.limits.workers = 1;
        // A proxy with a port is ready when it listens.
        config.http_outbound = Some(port);
        let proxy = Proxy::ready(config).await;
        Self { mesh, proxy, name_server, one, two, port, _dir: dir }
    }

    async fn strict(entry: ZoneEntry) -> Self {
        Self::start(DiscoveryType::StrictDns, |cluster| cluster, entry).await
    }

    /// The application that responds, or the status without one.
    async fn call(&self) -> String {
        let response = get(local(self.port), "/", &[]).await.unwrap();
        if response.status == 200 { response.app().to_owned() } else { response.status.to_string() }
    }

    /// Waits until exactly these applications respond.
    async fn responses_come_from(&self, expected: &[&str]) {
        eventually(&format!("responses come from {expected:?}"), async || {
            let mut seen = BTreeSet::new();
            for _ in 0..12 {
                seen.insert(self.call().await);
            }
            seen.iter().eq(expected)
        })
        .await;
    }

    /// The unresolved names in `/config_dump`.
    async fn unresolved(&self) -> serde_json::Value {
        let dump = get(self.proxy.admin, "/config_dump", &[]).await.unwrap().body;
        serde_json::from_str::<serde_json::Value>(&dump).unwrap()["unresolved"].take()
    }

    /// Waits until the proxy has seen the current responses of the DNS server.
    async fn await_refresh(&self) {
        let query_count = self.name_server.query_count();
        eventually("further queries", async || self.name_server.query_count() > query_count + 2).await;
    }
}

/// Envoy's dynamic forward proxy: the endpoint is the host that a request names.
fn forward_proxy(base: Cluster) -> Cluster {
    let cache = DnsCacheConfig { name: "cache".to_owned(), ..DnsCacheConfig::default() };
    let specifier = Some(ClusterImplementationSpecifier::DnsCacheConfig(cache));
    let config = ClusterConfig { cluster_implementation_specifier: specifier, ..ClusterConfig::default() };
    let kind = CustomClusterType { name: "forward".to_owned(), typed_config: Some(any(&config)) };
    Cluster {
        name: base.name,
        lb_policy: LbPolicy::ClusterProvided.into(),
        cluster_discovery_type: Some(ClusterDiscoveryType::ClusterType(kind)),
        ..Cluster::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tcp_route_changes_when_its_new_cluster_has_resolved() {
    let DnsFixture { mesh, name_server, one, .. } = &DnsFixture::strict(ZoneEntry::Addresses(vec![ONE], 60)).await;
    let port = free_port();
    mesh.state.put("tcp", &tcp_listener("tcp", port, &[("books", 1)]));
    eventually("the listener", async || get(local(port), "/", &[]).await.is_ok()).await;
    let queries = name_server.query_count();
    name_server.set_entry("slow.example.com", ZoneEntry::NoResponse);
    mesh.state.put("slow", &dns_cluster("slow", DiscoveryType::StrictDns, "slow.example.com", one.address.port()));
    mesh.state.put("tcp", &tcp_listener("tcp", port, &[("slow", 1)]));
    eventually("a lost query", async || name_server.query_count() > queries).await;
    name_server.set_addresses("slow.example.com", &[TWO]);
    eventually("the new cluster", async || get(local(port), "/", &[]).await.expect("served").app() == "two").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn routes_are_acknowledged_when_their_cluster_has_resolved() {
    let DnsFixture { mesh, name_server, .. } = &DnsFixture::strict(ZoneEntry::Addresses(vec![ONE], 60)).await;
    let route_acks =
        || mesh.state.acks.lock().unwrap().iter().filter(|url| url.ends_with("RouteConfiguration")).count();
    eventually("the ACK of the first routes", async || route_acks() == 1).await;
    let port = free_port();
    let queries = name_server.query_count();
    name_server.set_entry("slow.example.com", ZoneEntry::NoResponse);
    mesh.state.put("slow", &dns_cluster("slow", DiscoveryType::StrictDns, "slow.example.com", 80));
    mesh.state.put("new-routes", &table("new-routes", vec![route_to("slow")]));
    mesh.state.put("new", &http_listener("new", port, &manager("new-routes")));
    eventually("a lost query", async || name_server.query_count() > queries).await;
    name_server.set_addresses("slow.example.com", &[ONE]);
    eventually("the ACK of the new routes", async || route_acks() > 1).await;
    TcpStream::connect(local(port)).await.expect("the listener is bound");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dynamic_forward_proxy_resolves_the_authority() {
    let fixture = DnsFixture::start(DiscoveryType::StrictDns, forward_proxy, addresses(&[ONE])).await;
    let app_port = fixture.one.address.port();
    let listener_address = local(fixture.port);
    let request = async |host: String| get(listener_address, "/", &[("host", &host)]).await.unwrap();
    assert_eq!(request(format!("{NAME}:{app_port}")).await.app(), "one");
    assert_eq!(request(format!("{TWO}:{app_port}")).await.app(), "two");
    for (host, text) in [
        ("nosuch.example.com".to_owned(), "no service \"nosuch.example.com\" in the mesh"),
        (listener_address.to_string(), "own address"),
    ] {
        let response = request(host).await;
        assert!(response.status == 503 && response.body.contains(text), "{response:?}");
    }
    fixture.proxy.stop().await;
}

fn addresses(addresses: &[Ipv4Addr]) -> ZoneEntry {
    ZoneEntry::Addresses(addresses.to_vec(), 60)
}

#[tokio::test(flavor = "multi_thread")]
async fn all_addresses_of_a_name_get_requests_and_follow_dns() {
    let fixture = DnsFixture::strict(addresses(&[ONE, TWO])).await;
    fixture.responses_come_from(&["one", "two"]).await;
    fixture.name_server.set_addresses(NAME, &[TWO]);
    fixture.responses_come_from(&["two"]).await;
    fixture.name_server.set_addresses(NAME, &[TWO, ONE]);
    fixture.responses_come_from(&["one", "two"]).await;
    assert!(fixture.one.hits() > 0 && fixture.two.hits() > 0);
    assert_eq!(*fixture.mesh.state.nacks.lock().unwrap(), Vec::<String>::new());
    fixture.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_dns_server_removes_no_endpoint_and_is_shown() {
    let fixture = DnsFixture::strict(addresses(&[ONE])).await;
    fixture.responses_come_from(&["one"]).await;
    assert_eq!(fixture.unresolved().await, serde_json::json!([]));

    fixture.name_server.set_entry(NAME, ZoneEntry::ServFail);
    eventually("the failure is shown", async || fixture.unresolved().await[0]["name"] == NAME).await;
    assert_eq!(fixture.unresolved().await[0]["cluster"], "books");
    let metrics = fixture.proxy.metrics().await;
    assert!(metrics.contains("meshstore_dns_unresolved 1"), "{metrics}");
    assert!(!metrics.contains("meshstore_dns_failures_total 0"), "{metrics}");
    fixture.await_refresh().await;
    assert_eq!(fixture.call().await, "one");

    fixture.name_server.set_addresses(NAME, &[TWO]);
    fixture.responses_come_from(&["two"]).await;
    eventually("the failure is cleared", async || fixture.unresolved().await == serde_json::json!([])).await;

    // NXDOMAIN removes the endpoints.
    fixture.name_server.remove(NAME);
    fixture.responses_come_from(&["503"]).await;
    fixture.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_that_fails_at_first_gets_requests_after_it_resolves() {
    // The proxy is ready without it.
    let fixture = DnsFixture::strict(ZoneEntry::ServFail).await;
    assert_eq!(fixture.call().await, "503");
    fixture.name_server.set_addresses(NAME, &[ONE]);
    fixture.responses_come_from(&["one"]).await;
    fixture.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_is_cached_for_its_ttl() {
    #[expect(deprecated, reason = "control planes still send the deprecated fields")]
    let with_ttl = |cluster| Cluster {
        respect_dns_ttl: true,
        dns_refresh_rate: Some(proto::google::protobuf::Duration { seconds: 3_600, nanos: 0 }),
        ..cluster
    };
    let fixture = DnsFixture::start(DiscoveryType::StrictDns, with_ttl, ZoneEntry::Addresses(vec![ONE], 1)).await;
    fixture.responses_come_from(&["one"]).await;
    fixture.name_server.set_entry(NAME, ZoneEntry::Addresses(vec![TWO], 3_600));
    fixture.responses_come_from(&["two"]).await;
    // The new response has a TTL of one hour.
    let query_count = fixture.name_server.query_count();
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    assert_eq!(fixture.name_server.query_count(), query_count);
    fixture.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_logical_dns_endpoint_changes_its_address_and_keeps_its_connections() {
    let fixture = DnsFixture::start(DiscoveryType::LogicalDns, |cluster| cluster, addresses(&[ONE, TWO])).await;
    fixture.responses_come_from(&["one"]).await;
    fixture.name_server.set_addresses(NAME, &[TWO, ONE]);
    fixture.await_refresh().await;
    assert_eq!(fixture.call().await, "one");
    // They stay even if the name does not exist any more.
    fixture.name_server.remove(NAME);
    fixture.await_refresh().await;
    assert_eq!(fixture.call().await, "one");
    let DnsFixture { one, proxy, port, .. } = fixture;
    drop(one);
    eventually("a new connection goes to the new address", async || {
        get(local(port), "/", &[]).await.unwrap().app() == "two"
    })
    .await;
    proxy.stop().await;
}

/// Sends its name, then echoes bytes.
async fn greeter(name: [u8; 3], address: SocketAddr) -> tokio::task::JoinHandle<()> {
    let listener = TcpListener::bind(address).await.unwrap();
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            tokio::spawn(async move {
                stream.write_all(&name).await.unwrap();
                let (mut reader, mut writer) = stream.split();
                let _ = tokio::io::copy(&mut reader, &mut writer).await;
            });
        }
    })
}

async fn greeted(port: u16) -> (TcpStream, [u8; 3]) {
    let mut stream = TcpStream::connect(local(port)).await.unwrap();
    let mut name = [0; 3];
    stream.read_exact(&mut name).await.unwrap();
    (stream, name)
}

#[tokio::test(flavor = "multi_thread")]
async fn new_tcp_connections_of_a_logical_dns_endpoint_use_the_current_address() {
    let fixture = DnsFixture::start(DiscoveryType::LogicalDns, |cluster| cluster, addresses(&[ONE])).await;
    let db = free_port();
    let port = free_port();
    let _one = greeter(*b"one", SocketAddr::from((ONE, db))).await;
    let _two = greeter(*b"two", SocketAddr::from((TWO, db))).await;
    fixture.mesh.state.put("db", &dns_cluster("db", DiscoveryType::LogicalDns, NAME, db));
    eventually("its cluster is active", async || {
        get(fixture.proxy.admin, "/config_dump", &[]).await.unwrap().body.contains("\"name\": \"db\"")
    })
    .await;
    fixture.mesh.state.put("tcp", &tcp_listener("tcp", port, &[("db", 1)]));
    eventually("the listener is there", async || TcpStream::connect(local(port)).await.is_ok()).await;
    let (mut old, name) = greeted(port).await;
    assert_eq!(&name, b"one");
    fixture.name_server.set_addresses(NAME, &[TWO]);
    eventually("a new connection goes to the new address", async || &greeted(port).await.1 == b"two").await;
    old.write_all(b"still").await.unwrap();
    let mut echoed = [0; 5];
    old.read_exact(&mut echoed).await.unwrap();
    assert_eq!(&echoed, b"still");
    drop(old);
    fixture.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn routes_wait_for_an_unresolved_name_only_until_the_warming_timeout() {
    let fixture = DnsFixture::strict(addresses(&[ONE])).await;
    fixture.name_server.set_entry("silent.example.com", ZoneEntry::NoResponse);
    fixture.mesh.state.put("silent", &dns_cluster("silent", DiscoveryType::StrictDns, "silent.example.com", 80));
    fixture.mesh.state.put("two", &cluster("two"));
    fixture.mesh.state.put("two", &assignment("two", &[fixture.two.address]));
    let routes = vec![on_prefix("/silent", forward("silent")), route_to("two")];
    fixture.mesh.state.put("routes", &table("routes", routes));
    fixture.responses_come_from(&["two"]).await;
    assert_eq!(get(local(fixture.port), "/silent", &[]).await.unwrap().status, 503);
    fixture.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_cannot_delay_routes_by_one_unresolved_name_after_another() {
    let fixture = DnsFixture::strict(addresses(&[ONE])).await;
    let state = &fixture.mesh.state;
    fixture.name_server.set_entry("silent.example.com", ZoneEntry::NoResponse);
    state.put("two", &cluster("two"));
    state.put("two", &assignment("two", &[fixture.two.address]));
    let tenant = async {
        for name in (0..u16::MAX).map(|number| format!("silent-{number}")) {
            let mut silent = dns_cluster(&name, DiscoveryType::StrictDns, "silent.example.com", 80);
            let typed = &mut silent.metadata.get_or_insert_default().typed_filter_metadata;
            typed.insert(xds::ClusterConfig::ADDRESS_LIMITS.to_owned(), any(&proto::route::AddressLimits::default()));
            state.put(&name, &silent);
            state.put("routes", &table("routes", vec![on_prefix("/silent", forward(&name)), route_to("two")]));
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    tokio::select! {
        () = tenant => panic!("the routes have never applied"),
        () = fixture.responses_come_from(&["two"]) => {}
    }
    fixture.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lookups_stop_when_their_cluster_is_removed() {
    let fixture = DnsFixture::strict(addresses(&[ONE])).await;
    fixture.name_server.set_addresses(NAME, &[TWO]);
    fixture.responses_come_from(&["two"]).await;
    fixture.mesh.state.put("other", &cluster("other"));
    fixture.mesh.state.put("other", &assignment("other", &[fixture.one.address]));
    fixture.mesh.state.put("routes", &table("routes", vec![route_to("other")]));
    fixture.responses_come_from(&["one"]).await;
    fixture.mesh.state.delete::<Cluster>("books");
    eventually("no more queries", async || {
        let query_count = fixture.name_server.query_count();
        tokio::time::sleep(Duration::from_millis(300)).await;
        fixture.name_server.query_count() == query_count
    })
    .await;
    fixture.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn clusters_as_the_control_plane_compiles_them_are_accepted() {
    let fixture = DnsFixture::strict(addresses(&[ONE])).await;
    for (name, count) in [("named", 2), ("a", 1), ("b", 1), ("c", 2)] {
        fixture.name_server.set_addresses(&format!("{name}.example.com"), &[ONE, TWO][..count]);
    }
    let compiled = concat!(env!("CARGO_MANIFEST_DIR"), "/../../control/compiler/testdata/dns-clusters.binpb");
    let compiled = std::fs::read(compiled).unwrap();
    let mut compiled = &compiled[..];
    while !compiled.is_empty() {
        let cluster = Cluster::decode_length_delimited(&mut compiled).unwrap();
        fixture.mesh.state.put(&cluster.name, &cluster);
    }
    eventually("all are served", async || {
        let dump = get(fixture.proxy.admin, "/config_dump", &[]).await.unwrap().body;
        let dump: serde_json::Value = serde_json::from_str(&dump).unwrap();
        let clusters = dump["serving"]["clusters"].as_array().unwrap();
        [
            ("outbound|80||named.example.com", 2),
            ("outbound|443||pooled.example.com", 1),
            ("outbound|80||turning.example.com", 1),
            ("outbound|80|none|turning.example.com", 0),
        ]
        .iter()
        .all(|(name, count)| clusters.iter().any(|one| one["name"] == *name && one["endpoints"] == *count))
    })
    .await;
    assert_eq!(*fixture.mesh.state.nacks.lock().unwrap(), Vec::<String>::new());
    fixture.proxy.stop().await;
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn an_upstream_connection_has_the_configured_keepalive() {
    let keepalive = |cluster| {
        let tcp_keepalive = Some(TcpKeepalive {
            keepalive_probes: number(3),
            keepalive_time: number(30),
            keepalive_interval: number(5),
        });
        let options = UpstreamConnectionOptions { tcp_keepalive, ..Default::default() };
        Cluster { upstream_connection_options: Some(options), ..cluster }
    };
    let fixture = DnsFixture::start(DiscoveryType::StrictDns, keepalive, addresses(&[ONE])).await;
    fixture.responses_come_from(&["one"]).await;
    let port = fixture.one.address.port();
    eventually("the kernel's keepalive timer runs", async || {
        let sockets = std::fs::read_to_string("/proc/net/tcp").unwrap();
        sockets.lines().any(|line| keepalive_timer_runs(line, port))
    })
    .await;
    fixture.proxy.stop().await;
}

/// Reads a line of /proc/net/tcp: number, local and remote address, state, queues, timer.
#[cfg(target_os = "linux")]
fn keepalive_timer_runs(line: &str, remote_port: u16) -> bool {
    let fields: Vec<_> = line.split_whitespace().collect();
    let remote = fields[2].rsplit(':').next().and_then(|port| u16::from_str_radix(port, 16).ok());
    remote == Some(remote_port) && fields[3] == "01" && fields[5].starts_with("02:")
}
