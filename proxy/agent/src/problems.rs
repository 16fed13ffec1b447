//! The proxy's current problems, as messages. Administrators see them in `mesh status`.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;

/// The components of the proxy that report problems, in the order in which they are shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProblemSource {
    /// A pod's traffic does not reach its proxy.
    Capture,
    /// A port cannot be bound.
    Listeners,
    /// The proxy sheds load.
    Overload,
    /// The memory that the process holds without traffic.
    Memory,
    /// The node agent is down or has repaired the pod, or connections from before a pod joined the mesh bypass its
    /// policies.
    NodeAgent,
    /// The application's ports or health checks.
    Application,
    /// The workload is not ready.
    Readiness,
    /// The workload cannot be registered, or is registered with unprotected ports.
    Registration,
    /// No Service selects the workload as it should.
    Service,
    /// No Service selects a workload whose registration should create its Service. This shows only after an attempt to
    /// register.
    RequestedService,
}

/// The problem of a server that `meshstore run` has started in the host's network namespace.
pub const PORTS_UNPROTECTED: &str =
    "the application has no network namespace, so clients reach its own ports without mTLS and policies";

/// The problems of all components. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Problems(Arc<Mutex<BTreeMap<ProblemSource, Vec<String>>>>);

impl Problems {
    /// Replaces the problems of one component.
    pub fn set(&self, source: ProblemSource, problems: impl IntoIterator<Item = String>) {
        self.0.lock().insert(source, problems.into_iter().collect());
    }

    /// The problems of all components, in order.
    pub fn all(&self) -> Vec<String> {
        let problems = self.0.lock();
        let has_tried_to_register = problems.contains_key(&ProblemSource::Registration);
        let shown =
            problems.iter().filter(|(source, _)| has_tried_to_register || **source != ProblemSource::RequestedService);
        shown.flat_map(|(_, texts)| texts).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_starting_workload_does_not_miss_the_service_that_it_will_create() {
        let problems = Problems::default();
        problems.set(ProblemSource::RequestedService, Some("no Service".to_owned()));
        assert!(problems.all().is_empty());
        problems.set(ProblemSource::Registration, None);
        assert_eq!(problems.all(), ["no Service"]);
    }
}
