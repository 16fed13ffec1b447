//! The aggregated discovery service of xDS (ADS), delta and state-of-the-world.
//!
//! Owns: the state of each stream, and the status of each connected proxy.
//! In:   compiled revisions; requests of proxies, which have a certificate.
//! Out:  responses. Each is created when the transport can send it, so a stream has no queue.
//!
//! - A proxy gets the configuration of the namespace and service account in its certificate, and of the labels and the
//!   role that an administrator has bound to it: see [`crate::bindings`].
//! - The memory and the request rate of each proxy are limited.
//! - A change wakes only the streams that it affects: see [`crate::registry`].
//! - The built-in proxy gets a large response in parts, which it applies together. So the number of namespaces does not
//!   limit an update. Other clients get each response as one message.
//! - A slow proxy does not delay others. When it is ready, it gets the newest revision.

mod pacing;
mod proxyless;
mod retention;
mod service;
mod session;
mod stream;
mod wire;

use std::{pin::Pin, sync::Arc};

use compiler::CompiledMesh;
use futures_util::Stream;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Status, Streaming};

use crate::{
    Limits,
    certificates::SharedCertificateLog,
    directory::Directory,
    metrics::Metrics,
    registry::Protocol,
    stream_limiter::{LogLimiter, Overflow, StreamLimiter},
    sync_admission::SyncAdmission,
    trust_bundle::TrustBundleSecret,
};

#[cfg(any(test, feature = "fuzzing"))]
pub use session::fuzzing::discovery;

/// A certificate may have this many times more state-of-the-world streams than others.
const SOTW_STREAMS_FACTOR: usize = 32;

/// The aggregated discovery service. Source: Envoy's xDS protocol, v3.
#[derive(Clone, Debug)]
pub struct Ads {
    config: Arc<Config>,
    pub(crate) streams: StreamLimiter,
    pub(crate) admission: SyncAdmission,
    /// Counts the state-of-the-world streams, of which gRPC opens one for each target.
    sotw_streams: StreamLimiter,
}

/// What the service needs.
#[derive(Debug)]
pub(crate) struct Config {
    pub(crate) limits: Limits,
    pub(crate) compiled: watch::Receiver<Option<Arc<CompiledMesh>>>,
    pub(crate) trust_bundle: watch::Receiver<TrustBundleSecret>,
    pub(crate) ca_log: Option<SharedCertificateLog>,
    pub(crate) directory: Directory,
    pub(crate) metrics: Metrics,
    pub(crate) log: LogLimiter,
    pub(crate) stop: CancellationToken,
}

impl Ads {
    pub(crate) fn new(config: Config) -> Self {
        let sotw_limits = Limits {
            certificate_streams_max: config.limits.certificate_streams_max.saturating_mul(SOTW_STREAMS_FACTOR),
            stream_opens_max: config.limits.stream_opens_max.saturating_mul(SOTW_STREAMS_FACTOR as u64),
            ..config.limits.clone()
        };
        Self {
            sotw_streams: StreamLimiter::new(&sotw_limits, &config.stop).by_host(config.ca_log.clone()),
            streams: StreamLimiter::new(&config.limits, &config.stop).by_host(config.ca_log.clone()),
            admission: SyncAdmission::new(),
            config: Arc::new(config),
        }
    }

    async fn open<F: wire::XdsVariant>(
        &self,
        request: Request<Streaming<F::Request>>,
    ) -> Result<Responses<F::Response>, Status> {
        let open = match F::PROTOCOL {
            Protocol::Delta => self.streams.open(&request)?,
            // A stream beyond the limit is rejected, and evicts no older one. gRPC would reopen an evicted stream
            // immediately, and so evict the next.
            Protocol::StateOfTheWorld => self.sotw_streams.open_with(&request, Overflow::Reject)?,
        };
        self.admission.admit().await;
        Ok(Box::pin(stream::responses::<F>(request.into_inner(), open, self.config.clone())))
    }
}

type Responses<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[cfg(test)]
mod tests;
