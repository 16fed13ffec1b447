//! The filters that one route has of its own. They run after the listener's filters, so they see the request's final
//! route.
//!
//! Envoy's routes can only reconfigure filters that the listener has. Here, the routes without such filters pay nothing
//! for them.

mod basic_auth;
mod client_certificate;
mod clients;
mod error_pages;
mod headers;
mod login;

use std::sync::Arc;

use prost::Message;
use proto::{google::protobuf::Any, route::RouteFilters as Wire};
use twox_hash::XxHash64;

use super::{Decision, FilterRequest, HttpFilter, RequestBodyLimit, cors, ext_authz};
use crate::{
    RecordedAttributes, Sanitizer,
    mutation::Mutations,
    protobuf::{XdsError, unpack},
};

pub use basic_auth::PasswordCheck;
pub use clients::ClientLimits;
pub use error_pages::ErrorPageRequest;
pub use login::{BearerLogin, LoggedIn, Login};

/// A route's own filters.
#[derive(Clone, Debug, Default)]
pub struct OwnFilters {
    pub(super) filters: Vec<Arc<dyn HttpFilter>>,
    /// The filters that another resource than the route's has configured, each with that resource.
    sources: Vec<(Arc<dyn HttpFilter>, String)>,
    /// Removes the headers that these filters set, and all trailers.
    pub sanitizer: Arc<Sanitizer>,
    pub(crate) login: Option<Arc<Login>>,
    /// A hash of their configuration. It omits the sources, so that renaming a resource checks no open stream again.
    pub version: u64,
    /// Response header mutations, each with the statuses that it applies to.
    pub status_headers: Vec<(Vec<u32>, Mutations)>,
    /// Whether they keep some clients out.
    pub restricts_access: bool,
    /// Whether an endpoint or a redirect gets the path as the client has spelled it.
    pub keeps_path_spelling: bool,
    /// Whether the proxy reads the whole body of a request before it chooses an endpoint.
    pub buffers_request: bool,
}

impl OwnFilters {
    /// Their key in a route's `typed_per_filter_config`.
    pub const NAME: &str = "meshstore.route_filters";

    pub(super) fn compile(config: &Any) -> Result<Self, XdsError> {
        let mut wire: Wire = unpack(config)?;
        let sources = wire.sources.take().unwrap_or_default();
        let version = XxHash64::oneshot(0, &wire.encode_to_vec());
        let login = wire.login.map(|login| Login::compile(login, Some(sources.login).filter(|name| !name.is_empty())));
        let restricts_access = login.is_some()
            || wire.basic_auth.is_some()
            || !wire.external_auth.is_empty()
            || !wire.source_ranges.is_empty();
        let body_limit = (wire.body_bytes_max > 0).then(|| Ok(Arc::new(RequestBodyLimit(wire.body_bytes_max)) as _));
        let real_ip = wire.forwarded_headers.as_ref().and_then(clients::real_ip).transpose()?;
        let mut own = Self::default();
        // CORS comes first, because a preflight request has no credentials, and a browser needs CORS headers to read a
        // denial.
        own.add((!wire.cors.is_empty()).then(|| cors::compile_for_route(&wire.cors)), &[])?;
        // The forwarded headers and the client certificate set headers that an authorization service may read.
        own.add(wire.forwarded_headers.map(|settings| Ok(Arc::new(settings) as _)), &[])?;
        // Error pages precede the checks, so that a denial gets its page.
        own.add(wire.error_pages.map(error_pages::compile), &[])?;
        own.add(wire.client_certificate.map(client_certificate::compile), &[sources.client_certificate])?;
        // The cheap checks come before the client's limits, so that a request which they deny takes no token.
        own.add(wire.source_ranges.iter().map(clients::source_ranges), &sources.source_ranges)?;
        own.add(body_limit, &[sources.body_limit])?;
        // The limits come before the checks of credentials, so that they count wrong guesses.
        own.add(wire.client_limits.map(clients::limits), &[sources.client_limits])?;
        own.add(wire.basic_auth.iter().map(basic_auth::compile), &[sources.basic_auth])?;
        own.add(login.clone().map(|login| Ok(login as _)), &[])?;
        // An authorization service is the last check. So it sees the user of a login, and no password that the route
        // has checked.
        own.add(wire.external_auth.iter().map(ext_authz::compile_for_route), &sources.external_auth)?;
        own.add(wire.location_rewrite.iter().map(headers::location_rewrite), &[])?;
        for conditional in wire.status_headers {
            own.status_headers.push((conditional.statuses, Mutations::appending(&conditional.headers)?));
        }
        let mut sanitizer = Sanitizer::default();
        sanitizer.reserve_all_trailers();
        for filter in &own.filters {
            filter.reserve_headers(&mut sanitizer);
        }
        let sanitizer = Arc::new(sanitizer);
        // A trusted proxy may name the client in a header that the sanitizer removes, such as `X-Real-IP`.
        own.filters.splice(..0, real_ip.into_iter().chain([sanitizer.clone() as _]));
        Ok(Self {
            sanitizer,
            login,
            version,
            restricts_access,
            keeps_path_spelling: wire.keeps_path_spelling,
            buffers_request: wire.buffers_request,
            ..own
        })
    }

    /// Appends filters. `sources` has their resources in the same order.
    fn add(
        &mut self,
        filters: impl IntoIterator<Item = Result<Arc<dyn HttpFilter>, XdsError>>,
        sources: &[String],
    ) -> Result<(), XdsError> {
        for (index, filter) in filters.into_iter().enumerate() {
            let filter = filter?;
            if let Some(source) = sources.get(index).filter(|source| !source.is_empty()) {
                self.sources.push((filter.clone(), source.clone()));
            }
            self.filters.push(filter);
        }
        Ok(())
    }

    /// The resource that has configured the filter with this index. `None` if that is the route's resource.
    pub(crate) fn source_at(&self, index: usize) -> Option<&str> {
        let filter = self.filters.get(index)?;
        self.sources.iter().find(|(other, _)| Arc::ptr_eq(filter, other)).map(|(_, source)| source.as_str())
    }

    /// The filters of a route whose namespace has these identity headers on its host.
    pub fn reserving(own: Option<&Self>, reserved: &Arc<Sanitizer>) -> Self {
        let mut own = own.cloned().unwrap_or_else(|| Self { sanitizer: reserved.clone(), ..Self::default() });
        // The route's sanitizer comes first, since it withholds some of these headers for the route's authorization
        // service.
        let sanitizer =
            own.filters.iter().position(|filter| std::ptr::addr_eq(Arc::as_ptr(filter), Arc::as_ptr(&own.sanitizer)));
        own.filters.insert(sanitizer.map_or(0, |at| at + 1), Arc::new(IdentityHeaders(reserved.clone())));
        own
    }

    /// The clusters that they call.
    pub fn clusters(&self) -> impl Iterator<Item = &Arc<str>> {
        self.filters.iter().filter_map(|filter| filter.cluster())
    }
}

/// The headers by which any route of a namespace proves an identity on one host. Its other routes may lead to the same
/// application.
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

#[cfg(test)]
mod tests {
    use prost::Name;
    use proto::route::{FilterSources, SourceRanges};

    use super::*;

    #[test]
    fn each_filter_has_its_source_and_the_version_has_none() {
        let compile = |names: [&str; 2]| {
            let sources = FilterSources { source_ranges: names.map(str::to_owned).into(), ..FilterSources::default() };
            let wire =
                Wire { source_ranges: vec![SourceRanges::default(); 2], sources: Some(sources), ..Wire::default() };
            OwnFilters::compile(&Any { type_url: Wire::type_url(), value: wire.encode_to_vec() }).unwrap()
        };
        let own = compile(["", "ConfigMap a/b"]);
        // The route's sanitizer has the index 0.
        assert_eq!([own.source_at(1), own.source_at(2)], [None, Some("ConfigMap a/b")]);
        assert_eq!(own.version, compile(["ConfigMap a/c", ""]).version);
    }
}
