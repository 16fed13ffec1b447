//! The admin server: readiness, metrics, configuration and certificates, for administrators and Prometheus.
//!
//! - It changes nothing, and shows neither keys nor tokens.
//! - The metrics port is for other hosts, and has only the metrics.
//! - Cross-origin browser requests are rejected: see [`cross_origin`].
//! - Idle connections do not block others.

mod app_metrics;
mod cross_origin;
mod status;

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use agent::{Config, ProxyError};
use bytes::Bytes;
use http::{
    HeaderMap, HeaderValue, Method, Request, Response, StatusCode,
    header::{ACCEPT, CONTENT_TYPE},
};
use http_body_util::Full;
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use serde_json::{Value, json};
use tasks::TaskGroup;
use telemetry::{SharedFlag, Telemetry};
use tokio::net::TcpListener;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use types::{
    pod::{METRICS_PATH, STATUS_PORT},
    prometheus::Exposition,
    unix_seconds,
};

use self::cross_origin::is_cross_origin;
use crate::{ads::Resources, worker::ProxyShared};

pub use self::status::wait_until_ready;
pub(crate) use self::status::{StatusPort, await_gateway_removal};

const CONNECTIONS_MAX: usize = 64;
/// The listen backlog of a port.
const BACKLOG: i32 = 128;
const HEAD_BYTES_MAX: usize = 64 << 10;
/// Timeout for a request's head to arrive, also for the next one on a connection.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);

/// The state that the admin server shows.
pub(crate) struct AdminState {
    pub(crate) shared: Arc<ProxyShared>,
    pub(crate) resources: Resources,
    pub(crate) ready: Arc<SharedFlag>,
}

impl AdminState {
    /// Serves the admin port and the metrics port, if the proxy has them. Returns the address that Prometheus should
    /// scrape.
    pub(crate) fn start(self, config: &Config, tasks: &TaskGroup) -> Result<Option<SocketAddr>, ProxyError> {
        let state = Arc::new(self);
        let mut scraped = None;
        for (port, name, address) in
            [("admin", "admin port", config.admin), ("metrics", "metrics port", config.metrics)]
        {
            let Some(address) = address else { continue };
            let bind = || {
                let listener = config.hot_restart.open(port, || net::listen(address, BACKLOG))?;
                listener.set_nonblocking(true)?;
                io::Result::Ok((listener.local_addr()?, TcpListener::from_std(listener)?))
            };
            let (bound, listener) = bind().map_err(|source| ProxyError::Admin { port, address, source })?;
            let state = state.clone();
            let reply = move |request: Request<Incoming>, local| {
                std::future::ready(state.reply(&request, local, port == "admin"))
            };
            tasks.spawn_graceful(port, serve(listener, name, reply, tasks.stop_token().clone()));
            scraped = Some(bound);
        }
        let of_pod = config.address.filter(|_| config.is_in_pod() && config.metrics.is_none());
        Ok(of_pod.map(|address| (address, STATUS_PORT).into()).or(scraped))
    }
}

/// Serves HTTP/1.1 until `stop`. `reply` gets each request, and the address to which it was sent.
async fn serve<R, F>(listener: TcpListener, name: &'static str, reply: R, stop: CancellationToken)
where
    R: Fn(Request<Incoming>, SocketAddr) -> F + Clone + Send + Sync + 'static,
    F: Future<Output = Reply> + Send + 'static,
{
    let open = net::ConnectionTable::new(name, CONNECTIONS_MAX);
    let tasks = TaskTracker::new();
    while let Some((stream, peer)) = stop.run_until_cancelled(net::accept_with_backoff(|| listener.accept())).await {
        let Ok(local_address) = stream.local_addr() else { continue };
        let Some((slot, evicted)) = open.admit(peer.ip()) else { continue };
        let reply = reply.clone();
        let activity = slot.activity().clone();
        let service = service_fn(move |request| {
            let active = activity.begin();
            let response = reply(request, local_address);
            async move {
                let _active = active;
                Ok::<_, std::convert::Infallible>(response.await)
            }
        });
        let mut builder = http1::Builder::new();
        builder.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT).max_buf_size(HEAD_BYTES_MAX);
        let connection = builder.serve_connection(TokioIo::new(stream), service);
        let stop = stop.clone();
        tasks.spawn(async move {
            tokio::select! {
                served = connection => if let Err(error) = served {
                    tracing::debug!(%error, port = name, "connection closed");
                },
                _ = evicted => {}
                () = stop.cancelled() => {}
            }
            drop(slot);
        });
    }
    tasks.close();
    tasks.wait().await;
}

type Reply = Response<Full<Bytes>>;

impl AdminState {
    /// `local_address`: the address to which the request was sent.
    fn reply(&self, request: &Request<Incoming>, local_address: SocketAddr, is_admin: bool) -> Reply {
        if is_cross_origin(request.headers(), local_address.ip()) {
            return text(
                StatusCode::FORBIDDEN,
                "text/plain",
                format!("cross-origin request rejected: use http://{local_address}\n"),
            );
        }
        if request.method() != Method::GET {
            return text(StatusCode::METHOD_NOT_ALLOWED, "text/plain", "only GET is supported\n");
        }
        match request.uri().path() {
            "/metrics" | METRICS_PATH => metrics(&self.shared.telemetry, request.headers()),
            _ if !is_admin => text(StatusCode::NOT_FOUND, "text/plain", "/metrics /stats/prometheus\n"),
            "/ready" => self.readiness(),
            "/config_dump" => json_reply(&self.config_dump()),
            "/certs" => json_reply(&self.certs()),
            _ => text(StatusCode::NOT_FOUND, "text/plain", "/ready /metrics /stats/prometheus /config_dump /certs\n"),
        }
    }

    /// Not ready before the configuration is applied, while the proxy stops, and while one of its tasks is down.
    fn readiness(&self) -> Reply {
        let down = self.shared.telemetry.supervisor.down();
        let reason = match (down.is_empty(), self.ready.get()) {
            (true, true) => return text(StatusCode::OK, "text/plain", "LIVE\n"),
            (true, false) => "PRE_INITIALIZING\n".to_owned(),
            (false, _) => format!("tasks are down: {}\n", down.join(", ")),
        };
        text(StatusCode::SERVICE_UNAVAILABLE, "text/plain", reason)
    }

    fn config_dump(&self) -> Value {
        let snapshot = self.shared.snapshot.load();
        let clusters = snapshot.clusters.iter().map(|(name, cluster)| {
            let (endpoints, ejected) = cluster.health();
            json!({"name": &**name, "endpoints": endpoints, "ejected": ejected})
        });
        let clusters: Vec<Value> = clusters.collect();
        let unresolved = self.shared.telemetry.dns_failures.list().into_iter();
        let unresolved: Vec<Value> = unresolved
            .map(|failure| json!({"cluster": &*failure.cluster, "name": &*failure.name, "reason": failure.reason}))
            .collect();
        json!({
            "connected": self.shared.telemetry.proxy_stats.xds_connected.get(),
            "accepted": self.resources.summary(),
            "unresolved": unresolved,
            "serving": {"clusters": clusters, "routes": snapshot.routes.keys().map(|name| &**name).collect::<Vec<_>>()},
        })
    }

    fn certs(&self) -> Value {
        let svid = self.shared.credentials.svid();
        let certificate = svid.as_ref().map(|svid| {
            let validity = svid.validity();
            json!({
                "spiffe_id": svid.id().to_string(),
                "not_before": unix_seconds(validity.not_before),
                "not_after": unix_seconds(validity.not_after),
                "chain": svid.chain().len(),
            })
        });
        let bundle = self.shared.credentials.bundle();
        json!({
            "certificate": certificate,
            "trust_domain": bundle.trust_domain().to_string(),
            "roots": bundle.roots().len(),
        })
    }
}

/// Prometheus requests `OpenMetrics`. Clients without an `Accept` header get it, too.
fn metrics(telemetry: &Telemetry, headers: &HeaderMap) -> Reply {
    let is_open_metrics =
        |accepted: &HeaderValue| memchr::memmem::find(accepted.as_bytes(), b"application/openmetrics-text").is_some();
    let (exposition, content_type) = if headers.get(ACCEPT).is_none_or(is_open_metrics) {
        (Exposition::open_metrics(), "application/openmetrics-text; version=1.0.0; charset=utf-8")
    } else {
        (Exposition::default(), "text/plain; version=0.0.4; charset=utf-8")
    };
    text(StatusCode::OK, content_type, telemetry.render(exposition))
}

fn json_reply(value: &Value) -> Reply {
    text(StatusCode::OK, "application/json", format!("{value:#}\n"))
}

fn text(status: StatusCode, content_type: &'static str, text: impl Into<Bytes>) -> Reply {
    let mut response = Response::new(Full::new(text.into()));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}
