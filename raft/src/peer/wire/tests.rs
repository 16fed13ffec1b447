use openraft::EntryPayload;
use proptest::{collection::vec, prelude::*};

use super::*;

fn blank(term: u64, index: u64) -> Entry {
    Entry { log_id: log_id(term, index), payload: EntryPayload::Blank }
}

fn request(previous: Option<LogId>, entries: Vec<Entry>) -> AppendEntriesRequest<Types> {
    AppendEntriesRequest { vote: Vote::new_committed(5, 1), prev_log_id: previous, entries, leader_commit: previous }
}

#[test]
fn consecutive_entries_round_trip() {
    let cases = [
        request(None, vec![blank(0, 0), blank(2, 1)]),
        request(Some(log_id(2, 7)), vec![blank(2, 8), blank(5, 9)]),
        request(Some(log_id(2, 7)), Vec::new()),
    ];
    for sent in cases {
        let arrived = append_from_wire(append_to_wire(None, &sent)).unwrap();
        assert_eq!(format!("{arrived:?}"), format!("{sent:?}"));
    }
}

#[test]
fn entries_that_are_not_consecutive_are_rejected() {
    let cases = [
        ("a gap", request(Some(log_id(2, 7)), vec![blank(2, 9)])),
        ("a gap at the start", request(None, vec![blank(0, 1)])),
        ("a gap inside", request(None, vec![blank(0, 0), blank(2, 2)])),
        ("an older term", request(Some(log_id(3, 7)), vec![blank(2, 8)])),
        ("a term beyond the leader's", request(Some(log_id(2, 7)), vec![blank(6, 8)])),
        ("no leader", AppendEntriesRequest { vote: Vote::new(5, 1), ..request(None, Vec::new()) }),
        (
            "a commit beyond the leader",
            AppendEntriesRequest { leader_commit: Some(log_id(6, 1)), ..request(None, Vec::new()) },
        ),
    ];
    for (case, bad) in cases {
        assert!(matches!(append_from_wire(append_to_wire(None, &bad)), Err(InvalidMessage::Inconsistent(_))), "{case}");
    }
    let corrupted = pb::AppendRequest {
        entries: vec![Bytes::from_static(&[1, 2])],
        ..append_to_wire(None, &request(None, vec![]))
    };
    assert!(matches!(append_from_wire(corrupted), Err(InvalidMessage::Corrupt("entry", _))));
    assert_eq!(append_from_wire(pb::AppendRequest::default()).unwrap_err(), InvalidMessage::Missing("vote"));
}

#[test]
fn out_of_range_numbers_are_rejected() {
    let at = |term, index| Some(pb::LogId { term, index });
    let vote = |term| Some(pb::Vote { term, member: 1, committed: true });
    for far in [COUNT_MAX + 1, u64::MAX] {
        let append = pb::AppendRequest { vote: vote(5), prev_log_id: at(5, far), ..pb::AppendRequest::default() };
        assert_eq!(append_from_wire(append).unwrap_err(), InvalidMessage::OutOfRange("index"));
        let append = pb::AppendRequest { vote: vote(5), leader_commit: at(5, far), ..pb::AppendRequest::default() };
        assert_eq!(append_from_wire(append).unwrap_err(), InvalidMessage::OutOfRange("index"));
        let requested = pb::VoteRequest { vote: vote(far), ..pb::VoteRequest::default() };
        assert_eq!(vote_request_from_wire(&requested).unwrap_err(), InvalidMessage::OutOfRange("term"));
        let requested = pb::VoteRequest { vote: vote(5), last_log_id: at(far, 1), ..pb::VoteRequest::default() };
        assert_eq!(vote_request_from_wire(&requested).unwrap_err(), InvalidMessage::OutOfRange("term"));
        let response = pb::VoteResponse { vote: vote(5), last_log_id: at(5, far), granted: true };
        assert_eq!(vote_response_from_wire(response).unwrap_err(), InvalidMessage::OutOfRange("index"));
        let outcome = Some(pb::append_response::Outcome::Conflict(pb::LogId { term: 1, index: far }));
        assert_eq!(
            append_result_from_wire(pb::AppendResponse { outcome, boot_count: 1 }).unwrap_err(),
            InvalidMessage::OutOfRange("index")
        );
        let transfer = pb::TransferLeaderRequest {
            vote: vote(5),
            last_log_id: at(5, far),
            ..pb::TransferLeaderRequest::default()
        };
        assert_eq!(transfer_from_wire(&transfer).unwrap_err(), InvalidMessage::OutOfRange("index"));
    }
}

#[test]
fn rejected_changes_round_trip() {
    let member = MemberId(7);
    let rejections = [
        MembershipChangeError::Unknown,
        MembershipChangeError::InProgress,
        MembershipChangeError::Exists(member),
        MembershipChangeError::NameTaken { name: "a".to_owned(), by: member },
        MembershipChangeError::Removed(member),
        MembershipChangeError::NotFound(member),
        MembershipChangeError::NotLearner(member),
        MembershipChangeError::NotVoter(member),
        MembershipChangeError::NotReady { member, matched: 3, last: 9 },
        MembershipChangeError::WouldLoseQuorum,
        MembershipChangeError::Invalid("why".to_owned()),
        MembershipChangeError::NoLeader,
    ];
    for rejection in rejections {
        assert_eq!(rejection_from_wire(rejection_to_wire(&rejection)), rejection);
    }
    assert_eq!(
        rejection_from_wire(rejection_to_wire(&MembershipChangeError::Stopped)),
        MembershipChangeError::NoLeader
    );
}

#[test]
fn deadlines_are_relative_to_the_opening_of_the_stream() {
    let opened = Instant::now();
    let seen = Instant::now() + Duration::from_secs(5);
    for us in [1, 300_000, 3_600_000_000] {
        let deadline_us = deadline_to_wire(opened, opened + Duration::from_micros(us));
        assert_eq!(deadline_from_wire(seen, deadline_us), Some(seen + Duration::from_micros(us)));
    }
    assert_eq!(deadline_to_wire(seen, opened), 1, "the deadline had passed before");
    assert_eq!(deadline_from_wire(seen, 0), None, "the proposal has no deadline");
    assert!(deadline_from_wire(seen, u64::MAX).is_none_or(|deadline| deadline > seen));
}

fn any_log_id() -> impl Strategy<Value = Option<pb::LogId>> {
    proptest::option::of(
        (0..9_u64, prop_oneof![0..9_u64, Just(u64::MAX)]).prop_map(|(term, index)| pb::LogId { term, index }),
    )
}

proptest! {
    #[test]
    fn any_message_is_a_request_or_an_error(
        prev_log_id in any_log_id(),
        leader_commit in any_log_id(),
        ids in vec((0..9_u64, 0..9_u64), 0..4),
        noise in proptest::option::of(vec(any::<u8>(), 0..40)),
    ) {
        let vote = Some(pb::Vote { term: 5, member: 1, committed: true });
        let entries = ids.iter().map(|(term, index)| codec::encode_entry(&blank(*term, *index)));
        let entries = entries.chain(noise.map(Bytes::from)).collect();
        let arrived = append_from_wire(pb::AppendRequest { vote, prev_log_id, leader_commit, entries, ..pb::AppendRequest::default() });
        if let Ok(request) = arrived {
            let mut last = request.prev_log_id;
            for entry in &request.entries {
                prop_assert!(last < Some(entry.log_id));
                prop_assert_eq!(last.map_or(0, |last| last.index + 1), entry.log_id.index);
                last = Some(entry.log_id);
            }
        }
    }
}
