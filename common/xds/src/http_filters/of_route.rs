//! The filters that one route has of its own. They run after the listener's filters, so they see the request's final route.
//!
//! Envoy's routes can only reconfigure filters that the listener has. Here, the routes without such filters pay nothing for them.

mod basic_auth;
mod client_certificate;
mod clients;
mod headers;
mod login;

use std::sync::Arc;

use proto::{google::protobuf::Any, route::RouteFilters as Wire};

use super::{Decision, FilterRequest, HttpFilter, RequestBodyLimit, cors, ext_authz};
use crate::{
    RecordedAttributes, Sanitizer,
    wire::{XdsError, unpack},
};

pub use basic_auth::PasswordCheck;
pub use clients::{ClientLimits, parse_range};
pub use login::{LoggedIn, Login};

/// A route's own filters.
#[derive(Clone, Debug, Default)]
pub struct OwnFilters {
    pub(super) filters: Vec<Arc<dyn HttpFilter>>,
    /// Removes the headers that these filters set, and all trailers.
    pub sanitizer: Arc<Sanitizer>,
    pub(crate) login: Option<Arc<Login>>,
    /// A hash of their configuration.
    pub version: u64,
    /// Whether they keep some clients out.
    pub(crate) restricts_access: bool,
    pub(crate) keeps_path_spelling: bool,
    /// Whether the proxy reads the whole body of a request before it chooses an endpoint.
    pub buffers_request: bool,
}

impl OwnFilters {
    /// Their key in a route's `typed_per_filter_config`.
    pub const NAME: &str = "meshstore.route_filters";

    pub(super) fn compile(config: &Any) -> Result<Self, XdsError> {
        let wire: Wire = unpack(config)?;
        let login = wire.login.map(Login::compile);
        let restricts_access = login.is_some()
            || wire.basic_auth.is_some()
            || !wire.external_auth.is_empty()
            || !wire.source_ranges.is_empty();
        let body_limit = (wire.body_bytes_max > 0).then(|| Ok(Arc::new(RequestBodyLimit(wire.body_bytes_max)) as _));
        let real_ip = wire.forwarded_headers.as_ref().and_then(clients::real_ip).transpose()?;
        let mut filters = std::iter::empty()
            .chain((!wire.cors.is_empty()).then(|| cors::compile_for_route(&wire.cors)))
            .chain(wire.forwarded_headers.map(|settings| Ok(Arc::new(settings) as _)))
            .chain(wire.client_certificate.map(client_certificate::compile))
            .chain(wire.source_ranges.iter().map(clients::source_ranges))
            .chain(body_limit)
            .chain(wire.client_limits.map(clients::limits))
            .chain(wire.basic_auth.iter().map(basic_auth::compile))
            .chain(login.clone().map(|login| Ok(login as _)))
            .chain(wire.external_auth.iter().map(ext_authz::compile_for_route))
            .chain(wire.location_rewrite.iter().map(headers::location_rewrite))
            .collect::<Result<Vec<Arc<dyn HttpFilter>>, _>>()?;
        let mut sanitizer = Sanitizer::default();
        sanitizer.reserve_all_trailers();
        for filter in &filters {
            filter.reserve_headers(&mut sanitizer);
        }
        let sanitizer = Arc::new(sanitizer);
        // A trusted proxy may name the client in a header that the sanitizer removes, such as `X-Real-IP`.
        filters.splice(..0, real_ip.into_iter().chain([sanitizer.clone() as _]));
        let version = crate::xxhash(0, &config.value);
        Ok(Self {
            filters,
            sanitizer,
            login,
            version,
            restricts_access,
            keeps_path_spelling: wire.keeps_path_spelling,
            buffers_request: wire.buffers_request,
        })
    }

    /// The filters of a route whose namespace has these identity headers on its host.
    pub(crate) fn reserving(own: Option<&Self>, reserved: &Arc<Sanitizer>) -> Self {
        let mut own = own.cloned().unwrap_or_else(|| Self { sanitizer: reserved.clone(), ..Self::default() });
        // The route's sanitizer comes first, since it withholds some of these headers for the route's authorization service.
        let sanitizer =
            own.filters.iter().position(|filter| std::ptr::addr_eq(Arc::as_ptr(filter), Arc::as_ptr(&own.sanitizer)));
        own.filters.insert(sanitizer.map_or(0, |at| at + 1), Arc::new(IdentityHeaders(reserved.clone())));
        own
    }

    /// The clusters that they call.
    pub(crate) fn clusters(&self) -> impl Iterator<Item = &Arc<str>> {
        self.filters.iter().filter_map(|filter| filter.cluster())
    }
}

/// The headers by which any route of a namespace proves an identity on one host. Its other routes may lead to the same application.
#[derive(Debug)]
struct IdentityHeaders(Arc<Sanitizer>);

impl HttpFilter for IdentityHeaders {
    fn request(&self, _request: &mut FilterRequest<'_>) -> Decision {
        Decision::RemoveIdentityHeaders(self.0.clone())
    }
}

/// The listener's sanitizer runs before the route is known, so the route's sanitizer is one of its filters.
impl HttpFilter for Sanitizer {
    fn request(&self, request: &mut FilterRequest<'_>) -> Decision {
        self.sanitize(request.head, false);
        Decision::Continue
    }

    fn controls_access(&self) -> bool {
        true
    }

    fn is_indeterminate(&self, _request: &FilterRequest<'_>, _recorded: RecordedAttributes) -> bool {
        false
    }
}
