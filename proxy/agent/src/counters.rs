//! What the agent counts for the proxy's metrics.

use std::sync::atomic::AtomicU64;

/// The credentials that the agent has requested since its start.
#[derive(Debug, Default)]
pub struct IssuanceCounters {
    /// Certificates that it has obtained for the proxy.
    pub certificates: AtomicU64,
    /// Requests for such a certificate that have failed.
    pub failures: AtomicU64,
    /// JWT-SVIDs that it has obtained for Workload API clients.
    pub jwt_svids: AtomicU64,
}
