//! Backends that are down, change and recover. They are real services on local ports.

use std::net::SocketAddr;

use parking_lot::Mutex;
use proto::opentelemetry::{
    collector::trace::v1::{
        ExportTraceServiceResponse,
        trace_service_server::{TraceService, TraceServiceServer},
    },
    trace::v1::{ResourceSpans, ScopeSpans, Span},
};
use tokio::{net::TcpListener, task::JoinHandle, time::sleep};
use tonic::{Request, Response, Status, transport::Server};

use super::*;

const TOKEN: &str = "Bearer s3cret-token";

/// A collector that stores the names of spans, and requires a token.
#[derive(Clone, Default)]
struct Collector(Arc<Mutex<Vec<String>>>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        let token = request.metadata().get("authorization").and_then(|token| token.to_str().ok()).unwrap_or_default();
        if token != TOKEN {
            return Err(Status::unauthenticated(format!("{token} is not known")));
        }
        let spans =
            request.into_inner().resource_spans.into_iter().flat_map(|of| of.scope_spans).flat_map(|of| of.spans);
        self.0.lock().extend(spans.map(|span| span.name));
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

async fn free_port() -> SocketAddr {
    TcpListener::bind("127.0.0.1:0").await.and_then(|port| port.local_addr()).expect("a free port")
}

fn serve(collector: &Collector, address: SocketAddr) -> JoinHandle<()> {
    let service = TraceServiceServer::new(collector.clone());
    tokio::spawn(async move { Server::builder().add_service(service).serve(address).await.expect("served") })
}

fn otlp(address: SocketAddr, token: &str) -> BackendSettings {
    let headers = [("authorization".to_owned(), token.to_owned())].into();
    BackendSettings {
        audit: false,
        target: BackendTarget::Otlp { endpoint: format!("http://{address}"), headers },
        traces: true,
        metrics: false,
        logs: true,
        queue_bytes_max: 1 << 20,
        timeout: Duration::from_secs(5),
        metrics_interval: Duration::from_mins(1),
    }
}

fn span(name: &str) -> ExportTraceServiceRequest {
    let spans = vec![Span { name: name.to_owned(), ..Span::default() }];
    let scope_spans = vec![ScopeSpans { spans, ..ScopeSpans::default() }];
    ExportTraceServiceRequest { resource_spans: vec![ResourceSpans { scope_spans, ..ResourceSpans::default() }] }
}

/// Backends that watch `settings`.
struct TestBackends {
    backends: Arc<Backends>,
    settings: watch::Sender<Arc<TelemetrySettings>>,
    directory: tempfile::TempDir,
    _task: AbortOnDropHandle<()>,
}

impl TestBackends {
    fn start() -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let backoff_max = Duration::from_millis(300);
        let backends = Arc::new(Backends::new(ExportSettings {
            member: "a".into(),
            directory: directory.path().into(),
            backoff_max,
        }));
        let (settings, receiver) = watch::channel(Arc::default());
        let metrics = MetricsSource { member: "a".into(), read: Arc::new(Vec::new) };
        let running = Arc::clone(&backends);
        let task = tokio::spawn(async move { running.run(receiver, metrics).await });
        Self { backends, settings, directory, _task: AbortOnDropHandle::new(task) }
    }

    async fn set(&self, name: &str, settings: BackendSettings) {
        let backends = [(name.to_owned(), settings.clone())].into();
        self.settings.send_replace(Arc::new(TelemetrySettings { backends, ..TelemetrySettings::default() }));
        self.until(|| self.backends.current().get(name).is_some_and(|backend| backend.settings == settings)).await;
    }

    async fn until(&self, condition: impl Fn() -> bool) {
        let waiting = async {
            while !condition() {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(Duration::from_secs(30), waiting).await.expect("in time");
    }

    fn state(&self) -> BackendState {
        self.backends.states().pop().expect("a backend")
    }
}

#[tokio::test]
async fn queued_data_arrives_once_the_backend_recovers() {
    let running = TestBackends::start();
    let collector = Collector::default();
    let address = free_port().await;
    running.set("jaeger", otlp(address, TOKEN)).await;
    running.backends.trace(None, &span("first"));
    running.backends.trace(Some(&["other".to_owned()]), &span("for another one"));
    running.until(|| running.state().state == "paused").await;
    running.backends.trace(Some(&["jaeger".to_owned()]), &span("second"));
    assert!(running.state().queued > 0 && running.state().sent == 0, "{:?}", running.state());

    let _serving = serve(&collector, address);
    running.until(|| running.state().sent == 2).await;
    assert_eq!(*collector.0.lock(), ["first", "second"]);
    let state = running.state();
    assert_eq!((state.state.as_str(), state.error.as_str(), state.queued, state.dropped), ("working", "", 0, 0));
}

#[tokio::test]
async fn new_settings_take_over_the_queue() {
    let running = TestBackends::start();
    let collector = Collector::default();
    let address = free_port().await;
    let _serving = serve(&collector, address);
    running.set("jaeger", otlp(address, "Bearer mistyped-token")).await;
    running.backends.trace(None, &span("first"));
    running.until(|| running.state().state != "working").await;
    assert_eq!(running.state().error, "(redacted) is not known", "the token is a secret");

    running.set("jaeger", otlp(address, TOKEN)).await;
    running.until(|| running.state().sent == 1).await;
    assert_eq!(*collector.0.lock(), ["first"]);
}

#[tokio::test]
async fn a_file_has_a_message_in_each_line() {
    let running = TestBackends::start();
    let target = |path: &str| BackendSettings {
        target: BackendTarget::File { path: path.into() },
        ..otlp(([127, 0, 0, 1], 1).into(), "")
    };
    running.set("file", target("../elsewhere")).await;
    assert!(running.state().error.contains("is not a path below"), "{}", running.state().error);

    running.set("file", target("logs/requests.json")).await;
    let request = AccessLogEntry { path: "/a".into(), providers: vec!["file".into()], ..AccessLogEntry::default() };
    running.backends.log(&[request.clone(), AccessLogEntry { providers: vec!["other".into()], ..request }]);
    running.backends.trace(None, &span("first"));
    running.backends.flush(Duration::from_secs(30)).await;
    let text = std::fs::read_to_string(running.directory.path().join("logs/requests.json")).expect("written");
    let lines: Vec<serde_json::Value> = text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    assert_eq!(lines.len(), 2, "{text}");
    let spans = lines.iter().find_map(|line| line.pointer("/resourceSpans/0/scopeSpans/0/spans/0/name"));
    assert_eq!(spans, Some(&serde_json::json!("first")));
}
