//! SDS secrets: certificates and validation contexts, which TLS contexts refer to by name.

use std::{mem, sync::Arc};

use filters::{
    ApiClientShard,
    protobuf::{XdsError, inline, reject_unread_fields, unpack},
};
use proto::envoy::extensions::transport_sockets::tls::v3::{
    CertificateValidationContext, Secret as WireSecret, SpiffeCertValidatorConfig, TlsCertificate, secret::Type,
};
use rustls::{
    pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer, pem::PemObject},
    server::{WebPkiClientVerifier, danger::ClientCertVerifier},
    sign::CertifiedKey,
};
use tls::TrustBundle;
use types::{TrustDomain, names::API_SHARD_PREFIX};

/// The secret with the `caCertificates` of the `MeshConfig`. It exists only if there are any.
pub const EXTERNAL_CAS_SECRET: &str = "EXTERNAL_CAS";

/// The trust domain whose trust bundle a secret of this name holds.
pub(super) fn federated_domain(secret: &str) -> Option<&str> {
    secret.strip_prefix("spiffe://")
}

/// The content of the secret `ROOTCA`, PEM.
#[derive(Debug, Default)]
pub struct MeshRoots {
    /// The trusted root certificates.
    pub roots: Vec<u8>,
    /// The revocation lists. Empty if nothing is revoked.
    pub crls: Vec<u8>,
}

impl MeshRoots {
    /// Parses an SDS resource.
    pub fn compile(mut wire: WireSecret) -> Result<Self, XdsError> {
        let Some(Type::ValidationContext(mut context)) = wire.r#type.take() else {
            return Err(XdsError::Unsupported("roots without a validation context".to_owned()));
        };
        let roots = inline("trusted_ca", context.trusted_ca.take())?;
        let crls = context.crl.take().map(|lists| inline("crl", Some(lists))).transpose()?.unwrap_or_default();
        // The proxy checks only leaf certificates against the CRLs.
        context.only_verify_leaf_cert_crl = false;
        reject_unread_fields(&context)?;
        Ok(Self { roots: roots.to_vec(), crls: crls.to_vec() })
    }
}

/// A secret and its name.
#[derive(Debug)]
pub struct Secret {
    /// The name by which TLS contexts refer to it.
    pub name: Arc<str>,
    /// What it holds.
    pub content: SecretContent,
}

/// What a secret holds.
#[derive(Clone, Debug)]
pub enum SecretContent {
    /// A certificate chain with its private key.
    Certificate(Arc<CertifiedKey>),
    /// Verifies client certificates against some CA certificates.
    CaCertificates(Arc<dyn ClientCertVerifier>),
    /// The roots and CRLs of another trust domain.
    Federated(TrustBundle),
    /// CAs outside the mesh whose workloads are trusted.
    ExternalCas(Vec<TrustBundle>),
    /// Clients of API products, and the digests of their keys.
    ApiClients(Arc<ApiClientShard>),
}

impl Secret {
    /// Parses an SDS resource.
    pub fn compile(mut wire: WireSecret) -> Result<Self, XdsError> {
        if let Some(domain) = federated_domain(&wire.name) {
            let domain = TrustDomain::parse(domain).map_err(|error| XdsError::invalid("name", error))?;
            let name = wire.name.as_str().into();
            let MeshRoots { roots, crls } = MeshRoots::compile(wire)?;
            let bundle = TrustBundle::federated(&domain, &roots, &crls)
                .map_err(|error| XdsError::invalid("trusted_ca", error))?;
            return Ok(Self { name, content: SecretContent::Federated(bundle) });
        }
        let content = match wire.r#type.take() {
            Some(Type::TlsCertificate(certificate)) => SecretContent::certificate(certificate)?,
            Some(Type::ValidationContext(context)) if wire.name == EXTERNAL_CAS_SECRET => {
                SecretContent::external_cas(context)?
            }
            Some(Type::ValidationContext(context)) => SecretContent::ca_certificates(context)?,
            Some(Type::GenericSecret(generic)) if wire.name.starts_with(API_SHARD_PREFIX) => {
                SecretContent::ApiClients(Arc::new(ApiClientShard::decode(&inline("secret", generic.secret)?)?))
            }
            _ => {
                return Err(XdsError::Unsupported(
                    "a secret other than a TLS certificate or validation context".to_owned(),
                ));
            }
        };
        Ok(Self { name: mem::take(&mut wire.name).into(), content })
    }
}

impl SecretContent {
    /// The shard, if it holds API clients.
    pub fn api_clients(&self) -> Option<&Arc<ApiClientShard>> {
        if let Self::ApiClients(shard) = self { Some(shard) } else { None }
    }

    /// The format is that of Envoy's SPIFFE certificate validator.
    fn external_cas(mut wire: CertificateValidationContext) -> Result<Self, XdsError> {
        let validator = wire.custom_validator_config.take().and_then(|validator| validator.typed_config);
        let validator: SpiffeCertValidatorConfig =
            unpack(&validator.ok_or(XdsError::Missing("custom_validator_config"))?)?;
        reject_unread_fields(&wire)?;
        let bundles = validator.trust_domains.into_iter().map(|domain| {
            let name = TrustDomain::parse(&domain.name).map_err(|error| XdsError::invalid("name", error))?;
            TrustBundle::external(name, &inline("trust_bundle", domain.trust_bundle)?)
                .map_err(|error| XdsError::invalid("trust_bundle", error))
        });
        bundles.collect::<Result<_, _>>().map(Self::ExternalCas)
    }

    fn ca_certificates(mut wire: CertificateValidationContext) -> Result<Self, XdsError> {
        let roots = inline("trusted_ca", wire.trusted_ca.take())?;
        let crls = wire.crl.take().map(|lists| inline("crl", Some(lists))).transpose()?;
        reject_unread_fields(&wire)?;
        Self::ca_certificates_of_pem(&roots, crls.as_deref())
    }

    /// As in Envoy, CRLs must be current, and there must be one for each CA in a chain, or none at all.
    pub fn ca_certificates_of_pem(roots: &[u8], crls: Option<&[u8]>) -> Result<Self, XdsError> {
        let lists = CertificateRevocationListDer::pem_slice_iter(crls.unwrap_or_default());
        let lists = lists.collect::<Result<Vec<_>, _>>().unwrap_or_default();
        if crls.is_some() && lists.is_empty() {
            return Err(XdsError::invalid("crl", "is not a PEM revocation list"));
        }
        let roots = tls::web::ca_certificates(roots).map_err(|error| XdsError::invalid("trusted_ca", error))?;
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), tls::provider());
        let verifier = verifier.with_crls(lists).enforce_revocation_expiration().build();
        verifier.map(Self::CaCertificates).map_err(|error| XdsError::invalid("trusted_ca", error))
    }

    fn certificate(mut certificate: TlsCertificate) -> Result<Self, XdsError> {
        let chain = inline("certificate_chain", certificate.certificate_chain.take())?;
        let key = inline("private_key", certificate.private_key.take())?;
        reject_unread_fields(&certificate)?;
        Self::certificate_of_pem(&chain, &key)
    }

    /// Parses a certificate chain and its private key.
    pub fn certificate_of_pem(chain: &[u8], key: &[u8]) -> Result<Self, XdsError> {
        let chain = CertificateDer::pem_slice_iter(chain).collect::<Result<Vec<_>, _>>();
        let chain = chain.ok().filter(|chain| !chain.is_empty());
        let chain = chain.ok_or_else(|| XdsError::invalid("certificate_chain", "is not a PEM certificate chain"))?;
        let key = PrivateKeyDer::from_pem_slice(key);
        let key = key.map_err(|_| XdsError::invalid("private_key", "is not a PEM private key"))?;
        let certificate = CertifiedKey::from_der(chain, key, &tls::provider());
        let certificate = certificate.map_err(|error| XdsError::invalid("private_key", error))?;
        Ok(Self::Certificate(Arc::new(certificate)))
    }
}

#[cfg(test)]
mod tests {
    use proto::envoy::config::core::v3::{DataSource, data_source::Specifier};
    use rcgen::generate_simple_self_signed;

    use super::*;

    #[test]
    fn a_certificate_needs_its_own_key() {
        let [one, other] = [(); 2].map(|()| generate_simple_self_signed(["shop.example".to_owned()]).expect("a key"));
        let source =
            |text: String| Some(DataSource { specifier: Some(Specifier::InlineString(text)), ..Default::default() });
        let secret = |chain: String, key: String| {
            let certificate =
                TlsCertificate { certificate_chain: source(chain), private_key: source(key), ..Default::default() };
            Secret::compile(WireSecret { name: "shop".to_owned(), r#type: Some(Type::TlsCertificate(certificate)) })
        };
        let chain = one.cert.pem();
        let key = one.signing_key.serialize_pem();
        let compiled = secret(chain.clone(), key.clone()).expect("valid");
        let SecretContent::Certificate(certificate) = compiled.content else { panic!("{:?}", compiled.content) };
        assert_eq!((&*compiled.name, &certificate.cert[0]), ("shop", one.cert.der()));
        for (chain, key, reason) in [
            (String::new(), key.clone(), "certificate_chain"),
            (chain.clone(), String::new(), "private_key"),
            (chain, other.signing_key.serialize_pem(), "private_key"),
        ] {
            let rejection = secret(chain, key).expect_err("rejected").to_string();
            assert!(rejection.starts_with(reason) && !rejection.contains("BEGIN"), "{rejection}");
        }
    }
}
