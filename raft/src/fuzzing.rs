//! Entry points of the fuzz targets in `tests/fuzz/`, also used by tests.
//!
//! - A panic means a bug in the code under test, whatever the bytes are.

use std::fmt::Debug;

use bytes::{Buf, Bytes};
use engine::{Batch, Durability, Engine};
use prost::Message;
use proto::peer as pb;

use crate::{
    ClusterId, Config, MemberId,
    codec::{self, DecodeError},
    log,
    peer::wire,
    service::SnapshotOffer,
    types::{COUNT_MAX, log_id},
};

/// Adds the checksum that a record needs to be decoded.
fn checksummed(bytes: &[u8]) -> Bytes {
    [bytes, &crc32fast::hash(bytes).to_be_bytes()].concat().into()
}

/// Decodes `bytes`, with a valid checksum added, as every kind of record. The result must be an error, or a value that
/// encodes to the same record, or to an equivalent one in the current format.
///
/// # Panics
/// If it is not.
pub fn records(bytes: &[u8]) {
    let record = checksummed(bytes);
    assert_round_trips(&record, codec::decode_entry, codec::encode_entry);
    assert_round_trips(&record, codec::decode_proposal, codec::encode_proposal);
    assert_round_trips(&record, codec::decode_vote, codec::encode_vote);
    assert_round_trips(&record, codec::decode_log_id, codec::encode_log_id);
    assert_round_trips(&record, codec::decode_identity, codec::encode_identity);
    assert_round_trips(&record, codec::decode_boot_ids, codec::encode_boot_ids);
    assert_round_trips(&record, codec::decode_last_seen, codec::encode_last_seen);
    assert_round_trips(&record, codec::decode_applied_state, codec::encode_applied_state);
}

fn assert_round_trips<T: Debug + PartialEq>(
    record: &Bytes,
    decode: fn(Bytes) -> Result<T, DecodeError>,
    encode: fn(&T) -> Bytes,
) {
    let Ok(value) = decode(record.clone()) else { return };
    let again = encode(&value);
    assert_eq!(again, *record);
    assert_eq!(decode(again), Ok(value));
}

/// Decodes `bytes` as every kind of peer message, with valid checksums added to the records in it. Entries of an
/// `AppendEntries` request must be consecutive, and must round-trip.
///
/// # Panics
/// If they are not, or do not.
pub fn messages(bytes: &[u8]) {
    if let Ok(mut request) = pb::AppendRequest::decode(bytes) {
        request.entries.iter_mut().for_each(|entry| *entry = checksummed(entry));
        if let Ok(request) = wire::append_from_wire(request) {
            let mut last = request.prev_log_id;
            for entry in &request.entries {
                assert!(last < Some(entry.log_id));
                assert_eq!(last.map_or(0, |last| last.index + 1), entry.log_id.index);
                last = Some(entry.log_id);
            }
            let again = wire::append_from_wire(wire::append_to_wire(None, &request)).expect("it was decoded once");
            assert_eq!((&again.entries, again.prev_log_id), (&request.entries, request.prev_log_id));
        }
    }
    if let Ok(mut offer) = pb::SnapshotOffer::decode(bytes) {
        offer.record = checksummed(&offer.record);
        let _rejection = SnapshotOffer::read(offer).err();
    }
    // A decoding error is a valid result. The fuzzer looks only for panics here.
    let _vote = pb::VoteRequest::decode(bytes).map(|request| wire::vote_request_from_wire(&request));
    let _voted = pb::VoteResponse::decode(bytes).map(wire::vote_response_from_wire);
    let _appended = pb::AppendResponse::decode(bytes).map(wire::append_result_from_wire);
    let _transfer = pb::TransferLeaderRequest::decode(bytes).map(|request| wire::transfer_from_wire(&request));
    if let Ok(rejection) = pb::ChangeRejection::decode(bytes) {
        let error = wire::rejection_from_wire(rejection);
        assert_eq!(wire::rejection_from_wire(wire::rejection_to_wire(&error)), error);
    }
}

/// Starts on a log with the records in `bytes`: for each a byte for its kind, a byte for its length, and the record
/// without its checksum. If the log can be opened once, it can be opened again, unless the boot count has reached
/// its limit.
///
/// # Panics
/// If it cannot.
pub fn log(bytes: &[u8]) {
    let engine = Engine::in_memory(log::KEYSPACES);
    let mut batch = Batch::new();
    let mut rest = bytes;
    while rest.remaining() >= 2 {
        let kind = rest.get_u8();
        let length = usize::from(rest.get_u8());
        let (record, after) = rest.split_at(length.min(rest.len()));
        log::put_record(&mut batch, kind, checksummed(record));
        rest = after;
    }
    engine.write(batch, Durability::Buffered).expect("memory does not fail");
    let config = Config::new(ClusterId(1), MemberId(1));
    for applied in [None, Some(log_id(1, 3))] {
        let Ok(first) = log::recover(&engine, &config, applied.as_ref()) else { continue };
        if first.own.disk.boot_count > COUNT_MAX {
            continue;
        }
        let again = log::recover(&engine, &config, applied.as_ref()).expect("it was read once");
        assert_eq!(again.own.disk.boot_count, first.own.disk.boot_count + 1);
        assert_eq!(again.known, first.known);
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, sample::Index};

    use super::*;
    use crate::{
        boot_history::{Disk, LastSeen},
        codec::{BootIds, Identity},
        types::{Entry, Vote},
    };

    /// A log of two entries after a purged one. Each record is preceded by its kind and length, and has no checksum.
    fn sample() -> Vec<u8> {
        let disk = Disk { incarnation: 7, boot_count: 1 };
        let blank = |index| Entry { log_id: log_id(2, index), payload: openraft::EntryPayload::Blank };
        let records = [
            (0, codec::encode_identity(&Identity { cluster: 1, member: 1, disk })),
            (1, codec::encode_vote(&Vote::new_committed(2, 1))),
            (2, codec::encode_log_id(&log_id(2, 4))),
            (3, codec::encode_log_id(&log_id(1, 3))),
            (4, codec::encode_last_seen(&LastSeen { disk, boot_id: 3, acknowledged: None })),
            (6, codec::encode_boot_ids(&BootIds { boot_count: 1, boot_ids: vec![9] })),
            (5, codec::encode_entry(&blank(4))),
            (5, codec::encode_entry(&blank(5))),
        ];
        let one = |(kind, record): (u8, Bytes)| {
            let record = &record[..record.len() - size_of::<u32>()];
            [&[kind, u8::try_from(record.len()).expect("short")], record].concat()
        };
        records.into_iter().flat_map(one).collect()
    }

    proptest! {
        #[test]
        fn any_bytes_are_decoded_without_a_panic(bytes in vec(any::<u8>(), 0..200)) {
            records(&bytes);
            messages(&bytes);
            log(&bytes);
        }

        #[test]
        fn a_corrupt_log_is_opened_or_rejected_without_a_panic(corruption in vec((any::<Index>(), any::<u8>()), 0..4)) {
            let mut bytes = sample();
            for (at, byte) in corruption {
                let at = at.index(bytes.len());
                bytes[at] = byte;
            }
            log(&bytes);
        }
    }
}
