//! External authorization: another service decides about requests. `crate::ext_authz` says how it is asked.

use std::sync::Arc;

use proto::{envoy::extensions::filters::http::ext_authz::v3::ExtAuthz, google::protobuf::Any};

use super::{Decision, FilterRequest, HttpFilter, Question};
use crate::{
    ext_authz::Authorizer,
    rbac::{MarkMatch, Marks},
    wire::{Invalid, Within, unpack},
};

/// The filter whose rules mark the requests about which a service decides.
const MARKED_BY: &str = "envoy.filters.http.rbac";

#[derive(Debug)]
struct ExternalAuthorization {
    /// The requests about which the service decides. `None` means all.
    marked: Option<MarkMatch>,
    authorizer: Arc<Authorizer>,
}

pub(super) fn compile(config: &Any) -> Result<Arc<dyn HttpFilter>, Invalid> {
    let mut wire: ExtAuthz = unpack(config)?;
    let marked = wire.filter_enabled_metadata.take().map(|matcher| MarkMatch::compile(matcher, MARKED_BY));
    let marked = marked.transpose().within(|| "filter_enabled_metadata".to_owned())?;
    Ok(Arc::new(ExternalAuthorization { marked, authorizer: Arc::new(Authorizer::compile(wire)?) }))
}

impl HttpFilter for ExternalAuthorization {
    fn request(&self, request: &mut FilterRequest<'_>) -> Decision {
        let rule = match &self.marked {
            None => None,
            Some(marked) => match request.head.extensions.get::<Marks>().and_then(|marks| marked.find(marks)) {
                None => return Decision::Continue,
                rule => rule,
            },
        };
        Decision::Ask(Question { authorizer: self.authorizer.clone(), rule })
    }

    fn cluster(&self) -> Option<&Arc<str>> {
        Some(&self.authorizer.asks.name)
    }
}
