//! Authenticates and authorizes every gRPC call.
//!
//! - Every service for clients is behind this check, because only [`AccessControl`] makes the list of services.
//! - While authentication is disabled, the check costs one read of that flag.

use std::{
    convert::Infallible,
    sync::Arc,
    task::{Context, Poll},
};

use http::{Request, Response};
use store::Principal;
use tonic::{
    Status,
    body::Body,
    codegen::{BoxFuture, Service},
    server::NamedService,
    service::Routes,
};

use crate::{
    auth::{
        caller::{Caller, Credential},
        method_rules,
    },
    core::Core,
    grpc::require_leader::{self, LeaderRequired},
    wire::status::{no_leader, not_for_learners},
};

/// Builds the list of services, for clients or for this member's own control plane.
pub(crate) struct AccessControl {
    core: Arc<Core>,
    caller_kind: CallerKind,
    routes: Routes,
}

/// The kind of client that calls the services.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallerKind {
    Clients,
    ControlPlane,
}

impl AccessControl {
    pub(crate) fn new(core: Arc<Core>, caller_kind: CallerKind) -> Self {
        Self { core, caller_kind, routes: Routes::default() }
    }

    /// Adds a service.
    pub(crate) fn add_service<S>(mut self, service: S) -> Self
    where
        S: Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future = ResponseFuture>
            + NamedService
            + Clone
            + Send
            + Sync
            + 'static,
    {
        let guarded = self.protect(service);
        self.routes = self.routes.add_service(guarded);
        self
    }

    /// Puts a service behind the check.
    pub(crate) fn protect<S>(&self, service: S) -> Authorized<S> {
        Authorized { core: Arc::clone(&self.core), caller_kind: self.caller_kind, service }
    }

    pub(crate) fn into_routes(self) -> Routes {
        self.routes
    }
}

type ResponseFuture = BoxFuture<Response<Body>, Infallible>;

/// A service behind the check.
#[derive(Clone, Debug)]
pub(crate) struct Authorized<S> {
    core: Arc<Core>,
    caller_kind: CallerKind,
    service: S,
}

impl<S> Authorized<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future = ResponseFuture>
        + Clone
        + Send
        + 'static,
{
    /// Why this member rejects all requests at the moment, if so.
    fn rejection(&self, request: &Request<Body>) -> Option<Status> {
        let raft = &self.core.raft;
        if raft.is_learner() && !method_rules::learners_serve(request.uri().path()) {
            return Some(not_for_learners());
        }
        (require_leader::is_requested(request) && raft.status().leader.is_none()).then(no_leader)
    }

    /// Authenticates a client's request, and passes it on if the client may call the method.
    fn authenticate(&mut self, mut request: Request<Body>) -> ResponseFuture {
        // A client must not set this.
        request.extensions_mut().remove::<Caller>();
        let credential = Credential::of(&mut request, self.core.auth.client_cert_auth);
        let deadline = request.extensions().get().copied();
        if !self.core.view.auth_is_enabled() {
            if credential.is_some() {
                request.extensions_mut().insert(Caller::Client {
                    principal: Principal::Anonymous,
                    credential,
                    deadline,
                });
            }
            return self.service.call(request);
        }
        // `poll_ready` was called on `self.service`, so that one handles the request.
        let mut service = self.service.clone();
        std::mem::swap(&mut service, &mut self.service);
        let core = Arc::clone(&self.core);
        Box::pin(async move {
            match core.authorize(method_rules::rule_for(request.uri().path()), credential, deadline).await {
                Ok(caller) => {
                    request.extensions_mut().insert(caller);
                    service.call(request).await
                }
                Err(status) => Ok(status.into_http()),
            }
        })
    }
}

impl<S: NamedService> NamedService for Authorized<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<Request<Body>> for Authorized<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future = ResponseFuture>
        + Clone
        + Send
        + 'static,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> ResponseFuture {
        if self.caller_kind == CallerKind::ControlPlane {
            request.extensions_mut().insert(Caller::ControlPlane);
            return self.service.call(request);
        }
        if let Some(rejection) = self.rejection(&request) {
            return Box::pin(async move { Ok(rejection.into_http()) });
        }
        if !require_leader::is_requested(&request) {
            return self.authenticate(request);
        }
        let core = Arc::clone(&self.core);
        let responding = self.authenticate(request);
        Box::pin(async move {
            let response = responding.await?;
            Ok(response.map(|body| Body::new(LeaderRequired::new(body, core))))
        })
    }
}
