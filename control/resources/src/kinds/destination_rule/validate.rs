//! Validates one `DestinationRule`. Source: Istio's `ValidateDestinationRule`, plus the limits of Envoy and Linux.

use std::{net::IpAddr, time::Duration};

use types::{is_dns_name, names::SNI_BYTES_MAX};

use super::{
    ClientTlsMode, ClientTlsSettings, ConnectionPoolSettings, DestinationRule, LoadBalancerSettings, OutlierDetection,
    PortTrafficPolicy, TcpKeepalive, TrafficPolicy,
};
use crate::{document::GoDuration, kinds::check::ResourceCheck};

/// The largest values that Linux accepts for TCP keepalive.
const KEEPALIVE_PROBES_MAX: u32 = 127;
const KEEPALIVE_MAX: Duration = Duration::from_secs(32_767);

pub(super) fn destination_rule(check: &mut ResourceCheck, rule: &DestinationRule) {
    check.host("spec.host", &rule.host);
    check.export_to("spec.exportTo", &rule.export_to);
    check_workload_selector(check, rule);
    check_policy(check, "spec.trafficPolicy", rule.traffic_policy.as_ref());
    for (index, subset) in rule.subsets.iter().enumerate() {
        let field = format!("spec.subsets[{index}]");
        if !is_dns_name(&subset.name) {
            let message = format!("{:?} is not a valid subset name: use a-z, 0-9, '-' and '.'", subset.name);
            check.error(format_args!("{field}.name"), message, "");
        }
        if rule.subsets[..index].iter().any(|earlier| earlier.name == subset.name) {
            check.error(format_args!("{field}.name"), format!("duplicate subset {:?}", subset.name), "keep one");
        }
        check.labels(format_args!("{field}.labels"), &subset.labels);
        check_policy(check, &format!("{field}.trafficPolicy"), subset.traffic_policy.as_ref());
    }
}

fn check_workload_selector(check: &mut ResourceCheck, rule: &DestinationRule) {
    if let Some(selector) = rule.selector() {
        crate::kinds::workload_entry::check_selector(check, "spec.workloadSelector.matchLabels", selector);
        if rule.export_to.iter().any(|namespace| namespace != "." && *namespace != check.id().namespace) {
            check.error(
                "spec.exportTo",
                "a rule with a workloadSelector is for its own namespace only",
                "remove exportTo",
            );
        }
    } else if let Some(name) = rule.client_certificates().next() {
        let message = format!("only gateways get the client certificate {name:?}");
        check.warn("spec", message, "if sidecars need it, select them with a workloadSelector");
    }
}

fn check_policy(check: &mut ResourceCheck, field: &str, policy: Option<&TrafficPolicy>) {
    let Some(policy) = policy else { return };
    check_balancer(check, field, policy.load_balancer.as_deref());
    check_pool(check, &format!("{field}.connectionPool"), policy.connection_pool.as_deref());
    check_outlier_detection(check, field, policy.outlier_detection.as_ref());
    check_tls(check, field, policy.tls.as_deref());
    if let Some(tunnel) = &policy.tunnel {
        let host = &tunnel.target_host;
        if !is_dns_name(host) && host.parse::<IpAddr>().is_err() {
            let message = format!("{host:?} is neither an IP address nor a DNS name");
            check.error(format_args!("{field}.tunnel.targetHost"), message, "");
        }
        check.port(format_args!("{field}.tunnel.targetPort"), tunnel.target_port);
    }
    if let Some(budget) = &policy.retry_budget {
        check.percentage(format_args!("{field}.retryBudget.percent"), budget.percent);
        check.duration_or_zero(format_args!("{field}.retryBudget.budgetInterval"), budget.budget_interval);
    }
    for (index, port) in policy.port_level_settings.iter().enumerate() {
        let field = format!("{field}.portLevelSettings[{index}]");
        match &port.port {
            Some(port) => check.port(format_args!("{field}.port.number"), port.number),
            None => check.error(&field, "portLevelSettings need a port", ""),
        }
        if *port == (PortTrafficPolicy { port: port.port.clone(), ..PortTrafficPolicy::default() }) {
            let message = "an entry without settings would only cancel the policy for this port, including its TLS";
            check.error(&field, message, "add a setting, or remove the entry");
        } else if port.tls.is_none() && policy.tls.as_ref().is_some_and(|tls| tls.originates_tls()) {
            let message = "as in Istio, this port does not inherit the tls above, so its traffic may be plaintext";
            check.warn(&field, message, "repeat tls here");
        }
        check_pool(check, &format!("{field}.connectionPool"), port.connection_pool.as_deref());
        check_balancer(check, &field, port.load_balancer.as_deref());
        check_outlier_detection(check, &field, port.outlier_detection.as_ref());
        check_tls(check, &field, port.tls.as_deref());
    }
}

fn check_balancer(check: &mut ResourceCheck, field: &str, balancer: Option<&LoadBalancerSettings>) {
    if let Some(balancer) = balancer {
        balancer.validate(check, &format!("{field}.loadBalancer"));
    }
}

/// Checks the `connectionPool` at `field`.
pub(crate) fn check_pool(check: &mut ResourceCheck, field: &str, pool: Option<&ConnectionPoolSettings>) {
    let Some(ConnectionPoolSettings { tcp, http }) = pool else { return };
    if let Some(tcp) = tcp {
        check.duration(format_args!("{field}.tcp.connectTimeout"), tcp.connect_timeout);
        check.duration(format_args!("{field}.tcp.maxConnectionDuration"), tcp.max_connection_duration);
        check.duration_or_zero(format_args!("{field}.tcp.idleTimeout"), tcp.idle_timeout);
        if let Some(keepalive) = &tcp.tcp_keepalive {
            keepalive.validate(check, &format!("{field}.tcp.tcpKeepalive"));
        }
    }
    let Some(http) = http else { return };
    check.duration_or_zero(format_args!("{field}.http.idleTimeout"), http.idle_timeout);
    if i32::try_from(http.max_concurrent_streams).is_err() {
        let message = format!("HTTP/2 allows at most {} streams", i32::MAX);
        check.error(format_args!("{field}.http.maxConcurrentStreams"), message, "");
    }
    if let Some(pings) = &http.http2_keep_alive {
        let field = format!("{field}.http.http2KeepAlive");
        check.duration(format_args!("{field}.interval"), pings.interval);
        check.duration(format_args!("{field}.timeout"), pings.timeout);
        if pings.interval.is_none() || pings.timeout.is_none() {
            check.error(field, "http2KeepAlive needs an interval and a timeout", "");
        }
    }
}

impl TcpKeepalive {
    /// Checks the settings at `field`.
    pub(crate) fn validate(&self, check: &mut ResourceCheck, field: &str) {
        if self.probes > KEEPALIVE_PROBES_MAX {
            let message = format!("at most {KEEPALIVE_PROBES_MAX} probes are allowed");
            check.error(format_args!("{field}.probes"), message, "");
        }
        check_whole_seconds(check, &format!("{field}.time"), self.time);
        check_whole_seconds(check, &format!("{field}.interval"), self.interval);
    }
}

/// The kernel counts keep-alive times in seconds.
fn check_whole_seconds(check: &mut ResourceCheck, field: &str, duration: Option<GoDuration>) {
    check.duration(field, duration);
    if duration.is_some_and(|duration| duration.0.subsec_nanos() != 0) {
        check.error(field, "the duration must be whole seconds", "");
    } else if duration.is_some_and(|duration| duration.0 > KEEPALIVE_MAX) {
        check.error(field, format!("the duration must be at most {}s", KEEPALIVE_MAX.as_secs()), "");
    }
}

fn check_outlier_detection(check: &mut ResourceCheck, field: &str, outliers: Option<&OutlierDetection>) {
    let Some(outliers) = outliers else { return };
    let field = format!("{field}.outlierDetection");
    check.duration(format_args!("{field}.interval"), outliers.interval);
    check.duration(format_args!("{field}.baseEjectionTime"), outliers.base_ejection_time);
    check.percentage(format_args!("{field}.maxEjectionPercent"), Some(outliers.max_ejection_percent));
    check.percentage(format_args!("{field}.failurePercentageThreshold"), Some(outliers.failure_percentage_threshold));
    check.percentage(format_args!("{field}.minHealthPercent"), Some(outliers.min_health_percent));
    if outliers.consecutive_local_origin_failures.unwrap_or(0) > 0 && !outliers.split_external_local_origin_errors {
        let message = "local-origin failures are not counted separately from responses";
        let suggestion = "set splitExternalLocalOriginErrors: true";
        check.error(format_args!("{field}.consecutiveLocalOriginFailures"), message, suggestion);
    }
    for status in outliers.error_statuses.iter().filter(|status| !(100..600).contains(*status)) {
        let message = format!("{status} is not an HTTP status: use 100 to 599");
        check.error(format_args!("{field}.outlierDetectionHttpErrorCodes"), message, "");
    }
}

impl ClientTlsSettings {
    /// Whether the mode is for a server outside the mesh.
    pub fn originates_tls(&self) -> bool {
        matches!(self.mode, ClientTlsMode::Simple | ClientTlsMode::Mutual)
    }
}

fn check_tls(check: &mut ResourceCheck, field: &str, tls: Option<&ClientTlsSettings>) {
    let Some(tls) = tls else { return };
    let field = format!("{field}.tls");
    let originates_tls = tls.originates_tls();
    for (index, name) in tls.subject_alt_names.iter().enumerate() {
        let field = format!("{field}.subjectAltNames[{index}]");
        if tls.mode == ClientTlsMode::IstioMutual {
            check.spiffe_id(field, name);
        } else {
            check.subject_alt_name(field, name);
        }
    }
    if tls.mode == ClientTlsMode::Disable && (!tls.sni.is_empty() || !tls.subject_alt_names.is_empty()) {
        let message = "sni and subjectAltNames have no effect with mode DISABLE";
        check.warn(&field, message, "remove them, or use another mode");
    }
    let sets_verification = !tls.ca_certificates.is_empty() || tls.insecure_skip_verify;
    if tls.mode == ClientTlsMode::Disable && sets_verification {
        // DISABLE is the default, so a forgotten mode would send plaintext.
        let message = "caCertificates and insecureSkipVerify need the mode SIMPLE or MUTUAL";
        check.error(&field, message, "remove them, or set the mode");
    } else if tls.mode == ClientTlsMode::IstioMutual && sets_verification {
        let message = "caCertificates and insecureSkipVerify have no effect: the roots of the mesh verify the server";
        check.warn(&field, message, "remove them");
    } else if tls.insecure_skip_verify && !(tls.subject_alt_names.is_empty() && tls.ca_certificates.is_empty()) {
        let message = "with insecureSkipVerify, neither subjectAltNames nor caCertificates would be checked";
        check.error(&field, message, "remove insecureSkipVerify, or them");
    }
    if tls.credential_name.is_empty() {
        check_files(check, &field, tls);
    } else if !originates_tls {
        check.error(&field, "credentialName needs the mode SIMPLE or MUTUAL", "remove it, or set the mode");
    } else if files(tls).next().is_some() {
        check.error(&field, "credentialName and files are mutually exclusive", "put all certificates into the secret");
    }
    if originates_tls && !tls.sni.is_empty() && !is_dns_name(&tls.sni) {
        check.error(format_args!("{field}.sni"), format!("{:?} is not a DNS name", tls.sni), "");
    } else if tls.sni.len() > SNI_BYTES_MAX {
        check.error(format_args!("{field}.sni"), format!("an SNI must have at most {SNI_BYTES_MAX} bytes"), "");
    }
}

fn files(tls: &ClientTlsSettings) -> impl Iterator<Item = &String> {
    [&tls.client_certificate, &tls.private_key, &tls.ca_certificates, &tls.ca_crl]
        .into_iter()
        .filter(|file| !file.is_empty())
}

fn check_files(check: &mut ResourceCheck, field: &str, tls: &ClientTlsSettings) {
    let has = [&tls.client_certificate, &tls.private_key].map(|file| !file.is_empty());
    if tls.mode == ClientTlsMode::Mutual && has != [true; 2] {
        let suggestion = "name a secret in credentialName, or use SIMPLE if the server needs no client certificate";
        check.error(field, "the mode MUTUAL needs clientCertificate and privateKey", suggestion);
    } else if tls.mode != ClientTlsMode::Mutual && has != [false; 2] {
        // DISABLE is the default, so a forgotten mode would send plaintext.
        let report = if tls.mode == ClientTlsMode::Disable { ResourceCheck::error } else { ResourceCheck::warn };
        report(
            check,
            field,
            "only the mode MUTUAL uses clientCertificate and privateKey",
            "remove them, or set the mode",
        );
    }
    if !tls.ca_crl.is_empty() && (tls.ca_certificates.is_empty() || tls.insecure_skip_verify) {
        check.error(field, "caCrl needs caCertificates, and excludes insecureSkipVerify", "");
    }
    for file in files(tls).filter(|file| !file.starts_with('/')) {
        check.error(field, format!("{file:?} is not a path"), "use the absolute path of a PEM file");
    }
}
