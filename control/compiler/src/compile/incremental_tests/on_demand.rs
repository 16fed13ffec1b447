//! Checks that a proxy which uses on-demand xDS treats each request as one with the whole mesh does.

use prost::Message;
use proto::{
    envoy::config::route::v3::{Route, RouteConfiguration, VirtualHost},
    google::protobuf::value::Kind,
};
use types::names::HTTP_PROXY_ROUTES;

use super::*;
use crate::{
    compile::Stage,
    encode::wire,
    mesh::Read,
    proxy::{NodeType, OnDemandState},
};

/// The names that workloads call.
pub(super) const CALLED: &[&str] = &[
    "a",
    "b",
    "a.other",
    "b.default.svc",
    "a.default.svc.cluster.local",
    "missing.default.svc.cluster.local",
    "web.example.com",
    "api.example.com",
    "www.example.com",
    "only.example.org",
    "outside.example.net",
    "10.9.0.1",
    "10.9.0.2",
    // The address of a workload, and the virtual IP of `one.a`.
    "10.0.0.3",
    "244.184.84.106",
];

/// The same proxy, after its workload has called the names whose bits are set.
pub(super) fn calling(proxy: &Proxy, bits: u32) -> Proxy {
    let called =
        CALLED.iter().enumerate().filter(|(at, _)| bits & (1 << at) != 0 && proxy.node_type == NodeType::Sidecar);
    let on_demand = OnDemandState {
        preloaded_max: 1,
        loads_addresses: proxy.pod.is_none(),
        hosts: called.map(|(_, name)| (*name).into()).collect(),
    };
    Proxy { on_demand: Some(on_demand), uses_vhds: false, ..proxy.clone() }
}

/// Compares `partial`, the configuration of `proxy`, with the one that it would get without on-demand xDS.
pub(super) fn assert_matches_full(compiled: &CompiledMesh, proxy: &Proxy, partial: &ProxyConfig) {
    let Some(on_demand) = &proxy.on_demand else { return };
    let full = compiled.for_proxy(&Proxy { on_demand: None, ..proxy.clone() }, None);
    let partial_contents = contents(partial);
    let referring = partial_contents.iter().filter(|((kind, _), _)| kind.stage() == Stage::Referring);
    let referring: String = referring.map(|(_, bytes)| String::from_utf8_lossy(bytes)).collect();
    for (key @ (kind, name), bytes) in contents(&full) {
        if name != HTTP_PROXY_ROUTES && (kind.stage() == Stage::Referring || referring.contains(name)) {
            assert_eq!(partial_contents.get(&key), Some(&bytes), "{key:?}");
        }
    }
    let (Some(base), Some(full)) = (table(partial, HTTP_PROXY_ROUTES), table(&full, HTTP_PROXY_ROUTES)) else { return };
    for name in &on_demand.hosts {
        let own = table(partial, &format!("{HTTP_PROXY_ROUTES}/{name}")).filter(|_| subscribes_to(&base, name));
        for authority in ["", ":80", ":81", ":443", ":8080"].map(|port| format!("{name}{port}")) {
            let found = own.iter().chain([&base]).find_map(|table| routes(table, &authority));
            assert_eq!(found, routes(&full, &authority), "{authority}");
        }
    }
}

pub(super) fn table(config: &ProxyConfig, name: &str) -> Option<RouteConfiguration> {
    let encoded = config.resources(ResourceType::Route).get(name)?;
    Some(RouteConfiguration::decode(&*encoded.body.value).expect("a route table"))
}

/// Whether a sidecar subscribes to the routes of a name.
pub(super) fn subscribes_to(base: &RouteConfiguration, name: &str) -> bool {
    let Some((_, parent)) = name.split_once('.') else { return true };
    let ranges = name.match_indices('.').map(|(dot, _)| format!("{}.*", &name[..dot]));
    let domains: Vec<_> = ranges.chain([name.to_owned(), format!("*.{parent}")]).collect();
    let settings = base.metadata.iter().flat_map(|metadata| metadata.filter_metadata.values());
    settings.into_iter().any(|settings| match &settings.fields["domains"].kind {
        Some(Kind::ListValue(list)) => domains.iter().any(|one| list.values.contains(&wire::string_value(one))),
        _ => false,
    })
}

/// The routes of the virtual host that Envoy chooses.
pub(super) fn routes<'a>(table: &'a RouteConfiguration, authority: &str) -> Option<&'a [Route]> {
    let rank = |domain: &String| match (domain.strip_prefix('*'), domain.strip_suffix('*')) {
        (Some(""), _) => Some((0, 0)),
        (None, Some(prefix)) => authority.starts_with(prefix).then_some((1, prefix.len())),
        (Some(suffix), _) => authority.ends_with(suffix).then_some((2, suffix.len())),
        (None, None) => (domain == authority).then_some((3, 0)),
    };
    let best = |host: &&VirtualHost| host.domains.iter().filter_map(rank).max();
    table.virtual_hosts.iter().filter(|host| best(host).is_some()).max_by_key(best).map(|host| &*host.routes)
}

/// The kinds of which a mesh has about as many resources as it has services.
const PER_SERVICE_KINDS: &[&str] = &[
    "Service",
    "ServiceEntry",
    "WorkloadEntry",
    "VirtualService",
    "DestinationRule",
    "HealthCheck",
    "HTTPRoute",
    "GRPCRoute",
];

/// One list of all hosts or routes in the compiler would make the cost of each change proportional to the mesh.
#[test]
fn a_proxy_is_not_compiled_from_the_whole_mesh() {
    for spec in 0..SPECS_MAX {
        let all: Vec<_> = RESOURCES.iter().map(|row| resource(row, spec)).collect();
        let compiled = CompiledMesh::new(mesh(&all.join("---\n")), &trust_domain(), None);
        for proxy in &proxies() {
            let proxy = calling(proxy, u32::MAX);
            let config = compiled.for_proxy(&proxy, None);
            let is_wide = |read: &&Read| match read {
                Read::Kind(kind) | Read::KindIn(kind, _) => PER_SERVICE_KINDS.contains(&kind.name()),
                other => matches!(other, Read::Hosts | Read::AnyHost | Read::AnyWorkloads),
            };
            assert_eq!(config.reads().flat_map(ReadSet::listed).find(is_wide), None);
            assert_matches_full(&compiled, &proxy, &config);
        }
    }
}
