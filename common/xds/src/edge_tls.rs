//! Downstream TLS for clients outside the mesh: certificates from SDS or files, and client certificate validation.

use std::{mem, path::PathBuf, sync::Arc};

use filters::{
    ClientCertificate,
    protobuf::{XdsError, file, reject_unread_fields},
};
use proto::envoy::{
    config::core::v3::config_source::ConfigSourceSpecifier,
    extensions::transport_sockets::tls::v3::{
        CertificateValidationContext, CommonTlsContext, SdsSecretConfig, SubjectAltNameMatcher, TlsCertificate,
        certificate_validation_context::TrustChainVerification, common_tls_context::ValidationContextType,
        subject_alt_name_matcher::SanType,
    },
    r#type::matcher::v3::{StringMatcher, string_matcher::MatchPattern},
};

use super::tls_parameters::TlsParameters;

/// A TLS context whose certificates carry no mesh identity.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct EdgeTls {
    /// The server certificates. There is at least one.
    pub certificates: Vec<SecretSource>,
    /// `None`: the proxy does not request a client certificate.
    pub clients: Option<ClientValidation>,
    /// The allowed versions and algorithms.
    pub parameters: TlsParameters,
    /// The ALPN protocols that the proxy accepts.
    pub alpn: Vec<Vec<u8>>,
}

/// The source of a certificate, or of the CA certificates that verify clients.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum SecretSource {
    /// By ADS, under this name.
    Sds(Arc<str>),
    /// From the proxy's machine.
    Files(SecretFiles),
    /// A certificate that the proxy makes itself.
    SelfSigned,
}

impl SecretSource {
    /// The name by which a listener asks for [`Self::SelfSigned`], after `kubernetes://`. No Secret can have this name.
    pub const SELF_SIGNED: &str = "(self-signed)";
}

/// PEM files on the proxy's machine.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum SecretFiles {
    /// A server certificate.
    Certificate {
        /// The certificate chain, leaf first.
        chain: PathBuf,
        /// The private key.
        key: PathBuf,
    },
    /// The CA certificates that verify clients.
    CaCertificates {
        /// The file with the certificates of the CAs.
        roots: PathBuf,
        /// The file with the revocation lists of the CAs.
        crls: Option<PathBuf>,
    },
}

/// Which certificates of clients are accepted.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ClientValidation {
    /// The CAs that may issue them.
    pub ca_certificates: SecretSource,
    /// Whether a client without a certificate is rejected.
    pub is_required: bool,
    /// Whether a certificate that fails the checks is accepted anyway (`ACCEPT_UNTRUSTED`).
    pub accepts_untrusted: bool,
    sans: Vec<(SanType, String)>,
    /// SHA-256 of certificates, in hexadecimal digits in lower case.
    fingerprints: Vec<String>,
    /// SPKI hashes: SHA-256, in Base64.
    spki_hashes: Vec<String>,
}

impl EdgeTls {
    /// Whether a context presents a certificate other than the proxy's own.
    pub(super) fn applies_to(wire: &CommonTlsContext) -> bool {
        let has_source = |secret: &SdsSecretConfig| secret.sds_config.is_some();
        !wire.tls_certificates.is_empty() || wire.tls_certificate_sds_secret_configs.iter().any(has_source)
    }

    pub(super) fn compile(mut wire: CommonTlsContext, requires_certificate: bool) -> Result<Self, XdsError> {
        let secrets = wire.tls_certificate_sds_secret_configs.drain(..).map(sds_source);
        let validation = wire.validation_context_type.take();
        if requires_certificate && validation.is_none() {
            return Err(XdsError::Missing("validation_context_type"));
        }
        let context = Self {
            certificates: secrets
                .chain(wire.tls_certificates.drain(..).map(certificate_files))
                .collect::<Result<_, _>>()?,
            clients: validation.map(|wire| ClientValidation::compile(wire, requires_certificate)).transpose()?,
            parameters: TlsParameters::compile(wire.tls_params.take().unwrap_or_default())?,
            alpn: wire.alpn_protocols.drain(..).map(String::into_bytes).collect(),
        };
        reject_unread_fields(&wire)?;
        Ok(context)
    }

    /// The secrets that it needs from ADS.
    pub(super) fn secret_names(&self) -> impl Iterator<Item = &Arc<str>> {
        let all = self.certificates.iter().chain(self.clients.as_ref().map(|clients| &clients.ca_certificates));
        all.filter_map(|source| if let SecretSource::Sds(name) = source { Some(name) } else { None })
    }
}

impl ClientValidation {
    fn compile(wire: ValidationContextType, requires_certificate: bool) -> Result<Self, XdsError> {
        let (ca_certificates, mut wire) = ca_certificates(wire)?;
        let sans: Vec<_> = wire.match_typed_subject_alt_names.drain(..).map(exact_san).collect::<Result<_, _>>()?;
        let fingerprints = wire.verify_certificate_hash.drain(..);
        let fingerprints: Vec<_> = fingerprints.map(|hash| hash.replace(':', "").to_ascii_lowercase()).collect();
        let spki_hashes = mem::take(&mut wire.verify_certificate_spki);
        let accepts_untrusted =
            mem::take(&mut wire.trust_chain_verification) == i32::from(TrustChainVerification::AcceptUntrusted);
        reject_unread_fields(&wire)?;
        // As in Envoy, a client without a certificate matches no SAN or hash list.
        let has_lists = !(sans.is_empty() && fingerprints.is_empty() && spki_hashes.is_empty());
        let is_required = requires_certificate || (has_lists && !accepts_untrusted);
        Ok(Self { ca_certificates, is_required, accepts_untrusted, sans, fingerprints, spki_hashes })
    }

    /// Whether a certificate has one of the SANs, and one of the hashes. An empty list matches any certificate.
    pub fn matches(&self, certificate: &ClientCertificate) -> bool {
        let has_san = |(kind, name): &(SanType, String)| {
            let fits =
                |presented: &String| if *kind == SanType::Dns { covers(presented, name) } else { presented == name };
            certificate.sans(*kind).iter().any(fits)
        };
        let has_hash = (self.fingerprints.is_empty() && self.spki_hashes.is_empty())
            || self.fingerprints.contains(&certificate.fingerprint())
            || self.spki_hashes.contains(&certificate.spki_hash());
        has_hash && (self.sans.is_empty() || self.sans.iter().any(has_san))
    }
}

/// Whether a DNS SAN is valid for `name`. Its wildcard matches one label.
fn covers(presented: &str, name: &str) -> bool {
    match presented.strip_prefix("*.").zip(name.split_once('.')) {
        Some((parent, (_, rest))) => parent.eq_ignore_ascii_case(rest),
        None => presented.eq_ignore_ascii_case(name),
    }
}

/// Separates the CA certificates from the other checks.
fn ca_certificates(wire: ValidationContextType) -> Result<(SecretSource, CertificateValidationContext), XdsError> {
    match wire {
        ValidationContextType::ValidationContextSdsSecretConfig(secret) => {
            Ok((sds_source(secret)?, CertificateValidationContext::default()))
        }
        ValidationContextType::CombinedValidationContext(mut combined) => {
            let secret = combined.validation_context_sds_secret_config.take();
            let checks = combined.default_validation_context.take().unwrap_or_default();
            reject_unread_fields(&combined)?;
            Ok((sds_source(secret.ok_or(XdsError::Missing("validation_context_sds_secret_config"))?)?, checks))
        }
        ValidationContextType::ValidationContext(mut checks) => {
            let roots = file("trusted_ca", checks.trusted_ca.take())?;
            let crls = checks.crl.take().map(|lists| file("crl", Some(lists))).transpose()?;
            Ok((SecretSource::Files(SecretFiles::CaCertificates { roots, crls }), checks))
        }
        _ => Err(XdsError::Unsupported("CA certificates from a certificate provider".to_owned())),
    }
}

fn sds_source(secret: SdsSecretConfig) -> Result<SecretSource, XdsError> {
    match secret.sds_config.and_then(|source| source.config_source_specifier) {
        _ if secret.name.ends_with(SecretSource::SELF_SIGNED) => Ok(SecretSource::SelfSigned),
        Some(ConfigSourceSpecifier::Ads(_)) => Ok(SecretSource::Sds(secret.name.into())),
        _ => Err(XdsError::Unsupported(format!("secret {:?} from a source other than ADS", secret.name))),
    }
}

fn certificate_files(mut wire: TlsCertificate) -> Result<SecretSource, XdsError> {
    let chain = file("certificate_chain", wire.certificate_chain.take())?;
    let key = file("private_key", wire.private_key.take())?;
    reject_unread_fields(&wire)?;
    Ok(SecretSource::Files(SecretFiles::Certificate { chain, key }))
}

fn exact_san(wire: SubjectAltNameMatcher) -> Result<(SanType, String), XdsError> {
    match (wire.san_type(), wire.matcher) {
        (
            kind @ (SanType::Dns | SanType::Uri | SanType::Email | SanType::IpAddress),
            Some(StringMatcher { match_pattern: Some(MatchPattern::Exact(name)), ignore_case: false }),
        ) => Ok((kind, name)),
        _ => Err(XdsError::Unsupported("a client's subject alternative name that is not exact".to_owned())),
    }
}
