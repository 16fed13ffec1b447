//! The filters of rate limits and API products. Their decisions need the proxy's buckets and secrets.

use std::sync::Arc;

use http::Extensions;
use message::{Headers, RequestHead};
use proto::google::protobuf::Any;
use types::names::API_HEADERS;

use super::{Decision, FilterRequest, FindNamespace, HttpFilter};
use crate::{
    ApiProducts, RateLimits, RecordedAttributes, Sanitizer,
    api_products::{CredentialHeaders, authority},
    protobuf::{XdsError, unpack},
    vary,
};

pub(super) fn rate_limits(config: &Any) -> Result<Arc<dyn HttpFilter>, XdsError> {
    Ok(Arc::new(RateLimits::compile(config)?))
}

pub(super) fn api_products(config: &Any) -> Result<Arc<dyn HttpFilter>, XdsError> {
    Ok(Arc::new(ApiProducts::compile(&unpack(config)?)?))
}

impl HttpFilter for RateLimits {
    fn request(&self, _request: &mut FilterRequest<'_>) -> Decision {
        Decision::RateLimits(self.clone())
    }

    fn rate_limits(&self) -> Option<&RateLimits> {
        Some(self)
    }

    fn reads_path(&self) -> bool {
        self.reads_path()
    }
}

impl HttpFilter for ApiProducts {
    fn reserve_headers(&self, sanitizer: &mut Sanitizer) {
        // The API headers are reserved on all hosts, since a host without a product may route to the same application.
        for name in API_HEADERS {
            sanitizer.reserve(name);
        }
    }

    fn take_credentials(&self, head: &mut RequestHead, find_namespace: &FindNamespace<'_>) {
        let host = self.has_confined().then(|| String::from_utf8_lossy(authority(head)).to_ascii_lowercase());
        let namespace = host.and_then(|host| find_namespace(&host, head));
        self.take_key(head, namespace.as_deref().as_slice());
    }

    fn request(&self, _request: &mut FilterRequest<'_>) -> Decision {
        Decision::ApiProducts(self.clone())
    }

    fn response(&self, filter_state: &Extensions, headers: &mut Headers) {
        for name in filter_state.get::<CredentialHeaders>().into_iter().flat_map(|names| &names.0) {
            vary::add(headers, name.as_str());
        }
    }

    fn secret_names(&self) -> &[Arc<str>] {
        self.secret_names()
    }

    fn is_rechecked(&self) -> bool {
        true
    }

    fn is_indeterminate(&self, _request: &FilterRequest<'_>, recorded: RecordedAttributes) -> bool {
        recorded < RecordedAttributes::RequestLine
    }
}
