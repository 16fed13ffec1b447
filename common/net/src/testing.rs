//! Certificates for tests.

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, KeyUsagePurpose, SanType};
use tls::{Credentials, Svid, TrustBundle};

/// A root CA.
pub(crate) struct TestCa {
    trust_domain: &'static str,
    issuer: CertifiedIssuer<'static, KeyPair>,
}

impl TestCa {
    pub(crate) fn new(trust_domain: &'static str) -> Self {
        let mut params = params(&format!("spiffe://{trust_domain}"), KeyUsagePurpose::KeyCertSign);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Self { trust_domain, issuer: CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap() }
    }

    pub(crate) fn bundle(&self) -> TrustBundle {
        TrustBundle::from_pem(self.issuer.pem().as_bytes()).unwrap()
    }

    pub(crate) fn credentials(&self, service_account: &str) -> Credentials {
        let id = format!("spiffe://{}/ns/default/sa/{service_account}", self.trust_domain);
        let mut params = params(&id, KeyUsagePurpose::DigitalSignature);
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.is_ca = IsCa::ExplicitNoCa;
        let key = KeyPair::generate().unwrap();
        let chain = params.signed_by(&key, &self.issuer).unwrap().pem();
        let svid = Svid::from_pem(chain.as_bytes(), key.serialize_pem().as_bytes()).unwrap();
        Credentials::new(self.bundle(), Some(svid)).unwrap()
    }
}

fn params(uri: &str, usage: KeyUsagePurpose) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.subject_alt_names = vec![SanType::URI(uri.try_into().unwrap())];
    params.key_usages = vec![usage];
    params
}
