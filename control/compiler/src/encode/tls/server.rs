//! The TLS contexts of servers: sidecars' inbound ports, and gateways.

use std::net::IpAddr;

use proto::envoy::{
    config::core::v3::TransportSocket,
    extensions::transport_sockets::tls::v3::{
        CertificateValidationContext, CommonTlsContext, DownstreamTlsContext, SubjectAltNameMatcher, TlsCertificate,
        TlsParameters,
        certificate_validation_context::TrustChainVerification,
        common_tls_context::{CombinedCertificateValidationContext, ValidationContextType},
        subject_alt_name_matcher::SanType,
        tls_parameters::TlsProtocol as WireVersion,
    },
};
use resources::{
    Protocol,
    kinds::{
        config_map::{CIPHER_SUITES, CURVES, MeshConfig, TlsConfig, TlsVersion},
        gateway::{ServerTlsSettings, TlsMode, TlsProtocol},
    },
};
use types::TrustDomain;

use super::{by_ads, ca_secret_name, certificate_name, common, file_source, san};
use crate::encode::wire::{boolean, exact_matcher, prefix_matcher, transport_socket};

/// The TLS settings of a sidecar's inbound port. Clients need a certificate of the trust domain, or of an external CA.
pub(crate) fn downstream(trust_domain: &TrustDomain, protocol: Protocol, mesh: &MeshConfig) -> TransportSocket {
    istio_mutual(&ServerTlsSettings::default(), trust_domain, protocol, mesh)
}

/// The mesh mTLS settings of a gateway server, which may restrict the clients.
pub(crate) fn istio_mutual(
    settings: &ServerTlsSettings,
    trust_domain: &TrustDomain,
    protocol: Protocol,
    mesh: &MeshConfig,
) -> TransportSocket {
    let names = match &settings.subject_alt_names[..] {
        [] => {
            let trusted = std::iter::once(trust_domain.to_string()).chain(mesh.external_trust_domains(trust_domain));
            trusted.map(|trusted| san(prefix_matcher(format!("spiffe://{trusted}/")))).collect()
        }
        names => names.iter().map(exact_matcher).map(san).collect(),
    };
    let tls_params = Some(parameters(settings, mesh.mesh_mtls.as_ref()));
    socket(CommonTlsContext { tls_params, ..common(names, alpn(protocol)) }, true)
}

/// The TLS settings of a gateway towards clients outside the mesh.
pub(crate) fn edge(settings: &ServerTlsSettings, protocol: Protocol, mesh: &MeshConfig) -> TransportSocket {
    let secrets = settings.certificate_secrets();
    let files = settings.certificate_files().into_iter().filter(|_| secrets.is_empty());
    let certificate = |(chain, key)| TlsCertificate {
        certificate_chain: file_source(chain),
        private_key: file_source(key),
        ..Default::default()
    };
    let common = CommonTlsContext {
        tls_params: Some(parameters(settings, mesh.tls_defaults.as_ref())),
        tls_certificates: files.map(certificate).collect(),
        tls_certificate_sds_secret_configs: secrets.into_iter().map(certificate_name).map(by_ads).collect(),
        alpn_protocols: alpn(protocol),
        validation_context_type: settings.verifies_clients().then(|| validation(settings)),
        ..Default::default()
    };
    socket(common, settings.mode == TlsMode::Mutual)
}

fn socket(common: CommonTlsContext, requires_certificate: bool) -> TransportSocket {
    let context = DownstreamTlsContext {
        common_tls_context: Some(common),
        require_client_certificate: boolean(requires_certificate),
        ..Default::default()
    };
    transport_socket("envoy.transport_sockets.tls", &context)
}

fn alpn(protocol: Protocol) -> Vec<String> {
    if protocol.is_http() { vec!["h2".to_owned(), "http/1.1".to_owned()] } else { Vec::new() }
}

/// A server's own settings have precedence over the mesh's defaults.
fn parameters(settings: &ServerTlsSettings, defaults: Option<&TlsConfig>) -> TlsParameters {
    let defaults = defaults.cloned().unwrap_or_default();
    let max =
        if settings.max_protocol_version == TlsProtocol::V1_2 { WireVersion::TlSv12 } else { WireVersion::TlSv13 };
    let min = match (settings.min_protocol_version, defaults.min_protocol_version) {
        (TlsProtocol::V1_3, _) | (TlsProtocol::Auto, TlsVersion::V1_3) => max,
        _ => WireVersion::TlSv12,
    };
    let has_none = CIPHER_SUITES.supported(&settings.cipher_suites).is_empty();
    let suites = if has_none { &defaults.cipher_suites } else { &settings.cipher_suites };
    TlsParameters {
        tls_minimum_protocol_version: min.into(),
        tls_maximum_protocol_version: max.into(),
        cipher_suites: CIPHER_SUITES.supported(suites),
        ecdh_curves: CURVES.supported(&defaults.ecdh_curves),
        ..Default::default()
    }
}

/// The validation context for client certificates.
fn validation(settings: &ServerTlsSettings) -> ValidationContextType {
    let mut checks = CertificateValidationContext {
        match_typed_subject_alt_names: settings.subject_alt_names.iter().map(|name| san_matcher(name)).collect(),
        verify_certificate_spki: settings.verify_certificate_spki.clone(),
        verify_certificate_hash: settings.verify_certificate_hash.iter().map(|hash| hash.replace(':', "")).collect(),
        ..Default::default()
    };
    if settings.insecure_skip_verify {
        checks.set_trust_chain_verification(TrustChainVerification::AcceptUntrusted);
    }
    match settings.ca_secret().map(ca_secret_name).map(by_ads) {
        Some(secret) => ValidationContextType::CombinedValidationContext(CombinedCertificateValidationContext {
            default_validation_context: Some(checks),
            validation_context_sds_secret_config: Some(secret),
            ..Default::default()
        }),
        None => ValidationContextType::ValidationContext(CertificateValidationContext {
            trusted_ca: settings.ca_file().and_then(file_source),
            crl: file_source(&settings.ca_crl).filter(|_| !settings.ca_crl.is_empty()),
            ..checks
        }),
    }
}

/// Istio's SANs have no type, but Envoy's matchers need one, so it is inferred from the form of the name.
fn san_matcher(name: &str) -> SubjectAltNameMatcher {
    let san_type = match name {
        _ if name.parse::<IpAddr>().is_ok() => SanType::IpAddress,
        _ if name.contains(':') => SanType::Uri,
        _ if name.contains('@') => SanType::Email,
        _ => SanType::Dns,
    };
    SubjectAltNameMatcher { san_type: san_type.into(), ..san(exact_matcher(name)) }
}
