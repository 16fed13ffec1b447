//! OpenSSL acts as the company's CA, and verifies what the mesh issues.

use std::{fs, process::Command, sync::Arc, time::SystemTime};

use super::*;
use crate::{
    CaLogCommand, CaPhase, Certificate, IssueError, Issuer, Limits, Rejection, RevocationTarget, RotationStep,
    issuer::Verifier,
    testing::{TestCa, TestLog, csr, empty_key_store, id, trust_domain},
};

const P256: &str = "ecparam -genkey -name prime256v1";
/// The extensions of `tools/certs/common.mk` in Istio.
const ISTIO: &str = "basicConstraints=critical,CA:true,pathlen:0
keyUsage=critical,digitalSignature,nonRepudiation,keyEncipherment,keyCertSign
subjectAltName=DNS:istiod.istio-system.svc";
const CA: &str = "basicConstraints=critical,CA:true\nkeyUsage=critical,keyCertSign";

struct ExternalPki(tempfile::TempDir);

impl ExternalPki {
    fn new() -> Self {
        let pki = Self(tempfile::tempdir().unwrap());
        pki.openssl(&format!("{P256} -out root.key"));
        pki.openssl("req -x509 -key root.key -subj /CN=root -days 2 -out root.pem");
        pki
    }

    fn try_openssl(&self, arguments: &str) -> std::process::Output {
        Command::new("openssl").args(arguments.split(' ')).current_dir(self.0.path()).output().unwrap()
    }

    fn openssl(&self, arguments: &str) {
        let output = self.try_openssl(arguments);
        assert!(output.status.success(), "{arguments}: {output:?}");
    }

    fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.0.path().join(name)).unwrap()
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::write(self.0.path().join(name), content).unwrap();
    }

    /// Signs `NAME.csr`, for longer than the root is valid.
    fn sign(&self, name: &str, parent: &str, flags: &str) -> ExternalCa {
        self.openssl(&format!(
            "x509 -req -in {name}.csr -CA {parent}.pem -CAkey {parent}.key -days 9 -out {name}.pem {flags}"
        ));
        let cert_chain = [name, parent].map(|one| self.read(&format!("{one}.pem"))).concat();
        ExternalCa { cert_chain: cert_chain.into(), root_cert: self.read("root.pem").into(), key: Bytes::new() }
    }

    fn intermediate(&self, name: &str, parent: &str, generate: &str, extensions: &str) -> ExternalCa {
        let key = self.try_openssl(generate).stdout;
        self.write(&format!("{name}.key"), &key);
        self.write("extensions", extensions);
        self.openssl(&format!("req -new -key {name}.key -subj /CN={name} -out {name}.csr"));
        ExternalCa { key: key.into(), ..self.sign(name, parent, "-extfile extensions") }
    }
}

async fn activate(issuer: &Issuer, external: ExternalCa) {
    issuer.plug_in(external, String::new()).await.unwrap();
    let prepared = issuer.ca_log().trusted_cas().unwrap().pop().unwrap();
    issuer.advance_rotation(prepared.issuer_key_id, RotationStep::Activate, String::new()).await.unwrap();
}

async fn issue(issuer: &Issuer, spiffe_id: SpiffeId) -> Result<Certificate, IssueError> {
    Ok(issuer.issue_internal(spiffe_id, vec![], vec![], Duration::from_hours(100)).await?.certificate().clone())
}

fn is_trusted(issuer: &Issuer, certificate: &Certificate) -> bool {
    let bundle = TrustBundle::from_pem(issuer.trust_bundle().unwrap().roots.as_bytes()).unwrap();
    let chain = tls::certificates(certificate.presented_chain_pem().as_bytes(), "").unwrap();
    bundle.verify_chain(&chain, SystemTime::now()).is_ok()
}

#[tokio::test]
async fn a_chain_may_have_any_order_and_contain_its_root() {
    let pki = ExternalPki::new();
    pki.intermediate("policy", "root", P256, CA);
    let key = pki.intermediate("mesh", "policy", P256, ISTIO).key;
    for order in [["root", "policy", "mesh"], ["policy", "mesh", "root"]] {
        let TestCa { issuer, .. } = &TestCa::new();
        let cert_chain = order.map(|name| pki.read(&format!("{name}.pem"))).concat().into();
        activate(issuer, ExternalCa { cert_chain, key: key.clone(), ..ExternalCa::default() }).await;
        pki.write("leaf.pem", issue(issuer, id("default", "a")).await.unwrap().presented_chain_pem());
        pki.openssl("verify -CAfile root.pem -untrusted leaf.pem leaf.pem");
    }
}

#[tokio::test]
async fn a_pending_csr_hides_no_certificate() {
    let TestCa { issuer, .. } = &TestCa::new();
    let record = issue(issuer, id("default", "a")).await.unwrap().record;
    issuer.ca_csr().await.unwrap();
    assert_eq!(issuer.ca_log().in_use(record.issuer_key_id).unwrap(), [record]);
}

#[tokio::test]
async fn each_type_of_key_signs_certificates_crls_jwts_and_tree_heads() {
    let pki = ExternalPki::new();
    let TestCa { issuer, .. } = &TestCa::new();
    pki.intermediate("policy", "root", P256, &format!("{CA}\nnameConstraints=critical,permitted;URI:.local"));
    let mut previous = issue(issuer, id("default", "a")).await.unwrap();
    for generate in ["genrsa -traditional 4096", "genrsa 2048", "ecparam -genkey -name secp384r1", P256] {
        activate(issuer, pki.intermediate("mesh", "policy", generate, ISTIO)).await;
        let leaf = issue(issuer, id("default", "a")).await.unwrap();
        assert!(leaf.record.not_after.since(Time::now()) <= Duration::from_hours(48), "it expires with the root");
        pki.write("leaf.pem", leaf.presented_chain_pem());
        pki.openssl("verify -CAfile root.pem -untrusted leaf.pem leaf.pem");

        let admin = SpiffeId::admin(trust_domain());
        issuer.revoke(RevocationTarget::Serial(leaf.record.serial), "a test".to_owned(), &admin).await.unwrap();
        let bundle = issuer.trust_bundle().unwrap();
        pki.write("bundle.pem", bundle.roots + &bundle.crls);
        let output = pki.try_openssl("verify -crl_check -CAfile bundle.pem -untrusted leaf.pem leaf.pem");
        assert!(String::from_utf8_lossy(&output.stderr).contains("certificate revoked"), "{output:?}");

        issuer.prove(Verifier::Administrator, None, 0).await.unwrap().tree_head.verify(&leaf.roots).unwrap();
        issuer.issue_jwt_svid(&admin, None, &admin, vec!["db".to_owned()], None).await.unwrap();
        let keys: jsonwebtoken::jwk::JwkSet = serde_json::from_str(&issuer.bundle().unwrap()).unwrap();
        assert_eq!(keys.keys.len(), 4, "a root and a JWT key of both CAs");

        assert!(is_trusted(issuer, &previous));
        issuer.advance_rotation(previous.record.issuer_key_id, RotationStep::Remove, String::new()).await.unwrap();
        assert!(
            is_trusted(issuer, &leaf) && !is_trusted(issuer, &previous),
            "although both have the same subject and root"
        );
        previous = leaf;
    }
}

#[tokio::test]
async fn the_csr_stays_until_its_certificate_is_plugged_in() {
    let pki = ExternalPki::new();
    let TestCa { issuer, .. } = &TestCa::new();
    let request = issuer.ca_csr().await.unwrap();
    assert_eq!(issuer.ca_csr().await.unwrap(), request);
    pki.write("mesh.csr", &request);
    let sign = || pki.sign("mesh", "root", "-copy_extensions copy");
    activate(issuer, sign()).await;
    assert!(is_trusted(issuer, &issuer.renew(id("default", "a"), None, csr(), None).await.unwrap()));
    assert_ne!(issuer.ca_csr().await.unwrap(), request);
    assert!(matches!(issuer.plug_in(sign(), String::new()).await, Err(IssueError::PlugIn(PlugInError::KeyInUse))));
}

#[tokio::test]
async fn an_unusable_ca_is_rejected_with_the_reason() {
    let pki = ExternalPki::new();
    let setup = TestCa::new();
    setup.issuer.ca_csr().await.unwrap();
    let with = |extensions: &str| pki.intermediate("mesh", "root", P256, extensions);
    let sibling = pki.intermediate("sibling", "root", P256, ISTIO);
    let before = setup.log.rows();
    for (external, reason) in [
        (with("basicConstraints=CA:false"), "\"CN=mesh\" is not a CA"),
        (with("basicConstraints=CA:true\nkeyUsage=cRLSign"), "keyCertSign"),
        (with(&format!("{CA}\nsubjectKeyIdentifier=none")), "subjectKeyIdentifier"),
        (with(&format!("{CA}\nextendedKeyUsage=serverAuth")), "clientAuth"),
        (with(&format!("{CA}\nnameConstraints=permitted;URI:example.com")), "must permit URI:cluster.local"),
        (with(&format!("{CA}\nnameConstraints=excluded;URI:.local")), "must permit URI:cluster.local"),
        (pki.sign("mesh", "root", "-extfile extensions -days 0"), "is valid only until"),
        (pki.intermediate("mesh", "sibling", P256, CA), "\"CN=sibling\" needs a pathlen of at least 1"),
        (pki.intermediate("mesh", "root", "genrsa 1024", CA), "2048 to 8192 bits"),
        (pki.intermediate("mesh", "root", "genpkey -algorithm ed25519", CA), "P-256 or P-384"),
        (ExternalCa { root_cert: ExternalPki::new().read("root.pem").into(), ..with(CA) }, "neither the given root"),
        (ExternalCa { key: sibling.key, ..with(CA) }, "is not the key of"),
        (ExternalCa { key: Bytes::new(), ..with(CA) }, "not for the pending CSR"),
        (ExternalCa { cert_chain: tls::certificate_pem(b"x").into(), ..with(CA) }, "malformed"),
    ] {
        let error = setup.issuer.plug_in(external, String::new()).await.unwrap_err().to_string();
        assert!(error.contains(reason), "{reason}: {error}");
    }
    assert_eq!(setup.log.rows(), before);
}

#[tokio::test]
async fn an_expired_ca_issues_only_what_is_needed_to_replace_it() {
    let setup = TestCa::new();
    activate(&setup.issuer, ExternalPki::new().intermediate("mesh", "root", P256, ISTIO)).await;
    let time = setup.ca_log.active_ca().unwrap().unwrap().issuer_not_after;
    setup.log.apply(vec![CaLogCommand::Tick { time }; 49]);
    let refused = issue(&setup.issuer, id("default", "a")).await;
    assert!(matches!(refused, Err(IssueError::Rejected(Rejection::IssuerExpires(_)))), "{refused:?}");
    let admin = issue(&setup.issuer, SpiffeId::admin(trust_domain())).await.unwrap();
    assert_eq!(admin.record.not_after.since(time), Duration::from_hours(1));
}

#[tokio::test]
async fn a_joined_member_has_the_ca_on_disk_for_the_restore_of_an_older_ca_log() {
    let setup = TestCa::new();
    let first = setup.ca_log.ca_init().unwrap().unwrap();
    activate(&setup.issuer, ExternalPki::new().intermediate("mesh", "root", "genrsa 2048", ISTIO)).await;
    let trusted = setup.ca_log.trusted_cas().unwrap();
    let persist = |keys| CaSigner::open(keys, setup.ca_log.clone()).unwrap().persist_active(keys, &trusted).unwrap();
    persist(&setup.keys);
    let (_dir, joined) = empty_key_store();
    joined.import(&setup.keys.export().unwrap()).unwrap();
    persist(&joined);
    joined.check().unwrap();
    let (bundle, admin) = crate::recovery_credential(&joined, Time::now()).unwrap();
    bundle.verify_chain(admin.chain(), SystemTime::now()).unwrap();
    assert_eq!(bundle.roots().len(), 2, "the server still presents a certificate of the first CA");

    let (log, ca_log) = TestLog::new();
    log.apply_one(CaLogCommand::CaInit(first)).unwrap();
    let signer = Arc::new(CaSigner::open(&joined, ca_log.clone()).unwrap());
    Issuer::new(Arc::new(log), ca_log.clone(), signer, Limits::default()).adopt_newer_ca(&joined).await.unwrap();
    let adopted = ca_log.trusted_cas().unwrap().remove(0);
    assert_eq!((adopted.phase, adopted.issuer_not_after), (CaPhase::Active, trusted[1].issuer_not_after));
    assert_eq!(adopted.plugged_in, trusted[1].plugged_in);
}

#[tokio::test]
async fn only_a_self_signed_ca_is_rotated_automatically() {
    let setup = TestCa::with(Limits { ca_ttl: Duration::ZERO, ..Limits::default() });
    let is_due = || setup.issuer.is_due(&setup.ca_log.active_ca().unwrap().unwrap()).is_some();
    assert!(is_due());
    activate(&setup.issuer, ExternalPki::new().intermediate("mesh", "root", P256, ISTIO)).await;
    assert!(!is_due());
}
