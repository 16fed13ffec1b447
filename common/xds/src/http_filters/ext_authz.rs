//! The `ext_authz` HTTP filter: selects the requests to check. `crate::ext_authz` has the protocol.

use std::sync::Arc;

use proto::{envoy::extensions::filters::http::ext_authz::v3::ExtAuthz, google::protobuf::Any};

use super::{Decision, ExtAuthzCheck, FilterRequest, HttpFilter};
use crate::{
    ext_authz::Authorizer,
    rbac::{DynamicMetadata, MetadataMatcher},
    wire::{Within, XdsError, unpack},
};

/// The filter whose shadow rules select the requests to check.
const RBAC_FILTER: &str = "envoy.filters.http.rbac";

#[derive(Debug)]
struct ExternalAuthorization {
    /// The requests that the service checks. `None` means all.
    enabled_by: Option<MetadataMatcher>,
    authorizer: Arc<Authorizer>,
}

pub(super) fn compile(config: &Any) -> Result<Arc<dyn HttpFilter>, XdsError> {
    let mut wire: ExtAuthz = unpack(config)?;
    let enabled_by = wire.filter_enabled_metadata.take().map(|matcher| MetadataMatcher::compile(matcher, RBAC_FILTER));
    let enabled_by = enabled_by.transpose().within(|| "filter_enabled_metadata".to_owned())?;
    Ok(Arc::new(ExternalAuthorization { enabled_by, authorizer: Arc::new(Authorizer::compile(wire)?) }))
}

impl HttpFilter for ExternalAuthorization {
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
        Decision::ExtAuthz(ExtAuthzCheck { authorizer: self.authorizer.clone(), rule })
    }

    fn cluster(&self) -> Option<&Arc<str>> {
        Some(&self.authorizer.cluster.name)
    }

    fn controls_access(&self) -> bool {
        !self.authorizer.is_dry_run
    }
}
