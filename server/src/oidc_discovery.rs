//! Serves OIDC discovery and the keys of JWT-SVIDs, on the client port and on the dashboard port.
//!
//! Both documents are public. A gateway publishes them through the dashboard port, which gives no access to the store.

use std::sync::Arc;

use ca::{Issuer, OidcDocument};
use http::{HeaderValue, Method, Response, StatusCode, header};
use tonic::body::Body;

use crate::dashboard_site::text;

pub(super) async fn respond(issuer: Arc<Issuer>, document: OidcDocument, method: Method) -> Response<Body> {
    if !matches!(method, Method::GET | Method::HEAD) {
        return text(StatusCode::METHOD_NOT_ALLOWED, "use GET\n");
    }
    match issuer.oidc_document(document).await {
        Ok(Some(content)) => {
            let mut response = text(StatusCode::OK, content);
            let max_age = format!("public, max-age={}", OidcDocument::MAX_AGE.as_secs());
            response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
            response.headers_mut().extend(max_age.parse::<HeaderValue>().map(|value| (header::CACHE_CONTROL, value)));
            response
        }
        Ok(None) => text(StatusCode::NOT_FOUND, "this server has no --jwt-issuer\n"),
        Err(error) => text(StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")),
    }
}
