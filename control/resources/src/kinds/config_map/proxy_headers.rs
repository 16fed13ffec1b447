//! The mesh's settings for the headers that proxies add by themselves.

use super::{MESH, MeshConfig};
use crate::{
    document::field::{choice, message},
    kinds::check::Check,
};

message! {
    ProxyHeaders {
        /// What sidecars do with `x-forwarded-client-cert` in requests for their workloads.
        forwarded_client_cert: ForwardClientCert,
        set_current_client_cert_details: Option<ClientCertDetails>,
        request_id: Option<Disabled>,
        server: Option<ServerHeader>,
        /// `x-envoy-attempt-count` is sent only if this is present.
        attempt_count: Option<Disabled>,
        envoy_debug_headers: Option<Disabled>,
        metadata_exchange_headers: Option<MetadataExchange>,
        preserve_http1_header_case: bool,
        /// Tells the original host of a request whose host is rewritten.
        x_forwarded_host: Option<Enabled>,
        x_forwarded_port: Option<Enabled>,
    }
}

choice! {
    /// Whether a proxy passes on the client's `x-forwarded-client-cert`, and whether it adds the client's certificate.
    ForwardClientCert {
        Undefined = "UNDEFINED",
        Sanitize = "SANITIZE",
        ForwardOnly = "FORWARD_ONLY",
        AppendForward = "APPEND_FORWARD",
        SanitizeSet = "SANITIZE_SET",
        AlwaysForwardOnly = "ALWAYS_FORWARD_ONLY",
    }
}

message! {
    /// The parts of a client's certificate that `x-forwarded-client-cert` has.
    ClientCertDetails {
        subject: Option<bool>,
        cert: Option<bool>,
        chain: Option<bool>,
        dns: Option<bool>,
        uri: Option<bool>,
    }
}

message! {
    Disabled {
        disabled: bool,
    }
}

message! {
    Enabled {
        enabled: bool,
    }
}

message! {
    ServerHeader {
        disabled: bool,
        /// Replaces the `server` header of responses. Without it, proxies leave that header alone.
        value: String,
    }
}

message! {
    MetadataExchange {
        mode: MetadataExchangeMode,
    }
}

choice! {
    /// Both mean the same here: only proxies of the mesh learn which workload calls.
    MetadataExchangeMode { Undefined = "UNDEFINED", InMesh = "IN_MESH", }
}

impl MeshConfig {
    /// The headers that proxies add.
    pub fn proxy_headers(&self) -> ProxyHeaders {
        self.default_config.as_ref().and_then(|config| config.proxy_headers.clone()).unwrap_or_default()
    }

    /// Whether each attempt of a request carries its number.
    pub fn counts_attempts(&self) -> bool {
        self.proxy_headers().attempt_count.is_some_and(|header| !header.disabled)
    }

    /// What gateways do with `x-forwarded-client-cert`.
    pub fn gateway_client_cert(&self) -> ForwardClientCert {
        self.topology().map(|topology| topology.forward_client_cert_details).unwrap_or_default()
    }
}

impl ProxyHeaders {
    pub(super) fn validate(&self, check: &mut Check) {
        let field = format!("data.{MESH}.defaultConfig.proxyHeaders");
        if let Some(server) = &self.server {
            check.header_text(format_args!("{field}.server.value"), &server.value);
        }
        if self.preserve_http1_header_case {
            let message = "this has no effect here: proxies write the names of headers in lower case, as HTTP/2 does";
            check.warn(format_args!("{field}.preserveHttp1HeaderCase"), message, "");
        }
    }
}
