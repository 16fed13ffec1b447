//! Load balancing: chooses the endpoint of a request.
//!
//! - A request uses a picker, which is built from the healthy endpoints. The first request after a change builds the
//!   next picker. So a choice does not depend on the number of endpoints, and a cluster without traffic has no picker.
//! - Within a priority, endpoints that could not be reached a short time ago are deprioritized.

mod group;
mod hashing;
mod picker;
mod priorities;
mod schedule;

use std::{sync::Arc, time::Instant};

use arc_swap::ArcSwapOption;
use xds::{EndpointId, LoadBalancerConfig, Locality, xxhash};

use self::picker::Picker;
use super::{
    Endpoint,
    health_check::{EndpointHealthChecker, HealthChanges, HealthStatus},
};

/// The endpoints of one cluster, and how one is chosen.
#[derive(Debug)]
pub(crate) struct LoadBalancer {
    settings: LoadBalancerConfig,
    /// Ordered by priority and locality.
    pub(super) lb_endpoints: Vec<LbEndpoint>,
    pub(super) changes: Arc<HealthChanges>,
    picker: ArcSwapOption<Picker>,
}

/// An endpoint with its settings for load balancing.
#[derive(Debug)]
pub(super) struct LbEndpoint {
    pub(super) endpoint: Arc<Endpoint>,
    pub(super) weight: u32,
    pub(super) locality: Locality,
    /// The health status from EDS.
    pub(super) healthy: bool,
    /// When its address became part of the cluster.
    pub(super) added_at: Instant,
    pub(super) checker: Option<Arc<EndpointHealthChecker>>,
}

/// What a request or connection prefers in its endpoint.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LoadBalancerContext<'a> {
    /// The hash of its key. Without one, consistent hashing chooses at random.
    pub(crate) hash: Option<u64>,
    /// The endpoints of earlier attempts. They are deprioritized.
    pub(crate) tried: &'a [EndpointId],
    /// The number of priorities that earlier attempts have exhausted. It wraps around after the last one.
    pub(crate) priorities_tried: usize,
}

impl LbEndpoint {
    /// Since when the endpoint is healthy, which is where its slow start begins. `None` if it is unhealthy.
    fn healthy_since(&self, now: Instant) -> Option<Instant> {
        let since = match self.checker.as_ref().map(|checker| checker.status()) {
            None => self.added_at,
            Some(HealthStatus::Healthy { recovered }) => recovered.unwrap_or(self.added_at),
            Some(HealthStatus::Pending | HealthStatus::Unhealthy(_)) => return None,
        };
        (self.healthy && !self.endpoint.health.is_ejected(now)).then_some(since)
    }

    /// Whether a session may begin or stay at the endpoint.
    fn takes_sessions(&self, now: Instant) -> bool {
        self.healthy_since(now).is_some() && !self.endpoint.health.is_unreachable(now)
    }

    /// Why the endpoint is unhealthy at the moment, if it is.
    pub(super) fn reason(&self, now: Instant) -> Option<String> {
        match self.checker.as_ref().map(|checker| checker.status()) {
            Some(HealthStatus::Unhealthy(failure)) => Some(format!("fails its health check: it {failure}")),
            _ => self.endpoint.health.reason(now),
        }
    }
}

impl LoadBalancer {
    pub(super) fn new(
        settings: LoadBalancerConfig,
        mut lb_endpoints: Vec<LbEndpoint>,
        changes: Arc<HealthChanges>,
    ) -> Self {
        lb_endpoints.sort_by_key(|lb_endpoint| lb_endpoint.locality);
        lb_endpoints.shrink_to_fit();
        Self { settings, lb_endpoints, changes, picker: ArcSwapOption::empty() }
    }

    pub(crate) fn endpoints(&self) -> impl Iterator<Item = &Arc<Endpoint>> {
        self.lb_endpoints.iter().map(|lb_endpoint| &lb_endpoint.endpoint)
    }

    /// The endpoint with this [`Endpoint::session_key`], while it is healthy.
    pub(crate) fn of_session(&self, key: u64, now: Instant) -> Option<&Arc<Endpoint>> {
        let found = self.lb_endpoints.iter().find(|lb_endpoint| lb_endpoint.endpoint.session_key == key)?;
        found.takes_sessions(now).then_some(&found.endpoint)
    }

    /// The healthy endpoint for a hash, by weighted rendezvous hashing. It is the same in every process that has the
    /// same endpoints. This visits all endpoints, and ignores the cluster's algorithm and priorities.
    pub(crate) fn of_hash(&self, hash: u64, now: Instant) -> Option<&Arc<Endpoint>> {
        let score = |lb_endpoint: &LbEndpoint| {
            let random = xxhash(hash, &lb_endpoint.endpoint.session_key.to_le_bytes()) >> u32::BITS;
            let uniform = f64::from(u32::try_from(random).unwrap_or_default()) / f64::from(u32::MAX);
            uniform.ln() / f64::from(lb_endpoint.weight)
        };
        let usable = self.lb_endpoints.iter().filter(|lb_endpoint| lb_endpoint.takes_sessions(now));
        let scored = usable.map(|lb_endpoint| (score(lb_endpoint), &lb_endpoint.endpoint));
        scored.max_by(|(left, _), (right, _)| left.total_cmp(right)).map(|(_, endpoint)| endpoint)
    }

    /// Chooses an endpoint. If none is healthy yet, waits for the first health checks, which have a timeout.
    pub(crate) async fn choose(&self, context: LoadBalancerContext<'_>) -> Option<&Arc<Endpoint>> {
        if let Some(endpoint) = self.pick(Instant::now(), context) {
            return Some(endpoint);
        }
        loop {
            let changed = self.changes.next();
            let is_pending = self.has_pending();
            match self.pick(Instant::now(), context) {
                None if is_pending => changed.await,
                found => return found,
            }
        }
    }

    fn has_pending(&self) -> bool {
        self.lb_endpoints
            .iter()
            .flat_map(|lb_endpoint| &lb_endpoint.checker)
            .any(|checker| matches!(checker.status(), HealthStatus::Pending))
    }

    /// Chooses an endpoint. `None` if none is healthy.
    pub(crate) fn pick(&self, now: Instant, context: LoadBalancerContext<'_>) -> Option<&Arc<Endpoint>> {
        let picker = self.picker.load();
        let changes = self.changes.count();
        if let Some(picker) = picker.as_ref().filter(|picker| picker.is_current(changes, now)) {
            return picker.pick(&self.lb_endpoints, now, context);
        }
        // Several workers may build the next picker concurrently. That costs less than making them wait for each other.
        let next = Arc::new(Picker::new(&self.settings, &self.lb_endpoints, changes, now, picker.as_deref()));
        self.picker.store(Some(next.clone()));
        next.pick(&self.lb_endpoints, now, context)
    }
}

#[cfg(test)]
mod tests;
