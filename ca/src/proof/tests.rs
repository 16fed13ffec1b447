use std::time::Duration;

use super::*;
use crate::{
    CaLogCommand, CaLogView, Labels, LeafIndex,
    ca_log::CreateToken,
    issuer::Verifier,
    testing::{START, TestCa, TestLog, ca_init, csr, id, time},
};

/// Appends an entry without a certificate.
fn add(log: &TestLog, number: u32, at: u64) {
    let mut token_hash = [0; 32];
    token_hash[..4].copy_from_slice(&number.to_be_bytes());
    let spiffe_id = id("default", "reviews");
    let expires = time(at + 60);
    let token = CreateToken { time: time(at), token_hash, spiffe_id, expires, labels: Labels::new() };
    log.apply_one(CaLogCommand::CreateToken(token)).unwrap();
}

/// A CA log with `size` entries, and its tree head at each size.
fn ca_log(size: u32) -> (TestLog, CaLogView, Vec<TreeHead>) {
    let (log, view) = TestLog::new();
    let mut heads = vec![view.tree_head().unwrap()];
    log.apply_one(CaLogCommand::CaInit(ca_init())).unwrap();
    heads.push(view.tree_head().unwrap());
    for number in 1..size {
        add(&log, number, START);
        heads.push(view.tree_head().unwrap());
    }
    (log, view, heads)
}

#[test]
fn every_tree_is_a_prefix_of_every_later_one() {
    let (_log, view, heads) = ca_log(600);
    let sizes = [1, 2, 3, 4, 5, 7, 8, 9, 255, 256, 257, 300, 511, 512, 513, 599, 600];
    for first in sizes {
        for second in sizes.into_iter().filter(|second| *second >= first) {
            let proof = view.consistency_proof(first, second).unwrap().unwrap();
            let [one, other] = [first, second].map(|size| heads[usize::try_from(size).unwrap()]);
            verify_consistency(&one, &other, &proof).unwrap_or_else(|error| panic!("{first} {second}: {error}"));
            let forged = TreeHead { root: [7; 32], ..one };
            assert!(verify_consistency(&forged, &other, &proof).is_err(), "{first} {second}");
            if let [.., _] = proof[..] {
                assert!(verify_consistency(&one, &other, &proof[1..]).is_err(), "{first} {second}");
            }
        }
    }
    assert_eq!(view.consistency_proof(0, 600).unwrap(), None);
    assert_eq!(view.consistency_proof(601, 600).unwrap(), None);
}

#[tokio::test]
async fn a_certificate_is_proven_to_be_in_the_ca_log() {
    let setup = TestCa::new();
    let mut issued = Vec::new();
    for _ in 0..20 {
        issued.push(setup.issuer.renew(id("default", "a"), None, csr(), None).await.unwrap());
    }
    let roots = [issued[0].roots[0].clone()];
    for (number, certificate) in (1..).zip(&issued) {
        let proof = setup.issuer.prove(Verifier::Administrator, Some(certificate.record.serial), number).await.unwrap();
        let head = proof.tree_head.head;
        let inclusion = proof.inclusion.unwrap();
        proof.tree_head.verify(&roots).unwrap();
        verify_entry(&inclusion.entry, &certificate.leaf).unwrap();
        let index = inclusion.leaf_index.get();
        verify_inclusion(&head, index, &inclusion.entry, &inclusion.path).unwrap();

        let other = &issued[(usize::try_from(number).unwrap() + 3) % 20].leaf;
        assert_eq!(verify_entry(&inclusion.entry, other), Err(ProofError::OtherCertificate));
        for (index, path) in [(index - 1, &inclusion.path[..]), (index, &inclusion.path[1..]), (21, &inclusion.path)] {
            let rejected = verify_inclusion(&head, index, &inclusion.entry, path);
            assert_eq!(rejected, Err(ProofError::NotIncluded), "{number}");
        }
    }
    let unknown = setup.issuer.prove(Verifier::Administrator, Some([1; 16]), 0).await.unwrap_err().to_string();
    assert!(unknown.contains("no certificate with the serial number 0101"), "{unknown}");
    let unknown = setup.issuer.prove(Verifier::Administrator, None, 99).await.unwrap_err().to_string();
    assert!(unknown.contains("first 99 entries"), "{unknown}");
}

#[tokio::test]
async fn a_peer_gets_proofs_only_for_workloads() {
    let setup = TestCa::new();
    for (namespace, is_shown) in [("default", true), (types::SYSTEM_NAMESPACE, false), (types::HOSTS_NAMESPACE, false)]
    {
        let serial = setup.issuer.renew(id(namespace, "viewer-alice"), None, csr(), None).await.unwrap().record.serial;
        assert!(setup.issuer.prove(Verifier::Administrator, Some(serial), 0).await.is_ok());
        assert_eq!(setup.issuer.prove(Verifier::Peer, Some(serial), 0).await.is_ok(), is_shown, "{namespace}");
    }
}

#[tokio::test]
async fn a_tree_head_is_signed_by_a_key_of_the_mesh() {
    let setup = TestCa::new();
    let root = [setup.ca_log.ca_init().unwrap().unwrap().root];
    let signed = setup.issuer.prove(Verifier::Administrator, None, 0).await.unwrap().tree_head;
    signed.verify(&root).unwrap();
    let other_root = [TestCa::new().ca_log.ca_init().unwrap().unwrap().root];
    assert_eq!(signed.verify(&other_root), Err(ProofError::Signer));
    let later = SignedTreeHead { timestamp: signed.timestamp + 1, ..signed.clone() };
    assert_eq!(later.verify(&root), Err(ProofError::Signature));
    // A workload of the mesh is not its CA.
    let workload = setup.issuer.renew(id("default", "a"), None, csr(), None).await.unwrap();
    let forged = SignedTreeHead { issuing: workload.leaf, ..signed };
    assert_eq!(forged.verify(&root), Err(ProofError::Signer));
}

#[test]
fn old_hashes_are_deleted_and_later_entries_can_be_proven() {
    let hashes = |log: &TestLog| log.rows().iter().filter(|(key, _)| key.starts_with(b"n")).count();
    let (log, view, _) = ca_log(600);
    // 600 entries, and the two complete subtrees.
    assert_eq!(hashes(&log), 600 + 2 + 1);
    let month = Duration::from_hours(31 * 24);
    while view.time().unwrap() < time(START).saturating_add(month) {
        log.apply_one(CaLogCommand::Tick { time: time(START).saturating_add(month) }).unwrap();
    }
    let now = view.time().unwrap().get();
    let before = view.tree_head().unwrap();
    for number in 600..800 {
        add(&log, number, now);
    }
    assert_eq!(hashes(&log), 800 - 512 + 3 + 1);
    let proof = view.consistency_proof(600, 800).unwrap().unwrap();
    verify_consistency(&before, &view.tree_head().unwrap(), &proof).unwrap();
    assert!(view.inclusion_proof(LeafIndex::new(700), 800).unwrap().is_some());
    assert_eq!(view.inclusion_proof(LeafIndex::new(100), 800).unwrap(), None);
    assert_eq!(view.consistency_proof(100, 800).unwrap(), None);
}
