//! Entry points for the fuzz targets in `tests/fuzz/`, which tests call as well.
//!
//! - No input may cause a panic. A panic is a bug in the code that parses the input.

mod connection;
mod edit;
mod listener;
mod request;

use std::{
    sync::{Arc, LazyLock},
    time::{Duration, Instant},
};

use agent::{Config, Limits};
use dns::{DnsClusters, Resolver};
use filters::RequestView;
use http::Method;
use message::Headers;
use prost::{Message, Name};
use proto::envoy::{config::route::v3::RouteConfiguration, service::discovery::v3::Resource};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, KeyUsagePurpose, SanType};
use telemetry::{LocalWorkload, Telemetry};
use tls::{Credentials, TrustBundle};
use xds::{Action, RouteTable};

use crate::{
    snapshot::{RESOURCE_TYPES, ResourceType, Snapshot, SnapshotBuilder},
    upstream::{ClusterBuilder, LoadBalancerContext},
};

pub use connection::http1_connection;
pub(crate) use listener::TestListener;
#[cfg(test)]
pub(crate) use listener::pack;
pub use request::request;

/// A trusted root without a certificate of our own.
pub(crate) static CREDENTIALS: LazyLock<Credentials> = LazyLock::new(|| {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.subject_alt_names = vec![SanType::URI("spiffe://cluster.local".try_into().expect("a URI"))];
    let root = CertifiedIssuer::self_signed(params, KeyPair::generate().expect("a key")).expect("a root");
    let bundle = TrustBundle::from_pem(root.pem().as_bytes()).expect("a root of ours");
    Credentials::new(bundle, None).expect("no certificate is of another trust domain")
});

pub(crate) static TELEMETRY: LazyLock<Arc<Telemetry>> = LazyLock::new(|| {
    let own = LocalWorkload { workload: filters::Workload::default(), principal: String::new() };
    Arc::new(Telemetry::new(own, &Config::default()).expect("there is no log to open"))
});

/// Mutates `resources` as `mutations` say, and accepts them as the proxy accepts what the control plane sends. Then
/// builds snapshots, and sends requests to each route table, for paths that its routes name and for others.
pub fn configuration(resources: &[Resource], mutations: &[u8]) {
    // DNS lookups never run, because nothing drives this runtime.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let _entered = runtime.enter();
    let mut resources = resources.to_vec();
    edit::apply(&mut resources, mutations);
    let mut builder = builder();
    let start = Instant::now();
    for (index, resource) in resources.iter().enumerate() {
        let Some(any) = &resource.resource else { continue };
        let Some(resource_type) = ResourceType::find(&any.type_url) else { continue };
        let _rejection = builder.accept(resource_type, &resource.name, any, start);
        // Also build while resources are still missing.
        if index % 7 == 6 {
            builder.build(start);
        }
    }
    let snapshot = builder.build(start + Duration::from_mins(1)).snapshot;
    for cluster in snapshot.clusters.values() {
        cluster.balancer.pick(start, LoadBalancerContext::default());
        let tried: Vec<_> = cluster.balancer.endpoints().map(|endpoint| endpoint.id()).collect();
        cluster.balancer.pick(start, LoadBalancerContext { hash: Some(u64::MAX), tried: &tried, priorities_tried: 1 });
    }
    for any in resources.iter().filter_map(|resource| resource.resource.as_ref()) {
        if any.type_url == RouteConfiguration::type_url()
            && let Ok(wire) = RouteConfiguration::decode(&any.value[..])
        {
            request_routes(&snapshot, &wire);
        }
    }
    for resource_type in &RESOURCE_TYPES {
        let _names = resource_type.names.map(|names| names(&mut builder).take_changes());
        for resource in &resources {
            builder.remove(resource_type, &resource.name);
        }
    }
    builder.build(start + Duration::from_mins(2));
}

/// Gives `resources` to a proxy, as the control plane has compiled them.
///
/// # Panics
/// If the proxy rejects a resource. That is a bug: validation should have rejected the configuration.
pub fn assert_accepted(resources: &[Resource]) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let _entered = runtime.enter();
    let mut builder = builder();
    for Resource { name, resource, .. } in resources {
        let any = resource.as_ref().expect("a compiled resource has a body");
        let resource_type = ResourceType::find(&any.type_url).expect("the proxy knows each compiled type");
        assert_eq!(builder.accept(resource_type, name, any, Instant::now()), Ok(()), "the proxy rejects {name}");
    }
}

/// Builds clusters outside a running proxy.
pub(crate) fn cluster_builder() -> ClusterBuilder {
    ClusterBuilder::new(
        CREDENTIALS.clone(),
        TELEMETRY.clone(),
        Limits { workers: 1, ..Limits::default() },
        agent::Role::Sidecar,
    )
}

pub(crate) fn resolver() -> Resolver {
    Resolver::new(Some(([127, 0, 0, 1], 53).into()), false).expect("a resolver needs only an address")
}

pub(crate) fn builder() -> SnapshotBuilder {
    let clusters = cluster_builder();
    let limits = Limits::default();
    let dns_clusters = DnsClusters::new(resolver(), TELEMETRY.clone(), limits.dns_endpoints_max, true);
    SnapshotBuilder::new(clusters, dns_clusters, limits.warming_timeout)
}

/// Sends requests to the route table, if it is active, for each of its domains.
fn request_routes(snapshot: &Snapshot, wire: &RouteConfiguration) {
    let Some(table) = snapshot.routes.get(&*wire.name) else { return };
    let hosts = wire.virtual_hosts.iter();
    let routes = hosts.clone().flat_map(|host| &host.routes).filter_map(|route| route.r#match.as_ref());
    // The prefix, path or regular expression is the first quoted string of its `Debug` output.
    let matched = routes.filter_map(|matched| matched.path_specifier.as_ref()).map(|path| format!("{path:?}"));
    let mut paths: Vec<String> = matched.filter_map(|path| Some(path.split('"').nth(1)?.to_owned())).collect();
    // Routes see only normalized paths, which are ASCII and begin with a slash.
    paths.retain(|path| path.starts_with('/') && path.is_ascii());
    paths.extend(["/", "/a/b", "*"].map(str::to_owned));
    for domain in hosts.flat_map(|host| &host.domains) {
        let authority = domain.replace('*', "x").to_ascii_lowercase();
        for path in &paths {
            request_route(table, &authority, path);
        }
    }
}

/// Matches the route of a request, and applies the route's mutations.
fn request_route(table: &RouteTable, authority: &str, path: &str) {
    let mut headers = Headers::default();
    let method = Method::GET;
    let query = Some("a=b&c");
    let request = RequestView {
        method: &method,
        scheme: "http",
        authority,
        path,
        query,
        headers: &headers,
        ambiguous_path: None,
        claims: None,
    };
    let Some(route) = table.route(&request).cloned() else { return };
    match &route.action {
        Action::DirectResponse(_) => {}
        Action::Redirect(to) => {
            let _location = to.location("http", authority, path, query);
        }
        Action::Forward(forward) => {
            let _path = forward.path.as_ref().map(|rewrite| rewrite.apply(path));
            forward.pick_cluster(None).1.request.apply(&mut headers);
        }
    }
    route.request.apply(&mut headers);
    route.response.apply(&mut headers);
}

#[cfg(test)]
pub(crate) mod tests;
