//! Counters and flags of the proxy itself.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use agent::IssuanceCounters;
use net::{ConnectionTable, Resource};
use types::prometheus::Exposition;

use crate::{Counter, SharedFlag, Telemetry};

/// Counters and flags of the proxy itself. All workers share them.
#[derive(Debug, Default)]
pub struct ProxyStats {
    /// xDS resources that were accepted.
    pub xds_accepted: Counter,
    /// xDS resources that were rejected (NACK).
    pub xds_rejected: Counter,
    /// Whether the proxy is connected to the control plane.
    pub xds_connected: SharedFlag,
    /// The hosts and addresses in its standby configuration.
    pub standby_entries: AtomicUsize,
    /// The requests for certificates and JWT-SVIDs.
    pub issuance: Arc<IssuanceCounters>,
    /// DNS lookups that returned no address.
    pub dns_failures: Counter,
    /// Requests and connections that `AUDIT` policies match.
    pub audited: Counter,
    /// `ext_authz` checks that this proxy's cache has answered.
    pub authz_proxy_hits: Counter,
    /// `ext_authz` checks that the control plane's cache has answered.
    pub authz_control_plane_hits: Counter,
    /// `ext_authz` checks that neither the proxy's cache nor the control plane's has answered.
    pub authz_misses: Counter,
    /// Failed checks for which a stale cached response was used.
    pub authz_masked_failures: Counter,
    /// Runs of scripts that failed or exceeded a limit.
    pub script_errors: Counter,
    /// The proxy's client connections, with their budgets.
    pub budgets: OnceLock<Arc<ConnectionTable>>,
}

fn write_budgets(connections: &ConnectionTable, exposition: &mut Exposition) {
    let loads = Resource::ALL.map(|resource| ([("resource", resource.name())], connections.load(resource)));
    let mut budget =
        exposition.gauge("meshstore_proxy_budget", "What all clients together may hold: bytes or a count.");
    for (labels, load) in &loads {
        budget.with(labels, load.budget);
    }
    let mut used = exposition.gauge("meshstore_proxy_budget_used", "What all clients together hold now.");
    for (labels, load) in &loads {
        used.with(labels, load.used);
    }
    let mut shed =
        exposition.counter("meshstore_proxy_shed_total", "Connections and requests closed or refused for a budget.");
    for (labels, load) in &loads {
        shed.with(labels, load.shed);
    }
    let mut shed = exposition.counter(
        "meshstore_proxy_namespace_shed_total",
        "Work of a namespace that was shed or refused, because that namespace held more than its share of a budget.",
    );
    for ((namespace, resource), count) in connections.shed_by_namespace() {
        shed.with(&[("namespace", &namespace), ("resource", resource)], count);
    }
}

impl Telemetry {
    /// Writes the metrics of the proxy itself.
    pub(super) fn write_proxy_stats(&self, exposition: &mut Exposition) {
        let proxy_stats = &self.proxy_stats;
        if let Some(connections) = proxy_stats.budgets.get() {
            write_budgets(connections, exposition);
        }
        for (name, help, value) in [
            ("meshstore_xds_accepted_total", "xDS resources accepted.", proxy_stats.xds_accepted.get()),
            ("meshstore_xds_rejected_total", "xDS resources rejected (NACK).", proxy_stats.xds_rejected.get()),
            (
                "meshstore_certificates_issued_total",
                "Certificates obtained.",
                proxy_stats.issuance.certificates.load(Relaxed),
            ),
            (
                "meshstore_certificate_failures_total",
                "Certificate requests that failed.",
                proxy_stats.issuance.failures.load(Relaxed),
            ),
            (
                "meshstore_tls_handshake_failures_total",
                "TLS handshakes with clients outside the mesh that failed.",
                self.edge_handshakes.failed_total(),
            ),
            (
                "meshstore_tokens_issued_total",
                "JWT-SVIDs obtained for Workload API clients.",
                proxy_stats.issuance.jwt_svids.load(Relaxed),
            ),
            ("meshstore_dns_failures_total", "DNS lookups that returned no address.", proxy_stats.dns_failures.get()),
            (
                "meshstore_audited_total",
                "Requests and connections that AUDIT policies match.",
                proxy_stats.audited.get(),
            ),
            (
                "meshstore_ext_authz_masked_failures_total",
                "Failed ext_authz checks for which a stale cached response was used.",
                proxy_stats.authz_masked_failures.get(),
            ),
            (
                "meshstore_proxy_script_errors_total",
                "Runs of scripts that failed or exceeded a limit.",
                proxy_stats.script_errors.get(),
            ),
            ("meshstore_access_log_dropped_total", "Access log lines dropped.", self.logs.dropped()),
            (
                "meshstore_requests_dropped_total",
                "Access log entries dropped before they reached the control plane.",
                self.log_entries.dropped(),
            ),
            (
                "meshstore_spans_dropped_total",
                "Spans dropped before they reached the control plane.",
                self.spans.dropped(),
            ),
        ] {
            exposition.counter(name, help).set(value);
        }
        exposition
            .counter(
                "meshstore_ext_authz_cache_lookups_total",
                "Checks of ext_authz providers with a cache, by result: proxy_hit, control_plane_hit or miss.",
            )
            .with(&[("result", "proxy_hit")], proxy_stats.authz_proxy_hits.get())
            .with(&[("result", "control_plane_hit")], proxy_stats.authz_control_plane_hits.get())
            .with(&[("result", "miss")], proxy_stats.authz_misses.get());
        exposition
            .gauge("meshstore_dns_unresolved", "DNS names that did not resolve at the last lookup.")
            .set(self.dns_failures.count());
        exposition
            .gauge("meshstore_xds_connected", "1 while connected to the control plane.")
            .set(u8::from(proxy_stats.xds_connected.get()));
        exposition
            .gauge(
                "meshstore_standby_entries",
                "Hosts and addresses that the proxy can call for the first time without a server.",
            )
            .set(proxy_stats.standby_entries.load(Relaxed));
        let build = [("component", "proxy"), ("tag", env!("CARGO_PKG_VERSION"))];
        exposition.gauge("istio_build", "Release of the proxy.").with(&build, 1);
    }
}
