//! Prepares the request for an error page, before the route rewrites the client's request.
//!
//! Another namespace may serve the pages. So that request has no body and no cookies, and the credentials in the
//! client's query are redacted.

use std::sync::Arc;

use http::{HeaderName, HeaderValue, StatusCode};
use message::{Headers, RequestHead, known::HOST};
use proto::route as wire;

use super::{Decision, FilterRequest, HttpFilter};
use crate::{EXPANDED_BYTES_MAX, format::Format, mutation::header_name, protobuf::XdsError};

#[derive(Debug)]
struct ErrorPages {
    statuses: Vec<u32>,
    is_local_only: bool,
    cluster: Arc<str>,
    status_header: HeaderName,
    headers: Vec<(HeaderName, Format)>,
}

/// Stored in the extensions of a request whose route has error pages.
#[derive(Clone, Debug)]
pub struct ErrorPageRequest {
    pages: Arc<ErrorPages>,
    headers: Headers,
}

impl ErrorPageRequest {
    /// The cluster and the request for the page of a response. `None` if the response is not replaced.
    pub fn for_response(&self, status: StatusCode, is_local: bool) -> Option<(&Arc<str>, RequestHead)> {
        let pages = &*self.pages;
        if !pages.statuses.contains(&u32::from(status.as_u16())) || pages.is_local_only && !is_local {
            return None;
        }
        let mut headers = self.headers.clone();
        headers.insert_number(&pages.status_header, status.as_u16());
        Some((&pages.cluster, RequestHead { headers, ..RequestHead::default() }))
    }
}

pub(super) fn compile(wire: wire::ErrorPages) -> Result<Arc<dyn HttpFilter>, XdsError> {
    let mut headers = Vec::new();
    for header in &wire.headers {
        headers.push((header_name(&header.name)?, Format::compile(&header.format)?));
    }
    Ok(Arc::new(ErrorPagesFilter(Arc::new(ErrorPages {
        statuses: wire.statuses,
        is_local_only: wire.is_local_only,
        cluster: wire.cluster.into(),
        status_header: header_name(&wire.status_header)?,
        headers,
    }))))
}

#[derive(Debug)]
struct ErrorPagesFilter(Arc<ErrorPages>);

impl HttpFilter for ErrorPagesFilter {
    fn request(&self, request: &mut FilterRequest<'_>) -> Decision {
        let mut record = request.stream_info();
        if let Some(http) = &mut record.http {
            types::secrets::redact_query(&mut http.path);
        }
        let mut headers = Headers::default();
        headers.insert(HOST, request.view().authority);
        let mut budget = EXPANDED_BYTES_MAX;
        for (name, format) in &self.0.headers {
            if let Ok(value) = HeaderValue::try_from(format.text_within(&record, "", &mut budget))
                && !value.is_empty()
            {
                headers.insert(name, value);
            }
        }
        request.head.extensions.insert(ErrorPageRequest { pages: self.0.clone(), headers });
        Decision::Continue
    }

    fn cluster(&self) -> Option<&Arc<str>> {
        Some(&self.0.cluster)
    }
}
