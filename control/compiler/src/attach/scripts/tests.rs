use model::{Client, Feature};
use prost::Message;
use proto::envoy::{
    config::{
        core::v3::{Extension, Node},
        listener::v3::{FilterChain, Listener, filter::ConfigType},
    },
    extensions::filters::network::http_connection_manager::v3::HttpConnectionManager,
};
use resources::StoredResource;
use types::names::{CALLED_PORTS_KEY, SKIPS_ERRORS_KEY};

use super::NEEDS_HTTP;
use crate::{
    compile::{CompiledMesh, ProxyConfig, ResourceType},
    encode::wire::{fields, string_value},
    mesh::Snapshot,
    proxy::{OnDemandState, Pod, Proxy},
    testing::{gateway, istio, mesh, read, script, sidecar, trust_domain},
};

const CODE: &str = "own_code()";

const SCRIPTS_MAX: usize = 16;

fn servers(count: usize) -> String {
    let server = |index| format!("{{port: {{number: {}, protocol: HTTP}}, hosts: ['*']}}", 80 + index);
    istio("Gateway", "web", &format!("servers: [{}]", (0..count).map(server).collect::<Vec<_>>().join(", ")))
}

/// A mesh in which an editor has written `scripts`, with a Gateway that has this number of ports.
fn by_editor(scripts: &str, ports: usize) -> Snapshot {
    let mut snapshot = mesh(&servers(ports));
    for parsed in read(scripts) {
        snapshot.revision = snapshot.revision.next();
        let stored = StoredResource::new(parsed.resource, snapshot.revision, snapshot.revision);
        snapshot.replace(StoredResource { is_by_editor: true, ..stored });
    }
    snapshot
}

fn compile(snapshot: Snapshot, proxy: &Proxy) -> ProxyConfig {
    CompiledMesh::new(snapshot, &trust_domain(), None).for_proxy(proxy, None)
}

fn all_chains(config: &ProxyConfig) -> Vec<FilterChain> {
    let listeners = config.resources(ResourceType::Listener).iter();
    listeners.flat_map(|one| filters::protobuf::unpack::<Listener>(&one.body).unwrap().filter_chains).collect()
}

/// The names of the filter chains that contain `text`. An outbound chain, or a gateway's, has no name.
fn chains_with(config: &ProxyConfig, text: &str) -> Vec<String> {
    let has_text = |chain: &FilterChain| String::from_utf8_lossy(&chain.encode_to_vec()).contains(text);
    let mut names: Vec<_> = all_chains(config).into_iter().filter(has_text).map(|chain| chain.name).collect();
    names.sort();
    names
}

/// The last parts of the names of the HTTP filters in the first filter chain.
fn filter_names(config: &ProxyConfig) -> String {
    let terminal = all_chains(config).remove(0).filters.pop().unwrap();
    let Some(ConfigType::TypedConfig(manager)) = terminal.config_type else { panic!() };
    let filters = filters::protobuf::unpack::<HttpConnectionManager>(&manager).unwrap().http_filters;
    filters.iter().filter_map(|one| one.name.rsplit('.').next()).collect::<Vec<_>>().join(" ")
}

fn pod() -> Proxy {
    Proxy { pod: Some(Pod::default()), ..sidecar("web") }
}

#[test]
fn scripts_run_by_phase_then_priority_then_age() {
    let security = |kind: &str, spec: &str| istio(kind, "a", spec).replace("networking", "security");
    let text = [
        servers(1),
        security("RequestAuthentication", "jwtRules: [{issuer: a, jwksUri: 'https://a.example/'}]"),
        security("AuthorizationPolicy", "rules: [{}]"),
        script("old", "", CODE),
        script("istio-system/new", "", CODE),
        script("high", "priority: 1,", CODE),
        script("stats", "phase: STATS,", CODE),
        script("authz", "phase: AUTHZ,", CODE),
        script("authn", "phase: AUTHN, match: [{mode: CLIENT, ports: [{number: 80}]}],", CODE),
        script("other-port", "match: [{mode: CLIENT, ports: [{number: 81}]}],", CODE),
        script("inbound", "match: [{mode: SERVER}],", CODE),
        script("other/namespace", "", CODE),
    ];
    let names = filter_names(&compile(mesh(&text.concat()), &gateway()));
    assert!(names.starts_with("authn jwt_authn authz rbac stats high old new fault"), "{names}");
}

#[test]
fn a_pod_runs_a_script_only_where_it_matches() {
    let by_port = "match: [{mode: SERVER, ports: [{number: 81}]}],";
    let outbound_port = "match: [{mode: CLIENT, ports: [{number: 81}]}],";
    for (spec, text, expected) in [
        ("", CODE, vec!["", "plain-http", "tls-http"]),
        ("match: [{mode: CLIENT}],", CODE, vec![""]),
        (by_port, CODE, vec!["81-plain-http", "81-tls-http"]),
        (outbound_port, CODE, vec![""]),
        ("", CALLED_PORTS_KEY, vec![]),
        (outbound_port, CALLED_PORTS_KEY, vec![""]),
        ("", NEEDS_HTTP, vec![]),
        ("phase: AUTHZ,", NEEDS_HTTP, vec!["own-tls", "plain", "tls"]),
    ] {
        assert_eq!(chains_with(&compile(mesh(&script("a", spec, CODE)), &pod()), text), expected, "{spec} {text}");
    }
}

#[test]
fn the_code_of_a_tenant_reaches_only_the_sandboxes_of_its_namespace() {
    let own = script("a", "", CODE);
    let envoy = Proxy { client: Client::Envoy, ..gateway() };
    assert_eq!(chains_with(&compile(by_editor(&own, 1), &gateway()), CODE).len(), 1);
    assert_eq!(chains_with(&compile(mesh(&(servers(1) + &own)), &envoy), CODE).len(), 1);
    let closed = compile(by_editor(&own, 1), &envoy);
    assert_eq!([CODE, "handle:respond"].map(|text| chains_with(&closed, text).len()), [0, 1]);
    assert_eq!(closed.unenforced(), ["TrafficExtension default/a"]);
    let in_root = compile(by_editor(&script("istio-system/a", "", CODE), 1), &gateway());
    assert_eq!(chains_with(&in_root, "trafficextension"), [""; 0]);
}

#[test]
fn an_envoy_with_another_user_agent_has_no_sandbox() {
    let node = Node {
        id: "router~".to_owned(),
        user_agent_name: "meshstore-proxy".to_owned(),
        metadata: Some(fields(["NAMESPACE", "SERVICE_ACCOUNT"].map(|key| (key, string_value("a"))))),
        extensions: vec![Extension::default()],
        ..Node::default()
    };
    assert!(!Proxy::of_node(&node).unwrap().client.has(Feature::ScriptSandbox));
}

#[test]
fn scripts_beyond_a_bound_fail_their_requests() {
    let large = "f() ".repeat(15_000);
    for (count, code, ports, last, reason) in [
        (2 * SCRIPTS_MAX, CODE, 1, SCRIPTS_MAX, "exceed its quota"),
        (4, large.as_str(), 1, 2, "exceed its quota"),
        (2, large.as_str(), 40, 0, "too large"),
    ] {
        let scripts: String = (0..count).map(|index| script(&format!("s{index}"), "", code)).collect();
        let config = compile(by_editor(&scripts, ports), &gateway());
        assert_eq!(chains_with(&config, reason).len(), ports, "{reason}");
        assert!(filter_names(&config).contains(&format!("s{last} fault")), "{}", filter_names(&config));
    }
}

#[test]
fn a_closed_script_skips_no_error() {
    let text = "{apiVersion: extensions.istio.io/v1alpha1, kind: TrafficExtension, spec: SPEC, \
                metadata: {name: a, annotations: {meshstore.io/on-error: skip}}}";
    for (spec, chains) in [("{lua: {inlineCode: envoy_on_request()}}", 3), ("{}", 0)] {
        assert_eq!(chains_with(&compile(mesh(&text.replace("SPEC", spec)), &pod()), SKIPS_ERRORS_KEY).len(), chains);
    }
}

#[test]
fn a_substitute_without_code_fails_its_requests() {
    let text = "{apiVersion: extensions.istio.io/v1alpha1, kind: TrafficExtension, metadata: {name: a}, spec: {}}";
    assert_eq!(chains_with(&compile(mesh(text), &pod()), "invalid or unreadable").len(), 3);
}

#[test]
fn a_gateway_gets_the_visible_clusters_that_its_scripts_may_name() {
    let entry = |name: &str, export_to: &str| {
        let ports = "resolution: DNS, ports: [{number: 80, name: http, protocol: HTTP}]";
        let spec = format!("hosts: [{name}.test], exportTo: ['{export_to}'], {ports}");
        istio("ServiceEntry", &format!("other/{name}"), &spec)
    };
    let literals = r#"handle:httpCall("outbound|80||named.test", {}) handle:httpCall("outbound|80||hidden.test", {})"#;
    let built = r#"handle:httpCall("outbound|80||" .. host, {})"#;
    for (name, code, expected) in [
        ("a", literals, [true, false, false]),
        ("a", built, [true, false, true]),
        ("other/a", built, [false, false, false]),
    ] {
        let entries = [entry("named", "*"), entry("hidden", "."), entry("unnamed", "*")].concat();
        let text = [servers(1), entries, script(name, "", code)].concat();
        let config = compile(mesh(&text), &Proxy { on_demand: Some(OnDemandState::new(0)), ..gateway() });
        let has = |name| config.resources(ResourceType::Cluster).get(&format!("outbound|80||{name}.test")).is_some();
        assert_eq!(["named", "hidden", "unnamed"].map(has), expected, "{name}: {code}");
    }
}
