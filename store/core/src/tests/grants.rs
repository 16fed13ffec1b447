//! What apply decides about applications: their prefix, their live bytes and their leases.

use proptest::prelude::*;
use types::store_grant::{Grant, GrantLimits, KEY_PREFIX};

use super::*;

const DENIED: Rejection = Rejection::Auth(AuthRejection::PermissionDenied);

fn account(name: &str) -> Principal {
    Principal::ServiceAccount(format!("ns/{name}").into())
}

/// Lets the service account `prefix` write that prefix, and `reader` read it. Two keys of up to 22 bytes fit, and two
/// leases.
fn store_grant(prefix: &str) -> Command {
    let grant = Grant {
        prefix: prefix.to_owned(),
        readers: ["ns/reader".to_owned()].into(),
        writers: [format!("ns/{prefix}")].into(),
        limits: GrantLimits { bytes: 300, leases: 2, ..GrantLimits::default() },
    };
    put(&format!("{KEY_PREFIX}{prefix}"), &grant.encode())
}

fn with_grants() -> Fixture {
    let mut fixture = Fixture::in_memory();
    fixture.apply(["a", "ab", "b"].map(store_grant).into());
    fixture
}

fn txn(success: Vec<Op>) -> Command {
    Command::Txn(Txn { success, ..Txn::default() })
}

#[test]
fn a_grant_holds_from_its_position_in_the_log_without_authentication() {
    let steps = [
        (account("a"), put("a1", ""), Some(DENIED)),
        (Principal::Trusted, store_grant("a"), None),
        (account("a"), put("a1", ""), None),
        (account("a"), put("b1", ""), Some(DENIED)),
        (account("a"), store_grant("b"), Some(DENIED)),
        (account("a"), delete(KeyRange::FromKey(bytes("a"))), Some(DENIED)),
        (account("a"), txn(vec![Op::Range(Range::new(one("b")))]), Some(DENIED)),
        (account("a"), compact(1), Some(DENIED)),
        (account("a"), Command::Auth(AuthCommand::RoleAdd { name: "role".to_owned() }), Some(DENIED)),
        (account("reader"), put("a1", ""), Some(DENIED)),
        (Principal::Trusted, delete(KeyRange::prefix(KEY_PREFIX)), None),
        (account("a"), put("a1", ""), Some(DENIED)),
        (account("a"), grant(1), Some(DENIED)),
    ];
    let batch = steps.iter().map(|(principal, command, _)| (principal.clone(), command.clone())).collect();
    for (outcome, step) in Fixture::in_memory().apply_as(batch).into_iter().zip(steps) {
        assert_eq!(outcome.err(), step.2, "{step:?}");
    }
}

#[test]
fn a_full_prefix_takes_only_writes_that_do_not_grow_it() {
    let mut fixture = with_grants();
    let full = Some(Rejection::Grant(GrantExceeded::Bytes { grant: "a".into(), max: 300 }));
    let three_keys = txn(["a1", "a2", "a3"].map(|key| Op::Put(put_op(key, ""))).into());
    let steps = [
        (account("a"), three_keys, full.clone()),
        (account("a"), put("a1", "x"), None),
        (account("a"), put("a2", "x"), None),
        (account("a"), put("a3", "x"), full.clone()),
        (account("b"), put("b1", "x"), None),
        (Principal::Administrator, put("a3", "x"), None),
        (account("a"), put("a1", "y"), None),
        (account("a"), put("a1", "yy"), full),
        (account("a"), delete(KeyRange::prefix("a")), None),
        (account("a"), put("a4", "x"), None),
    ];
    for (principal, command, expected) in steps {
        assert_eq!(fixture.run_as(&principal, command.clone()).err(), expected, "{command:?}");
    }
}

#[test]
fn a_deleted_value_of_an_application_counts_as_history() {
    let mut fixture = with_grants();
    fixture.run(put("a1", &"x".repeat(10_000))).unwrap();
    let before = fixture.opened().store.written_bytes();
    fixture.run_as(&account("a"), delete(one("a1"))).unwrap();
    assert!(fixture.opened().store.written_bytes() - before > 10_000);
}

#[test]
fn leases_keep_their_owner_and_count_over_a_restart() {
    let mut fixture = with_grants();
    fixture.apply_as(vec![(account("a"), grant(1)), (account("a"), grant(2)), (Principal::Trusted, grant(3))]);
    fixture.reopen();
    assert_eq!(fixture.run_as(&account("a"), grant(4)), Err(GrantExceeded::Leases(2).into()));
    for id in [1, 3] {
        for command in [revoke(&[id]), put_with_lease("b1", id)] {
            assert_eq!(fixture.run_as(&account("b"), command), Err(Rejection::LeaseNotFound(lease(id))));
        }
    }
    for command in [put_with_lease("a1", 1), revoke(&[1]), grant(4)] {
        fixture.run_as(&account("a"), command).unwrap();
    }
}

#[test]
fn a_transaction_cannot_multiply_what_it_reads() {
    let mut fixture = with_grants();
    let large = "x".repeat(1 << 20);
    let reads = |count| vec![Op::Range(Range::new(KeyRange::prefix("a"))); count];
    let own_write = [vec![Op::Put(put_op("a1", &large))], reads(9)].concat();
    assert_eq!(fixture.run_as(&account("a"), txn(own_write)), Err(GrantExceeded::TxnReads.into()));
    fixture.run(put("a1", &large)).unwrap();
    assert!(fixture.run_as(&account("a"), txn(reads(7))).is_ok());
    assert_eq!(fixture.run_as(&account("a"), txn(reads(9))), Err(GrantExceeded::TxnReads.into()));
}

#[tokio::test(start_paused = true)]
async fn streams_that_share_a_permit_read_history_one_after_the_other() {
    let fixture = with_grants();
    let permits = std::sync::Arc::new(tokio::sync::Semaphore::new(1));
    // After a restart, all revisions are in the history.
    let restarted = Fixture::on(fixture.copy_engine());
    let [mut first, mut second] = [(); 2].map(|()| {
        let mut stream = restarted.view().watches().stream();
        stream.share_history_reads(permits.clone());
        let start = WatchStart::At(revision(2));
        stream
            .watch(WatchRequest {
                id: WatchId(1),
                keys: KeyRange::all(),
                start,
                filter: Filter::default(),
                prev_kv: false,
            })
            .unwrap();
        stream
    });
    let has_events =
        async |stream: &mut WatchStream| tokio::time::timeout(Duration::from_secs(1), stream.next()).await.is_ok();
    assert!(has_events(&mut first).await);
    assert!(!has_events(&mut second).await);
    assert!(!has_events(&mut first).await);
    assert!(has_events(&mut second).await);
}

proptest! {
    /// Otherwise a member that has restarted would reject other writes than the rest of the cluster.
    #[test]
    fn the_counted_usage_is_that_of_a_restarted_member(commands in prop::collection::vec(strategy::command(), 1..40)) {
        let mut fixture = with_grants();
        // The lease has more keys than one command deletes.
        fixture.apply(vec![grant(1), put_with_lease("a", 1), put_with_lease("ab", 1), put_with_lease("c", 1)]);
        for batch in commands.chunks(5) {
            fixture.apply_without_cleanup(batch.to_vec());
            prop_assert_eq!(fixture.view().grants(), Fixture::on(fixture.copy_engine()).view().grants());
        }
    }
}
