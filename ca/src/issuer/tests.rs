use std::{fs, process::Command};

use parking_lot::Mutex;

use super::*;
use crate::{
    KeyStore, RevocationTarget,
    ca_log::{AdvanceRotation, Outcome, RotationStep},
    testing::{TestCa, TestLog, ca_init, csr, csr_of, id, latest, time, trust_domain},
};

const LOCALHOST: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

fn service_account(name: &str) -> (Namespace, ServiceAccount) {
    (Namespace::parse("default").unwrap(), ServiceAccount::parse(name).unwrap())
}

async fn token(setup: &TestCa, name: &str) -> JoinToken {
    let (namespace, service_account) = service_account(name);
    setup.issuer.create_token(namespace, service_account, Labels::new(), None).await.unwrap().0
}

#[tokio::test]
async fn a_token_is_exchanged_for_a_certificate_once() {
    let setup = TestCa::new();
    let token = token(&setup, "reviews").await;
    let csr = csr();
    let first = setup.issuer.join(&token, LOCALHOST, csr.clone(), None).await.unwrap();
    assert_eq!(first.record.spiffe_id, id("default", "reviews"));
    assert_eq!(first.record.not_after.since(first.record.not_before), Duration::from_mins(24 * 60 + 3));
    let again = setup.issuer.join(&token, LOCALHOST, csr, None).await.unwrap();
    assert_eq!(first, again, "a retry after a lost response is idempotent");
    let other = setup.issuer.join(&token, LOCALHOST, crate::testing::csr(), None).await;
    assert!(matches!(other, Err(IssueError::Rejected(Rejection::TokenUsed))), "{other:?}");
}

#[tokio::test]
async fn one_of_concurrent_requests_with_a_token_wins() {
    let setup = TestCa::new();
    let token = token(&setup, "reviews").await;
    let mut requests = tokio::task::JoinSet::new();
    for _ in 0..8 {
        let issuer = setup.issuer.clone();
        let token = token.clone();
        requests.spawn(async move { issuer.join(&token, LOCALHOST, csr(), None).await.is_ok() });
    }
    let won = requests.join_all().await.into_iter().filter(|&won| won).count();
    assert_eq!((won, latest(&setup.ca_log, 10).len()), (1, 1));
}

#[tokio::test]
async fn unauthenticated_requests_never_reach_the_log() {
    let setup = TestCa::new();
    let before = setup.log.rows();
    let unknown_token = JoinToken::random().unwrap();
    let rejected = setup.issuer.join(&unknown_token, LOCALHOST, csr(), None).await;
    assert!(matches!(rejected, Err(IssueError::Rejected(Rejection::TokenUnknown))));
    let renewed = setup.issuer.renew(id("default", "a"), None, "no request".into(), None).await;
    assert!(matches!(renewed, Err(IssueError::Csr(CsrError::Malformed))));
    assert_eq!(setup.log.rows(), before);
}

#[tokio::test]
async fn only_the_public_key_of_a_csr_is_used() {
    let setup = TestCa::new();
    let mut params = rcgen::CertificateParams::new(vec!["admin.example".to_owned()]).unwrap();
    let admin = SpiffeId::admin(trust_domain()).to_string();
    params.subject_alt_names.push(rcgen::SanType::URI(admin.as_str().try_into().unwrap()));
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let csr = csr_of(&rcgen::KeyPair::generate().unwrap(), &params);
    let issued = setup.issuer.renew(id("default", "reviews"), None, csr, None).await.unwrap();
    for foreign in [&b"admin"[..], b"example"] {
        assert!(!issued.leaf.windows(foreign.len()).any(|window| window == foreign));
    }
}

#[tokio::test]
async fn lifetimes_are_clamped() {
    let setup = TestCa::new();
    for (requested, given) in [(Some(1), 60), (Some(3600), 3600), (Some(u64::MAX), 24 * 3600), (None, 24 * 3600)] {
        let requested = requested.map(Duration::from_secs);
        let record = setup.issuer.renew(id("default", "a"), None, csr(), requested).await.unwrap().record;
        assert_eq!(record.not_after.since(record.not_before).as_secs(), given + 180);
    }
    let (namespace, service_account) = service_account("a");
    let long =
        setup.issuer.create_token(namespace, service_account, Labels::new(), Some(Duration::from_hours(1000))).await;
    assert!(matches!(long, Err(IssueError::Invalid(_))));
}

#[tokio::test]
async fn an_overloaded_issuer_rejects_requests() {
    let setup = TestCa::with(Limits { certificate_requests_max: 0, ..Limits::default() });
    let rejected = setup.issuer.renew(id("default", "a"), None, csr(), None).await;
    assert!(matches!(rejected, Err(IssueError::Busy)));
}

#[tokio::test]
async fn each_identity_is_rate_limited_separately() {
    let limits = Limits { certificates_per_minute: 3, account_certificates_max: 2, ..Limits::default() };
    let setup = TestCa::with(limits);
    let renew = async |name, ttl| setup.issuer.renew(id("default", name), None, csr(), ttl).await.map(drop);
    let limit = |outcome| match outcome {
        Err(IssueError::RateLimited { limit, .. }) => limit,
        other => panic!("{other:?}"),
    };
    for _ in 0..2 {
        renew("greedy", None).await.unwrap();
    }
    let before = setup.log.rows();
    assert_eq!(limit(renew("greedy", None).await), "account-certificates-max");
    assert_eq!(limit(renew("greedy", None).await), "certificates-per-minute");
    assert_eq!(setup.log.rows(), before, "a rejection is not recorded");
    for _ in 0..3 {
        renew("brief", Some(Duration::from_mins(1))).await.expect("short-lived certificates are pruned early");
    }

    let unknown_token = JoinToken::random().unwrap();
    for rejected in ["", "", "", "certificates-per-minute"] {
        match setup.issuer.join(&unknown_token, LOCALHOST, csr(), None).await {
            Err(IssueError::Rejected(Rejection::TokenUnknown)) => assert_eq!(rejected, ""),
            other => assert_eq!(limit(other.map(drop)), rejected),
        }
    }
    let other = IpAddr::from([10, 0, 0, 1]);
    setup.issuer.join(&token(&setup, "reviews").await, other, csr(), None).await.expect("another address");
}

/// Rejects the first serial numbers that it is offered.
struct SerialCollisionLog {
    inner: Arc<TestLog>,
    rejections: Mutex<usize>,
}

#[tonic::async_trait]
impl Log for SerialCollisionLog {
    async fn propose(&self, command: CaLogCommand) -> Result<Outcome, LogError> {
        let mut rejections = self.rejections.lock();
        if *rejections > 0 {
            *rejections -= 1;
            return Ok(Err(Rejection::SerialTaken));
        }
        Ok(self.inner.apply_one(command))
    }

    async fn read_barrier(&self) -> Result<(), LogError> {
        Ok(())
    }
}

#[tokio::test]
async fn a_serial_number_collision_is_retried() {
    for (rejections, issued) in [(2, true), (3, false)] {
        let setup = TestCa::new();
        let log = Arc::new(SerialCollisionLog { inner: setup.log.clone(), rejections: Mutex::new(rejections) });
        let ca = Arc::new(CaSigner::open(&setup.keys, setup.ca_log.clone()).unwrap());
        let issuer = Issuer::new(log, setup.ca_log.clone(), ca, Limits::default());
        assert_eq!(issuer.renew(id("default", "a"), None, csr(), None).await.is_ok(), issued);
    }
}

#[tokio::test]
async fn the_ca_log_catches_up_with_the_clock() {
    let (log, ca_log) = TestLog::new();
    ca_log_clock::catch_up(&log, &ca_log, Time::now()).await.unwrap();
    assert_eq!(log.rows(), [], "no rows before the CA is initialized");
    log.apply_one(CaLogCommand::CaInit(ca_init())).unwrap();
    let now = ca_init().time.saturating_add(Duration::from_hours(100));
    ca_log_clock::catch_up(&log, &ca_log, now).await.unwrap();
    assert_eq!(ca_log.time().unwrap(), now);
    let soon = now.saturating_add(Duration::from_mins(9));
    ca_log_clock::catch_up(&log, &ca_log, soon).await.unwrap();
    assert_eq!(ca_log.time().unwrap(), now, "near enough");
    ca_log_clock::catch_up(&log, &ca_log, time(5)).await.unwrap();
    assert_eq!(ca_log.time().unwrap(), now);
}

/// Runs openssl and returns its output.
fn openssl(arguments: &[&str]) -> String {
    let output = Command::new("openssl").args(arguments).output().expect("openssl is installed");
    let text = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "openssl {arguments:?}: {text}");
    text
}

#[tokio::test]
async fn openssl_accepts_what_we_issue() {
    let setup = TestCa::new();
    let dns = vec!["node-1.example".to_owned()];
    let ips = vec![IpAddr::from([127, 0, 0, 1]), "::1".parse().unwrap()];
    let server = SpiffeId::server(trust_domain());
    let credential = setup.issuer.issue_internal(server, dns, ips, Duration::from_hours(24)).await.unwrap();
    let path = |name: &str| setup.dir.path().join(name).display().to_string();
    let certificate = credential.certificate();
    for (name, text) in ["leaf", "issuing", "root"].into_iter().zip(certificate.chain_pem()) {
        fs::write(path(name), text).unwrap();
    }
    fs::write(path("key"), credential.key_pem().as_bytes()).unwrap();

    for purpose in ["sslserver", "sslclient"] {
        let chain = ["-CAfile", &path("root"), "-untrusted", &path("issuing")];
        let strict = ["verify", "-x509_strict", "-check_ss_sig", "-purpose", purpose];
        openssl(&[&strict[..], &chain[..], &[&path("leaf")]].concat());
    }
    let text = openssl(&["x509", "-noout", "-text", "-in", &path("leaf")]);
    for expected in [
        "URI:spiffe://cluster.local/ns/meshstore-system/sa/server, DNS:node-1.example, IP Address:127.0.0.1",
        "X509v3 Subject Alternative Name: critical",
        "X509v3 Key Usage: critical\n                Digital Signature\n",
        "CA:FALSE",
        "TLS Web Server Authentication, TLS Web Client Authentication",
        "ecdsa-with-SHA256",
    ] {
        assert!(text.contains(expected), "{expected:?} is not in {text}");
    }
    let text = openssl(&["x509", "-noout", "-text", "-in", &path("issuing")]);
    assert!(text.contains("CA:TRUE, pathlen:0") && text.contains("URI:spiffe://cluster.local\n"), "{text}");
    openssl(&["pkey", "-noout", "-check", "-in", &path("key")]);
}

#[tokio::test]
async fn an_issued_credential_works_for_tls() {
    let setup = TestCa::new();
    let admin = SpiffeId::admin(trust_domain());
    let credential = setup.issuer.issue_internal(admin.clone(), vec![], vec![], Duration::from_hours(1)).await.unwrap();
    let (bundle, svid) = credential.for_tls().unwrap();
    assert_eq!((bundle.trust_domain(), svid.id()), (&trust_domain(), &admin));
    assert_eq!(svid.chain().len(), 2);
    tls::Credentials::new(bundle, Some(svid)).unwrap();
}

fn labels(pairs: &[(&str, &str)]) -> Labels {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

/// A certificate issued for a token that binds these labels.
async fn joined(setup: &TestCa, name: &str, bound: &[(&str, &str)]) -> Certificate {
    let (namespace, service_account) = service_account(name);
    let (token, ..) = setup.issuer.create_token(namespace, service_account, labels(bound), None).await.unwrap();
    setup.issuer.join(&token, LOCALHOST, csr(), None).await.unwrap()
}

#[tokio::test]
async fn a_renewal_keeps_the_labels_that_the_token_binds() {
    let setup = TestCa::new();
    let bound = [("app", "orders"), ("tier", "gold")];
    let first = joined(&setup, "stock", &bound).await.record;
    let renewed = setup.issuer.renew(first.spiffe_id, Some(first.serial), csr(), None).await.unwrap();
    assert_eq!(renewed.record.labels, labels(&bound));
}

#[tokio::test]
async fn a_certificate_that_needs_a_token_does_not_renew_itself_where_its_record_is_missing() {
    let setup = TestCa::new();
    let web = id("shop", "web");
    let jwt = AttestedJwt { entry: "a".into(), issuer: "a".into(), subject: "a".into(), claims: "{}".into() };
    let pod = crate::AttestedPod { name: "a".into(), uid: "1".into(), node: String::new() };
    let restored = TestCa::new();
    let renews = async |certificate: Certificate| {
        let IssuedRecord { spiffe_id, serial, .. } = certificate.record;
        restored.issuer.renew(spiffe_id, Some(serial), csr(), None).await.is_ok()
    };
    assert!(renews(joined(&setup, "web", &[]).await).await);
    assert!(!renews(setup.issuer.issue_to_jwt(web.clone(), jwt, csr(), None).await.unwrap()).await);
    assert!(!renews(setup.issuer.issue_to_pod(web, pod, csr(), None).await.unwrap()).await);
}

#[tokio::test]
async fn the_service_accounts_of_a_host_share_its_limits() {
    let setup = TestCa::with(Limits { certificates_per_minute: 3, ..Limits::default() });
    let host = id("meshstore-hosts", "vm");
    let own = setup.issuer.issue_internal(host.clone(), vec![], vec![], Duration::from_hours(1)).await.unwrap();
    let serial = own.certificate().record.serial;
    let mut workloads = Vec::new();
    for service_account in ["a", "b", "c"] {
        let attestation =
            crate::AttestedWorkload { proxy: host.clone(), serial, entry: String::new(), selectors: Vec::new() };
        workloads.push(
            setup
                .issuer
                .issue_to_workload(id("default", service_account), attestation, csr(), None)
                .await
                .unwrap()
                .record,
        );
    }
    let renewed = setup.issuer.renew(id("default", "a"), Some(workloads[0].serial), csr(), None).await;
    assert!(matches!(&renewed, Err(IssueError::RateLimited { what, .. }) if what.contains("/sa/vm")), "{renewed:?}");
}

#[tokio::test]
async fn a_rotation_waits_for_a_proxy_only_for_a_bounded_time() {
    let setup = TestCa::with(Limits { ca_acknowledgement_timeout: Duration::from_secs(1), ..Limits::default() });
    let first = setup.ca_log.ca_init().unwrap().unwrap();
    setup.issuer.prepare_ca(true, "a test".to_owned()).await.unwrap();
    let proxies: LaggingProxies = Arc::new(|_| Box::pin(async { Ok(vec!["default/silent".to_owned()]) }));
    let rotation = tokio::spawn(run_rotation(Arc::clone(&setup.issuer), setup.keys.clone(), proxies));
    let wait = async {
        while setup.ca_log.ca_init().unwrap().unwrap() == first {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_mins(1), wait).await.expect("activated");
    rotation.abort();
}

#[tokio::test]
async fn every_member_waits_for_the_clients_of_any_bundle_endpoint() {
    let setup = TestCa::new();
    let other = Issuer::new(setup.log.clone(), setup.ca_log.clone(), setup.issuer.ca.clone(), Limits::default());
    setup.issuer.prepare_ca(true, "a test".to_owned()).await.unwrap();
    let prepared = setup.ca_log.trusted_cas().unwrap().pop().unwrap();
    assert_eq!(other.bundle_refresh_until(&prepared).unwrap(), None);
    let entries = setup.ca_log.tree_head().unwrap().size;
    for _ in 0..3 {
        setup.issuer.note_bundle_fetch();
        setup.issuer.record_bundle_fetch().await.unwrap();
    }
    assert_eq!(setup.ca_log.tree_head().unwrap().size, entries + 1);
    assert_eq!(other.bundle_refresh_until(&prepared).unwrap().unwrap().since(prepared.since), Duration::from_mins(15));
}

/// Prepares a CA and activates it.
async fn rotate(issuer: &Issuer) {
    issuer.prepare_ca(true, "a test".to_owned()).await.unwrap();
    let prepared = issuer.ca_log().trusted_cas().unwrap().pop().unwrap();
    issuer.advance_rotation(prepared.issuer_key_id, RotationStep::Activate, "a test".to_owned()).await.unwrap();
}

#[tokio::test]
async fn a_rotation_waits_for_people_but_not_for_the_servers_own_administrator() {
    let setup = TestCa::new();
    let Issuer { log, ca_log, ca, limits, .. } = &*setup.issuer;
    let of_pods = Issuer::new(log.clone(), ca_log.clone(), ca.clone(), limits.clone()).with_admin_of_servers(true);
    let admin = SpiffeId::admin(trust_domain());
    let user = async |name, ttl| {
        of_pods.create_user(admin.clone(), UserRole::Administrator, name, csr(), Some(ttl)).await.unwrap();
    };
    // As release 0.4.0 has issued it for a pod, whose volume may be lost.
    of_pods.issue_internal(admin.clone(), vec![], vec![], limits.admin_ttl).await.unwrap();
    let renewed = of_pods.renew(admin.clone(), None, csr(), None).await.unwrap();
    assert!(renewed.record.not_after.since(Time::now()) <= limits.svid_ttl);
    let session = Duration::from_hours(12);
    for (name, ttl) in [("ann", limits.admin_ttl), ("k8s-bob", session)] {
        user(name, ttl).await;
    }

    let old = of_pods.ca_init().unwrap().issuer_key_id;
    rotate(&of_pods).await;
    let awaited = async |issuer: &Issuer| {
        let records = issuer.awaited(old).await.unwrap();
        records.iter().map(|record| record.spiffe_id.user().unwrap().1.to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(awaited(&of_pods).await, ["k8s-bob", "ann"]);
    assert_eq!(awaited(&setup.issuer).await, ["k8s-bob", "ann", "", ""], "on hosts, a person holds that identity");
    for name in ["ann", "k8s-bob"] {
        user(name, session).await;
    }
    assert_eq!(awaited(&of_pods).await, ["ann"], "only a lasting certificate needs its own renewal");
}

#[tokio::test]
async fn certificates_are_valid_during_a_ca_rotation() {
    let setup = TestCa::new();
    let renew = async |issuer: &Issuer| issuer.renew(id("default", "a"), None, csr(), None).await.unwrap();
    let admin = SpiffeId::server(trust_domain());
    let server = async |issuer: &Issuer| {
        issuer
            .issue_internal(admin.clone(), vec![], vec![], Duration::from_hours(1))
            .await
            .unwrap()
            .certificate()
            .clone()
    };
    let before = renew(&setup.issuer).await;
    rotate(&setup.issuer).await;
    let after = renew(&setup.issuer).await;
    assert_eq!((before.roots.len(), after.roots.len()), (1, 2));
    assert_eq!((&after.roots[1], &server(&setup.issuer).await.roots[0]), (&before.roots[0], &before.roots[0]));
    let path = |name: &str| setup.dir.path().join(name).display().to_string();
    let verify = |roots: &Certificate, one: &Certificate| {
        fs::write(path("roots"), roots.roots_pem()).unwrap();
        fs::write(path("leaf"), &one.chain_pem()[0]).unwrap();
        fs::write(path("issuing"), &one.chain_pem()[1]).unwrap();
        openssl(&["verify", "-x509_strict", "-CAfile", &path("roots"), "-untrusted", &path("issuing"), &path("leaf")]);
    };
    for one in [&before, &after] {
        verify(&after, one);
    }

    // A member that joined before has only the first key on disk, and finds the others in the CA log.
    let late = CaSigner::open(&setup.keys, setup.ca_log.clone()).unwrap();
    let secret = late.encrypt("shop", b"secret").unwrap();
    late.sign(after.record.leaf_index).unwrap();
    let trusted = setup.ca_log.trusted_cas().unwrap();
    late.persist_active(&setup.keys, &trusted).unwrap();
    late.persist_active(&setup.keys, &trusted).expect("again");
    assert_eq!(setup.keys.export().unwrap().root, after.roots[0]);
    assert!(!setup.dir.path().join("ca/issuing.key.sealed").exists(), "the earlier key is deleted from disk");

    // A member that joins now gets the second key, and finds the first one in the CA log.
    let keys = KeyStore::new(setup.dir.path().join("joined"), setup.dir.path().join("joined.kek"));
    keys.import(&setup.keys.export().unwrap()).unwrap();
    let joined = CaSigner::open(&keys, setup.ca_log.clone()).unwrap();
    assert_eq!(joined.decrypt("shop", &secret).unwrap()[..], b"secret"[..]);
    for one in [&before, &after] {
        joined.sign(one.record.leaf_index).unwrap();
    }
    let remove = RotationStep::Remove;
    setup.issuer.advance_rotation(trusted[0].issuer_key_id, remove, "a test".to_owned()).await.unwrap();
    assert_eq!(renew(&setup.issuer).await.roots, after.roots[..1]);
    assert_eq!(server(&setup.issuer).await.roots, after.roots[..1]);
    rotate(&setup.issuer).await;
    joined.persist_active(&keys, &setup.ca_log.trusted_cas().unwrap()).unwrap();
    assert_ne!(keys.export().unwrap().root, after.roots[0]);
}

#[tokio::test]
async fn a_restored_ca_log_continues_with_the_ca_that_all_trust() {
    let setup = TestCa::new();
    let first = setup.ca_log.ca_init().unwrap().unwrap();
    rotate(&setup.issuer).await;
    let trusted = setup.ca_log.trusted_cas().unwrap();
    setup.issuer.ca.persist_active(&setup.keys, &trusted).unwrap();

    // The member is killed after so many entries, and starts again.
    for entries in 0..4 {
        let (log, ca_log) = TestLog::new();
        log.apply_one(CaLogCommand::CaInit(first.clone())).unwrap();
        let ca = Arc::new(CaSigner::open(&setup.keys, ca_log.clone()).unwrap());
        let later = ca.newer_on_disk(&setup.keys, &first, Time::now()).unwrap().expect("the key is there");
        let step = |issuer_key_id, step| {
            CaLogCommand::AdvanceRotation(AdvanceRotation {
                time: Time::now(),
                issuer_key_id,
                step,
                reason: String::new(),
            })
        };
        let activate = RotationStep::Activate;
        let remove = RotationStep::Remove;
        let all = [step(later.issuer_key_id, activate), step(first.issuer_key_id, remove)];
        for command in [CaLogCommand::PrepareCa(later)].into_iter().chain(all).take(entries) {
            log.apply_one(command).unwrap();
        }
        let restored = Issuer::new(Arc::new(log), ca_log.clone(), ca, Limits::default());
        if entries == 0 {
            assert!(restored.renew(id("default", "a"), None, csr(), None).await.is_err(), "the earlier key is deleted");
        }
        restored.adopt_newer_ca(&setup.keys).await.unwrap();
        restored.adopt_newer_ca(&setup.keys).await.expect("nothing to do");
        let issued = restored.renew(id("default", "a"), None, csr(), None).await.unwrap();
        assert_eq!(issued.roots, [trusted[1].root.clone()], "after {entries} entries");
    }
}

#[tokio::test]
async fn a_ca_is_rotated_automatically() {
    let setup = TestCa::with(Limits { ca_ttl: Duration::ZERO, svid_ttl: Duration::ZERO, ..Limits::default() });
    let first = setup.ca_log.ca_init().unwrap().unwrap();
    let requested = Arc::new(Mutex::new(0));
    let proxies: LaggingProxies = Arc::new({
        let requested = Arc::clone(&requested);
        move |_| {
            let mut requested = requested.lock();
            *requested += 1;
            let lagging = if *requested < 3 { vec!["default/slow".to_owned()] } else { Vec::new() };
            Box::pin(async { Ok(lagging) })
        }
    });
    let rotation = tokio::spawn(run_rotation(Arc::clone(&setup.issuer), setup.keys.clone(), proxies));
    let wait = async {
        while setup.ca_log.ca_init().unwrap().unwrap() == first {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_mins(1), wait).await.expect("replaced");
    rotation.abort();
    assert!(*requested.lock() > 3, "not before all proxies acknowledged it");
}

#[tokio::test]
async fn openssl_reads_our_crls() {
    let setup = TestCa::new();
    let admin = SpiffeId::admin(trust_domain());
    let mut issued = Vec::new();
    for service_account in ["a", "b"] {
        let id = id("default", service_account);
        issued.push(setup.issuer.issue_internal(id, vec![], vec![], Duration::from_hours(1)).await.unwrap());
    }
    assert_eq!(setup.issuer.trust_bundle().unwrap().crls, "");
    let target = RevocationTarget::Identity(id("default", "a"));
    let revoked = setup.issuer.revoke(target, "stolen".to_owned(), &admin).await.unwrap();
    assert_eq!(revoked, RevocationCounts { certificates: 1, tokens: 0 });

    let path = |name: &str| setup.dir.path().join(name).display().to_string();
    let crls = setup.issuer.trust_bundle().unwrap().crls;
    assert!(tls::Revocations::from_pem(crls.as_bytes()).unwrap().contains(&issued[0].certificate().record.serial));
    fs::write(path("crls"), crls).unwrap();
    let verified = issued.iter().map(|credential| {
        for (name, text) in ["leaf", "issuing", "root"].into_iter().zip(credential.certificate().chain_pem()) {
            fs::write(path(name), text).unwrap();
        }
        let chain = ["-CAfile", &path("root"), "-untrusted", &path("issuing"), "-CRLfile", &path("crls")];
        let mut command = Command::new("openssl");
        command.args(["verify", "-x509_strict", "-crl_check"]).args(chain).arg(path("leaf"));
        let output = command.output().expect("openssl is installed");
        String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr)
    });
    let verified: Vec<_> = verified.collect();
    assert!(verified[0].contains("certificate revoked") && verified[1].contains(": OK"), "{verified:?}");
}
