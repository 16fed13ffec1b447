//! Roots, CRLs and resources for the tests of this crate.

use std::collections::BTreeMap;

use proto::federation::PeerTrustBundle;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, IsCa, Issuer, KeyIdMethod, KeyPair,
    RevokedCertParams, SanType, date_time_ymd,
};
use resources::{Id, Kind, Resource, Spec, kinds::cluster_peer::PEERS_NAMESPACE};

/// A new root, PEM.
pub(crate) fn root(trust_domain: &str) -> String {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.subject_alt_names = vec![SanType::URI(format!("spiffe://{trust_domain}").try_into().unwrap())];
    params.self_signed(&KeyPair::generate().unwrap()).unwrap().pem()
}

pub(crate) fn serial(number: u8) -> [u8; 16] {
    [0x40 | number; 16]
}

/// A CRL with the [`serial`]s of these numbers, PEM. Empty without any, as a cluster sends it.
pub(crate) fn crl(numbers: &[u8]) -> String {
    let entry = |number: &u8| RevokedCertParams {
        serial_number: serial(*number).to_vec().into(),
        revocation_time: date_time_ymd(2026, 1, 1),
        reason_code: None,
        invalidity_date: None,
    };
    let list = CertificateRevocationListParams {
        this_update: date_time_ymd(2026, 1, 1),
        next_update: date_time_ymd(2036, 1, 1),
        crl_number: 1.into(),
        issuing_distribution_point: None,
        revoked_certs: numbers.iter().map(entry).collect(),
        key_identifier_method: KeyIdMethod::Sha256,
    };
    let issuer = Issuer::new(CertificateParams::default(), KeyPair::generate().unwrap());
    if numbers.is_empty() { String::new() } else { list.signed_by(&issuer).unwrap().pem().unwrap() }
}

/// `revoked` has the expiry of each number in `crls`.
pub(crate) fn bundle(roots: String, crls: String, revoked: &BTreeMap<u8, u64>) -> PeerTrustBundle {
    let expirations = revoked.iter().map(|(number, expiry)| (const_hex::encode(serial(*number)), *expiry)).collect();
    PeerTrustBundle { digest: crate::digest([&*roots, &crls].concat().as_bytes()), roots, crls, expirations }
}

pub(crate) fn peer_id(kind: Kind, name: &str) -> Id {
    Id::new(kind, PEERS_NAMESPACE, name)
}

/// A resource with the name `a`. `kind` is `GROUP/VERSION KIND`.
pub(crate) fn resource(kind: &str, spec: &str) -> Resource {
    let (version, kind) = kind.split_once(' ').unwrap();
    let text = format!("{{apiVersion: {version}, kind: {kind}, metadata: {{name: a}}, spec: {spec}}}");
    compiler::testing::mesh(&text).iter().next().unwrap().resource.clone()
}

pub(crate) fn peer_resource(name: &str, spec: Spec) -> Resource {
    let kind = if matches!(spec, Spec::ClusterPeer(_)) { Kind::ClusterPeer } else { Kind::PeerState };
    Resource::new(peer_id(kind, name), spec)
}
