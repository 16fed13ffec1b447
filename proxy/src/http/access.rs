//! Keeps a request in flight under the policies that are current.
//!
//! - When the listener changes, the request's original head passes the new filters that control access. The request pauses
//!   meanwhile, and ends if they deny it. The other requests of its connection are not affected.
//! - An external authorization service is called again only if it did not decide about the request before, or if its
//!   settings have changed. It then gets no body.

use std::{pin::Pin, sync::Arc, time::Instant};

use bytes::Bytes;
use http::request::Parts;
use xds::{Authorizer, AuthzError, AuthzResponse, BufferedBody, Decision, RequestAge, Route};

use super::{
    connection::{ConnectionVersions, HttpConnection},
    ext_authz::check_request,
    reply::Failure,
};

/// The right of one request to continue.
pub(super) struct Access {
    versions: ConnectionVersions,
    /// `None` before the filters have passed the request, and on a listener that no policy protects.
    grant: Option<Grant>,
}

/// What the filters saw when they passed a request.
pub(super) struct Grant {
    /// Normalized, and not yet changed by a filter.
    pub(super) head: Parts,
    pub(super) route: Option<Arc<Route>>,
    pub(super) has_body: bool,
    pub(super) started: Instant,
    pub(super) checks: Vec<Check>,
}

/// The reply of an external authorization service. Later filters may depend on the headers that it sets.
pub(super) struct Check {
    pub(super) authorizer: Arc<Authorizer>,
    pub(super) reply: Result<AuthzResponse, AuthzError>,
}

impl Access {
    pub(super) fn new(versions: ConnectionVersions) -> Self {
        Self { versions, grant: None }
    }

    /// Begins a request. Returns its connection with the current configuration.
    pub(super) fn begin(&mut self) -> Arc<HttpConnection> {
        self.versions.borrow_and_update().clone()
    }

    /// Records that the filters have passed the request, or with `None` that it is over.
    pub(super) fn set(&mut self, grant: Option<Grant>) {
        self.grant = grant;
    }

    /// Runs a step of the request for as long as the policies allow the request.
    ///
    /// # Errors
    /// [`Failure::Filter`] with the local reply that a new request would get.
    pub(super) async fn guard<T>(&mut self, mut step: Pin<&mut impl Future<Output = T>>) -> Result<T, Failure> {
        let Some(grant) = &mut self.grant else { return Ok(step.await) };
        loop {
            tokio::select! {
                biased;
                Ok(()) = self.versions.changed() => {}
                done = step.as_mut() => return Ok(done),
            }
            let connection = self.versions.borrow_and_update().clone();
            // Boxed, so that the future of every request does not grow by it.
            Box::pin(grant.authorize(&connection)).await?;
        }
    }
}

impl Grant {
    async fn authorize(&mut self, connection: &HttpConnection) -> Result<(), Failure> {
        let mut head = self.head.clone();
        head.extensions.insert(RequestAge(self.started.elapsed()));
        let mut request = connection.filter_request(&mut head);
        let filters = connection.config.filters.of_route(self.route.as_ref().map(|route| &route.filters));
        let filters: Vec<_> = filters.filter(|filter| filter.controls_access()).collect();
        let earlier = std::mem::take(&mut self.checks);
        for filter in filters {
            let mut decision = filter.request(&mut request);
            if let Decision::ExtAuthz(query) = &decision {
                let authorizer = query.authorizer.clone();
                let reply = if let Some(check) = earlier.iter().find(|check| check.authorizer == authorizer) {
                    check.reply.clone()
                } else {
                    let is_missing = self.has_body && authorizer.body.is_some();
                    let body = is_missing.then(|| BufferedBody { bytes: Bytes::new(), received: 0, is_partial: true });
                    check_request(connection, &authorizer, &request, body).await
                };
                decision = query.decide(&mut request, reply.clone());
                self.checks.push(Check { authorizer, reply });
            }
            if let Decision::LocalReply(local_reply) = decision {
                return Err(Failure::Filter(Box::new(local_reply)));
            }
        }
        Ok(())
    }
}
