//! Commands in the replicated log.
//!
//! Owns: the first byte of each command, which says which state machine applies it, and the cluster's own commands.
//!
//! - Only a [`Proposal`] can be proposed. It knows which release every member needs to decode it.
//! - A member rejects a command that its release does not know. Checksums are verified before, so a later release must
//!   have written it.
//! - Numbers are never reused.

use bytes::{BufMut, Bytes, BytesMut};
use ca::CaLogCommand;
use store::{Entry, Principal};
use types::Release;

/// An [`Entry`] for the store.
const STORE: u8 = b'S';
/// A [`CaLogCommand`] for the CA log.
const CA_LOG: u8 = b'L';
/// An [`Entry`] for the store that is applied only in one term. The term follows in 8 bytes.
const STORE_IN_TERM: u8 = b'T';
/// A [`ClusterCommand`].
const CLUSTER: u8 = b'C';

const VERSION: u8 = 1;
const PROBE: u8 = 2;
const HASH: u8 = 3;

/// An encoded command.
#[derive(Clone, Debug)]
pub(crate) struct Proposal {
    since: Release,
    bytes: Bytes,
    /// Where the command itself starts.
    start: usize,
}

impl Proposal {
    /// A command for the store, on behalf of `principal`.
    pub(crate) fn store(command: &store::Command, principal: &Principal) -> Self {
        Self::with_prefix(STORE, &[], &command.encode_as(principal), command.since())
    }

    /// A store command for `term` only. A leader's time-based decisions are discarded after a leader change.
    pub(crate) fn store_in_term(command: &store::Command, principal: &Principal, term: u64) -> Self {
        Self::with_prefix(STORE_IN_TERM, &term.to_be_bytes(), &command.encode_as(principal), command.since())
    }

    /// A command for the CA log.
    pub(crate) fn ca_log(command: &CaLogCommand) -> Self {
        Self::with_prefix(CA_LOG, &[], &command.encode(), command.since())
    }

    /// A command of the cluster itself.
    pub(crate) fn cluster(command: &ClusterCommand) -> Self {
        Self::with_prefix(CLUSTER, &[], &command.encode(), command.since())
    }

    fn with_prefix(prefix: u8, term: &[u8], encoded: &[u8], since: Release) -> Self {
        let start = 1 + term.len();
        let mut bytes = BytesMut::with_capacity(start + encoded.len());
        bytes.put_u8(prefix);
        bytes.put_slice(term);
        bytes.put_slice(encoded);
        Self { since, bytes: bytes.freeze(), start }
    }

    /// The oldest release that can decode the command.
    pub(crate) fn since(&self) -> Release {
        self.since
    }

    /// The command without its prefix. Size limits apply to this part.
    pub(crate) fn encoded(&self) -> Bytes {
        self.bytes.slice(self.start..)
    }

    pub(crate) fn into_bytes(self) -> Bytes {
        self.bytes
    }
}

/// A decoded command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Command {
    Store(Entry),
    /// To be applied in this term only.
    StoreInTerm(u64, Entry),
    CaLog(CaLogCommand),
    Cluster(ClusterCommand),
}

/// A command about the cluster itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ClusterCommand {
    /// All members run this release or a later one, so its commands may be proposed. An older version than the current
    /// one has no effect.
    Version(Release),
    /// Has no effect. Shows that the log makes progress.
    Probe,
    /// Makes each member keep its state as of this entry, to hash the range that begins at this position.
    Hash(Bytes),
}

/// A command that this release cannot decode.
#[derive(Debug, thiserror::Error)]
#[error(
    "the log has a command that release {release} does not understand ({reason}): start this member with the release \
     that the others run"
)]
pub(crate) struct UnsupportedCommand {
    release: Release,
    reason: String,
}

impl Command {
    /// Decodes a command as a member of `release`, which rejects commands of later releases.
    pub(crate) fn decode(bytes: &Bytes, release: Release) -> Result<Self, UnsupportedCommand> {
        let command = Self::read(bytes).map_err(|reason| UnsupportedCommand { release, reason })?;
        let since = command.since();
        if since > release {
            let reason = format!("it is new in release {since}");
            return Err(UnsupportedCommand { release, reason });
        }
        Ok(command)
    }

    fn read(bytes: &Bytes) -> Result<Self, String> {
        let (&prefix, rest) = bytes.split_first().ok_or("it is empty")?;
        let entry = |encoded: &[u8]| Entry::decode(&bytes.slice_ref(encoded)).map_err(|error| error.to_string());
        match prefix {
            STORE => entry(rest).map(Self::Store),
            STORE_IN_TERM => {
                let (term, encoded) = rest.split_first_chunk().ok_or("it has no term")?;
                Ok(Self::StoreInTerm(u64::from_be_bytes(*term), entry(encoded)?))
            }
            CA_LOG => CaLogCommand::decode(rest).map(Self::CaLog).map_err(|error| error.to_string()),
            CLUSTER => ClusterCommand::decode(rest).map(Self::Cluster),
            other => Err(format!("it is for {other:#04x}")),
        }
    }

    /// The first release with this command.
    fn since(&self) -> Release {
        match self {
            Self::Store(entry) | Self::StoreInTerm(_, entry) => entry.command.since(),
            Self::CaLog(command) => command.since(),
            Self::Cluster(command) => command.since(),
        }
    }
}

impl ClusterCommand {
    /// Whether an encoded command is a [`ClusterCommand::Hash`].
    pub(crate) fn is_hash(command: &[u8]) -> bool {
        command.starts_with(&[CLUSTER, HASH])
    }

    /// The first release with this command. A member that reads a version must run at least that release.
    pub(crate) fn since(&self) -> Release {
        match self {
            Self::Version(version) => *version,
            Self::Probe => Release::FIRST,
            Self::Hash(_) => Release::new(0, 6),
        }
    }

    fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        match self {
            Self::Version(version) => {
                out.put_u8(VERSION);
                out.put_u32(version.number());
            }
            Self::Probe => out.put_u8(PROBE),
            Self::Hash(from) => {
                out.put_u8(HASH);
                out.put_slice(from);
            }
        }
        out.freeze()
    }

    fn decode(bytes: &[u8]) -> Result<Self, String> {
        match bytes {
            [VERSION, number @ ..] => {
                let number = number.try_into().map_err(|_| "a version is 4 bytes")?;
                Ok(Self::Version(Release::from_number(u32::from_be_bytes(number))))
            }
            [PROBE] => Ok(Self::Probe),
            [HASH, from @ ..] => Ok(Self::Hash(Bytes::copy_from_slice(from))),
            _ => Err("a command of the cluster is not known".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::{collection::vec, prelude::*};
    use store::{Compact, LeaseGrant};
    use types::LeaseId;

    use super::*;

    fn any_release() -> impl Strategy<Value = Release> {
        (Release::FIRST.number()..=u32::MAX).prop_map(Release::from_number)
    }

    fn any_cluster_command() -> impl Strategy<Value = ClusterCommand> {
        prop_oneof![
            any_release().prop_map(ClusterCommand::Version),
            Just(ClusterCommand::Probe),
            vec(any::<u8>(), 0..9).prop_map(|from| ClusterCommand::Hash(from.into()))
        ]
    }

    fn any_store_command() -> impl Strategy<Value = store::Command> {
        let grant = |(id, ttl)| Some(LeaseGrant { id: LeaseId::new(id)?, ttl: Duration::from_secs(ttl) });
        prop_oneof![
            any::<i64>().prop_map(|revision| store::Command::Compact(Compact { revision })),
            (any::<i64>(), any::<u64>()).prop_filter_map("0 is no lease", grant).prop_map(store::Command::LeaseGrant),
            Just(store::Command::CleanUpLeases),
        ]
    }

    fn anonymous(command: store::Command) -> Entry {
        Entry { principal: Principal::Anonymous, command }
    }

    proptest! {
        #[test]
        fn every_release_decodes_the_first_commands(command in any_store_command(), term: u64, release in any_release()) {
            let plain = Proposal::store(&command, &Principal::Anonymous);
            let in_term = Proposal::store_in_term(&command, &Principal::Anonymous, term);
            prop_assert_eq!(plain.encoded(), in_term.encoded());
            prop_assert_eq!(plain.encoded(), anonymous(command.clone()).encode());
            prop_assert!(plain.since() == Release::FIRST && in_term.since() == Release::FIRST);
            let read = Command::decode(&plain.into_bytes(), release).map_err(|error| error.to_string());
            prop_assert_eq!(read, Ok(Command::Store(anonymous(command.clone()))));
            let read = Command::decode(&in_term.into_bytes(), release).map_err(|error| error.to_string());
            prop_assert_eq!(read, Ok(Command::StoreInTerm(term, anonymous(command))));
        }

        #[test]
        fn earlier_releases_reject_a_new_command(
            command in any_cluster_command(),
            release in any_release(),
        ) {
            let proposal = Proposal::cluster(&command);
            let since = proposal.since();
            let read = Command::decode(&proposal.into_bytes(), release);
            if release >= since {
                prop_assert_eq!(read.unwrap(), Command::Cluster(command));
            } else {
                let error = read.unwrap_err().to_string();
                prop_assert!(error.contains(&since.to_string()) && error.contains("start this member with"), "{}", error);
            }
        }

        #[test]
        fn any_bytes_are_a_command_or_rejected(prefix: u8, mut bytes in vec(any::<u8>(), 0..40)) {
            bytes.insert(0, prefix);
            let bytes = Bytes::from(bytes);
            if let Ok(Command::Cluster(command)) = Command::decode(&bytes, Release::CURRENT) {
                prop_assert_eq!(Proposal::cluster(&command).into_bytes(), bytes);
            }
        }
    }

    #[test]
    fn commands_of_the_first_release_are_still_decoded() {
        let written = Bytes::from_static(b"S\x01\x22");
        let cleanup = Command::Store(anonymous(store::Command::CleanUpLeases));
        assert_eq!(Command::decode(&written, Release::CURRENT).expect("readable"), cleanup);
        let version = ClusterCommand::Version(Release::FIRST);
        assert_eq!(Proposal::cluster(&version).into_bytes(), Bytes::from_static(b"C\x01\0\0\0\x04"));
        assert_eq!(Proposal::cluster(&ClusterCommand::Probe).into_bytes(), Bytes::from_static(b"C\x02"));
    }

    #[test]
    fn an_unknown_command_is_rejected_with_advice() {
        for written in [&b"X\x01"[..], b"C\x7f", b"C\x02\x01", b"S\x01\x7f", b"S\x09\x01", b"L\x63", b"T\x01", b""] {
            let error =
                Command::decode(&Bytes::from_static(written), Release::CURRENT).expect_err("unknown").to_string();
            assert!(error.contains("start this member with the release that the others run"), "{error}");
        }
    }
}
