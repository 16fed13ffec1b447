use sha2::{Digest, Sha256};

use super::*;
use crate::{
    ca_log::{
        CaLogCommand, Caller, Outcome,
        tests::{HASH, ca_log_with_ca, create_token, issue_request, issued, wait_until},
    },
    testing::{START, TestLog, id, latest, spki, time},
};

fn by_token(number: u8) -> CaLogCommand {
    CaLogCommand::Issue(issue_request(Caller::Token(HASH), number, START))
}

/// Renews the certificate with the serial `old`.
fn renew(old: u8, number: u8) -> CaLogCommand {
    CaLogCommand::Issue(issue_request(Caller::Certificate(id("default", "reviews"), serial(old)), number, START))
}

fn serial(number: u8) -> Serial {
    let mut serial = [0x40; 16];
    serial[15] = number;
    serial
}

fn revoke(log: &TestLog, view: &CaLogView, target: RevocationTarget) -> Outcome {
    let (found, searched) = view.find(&target).unwrap();
    let reason = "stolen".to_owned();
    let administrator = "admin".to_owned();
    log.apply_one(CaLogCommand::Revoke(Revoke { time: time(START), target, reason, administrator, found, searched }))
}

#[expect(clippy::unnecessary_wraps, reason = "compared with outcomes, which may be rejections")]
fn revoked(certificates: u32, tokens: u32) -> Outcome {
    Ok(CaLogResponse::Revoked { certificates, tokens })
}

/// A CA log with a token's certificate 1, which 2 has renewed.
fn with_two() -> (TestLog, CaLogView) {
    let (log, view) = ca_log_with_ca();
    log.apply_one(create_token()).unwrap();
    assert_eq!(log.apply(vec![by_token(1), renew(1, 2)]), [issued(2), issued(3)]);
    (log, view)
}

#[test]
fn a_revoked_identity_rejoins_only_with_a_new_token() {
    let (log, view) = with_two();
    let token = |hash| match create_token() {
        CaLogCommand::CreateToken(token) => {
            CaLogCommand::CreateToken(super::super::CreateToken { token_hash: hash, ..token })
        }
        _ => unreachable!("made as such"),
    };
    log.apply_one(token([1; 32])).unwrap();
    let identity = RevocationTarget::Identity(id("default", "reviews"));
    assert_eq!(revoke(&log, &view, identity.clone()), revoked(2, 1));
    assert_eq!(view.revoked().unwrap().len(), 2);
    assert_eq!(view.revocation(&serial(2)).unwrap().unwrap().reason, "stolen");

    assert_eq!(log.apply_one(renew(2, 3)), Err(Rejection::CertificateRevoked));
    let by_svid = CaLogCommand::Issue(issue_request(Caller::Svid(id("default", "reviews")), 3, START));
    assert_eq!(log.apply_one(by_svid), Err(Rejection::CertificateRevoked));
    assert_eq!(log.apply_one(by_token(1)), Err(Rejection::TokenUsed), "a repeated request gets no revoked certificate");
    let by = |hash, number| CaLogCommand::Issue(issue_request(Caller::Token(hash), number, START));
    assert_eq!(log.apply_one(by([1; 32], 3)), Err(Rejection::TokenUnknown));

    log.apply_one(token([2; 32])).unwrap();
    assert!(log.apply_one(by([2; 32], 4)).is_ok());
    assert!(log.apply_one(renew(4, 5)).is_ok());
    assert_eq!(revoke(&log, &view, identity), revoked(2, 0), "the first two are revoked already");
}

#[test]
fn a_revoked_key_never_gets_a_certificate_again() {
    let (log, view) = with_two();
    let target = RevocationTarget::Key(Sha256::digest(spki(1)).into());
    assert_eq!(revoke(&log, &view, target), revoked(2, 0), "with its renewal");
    let mut again = issue_request(Caller::Internal, 3, START);
    again.spki = spki(1);
    assert_eq!(log.apply_one(CaLogCommand::Issue(again)), Err(Rejection::KeyRevoked));
}

#[test]
fn all_that_descends_from_a_token_is_revoked() {
    let (log, view) = with_two();
    let own = CaLogCommand::Issue(issue_request(Caller::Internal, 9, START));
    log.apply_one(own).unwrap();
    assert_eq!(revoke(&log, &view, RevocationTarget::Token(TokenId::of(&HASH))), revoked(2, 0));
    let valid: Vec<_> = latest(&view, 10).into_iter().map(|record| view.revocation(&record.serial).unwrap()).collect();
    assert_eq!(valid.iter().filter(|revocation| revocation.is_none()).count(), 1);
}

#[test]
fn the_servers_stay_reachable() {
    let (log, view) = with_two();
    let servers = RevocationTarget::Identity(id("meshstore-system", "server"));
    assert_eq!(revoke(&log, &view, servers), Err(Rejection::ServersRevoked));
    let unknown = RevocationTarget::Identity(id("default", "unknown"));
    assert_eq!(revoke(&log, &view, unknown), Err(Rejection::NothingToRevoke));
}

#[test]
fn apply_finds_certificates_that_the_proposer_missed() {
    let (log, _) = with_two();
    let target = RevocationTarget::Identity(id("default", "reviews"));
    let found = vec![LeafIndex::new(2)];
    let searched = LeafIndex::new(3);
    let reason = String::new();
    let administrator = String::new();
    let revoke = Revoke { time: time(START), target, reason, administrator, found, searched };
    assert_eq!(log.apply_one(CaLogCommand::Revoke(revoke)), revoked(2, 0));
}

#[test]
fn revocations_are_pruned_with_their_certificates() {
    let (log, view) = with_two();
    let rows = || log.rows().iter().filter(|(key, _)| b"cv".contains(&key[0])).count();
    revoke(&log, &view, RevocationTarget::Token(TokenId::of(&HASH))).unwrap();
    assert_eq!(rows(), 3, "two certificates and the revocation");
    wait_until(&log, START + 26 * 3600);
    assert_eq!((view.revoked().unwrap(), rows()), (vec![], 0));
}
