//! Traces as an OpenTelemetry collector receives them. The test uses the flag names of etcd 3.5.

use std::sync::{Arc, Mutex};

use harness::{Server, free_port};
use opentelemetry_proto::tonic::{
    collector::trace::v1::{
        ExportTraceServiceRequest, ExportTraceServiceResponse,
        trace_service_server::{TraceService, TraceServiceServer},
    },
    common::v1::{KeyValue, any_value::Value},
    trace::v1::ResourceSpans,
};
use proto::etcdserverpb::{PutRequest, RangeRequest, kv_client::KvClient};
use tonic::{
    Request, Response, Status,
    transport::{Channel, Server as GrpcServer},
};

const TRACE_ID: u128 = 0x0af7_6519_16cd_43dd_8448_eb21_1c80_319c;
const PARENT_SPAN_ID: u64 = 0xb7ad_6b71_6920_3331;

/// A collector that stores all spans.
#[derive(Clone, Default)]
struct Collector(Arc<Mutex<Vec<ResourceSpans>>>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        self.0.lock().unwrap().extend(request.into_inner().resource_spans);
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

/// A request with a trace context. `sampled` is its sampling flag.
fn traced<T>(message: T, sampled: bool) -> Request<T> {
    let mut request = Request::new(message);
    let parent = format!("00-{TRACE_ID:032x}-{PARENT_SPAN_ID:016x}-{:02x}", u8::from(sampled));
    request.metadata_mut().insert("traceparent", parent.parse().unwrap());
    request
}

fn text(attributes: &[KeyValue], key: &str) -> Option<String> {
    let value = attributes.iter().find(|attribute| attribute.key == key)?.value.clone()?.value?;
    Some(match value {
        Value::StringValue(text) => text,
        other => format!("{other:?}"),
    })
}

#[tokio::test]
async fn a_call_continues_the_callers_trace() {
    let collector = Collector::default();
    let address = free_port();
    let serving = GrpcServer::builder().add_service(TraceServiceServer::new(collector.clone())).serve(address);
    let serving = tokio::spawn(serving);
    let flags = [
        "--experimental-enable-distributed-tracing=true",
        &format!("--experimental-distributed-tracing-address={address}"),
        "--experimental-distributed-tracing-instance-id=first",
    ];
    let mut server = Server::start_with(&flags).await;
    let channel = Channel::from_shared(format!("http://{}", server.endpoint())).unwrap().connect_lazy();
    let mut client = KvClient::new(channel);
    let put = PutRequest { key: "k".into(), ..PutRequest::default() };
    client.put(traced(put.clone(), true)).await.unwrap();
    client.range(traced(RangeRequest::default(), true)).await.unwrap_err();
    client.put(traced(put.clone(), false)).await.unwrap();
    client.put(put).await.unwrap();
    // The server flushes queued spans before it exits.
    server.terminate();
    server.exit_code().await;
    serving.abort();

    let sent = std::mem::take(&mut *collector.0.lock().unwrap());
    let resource = &sent[0].resource.as_ref().unwrap().attributes;
    let named = ["service.name", "service.instance.id"].map(|key| text(resource, key).unwrap());
    assert_eq!(named, ["etcd", "first"]);
    let spans = sent.into_iter().flat_map(|of| of.scope_spans).flat_map(|of| of.spans);
    let reported: Vec<_> = spans
        .map(|span| {
            assert_eq!(span.trace_id, TRACE_ID.to_be_bytes());
            assert_eq!(span.parent_span_id, PARENT_SPAN_ID.to_be_bytes());
            (span.name, text(&span.attributes, "rpc.grpc.status_code").unwrap())
        })
        .collect();
    let expected = [("etcdserverpb.KV/Put", "IntValue(0)"), ("etcdserverpb.KV/Range", "IntValue(3)")];
    assert_eq!(reported, expected.map(|(name, code)| (name.to_owned(), code.to_owned())));
}
