//! Istio's `MeshConfig`: settings for the whole mesh.

use types::{ClusterDomain, TrustDomain};

use super::{
    ForwardClientCert, H2UpgradePolicy, LogEncoding, MESH, TlsConfig,
    defaults::{self, InboundTrafficPolicy},
    provider::{self, ExtensionProvider},
    proxy_headers::ProxyHeaders,
    telemetry::{self, DefaultProviders, ProxyTracing},
    tls_algorithms,
    unsupported::SETTINGS,
};
use crate::{
    document::{
        GoDuration, Unsupported,
        field::{choice, message},
    },
    host::ROOT_NAMESPACE,
    kinds::{
        check::Check,
        destination_rule::{LocalityLbSetting, TcpKeepalive},
        label_selector::LabelSelector,
        sidecar::OutboundTrafficPolicy,
        virtual_service::{HttpRetry, retries as validate_retries},
    },
};

message! {
    /// Settings for the whole mesh.
    MeshConfig {
        /// Services that proxies ask before they accept a request, and where telemetry goes.
        extension_providers: Vec<ExtensionProvider>,
        /// The providers where no `Telemetry` resource names any.
        default_providers: Option<DefaultProviders>,
        /// Whether requests are traced without a `Telemetry` resource. By default, they are if `defaultProviders` has `tracing`.
        enable_tracing: Option<bool>,
        /// Where proxies log requests if no `Telemetry` resource says so: `/dev/stdout`, `/dev/stderr`, or below `/var/log/`.
        access_log_file: String,
        /// In Envoy's format language. With the encoding `JSON`, an object whose values are such texts.
        access_log_format: String,
        access_log_encoding: LogEncoding,
        /// How all proxies change the path of a request, before they compare it with policies and routes.
        path_normalization: Option<PathNormalization>,
        /// For proxies without settings of their own.
        default_config: Option<ProxyConfig>,
        /// For sidecars without one of a `Sidecar`.
        outbound_traffic_policy: Option<OutboundTrafficPolicy>,
        /// That of the mesh. `cluster.local` means it, too.
        trust_domain: String,
        /// Earlier names of the trust domain. Policies may use any of them.
        trust_domain_aliases: Vec<String>,
        /// The DNS domain of Services, by default `cluster.local`. Istio has it as `global.proxy.clusterDomain` in Helm.
        cluster_domain: String,
        /// Only `istio-system`.
        root_namespace: String,
        /// By default `true`: callers use mutual TLS wherever the other side can. Otherwise only by a `DestinationRule`.
        enable_auto_mtls: Option<bool>,
        /// How long clients wait for a connection. By default 10 seconds.
        connect_timeout: Option<GoDuration>,
        /// For routes without `retries`.
        default_http_retry_policy: Option<HttpRetry>,
        /// Who sees Services and `ServiceEntry` resources without `exportTo`. Empty means everybody.
        default_service_export_to: Vec<String>,
        default_virtual_service_export_to: Vec<String>,
        default_destination_rule_export_to: Vec<String>,
        locality_lb_setting: Option<LocalityLbSetting>,
        tcp_keepalive: Option<TcpKeepalive>,
        h2_upgrade_policy: H2UpgradePolicy,
        inbound_traffic_policy: Option<InboundTrafficPolicy>,
        /// For the TLS of the mesh.
        #[serde(rename = "meshMTLS")]
        mesh_mtls: Option<TlsConfig>,
        /// For the servers of gateways.
        tls_defaults: Option<TlsConfig>,
        /// How long a sidecar waits for a caller's first bytes, before it lets the server speak first. 0 means the default.
        protocol_detection_timeout: Option<GoDuration>,
        /// The namespaces whose hosts, virtual services and destination rules proxies see. Empty means all.
        discovery_selectors: Vec<LabelSelector>,
        /// How often clients look up hosts by DNS. By default every 60 seconds.
        dns_refresh_rate: Option<GoDuration>,
    }
}

message! {
    PathNormalization {
        normalization: Normalization,
    }
}

choice! {
    /// The later ones do more. `BASE`, which is the default, resolves `..`, and decodes letters and digits.
    Normalization {
        Default = "DEFAULT",
        None = "NONE",
        Base = "BASE",
        MergeSlashes = "MERGE_SLASHES",
        DecodeAndMergeSlashes = "DECODE_AND_MERGE_SLASHES",
    }
}

message! {
    ProxyConfig {
        gateway_topology: Option<Topology>,
        proxy_headers: Option<ProxyHeaders>,
        tracing: Option<ProxyTracing>,
    }
}

message! {
    /// What is in front of the gateways.
    Topology {
        /// How many proxies, such as load balancers, tell the client's address in `x-forwarded-for`.
        num_trusted_proxies: u32,
        /// By default `SANITIZE_SET`.
        forward_client_cert_details: ForwardClientCert,
        proxy_protocol: Option<GatewayProxyProtocol>,
    }
}

message! {
    /// A load balancer begins each connection with the client's address. Other connections are refused.
    GatewayProxyProtocol {}
}

impl MeshConfig {
    /// Settings without effect.
    pub(crate) const UNSUPPORTED: &'static [Unsupported] = SETTINGS;

    /// `unused`: fields that are not supported.
    pub(super) fn validate(&self, unused: &[String], check: &mut Check) {
        provider::validate(&self.extension_providers, unused, check);
        telemetry::validate_settings(self, check);
        defaults::validate(self, check);
        tls_algorithms::validate(self, check);
        self.proxy_headers().validate(check);
        validate_retries(
            check,
            &format!("data.{MESH}.defaultHttpRetryPolicy"),
            self.default_http_retry_policy.as_ref(),
        );
        for (index, alias) in self.trust_domain_aliases.iter().enumerate() {
            if let Err(error) = TrustDomain::parse(alias) {
                check.issue(format_args!("data.{MESH}.trustDomainAliases[{index}]"), error.to_string(), "");
            }
        }
        if let (false, Err(error)) = (self.cluster_domain.is_empty(), ClusterDomain::parse(&self.cluster_domain)) {
            check.issue(format_args!("data.{MESH}.clusterDomain"), error.to_string(), "");
        }
        if !matches!(self.root_namespace.as_str(), "" | ROOT_NAMESPACE) {
            let message = format!("the root namespace of this mesh is {ROOT_NAMESPACE}");
            check.issue(format_args!("data.{MESH}.rootNamespace"), message, "put policies for the whole mesh there");
        }
    }

    /// How paths are changed.
    pub fn normalization(&self) -> Normalization {
        self.path_normalization.as_ref().map(|paths| paths.normalization).unwrap_or_default()
    }

    /// How long a sidecar waits for a caller's first bytes, if the mesh says so.
    pub fn protocol_detection_timeout(&self) -> Option<std::time::Duration> {
        self.protocol_detection_timeout.map(|span| span.0).filter(|span| !span.is_zero())
    }

    /// What is in front of the gateways.
    pub(super) fn topology(&self) -> Option<&Topology> {
        self.default_config.as_ref()?.gateway_topology.as_ref()
    }

    /// Whether connections to gateways begin with a header of the PROXY protocol.
    pub fn expects_proxy_protocol(&self) -> bool {
        self.topology().is_some_and(|topology| topology.proxy_protocol.is_some())
    }

    /// The number of proxies in front of a gateway that tell the client's address.
    pub fn trusted_proxies(&self) -> u32 {
        self.topology().map_or(0, |topology| topology.num_trusted_proxies)
    }

    /// The share of requests that get a trace, in percent. 0 stands for no value, as in Istio.
    pub fn sampling(&self) -> Option<f64> {
        let tracing = self.default_config.as_ref()?.tracing.as_ref()?;
        Some(tracing.sampling).filter(|sampling| *sampling > 0.0)
    }

    /// The names that policies may use for the trust domain `own`.
    pub fn trust_domains(&self, own: &TrustDomain) -> Vec<String> {
        std::iter::once(own.to_string()).chain(self.trust_domain_aliases.iter().cloned()).collect()
    }
}
