use sha2::{Digest, Sha256};

use super::*;
use crate::{
    ca_log::{
        AttestedWorkload, CaLogCommand, CaLogResponse, Outcome, Revoke,
        leaf_index::LeafIndex,
        serial_numbers::in_lineage_of,
        tests::{ca_log_with_ca, issue_request, wait_until},
    },
    testing::{START, TestLog, id, spki},
};

/// A certificate: its identity and its serial number.
type TestCertificate = (SpiffeId, Serial);

struct Fixture {
    log: TestLog,
    view: CaLogView,
}

impl Fixture {
    fn new() -> Self {
        let (log, view) = ca_log_with_ca();
        Self { log, view }
    }

    /// A certificate for an hour, for the key `number`.
    fn issue(&self, caller: Caller, spiffe_id: SpiffeId, number: u8) -> Result<TestCertificate, Rejection> {
        let serial = match &caller {
            Caller::Certificate(_, parent) => in_lineage_of(parent, [number; 16]),
            _ => [number; 16],
        };
        let request = issue_request(caller, number, self.view.time().unwrap().get());
        let issue = Issue { spiffe_id: spiffe_id.clone(), serial, ttl_seconds: 3600, ..request };
        self.log.apply_one(CaLogCommand::Issue(issue)).map(|_| (spiffe_id, serial))
    }

    fn renew(&self, (id, serial): &TestCertificate, number: u8) -> Result<TestCertificate, Rejection> {
        self.issue(Caller::Certificate(id.clone(), *serial), id.clone(), number)
    }

    fn issue_delegated(&self, (proxy, serial): &TestCertificate, number: u8) -> Result<TestCertificate, Rejection> {
        let workload =
            AttestedWorkload { proxy: proxy.clone(), serial: *serial, entry: String::new(), selectors: Vec::new() };
        self.issue(Caller::AttestedWorkload(workload), id("default", "web"), number)
    }

    fn revoke(&self, target: RevocationTarget) -> Outcome {
        let (found, searched) = self.view.find(&target).unwrap();
        let time = self.view.time().unwrap();
        let revoke = Revoke { time, target, reason: String::new(), administrator: String::new(), found, searched };
        self.log.apply_one(CaLogCommand::Revoke(revoke))
    }

    fn is_revoked(&self, (_, serial): &TestCertificate) -> bool {
        self.view.revocation(serial).unwrap().is_some()
    }
}

#[test]
fn descendants_are_revoked_after_their_ancestor_is_pruned() {
    for by_key in [false, true] {
        let ca = Fixture::new();
        let first = ca.issue(Caller::Internal, id("default", "web"), 1).unwrap();
        let stolen = ca.renew(&first, 2).unwrap();
        let mut last = stolen.clone();
        for number in 3..20 {
            wait_until(&ca.log, START + u64::from(number - 2) * 1800);
            last = ca.renew(&last, number).unwrap();
        }
        let other = ca.issue(Caller::Internal, id("default", "web"), 30).unwrap();
        assert_eq!(ca.view.record(&stolen.1).unwrap(), None);
        let key = RevocationTarget::Key(Sha256::digest(spki(2)).into());
        ca.revoke(if by_key { key } else { RevocationTarget::Serial(stolen.1) }).unwrap();
        assert!(ca.is_revoked(&last) && !ca.is_revoked(&other), "by_key={by_key}");
        assert_eq!(ca.renew(&last, 31), Err(Rejection::CertificateRevoked));

        wait_until(&ca.log, START + 60 * 3600);
        let retained = [key::PARENT_KEY, key::PARENT_KEY_EXPIRY];
        assert!(!ca.log.rows().iter().any(|(row, _)| retained.contains(&row[0])));
    }
}

#[test]
fn a_host_is_revoked_with_its_workloads_and_no_others() {
    let ca = Fixture::new();
    let host = ca.issue(Caller::Internal, id("meshstore-hosts", "one"), 1).unwrap();
    let other = ca.issue(Caller::Internal, id("meshstore-hosts", "two"), 2).unwrap();
    let earlier = ca.issue_delegated(&host, 3).unwrap();
    let renewed_host = ca.renew(&host, 4).unwrap();
    let later = ca.renew(&ca.issue_delegated(&renewed_host, 5).unwrap(), 6).unwrap();
    let nested = ca.issue_delegated(&later, 7).unwrap();
    let elsewhere = ca.issue_delegated(&other, 8).unwrap();
    assert_eq!(ca.view.record(&nested.1).unwrap().unwrap().host(), Some(&host.0));

    let revoked = |certificates| Ok(CaLogResponse::Revoked { certificates, tokens: 0 });
    assert_eq!(ca.revoke(RevocationTarget::Serial(renewed_host.1)), revoked(6));
    assert!(ca.is_revoked(&nested) && ca.is_revoked(&earlier) && !ca.is_revoked(&elsewhere));
    assert_eq!(ca.revoke(RevocationTarget::Identity(other.0)), revoked(2));
    assert!(ca.is_revoked(&elsewhere));
    assert_eq!(ca.issue_delegated(&host, 9), Err(Rejection::CertificateRevoked));
}

#[test]
fn revoking_the_owners_renewal_revokes_the_attackers_earlier_one() {
    for by_key in [false, true] {
        let ca = Fixture::new();
        let stolen = ca.issue(Caller::Internal, id("default", "web"), 1).unwrap();
        let [attacker, owner] = [2, 3].map(|number| ca.renew(&stolen, number).unwrap());
        let key = RevocationTarget::Key(Sha256::digest(spki(3)).into());
        ca.revoke(if by_key { key } else { RevocationTarget::Serial(owner.1) }).unwrap();
        assert!(ca.is_revoked(&attacker) && ca.is_revoked(&stolen), "by_key={by_key}");
    }
}

#[test]
fn a_delegated_certificate_does_not_renew_itself() {
    let ca = Fixture::new();
    let admin = || Caller::Administrator(id("meshstore-system", "admin"));
    let issued = ca.issue(admin(), id("default", "web"), 1).unwrap();
    assert_eq!(ca.renew(&issued, 2), Err(Rejection::NotRenewable));
    assert_eq!(ca.renew(&ca.issue_delegated(&issued, 3).unwrap(), 4), Err(Rejection::NotRenewable));
    ca.renew(&ca.issue(admin(), id("meshstore-system", "admin-ann"), 5).unwrap(), 6).unwrap();
}

#[test]
fn a_renewal_that_a_restored_backup_lacks_keeps_its_host_until_it_is_revoked() {
    let ca = Fixture::new();
    let host = ca.issue(Caller::Internal, id("meshstore-hosts", "one"), 1).unwrap();
    let [workload, revoked] = [2, 3].map(|number| ca.issue_delegated(&host, number).unwrap());
    ca.revoke(RevocationTarget::Serial(revoked.1)).unwrap();
    let unrecorded = |(id, serial): &TestCertificate| (id.clone(), in_lineage_of(serial, [9; 16]));
    let host_of = |(_, serial): &TestCertificate| ca.view.record(serial).unwrap().and_then(|one| one.host().cloned());
    assert_eq!(host_of(&unrecorded(&workload)), None);

    // All certificates of the backup have expired by then.
    let restored_at = START + 10 * 3600;
    CaLog::retain_lineages(&ca.log.engine, crate::testing::time(restored_at)).unwrap();
    wait_until(&ca.log, restored_at);
    assert_eq!(host_of(&unrecorded(&workload)).as_ref(), Some(&host.0));
    assert_eq!(host_of(&unrecorded(&revoked)), None);
    assert_eq!(host_of(&ca.renew(&unrecorded(&workload), 4).unwrap()).as_ref(), Some(&host.0));

    ca.revoke(RevocationTarget::Identity(host.0)).unwrap();
    assert!(ca.view.revocation(&host.1).unwrap().is_some(), "the CRL needs an entry for the host's renewals");
    assert_eq!(ca.renew(&unrecorded(&workload), 5), Err(Rejection::CertificateRevoked));
    assert_eq!(host_of(&unrecorded(&workload)), None);
    wait_until(&ca.log, restored_at + 3 * 3600);
    assert!(!ca.log.rows().iter().any(|(row, _)| row[0] == key::RESTORED));
}

#[test]
fn a_checkpoint_keeps_revocations_and_hosts_and_no_other_certificate_becomes_renewable() {
    let old = Fixture::new();
    let by_admin = |number| old.issue(Caller::Administrator(id("meshstore-system", "admin")), id("a", "b"), number);
    let host = old.issue(Caller::Internal, id("meshstore-hosts", "one"), 1).unwrap();
    let revoked = by_admin(2).unwrap();
    old.revoke(RevocationTarget::Key(Sha256::digest(spki(2)).into())).unwrap();
    let checkpoint = old.view.checkpoint().unwrap();
    let unrenewable = by_admin(3).unwrap();
    assert!(old.view.checkpoint().unwrap().has_same_content(&checkpoint));
    let renewed_host = old.renew(&host, 4).unwrap();

    let engine = engine::Engine::in_memory(CaLog::KEYSPACES);
    let decoded = crate::CaLogCheckpoint::decode(&checkpoint.encode()).unwrap();
    decoded.restore(&engine, crate::testing::time(START)).unwrap();
    let (log, view) = TestLog::open(engine);
    let new = Fixture { log, view };
    assert!(new.is_revoked(&revoked));
    assert!(new.issue(Caller::Internal, id("a", "b"), 2).is_err(), "the key is revoked");
    assert_eq!(new.renew(&unrenewable, 5), Err(Rejection::NotRenewable));
    assert!(new.view.is_lost_by_restore(&unrenewable.1).unwrap());
    new.renew(&renewed_host, 6).unwrap();
    let saved = checkpoint.tree_size().unwrap();
    assert!(new.view.inclusion_proof(LeafIndex::new(saved), saved + 1).unwrap().is_some());
    assert!(new.view.consistency_proof(saved, saved + 1).unwrap().is_some());
    wait_until(&new.log, START + 3 * 3600);
    assert!(!new.is_revoked(&revoked), "the CRL loses an expired certificate");
}
