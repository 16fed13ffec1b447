//! The mesh-wide settings that are defaults for services and rules.
//!
//! `DestinationRule`, `VirtualService` and `Sidecar` have precedence over them. The code that compiles those kinds
//! applies them.

use super::{MESH, MeshConfig};
use crate::{
    document::field::{enumeration, message},
    kinds::check::ResourceCheck,
};

enumeration! {
    /// Whether proxies upgrade HTTP/1.1 requests to HTTP/2 on the way to a Service.
    H2UpgradePolicy {
        /// Keeps HTTP/1.1.
        DoNotUpgrade = "DO_NOT_UPGRADE",
        /// Uses HTTP/2. Hosts of a `ServiceEntry` need their own `DestinationRule` for that.
        Upgrade = "UPGRADE",
    }
}

message! {
    /// How a sidecar reaches its application.
    InboundTrafficPolicy {
        /// Has no effect: a sidecar always connects over loopback.
        mode: InboundTrafficMode,
    }
}

enumeration! {
    /// The address at which a sidecar reaches its application.
    InboundTrafficMode {
        /// In Istio, the address that the client used. Here it gets a warning and behaves like `LOCALHOST`.
        Passthrough = "PASSTHROUGH",
        /// The loopback address.
        Localhost = "LOCALHOST",
    }
}

message! {
    /// TLS versions and algorithms of servers.
    TlsConfig {
        /// The lowest TLS version that servers accept.
        min_protocol_version: TlsVersion,
        /// Cipher suites for TLS 1.2, by their OpenSSL names. Default: the ECDHE suites with AES-GCM or
        /// ChaCha20-Poly1305.
        cipher_suites: Vec<String>,
        /// Key exchange groups, from `P-256`, `P-384`, `X25519` and `X25519MLKEM768`. Only in `tlsDefaults`. Default:
        /// the proxy's own list.
        ecdh_curves: Vec<String>,
    }
}

enumeration! {
    /// A minimum TLS version.
    TlsVersion {
        /// TLS 1.2.
        Auto = "TLS_AUTO",
        /// TLS 1.2.
        V1_2 = "TLSV1_2",
        /// TLS 1.3.
        V1_3 = "TLSV1_3",
    }
}

pub(super) fn validate(settings: &MeshConfig, check: &mut ResourceCheck) {
    let field = |name: &str| format!("data.{MESH}.{name}");
    check.duration(field("connectTimeout"), settings.connect_timeout);
    check.duration(field("dnsRefreshRate"), settings.dns_refresh_rate);
    if settings.dns_refresh_rate.is_some_and(|rate| rate.0.as_millis() == 1) {
        check.error(field("dnsRefreshRate"), "the duration must be at least 2ms", "");
    }
    if let Some(keepalive) = &settings.tcp_keepalive {
        keepalive.validate(check, &field("tcpKeepalive"));
    }
    if let Some(setting) = &settings.locality_lb_setting {
        setting.validate(check, &field("localityLbSetting"));
    }
    if let Some(setting) = &settings.zone_aware_lb_setting {
        setting.validate(check, &field("zoneAwareLbSetting"));
    }
    check.duration_or_zero(field("protocolDetectionTimeout"), settings.protocol_detection_timeout);
    if settings.inbound_traffic_policy.as_ref().is_some_and(|policy| policy.mode == InboundTrafficMode::Passthrough) {
        let message = "PASSTHROUGH has no effect here: clients connect to the sidecar's own address";
        check.warn(field("inboundTrafficPolicy.mode"), message, "let workloads listen on 127.0.0.1 or 0.0.0.0");
    }
    if settings.outbound_traffic_policy.as_ref().is_some_and(|policy| policy.egress_proxy.is_some()) {
        check.error(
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
