//! Certificates for members, as an operator would issue them.

use std::{
    fs,
    net::{IpAddr, Ipv4Addr},
    path::Path,
};

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, ExtendedKeyUsagePurpose, IsCa, KeyPair};

/// Writes a CA certificate and a certificate for 127.0.0.1 to `dir`. Returns the flags that use them.
pub fn peer_certificates(dir: &Path) -> Vec<String> {
    peer_certificates_for(&[Ipv4Addr::LOCALHOST.into()], dir)
}

/// Like [`peer_certificates`], for these addresses.
pub fn peer_certificates_for(addresses: &[IpAddr], dir: &Path) -> Vec<String> {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    let mut params = CertificateParams::new(addresses.iter().map(IpAddr::to_string).collect::<Vec<_>>()).unwrap();
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let key = KeyPair::generate().unwrap();
    let certificate = params.signed_by(&key, &ca).unwrap();
    let write = |name: &str, text: String| {
        let path = dir.join(name);
        fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    };
    vec![
        format!("--peer-cert-file={}", write("peer.crt", certificate.pem())),
        format!("--peer-key-file={}", write("peer.key", key.serialize_pem())),
        format!("--peer-trusted-ca-file={}", write("peers.crt", ca.pem())),
    ]
}
