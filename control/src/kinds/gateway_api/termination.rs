//! How a listener terminates TLS: its certificates, and the authorities of its clients.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Fault, ListenerProtocol, ObjectRef, Resolver,
    authorities::Authorities,
    check_required,
    gateway::ListenerSpec,
    items,
    listeners::Parent,
    reference::{existing, permit},
};
use crate::{
    kinds::{Kind, config_map::AUTHORITIES, gateway::TlsMode, secret::Secret},
    mesh::Snapshot,
    model::{
        Id,
        field::{choice, message},
    },
    validate::Check,
};

/// Istio's option that asks clients for certificates.
const MODE_OPTION: &str = "gateway.istio.io/tls-terminate-mode";
const INVALID_CERTIFICATE: &str = "InvalidCertificateRef";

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

/// The TLS of a listener, in the terms of Istio's servers.
#[derive(Default)]
pub(crate) struct Termination<'a> {
    pub(crate) mode: TlsMode,
    /// Each has a certificate.
    pub(crate) secrets: Vec<(Id, &'a Secret)>,
    /// The authorities of clients, PEM.
    pub(crate) authorities: Option<Vec<u8>>,
    /// Their revocation lists, PEM.
    pub(crate) revocations: Option<Vec<u8>>,
    /// Whether a client gets in with a certificate of another authority.
    pub(crate) accepts_invalid: bool,
}

impl ListenerTls {
    /// `None` if Istio's option has an unknown value.
    fn istio_mode(&self) -> Option<TlsMode> {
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
    pub(super) fn has_insecure_fallback(&self) -> bool {
        let all = self.frontend.per_port.iter().map(|port| &port.tls).chain([&self.frontend.default]);
        all.flat_map(|tls| &tls.validation).any(|validation| validation.mode == FrontendMode::AllowInsecureFallback)
    }

    fn validation(&self, listener: &ListenerSpec) -> Option<&FrontendValidation> {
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

impl<'a> Resolver<'a> {
    /// How a listener of `parent` terminates TLS. `None` if it does not.
    pub(super) fn termination(
        self,
        parent: Parent<'a>,
        listener: &ListenerSpec,
    ) -> Result<Option<Termination<'a>>, Fault> {
        let Some(tls) = listener.tls.as_ref().filter(|tls| tls.mode == ListenerTlsMode::Terminate) else {
            return Ok(None);
        };
        let mode = tls.istio_mode().unwrap_or(TlsMode::Mutual);
        if mode == TlsMode::IstioMutual {
            return Ok(Some(Termination { mode, ..Termination::default() }));
        }
        let secrets = tls
            .certificate_refs
            .iter()
            .map(|secret| certificate(self.snapshot, parent.id, secret, INVALID_CERTIFICATE));
        let mut termination =
            Termination { mode, secrets: secrets.collect::<Result<_, _>>()?, ..Termination::default() };
        if let Some(validation) = parent.gateway.tls.validation(listener) {
            termination.accepts_invalid = validation.mode == FrontendMode::AllowInsecureFallback;
            termination.mode = if termination.accepts_invalid { TlsMode::OptionalMutual } else { TlsMode::Mutual };
            termination.authorities = Some(self.client_authorities(parent, listener).pem);
        } else if mode != TlsMode::Simple {
            let trusted =
                termination.secrets.iter().map(|(_, secret)| *secret).find(|secret| secret.authorities().is_some());
            let trusted = trusted.ok_or_else(|| {
                Fault::new(INVALID_CERTIFICATE, format!("{MODE_OPTION} needs a Secret with {AUTHORITIES}"))
            })?;
            (termination.authorities, termination.revocations) = (trusted.authorities(), trusted.revocations());
        }
        Ok(Some(termination))
    }

    /// The authorities that the Gateway names for the clients of a listener.
    pub(super) fn client_authorities(self, parent: Parent<'_>, listener: &ListenerSpec) -> Authorities {
        let references = parent.gateway.tls.validation(listener).map(|validation| &validation.ca_certificate_refs[..]);
        Authorities::of(self.snapshot, parent.gateway_id, references.unwrap_or_default(), "InvalidCACertificateKind")
    }
}

/// The secret with a certificate that `user` refers to. If it is invalid, the fault has `reason`.
pub(super) fn certificate<'a>(
    snapshot: &'a Snapshot,
    user: &Id,
    reference: &ObjectRef,
    reason: &'static str,
) -> Result<(Id, &'a Secret), Fault> {
    let id = reference.target(&user.namespace).of_kinds(&[Kind::Secret], reason)?;
    permit(snapshot, user, &id)?;
    match existing(snapshot, &id, reason)?.spec::<Secret>() {
        Some(secret) if secret.certificate().is_some() => Ok((id, secret)),
        _ => Err(Fault::new(reason, format!("{id} lacks tls.crt or tls.key"))),
    }
}
