//! The secrets by name.
//!
//! | name | content |
//! |---|---|
//! | `default` | the caller's default SVID, with its key |
//! | `spiffe://TRUST_DOMAIN/PATH` | its certificate for this identity |
//! | `ROOTCA`, `ALL`, `spiffe://TRUST_DOMAIN` | the trust bundle |
//!
//! - The trust bundle comes with Envoy's SPIFFE validator, which rejects certificates that are not SVIDs. Its default
//!   one accepts some of them.

use prost::{Message, Name};
use proto::{
    envoy::{
        config::core::v3::{DataSource, TypedExtensionConfig, data_source::Specifier},
        extensions::transport_sockets::tls::v3::{
            CertificateValidationContext, Secret, SpiffeCertValidatorConfig, TlsCertificate, secret::Type,
            spiffe_cert_validator_config::TrustDomain,
        },
    },
    google::protobuf::Any,
};
use tls::{Svid, TrustBundle};
use tonic::Status;
use types::names::ROOTS_SECRET;

use super::CurrentIdentities;

/// The caller's secret of this name.
///
/// # Errors
/// The caller has no such secret.
pub(super) fn secret(current: &CurrentIdentities, name: &str) -> Result<Secret, Status> {
    let trust_domain = format!("spiffe://{}", current.bundle.trust_domain());
    let content = match name {
        "default" => current.svids.first().map(certificate),
        ROOTS_SECRET | "ALL" => Some(roots(&current.bundle)),
        _ if name == trust_domain => Some(roots(&current.bundle)),
        _ => current.svids.iter().find(|svid| svid.id().to_string() == name).map(certificate),
    };
    let content = content.ok_or_else(|| {
        let spiffe_ids: Vec<_> = current.svids.iter().map(|svid| svid.id().to_string()).collect();
        let spiffe_ids = spiffe_ids.join(", ");
        Status::permission_denied(format!(
            "no secret {name:?} for this workload: it has default, ROOTCA, {trust_domain} and {spiffe_ids}"
        ))
    })?;
    Ok(Secret { name: name.to_owned(), r#type: Some(content) })
}

fn certificate(svid: &Svid) -> Type {
    let chain: String = svid.chain().iter().map(|certificate| tls::certificate_pem(certificate)).collect();
    Type::TlsCertificate(TlsCertificate {
        certificate_chain: inline(chain.into_bytes()),
        private_key: inline(tls::private_key_pem(svid.private_key()).as_bytes().to_vec()),
        ..TlsCertificate::default()
    })
}

fn roots(bundle: &TrustBundle) -> Type {
    let trust_domain = TrustDomain {
        name: bundle.trust_domain().to_string(),
        trust_bundle: inline(bundle.to_pem().into_bytes()),
        ..TrustDomain::default()
    };
    let validator = SpiffeCertValidatorConfig { trust_domains: vec![trust_domain], ..Default::default() };
    let validator = Any { type_url: SpiffeCertValidatorConfig::type_url(), value: validator.encode_to_vec() };
    Type::ValidationContext(CertificateValidationContext {
        custom_validator_config: Some(TypedExtensionConfig {
            name: "envoy.tls.cert_validator.spiffe".to_owned(),
            typed_config: Some(validator),
        }),
        ..CertificateValidationContext::default()
    })
}

#[expect(clippy::unnecessary_wraps, reason = "every field that takes it is optional")]
fn inline(bytes: Vec<u8>) -> Option<DataSource> {
    Some(DataSource { specifier: Some(Specifier::InlineBytes(bytes)), ..DataSource::default() })
}
