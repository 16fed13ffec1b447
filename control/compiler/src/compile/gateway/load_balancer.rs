//! Configures a gateway's TCP listeners for the load balancer in front of them, and decides how far they trust it.

use filters::PublicUrlRules;
use ingress_nginx::settings::{PROXY_REAL_IP_CIDR, USE_FORWARDED_HEADERS, USE_PROXY_PROTOCOL};
use proto::envoy::config::listener::v3::Listener;

use super::Gateways;
use crate::{
    encode::{
        proxy_protocol,
        wire::{fields, string_value},
    },
    mesh::{ingress::Dialect, proxy_settings::AppliedSettings},
};

impl Gateways<'_> {
    /// Makes the listeners expect the PROXY protocol, and trust the load balancer, as far as the settings say so. A
    /// `ProxySettings` overrides the `ConfigMap` of the gateway's `IngressClass`.
    pub(in crate::compile) fn trust_load_balancer(self, listeners: &mut [Listener], settings: &AppliedSettings<'_>) {
        let class = self.ingress_class();
        let has_flag = |key| class.is_some_and(|class| class.settings().value(key));
        let is_nginx = class.is_some_and(|class| class.dialect == Dialect::Nginx);
        let expects_header = settings.get(|one| one.connection.as_ref()?.proxy_protocol).unwrap_or_else(|| {
            has_flag(USE_PROXY_PROTOCOL) || self.compiled.snapshot.mesh_config.expects_proxy_protocol()
        });
        let mut rules = Vec::new();
        if expects_header {
            listeners.iter_mut().for_each(proxy_protocol::expect);
            // Source of the default: ingress-nginx's `lua_ingress.lua`.
            let port =
                settings.get(|one| one.connection.as_ref()?.proxy_protocol_https_port).or(is_nginx.then_some(443));
            rules.extend(port.map(|port| (PublicUrlRules::HTTPS_PORT, string_value(&port.to_string()))));
        }
        let trusts_host = settings.get(|one| one.connection.as_ref()?.trust_forwarded_host);
        if trusts_host.unwrap_or_else(|| is_nginx && has_flag(USE_FORWARDED_HEADERS)) {
            rules.push((PublicUrlRules::FORWARDED_HOST, string_value("true")));
        }
        let ranges = class.map(|class| class.settings().value(PROXY_REAL_IP_CIDR)).unwrap_or_default();
        if is_nginx && !ranges.is_empty() {
            rules.push((PublicUrlRules::TRUSTED_RANGES, string_value(&ranges.join(","))));
        }
        for listener in listeners.iter_mut().filter(|_| !rules.is_empty()) {
            let metadata = &mut listener.metadata.get_or_insert_default().filter_metadata;
            metadata.insert(PublicUrlRules::METADATA.to_owned(), fields(rules.clone()));
        }
    }
}
