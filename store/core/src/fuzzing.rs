//! Entry points for the fuzz targets in `tests/fuzz/` and for tests.
//!
//! - Arbitrary bytes must not cause panics, unless the store has a bug.

use std::num::NonZeroU64;

use bytes::{Buf, Bytes};
use types::{KeyRange, Revision};

use crate::{
    Command, Entry, Limits, Order, OrderBy, Range, Store,
    tests::{
        Fixture,
        differential::{Step, assert_matches_model},
    },
    validate,
};

/// The first bytes of the fuzz steps that carry no command.
const REOPEN: u8 = 0;
const PHYSICAL_COMPACTION: u8 = 1;
const CLEAN_UP_LEASES: u8 = 2;
/// Set if a command belongs to the batch of the previous one.
const SAME_BATCH: u8 = 0x80;

/// Runs commands, physical compactions and restarts on a store and on its model. Compares all responses, and much of
/// what can be read. Each step is one byte; for a command, two bytes for its length and the encoded command follow.
///
/// # Panics
/// If the store and the model differ.
pub fn commands(bytes: &[u8]) {
    // Tiny caches, so that rows are also read from the engine.
    let limits =
        Limits { compaction_batch_limit: 3, row_cache_bytes_max: 2 << 10, sorted_bytes_max: 100, ..Limits::default() };
    assert_matches_model(Fixture::with_limits(limits), steps(bytes), &ranges());
}

fn steps(bytes: &[u8]) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut rest = Bytes::copy_from_slice(bytes);
    while rest.has_remaining() {
        match rest.get_u8() {
            REOPEN => steps.push(Step::Reopen),
            PHYSICAL_COMPACTION => steps.push(Step::PhysicalCompaction),
            CLEAN_UP_LEASES => steps.push(Step::CleanUpLeases),
            kind if rest.remaining() >= 2 => {
                let length = usize::from(rest.get_u16());
                let encoded = rest.split_to(length.min(rest.len()));
                match (modelled(&encoded), steps.last_mut()) {
                    (None, _) => {}
                    (Some(command), Some(Step::Batch(batch))) if kind & SAME_BATCH != 0 => batch.push(command),
                    (Some(command), _) => steps.push(Step::Batch(vec![command])),
                }
            }
            _ => {}
        }
    }
    steps
}

/// Decodes a command that is valid and that the model supports.
fn modelled(encoded: &Bytes) -> Option<Command> {
    let Entry { command, .. } = Entry::decode(encoded).ok()?;
    let is_known = !matches!(command, Command::Alarm(_) | Command::Auth(_));
    (is_known && validate(&command, &Limits::default()).is_ok()).then_some(command)
}

/// Current and old revisions, whole and limited ranges, key order and another order.
fn ranges() -> [Range; 4] {
    let all = Range::new(KeyRange::all());
    let descending = Order { by: OrderBy::Value, descending: true };
    [
        Range { limit: NonZeroU64::new(3), order: descending, ..all.clone() },
        Range { revision: Revision::new(4), ..all.clone() },
        Range { limit: NonZeroU64::new(2), ..Range::new(KeyRange::prefix(&b"a"[..])) },
        all,
    ]
}

/// Applies entries to two stores: to one in batches, to the other one by one with restarts in between. Both must give
/// the same responses and hold the same rows. Each entry is one byte for what happens before it, two bytes for its
/// length, and the encoded entry.
///
/// # Panics
/// If the stores differ.
pub fn entries(bytes: &[u8]) {
    let mut batched = Fixture::in_memory();
    let mut unbatched = Fixture::in_memory();
    let mut batch: Vec<Entry> = Vec::new();
    for (kind, entry) in valid_entries(bytes).into_iter().chain([(CLEAN_UP_LEASES, None)]) {
        if kind & SAME_BATCH == 0 {
            let responses: Vec<_> =
                batch.iter().flat_map(|entry| unbatched.apply_entries(vec![entry.clone()])).collect();
            assert_eq!(batched.apply_entries(std::mem::take(&mut batch)), responses);
        }
        if kind == REOPEN {
            unbatched.reopen();
        }
        batch.extend(entry);
    }
    unbatched.reopen();
    assert_eq!(batched.view().auth(), unbatched.view().auth());
    assert_eq!(
        (batched.view().leases(), batched.view().alarms()),
        (unbatched.view().leases(), unbatched.view().alarms())
    );
    for &keyspace in Store::KEYSPACES {
        assert_eq!(batched.rows(keyspace), unbatched.rows(keyspace), "{keyspace:?}");
    }
}

/// Decodes what happens before each entry, and the entry if it is valid.
fn valid_entries(bytes: &[u8]) -> Vec<(u8, Option<Entry>)> {
    let mut entries = Vec::new();
    let mut rest = Bytes::copy_from_slice(bytes);
    while rest.remaining() >= 3 {
        let kind = rest.get_u8();
        let length = usize::from(rest.get_u16());
        let entry = Entry::decode(&rest.split_to(length.min(rest.len()))).ok();
        entries.push((kind, entry.filter(|entry| validate(&entry.command, &Limits::default()).is_ok())));
    }
    entries
}

/// Decodes `bytes` as a log entry. Either that fails, or the entry round-trips through its encoding, and
/// can be applied if it is valid.
///
/// # Panics
/// If it does neither.
pub fn encoded_command(bytes: &[u8]) {
    let Ok(entry) = Entry::decode(&Bytes::copy_from_slice(bytes)) else { return };
    assert_eq!(Entry::decode(&entry.encode()), Ok(entry.clone()));
    if validate(&entry.command, &Limits::default()).is_ok() {
        let _response = Fixture::in_memory().apply(vec![entry.command]);
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use proptest::{
        collection::vec,
        prelude::*,
        sample::{Index, select},
    };

    use super::*;
    use crate::{
        AuthCommand, PasswordHash, Permission, PermissionKind, Principal,
        tests::{
            properties::step,
            strategy::{command, keys},
        },
    };

    fn encode(steps: Vec<Step>) -> Vec<u8> {
        let mut bytes = Vec::new();
        for step in steps {
            match step {
                Step::Reopen => bytes.push(REOPEN),
                Step::PhysicalCompaction => bytes.push(PHYSICAL_COMPACTION),
                Step::CleanUpLeases => bytes.push(CLEAN_UP_LEASES),
                Step::Batch(commands) => {
                    for (number, command) in commands.into_iter().enumerate() {
                        let command = Entry::from(command).encode();
                        bytes.push(if number == 0 { CLEAN_UP_LEASES + 1 } else { SAME_BATCH });
                        bytes.extend(u16::try_from(command.len()).expect("short").to_be_bytes());
                        bytes.extend(command);
                    }
                }
            }
        }
        bytes
    }

    fn corruption() -> impl Strategy<Value = Vec<(Index, u8)>> {
        vec((any::<Index>(), prop_oneof![Just(0_u8), Just(1), Just(255), any::<u8>()]), 0..8)
    }

    fn corrupt(mut bytes: Vec<u8>, corruption: Vec<(Index, u8)>) -> Vec<u8> {
        for (at, byte) in corruption {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        bytes
    }

    /// Commands with few user and role names, so that they affect each other.
    fn auth() -> impl Strategy<Value = AuthCommand> {
        let name = || select(["root", "a"].as_slice()).prop_map(str::to_owned);
        let kind = select([PermissionKind::Read, PermissionKind::Write, PermissionKind::ReadWrite].as_slice());
        prop_oneof![
            2 => Just(AuthCommand::Enable),
            1 => Just(AuthCommand::Disable),
            4 => name().prop_map(|name| AuthCommand::UserAdd { name, password: Some(PasswordHash::new("hash")) }),
            1 => name().prop_map(|name| AuthCommand::UserDelete { name }),
            4 => (name(), name()).prop_map(|(user, role)| AuthCommand::UserGrantRole { user, role }),
            1 => (name(), name()).prop_map(|(user, role)| AuthCommand::UserRevokeRole { user, role }),
            4 => name().prop_map(|name| AuthCommand::RoleAdd { name }),
            1 => name().prop_map(|name| AuthCommand::RoleDelete { name }),
            2 => (name(), kind, keys()).prop_map(|(role, kind, keys)| {
                AuthCommand::RoleGrantPermission { role, permission: Permission { kind, keys } }
            }),
            1 => (name(), keys()).prop_map(|(role, keys)| AuthCommand::RoleRevokePermission { role, keys }),
            1 => (name(), 0..9_u64).prop_map(|(user, checked_at)| {
                AuthCommand::Authenticate { user, checked_at, token: Some([7; 32]) }
            }),
        ]
    }

    /// An encoded entry with what happens before it.
    fn entry() -> impl Strategy<Value = Vec<u8>> {
        let user = || (select(["root", "a"].as_slice()), 0..12_u64);
        let principal = prop_oneof![
            2 => Just(Principal::Trusted),
            1 => Just(Principal::Anonymous),
            3 => user().prop_map(|(name, revision)| Principal::User { name: name.into(), revision }),
        ];
        let command = prop_oneof![command(), auth().prop_map(Command::Auth)];
        let before = prop_oneof![1 => Just(REOPEN), 4 => Just(CLEAN_UP_LEASES), 4 => Just(SAME_BATCH)];
        (before, principal, command).prop_map(|(before, principal, command)| {
            let encoded = command.encode_as(&principal);
            [&[before][..], &u16::try_from(encoded.len()).expect("short").to_be_bytes(), &encoded].concat()
        })
    }

    /// The seed files of a fuzz target. Random bytes are hardly ever valid commands.
    fn seeds(target: &str) -> Vec<(String, Vec<u8>)> {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fuzz/seeds").join(target);
        let files = fs::read_dir(dir).expect("a directory").map(|file| file.expect("readable").path());
        files.map(|file| (file.display().to_string(), fs::read(&file).expect("readable"))).collect()
    }

    #[test]
    fn the_seeds_are_commands() {
        for (name, seed) in seeds("commands") {
            let commands = |step: &Step| if let Step::Batch(commands) = step { commands.len() } else { 0 };
            assert!(steps(&seed).iter().map(commands).sum::<usize>() > 3, "{name}");
            super::commands(&seed);
        }
        for (name, seed) in seeds("entries") {
            assert!(valid_entries(&seed).iter().filter(|(_, entry)| entry.is_some()).count() > 3, "{name}");
            entries(&seed);
        }
        for (name, seed) in seeds("encoded_command") {
            assert!(Entry::decode(&seed.clone().into()).is_ok(), "{name}");
            encoded_command(&seed);
        }
    }

    proptest! {
        #[test]
        fn batching_does_not_change_the_result_of_entries(entries in vec(entry(), 0..30), corruption in corruption()) {
            let bytes = entries.concat();
            super::entries(&bytes);
            if !bytes.is_empty() {
                super::entries(&corrupt(bytes, corruption));
            }
        }

        #[test]
        fn any_bytes_are_a_command_or_an_error(bytes in vec(any::<u8>(), 0..200)) {
            encoded_command(&bytes);
        }

        #[test]
        fn corrupt_commands_are_commands_or_errors(command in command(), corruption in corruption()) {
            encoded_command(&corrupt(Entry::from(command).encode().to_vec(), corruption));
        }

        #[test]
        fn the_store_agrees_with_a_map_for_arbitrary_bytes(steps in vec(step(), 1..12), corruption in corruption()) {
            commands(&corrupt(encode(steps), corruption));
        }
    }
}
