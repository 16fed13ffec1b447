//! Re-authorizes an in-flight request when policies change, or its API key expires.
//!
//! - When the listener changes, the request's original head passes the new filters that control access. The request pauses
//!   meanwhile, and is aborted if they deny it. The other requests of its connection are not affected.
//! - An external authorization service is called again only if it did not check the request before, or if its
//!   settings have changed. It then gets no body.

use std::{pin::Pin, sync::Arc, time::Instant};

use bytes::Bytes;
use http::{StatusCode, request::Parts};
use xds::{Authorizer, AuthzError, AuthzResponse, BufferedBody, Decision, KeyExpiry, LocalReply, RequestAge, Route};

use super::{
    connection::{ConnectionVersions, HttpConnection},
    ext_authz::check_request,
    reply::Failure,
};

/// The authorization state of one request in flight.
pub(super) struct RequestAuthorization {
    versions: ConnectionVersions,
    /// `None` before the filters have passed the request, and on a listener that no policy protects.
    authorized: Option<AuthorizedRequest>,
}

/// What the filters saw when they passed a request.
pub(super) struct AuthorizedRequest {
    /// Normalized, and not yet changed by a filter.
    pub(super) head: Parts,
    /// Whether the endpoint has received a path that differs from the normalized one.
    pub(super) has_original_path: bool,
    pub(super) route: Option<Arc<Route>>,
    pub(super) has_body: bool,
    pub(super) started: Instant,
    pub(super) checks: Vec<ExtAuthzResult>,
    pub(super) key_expiry: Option<KeyExpiry>,
}

/// The reply of an external authorization service. Later filters may depend on the headers that it sets.
pub(super) struct ExtAuthzResult {
    pub(super) authorizer: Arc<Authorizer>,
    pub(super) reply: Result<AuthzResponse, AuthzError>,
}

impl RequestAuthorization {
    pub(super) fn new(versions: ConnectionVersions) -> Self {
        Self { versions, authorized: None }
    }

    /// Begins a request. Returns its connection with the current configuration.
    pub(super) fn begin(&mut self) -> Arc<HttpConnection> {
        self.versions.borrow_and_update().clone()
    }

    /// Records that the filters have passed the request, or with `None` that it has completed.
    pub(super) fn set(&mut self, authorized: Option<AuthorizedRequest>) {
        self.authorized = authorized;
    }

    /// Runs a step of the request for as long as the policies allow the request.
    ///
    /// # Errors
    /// [`Failure::Filter`] with the local reply that a new request would get.
    pub(super) async fn guard<T>(&mut self, mut step: Pin<&mut impl Future<Output = T>>) -> Result<T, Failure> {
        let Some(authorized) = &mut self.authorized else { return Ok(step.await) };
        loop {
            tokio::select! {
                biased;
                Ok(()) = self.versions.changed() => {}
                () = net::expiry(authorized.key_expiry.map(|KeyExpiry(time)| time)) => {}
                done = step.as_mut() => return Ok(done),
            }
            let connection = self.versions.borrow_and_update().clone();
            // Boxed, so that the future of every request does not grow by it.
            Box::pin(authorized.authorize(&connection)).await?;
        }
    }
}

impl AuthorizedRequest {
    async fn authorize(&mut self, connection: &HttpConnection) -> Result<(), Failure> {
        // After a denial, the expiry must not interrupt the local reply, too.
        self.key_expiry = None;
        let mut head = self.head.clone();
        head.extensions.insert(RequestAge(self.started.elapsed()));
        let mut request = connection.filter_request(&mut head);
        let filters = connection.config.filters.of_route(self.route.as_ref().map(|route| &route.filters));
        let filters: Vec<_> = filters.filter(|filter| filter.controls_access()).collect();
        // A new policy on paths cannot know how the endpoint has interpreted the original one.
        if (self.has_original_path || self.head.method == http::Method::CONNECT)
            && filters.iter().any(|filter| filter.reads_path())
        {
            let details = Some("path_not_normalized_before_the_policy".into());
            let denial = LocalReply { details, ..LocalReply::new(StatusCode::FORBIDDEN, "RBAC: access denied") };
            return Err(Failure::Filter(Box::new(denial)));
        }
        let earlier = std::mem::take(&mut self.checks);
        for filter in filters {
            let mut decision = filter.request(&mut request);
            if let Decision::ExtAuthz(authz_check) = &decision {
                let authorizer = authz_check.authorizer.clone();
                let reply = if let Some(check) = earlier.iter().find(|check| check.authorizer == authorizer) {
                    check.reply.clone()
                } else {
                    let is_missing = self.has_body && authorizer.body.is_some();
                    let body = is_missing.then(|| BufferedBody { bytes: Bytes::new(), received: 0, is_partial: true });
                    check_request(connection, &authorizer, &request, body).await
                };
                decision = authz_check.decide(&mut request, reply.clone());
                self.checks.push(ExtAuthzResult { authorizer, reply });
            }
            if let Decision::ApiProducts(products) = &decision {
                products
                    .authorize(request.head, &connection.shared.snapshot.load().secrets)
                    .map_err(Failure::Filter)?;
            }
            if let Decision::LocalReply(local_reply) = decision {
                return Err(Failure::Filter(Box::new(local_reply)));
            }
        }
        self.key_expiry = request.head.extensions.get().copied();
        Ok(())
    }
}
