//! Examples of commands and rejections.

use types::KeyRange;

use super::*;

fn txn(success: Vec<Op>) -> Txn {
    Txn { success, ..Txn::default() }
}

fn put_in(key: &str) -> Op {
    Op::Put(put_op(key, "v"))
}

fn delete_in(keys: KeyRange) -> Op {
    Op::DeleteRange(DeleteRange { keys, prev_kv: false })
}

fn nested(success: Vec<Op>, failure: Vec<Op>) -> Op {
    Op::Txn(Txn { success, failure, ..Txn::default() })
}

#[test]
fn a_transaction_may_write_each_key_once() {
    let open = |key| KeyRange::FromKey(bytes(key));
    let between = |start, end| KeyRange::Between(bytes(start), bytes(end));
    let allowed = [
        vec![put_in("a"), put_in("b")],
        vec![delete_in(one("a")), delete_in(one("a"))],
        vec![put_in("c"), delete_in(between("a", "c"))],
        vec![nested(vec![put_in("a")], vec![put_in("a")])],
        vec![nested(vec![put_in("a")], vec![delete_in(one("a"))])],
    ];
    for ops in allowed {
        let command = Command::Txn(txn(ops));
        assert_eq!(validate(&command, &Limits::default()), Ok(()), "{command:?}");
        assert!(Fixture::in_memory().run(command).is_ok());
    }
    let rejected = [
        vec![put_in("a"), put_in("a")],
        vec![put_in("a"), delete_in(one("a"))],
        vec![delete_in(one("a")), put_in("a")],
        vec![put_in("b"), delete_in(between("a", "c"))],
        vec![put_in("b"), delete_in(open("a"))],
        vec![put_in("a"), nested(vec![], vec![put_in("a")])],
        vec![nested(vec![put_in("a")], vec![]), nested(vec![], vec![put_in("a")])],
        vec![nested(vec![put_in("a")], vec![]), nested(vec![delete_in(open("a"))], vec![])],
        vec![nested(vec![delete_in(one("a"))], vec![]), put_in("a")],
        vec![nested(vec![nested(vec![], vec![put_in("a")])], vec![]), put_in("a")],
    ];
    for ops in rejected {
        let command = Command::Txn(txn(ops));
        assert_eq!(validate(&command, &Limits::default()), Err(Rejection::DuplicateKey), "{command:?}");
        assert_eq!(Fixture::in_memory().run(command), Err(Rejection::DuplicateKey));
    }
}

#[test]
fn requests_are_validated_before_they_are_proposed() {
    let limits = Limits { txn_ops_max: 3, ..Limits::default() };
    let puts = |count: usize| (0..count).map(|index| put_in(&index.to_string())).collect::<Vec<_>>();
    let compare = Compare { keys: one(""), result: CompareResult::Equal, target: CompareTarget::Version(0) };
    let cases = [
        (put("", "v"), Err(Rejection::KeyNotProvided)),
        (delete(KeyRange::all()), Err(Rejection::KeyNotProvided)),
        (Command::Txn(txn(puts(3))), Ok(())),
        (Command::Txn(txn(puts(4))), Err(Rejection::TooManyOps)),
        (Command::Txn(txn(vec![nested(puts(2), vec![])])), Ok(())),
        (Command::Txn(txn(vec![nested(puts(3), vec![])])), Err(Rejection::TooManyOps)),
        (Command::Txn(Txn { failure: vec![put_in("")], ..Txn::default() }), Err(Rejection::KeyNotProvided)),
        (Command::Txn(Txn { compares: vec![compare], ..Txn::default() }), Err(Rejection::KeyNotProvided)),
        (compact(-7), Ok(())),
    ];
    for (command, expected) in cases {
        assert_eq!(validate(&command, &limits), expected, "{command:?}");
    }
    assert_eq!(PutValue::from_wire(bytes("v"), true), Err(Rejection::ValueProvided));
    assert_eq!(PutLease::from_wire(1, true), Err(Rejection::LeaseProvided));
    assert_eq!(validate_range(&Range::new(KeyRange::all())), Err(Rejection::KeyNotProvided));
}

#[test]
fn a_rejected_command_writes_nothing() {
    let mut fixture = Fixture::in_memory();
    let keep = Put { value: PutValue::Keep, ..put_op("missing", "") };
    let future = Range { revision: Some(revision(2)), ..Range::new(one("a")) };
    let rejected = [
        (Op::Put(keep), Rejection::KeyNotFound),
        (Op::Put(Put { lease: PutLease::Set(Some(lease(9))), ..put_op("b", "v") }), Rejection::LeaseNotFound(lease(9))),
        (Op::Range(future), Rejection::FutureRevision { requested: 2, current: revision(1) }),
    ];
    for (op, rejection) in rejected {
        assert_eq!(fixture.run(Command::Txn(txn(vec![put_in("a"), op]))), Err(rejection));
    }
    assert_eq!(fixture.view().revision(), revision(1));
    for &keyspace in Store::KEYSPACES {
        assert_eq!(fixture.rows(keyspace), [], "{}", keyspace.name());
    }
}

#[test]
fn a_no_op_does_not_advance_the_revision() {
    let mut fixture = Fixture::in_memory();
    fixture.apply(vec![delete(KeyRange::all()), Command::Txn(txn(vec![delete_in(one("a"))])), grant(1), revoke(&[1])]);
    assert_eq!(fixture.view().revision(), revision(1));
}

#[test]
fn a_compaction_is_decided_by_the_log() {
    let mut fixture = Fixture::in_memory();
    let future = |requested, current| Err(Rejection::FutureRevision { requested, current: revision(current) });
    let compacted = |requested, oldest| Err(Rejection::Compacted { requested, oldest });
    let at = |value| Ok(CommandResponse::Compact(CompactResponse { revision: revision(value) }));
    let responses =
        fixture.apply(vec![compact(2), compact(0), compact(0), put("a", "1"), compact(2), compact(1), compact(2)]);
    let responses: Vec<_> =
        responses.into_iter().filter(|response| !matches!(response, Ok(CommandResponse::Put(_)))).collect();
    assert_eq!(responses, [future(2, 1), at(1), compacted(0, 0), at(2), compacted(1, 2), compacted(2, 2)]);
    assert_eq!(Fixture::in_memory().run(compact(-1)), compacted(-1, -1));
}

#[test]
fn a_read_only_transaction_returns_the_same_as_through_the_log() {
    let mut fixture = Fixture::in_memory();
    fixture.apply(vec![put("a", "1"), put("b", "2")]);
    let compare =
        |version| Compare { keys: one("a"), result: CompareResult::Equal, target: CompareTarget::Version(version) };
    for version in [1, 2] {
        let txn = Txn {
            compares: vec![compare(version)],
            success: vec![Op::Range(Range::new(one("a")))],
            failure: vec![Op::Range(Range::new(one("b"))), Op::Range(Range::new(KeyRange::all()))],
        };
        let read = fixture.view().txn_read_only(&txn.read_only().expect("it only reads")).expect("readable");
        assert_eq!(fixture.run(Command::Txn(txn)), Ok(CommandResponse::Txn(read)));
    }
    assert_eq!(txn(vec![put_in("a")]).read_only(), None);
    assert_eq!(txn(vec![nested(vec![], vec![])]).read_only(), None);
}
