//! Records the administrative calls of all ports.
//!
//! - A service marks such a response by [`proto::audited`]. The event is stored before the caller gets the response.
//! - The call has taken effect by then, so it succeeds even if the event cannot be stored.

use std::{convert::Infallible, sync::Arc, time::Duration};

use futures_util::{FutureExt, future::BoxFuture};
use http::{Extensions, Response};
use proto::AuditEvent;
use store::Principal;
use tokio::{sync::oneshot, time::timeout};
use tonic::body::Body;

use crate::wire::status::server_stopped;

/// How long a response waits for its audit record to be stored. The wait is bounded, because an operator must be able
/// to get a snapshot while the cluster has no quorum.
const RECORD_TIMEOUT: Duration = Duration::from_secs(2);

/// An administrative call that has succeeded.
#[derive(Debug)]
pub struct AuditRecord {
    /// The extensions of the call's request, which identify the caller.
    pub request: Extensions,
    /// The user of the store, if the caller has logged in as one.
    pub user: Option<Arc<str>>,
    /// What the call has done.
    pub event: String,
}

/// The destination of [`AuditRecord`]s. The handler of an administrative call finds it in the request's extensions.
#[derive(Clone, derive_more::Debug)]
pub struct AuditLog(#[debug(skip)] Arc<dyn Fn(AuditRecord) -> BoxFuture<'static, ()> + Send + Sync>);

impl AuditLog {
    /// Creates an audit log that passes each record to `store`. That function has to report its own failures.
    pub fn new(store: impl Fn(AuditRecord) -> BoxFuture<'static, ()> + Send + Sync + 'static) -> Self {
        Self(Arc::new(store))
    }

    pub(crate) fn record(
        &self,
        request: Extensions,
        principal: Option<Principal>,
        event: String,
    ) -> BoxFuture<'static, ()> {
        let user = if let Some(Principal::User { name, .. }) = principal { Some(name) } else { None };
        (self.0)(AuditRecord { request, user, event })
    }

    /// Runs a call in a task of its own, so that its caller cannot avoid the record by cancelling the call.
    pub(crate) fn run(
        self,
        request: Extensions,
        call: impl Future<Output = Result<Response<Body>, Infallible>> + Send + 'static,
    ) -> BoxFuture<'static, Result<Response<Body>, Infallible>> {
        let (respond, responded) = oneshot::channel();
        tokio::spawn(async move {
            let Ok(mut response) = call.await;
            let Some(AuditEvent(event)) = response.extensions_mut().remove() else {
                return drop(respond.send(response));
            };
            let mut recording = self.record(request, response.extensions_mut().remove(), event);
            let is_recorded = timeout(RECORD_TIMEOUT, &mut recording).await.is_ok();
            drop(respond.send(response));
            if !is_recorded {
                recording.await;
            }
        });
        responded.map(|response| Ok(response.unwrap_or_else(|_stopped| server_stopped().into_http()))).boxed()
    }
}
