//! Records the administrative calls that change no resource, such as a new join token or a revocation.
//!
//! - A service marks such a response by [`proto::audited`]. The event is stored before the caller gets the response.
//! - The call has taken effect by then. If the event cannot be stored, the call still succeeds, and the member logs the event.

use std::{
    convert::Infallible,
    task::{Context, Poll},
};

use client::{ClientError, Txn};
use futures_util::{FutureExt, future::BoxFuture};
use http::{Request, Response};
use proto::AuditEvent;
use tonic::{Status, body::Body, codegen::Service, server::NamedService};
use tracing::error;

use super::{Attribution, History};
use crate::peer;

/// A gRPC service whose audit events go into the history.
#[derive(Clone, Debug)]
pub struct Audited<S> {
    service: S,
    history: History,
}

impl History {
    /// Records the audit events of a service.
    pub fn audited<S>(&self, service: S) -> Audited<S> {
        Audited { service, history: self.clone() }
    }

    pub(super) async fn record_event(&self, author: impl Into<Attribution>, event: String) -> Result<(), ClientError> {
        self.client.txn(Txn::new().then(author.into().record_event(event))).await.map(drop)
    }
}

impl<S: NamedService> NamedService for Audited<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<Request<Body>> for Audited<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future: Send + 'static>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let administrator =
            peer::Caller::of_request(request.extensions()).ok().filter(|caller| caller.is_administrator());
        let call = self.service.call(request);
        let Some(administrator) = administrator else { return call.boxed() };
        let history = self.history.clone();
        // In a task of its own, so that a caller cannot avoid the record by cancelling the call.
        let recorded = tokio::spawn(async move {
            let Ok(mut response) = call.await;
            if let Some(AuditEvent(event)) = response.extensions_mut().remove()
                && let Err(error) = history.record_event(&administrator, event.clone()).await
            {
                error!(%error, spiffe_id = %administrator, event, "cannot add an audit event to the history");
            }
            response
        });
        recorded.map(|done| Ok(done.unwrap_or_else(|error| Status::internal(error.to_string()).into_http()))).boxed()
    }
}
