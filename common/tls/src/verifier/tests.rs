use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, KeyUsagePurpose, SanType};
use rustls::{ClientConfig, ServerConfig, version::TLS13};

use super::*;
use crate::{
    H2, TrustBundle, client_config, config, peer_id, provider, server_config,
    testing::{IssuedCertificate, TestCa, handshake, send_hello, uri},
};

fn any_client(credentials: &Credentials) -> Arc<ClientConfig> {
    client_config(credentials, ExpectedPeer::OwnTrustDomain, H2)
}

/// A server that presents any certificate.
fn unchecked_server(issued: &IssuedCertificate) -> Arc<ServerConfig> {
    let (chain, key) = issued.der();
    let builder = ServerConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13]).unwrap();
    config::finish_server(builder.with_no_client_auth().with_single_cert(chain, key).unwrap(), H2)
}

/// A client that presents any certificate, and checks servers as all do.
fn unchecked_client(issued: &IssuedCertificate, credentials: &Credentials) -> Arc<ClientConfig> {
    let (chain, key) = issued.der();
    let builder = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13]).unwrap();
    let builder = builder.dangerous().with_custom_certificate_verifier(Verifier::new(
        credentials,
        ExpectedPeer::OwnTrustDomain,
        ClientAuth::None,
    ));
    config::finish_client(builder.with_client_auth_cert(chain, key).unwrap(), H2)
}

#[test]
fn both_sides_get_the_peer_identity() {
    let test_ca = TestCa::new("cluster.local");
    let server = server_config(&test_ca.credentials("server"), ClientAuth::Required, ExpectedPeer::OwnTrustDomain, H2);
    let (mut server, mut client) = handshake(server, any_client(&test_ca.credentials("client"))).unwrap();
    assert_eq!(peer_id(server.peer_certificates().unwrap()), Ok(test_ca.id("client")));
    assert_eq!(peer_id(client.peer_certificates().unwrap()), Ok(test_ca.id("server")));
    assert_eq!(client.alpn_protocol(), Some(&b"h2"[..]));
    assert_eq!(client.protocol_version(), Some(rustls::ProtocolVersion::TLSv1_3));
    assert_eq!(client.negotiated_key_exchange_group().unwrap().name(), rustls::NamedGroup::X25519MLKEM768);
    send_hello(&mut server, &mut client);
}

#[test]
fn an_invalid_svid_is_rejected_in_both_directions() {
    type Change = fn(&mut CertificateParams);
    let cases: [(&str, Change, &str); 13] = [
        ("another trust domain", |p| p.subject_alt_names = vec![uri("spiffe://other/ns/a/sa/b")], "TrustDomain"),
        ("two identities", |p| p.subject_alt_names.push(uri("spiffe://cluster.local/ns/a/sa/b")), "UriSans(2)"),
        ("no identity", |p| p.subject_alt_names = vec![SanType::DnsName("a.b".try_into().unwrap())], "UriSans(0)"),
        ("no SANs at all", |p| p.subject_alt_names = vec![], "UriSans(0)"),
        ("another scheme", |p| p.subject_alt_names = vec![uri("https://cluster.local/ns/a/sa/b")], "Identity"),
        ("no path", |p| p.subject_alt_names = vec![uri("spiffe://cluster.local")], "Identity"),
        (
            "dot segments in the path",
            |p| p.subject_alt_names = vec![uri("spiffe://cluster.local/ns/../sa/b")],
            "Identity",
        ),
        ("a CA", |p| p.is_ca = IsCa::Ca(BasicConstraints::Unconstrained), "CaCertificate"),
        ("signs certificates", |p| p.key_usages.push(KeyUsagePurpose::KeyCertSign), "KeyUsage"),
        ("signs CRLs", |p| p.key_usages.push(KeyUsagePurpose::CrlSign), "KeyUsage"),
        ("no key usage", |p| p.key_usages.clear(), "KeyUsage"),
        ("expired", |p| p.not_after = p.not_before + std::time::Duration::from_secs(1), "Expired"),
        (
            "wrong extended key usage",
            |p| p.extended_key_usages = vec![ExtendedKeyUsagePurpose::CodeSigning],
            "InvalidPurpose",
        ),
    ];
    let test_ca = TestCa::new("cluster.local");
    let ours = test_ca.credentials("ours");
    let strict = server_config(&ours, ClientAuth::Optional, ExpectedPeer::OwnTrustDomain, H2);
    for (case, change, expected) in cases {
        let issued = test_ca.issue("theirs", change);
        let as_server = handshake(unchecked_server(&issued), any_client(&ours)).unwrap_err();
        let as_client = handshake(strict.clone(), unchecked_client(&issued, &ours)).unwrap_err();
        assert!(format!("{as_server:?}").contains(expected), "{case}: {as_server:?}");
        assert!(format!("{as_client:?}").contains(expected), "{case}: {as_client:?}");
    }
    let valid = test_ca.issue("theirs", |_| ());
    handshake(unchecked_server(&valid), any_client(&ours)).unwrap();
    handshake(strict, unchecked_client(&valid, &ours)).unwrap();
}

#[test]
fn a_certificate_of_another_root_is_rejected() {
    let ours = TestCa::new("cluster.local");
    let theirs = TestCa::new("cluster.local");
    let server = server_config(&theirs.credentials("server"), ClientAuth::None, ExpectedPeer::OwnTrustDomain, H2);
    let error = handshake(server, any_client(&ours.credentials("client"))).unwrap_err();
    assert!(
        format!("{error:?}").contains("UnknownIssuer") || format!("{error:?}").contains("BadSignature"),
        "{error:?}"
    );
}

#[test]
fn only_the_expected_server_is_accepted() {
    let test_ca = TestCa::new("cluster.local");
    let server = server_config(&test_ca.credentials("reviews"), ClientAuth::None, ExpectedPeer::OwnTrustDomain, H2);
    let ours = test_ca.credentials("client");
    let expecting = |ids: &[&str]| {
        let expect = ExpectedPeer::OneOf(ids.iter().map(|id| test_ca.id(id)).collect());
        handshake(server.clone(), client_config(&ours, expect, H2)).is_ok()
    };
    assert!(expecting(&["reviews"]));
    assert!(expecting(&["ratings", "reviews"]));
    assert!(!expecting(&["ratings"]));
    assert!(!expecting(&[]));
}

#[test]
fn client_auth_applies_to_a_client_without_a_certificate() {
    let test_ca = TestCa::new("cluster.local");
    let ours = test_ca.credentials("server");
    let anonymous = any_client(&Credentials::new(test_ca.bundle(), None).unwrap());
    for (client_auth, accepted) in
        [(ClientAuth::None, true), (ClientAuth::Optional, true), (ClientAuth::Required, false)]
    {
        let result = handshake(server_config(&ours, client_auth, ExpectedPeer::OwnTrustDomain, H2), anonymous.clone());
        assert_eq!(result.is_ok(), accepted, "{client_auth:?}: {:?}", result.err());
    }
}

#[test]
fn a_server_without_a_certificate_yet_rejects() {
    let test_ca = TestCa::new("cluster.local");
    let bare = Credentials::new(test_ca.bundle(), None).unwrap();
    let server = server_config(&bare, ClientAuth::None, ExpectedPeer::OwnTrustDomain, H2);
    let client = any_client(&test_ca.credentials("client"));
    assert!(handshake(server.clone(), client.clone()).is_err());
    bare.replace(test_ca.bundle(), Some(&test_ca.svid("server"))).unwrap();
    assert!(handshake(server, client).is_ok());
}

#[test]
fn new_credentials_apply_from_the_next_handshake() {
    let old = TestCa::new("cluster.local");
    let new = TestCa::new("cluster.local");
    let server = old.credentials("server");
    let client = old.credentials("client");
    let server_config = server_config(&server, ClientAuth::Required, ExpectedPeer::OwnTrustDomain, H2);
    let client_config = any_client(&client);
    let connect = || handshake(server_config.clone(), client_config.clone());
    connect().unwrap();

    server.replace(new.bundle(), Some(&new.svid("server"))).unwrap();
    assert!(connect().is_err(), "the client still trusts the old root only, and no session is resumed");

    client.replace(new.bundle(), Some(&new.svid("renewed"))).unwrap();
    let (server, _client) = connect().unwrap();
    assert_eq!(peer_id(server.peer_certificates().unwrap()), Ok(new.id("renewed")));
}

#[test]
fn two_roots_are_trusted_at_once_during_a_rotation() {
    let old = TestCa::new("cluster.local");
    let new = TestCa::new("cluster.local");
    let both = TrustBundle::from_pem((old.pem() + &new.pem()).as_bytes()).unwrap();
    let client = any_client(&Credentials::new(both, None).unwrap());
    for test_ca in [&old, &new] {
        handshake(
            server_config(&test_ca.credentials("server"), ClientAuth::None, ExpectedPeer::OwnTrustDomain, H2),
            client.clone(),
        )
        .unwrap();
    }
}

#[test]
fn a_certificate_is_verified_against_the_roots_of_the_trust_domain_that_it_names() {
    let a = TestCa::new("a");
    let b = TestCa::new("b");
    let mut bundles = TrustBundles::from(a.bundle());
    bundles.insert(b.bundle());
    let ours = Credentials::new(bundles, Some(a.svid("ours"))).unwrap();
    let as_server = |issued, expect| handshake(unchecked_server(issued), client_config(&ours, expect, H2)).map(drop);
    let as_client = |issued, expect| {
        let server = server_config(&ours, ClientAuth::Required, expect, H2);
        handshake(server, unchecked_client(issued, &ours)).map(drop)
    };

    let names = |id: &'static str| move |params: &mut CertificateParams| params.subject_alt_names = vec![uri(id)];
    let own = a.issue("theirs", |_| ());
    let federated = b.issue("theirs", |_| ());
    let a_by_b = b.issue("x", names("spiffe://a/any/path"));
    let b_by_a = a.issue("x", names("spiffe://b/any/path"));
    let b_by_b = b.issue("x", names("spiffe://b/any/path"));
    for (case, issued, accepted) in [
        ("own", &own, true),
        ("federated", &federated, true),
        ("of any path", &b_by_b, true),
        ("a's name by b's root", &a_by_b, false),
        ("b's name by a's root", &b_by_a, false),
    ] {
        for outcome in
            [as_server(issued, ExpectedPeer::AnyTrustDomain), as_client(issued, ExpectedPeer::AnyTrustDomain)]
        {
            assert_eq!(outcome.is_ok(), accepted, "{case}: {outcome:?}");
        }
    }

    let only = |id| ExpectedPeer::OneOf(vec![id]);
    assert!(as_server(&federated, only(b.id("theirs"))).is_ok() && as_client(&federated, only(b.id("theirs"))).is_ok());
    assert!(
        as_server(&federated, only(a.id("theirs"))).is_err() && as_client(&federated, only(a.id("theirs"))).is_err()
    );
    for rejected in
        [as_server(&federated, ExpectedPeer::OwnTrustDomain), as_client(&federated, ExpectedPeer::OwnTrustDomain)]
    {
        assert!(format!("{rejected:?}").contains("TrustDomain"), "{rejected:?}");
    }
}

#[test]
fn a_federated_trust_domain_may_rotate_its_root() {
    let ours = TestCa::new("a");
    let old = TestCa::new("b");
    let new = TestCa::new("b");
    let mut bundles = TrustBundles::from(ours.bundle());
    bundles.insert(old.bundle());
    let credentials = Credentials::new(bundles.clone(), None).unwrap();
    let client = client_config(&credentials, ExpectedPeer::AnyTrustDomain, H2);
    let accepts = |test_ca: &TestCa| {
        let server = server_config(&test_ca.credentials("s"), ClientAuth::None, ExpectedPeer::OwnTrustDomain, H2);
        handshake(server, client.clone()).is_ok()
    };
    assert!(accepts(&ours) && accepts(&old) && !accepts(&new));
    bundles.insert(TrustBundle::from_pem((old.pem() + &new.pem()).as_bytes()).unwrap());
    credentials.replace(bundles.clone(), None).unwrap();
    assert!(accepts(&ours) && accepts(&old) && accepts(&new));
    bundles.insert(new.bundle());
    credentials.replace(bundles, None).unwrap();
    assert!(accepts(&ours) && !accepts(&old) && accepts(&new));
}
