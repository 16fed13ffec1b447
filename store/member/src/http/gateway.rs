//! etcd's JSON gateway: its gRPC services as JSON over HTTP.
//!
//! - The gateway only transcodes. Each message goes to the same gRPC services that the client port has, with the same
//!   limits, authentication and errors.
//! - A streaming method reads consecutive JSON objects, and responds with one line a message: `{"result":…}`, or
//!   `{"error":…}` at the end if it failed. An invalid object closes the stream after the responses to earlier ones.
//! - Client certificates are ignored. As in etcd, only the header `authorization` authenticates a request.

pub(crate) mod json;
mod paths;
mod range;

use std::{collections::HashMap, sync::Arc};

use bytes::{BufMut, Bytes};
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use http::{HeaderMap, Method, Request, Response, StatusCode, header, request::Parts, uri::PathAndQuery};
use http_body_util::{BodyExt, LengthLimitError, Limited, StreamBody};
use net::RawCodec;
use prost_reflect::{DescriptorPool, MessageDescriptor};
use tls::PeerInfo;
use tokio::{
    sync::oneshot,
    task::{spawn_blocking, yield_now},
};
use tonic::{
    Status, Streaming,
    body::Body,
    client::Grpc,
    metadata::{KeyAndValueRef, MetadataMap},
};

use self::{
    json::{JsonError, ObjectSplitter},
    paths::PATHS,
};
use crate::{
    core::applications::STREAM_REQUEST_BYTES_MAX,
    grpc::{access_control::mesh_identity, server::GrpcService},
    http::response,
    services::kv::range_stream::AnyRange,
    wire::{
        deadline::{self, Deadline},
        status,
    },
};

/// JSON may be longer than the message: bytes need a third more.
const JSON_PER_MESSAGE: usize = 2;

/// Longer messages are converted on the blocking pool.
const INLINE_BYTES_MAX: usize = 256 << 10;
const RANGE_PATH: &str = "/etcdserverpb.KV/Range";

/// The gateway of one worker thread.
#[derive(Clone, Debug)]
pub(crate) struct Gateway {
    methods: Arc<Methods>,
    services: GrpcService,
    body_bytes_max: usize,
}

/// The gRPC methods by their path after `/v3/`.
#[derive(Debug)]
pub(crate) struct Methods(HashMap<&'static str, Rpc>);

#[derive(Clone, Debug)]
struct Rpc {
    path: PathAndQuery,
    input: MessageDescriptor,
    output: MessageDescriptor,
    is_client_streaming: bool,
    is_server_streaming: bool,
}

impl Methods {
    /// All of [`PATHS`].
    pub(crate) fn new() -> Self {
        let pool = DescriptorPool::decode(proto::ETCD_DESCRIPTORS).expect("the descriptors are checked in, and tested");
        let row = |&(path, service, method)| (path, Rpc::new(&pool, service, method));
        Self(PATHS.iter().map(row).collect())
    }
}

impl Rpc {
    fn new(pool: &DescriptorPool, service: &str, method: &str) -> Self {
        let found =
            pool.get_service_by_name(service).and_then(|service| service.methods().find(|one| one.name() == method));
        let found = found.expect("the table names methods of the descriptors, and is tested");
        Self {
            path: PathAndQuery::try_from(format!("/{service}/{method}")).expect("names are made of letters and dots"),
            input: found.input(),
            output: found.output(),
            is_client_streaming: found.is_client_streaming(),
            is_server_streaming: found.is_server_streaming(),
        }
    }
}

impl Gateway {
    /// Creates a gateway. `request_bytes_max` is the longest message that the services accept.
    pub(crate) fn new(methods: Arc<Methods>, services: GrpcService, request_bytes_max: usize) -> Self {
        Self { methods, services, body_bytes_max: JSON_PER_MESSAGE * request_bytes_max }
    }

    pub(crate) fn for_thread(&self) -> Self {
        Self { services: self.services.for_thread(), ..self.clone() }
    }

    /// Handles a request. `path`: the part after `/v3/`.
    pub(crate) async fn handle(&self, path: &str, request: Request<Body>) -> Response<Body> {
        let Some(rpc) = self.methods.0.get(path) else {
            return response::error(&status::no_such_path());
        };
        if request.method() != Method::POST {
            return response::error(&status::only_post());
        }
        let result = match (rpc.is_client_streaming, rpc.is_server_streaming) {
            (false, false) => self.unary(rpc, request).await,
            (false, true) => self.server_streaming(rpc, request).await,
            (true, _) => self.bidi_streaming(rpc, request).await,
        };
        result.unwrap_or_else(|status| response::error(&status))
    }

    async fn unary(&self, rpc: &Rpc, request: Request<Body>) -> Result<Response<Body>, Status> {
        let request = self.read(rpc, request).await?;
        if rpc.path == RANGE_PATH && range::may_be_long(request.get_ref()) {
            return self.range(rpc, request).await;
        }
        let response = self.services().unary(request.map(Ok), rpc.path.clone(), RawCodec).await?;
        let metadata = response.metadata().clone();
        let message = response.into_inner();
        let text = if message.len() <= INLINE_BYTES_MAX {
            json::to_text(&rpc.output, message)?
        } else {
            let output = rpc.output.clone();
            let writing = spawn_blocking(move || json::to_text(&output, message)).await;
            writing.map_err(|_stopped| status::server_stopped())??
        };
        Ok(with_metadata(response::json(StatusCode::OK, text), &metadata))
    }

    /// Handles a `Range` whose response may be long.
    async fn range(&self, rpc: &Rpc, mut request: tonic::Request<Bytes>) -> Result<Response<Body>, Status> {
        request.extensions_mut().insert(AnyRange);
        let path = PathAndQuery::from_static(range::PAGES_PATH);
        let reply = self.services().server_streaming(request.map(Ok), path, RawCodec).await?;
        let metadata = reply.metadata().clone();
        let response = match range::to_json(rpc.output.clone(), reply.into_inner()).await? {
            range::RangeBody::Buffered(text) => response::json(StatusCode::OK, text),
            range::RangeBody::Streamed(text) => json_stream(text),
        };
        Ok(with_metadata(response, &metadata))
    }

    async fn server_streaming(&self, rpc: &Rpc, request: Request<Body>) -> Result<Response<Body>, Status> {
        let request = self.read(rpc, request).await?;
        let response = self.services().server_streaming(request.map(Ok), rpc.path.clone(), RawCodec).await?;
        Ok(lines(rpc, response, None))
    }

    async fn bidi_streaming(&self, rpc: &Rpc, request: Request<Body>) -> Result<Response<Body>, Status> {
        let is_application = mesh_identity(&request).is_some_and(|id| !id.is_administrator());
        let bytes_max = if is_application { JSON_PER_MESSAGE * STREAM_REQUEST_BYTES_MAX } else { self.body_bytes_max };
        let (failed, failure) = oneshot::channel();
        let (head, body) = request.into_parts();
        let messages = messages(body, rpc.input.clone(), bytes_max, failed);
        let response = self.services().streaming(grpc_request(head, messages)?, rpc.path.clone(), RawCodec).await?;
        Ok(lines(rpc, response, Some(failure)))
    }

    fn services(&self) -> Grpc<GrpcService> {
        Grpc::new(self.services.clone()).max_decoding_message_size(usize::MAX)
    }

    /// Reads the only message of a request.
    async fn read(&self, rpc: &Rpc, request: Request<Body>) -> Result<tonic::Request<Bytes>, Status> {
        let (head, body) = request.into_parts();
        let body = Limited::new(body, self.body_bytes_max).collect().await.map_err(|error| {
            if error.is::<LengthLimitError>() {
                JsonError::TooLong(self.body_bytes_max).in_request()
            } else {
                JsonError::Truncated.in_request()
            }
        })?;
        let message = json::read(&rpc.input, &body.to_bytes()).map_err(|malformed| malformed.in_request())?;
        grpc_request(head, message)
    }
}

/// Creates a gRPC request. Its metadata are the HTTP headers `authorization`, `Grpc-Timeout`, and `Grpc-Metadata-*`
/// without that prefix.
///
/// # Errors
/// If `Grpc-Timeout` is malformed.
fn grpc_request<T>(mut head: Parts, message: T) -> Result<tonic::Request<T>, Status> {
    const PREFIX: &str = "grpc-metadata-";
    let mut metadata = HeaderMap::new();
    for (name, value) in &head.headers {
        let stripped = name.as_str().strip_prefix(PREFIX).and_then(|rest| rest.parse::<header::HeaderName>().ok());
        let is_forwarded = *name == header::AUTHORIZATION || *name == deadline::HEADER;
        if let Some(name) = stripped.or_else(|| is_forwarded.then(|| name.clone())) {
            metadata.append(name, value.clone());
        }
    }
    Deadline::of(&metadata).map_err(|_| status::invalid_timeout(&metadata[deadline::HEADER]))?;
    // The call keeps the client's SPIFFE ID. As in etcd, the JSON gateway does not take a certificate's common name as
    // a user name.
    if let Some(peer) = head.extensions.get_mut::<PeerInfo>() {
        peer.common_name = None;
    }
    Ok(tonic::Request::from_parts(MetadataMap::from_headers(metadata), head.extensions, message))
}

/// The messages of a request, one for each JSON object. At an invalid object the stream fails with an error, which
/// `failed` receives, too.
fn messages(
    body: Body,
    input: MessageDescriptor,
    bytes_max: usize,
    failed: oneshot::Sender<JsonError>,
) -> impl Stream<Item = Result<Bytes, Status>> + Send + 'static {
    let start = Some((body.into_data_stream(), ObjectSplitter::new(bytes_max), failed));
    stream::unfold(start, move |request| {
        let input = input.clone();
        async move {
            let (mut body, mut objects, failed) = request?;
            loop {
                let next = objects.next().and_then(|object| object.map(|json| json::read(&input, &json)).transpose());
                let malformed = match next {
                    Ok(Some(message)) => return Some((Ok(message), Some((body, objects, failed)))),
                    Ok(None) => match body.next().await {
                        Some(Ok(arrived)) => {
                            objects.push(&arrived);
                            continue;
                        }
                        None if objects.is_complete() => return None,
                        None | Some(Err(_)) => JsonError::Truncated,
                    },
                    Err(malformed) => malformed,
                };
                let status = malformed.in_request();
                // The receiver is dropped if the response has ended.
                let _ = failed.send(malformed);
                // tonic's codec batches the messages that are ready, and drops them if an error follows immediately.
                // Yielding lets it send them first.
                yield_now().await;
                return Some((Err(status), None));
            }
        }
    })
}

/// One line for each message. `failure`: why the request ended early, if it did.
fn lines(
    rpc: &Rpc,
    reply: tonic::Response<Streaming<Bytes>>,
    failure: Option<oneshot::Receiver<JsonError>>,
) -> Response<Body> {
    let metadata = reply.metadata().clone();
    let lines = Lines { output: rpc.output.clone(), messages: reply.into_inner(), failure, ended: false };
    let text = stream::unfold(lines, |mut lines| async { lines.next().await.map(|line| (Ok(line), lines)) });
    with_metadata(json_stream(text), &metadata)
}

fn json_stream(text: impl Stream<Item = Result<Bytes, Status>> + Send + 'static) -> Response<Body> {
    let mut response = Response::new(Body::new(StreamBody::new(text.map_ok(http_body::Frame::data))));
    response.headers_mut().insert(header::CONTENT_TYPE, response::JSON);
    response
}

/// The responses of a streaming method, as lines.
struct Lines {
    output: MessageDescriptor,
    messages: Streaming<Bytes>,
    failure: Option<oneshot::Receiver<JsonError>>,
    ended: bool,
}

impl Lines {
    async fn next(&mut self) -> Option<Bytes> {
        if self.ended {
            return None;
        }
        let line = match self.message().await? {
            Ok(message) => result(&self.output, message),
            Err(status) => Err(status),
        };
        self.ended = line.is_err();
        Some(line.unwrap_or_else(|status| response::error_line(&status)))
    }

    /// The next message. If the request was invalid, its own error explains more than the service's.
    async fn message(&mut self) -> Option<Result<Bytes, Status>> {
        let next = self.messages.next().await;
        if matches!(next, Some(Ok(_))) {
            return next;
        }
        let malformed = self.failure.as_mut().and_then(|failure| failure.try_recv().ok());
        malformed.map(|malformed| Err(malformed.in_request())).or(next)
    }
}

fn result(output: &MessageDescriptor, message: Bytes) -> Result<Bytes, Status> {
    let mut line = Vec::with_capacity(message.len() * JSON_PER_MESSAGE);
    line.put_slice(br#"{"result":"#);
    json::write(output, message, &mut line).map_err(|malformed| malformed.in_response())?;
    line.put_slice(b"}\n");
    Ok(line.into())
}

/// Adds a response's metadata as headers `Grpc-Metadata-*`, as etcd's gateway does, except for gRPC's own.
fn with_metadata(mut response: Response<Body>, metadata: &MetadataMap) -> Response<Body> {
    for entry in metadata.iter() {
        if let KeyAndValueRef::Ascii(name, value) = entry
            && !name.as_str().starts_with("grpc-")
        {
            let name = format!("grpc-metadata-{name}").parse::<header::HeaderName>();
            if let (Ok(name), Ok(value)) = (name, value.as_bytes().try_into()) {
                response.headers_mut().append(name, value);
            }
        }
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_method_except_range_stream_has_a_path() {
        let methods = Methods::new();
        let pool = DescriptorPool::decode(proto::ETCD_DESCRIPTORS).unwrap();
        for method in pool.services().flat_map(|service| service.methods().collect::<Vec<_>>()) {
            let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
            let found = methods.0.values().any(|rpc| rpc.path == *path);
            assert_eq!(found, method.name() != "RangeStream", "{path}");
        }
        assert_eq!(methods.0.len(), PATHS.len(), "a path is named twice");
    }
}
