//! The settings of the mesh that hold for services and rules which say nothing themselves.
//!
//! `DestinationRule`, `VirtualService` and `Sidecar` have precedence over them. Where they count is in the code of those kinds.

use super::{MESH, MeshConfig};
use crate::{
    document::field::{choice, message},
    kinds::check::Check,
};

choice! {
    /// Whether sidecars speak HTTP/2 to endpoints with a proxy, although the callers speak HTTP/1.1.
    H2UpgradePolicy { DoNotUpgrade = "DO_NOT_UPGRADE", Upgrade = "UPGRADE", }
}

message! {
    InboundTrafficPolicy {
        mode: InboundTrafficMode,
    }
}

choice! {
    /// Where a sidecar reaches its workload: at the address that the caller used, or on loopback. Here it is always the latter.
    InboundTrafficMode { Passthrough = "PASSTHROUGH", Localhost = "LOCALHOST", }
}

message! {
    TlsConfig {
        min_protocol_version: TlsVersion,
        /// Names of OpenSSL. They count up to TLS 1.2.
        cipher_suites: Vec<String>,
        ecdh_curves: Vec<String>,
    }
}

choice! {
    /// `TLS_AUTO` means TLS 1.2.
    TlsVersion { Auto = "TLS_AUTO", V1_2 = "TLSV1_2", V1_3 = "TLSV1_3", }
}

pub(super) fn validate(settings: &MeshConfig, check: &mut Check) {
    let field = |name: &str| format!("data.{MESH}.{name}");
    check.span(field("connectTimeout"), settings.connect_timeout);
    check.span(field("dnsRefreshRate"), settings.dns_refresh_rate);
    if settings.dns_refresh_rate.is_some_and(|rate| rate.0.as_millis() == 1) {
        check.issue(field("dnsRefreshRate"), "the duration must be at least 2ms", "");
    }
    if let Some(keepalive) = &settings.tcp_keepalive {
        keepalive.validate(check, &field("tcpKeepalive"));
    }
    if let Some(setting) = &settings.locality_lb_setting {
        setting.validate(check, &field("localityLbSetting"));
    }
    check.span_or_zero(field("protocolDetectionTimeout"), settings.protocol_detection_timeout);
    if settings.inbound_traffic_policy.as_ref().is_some_and(|policy| policy.mode == InboundTrafficMode::Passthrough) {
        let message = "PASSTHROUGH has no effect here: the address that callers use is that of the sidecar itself";
        check.warn(field("inboundTrafficPolicy.mode"), message, "let workloads listen on 127.0.0.1 or 0.0.0.0");
    }
    if settings.outbound_traffic_policy.as_ref().is_some_and(|policy| policy.egress_proxy.is_some()) {
        check.issue(
            field("outboundTrafficPolicy.egressProxy"),
            "only a Sidecar has this field",
            "use one in istio-system",
        );
    }
    for (index, selector) in settings.discovery_selectors.iter().enumerate() {
        selector.validate(check, &field(&format!("discoverySelectors[{index}]")));
    }
    for (name, export_to) in [
        ("defaultServiceExportTo", &settings.default_service_export_to),
        ("defaultVirtualServiceExportTo", &settings.default_virtual_service_export_to),
        ("defaultDestinationRuleExportTo", &settings.default_destination_rule_export_to),
    ] {
        check.export_to(&field(name), export_to);
    }
}
