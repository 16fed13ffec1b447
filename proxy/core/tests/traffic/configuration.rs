//! Configuration updates, restarts, and the access log.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use prost::Name;
use proto::envoy::config::{
    cluster::v3::{Cluster, cluster::LbPolicy},
    endpoint::v3::ClusterLoadAssignment,
    route::v3::{Route, RouteConfiguration, Vhds, VirtualHost},
};
use serde_json::Value;
use tempfile::tempdir;

use crate::{
    app::{App, free_port, get, local},
    mesh::{Mesh, Proxy, eventually},
    resources::{assignment, cluster, forward, http_listener, manager, on_prefix, route_to, table},
    routing::Fixture,
};

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_resource_is_rejected_by_name_and_the_rest_applies() {
    let fixture = Fixture::start(vec![route_to("a")]).await;
    let custom = Cluster { lb_policy: LbPolicy::LoadBalancingPolicyConfig.into(), ..cluster("custom") };
    fixture.mesh.state.put("custom", &custom);
    fixture.mesh.state.put("good", &cluster("good"));
    fixture.mesh.state.put("good", &assignment("good", &[fixture.b.address]));
    fixture.mesh.state.put("routes", &table("routes", vec![route_to("good")]));
    eventually("the NACK arrives", async || !fixture.mesh.state.nacks.lock().unwrap().is_empty()).await;
    let reason = fixture.mesh.state.nacks.lock().unwrap()[0].clone();
    assert!(reason.starts_with("custom: ") && reason.contains("lb_policy"), "{reason}");
    eventually("the good cluster is active", async || get(local(fixture.port), "/", &[]).await.unwrap().app() == "b")
        .await;

    // After a bad update, the good version is still active.
    let bad = Route { r#match: None, ..route_to("a") };
    fixture.mesh.state.put("routes", &table("routes", vec![bad]));
    eventually("the second NACK", async || fixture.mesh.state.nacks.lock().unwrap().len() >= 2).await;
    assert_eq!(get(local(fixture.port), "/", &[]).await.unwrap().app(), "b");
    fixture.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_configuration_outlives_the_control_plane_and_a_restart() {
    let mut fixture = Fixture::start(vec![route_to("a")]).await;
    fixture.mesh.state.put("routes", &table("routes", vec![route_to("b")]));
    eventually("the change is active", async || get(local(fixture.port), "/", &[]).await.unwrap().app() == "b").await;
    fixture.mesh.kill();
    assert_eq!(get(local(fixture.port), "/", &[]).await.unwrap().app(), "b");
    fixture.proxy.stop().await;

    let mut config = fixture.mesh.config("client", &fixture.dir);
    config.token = None;
    let proxy = Proxy::ready(config).await;
    assert_eq!(get(local(fixture.port), "/", &[]).await.unwrap().app(), "b");

    // When the control plane has recovered, changes apply again.
    fixture.mesh.state.put("routes", &table("routes", vec![route_to("a")]));
    fixture.mesh.resume();
    eventually("the new change is active", async || get(local(fixture.port), "/", &[]).await.unwrap().app() == "a")
        .await;
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_subscribes_and_reconnects_with_more_names_than_one_request_holds() {
    let mut fixture = Fixture::start(vec![route_to("a")]).await;
    let (state, port, admin) = (fixture.mesh.state.clone(), fixture.port, fixture.proxy.admin);
    // Together they exceed the 4 MiB that the control plane accepts.
    let long_names: Vec<_> = (0..5).map(|number| number.to_string().repeat(1 << 20)).collect();
    for name in long_names.iter().map(String::as_str).chain(["deleted"]) {
        state.put(name, &cluster(name));
        state.put(name, &assignment(name, &[fixture.b.address]));
    }
    state.put("routes", &table("routes", vec![route_to(&long_names[4])]));
    let app = async || get(local(port), "/", &[]).await.unwrap().app().to_owned();
    eventually("the last cluster has its endpoints", async || app().await == "b").await;
    let has_deleted = async || get(admin, "/config_dump", &[]).await.unwrap().body.contains("deleted");
    assert!(has_deleted().await);

    fixture.mesh.kill();
    state.delete::<Cluster>("deleted");
    state.put("routes", &table("routes", vec![route_to("a")]));
    fixture.mesh.resume();
    eventually("the change is active", async || app().await == "a").await;
    eventually("the deleted cluster is removed", async || !has_deleted().await).await;
    fixture.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn virtual_hosts_arrive_one_by_one_and_outlive_a_restart() {
    let mut fixture = Fixture::start(vec![route_to("a")]).await;
    let (state, port) = (fixture.mesh.state.clone(), fixture.port);
    let put = |domain: &str, route| {
        let name = format!("routes/{domain}");
        let host = VirtualHost { name, domains: vec![domain.to_owned()], routes: vec![route], ..Default::default() };
        state.put(&host.name, &host);
    };
    let app = async || get(local(port), "/", &[]).await.unwrap().app().to_owned();
    let settings =
        RouteConfiguration { vhds: Some(Vhds::default()), virtual_hosts: Vec::new(), ..table("routes", Vec::new()) };
    state.put("routes", &settings);
    eventually("the proxy subscribes", async || state.acks.lock().unwrap().contains(&VirtualHost::type_url())).await;
    assert_eq!(app().await, "a", "a table without virtual hosts is incomplete");

    put("*", route_to("b"));
    put("bad.test", Route { r#match: None, ..route_to("a") });
    eventually("the valid host is active", async || app().await == "b").await;
    eventually("the NACK", async || state.nacks.lock().unwrap().iter().any(|why| why.contains("routes/bad.test")))
        .await;

    // These names are too long to be listed after the restart, so the proxy has to find the removal below by itself.
    let long_names = ["x", "y"].map(|letter| format!("unused/{}", letter.repeat(600_000)));
    for name in &long_names {
        state.put(name, &VirtualHost::default());
    }
    let dump = async || get(fixture.proxy.admin, "/config_dump", &[]).await.unwrap().body;
    eventually("the long names arrive", async || dump().await.contains("unused/y")).await;
    fixture.mesh.kill();
    fixture.proxy.stop().await;
    let mut config = fixture.mesh.config("client", &fixture.dir);
    config.token = None;
    let proxy = Proxy::ready(config).await;
    assert_eq!(app().await, "b");

    state.delete::<VirtualHost>("routes/*");
    fixture.mesh.resume();
    eventually("the host is removed", async || get(local(port), "/", &[]).await.unwrap().status == 404).await;
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_request_fails_while_routes_and_clusters_change() {
    let mut fixture = Fixture::start(vec![route_to("a")]).await;
    let port = fixture.port;
    let stop = Arc::new(AtomicBool::new(false));
    let failures = Arc::new(AtomicUsize::new(0));
    let stopping = stop.clone();
    let failed = failures.clone();
    let traffic = tokio::spawn(async move {
        let mut requests = 0;
        while !stopping.load(SeqCst) {
            let response = get(local(port), "/", &[]).await;
            if !response.is_ok_and(|response| response.status == 200) {
                failed.fetch_add(1, SeqCst);
            }
            requests += 1;
        }
        requests
    });
    // In each round, the old cluster is removed while the new one still waits for its endpoints.
    let mut old = "a".to_owned();
    let admin = fixture.proxy.admin;
    let dump = async || get(admin, "/config_dump", &[]).await.unwrap().body;
    let json = async || serde_json::from_str::<Value>(&dump().await).unwrap();
    let routes_version = async || json().await["accepted"][RouteConfiguration::type_url()]["routes"].clone();
    for round in 0..20 {
        let name = format!("round-{round}");
        fixture.mesh.state.put(&name, &cluster(&name));
        eventually("the cluster is accepted", async || dump().await.contains(&format!("\"{name}\""))).await;
        let before = routes_version().await;
        fixture.mesh.state.put("routes", &table("routes", vec![route_to(&name)]));
        // The fake control plane sends clusters first, so a removal that came sooner would overtake the route.
        eventually("the route is accepted", async || routes_version().await != before).await;
        fixture.mesh.state.delete::<Cluster>(&old);
        fixture.mesh.state.delete::<ClusterLoadAssignment>(&old);
        tokio::time::sleep(Duration::from_millis(20)).await;
        fixture.mesh.state.put(&name, &assignment(&name, &[fixture.b.address]));
        eventually("the new cluster is active alone", async || {
            let dump = json().await;
            let serves =
                |name: &str| dump["serving"]["clusters"].as_array().unwrap().iter().any(|one| one["name"] == name);
            serves(&name) && !serves(&old)
        })
        .await;
        old = name;
    }
    // A new stream delivers the removal of the cluster before the new route.
    fixture.mesh.kill();
    fixture.mesh.state.put("last", &cluster("last"));
    fixture.mesh.state.put("routes", &table("routes", vec![route_to("last")]));
    fixture.mesh.state.delete::<Cluster>(&old);
    fixture.mesh.resume();
    eventually("the cluster is accepted", async || dump().await.contains("\"last\"")).await;
    assert_eq!(get(local(port), "/", &[]).await.unwrap().app(), "b");
    fixture.mesh.state.put("last", &assignment("last", &[fixture.a.address]));
    eventually("it is active", async || get(local(port), "/", &[]).await.unwrap().app() == "a").await;
    stop.store(true, SeqCst);
    assert!(traffic.await.unwrap() > 20);
    assert_eq!(failures.load(SeqCst), 0);
    fixture.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_route_to_a_missing_or_removed_cluster_fails_alone() {
    let fixture = Fixture::start(vec![route_to("a")]).await;
    let routes = vec![on_prefix("/gone", forward("never")), route_to("b")];
    fixture.mesh.state.put("routes", &table("routes", routes.clone()));
    assert_eq!(get(local(fixture.port), "/", &[]).await.unwrap().status, 200);
    eventually("the new table is active", async || get(local(fixture.port), "/", &[]).await.unwrap().app() == "b")
        .await;
    assert_eq!(get(local(fixture.port), "/gone", &[]).await.unwrap().status, 503);
    fixture.mesh.state.delete::<Cluster>("b");
    eventually("it is removed", async || get(local(fixture.port), "/", &[]).await.unwrap().status == 503).await;
    fixture.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn listeners_open_and_close() {
    let fixture = Fixture::start(vec![route_to("a")]).await;
    let port = free_port();
    fixture.mesh.state.put("other", &http_listener("other", port, &manager("routes")));
    eventually("the new listener is active", async || get(local(port), "/", &[]).await.is_ok()).await;
    fixture.mesh.state.delete::<proto::envoy::config::listener::v3::Listener>("other");
    eventually("the listener is removed", async || get(local(port), "/", &[]).await.is_err()).await;
    assert_eq!(get(local(fixture.port), "/", &[]).await.unwrap().status, 200);
    fixture.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_proxy_finishes_its_requests() {
    let slow = App::start(|_, _| {
        Box::pin(async {
            tokio::time::sleep(Duration::from_millis(500)).await;
            http::Response::new(crate::app::full("done"))
        })
    })
    .await;
    let fixture = Fixture::with(vec![route_to("a")], slow, App::echo("b").await).await;
    let port = fixture.port;
    let call = tokio::spawn(async move { get(local(port), "/", &[]).await });
    eventually("the request is in flight", async || fixture.a.hits() == 1).await;
    fixture.proxy.stop().await;
    let response = call.await.unwrap().unwrap();
    assert_eq!((response.status, response.body.as_str()), (200, "done"));
    assert!(get(local(port), "/", &[]).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_access_log_has_one_line_for_each_request() {
    let mesh = Mesh::start();
    let dir = tempdir().unwrap();
    let port = free_port();
    let app = App::echo("a").await;
    mesh.state.put("a", &cluster("a"));
    mesh.state.put("a", &assignment("a", &[app.address]));
    mesh.state.put("http", &http_listener("http", port, &manager("routes")));
    let named = Route { name: "the-route".to_owned(), ..route_to("a") };
    mesh.state.put("routes", &table("routes", vec![named]));
    let path = dir.path().join("access.log");
    let mut config = mesh.config("client", &dir);
    config.access_log = Some(proxy::AccessLogTarget::File(path.clone()));
    let proxy = Proxy::ready(config).await;
    get(local(port), "/p?q=1", &[("user-agent", "evil\"\\")]).await.unwrap();
    eventually("the line is written", async || std::fs::read_to_string(&path).is_ok_and(|text| text.ends_with('\n')))
        .await;
    let line: Value = serde_json::from_str(&std::fs::read_to_string(&path).unwrap()).unwrap();
    for (field, expected) in [
        ("method", "GET"),
        ("path", "/p?q=1"),
        ("authority", "app"),
        ("route_name", "the-route"),
        ("upstream_cluster", "a"),
        ("response_flags", "-"),
        ("user_agent", "evil\"\\"),
        ("upstream_host", &app.address.to_string()),
    ] {
        assert_eq!(line[field], expected, "{field}");
    }
    assert_eq!(line["response_code"], 200);
    proxy.stop().await;
}
