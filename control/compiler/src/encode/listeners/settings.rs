//! The settings of a listener, once the later ones have replaced the earlier ones.

use std::time::Duration;

use filters::PublicUrlRules;
use model::{AccessLog, Feature, FilterKind, Listener, MetricOverride, SettingKind, Tracing};
use proto::{envoy::config::core::v3::Metadata, google::protobuf::Struct};
use types::{
    format_duration,
    names::{
        API_HEADERS, DISCOVERY_METADATA, DRAIN_TIME_METADATA, GATEWAY_HEADERS_KEY, GATEWAYS_KEY, WORKLOAD_METADATA,
    },
    pod::WorkloadNames,
};

use super::{ListenerEncoder, proxy_headers::appends_for_gateways, telemetry};
use crate::encode::wire::{fields, metadata, string_value};

/// The effective settings of a listener. Each field is the value of one [`SettingKind`].
#[derive(Default)]
pub(super) struct Settings<'a> {
    pub(super) expects_proxy_protocol: bool,
    https_port: Option<u32>,
    trusts_forwarded_host: bool,
    trusted_ranges: &'a [String],
    pub(super) trusted_proxies: u32,
    pub(super) gateways: Option<&'a [String]>,
    pub(super) idle_timeout: Option<Duration>,
    drain_time: Option<Duration>,
    pub(super) server_header: Option<&'a str>,
    pub(super) has_nginx_paths: bool,
    pub(super) tracing: Option<&'a Tracing>,
    pub(super) logs: Vec<&'a AccessLog>,
    metrics: Option<&'a [MetricOverride]>,
}

impl<'a> Settings<'a> {
    pub(super) fn of(listener: &'a Listener) -> Self {
        let mut all = Self::default();
        for setting in &listener.settings {
            match &setting.kind {
                SettingKind::ProxyProtocol(is_expected) => all.expects_proxy_protocol = *is_expected,
                SettingKind::HttpsPort(port) => all.https_port = Some(*port),
                SettingKind::TrustForwardedHost(is_trusted) => all.trusts_forwarded_host = *is_trusted,
                SettingKind::TrustedRanges(ranges) => all.trusted_ranges = ranges,
                SettingKind::TrustedProxies(hops) => all.trusted_proxies = *hops,
                SettingKind::Gateways(identities) => all.gateways = Some(identities),
                SettingKind::IdleTimeout(timeout) => all.idle_timeout = Some(*timeout),
                SettingKind::DrainTime(time) => all.drain_time = Some(*time),
                SettingKind::ServerHeader(value) => all.server_header = Some(value),
                SettingKind::NginxPaths => all.has_nginx_paths = true,
                SettingKind::Tracing(tracing) => all.tracing = Some(tracing),
                SettingKind::AccessLog(log) => all.logs.push(log),
                SettingKind::MetricOverrides(overrides) => all.metrics = Some(overrides),
            }
        }
        all
    }

    /// How a gateway derives the URL that a client has used. `None` if it believes no load balancer.
    fn public_url_rules(&self) -> Option<Struct> {
        let https_port = self.https_port.filter(|_| self.expects_proxy_protocol);
        let rules = [
            (PublicUrlRules::HTTPS_PORT, https_port.map(|port| port.to_string())),
            (PublicUrlRules::FORWARDED_HOST, self.trusts_forwarded_host.then(|| "true".to_owned())),
            (PublicUrlRules::TRUSTED_RANGES, Some(self.trusted_ranges.join(",")).filter(|list| !list.is_empty())),
        ];
        let rules = fields(rules.into_iter().filter_map(|(key, value)| Some((key, string_value(&value?)))));
        (!rules.fields.is_empty()).then_some(rules)
    }
}

impl ListenerEncoder<'_> {
    /// The settings that Envoy's messages have no field for. Only our proxy reads them.
    pub(super) fn metadata(&self) -> Option<Metadata> {
        let names = WorkloadNames::of_pod(&self.proxy.labels);
        let drain_time =
            self.settings.drain_time.filter(|_| self.proxy.client.has(Feature::Drain)).map(format_duration);
        let entries = [
            (WORKLOAD_METADATA, names.map(|names| fields([(WORKLOAD_METADATA, string_value(&names.to_string()))]))),
            (DRAIN_TIME_METADATA, drain_time.map(|time| fields([(DRAIN_TIME_METADATA, string_value(&time))]))),
            (PublicUrlRules::METADATA, self.settings.public_url_rules()),
            (DISCOVERY_METADATA, self.gateway_trust()),
            (telemetry::METADATA, self.settings.metrics.map(telemetry::metric_overrides)),
        ];
        let all = metadata(entries.into_iter().filter_map(|(name, fields)| Some((name, fields?))));
        (!all.filter_metadata.is_empty()).then_some(all)
    }

    /// The gateways that a sidecar trusts, and the headers that it takes only from them.
    fn gateway_trust(&self) -> Option<Struct> {
        let gateways = self.settings.gateways.filter(|_| self.proxy.client.has(Feature::HeaderTrust))?;
        let has_api_headers = self.listener.filters.iter().any(|filter| *filter.kind == FilterKind::ApiHeaders);
        let client_cert = appends_for_gateways(&self.context.snapshot.mesh_config).then_some("x-forwarded-client-cert");
        let headers: Vec<_> = API_HEADERS.into_iter().filter(|_| has_api_headers).chain(client_cert).collect();
        let trust = [(GATEWAYS_KEY, gateways.join(",")), (GATEWAY_HEADERS_KEY, headers.join(","))];
        (has_api_headers || !gateways.is_empty()).then(|| fields(trust.map(|(key, list)| (key, string_value(&list)))))
    }
}
