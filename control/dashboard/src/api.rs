//! The gRPC API of the control plane port, as JSON for the pages.
//!
//! Owns: the list of the methods that a browser may call.
//! In:   `GET /v1/api/SERVICE/METHOD?request=JSON` for a method that reads, and `POST` with the JSON for the others.
//! Out:  the response in the proto3 JSON mapping, with all its fields, and with 64-bit integers as numbers.
//!
//! - A call reaches the same services as a call of the CLI, with the identity of the session's user. So it gets the
//!   same authorization, validation, redaction and audit log, and no page has checks of its own.
//! - A method that is not listed is not served. For example, a session cannot get itself a credential.
//! - A session without its CSRF token has at most the rights of a viewer, and changes nothing.

use std::{
    convert::Infallible,
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, LazyLock},
};

use axum::{
    Extension, Json,
    extract::{Path, State},
    response::IntoResponse,
};
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, uri::PathAndQuery};
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor, MethodDescriptor, SerializeOptions};
use proto::mesh::Rejection;
use serde::Deserialize;
use serde_json::{Value, json};
use tls::PeerInfo;
use tonic::{Status, body::Body, client::Grpc};
use tower::util::BoxCloneSyncService;
use types::SpiffeId;

use crate::{
    DashboardState,
    access::SignedIn,
    error::{ApiError, HandlerResult},
    json::{ApiQuery, CachedBody},
    parameters::Parameters,
};

/// The gRPC services of the control plane port.
pub(crate) type ApiService = BoxCloneSyncService<Request<Body>, Response<Body>, Infallible>;

/// The services and methods that the pages call, with the HTTP method of each.
const METHODS: [(&str, &[&str], Method); 7] = [
    ("meshstore.mesh.v1.Mesh", &["ListStatuses", "Describe", "History", "Diff"], Method::GET),
    ("meshstore.mesh.v1.Mesh", &["Apply", "Delete", "Rollback"], Method::POST),
    ("meshstore.mesh.v1.Explain", &["Plan"], Method::POST),
    ("meshstore.mesh.v1.KeyBrowser", &["ListKeys", "DescribeKey", "ListGrants"], Method::GET),
    ("meshstore.ca.v1.CertificateAuthority", &["ListCas", "ListIssued"], Method::GET),
    ("meshstore.ca.v1.CertificateAuthority", &["PlanRevocation", "Revoke"], Method::POST),
    ("meshstore.federation.v1.Federation", &["ListPeers"], Method::GET),
];
/// The memory that one decoded request may take.
const DECODED_BYTES_MAX: usize = 8 << 20;

static DESCRIPTORS: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(proto::API_DESCRIPTORS).expect("the descriptors are checked in, and tested")
});

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ApiParameters {
    /// The message of a `GET`, as JSON.
    request: String,
}

pub(crate) async fn transcode(
    State(state): State<Arc<DashboardState>>,
    Path((service, name)): Path<(String, String)>,
    Extension(signed_in): Extension<SignedIn>,
    http_method: Method,
    api_query: ApiQuery,
    parameters: Parameters<ApiParameters>,
    body: Bytes,
) -> HandlerResult {
    let method = find(&service, &name, &http_method).ok_or_else(|| {
        ApiError::new(StatusCode::NOT_FOUND, format!("the dashboard does not serve {http_method} for this method"))
    })?;
    let json = if http_method == Method::GET {
        parameters?.0.request.into()
    } else {
        signed_in.clone().writer()?;
        body
    };
    let request = from_json(method.input(), &json)?;
    match state.call(&signed_in, &format!("/{service}/{name}"), request).await {
        Ok(response) => {
            let encode = move || Ok::<_, ApiError>(CachedBody::json(&to_json(method.output(), response)?)?);
            let body = tokio::task::spawn_blocking(encode).await.map_err(std::io::Error::from)??;
            Ok(body.into_response(&api_query))
        }
        Err(status) => {
            let Some(rejection) = Rejection::from_status(&status) else { return Err(status.into()) };
            let descriptor = DESCRIPTORS.get_message_by_name("meshstore.mesh.v1.Rejection").expect("it is public");
            let rejection = to_json(descriptor, rejection.encode_to_vec().into())?;
            let body = json!({ "error": status.message(), "rejection": rejection });
            Ok((StatusCode::BAD_REQUEST, Json(body)).into_response())
        }
    }
}

impl DashboardState {
    /// Calls the unary method `/SERVICE/METHOD` as the user of a session. Both messages are encoded.
    pub(crate) async fn call(&self, signed_in: &SignedIn, path: &str, message: Bytes) -> Result<Bytes, Status> {
        let viewer = self.observer.viewer();
        let user = signed_in.user.as_ref().unwrap_or(&viewer);
        control::authorize(path, &peer(user))?;
        if !signed_in.may_write && control::authorize(path, &peer(&viewer)).is_err() {
            return Err(Status::permission_denied("this session has only a viewer's rights: sign in in a browser"));
        }
        // Some methods that viewers may call tell an administrator more, such as the audit events of the history.
        let user = if !signed_in.may_write && user.is_administrator() { &viewer } else { user };
        let service = self.api.get().ok_or_else(|| Status::unavailable("the control plane port is not open yet"))?;
        let mut request = tonic::Request::new(Ok(message));
        request.extensions_mut().insert(peer(user));
        request.extensions_mut().insert(user.clone());
        let path = PathAndQuery::try_from(path).map_err(|error| Status::internal(error.to_string()))?;
        let mut client = Grpc::new(service.clone()).max_decoding_message_size(usize::MAX);
        Ok(Box::pin(client.unary(request, path, net::RawCodec)).await?.into_inner())
    }
}

/// The peer that a connection with the user's certificate would have.
fn peer(user: &SpiffeId) -> PeerInfo {
    let address = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
    PeerInfo { spiffe_id: Some(user.clone()), ..PeerInfo::without_certificate(address) }
}

/// `None` unless [`METHODS`] has the method, with this HTTP method.
fn find(service: &str, name: &str, http_method: &Method) -> Option<MethodDescriptor> {
    METHODS
        .iter()
        .find(|(listed, names, method)| *listed == service && names.contains(&name) && method == http_method)?;
    DESCRIPTORS.get_service_by_name(service)?.methods().find(|method| method.name() == name)
}

/// Empty JSON is an empty message.
fn from_json(descriptor: MessageDescriptor, json: &[u8]) -> Result<Bytes, Status> {
    if json.is_empty() {
        return Ok(Bytes::new());
    }
    if net::decoded_json_bytes(json) > DECODED_BYTES_MAX {
        return Err(Status::invalid_argument("the request has too many JSON values"));
    }
    let message = DynamicMessage::deserialize(descriptor, &mut serde_json::Deserializer::from_slice(json));
    Ok(message.map_err(|error| Status::invalid_argument(error.to_string()))?.encode_to_vec().into())
}

fn to_json(descriptor: MessageDescriptor, encoded: Bytes) -> Result<Value, Status> {
    let message = DynamicMessage::decode(descriptor, encoded).map_err(|error| Status::internal(error.to_string()))?;
    let options = SerializeOptions::new().skip_default_fields(false).stringify_64_bit_integers(false);
    let json = message.serialize_with_options(serde_json::value::Serializer, &options);
    json.map_err(|error| Status::internal(error.to_string()))
}

#[cfg(test)]
mod tests;
