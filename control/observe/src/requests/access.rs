//! Authorization of taps and of the flight recorder. Access log entries show paths and clients, so an editor sees only
//! those of its own services.

use std::{sync::Arc, time::Duration};

use control::Caller;
use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use proto::mesh::{AccessLogEntries, TapRequest};
use tokio::time::sleep;
use tonic::Status;
use types::{UserRole, names::service_of_host};

use super::cluster::tap;
use crate::Observer;

/// How often the access to an open tap is checked again.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

impl Observer {
    /// Opens a tap that closes when `user` loses permission. `user` is `None` where the dashboard allows anonymous
    /// access.
    pub fn tap(
        self: &Arc<Self>,
        request: TapRequest,
        user: Option<Caller>,
    ) -> Result<BoxStream<'static, Result<AccessLogEntries, Status>>, Status> {
        let service = request.filter.as_ref().map_or_default(|filter| filter.service.clone());
        let limited = user
            .as_ref()
            .map(|user| user.id.clone())
            .filter(|user| matches!(user.user(), Some((UserRole::Viewer | UserRole::Editor, _))));
        check_service(self, user.as_ref(), &service)?;
        let shared = Arc::clone(self);
        let denied = stream::once(async move {
            loop {
                sleep(CHECK_INTERVAL).await;
                check_service(&shared, user.as_ref(), &service)?;
            }
        });
        // The tap closes when its entries end, which `None` marks, or when access is denied, since gRPC and the
        // dashboard stop at an error.
        let requests = tap(self, request, limited)?.map(Some).chain(stream::iter([None]));
        let both = stream::select(requests, denied.map(Some));
        Ok(both.scan((), |(), item| std::future::ready(item)).boxed())
    }
}

/// Whether `user` may see the requests to a host. An empty one means all.
pub(super) fn check_service(shared: &Observer, user: Option<&Caller>, host: &str) -> Result<(), Status> {
    let namespace = service_of_host(host).map_or("", |(_, namespace)| namespace);
    let snapshot =
        shared.clients.config_store.snapshot().ok_or_else(|| Status::unavailable("this member is starting"))?;
    if user.is_none_or(|user| user.sees_requests(namespace, &snapshot)) {
        return Ok(());
    }
    Err(Status::permission_denied("this user sees only the requests of a Service of its namespaces: name one"))
}
