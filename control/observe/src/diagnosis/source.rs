//! What a diagnosis reads: the clock, the history of traffic, and the configuration.
//!
//! A member reads them from its cluster. Tests read them from recordings.

use std::{ops::Range, sync::Arc, time::Duration};

use proto::mesh::{ObserveRequest, TrafficResponse};
use tonic::Status;

use super::{
    catalog::NamespacedName, diagnosis::TrafficSums, health::Symptom, response_cache::ResponseCache,
    suspects::Suspects, view::TimeRange,
};
use crate::{Observer, report::unix_time};

/// The baselines that latencies are compared with.
pub(crate) type BaselineCache = ResponseCache<TimeRange, Option<Arc<TrafficSums>>>;

/// The input of [`diagnose`](super::view::diagnose).
pub(crate) trait DiagnosisSource {
    /// The time since the Unix epoch.
    fn now(&self) -> Duration;

    /// The traffic as each proxy has reported it.
    async fn reports(&self, request: ObserveRequest) -> Result<TrafficResponse, Status>;

    fn baseline_cache(&self) -> &BaselineCache;

    fn service_host(&self, service: &NamespacedName) -> String;

    /// The changes that may have caused an incident of `host`, which began in `step`.
    async fn suspect_changes(&self, host: &str, symptom: Symptom, step: Range<u64>) -> Option<Suspects>;
}

impl DiagnosisSource for Observer {
    fn now(&self) -> Duration {
        unix_time()
    }

    async fn reports(&self, request: ObserveRequest) -> Result<TrafficResponse, Status> {
        self.all_reports(request).await
    }

    fn baseline_cache(&self) -> &BaselineCache {
        &self.response_cache.baselines
    }

    fn service_host(&self, service: &NamespacedName) -> String {
        self.host_of(service)
    }

    async fn suspect_changes(&self, host: &str, symptom: Symptom, step: Range<u64>) -> Option<Suspects> {
        self.if_store_responds(Box::pin(self.suspects(host, symptom, step))).await?
    }
}
