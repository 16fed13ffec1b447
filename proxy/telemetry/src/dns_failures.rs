//! DNS names that do not resolve at the moment.

use std::sync::Arc;

use parking_lot::Mutex;
use slab::Slab;

use super::Telemetry;

/// The names that do not resolve now.
#[derive(Debug, Default)]
pub struct DnsFailures(Mutex<Slab<Unresolved>>);

/// A name that does not resolve, as the admin server shows it.
#[derive(Clone, Debug)]
pub struct Unresolved {
    pub cluster: Arc<str>,
    pub name: Arc<str>,
    pub reason: String,
}

impl DnsFailures {
    pub fn list(&self) -> Vec<Unresolved> {
        self.0.lock().iter().map(|(_, unresolved)| unresolved.clone()).collect()
    }

    pub(crate) fn count(&self) -> usize {
        self.0.lock().len()
    }
}

/// The failures of one name of one cluster. The first failure and the recovery are logged as such.
pub struct DnsFailure {
    telemetry: Arc<Telemetry>,
    cluster: Arc<str>,
    name: Arc<str>,
    /// The key of the name's entry among the failures, while it does not resolve.
    key: Option<usize>,
}

impl Telemetry {
    /// Records the lookups of one name.
    pub fn dns_failure(self: &Arc<Self>, cluster: &Arc<str>, name: &Arc<str>) -> DnsFailure {
        DnsFailure { telemetry: self.clone(), cluster: cluster.clone(), name: name.clone(), key: None }
    }
}

impl DnsFailure {
    /// Records a lookup without an address.
    pub fn failed(&mut self, reason: &str) {
        self.telemetry.proxy_stats.dns_failures.add();
        let cluster = self.cluster.clone();
        let name = self.name.clone();
        if self.clear() {
            tracing::debug!(%cluster, %name, reason, "DNS name still does not resolve");
        } else {
            tracing::warn!(%cluster, %name, reason, "DNS name does not resolve");
        }

        let unresolved = Unresolved { cluster, name, reason: reason.to_owned() };
        self.key = Some(self.telemetry.dns_failures.0.lock().insert(unresolved));
    }

    /// Records a lookup with an address.
    pub fn recovered(&mut self) {
        if self.clear() {
            tracing::info!(cluster = %self.cluster, name = %self.name, "DNS name resolves again");
        }
    }

    /// Returns whether the name was failing.
    fn clear(&mut self) -> bool {
        self.key.take().map(|key| self.telemetry.dns_failures.0.lock().remove(key)).is_some()
    }
}

impl Drop for DnsFailure {
    fn drop(&mut self) {
        self.clear();
    }
}
