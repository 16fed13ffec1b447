use std::{
    fs,
    path::PathBuf,
    time::{Duration, SystemTime},
};

use rcgen::{CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::{ClientConnection, Error, ProtocolVersion, ServerConnection};

use super::{
    server::{CHECK_INTERVAL, ReloadingFiles},
    *,
};
use crate::{Policy, Version, testing::handshake};

struct Ca(CertifiedIssuer<'static, KeyPair>);

impl Ca {
    fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        Self(CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap())
    }

    /// Writes NAME.crt and NAME.key for a host.
    fn write(&self, dir: &Path, name: &str, host: &str) -> ServerFiles {
        self.write_with_serial(dir, name, host, 1)
    }

    fn write_with_serial(&self, dir: &Path, name: &str, host: &str, serial: u64) -> ServerFiles {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec![host.to_owned()]).unwrap();
        if host.contains("://") {
            params.subject_alt_names = vec![crate::testing::uri(host)];
        }
        params.serial_number = Some(serial.into());
        params.distinguished_name.push(rcgen::DnType::CommonName, host);
        let files = ServerFiles::new(dir.join(format!("{name}.crt")), dir.join(format!("{name}.key")));
        fs::write(&files.certificates[0].cert, params.signed_by(&key, &self.0).unwrap().pem()).unwrap();
        fs::write(&files.certificates[0].key, key.serialize_pem()).unwrap();
        files
    }

    /// A CRL with one certificate.
    fn revoke(&self, serial: u64) -> String {
        let now = SystemTime::now();
        let revoked = rcgen::RevokedCertParams {
            serial_number: serial.into(),
            revocation_time: now.into(),
            reason_code: None,
            invalidity_date: None,
        };
        let list = rcgen::CertificateRevocationListParams {
            this_update: now.into(),
            next_update: (now + Duration::from_hours(1)).into(),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: vec![revoked],
            key_identifier_method: rcgen::KeyIdMethod::Sha256,
        };
        list.signed_by(&self.0).unwrap().pem().unwrap()
    }

    fn write_root(&self, dir: &Path) -> PathBuf {
        let path = dir.join("ca.crt");
        fs::write(&path, self.0.pem()).unwrap();
        path
    }
}

type Handshake = Result<(ServerConnection, ClientConnection), Error>;

/// Whether `server`, whose CA is in the file `root`, accepts a client with this certificate.
fn accepts(server: &Arc<rustls::ServerConfig>, root: &Path, client: Option<&ServerFiles>) -> bool {
    let identity = client.map(|files| (&*files.certificates[0].cert, &*files.certificates[0].key));
    let client = client_config(&ServerVerification::File(root.to_owned()), identity, &[]).unwrap();
    handshake(server.clone(), client).is_ok()
}

#[test]
fn a_server_is_verified_by_a_uri_san_and_its_ca() {
    let ca = Ca::new();
    let other_ca = Ca::new();
    let dir = tempfile::tempdir().unwrap();
    let client = client_config_for(
        &["spiffe://a/b".to_owned()],
        &ServerVerification::File(ca.write_root(dir.path())),
        None,
        &[],
    );
    let client = client.unwrap();
    for (issuer, name, accepted) in [
        (&ca, "spiffe://a/b", true),
        (&ca, "spiffe://a/c", false),
        (&ca, "not-checked.example", false),
        (&other_ca, "spiffe://a/b", false),
    ] {
        let server = server_config(issuer.write(dir.path(), "server", name), &Policy::default(), &[]).unwrap();
        assert_eq!(handshake(server, client.clone()).is_ok(), accepted, "{name}");
    }
}

#[test]
fn a_server_is_verified_by_its_host_name() {
    let ca = Ca::new();
    let dir = tempfile::tempdir().unwrap();
    let root = ServerVerification::File(ca.write_root(dir.path()));
    for (host, accepted) in [("not-checked.example", true), ("other.example", false)] {
        let server = server_config(ca.write(dir.path(), "server", host), &Policy::default(), &[]).unwrap();
        let result: Handshake = handshake(server, client_config(&root, None, &[]).unwrap());
        assert_eq!(result.is_ok(), accepted, "{host}");
    }
}

#[test]
fn a_self_signed_certificate_that_is_trusted_must_match_the_host_name() {
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, host: &str, change: fn(&mut CertificateParams)| {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec![host.to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        change(&mut params);
        let files = ServerFiles::new(dir.path().join(format!("{name}.crt")), dir.path().join(format!("{name}.key")));
        fs::write(&files.certificates[0].cert, params.self_signed(&key).unwrap().pem()).unwrap();
        fs::write(&files.certificates[0].key, key.serialize_pem()).unwrap();
        files
    };
    let good = write("good", "not-checked.example", |_| {});
    let foreign = write("foreign", "not-checked.example", |_| {});
    let other = write("other", "other.example", |_| {});
    let old =
        write("old", "not-checked.example", |params| params.not_after = params.not_before + Duration::from_secs(1));
    for (server, trusted, accepted) in
        [(&good, &good, true), (&foreign, &good, false), (&other, &other, false), (&old, &old, false)]
    {
        let config = server_config(server.clone(), &Policy::default(), &[]).unwrap();
        let client = client_config(&ServerVerification::File(trusted.certificates[0].cert.clone()), None, &[]).unwrap();
        let outcome: Handshake = handshake(config, client);
        assert_eq!(outcome.is_ok(), accepted, "{server:?}");
    }
}

#[test]
fn the_trusted_roots_are_configurable() {
    let ca = Ca::new();
    let dir = tempfile::tempdir().unwrap();
    let server = server_config(ca.write(dir.path(), "server", "other.example"), &Policy::default(), &[]).unwrap();
    let connect =
        |verification| -> Handshake { handshake(server.clone(), client_config(&verification, None, &[]).unwrap()) };
    assert!(connect(ServerVerification::Insecure).is_ok());
    assert!(connect(ServerVerification::File(ca.write_root(dir.path()))).is_err());
}

#[test]
fn a_client_ca_requires_certificates_that_it_issued() {
    let ca = Ca::new();
    let dir = tempfile::tempdir().unwrap();
    let root = ca.write_root(dir.path());
    let files = ServerFiles { client_ca: Some(root.clone()), ..ca.write(dir.path(), "server", "not-checked.example") };
    let server = server_config(files, &Policy::default(), &[]).unwrap();
    let ours = ca.write(dir.path(), "ours", "a");
    let theirs = Ca::new().write(dir.path(), "theirs", "b");
    assert!(accepts(&server, &root, Some(&ours)));
    assert!(!accepts(&server, &root, Some(&theirs)));
    assert!(!accepts(&server, &root, None));
}

#[test]
fn a_client_with_a_revoked_certificate_is_rejected() {
    let ca = Ca::new();
    let dir = tempfile::tempdir().unwrap();
    let root = ca.write_root(dir.path());
    let crl = dir.path().join("clients.crl");
    fs::write(&crl, ca.revoke(7)).unwrap();
    let files = ca.write(dir.path(), "server", "not-checked.example");
    let files = ServerFiles { client_ca: Some(root.clone()), client_crl: Some(crl), ..files };
    let server = server_config(files, &Policy::default(), &[]).unwrap();
    for (serial, accepted) in [(7, false), (8, true)] {
        let client = ca.write_with_serial(dir.path(), "client", "a", serial);
        assert_eq!(accepts(&server, &root, Some(&client)), accepted, "{serial}");
    }
}

#[test]
fn a_client_must_have_one_of_the_listed_sans() {
    let ca = Ca::new();
    let dir = tempfile::tempdir().unwrap();
    let root = ca.write_root(dir.path());
    let allowed_hostnames = vec!["a.example".to_owned(), "10.0.0.1".to_owned()];
    let files = ca.write(dir.path(), "server", "not-checked.example");
    let files = ServerFiles { client_ca: Some(root.clone()), allowed_hostnames, ..files };
    let server = server_config(files, &Policy::default(), &[]).unwrap();
    for (name, accepted) in [("a.example", true), ("b.example", false), ("10.0.0.1", true)] {
        let client = ca.write(dir.path(), "client", name);
        assert_eq!(accepts(&server, &root, Some(&client)), accepted, "{name}");
    }
}

#[test]
fn a_client_must_have_one_of_the_common_names_listed() {
    let ca = Ca::new();
    let dir = tempfile::tempdir().unwrap();
    let root = ca.write_root(dir.path());
    let allowed_common_names = vec!["a.example".to_owned(), "b.example".to_owned()];
    let files = ca.write(dir.path(), "server", "not-checked.example");
    let files = ServerFiles { client_ca: Some(root.clone()), allowed_common_names, ..files };
    let server = server_config(files, &Policy::default(), &[]).unwrap();
    for (name, accepted) in [("a.example", true), ("b.example", true), ("c.example", false), ("a.example.c", false)] {
        let client = ca.write(dir.path(), "client", name);
        assert_eq!(accepts(&server, &root, Some(&client)), accepted, "{name}");
    }
}

#[test]
fn only_allowed_versions_are_negotiated() {
    let ca = Ca::new();
    let dir = tempfile::tempdir().unwrap();
    let root = ca.write_root(dir.path());
    let files = ca.write(dir.path(), "server", "not-checked.example");
    let client = client_config(&ServerVerification::File(root), None, &[]).unwrap();
    for (min, max, negotiated) in [
        (Version::Tls12, Version::Tls12, ProtocolVersion::TLSv1_2),
        (Version::Tls12, Version::Tls13, ProtocolVersion::TLSv1_3),
        (Version::Tls13, Version::Tls13, ProtocolVersion::TLSv1_3),
    ] {
        let policy = Policy { min, max, ..Policy::default() };
        let server = server_config(files.clone(), &policy, &[]).unwrap();
        let (server, _) = handshake(server, client.clone()).unwrap();
        assert_eq!(server.protocol_version(), Some(negotiated), "{min:?} to {max:?}");
    }
}

#[test]
fn changed_files_are_reloaded_and_bad_ones_are_not_used() {
    let ca = Ca::new();
    let dir = tempfile::tempdir().unwrap();
    let files = ca.write(dir.path(), "server", "old.example");
    let reloading = ReloadingFiles::load(files.clone()).unwrap();
    let presented = || reloading.current().certificates.choose(None).unwrap();
    let first = presented();
    assert!(Arc::ptr_eq(&first, &presented()));

    ca.write(dir.path(), "server", "a-rather-longer-name.example");
    expire_last_check(&reloading);
    let second = presented();
    assert!(!Arc::ptr_eq(&first, &second));

    fs::write(&files.certificates[0].key, "not a key").unwrap();
    expire_last_check(&reloading);
    assert!(Arc::ptr_eq(&second, &presented()));

    ca.write(dir.path(), "server", "yet-another.example");
    expire_last_check(&reloading);
    assert!(!Arc::ptr_eq(&second, &presented()));
}

/// Makes the next handshake check the files again.
fn expire_last_check(reloading: &ReloadingFiles) {
    reloading.seen.lock().at -= CHECK_INTERVAL + Duration::from_secs(1);
}

#[test]
fn sni_chooses_the_certificate() {
    let ca = Ca::new();
    let dir = tempfile::tempdir().unwrap();
    let hosts = ["shop.example", "*.api.example", "not-checked.example"];
    let files: Vec<_> = (0..).zip(hosts).map(|(n, host)| ca.write(dir.path(), &format!("{n}"), host)).collect();
    let certificates: Vec<_> = files.iter().flat_map(|files| files.certificates.clone()).collect();
    let loaded = ReloadingFiles::load(ServerFiles { certificates, ..files[0].clone() }).unwrap().current();
    for (host, expected) in [
        (Some("shop.example"), 0),
        (Some("a.api.example"), 1),
        (Some("not-checked.example"), 2),
        (Some("unknown.example"), 0),
        (None, 0),
    ] {
        let certificate = &files[expected].certificates[0];
        let expected = pem::certificates_in_file(&certificate.cert).unwrap();
        assert_eq!(loaded.certificates.choose(host).unwrap().cert, expected, "{host:?}");
    }

    let server = ServerFiles {
        certificates: vec![files[0].certificates[0].clone(), files[2].certificates[0].clone()],
        ..files[0].clone()
    };
    let client = client_config(&ServerVerification::File(ca.write_root(dir.path())), None, &[]).unwrap();
    let outcome: Handshake = handshake(server_config(server, &Policy::default(), &[]).unwrap(), client);
    outcome.unwrap();
}

#[test]
fn unusable_files_are_rejected_at_startup() {
    let ca = Ca::new();
    let dir = tempfile::tempdir().unwrap();
    let files = ca.write(dir.path(), "server", "a.example");
    let other = ca.write(dir.path(), "other", "b.example");
    let mixed = ServerFiles::new(files.certificates[0].cert.clone(), other.certificates[0].key.clone());
    assert!(server_config(mixed, &Policy::default(), &[]).is_err());
    let without_ca = ServerFiles { client_ca: Some(dir.path().join("absent")), ..files };
    assert!(server_config(without_ca, &Policy::default(), &[]).is_err());
}

#[test]
fn a_self_signed_certificate_is_kept_while_it_is_usable() {
    let dir = tempfile::tempdir().unwrap();
    let directory = dir.path().join("fixtures/client");
    let year = Duration::from_hours(365 * 24);
    let made = |hosts: &[&str], validity| {
        let hosts: Vec<_> = hosts.iter().map(|host| (*host).to_owned()).collect();
        let files = self_signed(&directory, &hosts, validity).unwrap();
        (fs::read(&files.certificates[0].cert).unwrap(), files)
    };
    let (first, files) = made(&["not-checked.example", "127.0.0.1"], year);
    let verification = ServerVerification::File(files.certificates[0].cert.clone());
    let server = server_config(files.clone(), &Policy::default(), &[]).unwrap();
    let (_, client): (ServerConnection, ClientConnection) =
        handshake(server, client_config(&verification, None, &[]).unwrap()).unwrap();
    assert!(!client.is_handshaking());
    pem::check_key_mode(&files.certificates[0].key).unwrap();

    assert_eq!(made(&["127.0.0.1"], year).0, first, "it has that SAN already");
    let second = made(&["127.0.0.1", "::1"], year / 100).0;
    assert_ne!(second, first, "there is another host");
    let third = made(&["127.0.0.1", "::1"], year).0;
    assert_ne!(third, second, "it expires within a month");
    fs::remove_file(&files.certificates[0].key).unwrap();
    assert_ne!(made(&["127.0.0.1", "::1"], year).0, third, "its key is missing");
    let rejected = self_signed(&directory, &["no host\u{e9}".to_owned()], year).unwrap_err();
    assert!(rejected.to_string().starts_with("cannot generate a certificate: "), "{rejected}");
}
