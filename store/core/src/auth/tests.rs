//! Examples of users and roles, and tests for each known authorization bypass of etcd.

use bytes::Bytes;
use types::KeyRange;

use crate::{
    tests::{Fixture, bytes, delete, grant, lease, one, put, put_op, put_with_lease, revoke},
    *,
};

type Outcome = Result<CommandResponse, Rejection>;

/// A name for a command.
fn name(text: &str) -> String {
    text.to_owned()
}

fn keys(key: &str, end: &str) -> KeyRange {
    KeyRange::from_wire(bytes(key), bytes(end))
}

fn user_add(user: &str) -> AuthCommand {
    AuthCommand::UserAdd { name: name(user), password: Some(PasswordHash::new("hash")) }
}

fn grant_role(user: &str, role: &str) -> AuthCommand {
    AuthCommand::UserGrantRole { user: name(user), role: name(role) }
}

fn permit(role: &str, kind: PermissionKind, key: &str, end: &str) -> AuthCommand {
    AuthCommand::RoleGrantPermission { role: name(role), permission: Permission { kind, keys: keys(key, end) } }
}

fn authenticate(user: &str, checked_at: u64) -> AuthCommand {
    AuthCommand::Authenticate { user: name(user), checked_at, token: Some([7; 32]) }
}

impl Fixture {
    fn auth(&mut self, command: AuthCommand) -> Result<u64, AuthRejection> {
        match self.run_as(&Principal::Trusted, Command::Auth(command)) {
            Ok(CommandResponse::Auth(response)) => Ok(response.auth_revision),
            Err(Rejection::Auth(rejection)) => Err(rejection),
            other => panic!("{other:?}"),
        }
    }

    /// The user as a principal that is authenticated now.
    fn principal(&self, user: &str) -> Principal {
        Principal::User { name: user.into(), revision: self.view().auth_revision() }
    }

    fn run_by(&mut self, user: &str, command: Command) -> Outcome {
        let principal = self.principal(user);
        self.run_as(&principal, command)
    }

    fn read_by(&self, user: &str, keys: KeyRange) -> Result<usize, Failure> {
        let range = Range::new(keys);
        let authorize = |access: &Access<'_>| Ok(access.read(&range.keys)?);
        self.view()
            .read_as(&self.principal(user), authorize, |view| view.range(&range))
            .map(|response| response.kvs.len())
    }
}

/// A store with authentication enabled, and a `user` who can write `w…`, read `r…`, and do both with `b…`.
fn with_auth() -> Fixture {
    let mut fixture = Fixture::in_memory();
    for command in [
        user_add(ROOT),
        grant_role(ROOT, ROOT),
        user_add("user"),
        AuthCommand::RoleAdd { name: name("role") },
        permit("role", PermissionKind::Write, "w", "x"),
        permit("role", PermissionKind::Read, "r", "s"),
        permit("role", PermissionKind::ReadWrite, "b", "c"),
        grant_role("user", "role"),
        AuthCommand::Enable,
    ] {
        fixture.auth(command).expect("it is in order");
    }
    fixture
}

#[track_caller]
fn denied(outcome: &Outcome) {
    assert_eq!(*outcome, Err(Rejection::Auth(AuthRejection::PermissionDenied)));
}

#[track_caller]
fn allowed(outcome: &Outcome) {
    assert!(outcome.is_ok(), "{outcome:?}");
}

fn range_op(keys: KeyRange) -> Op {
    Op::Range(Range::new(keys))
}

fn txn(success: Vec<Op>, failure: Vec<Op>) -> Txn {
    Txn { compares: Vec::new(), success, failure }
}

/// An operation within three nested transactions.
fn nested(op: Op) -> Command {
    let inner = txn(vec![], vec![op]);
    Command::Txn(txn(vec![Op::Txn(txn(vec![], vec![Op::Txn(inner)]))], vec![]))
}

#[test]
fn changes_are_rejected_as_etcd_rejects_them() {
    use AuthCommand as C;
    use AuthRejection as R;
    let u = || name("u");
    let r = || name("r");
    let steps = [
        (C::Enable, Err(R::RootUserNotExist)),
        (user_add(""), Err(R::UserEmpty)),
        (user_add(ROOT), Ok(2)),
        (C::Enable, Err(R::RootRoleNotExist)),
        (user_add(ROOT), Err(R::UserAlreadyExists)),
        (grant_role(ROOT, ROOT), Ok(3)),
        (grant_role(ROOT, ROOT), Ok(3)),
        (authenticate(ROOT, 3), Err(R::NotEnabled)),
        (C::Disable, Ok(3)),
        (C::Enable, Ok(3)),
        (C::Enable, Ok(3)),
        (authenticate(ROOT, 3), Ok(3)),
        (authenticate(ROOT, 2), Err(R::OldRevision)),
        (authenticate("u", 3), Err(R::AuthFailed)),
        (user_add("u"), Ok(4)),
        (C::UserAdd { name: name("cert-only"), password: None }, Ok(5)),
        (authenticate("cert-only", 5), Err(R::AuthFailed)),
        (C::UserChangePassword { name: u(), password: PasswordHash::new("other") }, Ok(6)),
        (C::UserChangePassword { name: name("?"), password: PasswordHash::new("other") }, Err(R::UserNotFound)),
        (grant_role("u", "r"), Err(R::RoleNotFound)),
        (grant_role("?", "r"), Err(R::UserNotFound)),
        (C::RoleAdd { name: name("") }, Err(R::RoleEmpty)),
        (C::RoleAdd { name: r() }, Ok(7)),
        (C::RoleAdd { name: r() }, Err(R::RoleAlreadyExists)),
        (permit("?", PermissionKind::Read, "a", ""), Err(R::RoleNotFound)),
        (permit("r", PermissionKind::Read, "z", "a"), Err(R::InvalidManagement)),
        (permit("?", PermissionKind::Read, "", "a"), Err(R::InvalidManagement)),
        (permit("r", PermissionKind::Read, "a", "c"), Ok(8)),
        (permit("r", PermissionKind::ReadWrite, "a", "c"), Ok(9)),
        (C::RoleRevokePermission { role: r(), keys: keys("a", "b") }, Err(R::PermissionNotGranted)),
        (C::RoleRevokePermission { role: name("?"), keys: keys("a", "b") }, Err(R::RoleNotFound)),
        (C::RoleRevokePermission { role: r(), keys: keys("a", "c") }, Ok(10)),
        (grant_role("u", "r"), Ok(11)),
        (C::UserRevokeRole { user: u(), role: name("?") }, Err(R::RoleNotGranted)),
        (C::UserRevokeRole { user: name("?"), role: r() }, Err(R::UserNotFound)),
        (C::UserRevokeRole { user: u(), role: r() }, Ok(12)),
        (C::RoleDelete { name: name("?") }, Err(R::RoleNotFound)),
        (C::RoleDelete { name: r() }, Ok(13)),
        (C::UserDelete { name: u() }, Ok(14)),
        (C::UserDelete { name: u() }, Err(R::UserNotFound)),
        (C::UserDelete { name: name(ROOT) }, Err(R::InvalidManagement)),
        (C::RoleDelete { name: name(ROOT) }, Err(R::InvalidManagement)),
        (C::UserRevokeRole { user: name(ROOT), role: name(ROOT) }, Err(R::InvalidManagement)),
        (C::Disable, Ok(15)),
        (C::UserRevokeRole { user: name(ROOT), role: name(ROOT) }, Ok(16)),
        (C::UserDelete { name: name(ROOT) }, Ok(17)),
    ];
    let mut fixture = Fixture::in_memory();
    assert_eq!(fixture.view().auth_revision(), 1);
    for (command, expected) in steps {
        assert_eq!(fixture.auth(command.clone()), expected, "{command:?}");
    }
    assert_eq!(fixture.view().revision(), revision(1), "users and roles do not increment the store's revision");
}

fn revision(value: i64) -> types::Revision {
    types::Revision::new(value).expect("positive")
}

#[test]
fn users_and_roles_survive_a_restart() {
    let mut fixture = with_auth();
    fixture.auth(AuthCommand::UserAdd { name: name("cert-only"), password: None }).expect("new");
    fixture.auth(user_add("gone")).expect("new");
    fixture.auth(AuthCommand::UserDelete { name: name("gone") }).expect("there");
    let before = fixture.view().auth();
    fixture.reopen();
    assert_eq!(fixture.view().auth(), before);
    let exported = Auth::new(
        before.is_enabled(),
        before.revision(),
        before.users().cloned().collect::<Vec<_>>(),
        before.roles().cloned().collect::<Vec<_>>(),
    );
    let mut restored = Fixture::in_memory();
    restored.restore_auth(&exported);
    restored.reopen();
    assert_eq!(restored.view().auth(), exported.into());
    allowed(&restored.run_by("user", put("w1", "v")));
    denied(&restored.run_by("user", put("r1", "v")));
}

#[test]
fn everything_is_permitted_while_auth_is_disabled() {
    let mut fixture = with_auth();
    fixture.auth(AuthCommand::Disable).expect("enabled");
    for principal in [Principal::Anonymous, Principal::User { name: "?".into(), revision: 0 }] {
        allowed(&fixture.run_as(&principal, put("x", "v")));
        fixture.view().auth().require_root(&principal).expect("disabled");
    }
}

#[test]
fn permissions_are_checked_against_the_applied_state() {
    let mut fixture = with_auth();
    let early = fixture.principal("user");
    let revoke = AuthCommand::UserRevokeRole { user: name("user"), role: name("role") };
    // All in one batch. The put was permitted when it was proposed.
    let outcomes = fixture.apply_as(vec![
        (early.clone(), put("w1", "v")),
        (Principal::Trusted, Command::Auth(revoke)),
        (early, put("w2", "v")),
        (Principal::Anonymous, put("w3", "v")),
        (Principal::Trusted, put("w4", "v")),
    ]);
    let rejections: Vec<_> = outcomes.into_iter().filter_map(Result::err).collect();
    assert_eq!(rejections, [AuthRejection::OldRevision.into(), AuthRejection::UserEmpty.into()]);
    assert_eq!(fixture.pairs(KeyRange::all()), ["w1=v", "w4=v"]);
    denied(&fixture.run_by("user", put("w1", "v")));
    denied(&fixture.run_by("no user of that name", put("w1", "v")));
}

#[test]
fn keys_need_the_permission_that_their_request_uses() {
    let mut fixture = with_auth();
    let prev_kv = |key: &str| Command::Put(Put { prev_kv: true, ..put_op(key, "v") });
    let delete_prev = |keys| Command::DeleteRange(DeleteRange { keys, prev_kv: true });
    allowed(&fixture.run_by("user", put("w1", "v")));
    denied(&fixture.run_by("user", put("r1", "v")));
    allowed(&fixture.run_by("user", delete(keys("w", "x"))));
    denied(&fixture.run_by("user", delete(keys("w", "x\0"))));
    denied(&fixture.run_by("user", delete(keys("w", "\0"))));
    allowed(&fixture.run_by("user", prev_kv("b1")));
    allowed(&fixture.run_by("user", delete_prev(keys("b", "c"))));
    denied(&fixture.run_by("user", prev_kv("w1")));
    denied(&fixture.run_by("user", delete_prev(keys("w", "x"))));
    for (range, expected) in [(keys("r", "s"), true), (one("r"), true), (keys("r", "t"), false), (one("w"), false)] {
        assert_eq!(fixture.read_by("user", range.clone()).is_ok(), expected, "{range:?}");
        assert!(fixture.read_by(ROOT, range).is_ok());
    }
}

#[test]
fn permissions_of_several_roles_are_combined() {
    let mut fixture = with_auth();
    for command in [
        AuthCommand::RoleAdd { name: name("more") },
        permit("more", PermissionKind::Read, "s", "t"),
        permit("more", PermissionKind::Read, "b", "c"),
        grant_role("user", "more"),
    ] {
        fixture.auth(command).expect("it is in order");
    }
    assert!(fixture.read_by("user", keys("r", "t")).is_ok());
    fixture.auth(permit("more", PermissionKind::Write, "s", "t")).expect("it replaces the read");
    assert!(fixture.read_by("user", keys("r", "t")).is_err());
    fixture.auth(AuthCommand::RoleDelete { name: name("role") }).expect("there");
    assert!(fixture.read_by("user", one("r")).is_err());
    assert_eq!(fixture.view().auth().user("user").expect("there").roles, ["more"]);
}

#[test]
fn only_root_administers() {
    let mut fixture = with_auth();
    allowed(&fixture.run_by("user", put("b1", "v")));
    let compact = || Command::Compact(Compact { revision: 2 });
    denied(&fixture.run_by("user", Command::Auth(user_add("x"))));
    denied(&fixture.run_by("user", compact()));
    let unknown = fixture.run_by("no user of that name", Command::Auth(user_add("x")));
    assert_eq!(unknown, Err(AuthRejection::UserNotFound.into()));
    assert_eq!(fixture.run(Command::Auth(user_add("x"))), Err(AuthRejection::UserEmpty.into()));
    allowed(&fixture.run_by(ROOT, compact()));
    // The administrator can also propose these commands together.
    let root = fixture.principal(ROOT);
    for outcome in fixture
        .apply_as(vec![(root.clone(), Command::Auth(user_add("x"))), (root.clone(), Command::Auth(user_add("y")))])
    {
        allowed(&outcome);
    }
}

#[test]
fn an_administrators_token_does_not_outlive_its_password() {
    let mut fixture = with_auth();
    let stolen = fixture.principal(ROOT);
    fixture
        .auth(AuthCommand::UserChangePassword { name: name(ROOT), password: PasswordHash::new("new") })
        .expect("there");
    let outcome = fixture.run_as(&stolen, Command::Auth(user_add("x")));
    assert_eq!(outcome, Err(AuthRejection::OldRevision.into()));
    fixture.auth(user_add("y")).expect("new");
    allowed(&fixture.run_by(ROOT, Command::Auth(user_add("x"))));
}

#[test]
fn a_nested_transaction_is_checked_in_all_its_branches() {
    let mut fixture = with_auth();
    fixture.apply_as(vec![(Principal::Trusted, put("secret", "v"))]);
    for op in [
        range_op(one("secret")),
        Op::Put(put_op("secret", "mine")),
        Op::DeleteRange(DeleteRange { keys: one("secret"), prev_kv: false }),
        Op::DeleteRange(DeleteRange { keys: one("w"), prev_kv: true }),
        Op::Put(Put { prev_kv: true, ..put_op("w", "v") }),
    ] {
        denied(&fixture.run_by("user", nested(op.clone())));
        denied(&fixture.run_by("user", Command::Txn(txn(vec![], vec![op.clone()]))));
        denied(&fixture.run_by("user", Command::Txn(txn(vec![op], vec![]))));
    }
    let compare = |key| Compare { keys: one(key), result: CompareResult::Equal, target: CompareTarget::Version(0) };
    let comparing = |key| Txn { compares: vec![compare(key)], ..Txn::default() };
    denied(&fixture.run_by("user", Command::Txn(comparing("secret"))));
    denied(&fixture.run_by("user", nested(Op::Txn(comparing("secret")))));
    allowed(&fixture.run_by("user", Command::Txn(comparing("r"))));
    allowed(&fixture.run_by("user", nested(range_op(one("r")))));
    allowed(&fixture.run_by("user", nested(Op::Put(put_op("w", "v")))));
    let read_only = txn(vec![range_op(one("r"))], vec![range_op(one("secret"))]).read_only().expect("it only reads");
    let auth = fixture.view().auth();
    let access = auth.access(&fixture.principal("user")).expect("a user");
    assert_eq!(access.read_only(&read_only), Err(AuthRejection::PermissionDenied));
    assert_eq!(fixture.pairs(one("secret")), ["secret=v"]);
}

#[test]
fn previous_key_values_require_read_permission() {
    let mut fixture = with_auth();
    allowed(&fixture.run_by("user", put("w1", "v")));
    denied(&fixture.run_by("user", Command::Put(Put { prev_kv: true, ..put_op("w1", "v") })));
    denied(&fixture.run_by("user", Command::DeleteRange(DeleteRange { keys: one("w1"), prev_kv: true })));
}

#[test]
fn attaching_a_lease_requires_write_permission_on_all_its_keys() {
    let mut fixture = with_auth();
    fixture.apply_as(vec![(Principal::Trusted, grant(1)), (Principal::Trusted, put_with_lease("secret", 1))]);
    let attach = Put { lease: PutLease::Set(Some(lease(1))), ..put_op("w1", "v") };
    denied(&fixture.run_by("user", Command::Put(attach.clone())));
    denied(&fixture.run_by("user", nested(Op::Put(attach))));
    // Attachments and detachments of the same batch count.
    let user = fixture.principal("user");
    let outcomes = fixture.apply_as(vec![
        (user.clone(), grant(2)),
        (user.clone(), put_with_lease("w1", 2)),
        (Principal::Trusted, put_with_lease("secret", 2)),
        (user.clone(), put_with_lease("w2", 2)),
        (user.clone(), put_with_lease("w2", 1)),
    ]);
    let permitted: Vec<bool> = outcomes.iter().map(Result::is_ok).collect();
    assert_eq!(permitted, [true, true, true, false, true]);
    assert_eq!(fixture.run_by("user", put_with_lease("w2", 9)), Err(Rejection::LeaseNotFound(lease(9))));
}

#[test]
fn revoking_or_renewing_a_lease_requires_write_permission_on_all_its_keys() {
    let mut fixture = with_auth();
    fixture.apply_as(vec![
        (Principal::Trusted, grant(1)),
        (Principal::Trusted, put_with_lease("b1", 1)),
        (Principal::Trusted, put_with_lease("w1", 1)),
        (Principal::Trusted, grant(2)),
        (Principal::Trusted, put_with_lease("b2", 2)),
        (Principal::Trusted, put_with_lease("r1", 2)),
    ]);
    let may_write =
        |fixture: &Fixture, id| fixture.view().check_lease_write(&fixture.principal("user"), lease(id)).is_ok();
    assert!(may_write(&fixture, 1) && !may_write(&fixture, 2) && may_write(&fixture, 9));
    let may_read = |fixture: &Fixture, id| {
        let auth = fixture.view().auth();
        let access = auth.access(&fixture.principal("user")).expect("a user");
        fixture.view().check_lease_read(&access, lease(id)).is_ok()
    };
    assert!(!may_read(&fixture, 1) && may_read(&fixture, 2));
    denied(&fixture.run_by("user", revoke(&[2])));
    denied(&fixture.run_by("user", revoke(&[1, 2])));
    assert_eq!(fixture.run(revoke(&[1])), Err(AuthRejection::UserEmpty.into()));
    allowed(&fixture.run_by("user", revoke(&[1])));
    allowed(&fixture.run_as(&Principal::Trusted, revoke(&[2])));
    assert_eq!(fixture.run_by("user", revoke(&[1])), Err(Rejection::LeaseNotFound(lease(1))));
}

#[test]
fn an_anonymous_caller_gets_no_lease() {
    let mut fixture = with_auth();
    denied(&fixture.run_by("no user of that name", grant(1)));
    assert_eq!(fixture.run(grant(1)), Err(AuthRejection::UserEmpty.into()));
    allowed(&fixture.run_by("user", grant(1)));
}

#[test]
fn secrets_are_redacted() {
    let hash = PasswordHash::new(Bytes::from_static(b"$2a$10$secret"));
    let command = AuthCommand::UserAdd { name: name("u"), password: Some(hash.clone()) };
    let user = User { name: name("u"), password_hash: hash, roles: vec![], no_password: false };
    for shown in [format!("{command:?}"), format!("{user:?}")] {
        assert!(!shown.contains("$2a$"), "{shown}");
    }
}

proptest::proptest! {
    #[test]
    fn a_lease_is_within_a_set_if_each_of_its_keys_is(
        attached in proptest::collection::btree_set("[a-e]{1,2}", 0..8),
        ranges in proptest::collection::vec(("[a-e]{1,2}", "[a-e]{0,2}"), 0..4),
        in_one_batch: bool,
    ) {
        let mut fixture = with_auth();
        for (key, end) in &ranges {
            // A range whose end is before its start is rejected, and grants nothing.
            let _ = fixture.auth(permit("role", PermissionKind::Write, key, end));
        }
        let mut entries = vec![(Principal::Trusted, grant(1))];
        entries.extend(attached.iter().map(|key| (Principal::Trusted, put_with_lease(key, 1))));
        if !in_one_batch {
            fixture.apply_as(std::mem::take(&mut entries));
        }
        entries.push((fixture.principal("user"), revoke(&[1])));
        let outcome = fixture.apply_as(entries).pop().expect("one each");
        let auth = fixture.view().auth();
        let access = auth.access(&fixture.principal("user")).expect("a user");
        let expected = attached.iter().all(|key| access.write(&one(key)).is_ok());
        proptest::prop_assert_eq!(outcome.is_ok(), expected);
    }
}
