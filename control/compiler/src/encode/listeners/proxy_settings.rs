//! Compiles a workload's `ProxySettings` to Envoy's filters, and to settings of its connection managers.
//!
//! - The filters for responses come first. Responses pass filters in reverse order, so these see the final response.
//! - The body limit and the request's header operations follow authorization. So no operation changes what a policy
//!   sees, and an Envoy buffers no body of a denied request.
//! - `rate_limits` inserts its filters before both. Only on a port for gRPC-Web does the body limit precede them.

use model::{BodyLimit, Feature};
use proto::{
    envoy::{
        config::{
            common::mutation_rules::v3::{
                HeaderMutation as Operation,
                header_mutation::{Action, RemoveOnMatch},
            },
            core::v3::{HeaderValue, HeaderValueOption, TypedExtensionConfig, header_value_option::HeaderAppendAction},
            listener::v3::{Listener, filter::ConfigType},
        },
        extensions::{
            common::matching::v3::ExtensionWithMatcher,
            compression::{brotli::compressor::v3::Brotli, gzip::compressor::v3::Gzip},
            filters::{
                common::matcher::action::v3::SkipFilter,
                http::{
                    buffer::v3::Buffer,
                    compressor::v3::{
                        Compressor,
                        compressor::{CommonDirectionConfig, ResponseDirectionConfig},
                    },
                    header_mutation::v3::{HeaderMutation, Mutations},
                },
                network::http_connection_manager::v3::{
                    HttpConnectionManager, HttpFilter, http_connection_manager::ServerHeaderTransformation,
                },
            },
        },
        r#type::matcher::v3::{HttpRequestHeaderMatchInput, StringMatcher},
    },
    google::protobuf::Any,
    xds::{
        core::v3::TypedExtensionConfig as MatcherExtension,
        r#type::matcher::v3::{
            Matcher, StringMatcher as ValueMatcher,
            matcher::{
                MatcherList, MatcherType, OnMatch,
                matcher_list::{
                    FieldMatcher, Predicate,
                    predicate::{MatchType, PredicateList, SinglePredicate, single_predicate},
                },
                on_match,
            },
            string_matcher::MatchPattern,
        },
    },
};
use resources::kinds::proxy_settings::{CompressionAlgorithm, HeaderOperations};
use types::names::fold_header_name;

use crate::{
    encode::{
        filters::{GRPC_WEB, filter},
        wire::{any, duration, edit, exact_matcher, number, safe_regex_matcher},
    },
    mesh::proxy_settings::AppliedSettings,
    proxy::{NodeType, Proxy},
};

pub(crate) const BUFFER: &str = "envoy.filters.http.buffer";
const COMPRESSOR: &str = "envoy.filters.http.compressor";
const HEADER_MUTATION: &str = "envoy.filters.http.header_mutation";
/// The header mutation filter for requests.
pub(crate) const REQUEST_HEADERS: &str = "meshstore.request_headers";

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
/// The range of a partial response refers to the uncompressed body.
const PARTIAL_CONTENT: u32 = 206;
/// The command operator that reads a header of the request.
const REQUEST_OPERATOR: &str = "REQ";
/// A longer header name is removed only as it is spelled. A proxy could reject its regular expression as too large.
const MATCHED_NAME_BYTES_MAX: usize = 256;
/// Matches the punctuation that a header name may have. It does not match the `:` of a pseudo-header.
const SEPARATOR_PATTERN: &str = "[!-.^-`|~]";

/// Applies the settings to the HTTP connection managers of a gateway's listeners, or of a sidecar's inbound ones.
pub(crate) fn apply(listeners: &mut [Listener], settings: &AppliedSettings<'_>, proxy: &Proxy) {
    if settings.is_empty() {
        return;
    }
    let chains = listeners.iter_mut().flat_map(|one| one.filter_chains.iter_mut().chain(&mut one.default_filter_chain));
    for network_filter in chains.flat_map(|chain| &mut chain.filters) {
        let Some(ConfigType::TypedConfig(config)) = &mut network_filter.config_type else { continue };
        edit(config, |manager: &mut HttpConnectionManager| {
            add_filters(manager, settings, proxy);
            configure_connections(manager, settings, proxy);
        });
    }
}

fn add_filters(manager: &mut HttpConnectionManager, settings: &AppliedSettings<'_>, proxy: &Proxy) {
    let filters = &mut manager.http_filters;
    let router = filters.pop();
    let limit = settings.get(|one| one.max_request_body_bytes).map(|bytes| BodyLimit::new(bytes.into()));
    if let Some(bytes) = limit.and_then(BodyLimit::bytes) {
        // After the gRPC-Web filter, a call of a browser would be exempt as gRPC.
        let position = filters.iter().position(|one| one.name == GRPC_WEB).unwrap_or(filters.len());
        filters.insert(position, body_limit(bytes, proxy));
        // Envoy buffers the request until its body is complete, so the endpoint could not send `100 Continue`.
        manager.proxy_100_continue = false;
    }
    let request_mutations = operations(&settings.all(|one| one.headers.as_ref()?.request.as_ref()), REQUEST_OPERATOR);
    filters.extend(header_mutation(REQUEST_HEADERS, Mutations { request_mutations, ..Default::default() }));
    filters.extend(router);
    let response_mutations = operations(&settings.all(|one| one.headers.as_ref()?.response.as_ref()), "RESP");
    let for_responses = header_mutation(HEADER_MUTATION, Mutations { response_mutations, ..Default::default() });
    filters.splice(..0, compressors(settings).into_iter().chain(for_responses));
}

fn configure_connections(manager: &mut HttpConnectionManager, settings: &AppliedSettings<'_>, proxy: &Proxy) {
    if let Some(hops) = settings.get(|one| one.connection.as_ref()?.num_trusted_proxies)
        && proxy.node_type == NodeType::Gateway
    {
        manager.xff_num_trusted_hops = proxy.trusted_proxies.unwrap_or(hops);
    }
    if let Some(timeout) = settings.get(|one| one.connection.as_ref()?.idle_timeout) {
        manager.common_http_protocol_options.get_or_insert_default().idle_timeout = Some(duration(timeout.0));
    }
    if let Some(name) = settings.get(|one| one.connection.as_ref()?.server_header.as_ref()) {
        use ServerHeaderTransformation::{Overwrite, PassThrough};
        manager.server_header_transformation = if name.is_empty() { PassThrough } else { Overwrite }.into();
        manager.server_name.clone_from(name);
    }
}

fn header_mutation(name: &str, mutations: Mutations) -> Option<HttpFilter> {
    (mutations != Mutations::default())
        .then(|| filter(name, any(&HeaderMutation { mutations: Some(mutations), ..Default::default() })))
}

/// `operator`: the command operator that reads a header of the same message.
fn operations(all: &[&HeaderOperations], operator: &str) -> Vec<Operation> {
    use HeaderAppendAction::{AddIfAbsent, AppendIfExistsOrAdd, OverwriteIfExistsOrAdd};
    let append = |name: &str, value: &str, action: HeaderAppendAction| {
        let header = Some(HeaderValue { key: name.to_owned(), value: value.to_owned(), ..Default::default() });
        Action::Append(HeaderValueOption { header, append_action: action.into(), ..Default::default() })
    };
    // Another spelling stays if the value reads it, or if an earlier operation has written it.
    let remove = |name: &str, value: &str, written: &[&str]| {
        let is_needed = headers_read(value, operator).any(|read| is_other_spelling(name, read))
            || written.iter().any(|other| is_other_spelling(name, other));
        if operator == REQUEST_OPERATOR && !is_needed {
            remove_all_spellings(name)
        } else {
            Action::Remove(name.to_owned())
        }
    };
    let mut actions = Vec::new();
    let mut written: Vec<&str> = Vec::new();
    for header_operations in all {
        for copy in &header_operations.copy {
            let value = format!("%{operator}({})%", copy.from);
            // Without the source, the target would keep what the client has sent.
            actions.push(remove(&copy.to, &value, &written));
            actions.push(append(&copy.to, &value, OverwriteIfExistsOrAdd));
            written.push(copy.to.as_str());
        }
        actions.extend(header_operations.remove.iter().map(|name| remove(name, "", &written)));
        for (name, value) in &header_operations.set {
            // An empty value is not set, so the header would keep what the client has sent. So would its other
            // spellings.
            let has_spellings = operator == REQUEST_OPERATOR && name.contains(is_separator);
            let is_read = headers_read(value, operator).any(|read| read.eq_ignore_ascii_case(name));
            if (value.is_empty() || value.contains('%') || has_spellings) && !is_read {
                actions.push(remove(name, value, &written));
            }
            actions.push(append(name, value, OverwriteIfExistsOrAdd));
            written.push(name.as_str());
        }
        for (headers, action) in
            [(&header_operations.add, AppendIfExistsOrAdd), (&header_operations.set_if_absent, AddIfAbsent)]
        {
            actions.extend(headers.iter().map(|(name, value)| append(name, value, action)));
        }
    }
    actions.into_iter().map(|action| Operation { action: Some(action) }).collect()
}

/// The names in each `%OPERATOR(NAME)%` of a value, also with an alternative as in `%REQ(A?B)%`.
fn headers_read<'a>(value: &'a str, operator: &str) -> impl Iterator<Item = &'a str> {
    let commands = value.split('%').skip(1);
    let arguments = commands.filter_map(move |rest| rest.strip_prefix(operator)?.strip_prefix('(')?.split(')').next());
    arguments.flat_map(|list| list.split('?'))
}

/// Whether two header names differ, but many applications read them as the same name.
fn is_other_spelling(name: &str, other: &str) -> bool {
    !name.eq_ignore_ascii_case(other) && fold_header_name(name) == fold_header_name(other)
}

fn is_separator(character: char) -> bool {
    !character.is_ascii_alphanumeric()
}

/// Removes a header in each spelling that has the same [folded name](fold_header_name).
pub(crate) fn remove_all_spellings(name: &str) -> Action {
    if !name.contains(is_separator) || name.len() > MATCHED_NAME_BYTES_MAX {
        return Action::Remove(name.to_owned());
    }
    let pattern = fold_header_name(name).replace('-', SEPARATOR_PATTERN);
    Action::RemoveOnMatch(RemoveOnMatch { key_matcher: Some(safe_regex_matcher(&pattern)) })
}

/// One filter for each algorithm.
fn compressors(settings: &AppliedSettings<'_>) -> Vec<HttpFilter> {
    if settings.get(|one| one.compression.as_ref()).is_none() {
        return Vec::new();
    }
    let listed = settings.get(|one| Some(&one.compression.as_ref()?.content_types).filter(|all| !all.is_empty()));
    let content_types = listed.cloned().unwrap_or_else(|| CONTENT_TYPES.map(str::to_owned).into());
    let matcher = |content_type: String| StringMatcher { ignore_case: true, ..exact_matcher(content_type) };
    let responses = ResponseDirectionConfig {
        common_config: Some(CommonDirectionConfig {
            min_content_length: settings.get(|one| one.compression.as_ref()?.min_bytes).and_then(number),
            content_type_matcher: content_types.into_iter().map(matcher).collect(),
            ..Default::default()
        }),
        uncompressible_response_codes: vec![PARTIAL_CONTENT],
        weaken_etag_on_compress: true,
        ..Default::default()
    };
    let compressor = |(index, algorithm): (usize, &CompressionAlgorithm)| {
        let library = match algorithm {
            CompressionAlgorithm::Gzip => any(&Gzip::default()),
            CompressionAlgorithm::Brotli => any(&Brotli::default()),
        };
        let config = Compressor {
            compressor_library: Some(extension(algorithm.name(), library)),
            response_direction_config: Some(responses.clone()),
            choose_first: index == 0,
            ..Default::default()
        };
        filter(COMPRESSOR, any(&config))
    };
    let algorithms = settings.get(|one| one.compression.as_ref()?.algorithms.as_deref());
    algorithms.unwrap_or(&[CompressionAlgorithm::Gzip]).iter().enumerate().map(compressor).collect()
}

/// Envoy's buffer filter waits for the end of a request, which would stall gRPC streams and upgrades. So Envoy skips it
/// for them. Our proxy buffers nothing, and exempts them by itself.
fn body_limit(bytes: u64, proxy: &Proxy) -> HttpFilter {
    let buffer = any(&Buffer { max_request_bytes: number(bytes.try_into().unwrap_or(u32::MAX)) });
    if proxy.client.has(Feature::StreamingBodyLimit) {
        return filter(BUFFER, buffer);
    }
    let predicate = vec![
        header_is(":method", MatchPattern::Exact("GET".to_owned())),
        header_is("upgrade", MatchPattern::Exact("websocket".to_owned())),
    ];
    let matchers = vec![
        skip_if(Predicate { match_type: Some(MatchType::AndMatcher(PredicateList { predicate })) }),
        skip_if(header_is("content-type", MatchPattern::Exact("application/grpc".to_owned()))),
        skip_if(header_is("content-type", MatchPattern::Prefix("application/grpc+".to_owned()))),
        skip_if(header_is("content-type", MatchPattern::Prefix("application/grpc;".to_owned()))),
    ];
    let matcher_type = Some(MatcherType::MatcherList(MatcherList { matchers }));
    let config = ExtensionWithMatcher {
        xds_matcher: Some(Matcher { matcher_type, on_no_match: None }),
        extension_config: Some(extension(BUFFER, buffer)),
        ..Default::default()
    };
    filter(BUFFER, any(&config))
}

fn header_is(header: &str, pattern: MatchPattern) -> Predicate {
    // Policies match a content type with its case. Another spelling must not evade both a policy and the limit.
    let value = ValueMatcher { ignore_case: header == "upgrade", match_pattern: Some(pattern) };
    let single = SinglePredicate {
        input: Some(matcher_extension(header, any(&HttpRequestHeaderMatchInput { header_name: header.to_owned() }))),
        matcher: Some(single_predicate::Matcher::ValueMatch(value)),
    };
    Predicate { match_type: Some(MatchType::SinglePredicate(single)) }
}

/// Skips a filter for the requests that match.
fn skip_if(predicate: Predicate) -> FieldMatcher {
    let skip = on_match::OnMatch::Action(matcher_extension("skip", any(&SkipFilter {})));
    FieldMatcher { predicate: Some(predicate), on_match: Some(OnMatch { on_match: Some(skip), keep_matching: false }) }
}

fn matcher_extension(name: &str, config: Any) -> MatcherExtension {
    MatcherExtension { name: name.to_owned(), typed_config: Some(config) }
}

fn extension(name: &str, config: Any) -> TypedExtensionConfig {
    TypedExtensionConfig { name: name.to_owned(), typed_config: Some(config) }
}

#[cfg(test)]
mod tests {
    use proto::envoy::{
        extensions::filters::network::http_connection_manager::v3::http_filter, r#type::matcher::v3::string_matcher,
    };

    use super::*;
    use crate::{
        compile::{CompiledMesh, ResourceType},
        proxy::Inbound,
        testing::{gateway, istio, mesh, sidecar, trust_domain},
    };

    /// The listener of a gateway whose namespace has these settings, and its connection manager.
    fn compiled(spec: &str) -> (Listener, HttpConnectionManager) {
        let server = "{port: {number: 80, name: web, protocol: GRPC-WEB}, hosts: ['*']}";
        let text = format!(
            "{{apiVersion: meshstore.io/v1, kind: ProxySettings, metadata: {{name: a}}, spec: {{{spec}}}}}\n---\n\
             {{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {{name: a}}, spec: {{}}}}\n{}",
            istio("Gateway", "edge", &format!("selector: {{istio: ingressgateway}}, servers: [{server}]"))
        );
        let config = CompiledMesh::new(mesh(&text), &trust_domain(), None).for_proxy(&gateway(), None);
        let resource = config.resources(ResourceType::Listener).iter().next().unwrap();
        let listener: Listener = filters::protobuf::unpack(&resource.body).unwrap();
        xds::ListenerConfig::compile(listener.clone()).expect("our proxy accepts it");
        let Some(ConfigType::TypedConfig(packed)) = &listener.filter_chains[0].filters[0].config_type else {
            panic!("{listener:?}")
        };
        let manager = filters::protobuf::unpack(packed).unwrap();
        (listener, manager)
    }

    #[test]
    fn requests_are_changed_only_after_authorization() {
        let (_, manager) = compiled(
            "headers: {request: {copy: [{from: a, to: b}]}, response: {remove: [c]}}, compression: {}, \
             maxRequestBodyBytes: 1",
        );
        let names: Vec<_> = manager.http_filters.iter().filter_map(|one| one.name.rsplit('.').next()).collect();
        assert_eq!(
            names.join(" "),
            "compressor header_mutation rbac buffer grpc_web fault cors dynamic_forward_proxy request_headers router"
        );
    }

    #[test]
    fn other_spellings_are_removed_unless_an_operation_needs_them() {
        for (operations, expected) in [
            ("remove: [X-a.b_c, d]", "x?a?b?c d"),
            ("set: {x-a: v}", "x?a +"),
            ("set: {x-a: '%REQ(x-a)%'}", "+"),
            ("set: {x-a: v, x_a: v}", "x?a + x_a +"),
            ("copy: [{from: x-a, to: x-b}], remove: [x-a]", "x?b + x?a"),
            ("copy: [{from: x_a, to: x-a}], remove: [x_a]", "x-a + x_a"),
        ] {
            let (_, manager) = compiled(&format!("headers: {{request: {{{operations}}}}}"));
            let filter = manager.http_filters.into_iter().find(|one| one.name == REQUEST_HEADERS).unwrap();
            let Some(http_filter::ConfigType::TypedConfig(packed)) = filter.config_type else { panic!("{operations}") };
            let mutations = filters::protobuf::unpack::<HeaderMutation>(&packed).unwrap().mutations.unwrap();
            let describe = |operation: Operation| match operation.action.unwrap() {
                Action::Append(_) => "+".to_owned(),
                Action::Remove(name) => name,
                Action::RemoveOnMatch(removal) => match removal.key_matcher.unwrap().match_pattern.unwrap() {
                    string_matcher::MatchPattern::SafeRegex(matcher) => matcher.regex.replace(SEPARATOR_PATTERN, "?"),
                    other => panic!("{other:?}"),
                },
            };
            let found: Vec<_> = mutations.request_mutations.into_iter().map(describe).collect();
            assert_eq!(found.join(" "), expected, "{operations}");
        }
    }

    #[test]
    fn connection_settings_override_those_of_the_mesh() {
        let (listener, manager) =
            compiled("connection: {proxyProtocol: true, numTrustedProxies: 2, idleTimeout: 7s, serverHeader: edge}");
        assert_eq!(listener.listener_filters[0].name, "envoy.filters.listener.proxy_protocol");
        assert_eq!((manager.xff_num_trusted_hops, &*manager.server_name), (2, "edge"));
        assert_eq!(manager.common_http_protocol_options.unwrap().idle_timeout.unwrap().seconds, 7);
    }

    #[test]
    fn an_empty_list_and_zero_turn_filters_off() {
        let (_, manager) = compiled("compression: {algorithms: []}, maxRequestBodyBytes: 0");
        assert_eq!(manager, compiled("").1);
    }

    #[test]
    fn a_sidecar_applies_rate_limits_before_header_mutations() {
        let text = "{apiVersion: meshstore.io/v1, kind: ProxySettings, metadata: {name: a}, \
                    spec: {headers: {request: {remove: [a]}, response: {remove: [b]}}, maxRequestBodyBytes: 1}}\n---\n\
                    {apiVersion: meshstore.io/v1, kind: RateLimit, metadata: {name: a}, \
                    spec: {selector: {matchLabels: {app: web}}, requests: 1, per: minute}}\n";
        let bind = [127, 0, 0, 1].into();
        let port = Inbound { name: "http".to_owned(), protocol: "HTTP".to_owned(), bind, port: 15006, app_port: 80 };
        let proxy = Proxy { inbound: vec![port], http_proxy_port: None, ..sidecar("web") };
        let config = CompiledMesh::new(mesh(text), &trust_domain(), None).for_proxy(&proxy, None);
        let resources = config.resources(ResourceType::Listener);
        let listeners = resources.iter().map(|resource| filters::protobuf::unpack::<Listener>(&resource.body).unwrap());
        let inbound = listeners.filter(|listener| listener.name.contains("15006"));
        let mut filters = inbound.flat_map(|listener| listener.filter_chains).flat_map(|chain| chain.filters);
        let http = filters.find(|one| one.name.ends_with("http_connection_manager")).unwrap();
        let Some(ConfigType::TypedConfig(packed)) = &http.config_type else { panic!("{http:?}") };
        let manager: HttpConnectionManager = filters::protobuf::unpack(packed).unwrap();
        let names: Vec<_> = manager.http_filters.iter().filter_map(|one| one.name.rsplit('.').next()).collect();
        assert!(names.ends_with(&["rate_limits", "buffer", "request_headers", "router"]), "{names:?}");
    }
}
