use proptest::{collection::vec, prelude::*};

use super::*;

fn any_count() -> impl Strategy<Value = u64> {
    prop_oneof![0..9_u64, 0..=COUNT_MAX]
}

fn any_log_id() -> impl Strategy<Value = LogId> {
    (any_count(), any_count()).prop_map(|(term, index)| log_id(term, index))
}

fn any_node() -> impl Strategy<Value = Node> {
    let urls = || vec(".{0,9}", 0..3);
    (".{0,5}", urls(), urls(), any::<bool>()).prop_map(|(name, peer_urls, client_urls, auto_promote)| Node {
        name,
        peer_urls,
        client_urls,
        auto_promote,
    })
}

fn any_members() -> impl Strategy<Value = BTreeSet<u64>> {
    proptest::collection::btree_set(any::<u64>(), 0..5)
}

fn any_membership() -> impl Strategy<Value = Membership> {
    let nodes = proptest::collection::btree_map(any::<u64>(), any_node(), 0..5);
    let voters = proptest::collection::btree_set(any::<u64>(), 1..5);
    (vec(voters, 0..3), nodes).prop_map(|(configs, mut nodes)| {
        for voter in configs.iter().flatten() {
            nodes.entry(*voter).or_default();
        }
        Membership::new(configs, nodes).unwrap()
    })
}

fn any_proposal() -> impl Strategy<Value = Proposal> {
    let commands = vec(vec(any::<u8>(), 0..40).prop_map(Bytes::from), 0..10);
    (any::<[u64; 3]>(), commands).prop_map(|([member, boot_id, sequence], commands)| Proposal {
        id: ProposalId { member, boot_id, sequence },
        commands: commands.into(),
    })
}

fn any_entry() -> impl Strategy<Value = Entry> {
    let payload = prop_oneof![
        Just(EntryPayload::Blank),
        any_proposal().prop_map(EntryPayload::Normal),
        any_membership().prop_map(EntryPayload::Membership),
    ];
    (any_log_id(), payload).prop_map(|(log_id, payload)| Entry { log_id, payload })
}

fn any_applied_state() -> impl Strategy<Value = AppliedState> {
    let log_ids = (proptest::option::of(any_log_id()), proptest::option::of(any_log_id()));
    (log_ids, any_membership(), any_members()).prop_map(|((applied, changed_at), membership, removed)| AppliedState {
        applied,
        member_set: MemberSet { membership: StoredMembership::new(changed_at, membership), removed },
    })
}

/// Bytes with a valid checksum and format, so that the fields behind them are reached.
fn any_checksummed() -> impl Strategy<Value = Bytes> {
    vec(any::<u8>(), 0..200).prop_map(|fields| with_checksum(fields.len(), |out| out.put_slice(&fields)))
}

proptest! {
    #[test]
    fn values_round_trip(entry in any_entry(), record in any_applied_state(), at in any_log_id(), ids in any::<[u64; 2]>(), flag: bool) {
        let term = at.leader_id.term;
        let vote = if flag { Vote::new_committed(term, ids[1]) } else { Vote::new(term, ids[1]) };
        let disk = Disk { incarnation: ids[0], boot_count: at.index };
        let acknowledged = flag.then_some(AcknowledgedEntry { boot_count: term, log_id: at });
        let known = LastSeen { disk, boot_id: ids[1], acknowledged };
        let boot_ids = BootIds { boot_count: at.index, boot_ids: ids.to_vec() };
        let identity = Identity { cluster: ids[0], member: ids[1], disk };
        if let EntryPayload::Normal(proposal) = &entry.payload {
            prop_assert_eq!(&decode_proposal(encode_proposal(proposal)).unwrap(), proposal);
        }
        prop_assert_eq!(decode_entry(encode_entry(&entry)), Ok(entry));
        prop_assert_eq!(decode_last_seen(encode_last_seen(&known)), Ok(known));
        prop_assert_eq!(decode_boot_ids(encode_boot_ids(&boot_ids)), Ok(boot_ids));
        prop_assert_eq!(decode_applied_state(encode_applied_state(&record)), Ok(record));
        prop_assert_eq!(decode_vote(encode_vote(&vote)), Ok(vote));
        prop_assert_eq!(decode_identity(encode_identity(&identity)), Ok(identity));
        prop_assert_eq!(decode_log_id(encode_log_id(&at)), Ok(at));
    }

    #[test]
    fn a_bit_flip_is_detected(entry in any_entry(), at: proptest::sample::Index, bit in 0..8u8) {
        let mut bytes = encode_entry(&entry).to_vec();
        let at = at.index(bytes.len());
        bytes[at] ^= 1u8 << bit;
        prop_assert!(decode_entry(bytes.into()).is_err());
    }

    #[test]
    fn a_truncated_record_is_detected(entry in any_entry(), at: proptest::sample::Index) {
        let bytes = encode_entry(&entry);
        let at = at.index(bytes.len());
        prop_assert!(decode_entry(bytes.slice(..at)).is_err());
    }

    #[test]
    fn any_bytes_decode_to_a_value_or_an_error(bytes in prop_oneof![any_checksummed(), vec(any::<u8>(), 0..200).prop_map(Bytes::from)]) {
        if let Ok(proposal) = decode_proposal(bytes.clone()) {
            prop_assert_eq!(encode_proposal(&proposal), bytes.clone());
        }
        if let Ok(entry) = decode_entry(bytes.clone()) {
            prop_assert_eq!(encode_entry(&entry), bytes.clone());
        }
        if let Ok(record) = decode_applied_state(bytes.clone()) {
            prop_assert_eq!(encode_applied_state(&record), bytes.clone());
        }
        if let Ok(vote) = decode_vote(bytes.clone()) {
            prop_assert_eq!(encode_vote(&vote), bytes.clone());
        }
        if let Ok(identity) = decode_identity(bytes.clone()) {
            prop_assert_eq!(encode_identity(&identity), bytes.clone());
        }
        if let Ok(boot_ids) = decode_boot_ids(bytes.clone()) {
            prop_assert_eq!(encode_boot_ids(&boot_ids), bytes.clone());
        }
        if let Ok(known) = decode_last_seen(bytes.clone()) {
            prop_assert_eq!(encode_last_seen(&known), bytes.clone());
        }
        if let Ok(log_id) = decode_log_id(bytes.clone()) {
            prop_assert_eq!(encode_log_id(&log_id), bytes);
        }
    }
}

#[test]
fn a_boot_count_without_an_acknowledged_entry_is_rejected() {
    let bytes = with_checksum(64, |out| {
        for number in [7, 2, 9, 1] {
            out.put_u64(number);
        }
        put_optional_log_id(out, None);
    });
    assert_eq!(decode_last_seen(bytes), Err(DecodeError::Value("boot count")));
}

#[test]
fn a_count_beyond_the_record_allocates_nothing() {
    let bytes = with_checksum(64, |out| {
        put_log_id(out, &log_id(1, 2));
        out.put_u8(1);
        out.put_slice(&[0; 24]);
        out.put_u32(u32::MAX);
    });
    assert_eq!(decode_entry(bytes), Err(DecodeError::Truncated));
}

#[test]
fn out_of_range_numbers_are_rejected() {
    for out_of_range in [COUNT_MAX + 1, u64::MAX] {
        assert_eq!(decode_log_id(encode_log_id(&log_id(out_of_range, 1))), Err(DecodeError::Value("term")));
        assert_eq!(decode_log_id(encode_log_id(&log_id(1, out_of_range))), Err(DecodeError::Value("index")));
        assert_eq!(decode_vote(encode_vote(&Vote::new(out_of_range, 1))), Err(DecodeError::Value("term")));
        let identity = Identity { cluster: 1, member: 1, disk: Disk { incarnation: 1, boot_count: out_of_range } };
        assert_eq!(decode_identity(encode_identity(&identity)), Err(DecodeError::Value("boot count")));
        let applied = AppliedState { applied: Some(log_id(1, out_of_range)), ..AppliedState::default() };
        assert_eq!(decode_applied_state(encode_applied_state(&applied)), Err(DecodeError::Value("index")));
    }
}

fn checksummed_as(format: u8, fields: &[u8]) -> Bytes {
    let mut bytes = [&[format], fields].concat();
    let checksum = crc32fast::hash(&bytes);
    bytes.put_u32(checksum);
    bytes.into()
}

#[test]
fn an_unknown_format_is_named() {
    assert_eq!(decode_vote(checksummed_as(9, &[0, 0])), Err(DecodeError::Format(9)));
    assert_eq!(decode_vote(checksummed_as(1, &[0, 0])), Err(DecodeError::Format(1)));
}

#[test]
fn debug_output_of_a_proposal_hides_its_commands() {
    let id = ProposalId { member: 10, boot_id: 2, sequence: 3 };
    let proposal = Proposal { id, commands: [Bytes::from_static(b"secret")].into() };
    assert_eq!(format!("{proposal} {proposal:?}"), "1 commands of a.2.3 1 commands of a.2.3");
}
