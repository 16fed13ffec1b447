//! HTTP filters: each request passes them after its route was matched and before the proxy acts on that route.
//!
//! - Filters run in the order of the listener's `http_filters`. They see every request, whatever its route's action,
//!   and also when no route matches.
//! - A route's `typed_per_filter_config` replaces the listener's configuration of the filter with the same name,
//!   or disables it. A route may also have filters of its own, which come last: see [`of_route`].
//! - A filter decides and does no I/O. The module `filter_runner` enforces the decision.
//!
//! To add a filter, write a module that parses its configuration and implements [`HttpFilter`], and add one line to
//! [`FILTERS`]. `fault.rs` is an example.

mod buffer;
mod compressor;
mod cors;
mod ext_authz;
mod fault;
mod grpc_web;
mod header_mutation;
mod jwt_authn;
mod limits;
mod lua;
mod of_route;
mod rbac;

use std::{
    collections::{BTreeMap, HashMap},
    fmt::Debug,
    sync::Arc,
    time::Duration,
};

use ::lua::Script;
use http::Extensions;
use message::{Headers, RequestHead};
use prost::Name;
use proto::{
    envoy::{
        config::route::v3::FilterConfig,
        extensions::filters::{
            http::{dynamic_forward_proxy::v3::FilterConfig as ForwardProxy, router::v3::Router},
            network::http_connection_manager::v3::{HttpFilter as WireFilter, http_filter::ConfigType},
        },
    },
    google::protobuf::Any,
};

use super::{
    AuthzError, AuthzResponse, FilterRequest, LocalReply, RecordedAttributes, Sanitizer,
    ext_authz::Authorizer,
    matcher::Fraction,
    protobuf::{ErrorContext, XdsError, reject_unread_fields, unpack},
};

pub use self::lua::ValuesBeforeScripts;
pub use buffer::RequestBodyLimit;
pub use compressor::{Compressor, ContentCoding};
pub use cors::is_preflight;
pub use grpc_web::{GrpcWebCall, WebEncoding};
pub use header_mutation::HeaderMutation;
pub use jwt_authn::RequestAge;
pub use of_route::{BearerLogin, ClientLimits, ErrorPageRequest, LoggedIn, Login, OwnFilters, PasswordCheck};
pub use rbac::AuditedRules;
pub use rbac::MatchedRules;

/// Parses the configuration of one filter.
type Compile = fn(&Any) -> Result<Arc<dyn HttpFilter>, XdsError>;

/// Finds the namespace of a request's route, in the virtual host of an authority.
pub(crate) type FindNamespace<'a> = dyn Fn(&str, &RequestHead) -> Option<String> + 'a;

/// The supported filters, by the type of their configuration in a listener or a route.
const FILTERS: &[(&str, Compile)] = &[
    ("type.googleapis.com/envoy.extensions.filters.http.buffer.v3.Buffer", buffer::compile),
    ("type.googleapis.com/envoy.extensions.filters.http.compressor.v3.Compressor", compressor::compile),
    ("type.googleapis.com/envoy.extensions.filters.http.cors.v3.Cors", |_| Ok(Arc::new(cors::NoPolicy))),
    ("type.googleapis.com/envoy.extensions.filters.http.cors.v3.CorsPolicy", cors::compile),
    ("type.googleapis.com/envoy.extensions.filters.http.ext_authz.v3.ExtAuthz", ext_authz::compile),
    ("type.googleapis.com/envoy.extensions.filters.http.fault.v3.HTTPFault", fault::compile),
    ("type.googleapis.com/envoy.extensions.filters.http.grpc_web.v3.GrpcWeb", |_| Ok(Arc::new(grpc_web::GrpcWeb))),
    ("type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation", header_mutation::compile),
    ("type.googleapis.com/envoy.extensions.filters.http.jwt_authn.v3.JwtAuthentication", jwt_authn::compile),
    ("type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua", lua::compile),
    ("type.googleapis.com/envoy.extensions.filters.http.rbac.v3.RBAC", rbac::compile),
    ("type.googleapis.com/meshstore.authz.v1.CachingExtAuthz", ext_authz::compile_caching),
    ("type.googleapis.com/meshstore.ratelimit.v1.ApiProductsFilter", limits::api_products),
    ("type.googleapis.com/meshstore.ratelimit.v1.RateLimitFilter", limits::rate_limits),
];

/// One filter with its configuration.
pub trait HttpFilter: Debug + Send + Sync {
    /// Declares the request headers that it sets or decides by, so that no client can forge them.
    fn reserve_headers(&self, _sanitizer: &mut Sanitizer) {}

    /// Removes credentials from a gateway's request, so that they are not logged. This comes first, before
    /// normalization.
    fn take_credentials(&self, _head: &mut RequestHead, _find_namespace: &FindNamespace<'_>) {}

    /// The claims of the first JWT that it would verify. They are not verified yet, so they must allow nothing.
    fn unverified_claims(&self, _head: &RequestHead) -> Option<serde_json::Value> {
        None
    }

    /// Processes a request. It may change the request's head for all that follows.
    fn request(&self, request: &mut FilterRequest<'_>) -> Decision;

    /// Changes the headers of the response, whether an endpoint, the proxy or a filter generated it. Filters see it in
    /// reverse order. `filter_state` is what the filters left in the request's extensions.
    fn response(&self, _filter_state: &Extensions, _headers: &mut Headers) {}

    /// Its header operations. The proxy applies those for responses after [`Self::response`] of all filters.
    fn header_mutation(&self) -> Option<&HeaderMutation> {
        None
    }

    /// Its script, which the proxy also runs for the response.
    fn script(&self) -> Option<&Arc<Script>> {
        None
    }

    /// Its rate limits. Some of them take their tokens before a script that precedes the filter.
    fn rate_limits(&self) -> Option<&crate::RateLimits> {
        None
    }

    /// The ports whose outbound requests its script gets. Empty for all ports.
    fn called_ports(&self) -> &[u16] {
        &[]
    }

    /// Its settings for response compression, which is the last change to a response.
    fn compressor(&self) -> Option<&Compressor> {
        None
    }

    /// The fraction of the requests that it aborts by fault injection, and their response.
    fn injected_abort(&self) -> Option<&(Fraction, LocalReply)> {
        None
    }

    /// The cluster that it calls.
    fn cluster(&self) -> Option<&Arc<str>> {
        None
    }

    /// The SDS secrets that it needs.
    fn secret_names(&self) -> &[Arc<str>] {
        &[]
    }

    /// Whether it sees the requests in flight again after a change of the configuration. That is right for a filter
    /// that checks who may have access, and for one that prepares the headers of such a check.
    fn is_rechecked(&self) -> bool {
        false
    }

    /// Whether it may deny a request by an attribute that was not recorded.
    fn is_indeterminate(&self, _request: &FilterRequest<'_>, _recorded: RecordedAttributes) -> bool {
        self.is_rechecked()
    }

    /// Whether its decision may depend on the path. The endpoint then gets the normalized path.
    fn reads_path(&self) -> bool {
        self.is_rechecked()
    }
}

/// What a filter decides about a request.
#[derive(Debug)]
pub enum Decision {
    /// The next filter sees the request.
    Continue,
    /// The client gets this local reply. Neither later filters nor an endpoint see the request.
    LocalReply(LocalReply),
    /// The request waits, flagged `DI`; then the next decision applies.
    Delay(Duration, Box<Decision>),
    /// An external authorization service decides.
    ExtAuthz(ExtAuthzCheck),
    /// This script may change the request, or respond to it.
    Script(Arc<Script>),
    /// These API products decide, with the API clients in the proxy's secrets.
    ApiProducts(crate::ApiProducts),
    /// The request is charged to these limits, once it has passed all filters.
    RateLimits(crate::RateLimits),
    /// The request continues if its password is right.
    Password(PasswordCheck),
    /// The request continues if its client is within these limits.
    ClientLimits(Arc<ClientLimits>),
    /// The request continues after [`Sanitizer::remove_identity_headers`].
    RemoveIdentityHeaders(Arc<Sanitizer>),
    /// The route cache is cleared, since the filter has changed the request. Then the next filter sees it.
    ClearRouteCache,
}

/// A pending external authorization check.
#[derive(Clone, Debug)]
pub struct ExtAuthzCheck {
    /// The service.
    pub authorizer: Arc<Authorizer>,
    /// The shadow rule that triggered the check.
    pub rule: Option<Arc<str>>,
}

impl ExtAuthzCheck {
    /// What happens to the request after the service's response.
    pub fn decide(&self, request: &mut FilterRequest<'_>, reply: Result<AuthzResponse, AuthzError>) -> Decision {
        match self.authorizer.decide(request, self.rule.as_deref(), reply) {
            Ok(true) => Decision::ClearRouteCache,
            Ok(false) => Decision::Continue,
            Err(denial) => Decision::LocalReply(*denial),
        }
    }
}

/// A listener's filters. A clone shares them.
#[derive(Clone, Debug, Default)]
pub struct HttpFilters {
    /// In order, with the names by which routes refer to them.
    filters: Arc<[(String, Arc<dyn HttpFilter>)]>,
    /// Whether the router, which is the last filter, adds its `x-envoy-` headers.
    pub envoy_headers: bool,
    /// Whether any of the filters is a script.
    pub has_scripts: bool,
    /// Whether any of the filters compresses responses.
    pub has_compressors: bool,
}

/// The filters of one route.
#[derive(Clone, Debug, Default)]
pub struct RouteFilters {
    /// The per-route filters, which replace the listener's filters of the same names.
    overrides: BTreeMap<String, Arc<dyn HttpFilter>>,
    /// The route's own filters, which run after the listener's filters.
    pub own: Option<Arc<OwnFilters>>,
}

impl HttpFilters {
    /// Parses `http_filters`, which must end with the router.
    pub fn compile(mut wire: Vec<WireFilter>) -> Result<Self, XdsError> {
        let router = wire.pop().and_then(|last| typed_config(last).ok()?);
        let Some(Ok(router)) = router.as_ref().map(unpack::<Router>) else {
            return Err(XdsError::invalid("http_filters", "the last filter must be the router"));
        };
        let mut filters = Vec::new();
        for filter in wire {
            let name = filter.name.clone();
            let optional = filter.is_optional;
            let location = || format!("HTTP filter {name:?}");
            let config = typed_config(filter).within(location)?.unwrap_or_default();
            // The filter of Envoy's dynamic forward proxy does DNS lookups, which our cluster does itself.
            let no_effect = config.type_url == ForwardProxy::type_url();
            if no_effect || (optional && find(&config).is_none()) {
                continue;
            }
            filters.push((name.clone(), compile(&config).within(location)?));
        }
        let has_scripts = filters.iter().any(|(_, filter)| filter.script().is_some());
        let has_compressors = filters.iter().any(|(_, filter)| filter.compressor().is_some());
        Ok(Self {
            filters: filters.into(),
            envoy_headers: !router.suppress_envoy_headers,
            has_scripts,
            has_compressors,
        })
    }

    /// The filters that a request passes. `route`: the overrides of its route.
    #[inline]
    pub fn of_route<'a>(
        &'a self,
        route: Option<&'a RouteFilters>,
    ) -> impl DoubleEndedIterator<Item = &'a dyn HttpFilter> {
        let of_listener = self
            .filters
            .iter()
            .map(move |(name, filter)| route.and_then(|route| route.overrides.get(name)).unwrap_or(filter));
        let own = route.and_then(|route| route.own.as_ref()).map_or(&[][..], |own| &own.filters);
        of_listener.chain(own).map(Arc::as_ref)
    }

    /// Whether one of the listener's scripts is limited to other ports than the port of `authority`.
    pub fn skips(&self, script: &Arc<Script>, authority: &str) -> bool {
        let port = || authority.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).unwrap_or(80);
        let filter = self.of_route(None).find(|filter| filter.script().is_some_and(|own| Arc::ptr_eq(own, script)));
        filter.map(HttpFilter::called_ports).is_some_and(|ports| !ports.is_empty() && !ports.contains(&port()))
    }

    /// The clusters that filters call.
    pub fn clusters(&self) -> impl Iterator<Item = &Arc<str>> {
        self.filters.iter().filter_map(|(_, filter)| filter.cluster())
    }
}

impl RouteFilters {
    /// The login that the route requires.
    #[inline]
    pub fn login(&self) -> Option<&Arc<Login>> {
        self.own.as_ref()?.login.as_ref()
    }

    /// The fraction of the route's requests that a fault aborts, and their response.
    #[inline]
    pub fn injected_abort(&self) -> Option<&(Fraction, LocalReply)> {
        self.overrides.values().find_map(|filter| filter.injected_abort())
    }

    /// Parses `typed_per_filter_config`; filters that it does not name keep the configuration of `outer`.
    pub fn compile(mut wire: HashMap<String, Any>, outer: &Self) -> Result<Self, XdsError> {
        let mut filters = outer.clone();
        if let Some(config) = wire.remove(OwnFilters::NAME) {
            filters.own = Some(Arc::new(OwnFilters::compile(&config).within(|| OwnFilters::NAME.to_owned())?));
        }
        for (name, config) in wire {
            let filter = if config.type_url == FilterConfig::type_url() { disabled(&config) } else { compile(&config) };
            let filter = filter.within(|| format!("typed_per_filter_config {name:?}"))?;
            filters.overrides.insert(name, filter);
        }
        Ok(filters)
    }
}

/// Takes the place of a filter that a route disables.
#[derive(Debug)]
struct Disabled;

impl HttpFilter for Disabled {
    fn request(&self, _request: &mut FilterRequest<'_>) -> Decision {
        Decision::Continue
    }
}

fn disabled(config: &Any) -> Result<Arc<dyn HttpFilter>, XdsError> {
    let mut wire: FilterConfig = unpack(config)?;
    if !std::mem::take(&mut wire.disabled) {
        return Err(XdsError::Unsupported("FilterConfig without disabled".to_owned()));
    }
    reject_unread_fields(&wire)?;
    Ok(Arc::new(Disabled))
}

fn find(config: &Any) -> Option<Compile> {
    FILTERS.iter().find(|(type_url, _)| *type_url == config.type_url).map(|(_, compile)| *compile)
}

fn compile(config: &Any) -> Result<Arc<dyn HttpFilter>, XdsError> {
    find(config).ok_or_else(|| XdsError::Unsupported(format!("type {:?}", config.type_url)))?(config)
}

fn typed_config(filter: WireFilter) -> Result<Option<Any>, XdsError> {
    match filter.config_type {
        _ if filter.disabled => Err(XdsError::Unsupported("HttpFilter.disabled".to_owned())),
        Some(ConfigType::ConfigDiscovery(_)) => Err(XdsError::Unsupported("HttpFilter.config_discovery".to_owned())),
        Some(ConfigType::TypedConfig(config)) => Ok(Some(config)),
        None => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use proto::envoy::{
        config::route::v3::RouteConfiguration,
        extensions::filters::http::fault::v3::{FaultAbort, HttpFault, fault_abort::ErrorType},
        r#type::v3::FractionalPercent,
    };

    use super::*;
    use crate::ConnectionInfo;

    fn any<M: Message + Name>(message: &M) -> Any {
        Any { type_url: M::type_url(), value: message.encode_to_vec() }
    }

    fn filter(name: &str, config: Any) -> WireFilter {
        WireFilter {
            name: name.to_owned(),
            config_type: Some(ConfigType::TypedConfig(config)),
            ..WireFilter::default()
        }
    }

    fn abort(status: u32) -> Any {
        let percentage = Some(FractionalPercent { numerator: 100, denominator: 0 });
        let abort = FaultAbort { percentage, error_type: Some(ErrorType::HttpStatus(status)), ..Default::default() };
        any(&HttpFault { abort: Some(abort), ..HttpFault::default() })
    }

    /// The statuses of the filters' local replies.
    fn statuses<'a>(filters: impl Iterator<Item = &'a dyn HttpFilter>) -> Vec<u16> {
        let mut head = RequestHead::default();
        let address = ([127, 0, 0, 1], 1).into();
        let connection = ConnectionInfo::plaintext(address, address);
        let mut request = FilterRequest { head: &mut head, connection: &connection, client: None };
        let status = |filter: &dyn HttpFilter| match filter.request(&mut request) {
            Decision::LocalReply(reply) => Some(reply.status.as_u16()),
            Decision::Continue => None,
            other => panic!("{other:?}"),
        };
        filters.filter_map(status).collect()
    }

    #[test]
    fn filters_keep_their_order_and_a_route_replaces_them_by_name() {
        let router = filter("router", any(&Router::default()));
        let wire = vec![filter("one", abort(501)), filter("two", abort(502)), router];
        let filters = HttpFilters::compile(wire).expect("valid");
        assert_eq!(statuses(filters.of_route(None)), [501, 502]);
        assert_eq!(statuses(filters.of_route(None).rev()), [502, 501]);

        let outer = RouteFilters::compile([("one".to_owned(), abort(511))].into(), &RouteFilters::default());
        let own = HashMap::from([("two".to_owned(), abort(512)), ("absent".to_owned(), abort(599))]);
        let route = RouteFilters::compile(own, &outer.expect("valid")).expect("valid");
        assert_eq!(statuses(filters.of_route(Some(&route))), [511, 512]);
    }

    #[test]
    fn a_route_disables_all_filters_of_a_name() {
        let router = filter("router", any(&Router::default()));
        let wire = vec![filter("one", abort(501)), filter("two", abort(502)), filter("one", abort(503)), router];
        let filters = HttpFilters::compile(wire).expect("valid");
        let route = |disabled| {
            let config = any(&FilterConfig { disabled, ..FilterConfig::default() });
            RouteFilters::compile([("one".to_owned(), config)].into(), &RouteFilters::default())
        };
        assert_eq!(statuses(filters.of_route(Some(&route(true).expect("valid")))), [502]);
        assert!(route(false).is_err());
    }

    #[test]
    fn an_unsupported_filter_is_rejected_by_name_unless_it_is_optional() {
        let router = || filter("router", any(&Router::default()));
        let other = filter("other", any(&RouteConfiguration::default()));
        let rejection = |filters| HttpFilters::compile(filters).expect_err("rejected").to_string();
        let reason = rejection(vec![other.clone(), router()]);
        assert!(reason.contains("\"other\"") && reason.contains("RouteConfiguration"), "{reason}");
        let disabled = WireFilter { disabled: true, ..filter("fault", abort(500)) };
        assert!(rejection(vec![disabled, router()]).contains("disabled"));
        for filters in [vec![], vec![filter("fault", abort(500))], vec![router(), filter("fault", abort(500))]] {
            assert!(rejection(filters).contains("must be the router"));
        }
        let optional = WireFilter { is_optional: true, ..other };
        assert_eq!(HttpFilters::compile(vec![optional, router()]).expect("valid").filters.len(), 0);
    }
}
