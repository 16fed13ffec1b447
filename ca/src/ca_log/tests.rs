use std::net::IpAddr;

use bytes::Bytes;
use proptest::{collection::vec, prelude::*};

use super::*;
use crate::testing::{START, TestLog, ca_init, id, latest, spki, time};

pub(super) const HASH: [u8; 32] = [9; 32];

pub(super) fn ca_log_with_ca() -> (TestLog, CaLogView) {
    let (log, view) = TestLog::new();
    assert_eq!(log.apply_one(CaLogCommand::CaInit(ca_init())), Ok(CaLogResponse::Recorded(LeafIndex::new(0))));
    (log, view)
}

fn with_token() -> (TestLog, CaLogView) {
    let (log, view) = ca_log_with_ca();
    log.apply_one(create_token()).unwrap();
    (log, view)
}

pub(super) fn create_token() -> CaLogCommand {
    let (time, expires) = (time(START), time(START + 3600));
    let token_hash = HASH;
    let spiffe_id = id("default", "reviews");
    CaLogCommand::CreateToken(CreateToken { time, token_hash, spiffe_id, expires, labels: Labels::new() })
}

fn delete_token(hash: u8) -> CaLogCommand {
    CaLogCommand::DeleteToken(DeleteToken { time: time(START), token_hash: [hash; 32] })
}

/// A certificate request for `default/reviews`; `number` makes its key and its serial.
pub(super) fn issue_request(caller: Caller, number: u8, at: u64) -> Issue {
    let mut serial = [0x40; 16];
    serial[15] = number;
    Issue {
        time: time(at),
        issuer_key_id: [7; 20],
        caller,
        spiffe_id: id("default", "reviews"),
        dns: vec![],
        ips: vec![],
        spki: spki(number),
        serial,
        ttl_seconds: 24 * 3600,
    }
}

fn by_token(number: u8, at: u64) -> CaLogCommand {
    CaLogCommand::Issue(issue_request(Caller::Token(HASH), number, at))
}

fn by_svid(number: u8, at: u64) -> CaLogCommand {
    CaLogCommand::Issue(issue_request(Caller::Svid(id("default", "reviews")), number, at))
}

#[expect(clippy::unnecessary_wraps, reason = "compared with outcomes, which may be rejections")]
pub(super) fn issued(leaf_index: u64) -> Outcome {
    Ok(CaLogResponse::Issued(LeafIndex::new(leaf_index)))
}

/// Ticks until the CA log's time is `at`.
pub(super) fn wait_until(log: &TestLog, at: u64) {
    while log.apply_one(CaLogCommand::Tick { time: time(at) }) != Ok(CaLogResponse::Time(time(at))) {}
}

#[test]
fn a_token_is_single_use() {
    let (log, view) = with_token();
    assert_eq!(log.apply_one(by_token(1, START)), issued(2));
    assert_eq!(log.apply_one(by_token(2, START)), Err(Rejection::TokenUsed));
    assert_eq!(latest(&view, 10).len(), 1);
}

#[test]
fn a_token_is_single_use_even_within_one_batch() {
    let (log, view) = ca_log_with_ca();
    let outcomes = log.apply(vec![create_token(), by_token(1, START), by_token(2, START), by_token(1, START)]);
    let recorded = Ok(CaLogResponse::Recorded(LeafIndex::new(1)));
    assert_eq!(outcomes, [recorded, issued(2), Err(Rejection::TokenUsed), issued(2)]);
    assert_eq!(latest(&view, 10).len(), 1);
}

#[test]
fn a_repeated_request_returns_the_first_certificate_for_half_its_lifetime() {
    let (log, _) = with_token();
    assert_eq!(log.apply_one(by_token(1, START)), issued(2));
    let Outcome::Ok(_) = log.apply_one(by_svid(2, START)) else { panic!("a workload renews") };
    wait_until(&log, START + 12 * 3600 - 60);
    // A new serial does not make it another request; a new key does.
    let again = |caller| {
        let first = issue_request(caller, 1, START + 12 * 3600 - 60);
        CaLogCommand::Issue(Issue { serial: [0x41; 16], ..first })
    };
    assert_eq!(log.apply_one(again(Caller::Token(HASH))), issued(2));
    wait_until(&log, START + 12 * 3600);
    assert_eq!(log.apply_one(again(Caller::Token(HASH))), Err(Rejection::TokenUnknown), "pruned since it expired");
    assert_eq!(log.apply_one(by_svid(2, START)), Err(Rejection::SerialTaken), "a new certificate needs a new serial");
    assert_eq!(log.apply_one(again(Caller::Svid(id("default", "reviews")))), issued(4));
}

fn workload() -> Caller {
    let selectors = vec!["unix:uid:70".into()];
    Caller::AttestedWorkload(AttestedWorkload {
        proxy: id("default", "reviews"),
        serial: [1; 16],
        entry: "default/db".into(),
        selectors,
    })
}

#[test]
fn a_workload_gets_another_identity_than_its_proxy() {
    let (log, view) = ca_log_with_ca();
    let db = id("default", "db");
    let issue_request = Issue { caller: workload(), spiffe_id: db.clone(), ..issue_request(workload(), 1, START) };
    assert_eq!(log.apply_one(CaLogCommand::Issue(issue_request)), issued(1));
    assert_eq!(latest(&view, 1)[0].spiffe_id, db);
}

#[test]
fn a_forbidden_request_is_rejected_and_changes_nothing() {
    let reviews = || Caller::Svid(id("default", "reviews"));
    let base = || issue_request(reviews(), 1, START);
    let token = |spiffe_id, expires| {
        let token_hash = [1; 32];
        CaLogCommand::CreateToken(CreateToken {
            time: time(START),
            token_hash,
            spiffe_id,
            expires: time(expires),
            labels: Labels::new(),
        })
    };
    let admin = id(SYSTEM_NAMESPACE, "admin");
    let server = id(SYSTEM_NAMESPACE, "server");
    let by_admin = Caller::Administrator;
    let foreign = SpiffeId::parse("spiffe://other/ns/default/sa/reviews").unwrap();
    let not_allowed = |id: &SpiffeId| Rejection::IdentityNotAllowed(id.clone());
    let issue = CaLogCommand::Issue;
    let cases = [
        (CaLogCommand::CaInit(ca_init()), Rejection::CaExists),
        (token(admin.clone(), START + 1), not_allowed(&admin)),
        (token(foreign.clone(), START + 1), not_allowed(&foreign)),
        (token(id("default", "a"), START), Rejection::Malformed("token expiry")),
        (create_token(), Rejection::TokenExists),
        (issue(Issue { spiffe_id: id("default", "ratings"), ..base() }), not_allowed(&id("default", "ratings"))),
        (issue(Issue { spiffe_id: admin.clone(), ..base() }), not_allowed(&admin)),
        (
            issue(Issue { spiffe_id: id("default", "ratings"), ..issue_request(Caller::Token(HASH), 1, START) }),
            not_allowed(&id("default", "ratings")),
        ),
        (issue(issue_request(Caller::Token([8; 32]), 1, START)), Rejection::TokenUnknown),
        (issue(Issue { caller: Caller::Internal, spiffe_id: foreign.clone(), ..base() }), not_allowed(&foreign)),
        (issue(Issue { caller: workload(), spiffe_id: admin.clone(), ..base() }), not_allowed(&admin)),
        (issue(Issue { dns: vec!["a.b".into()], ..base() }), Rejection::SansNotAllowed),
        (issue(Issue { ips: vec![IpAddr::from([127, 0, 0, 1])], ..base() }), Rejection::SansNotAllowed),
        (
            issue(Issue { caller: by_admin(admin.clone()), dns: vec!["a.b".into()], ..base() }),
            Rejection::SansNotAllowed,
        ),
        (issue(Issue { caller: by_admin(id("default", "admin")), ..base() }), not_allowed(&id("default", "reviews"))),
        (issue(Issue { caller: by_admin(admin), spiffe_id: server.clone(), ..base() }), not_allowed(&server)),
        (delete_token(8), Rejection::TokenUnknown),
        (issue(Issue { issuer_key_id: [8; 20], ..base() }), Rejection::WrongIssuer),
        (issue(Issue { serial: [0; 16], ..base() }), Rejection::Malformed("serial")),
        (issue(Issue { serial: [0xff; 16], ..base() }), Rejection::Malformed("serial")),
        (issue(Issue { ttl_seconds: 59, ..base() }), Rejection::Malformed("ttl")),
        (issue(Issue { ttl_seconds: u32::MAX, ..base() }), Rejection::Malformed("ttl")),
        (issue(Issue { spki: Bytes::from_static(b"no key"), ..base() }), Rejection::Malformed("public key")),
        (
            issue(Issue { caller: Caller::Internal, dns: vec!["*.b".into()], ..base() }),
            Rejection::Malformed("DNS name"),
        ),
        (
            issue(Issue { caller: Caller::Internal, dns: vec!["a".into(), "a".into()], ..base() }),
            Rejection::Malformed("DNS names"),
        ),
        (
            issue(issue_request(reviews(), 1, START + 3601)),
            Rejection::ClockAhead { requested: time(START + 3601), ca_log: time(START) },
        ),
    ];
    let (log, _) = with_token();
    let before = log.rows();
    for (command, expected) in cases {
        assert_eq!(log.apply_one(command.clone()), Err(expected), "{command:?}");
        assert_eq!(log.rows(), before, "{command:?}");
    }
}

#[test]
fn a_deleted_token_is_rejected() {
    let (log, view) = with_token();
    let unused = |view: &CaLogView| view.unused_tokens(None, time(START)).unwrap().0;
    assert_eq!(unused(&view).len(), 1);
    log.apply_one(delete_token(9)).unwrap();
    assert_eq!(unused(&view), []);
    assert_eq!(log.apply_one(by_token(1, START)), Err(Rejection::TokenUnknown));
    let (log, view) = with_token();
    log.apply_one(by_token(1, START)).unwrap();
    assert_eq!(unused(&view), [], "used up");
    assert_eq!(log.apply_one(delete_token(9)), Err(Rejection::TokenUsed));
}

#[test]
fn nothing_happens_before_ca_init() {
    let (log, view) = TestLog::new();
    for command in [create_token(), by_svid(1, START), CaLogCommand::Tick { time: time(START) }] {
        assert_eq!(log.apply_one(command), Err(Rejection::NoCa));
    }
    assert_eq!(log.rows(), []);
    assert_eq!(view.ca_init().unwrap(), None);
}

#[test]
fn an_expired_token_is_rejected() {
    let (log, _) = with_token();
    assert_eq!(log.apply_one(by_token(1, START + 3600)), Err(Rejection::TokenExpired));
    assert_eq!(log.apply_one(by_token(1, START + 3599)), issued(2));
}

#[test]
fn administrators_and_members_may_have_system_identities_and_sans() {
    let (log, view) = ca_log_with_ca();
    let server = Issue {
        spiffe_id: id(SYSTEM_NAMESPACE, "server"),
        dns: vec!["node-1.example".into()],
        ips: vec![IpAddr::from([10, 0, 0, 1]), "::1".parse().unwrap()],
        ..issue_request(Caller::Internal, 1, START)
    };
    assert_eq!(log.apply_one(CaLogCommand::Issue(server)), issued(1));
    let tbs = view.issued(LeafIndex::new(1)).unwrap().unwrap().tbs;
    for name in [&b"node-1.example"[..], &[0x87, 4, 10, 0, 0, 1], b"/ns/meshstore-system/sa/server"] {
        assert!(tbs.windows(name.len()).any(|window| window == name));
    }
}

#[test]
fn no_leaf_outlives_the_issuing_certificate() {
    let (log, view) = ca_log_with_ca();
    let not_after = START + 30 * 86_400;
    let too_long = Issue { ttl_seconds: 60 * 86_400, ..issue_request(Caller::Internal, 1, START) };
    assert_eq!(log.apply_one(CaLogCommand::Issue(too_long)), issued(1));
    assert_eq!(view.issued(LeafIndex::new(1)).unwrap().unwrap().not_after, time(not_after));
    wait_until(&log, not_after - 59);
    assert_eq!(log.apply_one(by_svid(2, not_after - 59)), Err(Rejection::IssuerExpires(time(not_after))));
}

#[test]
fn time_is_monotonic_and_advances_by_bounded_steps() {
    let (log, view) = ca_log_with_ca();
    assert_eq!(log.apply_one(by_svid(1, START + 3600)), issued(1));
    assert_eq!(log.apply_one(by_svid(2, 5)), issued(2));
    let record = view.issued(LeafIndex::new(2)).unwrap().unwrap();
    assert_eq!((record.not_before, record.not_after), (time(START + 3420), time(START + 3600 + 24 * 3600)));
    let tick = |at| log.apply_one(CaLogCommand::Tick { time: time(at) });
    assert_eq!(tick(5), Ok(CaLogResponse::Time(time(START + 3600))));
    assert_eq!(tick(START * 2), Ok(CaLogResponse::Time(time(START + 7200))));
    assert_eq!(view.time().unwrap(), time(START + 7200));
}

#[test]
fn expired_rows_are_pruned_a_few_at_a_time() {
    let (log, view) = with_token();
    for number in 0..40 {
        log.apply_one(by_svid(number, START)).unwrap();
    }
    let full = log.rows().len();
    wait_until(&log, START + 24 * 3600);
    assert_eq!(latest(&view, 100).len(), 40);
    assert_eq!(log.rows().len(), full - 2, "the token is pruned");
    wait_until(&log, START + 24 * 3600 + 1);
    assert_eq!(latest(&view, 100), [], "expired, and within the grace period");
    assert_eq!(log.rows().len(), full - 2);
    wait_until(&log, START + 25 * 3600 + 1);
    assert_eq!(log.rows().len(), full - 2 - 8 * 5);
    for _ in 0..4 {
        log.apply_one(CaLogCommand::Tick { time: time(START) }).unwrap();
    }
    let left: Vec<_> = log.rows().into_iter().map(|(key, _)| key).filter(|key| key[0] != b'n').collect();
    assert_eq!(left, [b"g".to_vec(), b"h".to_vec()], "besides the hashes of the tree");
    assert_eq!(view.tree_head().unwrap().size, 42, "the tree keeps pruned entries");
}

#[test]
fn certificates_are_listed_newest_first() {
    let (log, view) = ca_log_with_ca();
    assert_eq!(latest(&view, 3), []);
    for number in 0..5 {
        log.apply_one(by_svid(number, START)).unwrap();
    }
    let leaf_indexes: Vec<_> = latest(&view, 3).iter().map(|record| record.leaf_index.get()).collect();
    assert_eq!(leaf_indexes, [5, 4, 3]);
}

#[test]
fn pages_follow_each_other_and_have_each_match_once() {
    let (log, view) = ca_log_with_ca();
    for number in 0..5 {
        log.apply_one(by_svid(number, START)).unwrap();
    }
    let page = |query: IssuedQuery| {
        let page = view.list_issued(&query).unwrap();
        (page.certificates.iter().map(|one| one.record.leaf_index.get()).collect::<Vec<_>>(), page.next)
    };
    let mut query = IssuedQuery::newest(2);
    for expected in [vec![5, 4], vec![3, 2], vec![1]] {
        let (found, next) = page(query.clone());
        assert_eq!(found, expected);
        query.before = next;
    }
    assert_eq!(query.before, None, "the last page");
    let named = |namespace: &str, service_account: &str| IssuedQuery {
        namespace: namespace.into(),
        service_account: service_account.into(),
        ..IssuedQuery::newest(9)
    };
    assert_eq!(page(named("default", "reviews")).0.len(), 5);
    assert_eq!(page(named("default", "other")), (vec![], None));
    assert_eq!(page(named("other", "")), (vec![], None));
}

#[test]
fn a_reopened_ca_log_keeps_its_state() {
    let (log, view) = with_token();
    log.apply_one(by_token(1, START)).unwrap();
    let (mut ca_log, _) = CaLog::open(log.engine.clone()).unwrap();
    let outcome = ca_log.apply(&mut Batch::new(), 9, by_token(2, START)).unwrap();
    assert_eq!(outcome, Err(Rejection::TokenUsed));
    let outcome = ca_log.apply(&mut Batch::new(), 9, by_svid(2, START)).unwrap();
    assert_eq!(outcome, issued(3));
    assert_eq!(view.tree_head().unwrap().size, 3);
}

fn create_member_token(hash: u8, at: u64, expires: u64) -> CaLogCommand {
    let (time, expires) = (time(at), time(expires));
    CaLogCommand::CreateMemberToken(CreateMemberToken {
        time,
        token_hash: [hash; 32],
        name: "b".to_owned(),
        learner: false,
        expires,
    })
}

fn use_member_token(hash: u8, nonce: u8, member: u64, at: u64) -> CaLogCommand {
    CaLogCommand::UseMemberToken(UseMemberToken { time: time(at), token_hash: [hash; 32], nonce: [nonce; 32], member })
}

#[test]
fn a_member_token_is_single_use() {
    let (log, view) = ca_log_with_ca();
    log.apply_one(create_member_token(1, START, START + 3600)).unwrap();
    assert_eq!(log.apply_one(create_member_token(1, START, START + 3600)), Err(Rejection::TokenExists));
    assert_eq!(view.pending_member_tokens().unwrap().len(), 1);
    assert_eq!(log.apply_one(use_member_token(2, 1, 7, START)), Err(Rejection::TokenUnknown));
    assert_eq!(log.apply_one(use_member_token(1, 1, 7, START)), Ok(CaLogResponse::MemberTokenUsed(7)));
    assert_eq!(
        log.apply_one(use_member_token(1, 1, 8, START)),
        Ok(CaLogResponse::MemberTokenUsed(7)),
        "the reply was lost"
    );
    assert_eq!(log.apply_one(use_member_token(1, 2, 8, START)), Err(Rejection::TokenUsed));
    assert_eq!(view.pending_member_tokens().unwrap(), []);
    wait_until(&log, START + 3601);
    assert_eq!(
        log.apply_one(use_member_token(1, 1, 7, START)),
        Err(Rejection::TokenUnknown),
        "pruned since it expired"
    );
}

#[test]
fn an_expired_or_nameless_member_token_is_rejected() {
    let (log, view) = ca_log_with_ca();
    log.apply_one(create_member_token(1, START, START + 60)).unwrap();
    assert_eq!(log.apply_one(use_member_token(1, 1, 7, START + 60)), Err(Rejection::TokenExpired));
    assert_eq!(log.apply_one(create_member_token(2, START, START)), Err(Rejection::Malformed("member token expiry")));
    let CaLogCommand::CreateMemberToken(nameless) = create_member_token(3, START, START + 60) else {
        panic!("a member token")
    };
    let nameless = CaLogCommand::CreateMemberToken(CreateMemberToken { name: String::new(), ..nameless });
    assert_eq!(log.apply_one(nameless), Err(Rejection::Malformed("member name")));
    wait_until(&log, START + 60);
    assert_eq!(view.pending_member_tokens().unwrap(), []);
}

#[test]
fn revoked_tokens_are_unknown_and_certificates_stay() {
    let (log, view) = ca_log_with_ca();
    let unused = |hash| {
        let CaLogCommand::CreateToken(token) = create_token() else { panic!("a token") };
        CaLogCommand::CreateToken(CreateToken { token_hash: [hash; 32], ..token })
    };
    for command in [create_token(), by_token(1, START), unused(7), unused(8)] {
        log.apply_one(command).unwrap();
    }
    for command in [
        create_member_token(1, START, START + 3600),
        create_member_token(2, START, START + 3600),
        use_member_token(1, 1, 7, START),
    ] {
        log.apply_one(command).unwrap();
    }
    let usable = view.usable_tokens(time(START)).unwrap();
    assert_eq!(usable.tokens.into_iter().collect::<Vec<_>>(), [(id("default", "reviews"), 2)]);
    assert_eq!(usable.member_tokens, ["b"]);

    log.apply_one(CaLogCommand::RevokeTokens).unwrap();
    assert!(view.usable_tokens(time(START)).unwrap().is_empty());
    assert_eq!(
        log.apply_one(CaLogCommand::Issue(issue_request(Caller::Token([8; 32]), 2, START))),
        Err(Rejection::TokenUnknown)
    );
    for (hash, nonce) in [(1, 1), (2, 1)] {
        assert_eq!(log.apply_one(use_member_token(hash, nonce, 7, START)), Err(Rejection::TokenUnknown));
    }
    assert_eq!(log.apply_one(by_token(1, START)), issued(2), "a repeated request gets its certificate again");
    assert_eq!(log.apply_one(by_token(2, START)), Err(Rejection::TokenUsed));
}

/// The CA with this issuing key.
fn next(key: u8, issuer_not_after: Time) -> PrepareCa {
    PrepareCa {
        time: time(START),
        root: Bytes::from_static(b"next root"),
        issuing: Bytes::from_static(b"next issuing"),
        issuer_key_id: [key; 20],
        issuer_not_after,
        plugged_in: None,
        sealed_key: Bytes::from_static(b"sealed"),
        sealed_active_key: Bytes::from_static(b"sealed too"),
        requested: true,
        reason: "a test".to_owned(),
    }
}

fn step(key: u8, step: RotationStep) -> CaLogCommand {
    CaLogCommand::AdvanceRotation(AdvanceRotation {
        time: time(START),
        issuer_key_id: [key; 20],
        step,
        reason: "a test".to_owned(),
    })
}

#[test]
fn a_ca_is_rotated() {
    use CaPhase::{Active, Old, Prepared};
    let (log, view) = ca_log_with_ca();
    let prepare = |key| CaLogCommand::PrepareCa(next(key, time(START + 90 * 86_400)));
    let phases = || view.trusted_cas().unwrap().iter().map(|one| (one.issuer_key_id[0], one.phase)).collect::<Vec<_>>();
    let by = |key, issue_request| CaLogCommand::Issue(Issue { issuer_key_id: [key; 20], ..issue_request });
    let workload = |number| issue_request(Caller::Svid(id("default", "reviews")), number, START);
    let server =
        |number| Issue { spiffe_id: id(SYSTEM_NAMESPACE, "server"), ..issue_request(Caller::Internal, number, START) };
    assert_eq!(phases(), [(7, Active)]);
    log.apply_one(prepare(8)).unwrap();
    assert_eq!(phases(), [(7, Active), (8, Prepared)]);
    assert_eq!(log.apply_one(prepare(9)), Err(Rejection::RotationInProgress));
    for issue_request in [workload(1), server(1)] {
        assert_eq!(log.apply_one(by(8, issue_request)), Err(Rejection::WrongIssuer), "its root may not be known yet");
    }
    assert_eq!(log.apply_one(step(7, RotationStep::Remove)), Err(Rejection::CaActive));
    assert_eq!(log.apply_one(step(9, RotationStep::Activate)), Err(Rejection::StepAlreadyDone));
    log.apply_one(by(7, workload(1))).unwrap();

    log.apply_one(step(8, RotationStep::Activate)).unwrap();
    assert_eq!(phases(), [(7, Old), (8, Active)]);
    assert_eq!(view.ca_init().unwrap().unwrap().issuing, &b"next issuing"[..]);
    assert_eq!(log.apply_one(step(8, RotationStep::Activate)), Err(Rejection::StepAlreadyDone));
    assert_eq!(log.apply_one(by(7, workload(2))), Err(Rejection::WrongIssuer));
    log.apply_one(by(8, workload(2))).unwrap();
    log.apply_one(by(7, server(3))).expect("for clients that trust only the earlier root");
    let in_use = |key| view.in_use([key; 20]).unwrap().len();
    assert_eq!((in_use(7), in_use(8)), (1, 1));

    log.apply_one(step(7, RotationStep::Remove)).unwrap();
    assert_eq!(phases(), [(8, Active)]);
    assert_eq!(log.apply_one(by(7, server(4))), Err(Rejection::WrongIssuer));
    let (reopened, _) = CaLog::open(log.engine.clone()).unwrap();
    assert_eq!(reopened.ca_init, view.ca_init().unwrap());
}

fn any_time() -> impl Strategy<Value = Time> {
    prop_oneof![(START..START + 200_000).prop_map(time), (0..=253_402_300_799_u64).prop_map(time)]
}

fn any_id() -> impl Strategy<Value = SpiffeId> {
    prop_oneof![Just(id("default", "reviews")), Just(id("default", "ratings")), Just(id(SYSTEM_NAMESPACE, "server"))]
}

fn any_caller() -> impl Strategy<Value = Caller> {
    let certificate = (any_id(), 0..6_u8).prop_map(|(id, number)| {
        let mut serial = [0x40; 16];
        serial[15] = number;
        Caller::Certificate(id, serial)
    });
    let token = (0..4_u8).prop_map(|n| Caller::Token([n; 32]));
    let administrator = any_id().prop_map(Caller::Administrator);
    prop_oneof![token, any_id().prop_map(Caller::Svid), certificate, administrator, Just(Caller::Internal)]
}

fn any_member_token() -> impl Strategy<Value = CaLogCommand> {
    let create = (any_time(), 0..4_u8, "[a-z]{0,3}", any::<bool>(), any_time());
    let create = create.prop_map(|(time, hash, name, learner, expires)| {
        CaLogCommand::CreateMemberToken(CreateMemberToken { time, token_hash: [hash; 32], name, learner, expires })
    });
    let use_member_token = (any_time(), 0..4_u8, 0..3_u8, any::<u64>()).prop_map(|(time, hash, nonce, member)| {
        CaLogCommand::UseMemberToken(UseMemberToken { time, token_hash: [hash; 32], nonce: [nonce; 32], member })
    });
    prop_oneof![create, use_member_token]
}

fn any_command() -> impl Strategy<Value = CaLogCommand> {
    let labels = proptest::collection::btree_map("[a-c]{1,2}", "[x-z]{0,2}", 0..3);
    let token = (any_time(), 0..4_u8, any_id(), any_time(), labels);
    let token = token.prop_map(|(time, hash, spiffe_id, expires, labels)| {
        CaLogCommand::CreateToken(CreateToken { time, token_hash: [hash; 32], spiffe_id, expires, labels })
    });
    let prepare_ca = (7..10_u8, any_time(), any::<bool>()).prop_map(|(key, not_after, requested)| {
        CaLogCommand::PrepareCa(PrepareCa { requested, ..next(key, not_after) })
    });
    let step = (7..10_u8, any::<bool>())
        .prop_map(|(key, is_last)| step(key, if is_last { RotationStep::Remove } else { RotationStep::Activate }));
    let names = (vec("[a-z*]{1,3}(\\.[a-z]{1,3})?", 0..3), vec(any::<IpAddr>(), 0..3));
    let issue = (any_time(), any_caller(), any_id(), 0..18_u8, names, 0..200_000_u32);
    let issue = issue.prop_map(|(time, caller, spiffe_id, number, (dns, ips), ttl_seconds)| {
        let issuer_key_id = [7 + number / 6; 20];
        let issue_request = issue_request(caller, number % 6, START);
        CaLogCommand::Issue(Issue { time, issuer_key_id, spiffe_id, dns, ips, ttl_seconds, ..issue_request })
    });
    prop_oneof![
        1 => Just(CaLogCommand::CaInit(ca_init())),
        4 => token,
        8 => issue,
        4 => any_time().prop_map(|time| CaLogCommand::Tick { time }),
        4 => any_member_token(),
        1 => prepare_ca,
        2 => step,
        1 => any_time().prop_map(|time| CaLogCommand::BundleFetched { time }),
        1 => Just(CaLogCommand::RevokeTokens),
        1 => (0..4_u8).prop_map(delete_token),
    ]
}

proptest! {
    #[test]
    fn the_same_commands_give_the_same_rows_in_any_batching(
        commands in vec(any_command(), 0..60),
        cuts in vec(1..8_usize, 60),
    ) {
let one_by_one = ca_log_with_ca().0;
let in_batches = ca_log_with_ca().0;
        let expected: Vec<_> = commands.iter().cloned().map(|command| one_by_one.apply_one(command)).collect();
let mut rest = &commands[..];
let mut outcomes = Vec::new();
        for cut in cuts {
            let (batch, later) = rest.split_at(cut.min(rest.len()));
            outcomes.extend(in_batches.apply(batch.to_vec()));
            rest = later;
        }
        prop_assert_eq!(outcomes, expected);
        prop_assert_eq!(in_batches.rows(), one_by_one.rows());
    }

    #[test]
    fn commands_round_trip(command in any_command()) {
        prop_assert_eq!(CaLogCommand::decode(&command.encode()), Ok(command));
    }

    #[test]
    fn the_encoding_of_commands_is_canonical(bytes: Vec<u8>, known in any::<bool>(), kind in 0..16_u8) {
        let bytes = if known { [&[1, kind], &bytes[..]].concat() } else { bytes };
        if let Ok(command) = CaLogCommand::decode(&bytes) {
            prop_assert_eq!(&command.encode()[..], &bytes[..]);
        }
    }

    #[test]
    fn a_corrupt_command_never_panics(command in any_command(), at: prop::sample::Index, byte: u8) {
        let mut bytes = command.encode().to_vec();
        let at = at.index(bytes.len());
        bytes[at] = byte;
        if let Ok(command) = CaLogCommand::decode(&bytes) {
            prop_assert_eq!(&command.encode()[..], &bytes[..]);
            let _outcome = ca_log_with_ca().0.apply_one(command);
        }
        prop_assert!(CaLogCommand::decode(&bytes[..bytes.len() - 1]).is_err());
    }

    #[test]
    fn corrupt_rows_are_errors(bytes: Vec<u8>) {
        prop_assert!(IssuedRecord::decode(&bytes).is_err());
        let _either = (Token::decode(&bytes), MemberToken::decode(&bytes), Head::decode(&bytes), CaInit::decode(&bytes), LeafIndex::decode(&bytes));
    }
}
