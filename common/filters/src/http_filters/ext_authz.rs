//! The `ext_authz` HTTP filter: selects the requests to check. `crate::ext_authz` has the protocol.

use std::sync::Arc;

use prost::Message;
use proto::{authz::CachingExtAuthz, envoy::extensions::filters::http::ext_authz::v3::ExtAuthz, google::protobuf::Any};

use super::{Decision, ExtAuthzCheck, FilterRequest, HttpFilter};
use crate::{
    AuthzResponse, Sanitizer,
    ext_authz::{Authorizer, CachePolicy},
    protobuf::{ErrorContext, XdsError, unpack},
    ranges::Ranges,
    rbac::{DynamicMetadata, MetadataMatcher},
};

/// The filter whose shadow rules select the requests to check.
const RBAC_FILTER: &str = "envoy.filters.http.rbac";

#[derive(Debug)]
struct ExternalAuthorization {
    /// The requests that the service checks. `None` means all.
    enabled_by: Option<MetadataMatcher>,
    /// The clients that pass without a check.
    exempt: Ranges,
    authorizer: Arc<Authorizer>,
}

pub(super) fn compile(config: &Any) -> Result<Arc<dyn HttpFilter>, XdsError> {
    filter(unpack(config)?, None)
}

pub(super) fn compile_caching(config: &Any) -> Result<Arc<dyn HttpFilter>, XdsError> {
    let wire: CachingExtAuthz = unpack(config)?;
    let cache = CachePolicy::new(&wire);
    filter(ExtAuthz::decode(wire.ext_authz).map_err(|error| XdsError::invalid("ext_authz", error))?, Some(cache))
}

pub(super) fn compile_for_route(wire: &proto::route::ExternalAuth) -> Result<Arc<dyn HttpFilter>, XdsError> {
    let exempt = Ranges::compile(&wire.exempt_ranges)?;
    Ok(Arc::new(ExternalAuthorization { enabled_by: None, exempt, authorizer: Arc::new(Authorizer::for_route(wire)?) }))
}

fn filter(mut wire: ExtAuthz, cache: Option<CachePolicy>) -> Result<Arc<dyn HttpFilter>, XdsError> {
    let enabled_by = wire.filter_enabled_metadata.take().map(|matcher| MetadataMatcher::compile(matcher, RBAC_FILTER));
    let enabled_by = enabled_by.transpose().within(|| "filter_enabled_metadata".to_owned())?;
    let mut authorizer = Authorizer::compile(wire)?;
    authorizer.cache = cache;
    Ok(Arc::new(ExternalAuthorization { enabled_by, exempt: Ranges::default(), authorizer: Arc::new(authorizer) }))
}

impl HttpFilter for ExternalAuthorization {
    fn reserve_headers(&self, sanitizer: &mut Sanitizer) {
        self.authorizer.reserve_headers(sanitizer);
    }

    fn request(&self, request: &mut FilterRequest<'_>) -> Decision {
        let rule = match &self.enabled_by {
            None => None,
            Some(enabled_by) => {
                match request.head.extensions.get::<DynamicMetadata>().and_then(|metadata| enabled_by.find(metadata)) {
                    None => return Decision::Continue,
                    rule => rule,
                }
            }
        };
        let check = ExtAuthzCheck { authorizer: self.authorizer.clone(), rule };
        if self.exempt.contain(request.client()) {
            // An empty response allows the request, and removes what the client has sent in the service's headers.
            return check.decide(request, Ok(AuthzResponse::default()));
        }
        Decision::ExtAuthz(check)
    }

    fn cluster(&self) -> Option<&Arc<str>> {
        Some(&self.authorizer.cluster.name)
    }

    fn is_rechecked(&self) -> bool {
        !self.authorizer.is_dry_run
    }
}
