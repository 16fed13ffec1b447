//! Examples of lease commands.

use super::*;
use crate::layout;

fn revoked(at: i64, ids: &[i64]) -> CommandResponse {
    let revoked = ids.iter().copied().map(lease).collect();
    CommandResponse::LeaseRevoke(LeaseRevokeResponse { revision: revision(at), revoked, left: Vec::new() })
}

#[test]
fn a_revoke_deletes_its_keys_in_key_order_in_one_revision() {
    let mut fixture = Fixture::in_memory();
    fixture.apply(vec![grant(1), put_with_lease("b", 1), put_with_lease("a", 1), put("c", "stays")]);
    let response = fixture.run(revoke(&[1]));
    assert_eq!(response, Ok(revoked(5, &[1])));
    assert_eq!(fixture.pairs(KeyRange::all()), ["c=stays"]);
    assert_eq!(fixture.view().leases(), []);
    assert!(matches!(fixture.view().lease_keys(lease(1)), Err(Failure::Rejected(Rejection::LeaseNotFound(_)))));
    let history: Vec<_> = fixture.rows(layout::HISTORY).into_iter().skip(3).map(|(_, row)| row).collect();
    assert!(history[0].ends_with(b"a") && history[1].ends_with(b"b"), "{history:?}");
}

#[test]
fn many_leases_are_revoked_at_once_and_unknown_ones_are_skipped() {
    let mut fixture = Fixture::in_memory();
    fixture.apply(vec![grant(1), grant(2), grant(3), put_with_lease("a", 1), put_with_lease("c", 3)]);
    let response = fixture.run(revoke(&[3, 9, 2, 1, 1]));
    assert_eq!(response, Ok(revoked(5, &[3, 2, 1])));
    assert_eq!(fixture.run(revoke(&[9, 1])), Err(Rejection::LeaseNotFound(lease(9))));
}

#[test]
fn a_command_revokes_leases_up_to_its_key_deletion_limit() {
    let mut fixture = Fixture::in_memory();
    fixture.apply(vec![grant(1), grant(2), grant(3), grant(4)]);
    let keys = [("a", 1), ("b", 1), ("c", 2), ("d", 3), ("e", 3), ("f", 3)];
    fixture.apply(keys.into_iter().map(|(key, id)| put_with_lease(key, id)).collect());
    let response = |at, revoked: &[i64], left: &[i64]| {
        let [revoked, left] = [revoked, left].map(|ids| ids.iter().copied().map(lease).collect());
        Ok(CommandResponse::LeaseRevoke(LeaseRevokeResponse { revision: revision(at), revoked, left }))
    };
    assert_eq!(fixture.run(revoke(&[2, 1, 4, 3])), response(8, &[2, 4], &[1, 3]));
    assert_eq!(fixture.run(revoke(&[3, 1])), response(9, &[3], &[1]), "the first is revoked, however many keys it has");
    assert_eq!(fixture.run(revoke(&[1])), response(10, &[1], &[]));
    assert_eq!(fixture.pairs(KeyRange::all()), Vec::<String>::new());
}

#[test]
fn a_checkpoint_is_kept_until_the_lease_has_its_full_ttl_again() {
    let mut fixture = Fixture::in_memory();
    fixture.run(grant(1)).expect("new");
    let persisted = |fixture: &Fixture| fixture.view().lease(lease(1)).expect("it exists").remaining;
    let mut checkpoint = |remaining: Option<u64>| {
        let remaining = [1, 2].map(|id| (lease(id), remaining.map(Duration::from_secs))).to_vec();
        let response =
            fixture.run(Command::LeaseCheckpoint(LeaseCheckpoint { remaining })).expect("it is never rejected");
        let CommandResponse::LeaseCheckpoint(response) = response else { panic!("{response:?}") };
        assert_eq!(response.remaining.len(), 1, "there is no lease 2");
        fixture.reopen();
        persisted(&fixture)
    };
    assert_eq!(checkpoint(Some(20)), Some(Duration::from_secs(20)));
    assert_eq!(checkpoint(Some(60)), None, "all of a minute");
    assert_eq!(checkpoint(Some(0)), Some(Duration::ZERO));
    assert_eq!(checkpoint(None), None);
}

#[test]
fn a_key_belongs_to_its_last_lease_only() {
    let mut fixture = Fixture::in_memory();
    fixture.apply(vec![grant(1), grant(2), put_with_lease("a", 1), put_with_lease("a", 2), put_with_lease("b", 1)]);
    fixture.apply(vec![put("b", "free"), put_with_lease("c", 1), delete(one("c"))]);
    fixture.reopen();
    assert_eq!(fixture.view().lease_keys(lease(1)).expect("it exists"), Vec::<Bytes>::new());
    assert_eq!(fixture.view().lease_keys(lease(2)).expect("it exists"), [bytes("a")]);
    fixture.run(revoke(&[1])).expect("it exists");
    assert_eq!(fixture.pairs(KeyRange::all()), ["a=v", "b=free"]);
}

#[test]
fn a_lease_is_known_within_its_batch() {
    let mut fixture = Fixture::in_memory();
    let responses = fixture.apply(vec![
        put_with_lease("a", 1),
        grant(1),
        grant(1),
        put_with_lease("a", 1),
        put_with_lease("b", 1),
        delete(one("b")),
        revoke(&[1]),
        revoke(&[1]),
        grant(1),
    ]);
    let rejections: Vec<_> = responses.into_iter().filter_map(Result::err).collect();
    let expected =
        [Rejection::LeaseNotFound(lease(1)), Rejection::LeaseExists(lease(1)), Rejection::LeaseNotFound(lease(1))];
    assert_eq!(rejections, expected);
    assert_eq!(fixture.pairs(KeyRange::all()), Vec::<String>::new());
    fixture.reopen();
    assert_eq!(
        fixture.view().leases(),
        [Lease { id: lease(1), ttl: Duration::from_mins(1), remaining: None, owner: None }]
    );
}

/// A store with a lease that was just revoked and whose keys are not deleted yet.
fn with_revoked_lease(keys: usize) -> Fixture {
    let mut fixture = Fixture::in_memory();
    fixture.apply(vec![put("other", "1"), grant(1)]);
    fixture.apply((0..keys).map(|key| put_with_lease(&format!("k{key}"), 1)).collect());
    fixture.apply_without_cleanup(vec![revoke(&[1])]);
    fixture
}

#[test]
fn the_keys_of_a_revoked_lease_are_invisible_before_they_are_deleted() {
    let mut fixture = with_revoked_lease(9);
    assert_eq!(fixture.pairs(KeyRange::all()), ["other=1"]);
    let before = Range { revision: Some(revision(11)), ..Range::new(KeyRange::all()) };
    assert_eq!(fixture.view().range(&before).expect("readable").count, 10);
    fixture.apply_without_cleanup(vec![
        put("k3", "new"),
        Command::CleanUpLeases,
        put("k8", "new"),
        Command::CleanUpLeases,
    ]);
    assert_eq!(fixture.pairs(KeyRange::all()), ["k3=new", "k8=new", "other=1"]);
    fixture.reopen();
    assert_eq!(fixture.pairs(KeyRange::all()), ["k3=new", "k8=new", "other=1"]);
    fixture.clean_up_leases();
    assert_eq!(fixture.pairs(KeyRange::all()), ["k3=new", "k8=new", "other=1"]);
    assert!(fixture.rows(layout::ATTACHED).is_empty() && fixture.rows(layout::LEASE_CLEANUPS).is_empty());
    let new = fixture.view().range(&Range::new(one("k3"))).expect("readable").kvs.remove(0);
    assert_eq!((new.version, new.create_revision), (1, revision(13)));
}

#[test]
fn a_reused_lease_id_has_no_keys_of_the_previous_lease() {
    let mut fixture = with_revoked_lease(9);
    fixture.apply_without_cleanup(vec![grant(1), put_with_lease("k5", 1)]);
    assert!(fixture.rows(layout::LEASE_CLEANUPS).is_empty(), "all was deleted before the grant");
    assert_eq!(fixture.view().lease_keys(lease(1)).expect("it is there"), ["k5"]);
    assert_eq!(fixture.pairs(KeyRange::all()), ["k5=v", "other=1"]);
}

#[test]
fn deleting_in_batches_leaves_the_same_rows_as_one_step() {
    let mut slow = with_revoked_lease(9);
    let mut quick = with_revoked_lease(9);
    quick.clean_up_leases();
    slow.apply_without_cleanup(vec![Command::CleanUpLeases]);
    slow.apply_without_cleanup(vec![Command::CleanUpLeases, Command::CleanUpLeases]);
    slow.clean_up_leases();
    for keyspace in Store::KEYSPACES {
        assert_eq!(slow.rows(*keyspace), quick.rows(*keyspace), "{keyspace:?}");
    }
    let deletes = quick
        .rows(layout::HISTORY)
        .into_iter()
        .filter(|(key, _)| layout::decode_history_key(key).expect("well formed").revision == revision(12));
    assert_eq!(deletes.count(), 9);
}

#[test]
fn a_physical_compaction_does_not_skip_pending_deletions() {
    let mut fixture = with_revoked_lease(5);
    fixture.apply_without_cleanup(vec![put("other", "2"), compact(9)]);
    fixture.finish_compaction();
    fixture.clean_up_leases();
    fixture.finish_compaction();
    let versions = fixture.rows(layout::KEYS).len();
    assert_eq!((versions, fixture.pairs(KeyRange::all())), (1, vec!["other=2".to_owned()]));
}
