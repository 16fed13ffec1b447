//! DNS names that do not resolve at the moment.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;

use super::Telemetry;

/// The names that do not resolve now, by the number of their lookup task.
#[derive(Debug, Default)]
pub(crate) struct DnsFailures(Mutex<Numbered>);

#[derive(Debug, Default)]
struct Numbered {
    last: u64,
    current: BTreeMap<u64, Unresolved>,
}

/// A name that does not resolve, as the admin server shows it.
#[derive(Clone, Debug)]
pub(crate) struct Unresolved {
    pub(crate) cluster: Arc<str>,
    pub(crate) name: Arc<str>,
    pub(crate) reason: String,
}

impl DnsFailures {
    pub(crate) fn list(&self) -> Vec<Unresolved> {
        self.0.lock().current.values().cloned().collect()
    }

    pub(super) fn count(&self) -> usize {
        self.0.lock().current.len()
    }
}

/// The failures of one name of one cluster. The first failure and the recovery are logged as such.
pub(crate) struct DnsFailure {
    telemetry: Arc<Telemetry>,
    number: u64,
    cluster: Arc<str>,
    name: Arc<str>,
    failing: bool,
}

impl Telemetry {
    /// Records the lookups of one name.
    pub(crate) fn dns_failure(self: &Arc<Self>, cluster: &Arc<str>, name: &Arc<str>) -> DnsFailure {
        let mut failures = self.dns_failures.0.lock();
        failures.last += 1;
        let (number, telemetry) = (failures.last, self.clone());
        DnsFailure { telemetry, number, cluster: cluster.clone(), name: name.clone(), failing: false }
    }
}

impl DnsFailure {
    /// Records a lookup without an address.
    pub(crate) fn failed(&mut self, reason: &str) {
        self.telemetry.gauges.dns_failures.add();
        let (cluster, name) = (self.cluster.clone(), self.name.clone());
        if self.failing {
            tracing::debug!(%cluster, %name, reason, "DNS name still does not resolve");
        } else {
            tracing::warn!(%cluster, %name, reason, "DNS name does not resolve");
        }
        self.failing = true;
        let unresolved = Unresolved { cluster, name, reason: reason.to_owned() };
        self.telemetry.dns_failures.0.lock().current.insert(self.number, unresolved);
    }

    /// Records a lookup with an address.
    pub(crate) fn recovered(&mut self) {
        if self.failing {
            tracing::info!(cluster = %self.cluster, name = %self.name, "DNS name resolves again");
            self.forget();
        }
    }

    fn forget(&mut self) {
        self.failing = false;
        self.telemetry.dns_failures.0.lock().current.remove(&self.number);
    }
}

impl Drop for DnsFailure {
    fn drop(&mut self) {
        if self.failing {
            self.forget();
        }
    }
}
