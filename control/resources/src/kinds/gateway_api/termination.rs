//! How a listener terminates TLS: its certificates, and the authorities of its clients.

use std::collections::{BTreeMap, BTreeSet};

use super::{ListenerProtocol, ListenerSpec, ObjectRef, check_required, items};
use crate::{
    document::field::{choice, message},
    kinds::{check::Check, gateway::TlsMode},
};

/// Istio's option that asks clients for certificates.
pub const MODE_OPTION: &str = "gateway.istio.io/tls-terminate-mode";

message! {
    ListenerTls {
        mode: ListenerTlsMode,
        certificate_refs: Vec<ObjectRef>,
        options: BTreeMap<String, String>,
    }
}

choice! {
    ListenerTlsMode { Terminate = "Terminate", Passthrough = "Passthrough", }
}

message! {
    GatewayTls {
        frontend: Frontend,
        backend: GatewayBackendTls,
    }
}

message! {
    GatewayBackendTls {
        /// What the Gateway shows to backends with a `BackendTLSPolicy`.
        client_certificate_ref: Option<ObjectRef>,
    }
}

message! {
    /// Which certificates the clients of HTTPS listeners need.
    Frontend {
        default: FrontendTls,
        /// Each replaces the default for its port.
        per_port: Vec<FrontendPort>,
    }
}

message! {
    FrontendPort {
        port: u32,
        tls: FrontendTls,
    }
}

message! {
    FrontendTls {
        validation: Option<FrontendValidation>,
    }
}

message! {
    FrontendValidation {
        ca_certificate_refs: Vec<ObjectRef>,
        mode: FrontendMode,
    }
}

choice! {
    FrontendMode { AllowValidOnly = "AllowValidOnly", AllowInsecureFallback = "AllowInsecureFallback", }
}

impl ListenerTls {
    /// `None` if Istio's option has an unknown value.
    pub fn istio_mode(&self) -> Option<TlsMode> {
        match self.options.get(MODE_OPTION).map(String::as_str) {
            None | Some("SIMPLE") => Some(TlsMode::Simple),
            Some("MUTUAL") => Some(TlsMode::Mutual),
            Some("OPTIONAL_MUTUAL") => Some(TlsMode::OptionalMutual),
            Some("ISTIO_MUTUAL") => Some(TlsMode::IstioMutual),
            Some(_) => None,
        }
    }

    pub(super) fn validate(&self, check: &mut Check, field: &str, protocol: ListenerProtocol) {
        let terminates = self.mode == ListenerTlsMode::Terminate;
        if !terminates && protocol == ListenerProtocol::Https {
            check.issue(format_args!("{field}.mode"), "a listener for HTTPS terminates TLS", "use protocol TLS");
        }
        let needs_certificate = terminates && self.istio_mode() != Some(TlsMode::IstioMutual);
        let certificates = format!("{field}.certificateRefs");
        if !needs_certificate && !self.certificate_refs.is_empty() {
            check.warn(&certificates, "in this mode, the listener shows no certificate of a Secret", "remove them");
        }
        for (field, secret) in items(check, certificates, &self.certificate_refs, usize::from(needs_certificate)..=64) {
            check_required(check, format_args!("{field}.name"), &secret.name);
        }
        if self.istio_mode().is_none() {
            let message = format!("{MODE_OPTION} has an unknown value");
            check.issue(format_args!("{field}.options"), message, "use MUTUAL, OPTIONAL_MUTUAL or ISTIO_MUTUAL");
        }
        for option in self.options.keys().filter(|option| *option != MODE_OPTION) {
            let message = format!("the option {option} has no effect");
            check.warn(format_args!("{field}.options"), message, format!("the only option is {MODE_OPTION}"));
        }
    }
}

impl GatewayTls {
    pub(super) fn validate(&self, check: &mut Check) {
        self.frontend.default.validate(check, "spec.tls.frontend.default");
        let mut ports = BTreeSet::new();
        for (field, FrontendPort { port, tls }) in
            items(check, "spec.tls.frontend.perPort", &self.frontend.per_port, 0..=64)
        {
            check.port(format_args!("{field}.port"), *port);
            tls.validate(check, &format!("{field}.tls"));
            if !ports.insert(port) {
                check.issue(field, format!("port {port} is given twice"), "keep one");
            }
        }
    }

    /// Whether some port lets clients in whose certificates are missing or invalid.
    pub fn has_insecure_fallback(&self) -> bool {
        let all = self.frontend.per_port.iter().map(|port| &port.tls).chain([&self.frontend.default]);
        all.flat_map(|tls| &tls.validation).any(|validation| validation.mode == FrontendMode::AllowInsecureFallback)
    }

    pub fn validation(&self, listener: &ListenerSpec) -> Option<&FrontendValidation> {
        let own = self.frontend.per_port.iter().find(|own| own.port == listener.port);
        let validation = own.map_or(&self.frontend.default, |own| &own.tls).validation.as_ref();
        validation.filter(|_| listener.protocol() == Some(ListenerProtocol::Https))
    }
}

impl FrontendTls {
    fn validate(&self, check: &mut Check, field: &str) {
        let Some(validation) = &self.validation else { return };
        let field = format!("{field}.validation.caCertificateRefs");
        for (field, authority) in items(check, field, &validation.ca_certificate_refs, 1..=16) {
            check_required(check, format_args!("{field}.name"), &authority.name);
        }
    }
}
