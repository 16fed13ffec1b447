//! OTLP's trace service, for the spans of proxies and Envoys.
//!
//! - The metadata `x-meshstore-backend` names the backends. Without it, all that accept traces get the spans.
//! - The caller's SPIFFE ID is added to the spans' resource, as it is in the certificate.

use std::sync::Arc;

use proto::opentelemetry::{
    collector::trace::v1::{
        ExportTraceServiceRequest, ExportTraceServiceResponse,
        trace_service_server::{TraceService, TraceServiceServer},
    },
    common::v1::any_value::Value,
    trace::v1::Span,
};
use tonic::{Request, Response, Status, metadata::MetadataMap};

use crate::{Observer, backends::messages::string_attribute};

/// Names of backends, separated by commas.
const BACKEND: &str = "x-meshstore-backend";
/// The attribute of a resource with the SPIFFE ID of the proxy that sent the spans.
const SENDER: &str = "meshstore.spiffe_id";

impl Observer {
    /// The gRPC service that receives the spans of proxies and Envoys.
    pub fn spans(self: &Arc<Self>) -> TraceServiceServer<Self> {
        TraceServiceServer::from_arc(Arc::clone(self)).max_decoding_message_size(self.limits.telemetry_bytes_max)
    }
}

#[tonic::async_trait]
impl TraceService for Observer {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        let caller = control::caller(&request)?;
        let quota_identity = self.streams.quota_identity_of(&request)?;
        let names = backends(request.metadata());
        let mut spans = request.into_inner();
        for resource in &mut spans.resource_spans {
            let attributes = &mut resource.resource.get_or_insert_default().attributes;
            attributes.retain(|attribute| attribute.key != SENDER);
            attributes.push(string_attribute(SENDER, &caller.to_string()));
            resource.scope_spans.iter_mut().flat_map(|scope| &mut scope.spans).for_each(redact_url);
        }
        let export = || {
            self.requests.traces.lock().add(&spans);
            self.backends.trace(names.as_deref(), &spans)
        };
        if !self.requests.export(&quota_identity, export) {
            let text = format!("the proxies of {quota_identity} send too many spans: try again later");
            return Err(Status::resource_exhausted(text));
        }
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

/// An Envoy sends the URL of a request with its credentials.
fn redact_url(span: &mut Span) {
    for attribute in span.attributes.iter_mut().filter(|attribute| attribute.key == "http.url") {
        if let Some(Value::StringValue(url)) = attribute.value.as_mut().and_then(|any| any.value.as_mut()) {
            types::secrets::redact_query(url);
        }
    }
}

/// The backends that a request's metadata names. `None` means all backends.
fn backends(metadata: &MetadataMap) -> Option<Vec<String>> {
    let names = metadata.get(BACKEND)?.to_str().ok()?;
    Some(names.split(',').map(|name| name.trim().to_owned()).collect())
}
