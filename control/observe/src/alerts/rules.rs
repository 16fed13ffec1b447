//! The table of alerting rules.

/// A kind of alert.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rule {
    /// The label `alertname`.
    pub(super) name: &'static str,
    pub(super) severity: &'static str,
    /// How long the condition must hold before the alert fires, as Prometheus' `for`.
    pub(super) for_seconds: u64,
    /// How long it must be known to be false before the alert resolves, as Prometheus' `keep_firing_for`.
    pub(super) keep_firing_seconds: u64,
    /// The name and the HELP text of a gauge for the condition, if no other metric shows it.
    pub(super) gauge: Option<(&'static str, &'static str)>,
}

const CRITICAL: &str = "critical";
const WARNING: &str = "warning";
const INFO: &str = "info";

macro_rules! rules {
    ($($rule:ident: $name:literal, $severity:ident, $for:literal, $keep:literal, $gauge:expr;)*) => {
        $(pub(super) const $rule: &Rule =
            &Rule { name: $name, severity: $severity, for_seconds: $for, keep_firing_seconds: $keep, gauge: $gauge };)*
        pub(super) const ALL: &[&Rule] = &[$($rule),*];
    };
}

// Health covers the last minute, so the `for` of an incident is longer: one burst of errors is no incident.
rules! {
    SERVICE_FAILING: "MeshServiceFailing", CRITICAL, 75, 30,
        Some(("meshstore_service_failing", "1 for a failing service that is the cause of an incident."));
    SERVICE_DEGRADED: "MeshServiceDegraded", WARNING, 120, 30,
        Some(("meshstore_service_degraded", "1 for a degraded service that is the cause of an incident."));
    NO_ENDPOINTS: "MeshServiceWithoutEndpoints", CRITICAL, 15, 30,
        Some(("meshstore_service_without_endpoints", "1 for a service that is called, but has no endpoints."));
    SLO_FAST_BURN: "MeshSLOFastBurn", CRITICAL, 0, 30, None;
    SLO_SLOW_BURN: "MeshSLOSlowBurn", WARNING, 0, 30, None;
    ROLLOUT_ROLLED_BACK: "MeshRolloutRolledBack", WARNING, 0, 0,
        Some(("meshstore_rollout_rolled_back", "1 for a rollout that is rolled back."));
    CONFIG_ROLLED_BACK: "MeshConfigRolledBack", INFO, 0, 0,
        Some(("meshstore_config_rolled_back", "1 for a rollback of the configuration in the last ten minutes."));
    CONFIG_REJECTED: "MeshConfigRejected", WARNING, 15, 30,
        Some(("meshstore_config_rejected", "1 while a proxy rejects (NACK) its configuration."));
    CONFIG_UNREADABLE: "MeshConfigUnreadable", CRITICAL, 15, 0, None;
    PROXY_CERTIFICATE: "MeshProxyCertificateExpiring", CRITICAL, 15, 30,
        Some(("meshstore_proxy_certificate_expiring", "1 while a proxy is late in renewing its certificate."));
    CA_CERTIFICATE: "MeshCACertificateExpiring", CRITICAL, 0, 30,
        Some(("meshstore_ca_certificate_expiring", "1 while the certificate of the active CA or its root expires soon."));
    SECRET_CERTIFICATE: "MeshSecretCertificateExpiring", WARNING, 0, 0,
        Some(("meshstore_secret_certificate_expiring", "1 for a Secret whose certificate expires soon."));
    MEMBER_DOWN: "MeshMemberDown", CRITICAL, 30, 10,
        Some(("meshstore_member_down", "1 for a member that does not respond, or has no leader."));
    PEER_UNREACHABLE: "MeshPeerUnreachable", CRITICAL, 30, 10,
        Some(("meshstore_peer_unreachable", "1 for a federated cluster whose peering stream is down."));
    BACKEND_FAILING: "MeshTelemetryBackendFailing", WARNING, 60, 30, None;
    TELEMETRY_DROPPED: "MeshTelemetryDropped", WARNING, 0, 300, None;
    TOO_MANY_ALERTS: "MeshTooManyAlerts", WARNING, 0, 30, None;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_alert_is_documented_and_has_a_prometheus_rule() {
        let prometheus = include_str!("../../../../deploy/prometheus/rules.yaml");
        let page = include_str!("../../../../docs/tasks/alerts.md");
        for Rule { name, severity, gauge, .. } in ALL {
            assert!(page.contains(&format!("| `{name}` | {severity} |")), "{name}");
            // Prometheus has no limit on alerts.
            if *name != TOO_MANY_ALERTS.name {
                let rule = prometheus.split("- alert: ").find(|rule| rule.starts_with(name)).expect(name);
                assert!(rule.contains(&format!("severity: {severity}")), "{name}");
                assert!(gauge.is_none_or(|(gauge, _)| rule.contains(gauge)), "{name}");
            }
        }
    }
}
