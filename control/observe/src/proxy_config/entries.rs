//! The list of the xDS fields that an administrator may see. Each resource becomes some entries in JSON.
//!
//! - A field is shown only if a function here names it.
//! - Those fields are names, addresses, paths, numbers and the public parts of certificates. Never add a header's
//!   value, a URL, a body, or the configuration of a filter: any of them may hold a credential.

use std::collections::BTreeSet;

use compiler::{EncodedResource, ResourceType};
use prost::{Message, Name};
use proto::{
    envoy::{
        config::{
            cluster::v3::{
                Cluster,
                cluster::{ClusterDiscoveryType, DiscoveryType},
            },
            core::v3::{Address, address, data_source::Specifier, socket_address::PortSpecifier},
            endpoint::v3::{ClusterLoadAssignment, LbEndpoint, LocalityLbEndpoints, lb_endpoint::HostIdentifier},
            listener::v3::{FilterChain, Listener, filter::ConfigType},
            route::v3::{
                Route, RouteConfiguration, VirtualHost, route::Action, route_action::ClusterSpecifier,
                route_match::PathSpecifier,
            },
        },
        extensions::{
            filters::network::{
                http_connection_manager::v3::{HttpConnectionManager, http_connection_manager::RouteSpecifier},
                tcp_proxy::v3::{TcpProxy, tcp_proxy},
            },
            transport_sockets::tls::v3::{Secret, secret},
        },
    },
    google::protobuf::{Any, Duration, UInt32Value},
};
use serde_json::{Value, json};
use types::names::table_of_virtual_host;
use x509_parser::pem::Pem;

use crate::problems::timestamp;

/// The filter chains of a listener, the routes of a table or a virtual host, the endpoints of a cluster, or else the
/// resource itself.
pub(super) fn entries(EncodedResource { name, body, .. }: &EncodedResource) -> Vec<Value> {
    let entries = ResourceType::of_url(&body.type_url).and_then(|resource_type| match resource_type {
        ResourceType::Listener => unpack(body).map(filter_chains),
        ResourceType::Route => unpack(body).map(|table| table_routes(&table)),
        ResourceType::VirtualHost => unpack(body).map(|host| host_routes(table_of_virtual_host(name), &host)),
        ResourceType::Cluster => unpack(body).map(|one| vec![cluster(&one)]),
        ResourceType::Endpoints => unpack(body).map(|assignment| endpoints(&assignment)),
        ResourceType::Secret => unpack(body).map(|one| vec![secret(one)]),
        ResourceType::ExtensionConfig => Some(vec![json!({"name": &**name})]),
    });
    entries.unwrap_or_default()
}

/// `None` if `any` holds another type.
fn unpack<M: Message + Name + Default>(any: &Any) -> Option<M> {
    (any.type_url == M::type_url()).then(|| M::decode(any.value.as_slice()).ok())?
}

fn filter_chains(listener: Listener) -> Vec<Value> {
    let entry = |chain: &FilterChain, last_filter: Option<&Any>| {
        let matched = chain.filter_chain_match.clone().unwrap_or_default();
        let ranges = matched.prefix_ranges.iter();
        let conditions = (matched.destination_port.iter().map(|port| format!("port {}", port.value)))
            .chain(ranges.map(|range| format!("to {}/{}", range.address_prefix, number(range.prefix_len))))
            .chain(matched.server_names.iter().map(|name| format!("SNI {name}")))
            .chain(Some(matched.transport_protocol).filter(|protocol| !protocol.is_empty()))
            .chain(matched.application_protocols.iter().map(|protocol| format!("ALPN {protocol}")));
        let manager: HttpConnectionManager = last_filter.and_then(unpack).unwrap_or_default();
        let tcp: TcpProxy = last_filter.and_then(unpack).unwrap_or_default();
        let (destination, routes) = match (&manager.route_specifier, tcp.cluster_specifier) {
            (Some(RouteSpecifier::Rds(rds)), _) => (vec![format!("routes {}", rds.route_config_name)], Vec::new()),
            (Some(RouteSpecifier::RouteConfig(table)), _) => (vec!["inline routes".to_owned()], table_routes(table)),
            (_, Some(tcp_proxy::ClusterSpecifier::Cluster(name))) => (vec![name], Vec::new()),
            (_, Some(tcp_proxy::ClusterSpecifier::WeightedClusters(all))) => {
                (all.clusters.iter().map(|one| weighted(&one.name, one.weight)).collect(), Vec::new())
            }
            _ => Default::default(),
        };
        json!({
            "name": listener.name,
            "address": socket_address(listener.address.as_ref()),
            "filterChain": chain.name,
            "match": Vec::from_iter(conditions),
            "tls": chain.transport_socket.is_some(),
            "networkFilters": Vec::from_iter(chain.filters.iter().map(|filter| &filter.name)),
            "httpFilters": Vec::from_iter(manager.http_filters.iter().map(|filter| &filter.name)),
            "destination": destination,
            "inlineRoutes": routes,
        })
    };
    let chains = listener.filter_chains.iter().chain(&listener.default_filter_chain);
    let entries = chains.map(|chain| match chain.filters.last().and_then(|filter| filter.config_type.as_ref()) {
        Some(ConfigType::TypedConfig(config)) => entry(chain, Some(config)),
        _ => entry(chain, None),
    });
    // The listener of a gRPC client has its connection manager without a chain.
    let of_client = listener.api_listener.and_then(|api| api.api_listener);
    or_else(entries, || entry(&FilterChain::default(), of_client.as_ref()))
}

fn table_routes(table: &RouteConfiguration) -> Vec<Value> {
    let routes = table.virtual_hosts.iter().flat_map(|host| host_routes(&table.name, host));
    // A table with VHDS is not empty: its virtual hosts are resources of their own.
    if table.vhds.is_some() { routes.collect() } else { or_else(routes, || json!({"name": table.name})) }
}

fn host_routes(table: &str, host: &VirtualHost) -> Vec<Value> {
    let entry = |route: &Route| {
        let matched = route.r#match.clone().unwrap_or_default();
        let path = matched.path_specifier.and_then(|path| match path {
            PathSpecifier::Prefix(prefix) => Some(format!("{prefix}*")),
            PathSpecifier::PathSeparatedPrefix(prefix) => Some(format!("{prefix}/**")),
            PathSpecifier::Path(path) => Some(path),
            PathSpecifier::SafeRegex(pattern) => Some(format!("regex {}", pattern.regex)),
            PathSpecifier::ConnectMatcher(_) => Some("CONNECT".to_owned()),
            PathSpecifier::PathMatchPolicy(_) => None,
        });
        let conditions = (path.into_iter())
            .chain(matched.headers.iter().map(|header| format!("header {}", header.name)))
            .chain(matched.query_parameters.iter().map(|parameter| format!("parameter {}", parameter.name)));
        let forward = if let Some(Action::Route(forward)) = &route.action { Some(forward) } else { None };
        let destination = match (&route.action, forward.and_then(|forward| forward.cluster_specifier.as_ref())) {
            (_, Some(ClusterSpecifier::Cluster(name))) => vec![name.clone()],
            (_, Some(ClusterSpecifier::WeightedClusters(all))) => {
                all.clusters.iter().map(|one| weighted(&one.name, number(one.weight))).collect()
            }
            (Some(Action::Redirect(_)), _) => vec!["redirect".to_owned()],
            (Some(Action::DirectResponse(response)), _) => vec![format!("status {}", response.status)],
            _ => Vec::new(),
        };
        let filters = host.typed_per_filter_config.keys().chain(route.typed_per_filter_config.keys());
        json!({
            "name": table,
            "virtualHost": host.name,
            "domains": host.domains,
            "route": route.name,
            "match": Vec::from_iter(conditions),
            "destination": destination,
            "timeoutSeconds": forward.and_then(|forward| forward.timeout).map(seconds),
            "retries": forward.and_then(|forward| forward.retry_policy.as_ref()?.num_retries).map(|count| count.value),
            "configuredFilters": BTreeSet::from_iter(filters),
        })
    };
    or_else(host.routes.iter().map(entry), || entry(&Route::default()))
}

fn cluster(cluster: &Cluster) -> Value {
    let discovery = match &cluster.cluster_discovery_type {
        Some(ClusterDiscoveryType::Type(number)) => DiscoveryType::try_from(*number).unwrap_or_default().as_str_name(),
        Some(ClusterDiscoveryType::ClusterType(custom)) => &custom.name,
        None => DiscoveryType::Static.as_str_name(),
    };
    let sockets = cluster.transport_socket_matches.iter().filter_map(|one| one.transport_socket.as_ref());
    json!({
        "name": cluster.name,
        "type": discovery,
        "balancer": cluster.lb_policy().as_str_name(),
        "transportSockets": BTreeSet::from_iter(sockets.chain(&cluster.transport_socket).map(|socket| &socket.name)),
        "connectTimeoutSeconds": cluster.connect_timeout.map(seconds),
        "outlierDetection": cluster.outlier_detection.is_some(),
        "healthChecks": cluster.health_checks.len(),
        "inlineEndpoints": cluster.load_assignment.as_ref().map_or_default(endpoints),
    })
}

fn endpoints(assignment: &ClusterLoadAssignment) -> Vec<Value> {
    let entry = |group: &LocalityLbEndpoints, endpoint: &LbEndpoint| {
        let Some(HostIdentifier::Endpoint(host)) = &endpoint.host_identifier else { return None };
        let locality = group.locality.as_ref().map(|one| format!("{}/{}/{}", one.region, one.zone, one.sub_zone));
        Some(json!({
            "cluster": assignment.cluster_name,
            "address": socket_address(host.address.as_ref()),
            "status": endpoint.health_status().as_str_name(),
            "locality": locality.unwrap_or_default().trim_end_matches('/'),
            "priority": group.priority,
            "weight": endpoint.load_balancing_weight.map_or(1, |weight| weight.value),
        }))
    };
    let groups = assignment.endpoints.iter();
    let entries = groups.flat_map(|group| group.lb_endpoints.iter().filter_map(move |one| entry(group, one)));
    or_else(entries, || json!({"cluster": assignment.cluster_name}))
}

/// A secret with the public fields of its first certificate.
fn secret(secret: Secret) -> Value {
    let (kind, certificates) = match secret.r#type {
        Some(secret::Type::TlsCertificate(certificate)) => ("certificate", certificate.certificate_chain),
        Some(secret::Type::ValidationContext(context)) => ("CA", context.trusted_ca),
        _ => ("generic", None),
    };
    let text = match certificates.and_then(|source| source.specifier) {
        Some(Specifier::InlineBytes(bytes)) => bytes,
        Some(Specifier::InlineString(text)) => text.into_bytes(),
        _ => Vec::new(),
    };
    let pem = Pem::iter_from_buffer(&text).map_while(Result::ok).find(|pem| pem.label == "CERTIFICATE");
    let first = pem.as_ref().and_then(|pem| pem.parse_x509().ok());
    let not_after = first.as_ref().and_then(|one| u64::try_from(one.validity().not_after.timestamp()).ok());
    json!({
        "name": secret.name,
        "type": kind,
        "subject": first.as_ref().map(|one| one.subject().to_string()),
        "serial": first.as_ref().map(|one| const_hex::encode(one.raw_serial())),
        "notAfter": not_after.map(timestamp),
    })
}

/// The entries, or else one for their empty resource. A cluster without endpoints must not be missing from a table.
fn or_else(entries: impl Iterator<Item = Value>, empty: impl FnOnce() -> Value) -> Vec<Value> {
    let entries = Vec::from_iter(entries);
    if entries.is_empty() { vec![empty()] } else { entries }
}

fn socket_address(address: Option<&Address>) -> Option<String> {
    let address::Address::SocketAddress(socket) = address?.address.as_ref()? else { return None };
    let Some(PortSpecifier::PortValue(port)) = socket.port_specifier else { return None };
    let host = &socket.address;
    Some(if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") })
}

fn weighted(cluster: &str, weight: u32) -> String {
    format!("{cluster} (weight {weight})")
}

fn number(wrapped: Option<UInt32Value>) -> u32 {
    wrapped.map_or(0, |number| number.value)
}

#[expect(clippy::cast_precision_loss, reason = "a duration to print")]
fn seconds(duration: Duration) -> f64 {
    duration.seconds as f64 + f64::from(duration.nanos) / 1e9
}
