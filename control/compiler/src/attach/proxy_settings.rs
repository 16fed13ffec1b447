//! Attaches the `ProxySettings` of a workload to the listeners of a gateway, and to the inbound listeners of a sidecar.
//!
//! Header operations add up. For every other field, the most specific resource that has it wins.

use std::cmp::Reverse;

use model::{
    BodyLimit, Compression, ContentCoding, FilterKind, HeaderOperations, Listener, ListenerRole, SettingKind, Source,
    Traffic,
};
use resources::{
    ROOT_NAMESPACE,
    kinds::proxy_settings::{self as api, CompressionAlgorithm, ProxySettings},
};

use super::protected;
use crate::{
    mesh::{MeshContext, Snapshot, ingress::Class, policies::applies_to},
    proxy::{NodeType, Proxy},
    translate::source_of,
};

/// The default of `compression.contentTypes`. Envoy's own default has gRPC-Web too.
const CONTENT_TYPES: [&str; 10] = [
    "application/javascript",
    "application/json",
    "application/xhtml+xml",
    "application/xml",
    "image/svg+xml",
    "text/css",
    "text/html",
    "text/javascript",
    "text/plain",
    "text/xml",
];

/// The settings of one workload, from the least to the most specific, each with its resource.
type Applied<'a> = [(Source, &'a ProxySettings)];

pub(super) fn attach(listeners: &mut [Listener], context: &MeshContext, proxy: &Proxy) {
    let snapshot = &context.snapshot;
    let is_gateway = proxy.node_type == NodeType::Gateway;
    let class = is_gateway.then(|| Class::of_proxy(snapshot, &proxy.namespace, &proxy.labels)).flatten();
    let of_class = class.and_then(|class| class.parameters().zip(class.proxy_settings()));
    let mut applied = Vec::from_iter(of_class.as_ref().map(|(id, settings)| (source_of(id), settings)));
    applied.extend(settings_of(snapshot, proxy));
    for (listener, _) in protected(listeners) {
        if let Some((source, timeout)) = narrowest(&applied, |one| one.connection.as_ref()?.idle_timeout) {
            listener.set(source.at("spec.connection.idleTimeout"), SettingKind::IdleTimeout(timeout.0));
        }
        if listener.is_udp {
            continue;
        }
        for (source, settings) in &applied {
            add_headers(listener, source, settings);
            configure_connections(listener, source, settings, proxy);
        }
        if let Some((source, compression)) = compression(&applied) {
            listener.add_filter(source.at("spec.compression"), Traffic::Requests, FilterKind::Compression(compression));
        }
        if let Some((source, bytes)) = narrowest(&applied, |one| one.max_request_body_bytes)
            && let BodyLimit::Bytes(bytes) = BodyLimit::new(bytes.into())
        {
            let precedes_grpc_web = listener.filters.iter().any(|filter| *filter.kind == FilterKind::GrpcWeb);
            let limit = FilterKind::BodyLimit { bytes, precedes_grpc_web };
            listener.add_filter(source.at("spec.maxRequestBodyBytes"), Traffic::Requests, limit);
        }
    }
}

/// The resources that select a proxy, from the least to the most specific.
fn settings_of<'a>(
    snapshot: &'a Snapshot,
    Proxy { namespace, labels, .. }: &Proxy,
) -> Vec<(Source, &'a ProxySettings)> {
    let mut found: Vec<_> = snapshot
        .policies::<ProxySettings>(namespace)
        .filter(|(stored, settings)| applies_to(settings.scope(), stored, snapshot, namespace, labels))
        .collect();
    found.sort_by_key(|&(stored, settings)| {
        (selects_workloads(settings), stored.id().namespace != ROOT_NAMESPACE, Reverse(stored.age()))
    });
    found.into_iter().map(|(stored, settings)| (source_of(stored.id()), settings)).collect()
}

fn selects_workloads(settings: &ProxySettings) -> bool {
    settings.selector.as_ref().is_some_and(|selector| !selector.match_labels.is_empty())
        || settings.scope().has_targets()
}

/// The most specific value of a field, with its resource.
fn narrowest<'a, T>(
    applied: &'a Applied<'a>,
    field: impl Fn(&'a ProxySettings) -> Option<T>,
) -> Option<(&'a Source, T)> {
    applied.iter().rev().find_map(|(source, settings)| Some((source, field(settings)?)))
}

fn add_headers(listener: &mut Listener, source: &Source, settings: &ProxySettings) {
    let operations = |api::HeaderOperations { copy, remove, set, add, set_if_absent }| {
        let copy = copy.into_iter().map(|copy| (copy.from, copy.to)).collect();
        HeaderOperations { copy, remove, set, add, set_if_absent }
    };
    let api::HeaderSettings { request, response } = settings.headers.clone().unwrap_or_default();
    if let Some(request) = request.map(operations) {
        listener.add_filter(source.at("spec.headers.request"), Traffic::Requests, FilterKind::RequestHeaders(request));
    }
    if let Some(response) = response.map(operations) {
        listener.add_filter(
            source.at("spec.headers.response"),
            Traffic::Requests,
            FilterKind::ResponseHeaders(response),
        );
    }
}

fn configure_connections(listener: &mut Listener, source: &Source, settings: &ProxySettings, proxy: &Proxy) {
    let Some(connection) = &settings.connection else { return };
    let is_gateway = listener.role == ListenerRole::Gateway;
    // If a sidecar trusts proxies in front of it, any caller can forge its own address. So a sidecar takes the number
    // of trusted hops only from settings that select its workload. At a gateway, the proxy's own flag overrides the
    // settings.
    let takes_hops = if is_gateway { proxy.trusted_proxies.is_none() } else { selects_workloads(settings) };
    let for_gateway = |kind: Option<SettingKind>| kind.filter(|_| is_gateway);
    let fields = [
        ("proxyProtocol", for_gateway(connection.proxy_protocol.map(SettingKind::ProxyProtocol))),
        ("proxyProtocolHttpsPort", for_gateway(connection.proxy_protocol_https_port.map(SettingKind::HttpsPort))),
        ("trustForwardedHost", for_gateway(connection.trust_forwarded_host.map(SettingKind::TrustForwardedHost))),
        ("numTrustedProxies", connection.num_trusted_proxies.filter(|_| takes_hops).map(SettingKind::TrustedProxies)),
        ("serverHeader", connection.server_header.clone().map(SettingKind::ServerHeader)),
    ];
    for (field, kind) in fields.into_iter().filter_map(|(field, kind)| Some((field, kind?))) {
        listener.set(source.at(format_args!("spec.connection.{field}")), kind);
    }
}

/// The merged settings for compression, with the most specific resource that has any.
fn compression<'a>(applied: &'a Applied<'a>) -> Option<(&'a Source, Compression)> {
    let (source, _) = narrowest(applied, |one| one.compression.as_ref())?;
    let algorithms = narrowest(applied, |one| one.compression.as_ref()?.algorithms.as_deref());
    let coding = |algorithm: &CompressionAlgorithm| match algorithm {
        CompressionAlgorithm::Gzip => ContentCoding::Gzip,
        CompressionAlgorithm::Brotli => ContentCoding::Brotli,
    };
    let listed = narrowest(applied, |one| Some(&one.compression.as_ref()?.content_types).filter(|all| !all.is_empty()));
    let compression = Compression {
        codings: algorithms.map_or(vec![ContentCoding::Gzip], |(_, all)| all.iter().map(coding).collect()),
        bytes_min: narrowest(applied, |one| one.compression.as_ref()?.min_bytes).map(|(_, bytes)| bytes),
        content_types: listed.map_or_else(|| CONTENT_TYPES.map(str::to_owned).into(), |(_, types)| types.clone()),
    };
    Some((source, compression))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        CompiledMesh, ResourceType,
        testing::{gateway, istio, mesh, sidecar, trust_domain},
    };

    #[test]
    fn the_most_specific_wins_and_then_the_oldest() {
        let web = "selector: {matchLabels: {app: web}},";
        let all = [
            ("default", web, 5),
            ("default", web, 4),
            ("default", "", 2),
            (ROOT_NAMESPACE, web, 3),
            (ROOT_NAMESPACE, "", 1),
            ("other", web, 9),
        ];
        let documents = all.map(|(namespace, scope, bytes)| {
            format!(
                "apiVersion: meshstore.io/v1\nkind: ProxySettings\nmetadata: {{name: s{bytes}, namespace: {namespace}}}\n\
                 spec: {{{scope} maxRequestBodyBytes: {bytes}}}\n"
            )
        });
        let snapshot = mesh(&documents.join("---\n"));
        for (namespace, app, expected) in
            [("default", "web", vec![1, 2, 3, 4, 5]), ("default", "db", vec![1, 2]), ("third", "db", vec![1])]
        {
            let applied = settings_of(&snapshot, &Proxy { namespace: namespace.to_owned(), ..sidecar(app) });
            let sizes: Vec<_> = applied.iter().filter_map(|(_, settings)| settings.max_request_body_bytes).collect();
            assert_eq!(sizes, expected, "{namespace} {app}");
        }
    }

    #[test]
    fn an_empty_list_and_zero_turn_filters_off() {
        let listener = |spec: &str| {
            let text = format!(
                "{{apiVersion: meshstore.io/v1, kind: ProxySettings, metadata: {{name: a}}, spec: {{{spec}}}}}\n"
            ) + &istio("Gateway", "web", "servers: [{port: {number: 80, protocol: HTTP}, hosts: ['*']}]");
            let config = CompiledMesh::new(mesh(&text), &trust_domain(), None).for_proxy(&gateway(), None);
            config.resources(ResourceType::Listener).get("0.0.0.0_80").unwrap().body.clone()
        };
        assert_eq!(listener("compression: {algorithms: []}, maxRequestBodyBytes: 0"), listener(""));
    }

    #[test]
    fn a_sidecar_trusts_proxies_only_by_settings_that_select_it() {
        for (scope, expected) in
            [("", None), ("selector: {matchLabels: {app: web}},", Some(SettingKind::TrustedProxies(2)))]
        {
            let snapshot = mesh(&format!(
                "{{apiVersion: meshstore.io/v1, kind: ProxySettings, metadata: {{name: a}}, \
                 spec: {{{scope} connection: {{numTrustedProxies: 2}}}}}}"
            ));
            let role = ListenerRole::Inbound { app_port: 80, service: String::new() };
            let mut listeners = [Listener::new(Source::default(), ([0; 4], 80).into(), role, Vec::new())];
            attach(&mut listeners, &CompiledMesh::new(snapshot, &trust_domain(), None), &sidecar("web"));
            assert_eq!(listeners[0].settings.pop().map(|setting| setting.kind), expected, "{scope}");
        }
    }
}
