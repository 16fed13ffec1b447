use std::{
    fs,
    os::unix::fs::{PermissionsExt, symlink},
    path::Path,
};

use super::*;
use crate::{
    Time,
    testing::{TestCa, empty_key_store, encodings_of, trust_domain},
};

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

#[test]
fn keys_are_generated_once() {
    let (_dir, keys) = empty_key_store();
    assert!(!keys.exists());
    let first = keys.create(&trust_domain(), Time::now()).unwrap();
    assert!(keys.exists());
    let again = keys.create(&trust_domain(), Time::now().saturating_add(Duration::from_hours(1))).unwrap();
    assert_eq!(first, again, "an interrupted bootstrap is resumed");
    let other = types::TrustDomain::parse("other").unwrap();
    assert!(matches!(keys.create(&other, Time::now()), Err(CaError::TrustDomain { .. })));
}

#[test]
fn leftovers_of_an_interrupted_bootstrap_are_replaced() {
    let (dir, keys) = empty_key_store();
    let leftover = dir.path().join("ca.new");
    fs::create_dir(&leftover).unwrap();
    fs::write(leftover.join("root.der"), "half").unwrap();
    keys.create(&trust_domain(), Time::now()).unwrap();
    assert!(!leftover.exists());
}

#[test]
fn files_are_accessible_only_to_the_owner() {
    let setup = TestCa::new();
    let modes = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    let dir = setup.dir.path().join("ca");
    assert_eq!(modes(&dir), 0o700);
    assert_eq!(modes(&setup.dir.path().join("kek")), 0o600);
    let files: Vec<_> = fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert_eq!(files.len(), 4);
    for file in files {
        assert_eq!(modes(&file), 0o600, "{}", file.display());
    }
}

#[test]
fn files_that_other_users_can_access_are_rejected() {
    for (name, mode) in [("ca", 0o755), ("ca", 0o710), ("kek", 0o644), ("kek", 0o620), ("ca/issuing.key.sealed", 0o604)]
    {
        let setup = TestCa::new();
        set_mode(&setup.dir.path().join(name), mode);
        let error = CaSigner::open(&setup.keys, setup.ca_log.clone()).unwrap_err();
        assert!(matches!(&error, CaError::Mode { mode: found, .. } if *found == mode), "{name}: {error}");
    }
}

#[test]
fn symlinks_corruption_and_the_wrong_key_are_rejected() {
    type Corruption = fn(&Path);
    let cases: [(&str, Corruption); 6] = [
        ("a symlink to a key", |dir| {
            fs::rename(dir.join("ca/issuing.key.sealed"), dir.join("elsewhere")).unwrap();
            symlink(dir.join("elsewhere"), dir.join("ca/issuing.key.sealed")).unwrap();
        }),
        ("a flipped bit", |dir| {
            let path = dir.join("ca/issuing.key.sealed");
            let mut bytes = fs::read(&path).unwrap();
            *bytes.last_mut().unwrap() ^= 1;
            fs::write(path, bytes).unwrap();
        }),
        ("a truncated file", |dir| fs::write(dir.join("ca/issuing.key.sealed"), "meshstore-sealed-1\n").unwrap()),
        ("another secret in its place", |dir| {
            fs::copy(dir.join("ca/shared.key.sealed"), dir.join("ca/issuing.key.sealed")).map(|_| ()).unwrap();
        }),
        ("another key-encryption key", |dir| fs::write(dir.join("kek"), [1; 32]).unwrap()),
        ("a short key-encryption key", |dir| fs::write(dir.join("kek"), [1; 31]).unwrap()),
    ];
    for (case, corrupt) in cases {
        let setup = TestCa::new();
        corrupt(setup.dir.path());
        let error = CaSigner::open(&setup.keys, setup.ca_log.clone());
        assert!(error.is_err(), "{case}");
    }
}

#[test]
fn a_damaged_certificate_fails_the_check() {
    let setup = TestCa::new();
    for name in ["root.der", "issuing.der"] {
        let path = setup.dir.path().join("ca").join(name);
        let intact = fs::read(&path).unwrap();
        for offset in [0, intact.len() / 2, intact.len() - 1] {
            let mut damaged = intact.clone();
            damaged[offset] ^= 1;
            fs::write(&path, damaged).unwrap();
            assert!(setup.keys.check().unwrap_err().to_string().contains(name), "{name} at {offset}");
        }
        fs::write(&path, intact).unwrap();
        setup.keys.check().unwrap();
    }
}

#[test]
fn an_entry_without_a_certificate_is_not_signed() {
    let setup = TestCa::new();
    let ca = CaSigner::open(&setup.keys, setup.ca_log.clone()).unwrap();
    for leaf_index in [0, 1, u64::MAX] {
        let leaf_index = LeafIndex::new(leaf_index);
        assert!(matches!(ca.sign(leaf_index), Err(SignError::NotIssued(_))), "{leaf_index}");
    }
}

#[tokio::test]
async fn an_entry_for_another_issuing_key_is_not_signed() {
    let setup = TestCa::new();
    let other = TestCa::new();
    let admin = types::SpiffeId::admin(trust_domain());
    let issued = setup.issuer.issue_internal(admin, vec![], vec![], Duration::from_hours(1)).await.unwrap();
    let other_signer = CaSigner::open(&other.keys, setup.ca_log.clone()).unwrap();
    assert!(matches!(other_signer.sign(issued.certificate().record.leaf_index), Err(SignError::NotOurKey)));
}

#[tokio::test]
async fn private_keys_do_not_leak() {
    let setup = TestCa::new();
    let admin = types::SpiffeId::admin(trust_domain());
    let issued = setup.issuer.issue_internal(admin, vec![], vec![], Duration::from_hours(1)).await.unwrap();
    let ca = CaSigner::open(&setup.keys, setup.ca_log.clone()).unwrap();
    let issuing = setup.keys.issuing_key().unwrap().pkcs8;
    let ours = rustls::pki_types::pem::PemObject::from_pem_slice(issued.key_pem().as_bytes());
    let ours: rustls::pki_types::PrivatePkcs8KeyDer<'_> = ours.unwrap();

    let mut seen: Vec<Vec<u8>> = setup.log.rows().into_iter().flat_map(|(key, value)| [key, value]).collect();
    seen.push(format!("{ca:?} {issued:?} {:?} {:?}", setup.keys, issued.certificate()).into_bytes());
    for file in fs::read_dir(setup.dir.path().join("ca")).unwrap() {
        seen.push(fs::read(file.unwrap().path()).unwrap());
    }
    for encoding in [encodings_of(&issuing), encodings_of(ours.secret_pkcs8_der())].concat() {
        assert!(!seen.iter().any(|bytes| bytes.windows(encoding.len()).any(|window| window == encoding)));
    }
}

#[test]
fn encrypted_values_decrypt_only_under_their_name_and_by_their_ca() {
    let setup = TestCa::new();
    let other = TestCa::new();
    let ca = CaSigner::open(&setup.keys, setup.ca_log.clone()).unwrap();
    let encrypted = ca.encrypt("shop", b"a private key").unwrap();
    assert!(!encrypted.windows(7).any(|part| part == b"private"));
    assert_ne!(encrypted, ca.encrypt("shop", b"a private key").unwrap());
    let again = CaSigner::open(&setup.keys, setup.ca_log.clone()).unwrap();
    assert_eq!(again.decrypt("shop", &encrypted).unwrap()[..], b"a private key"[..]);
    let other = CaSigner::open(&other.keys, other.ca_log.clone()).unwrap();
    let rejected = [
        again.decrypt("mine", &encrypted),
        again.decrypt("shop", &encrypted[..encrypted.len() - 1]),
        again.decrypt("shop", b"short"),
        other.decrypt("shop", &encrypted),
    ];
    assert!(rejected.iter().all(Result::is_err));
}
