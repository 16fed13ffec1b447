//! The certificates of the cases, generated in each run. The CA `ca` issues all but `untrusted`, and has revoked
//! `revoked`.
//!
//! The certificate `NAME` is for `NAME.test` and `NAME.tls.localhost`, and `bob` and `secure` also for
//! `spiffe://partner.test/NAME`. Only `rsa` has an RSA key.

use std::{
    collections::BTreeMap,
    fs,
    path::Path,
    sync::{Arc, LazyLock},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType, IsCa, KeyIdMethod,
    KeyPair, PublicKeyData, RevokedCertParams, SanType, SerialNumber, date_time_ymd,
};
use sha2::{Digest, Sha256};
use tokio_rustls::rustls::{
    RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::{CertifiedKey, SingleCertAndKey},
};

const NAMES: [&str; 8] = ["alice", "bob", "other", "revoked", "rsa", "secure", "shop", "untrusted"];

/// `NAME.crt`, `NAME.key` and `ca.crl` in PEM; `NAME.hash` and `NAME.spki` as a Gateway pins a client certificate.
static FILES: LazyLock<BTreeMap<String, String>> = LazyLock::new(|| {
    let [ca, unknown] = ["ca", "unknown"].map(new_ca);
    let mut texts = BTreeMap::from([("ca.crt".to_owned(), ca.pem()), ("ca.crl".to_owned(), crls(&ca))]);
    for name in NAMES {
        let algorithm = if name == "rsa" { &rcgen::PKCS_RSA_SHA256 } else { &rcgen::PKCS_ECDSA_P256_SHA256 };
        let key = KeyPair::generate_for(algorithm).unwrap();
        let certificate = params(name).signed_by(&key, if name == "untrusted" { &unknown } else { &ca }).unwrap();
        let hash: Vec<_> = Sha256::digest(certificate.der()).iter().map(|byte| format!("{byte:02X}")).collect();
        let spki = STANDARD.encode(Sha256::digest(key.subject_public_key_info()));
        let parts =
            [("crt", certificate.pem()), ("key", key.serialize_pem()), ("hash", hash.join(":")), ("spki", spki)];
        texts.extend(parts.map(|(part, text)| (format!("{name}.{part}"), text)));
    }
    texts
});

fn params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::new([format!("{name}.test"), format!("{name}.tls.localhost")]).unwrap();
    if matches!(name, "bob" | "secure") {
        params.subject_alt_names.push(SanType::URI(format!("spiffe://partner.test/{name}").try_into().unwrap()));
    }
    params.distinguished_name.push(DnType::CommonName, name);
    params.distinguished_name.push(DnType::OrganizationName, "Partner");
    params.serial_number = Some(SerialNumber::from_slice(name.as_bytes()));
    params
}

fn new_ca(name: &str) -> CertifiedIssuer<'static, KeyPair> {
    let mut params = params(name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

fn crls(ca: &CertifiedIssuer<'_, KeyPair>) -> String {
    let serial_number = SerialNumber::from_slice(b"revoked");
    let revocation_time = date_time_ymd(2020, 1, 1);
    let list = CertificateRevocationListParams {
        this_update: revocation_time,
        next_update: date_time_ymd(4000, 1, 1),
        crl_number: 1.into(),
        issuing_distribution_point: None,
        revoked_certs: vec![RevokedCertParams {
            serial_number,
            revocation_time,
            reason_code: None,
            invalidity_date: None,
        }],
        key_identifier_method: KeyIdMethod::Sha256,
    };
    list.signed_by(ca).unwrap().pem().unwrap()
}

/// Fills in `{text:NAME.crt}`, and `{file:NAME.crt}` with a file in `dir`.
pub(super) fn render(config: String, dir: &Path) -> String {
    FILES.iter().fold(config, |config, (name, text)| {
        let placeholder = format!("{{file:{name}}}");
        let path = dir.join(format!("case-{name}"));
        if config.contains(&placeholder) {
            fs::write(&path, text).unwrap();
        }
        config.replace(&placeholder, path.to_str().unwrap()).replace(&format!("{{text:{name}}}"), &format!("{text:?}"))
    })
}

fn certificate(name: &str) -> CertificateDer<'static> {
    CertificateDer::from_pem_slice(FILES[&format!("{name}.crt")].as_bytes()).unwrap()
}

/// The CA `ca`.
pub(super) fn roots() -> RootCertStore {
    tls::web::ca_certificates(FILES["ca.crt"].as_bytes()).unwrap()
}

/// A certificate with its key, for a client or a server.
pub(super) fn identity(name: &str) -> Arc<SingleCertAndKey> {
    let key = PrivateKeyDer::from_pem_slice(FILES[&format!("{name}.key")].as_bytes()).unwrap();
    Arc::new(CertifiedKey::from_der(vec![certificate(name)], key, &tls::provider()).unwrap().into())
}

pub(super) fn name_of(presented: &CertificateDer<'_>) -> &'static str {
    NAMES.into_iter().find(|name| certificate(name) == *presented).unwrap_or("unknown")
}
