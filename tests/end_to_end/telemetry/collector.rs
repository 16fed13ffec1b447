//! An OTLP collector, as a backend of the mesh.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::{Arc, Mutex},
};

use harness::{Mesh, eventually, free_port};
use opentelemetry_proto::tonic::{
    collector::trace::v1::{
        ExportTraceServiceRequest, ExportTraceServiceResponse,
        trace_service_server::{TraceService, TraceServiceServer},
    },
    common::v1::any_value::Value,
    trace::v1::Span,
};
use tokio::task::JoinHandle;
use tonic::{Request, Response, Status, transport::Server};

use super::{backend, telemetry, two_services, wait_for_ratings};
use crate::envoy::get;

/// A collector that stores all spans, each with the name of its service.
#[derive(Clone, Default)]
struct Collector(Arc<Mutex<Vec<(String, Span)>>>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        for of in request.into_inner().resource_spans {
            let attributes = of.resource.unwrap_or_default().attributes.into_iter();
            let name = attributes.filter(|attribute| attribute.key == "service.name").find_map(|attribute| {
                match attribute.value?.value? {
                    Value::StringValue(name) => Some(name),
                    _ => None,
                }
            });
            let spans = of.scope_spans.into_iter().flat_map(|of| of.spans);
            self.0.lock().unwrap().extend(spans.map(|span| (name.clone().unwrap_or_default(), span)));
        }
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

impl Collector {
    fn serve(&self, address: SocketAddr) -> JoinHandle<()> {
        let service = TraceServiceServer::new(self.clone());
        tokio::spawn(async move { Server::builder().add_service(service).serve(address).await.unwrap() })
    }

    fn spans(&self) -> Vec<(String, Span)> {
        self.0.lock().unwrap().clone()
    }
}

/// Sends all spans of the mesh to the collector.
async fn trace_all(mesh: &Mesh, address: SocketAddr) {
    let resources = [
        backend("collector", &format!("otlp: {{endpoint: 'http://{address}'}}, signals: [traces]")),
        telemetry("tracing: [{providers: [{name: collector}], randomSamplingPercentage: 100}]"),
    ];
    mesh.apply_text("tracing.yaml", &resources.concat()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_page_gives_one_trace_of_all_its_hops() {
    let apps = ["ratings", "details", "reviews", "productpage"];
    let service_accounts = apps.map(|app| format!("bookinfo-{app}"));
    let mut mesh = Mesh::start(&service_accounts.each_ref().map(String::as_str)).await;
    mesh.apply_examples(&["services.yaml"]).await;
    let collector = Collector::default();
    let address = free_port();
    let _serving = collector.serve(address);
    trace_all(&mesh, address).await;
    let mut pods = Vec::new();
    for (app, service_account) in apps.iter().zip(&service_accounts) {
        pods.push(mesh.start_pod(app, service_account).await);
    }

    // The page is requested by the proxy of ratings, whose span is the root.
    let whole = eventually("a trace of the whole page", || async {
        let (status, body) = get(pods[0].outbound, "productpage:9080", "/productpage").await?;
        (status == 200 && body.contains("Reviewer")).then_some(())?;
        let mut traces = BTreeMap::<_, Vec<_>>::new();
        for (service, span) in collector.spans() {
            traces.entry(span.trace_id.clone()).or_default().push((service, span));
        }
        // Version 1 of reviews does not call ratings.
        traces.into_values().find(|spans| services(spans).len() == apps.len() && spans.len() == 6)
    })
    .await;
    let ids: BTreeSet<_> = whole.iter().map(|(_, span)| &span.span_id).collect();
    let roots: Vec<_> = whole.iter().filter(|(_, span)| !ids.contains(&span.parent_span_id)).collect();
    assert_eq!(roots.len(), 1, "all spans are linked: {whole:#?}");
    assert!(roots[0].0.starts_with("ratings"), "{}", roots[0].0);

    let id = format!("{:032x}", u128::from_be_bytes(roots[0].1.trace_id[..].try_into().unwrap()));
    let waterfall = mesh.mesh(&["trace", &id]).await.unwrap();
    let depths: Vec<_> = waterfall.lines().skip(1).map(|line| (line.len() - line.trim_start().len()) / 2).collect();
    assert_eq!(depths, [0, 1, 2, 3, 2, 3], "{waterfall}");
    let trace = crate::scripting::document(&mesh, &format!("mesh trace {id}")).await;
    assert_eq!(trace["spans"].as_array().map(Vec::len), Some(6));
}

fn services(spans: &[(String, Span)]) -> BTreeSet<&str> {
    spans.iter().map(|(service, _)| service.split('.').next().unwrap_or_default()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unavailable_collector_slows_nothing_and_gets_the_queued_spans() {
    let (mesh, details) = two_services().await;
    let collector = Collector::default();
    let address = free_port();
    trace_all(&mesh, address).await;
    let mut responded = 0;
    for number in 0..200 {
        let path = format!("/ratings/{number}");
        responded += usize::from(get(details, "ratings:9080", &path).await.is_some_and(|(status, _)| status == 200));
    }
    assert_eq!(responded, 200);
    wait_for_ratings(details, 200).await;
    assert!(collector.spans().is_empty());

    let _serving = collector.serve(address);
    eventually("the spans of the last requests", || async {
        let spans = collector.spans();
        let paths = spans.iter().flat_map(|(_, span)| &span.attributes).filter_map(|attribute| {
            match attribute.value.as_ref()?.value.as_ref()? {
                Value::StringValue(text) => Some(text.clone()),
                _ => None,
            }
        });
        let paths: BTreeSet<_> =
            paths.filter_map(|text| text.split_once("/ratings/").map(|(_, id)| id.to_owned())).collect();
        // The proxies receive the configuration some requests after the first.
        (100..200).all(|number: u32| paths.contains(&number.to_string())).then_some(())
    })
    .await;
}
