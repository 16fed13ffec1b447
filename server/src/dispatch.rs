//! Dispatches the requests of a connection to gRPC or HTTP services.
//!
//! - A request is gRPC if it comes by HTTP/2 with gRPC's content type. All other requests go to the HTTP service, and
//!   so do gRPC requests from origins that are not allowed: it rejects them.
//! - Services find the identity and address of the peer as a [`PeerInfo`] in the request's extensions.
//! - A connection counts as idle when all its responses are complete.

use std::{
    convert::Infallible,
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use control::{Caller, SharedCertificateLog};
use http::{HeaderValue, Request, Response, StatusCode, Version, header};
use http_body::{Body as HttpBody, Frame, SizeHint};
use hyper::{body::Incoming, service::Service};
use member::{GrpcService, HttpService, ResponseBody, ResponseFuture, ServiceAuthority};
use net::{ActiveRequestGuard, Activity, BodyKind, Connection, ConnectionBudget, RequestBody, Router};
use tls::PeerInfo;
use tonic::{Code, Status, body::Body};
use types::names::{PEERING_SNI, STORE_SNI};

use super::dashboard_site::text;

/// Client-streaming and bidirectional gRPC methods.
const STREAMS: [&str; 10] = [
    "/envoy.service.accesslog.v3.AccessLogService/StreamAccessLogs",
    "/envoy.service.discovery.v3.AggregatedDiscoveryService/DeltaAggregatedResources",
    "/envoy.service.discovery.v3.AggregatedDiscoveryService/StreamAggregatedResources",
    "/etcdserverpb.Lease/LeaseKeepAlive",
    "/etcdserverpb.Watch/Watch",
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
    "/meshstore.mesh.v1.Observe/LogRequests",
    "/meshstore.mesh.v1.Observe/Report",
    "/meshstore.mesh.v1.Workloads/Register",
];
/// The same methods in the JSON gateway.
const JSON_STREAMS: [&str; 2] = ["/v3/lease/keepalive", "/v3/watch"];

/// The services of a listener.
#[derive(Clone, Debug)]
pub(super) struct Services {
    pub(super) grpc: Option<GrpcService>,
    pub(super) http: Option<HttpService>,
    /// For clients of other trust domains, instead of the two above. Those compare service accounts only, and would
    /// mistake a server of a federated trust domain for one of our own.
    pub(super) federated: Option<GrpcService>,
    /// For connections with the SNI [`STORE_SNI`], instead of all other services.
    pub(super) store: Option<Arc<Self>>,
    /// The listener's clients are identities of the mesh, so [`control::authorize`] checks each request outside the
    /// dashboard.
    pub(super) has_mesh_certificate: bool,
    /// For a listener without `http`. Beside `grpc`, only users get it, so that no operator publishes that port.
    pub(super) dashboard: Option<dashboard::Dashboard>,
    /// With it, users are checked by [`Caller::authenticate`].
    pub(super) ca_log: Option<SharedCertificateLog>,
    /// Memory limit for one decoded gRPC message.
    pub(super) decoded_bytes_max: Option<usize>,
}

impl Services {
    pub(super) fn new(grpc: Option<GrpcService>, http: Option<HttpService>) -> Self {
        Self {
            grpc,
            http,
            federated: None,
            store: None,
            has_mesh_certificate: false,
            dashboard: None,
            ca_log: None,
            decoded_bytes_max: None,
        }
    }

    /// `None` for a peer without a certificate of this mesh.
    fn authenticate(&self, peer: &PeerInfo) -> Result<Option<Caller>, Status> {
        let (Some(ca_log), Some(id), Some(serial)) = (&self.ca_log, &peer.spiffe_id, &peer.serial) else {
            return Ok(None);
        };
        Caller::authenticate(id.clone(), serial, &**ca_log).map(Some)
    }
}

impl Router for Services {
    type Body = DispatchBody;
    type Service = Dispatcher;

    fn start_thread(self) -> Self {
        tokio::spawn(member::batch_wakeups());
        let grpc = self.grpc.as_ref().map(GrpcService::for_thread);
        Self { grpc, http: self.http.as_ref().map(HttpService::for_thread), ..self }
    }

    fn service(
        &self,
        connection: &Connection,
        is_federated: bool,
        budget: Option<Arc<ConnectionBudget>>,
    ) -> Dispatcher {
        let for_federated = || Self {
            grpc: self.federated.clone(),
            http: None,
            has_mesh_certificate: false,
            dashboard: None,
            ca_log: None,
            ..self.clone()
        };
        // An east-west gateway forwards only this SNI, so its load balancer exposes neither the CA nor the mesh API.
        let is_for_peers = connection.server_name() == Some(PEERING_SNI);
        let store = self.store.as_deref().filter(|_| connection.server_name() == Some(STORE_SNI));
        let services = if is_federated || is_for_peers { for_federated() } else { store.unwrap_or(self).clone() };
        Dispatcher {
            caller: services.authenticate(connection.peer()),
            services,
            peer: connection.peer().clone(),
            secure: connection.is_tls(),
            is_store_service: store.is_some(),
            activity: connection.activity(),
            budget,
        }
    }
}

/// Dispatches the requests of one connection.
#[derive(Clone, Debug)]
pub(super) struct Dispatcher {
    services: Services,
    peer: PeerInfo,
    /// A later revocation closes the connection.
    caller: Result<Option<Caller>, Status>,
    secure: bool,
    /// The peer is a proxy that forwards its application's calls to the store.
    is_store_service: bool,
    activity: Arc<Activity>,
    budget: Option<Arc<ConnectionBudget>>,
}

impl Dispatcher {
    /// Also adds the caller to the request, if that is a login.
    fn authorize<B>(&self, request: &mut Request<B>) -> Result<(), Status> {
        let caller = match &self.caller {
            Ok(caller) => caller,
            // A follower may have applied the certificate's entry since the connection was opened.
            Err(_) => &self.services.authenticate(&self.peer)?,
        };
        if let Some(login) = caller.as_ref().filter(|caller| caller.is_login()) {
            request.extensions_mut().insert(login.clone());
        }
        if self.services.has_mesh_certificate { control::authorize(request.uri().path(), &self.peer) } else { Ok(()) }
    }

    /// Whether the request's origin is not allowed on this port (CORS). Without an HTTP service, none is.
    fn rejects_origin<B>(&self, request: &Request<B>) -> bool {
        let rejects = |http: &HttpService| http.rejects_origin(request.headers());
        request.headers().contains_key(header::ORIGIN) && self.services.http.as_ref().is_none_or(rejects)
    }
}

impl Service<Request<Incoming>> for Dispatcher {
    type Response = Response<DispatchBody>;
    type Error = Infallible;
    type Future = DispatchFuture;

    fn call(&self, mut request: Request<Incoming>) -> DispatchFuture {
        request.extensions_mut().insert(self.peer.clone());
        if self.is_store_service
            && let Some(authority) = request.uri().authority().cloned()
        {
            request.extensions_mut().insert(ServiceAuthority(authority));
        }
        let limit = |bytes_max| control::decode_limit(request.uri().path(), bytes_max);
        let decoding = self.services.decoded_bytes_max.map(limit);
        let mut request = RequestBody::wrap(request, self.budget.as_ref(), body_kind, decoding);
        let response = match (&self.services.grpc, &self.services.http) {
            (Some(grpc), _) if is_grpc(&request) && !self.rejects_origin(&request) => {
                match self.authorize(&mut request) {
                    Ok(()) => ServiceFuture::Grpc(grpc.handle(request)),
                    Err(denied) => ServiceFuture::Http(Box::pin(std::future::ready(denied.into_http()))),
                }
            }
            (_, Some(_))
                if !dashboard::is_dashboard_path(request.uri().path())
                    && let Err(denied) = self.authorize(&mut request) =>
            {
                let status =
                    if denied.code() == Code::Unimplemented { StatusCode::NOT_FOUND } else { StatusCode::FORBIDDEN };
                let response = text(status, format!("{}\n", denied.message()));
                ServiceFuture::Http(Box::pin(std::future::ready(response)))
            }
            (_, Some(http)) => {
                let http = http.clone();
                let request = request.map(Body::new);
                let secure = self.secure;
                ServiceFuture::Http(Box::pin(async move { http.handle(request, secure).await }))
            }
            (grpc, None)
                if (grpc.is_none() || self.peer.spiffe_id.as_ref().is_some_and(|id| id.user().is_some()))
                    && let Some(dashboard) = self.services.dashboard.clone() =>
            {
                // The peer forwards the requests of others, so its address on loopback must not count.
                request.extensions_mut().remove::<PeerInfo>();
                let request = request.map(Body::new);
                ServiceFuture::Http(Box::pin(async move { dashboard.handle(request, true).await }))
            }
            (_, None) => ServiceFuture::NotFound,
        };
        DispatchFuture { response, open: Some(self.activity.begin()) }
    }
}

fn body_kind(path: &str) -> BodyKind {
    if STREAMS.contains(&path) {
        BodyKind::GrpcStream
    } else if JSON_STREAMS.contains(&path) {
        BodyKind::JsonStream
    } else {
        BodyKind::Unary
    }
}

fn is_grpc<B>(request: &Request<B>) -> bool {
    let is_grpc = |content: &HeaderValue| content.as_bytes().starts_with(b"application/grpc");
    request.version() == Version::HTTP_2 && request.headers().get(header::CONTENT_TYPE).is_some_and(is_grpc)
}

/// The response, once it is ready.
pub(super) struct DispatchFuture {
    response: ServiceFuture,
    /// `None` once the response has it.
    open: Option<ActiveRequestGuard>,
}

/// The response of either service.
#[expect(clippy::large_enum_variant, reason = "nearly every request is gRPC, and a box would cost it an allocation")]
enum ServiceFuture {
    Grpc(ResponseFuture),
    Http(Pin<Box<dyn Future<Output = Response<Body>> + Send>>),
    /// The listener has no service for the request: 404.
    NotFound,
}

impl Future for DispatchFuture {
    type Output = Result<Response<DispatchBody>, Infallible>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let response = match &mut self.response {
            ServiceFuture::Grpc(future) => {
                let Ok(response) = ready!(Pin::new(future).poll(cx));
                response.map(ServiceBody::Grpc)
            }
            ServiceFuture::Http(future) => ready!(future.as_mut().poll(cx)).map(ServiceBody::Http),
            ServiceFuture::NotFound => {
                let mut response = Response::new(ServiceBody::Http(Body::empty()));
                *response.status_mut() = StatusCode::NOT_FOUND;
                response
            }
        };
        let open = self.open.take();
        Poll::Ready(Ok(response.map(|body| DispatchBody { body, _open: open })))
    }
}

/// The body of a response.
pub(super) struct DispatchBody {
    body: ServiceBody,
    _open: Option<ActiveRequestGuard>,
}

enum ServiceBody {
    Grpc(ResponseBody),
    Http(Body),
}

impl HttpBody for DispatchBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        match &mut self.body {
            ServiceBody::Grpc(body) => Pin::new(body).poll_frame(cx),
            ServiceBody::Http(body) => Pin::new(body).poll_frame(cx),
        }
    }

    fn is_end_stream(&self) -> bool {
        match &self.body {
            ServiceBody::Grpc(body) => body.is_end_stream(),
            ServiceBody::Http(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.body {
            ServiceBody::Grpc(body) => body.size_hint(),
            ServiceBody::Http(body) => body.size_hint(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_is_recognized_by_its_content_type_on_http_2() {
        let cases = [
            (Version::HTTP_2, Some("application/grpc"), true),
            (Version::HTTP_2, Some("application/grpc+proto"), true),
            (Version::HTTP_2, Some("application/json"), false),
            (Version::HTTP_2, None, false),
            (Version::HTTP_11, Some("application/grpc"), false),
        ];
        for (version, content, expected) in cases {
            let mut request = Request::builder().version(version);
            if let Some(content) = content {
                request = request.header("content-type", content);
            }
            assert_eq!(is_grpc(&request.body(()).unwrap()), expected, "{version:?} {content:?}");
        }
    }

    /// A method that is missing in [`STREAMS`] would time out after a minute.
    #[test]
    fn the_list_of_streams_is_that_of_the_protocols() {
        const PROTOS: [&str; 3] = [
            include_str!("../../proto/proto/etcd/rpc.proto"),
            include_str!("../../proto/proto/meshstore/internal/workloads.proto"),
            include_str!("../../proto/proto/meshstore/internal/observe.proto"),
        ];
        let methods = PROTOS.iter().flat_map(|proto| proto.lines()).filter_map(|line| {
            let (name, argument) = line.trim_start().strip_prefix("rpc ")?.split_once('(')?;
            argument.starts_with("stream ").then_some(name)
        });
        let mut declared: Vec<_> = methods.collect();
        let is_ours = |path: &&&str| !path.starts_with("/envoy.") && !path.starts_with("/grpc.");
        let mut listed: Vec<_> = STREAMS.iter().filter(is_ours).filter_map(|path| path.rsplit('/').next()).collect();
        declared.sort_unstable();
        listed.sort_unstable();
        assert_eq!(declared, listed);
    }
}
