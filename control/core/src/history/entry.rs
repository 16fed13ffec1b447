//! What a transaction adds to the history, and the keys that hold it.

use std::time::SystemTime;

use client::{KeyValue, Op};
use compiler::resource_name;
use prost::Message;
use proto::mesh::{self, HistoryEntry, ReplacedVersion, ReplacedVersions, change::Action};
use resources::{Author, Key, Kind};
use types::SpiffeId;

use crate::Cipher;
use crate::peer::Caller;

/// The prefix of the [`HistoryEntry`]s.
pub(super) const ENTRIES: &str = "/mesh/history/entries/";
/// The prefix of their [`ReplacedVersions`], which only a diff or a rollback reads. They are encrypted: a change may
/// have removed a credential from a resource, and clients of the store can read `/mesh/`.
pub(super) const VERSIONS: &str = "/mesh/history/versions/";
/// The operations that an entry adds to a transaction.
pub(crate) const OPS_PER_ENTRY: usize = 2;
/// The longest message of an author.
pub(crate) const MESSAGE_BYTES_MAX: usize = 1024;

/// The author of a change, with what the history records about it.
#[derive(Clone, Debug)]
pub struct Attribution {
    pub(crate) author: Author,
    /// What the change came through, such as `api` or `rollback`. `None` if the change is not recorded.
    source: Option<String>,
    message: String,
    /// The person behind a user's SPIFFE ID.
    name: Option<String>,
}

impl From<&Caller> for Attribution {
    fn from(user: &Caller) -> Self {
        Self { name: Some(user.name()), ..Author::Administrator(user.to_string()).into() }
    }
}

impl From<Author> for Attribution {
    fn from(author: Author) -> Self {
        let source = match &author {
            Author::Administrator(_) => Some("api"),
            Author::Rollout(_) => Some("rollout"),
            Author::Peering(_) => Some("federation"),
            Author::Controller(name) => Some(name.as_str()),
            Author::Workload(_) | Author::Peer(_) | Author::Unknown(_) => None,
        };
        Self { source: source.map(str::to_owned), author, message: String::new(), name: None }
    }
}

impl Attribution {
    /// Adds the reason for the change.
    #[must_use]
    pub fn with_message(self, message: String) -> Self {
        Self { message, ..self }
    }

    /// Marks a user's change as a rollback.
    pub(crate) fn for_rollback(self) -> Self {
        Self { source: Some("rollback".to_owned()), ..self }
    }

    /// For the initial state of a mesh, which no rollback may undo.
    pub(crate) fn unrecorded(author: Author) -> Self {
        Self { source: None, ..author.into() }
    }

    /// Whether this author's changes of a resource go into the history.
    pub(crate) fn records(&self, key: &Key) -> bool {
        let is_controller = matches!(self.author, Author::Controller(_));
        self.source.is_some() && !(is_controller && is_discovery_data(key))
    }

    /// The operations that record these changes.
    pub(crate) fn record_changes(&self, changes: &[RecordedChange<'_>], cipher: &Cipher) -> Vec<Op> {
        if changes.is_empty() {
            return Vec::new();
        }
        let entry = HistoryEntry { changes: changes.iter().map(RecordedChange::summary).collect(), ..self.entry() };
        let versions = ReplacedVersions { versions: changes.iter().filter_map(RecordedChange::version).collect() };
        let id = EntryId::new(&entry, versions.encoded_len());
        let key = id.versions_key();
        // Without a key for secrets, the change is recorded but cannot be undone.
        let encrypted = (id.versions_bytes > 0).then(|| cipher.encrypt(&key, &versions.encode_to_vec()).ok()).flatten();
        [Op::put(id.entry_key(), entry.encode_to_vec())]
            .into_iter()
            .chain(encrypted.map(|value| Op::put(key, value)))
            .collect()
    }

    /// The operation that records an audit event.
    pub fn record_event(&self, event: String) -> Op {
        let entry = HistoryEntry { event, ..self.entry() };
        Op::put(EntryId::new(&entry, 0).entry_key(), entry.encode_to_vec())
    }

    fn entry(&self) -> HistoryEntry {
        HistoryEntry {
            time: unix_micros(SystemTime::now()),
            author: self.name.clone().unwrap_or_else(|| self.author_name()),
            source: self.source.clone().unwrap_or_default(),
            message: self.message.clone(),
            ..HistoryEntry::default()
        }
    }

    fn author_name(&self) -> String {
        match &self.author {
            Author::Administrator(id) | Author::Workload(id) => {
                let service_account = SpiffeId::parse(id).ok().and_then(|id| Some(id.service_account()?.1.to_string()));
                service_account.unwrap_or_else(|| id.clone())
            }
            Author::Rollout(rollout) => format!("rollout/{rollout}"),
            Author::Peering(name) | Author::Peer(name) => format!("peer/{name}"),
            Author::Controller(name) => name.clone(),
            Author::Unknown(author) => author.to_string(),
        }
    }
}

/// Whether a resource is of a kind that workloads, Kubernetes or other clusters report, without a record.
pub(crate) fn is_discovery_data(key: &Key) -> bool {
    key.id().is_some_and(|id| {
        id.kind.is_system_managed() || matches!(id.kind, Kind::WorkloadEntry | Kind::EndpointSlice | Kind::Endpoints)
    })
}

/// The change of one resource.
pub(crate) struct RecordedChange<'a> {
    pub(crate) key: &'a Key,
    pub(crate) is_deletion: bool,
    /// The value that the change has replaced. `None` for a new resource.
    pub(crate) replaced: Option<&'a KeyValue>,
}

impl RecordedChange<'_> {
    fn summary(&self) -> mesh::Change {
        let action = match self {
            Self { is_deletion: true, .. } => Action::Deleted,
            Self { replaced: None, .. } => Action::Created,
            Self { .. } => Action::Updated,
        };
        mesh::Change { action: action.into(), resource: Some(resource_name(self.key, 0, 0)) }
    }

    fn version(&self) -> Option<ReplacedVersion> {
        self.replaced.map(|kv| ReplacedVersion {
            key: self.key.path(),
            value: kv.value.clone(),
            create_revision: kv.create_revision.get(),
            mod_revision: kv.mod_revision.get(),
            version: kv.version,
        })
    }
}

/// The ID of a history entry, which is a part of its keys. It has the time and the sizes, so that retention reads no
/// values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display("{time}-{is_event}-{entry_bytes}-{versions_bytes}-{nonce}")]
pub(super) struct EntryId {
    /// Unix time in microseconds.
    pub(super) time: i64,
    /// An audit event, not a change.
    pub(super) is_event: bool,
    pub(super) entry_bytes: usize,
    pub(super) versions_bytes: usize,
    /// Distinguishes the entries of members that write at the same time.
    nonce: u32,
}

impl EntryId {
    fn new(entry: &HistoryEntry, versions_bytes: usize) -> Self {
        let is_event = entry.changes.is_empty();
        Self { time: entry.time, is_event, entry_bytes: entry.encoded_len(), versions_bytes, nonce: rand::random() }
    }

    /// Parses the key of an entry, or of its versions.
    pub(super) fn parse(key: &[u8]) -> Option<Self> {
        let mut parts = std::str::from_utf8(key).ok()?.rsplit('/').next()?.split('-');
        Some(Self {
            time: parts.next()?.parse().ok()?,
            is_event: parts.next()?.parse().ok()?,
            entry_bytes: parts.next()?.parse().ok()?,
            versions_bytes: parts.next()?.parse().ok()?,
            nonce: parts.next()?.parse().ok()?,
        })
    }

    pub(super) fn entry_key(&self) -> String {
        format!("{ENTRIES}{self}")
    }

    pub(super) fn versions_key(&self) -> String {
        format!("{VERSIONS}{self}")
    }
}

pub(super) fn unix_micros(time: SystemTime) -> i64 {
    i64::try_from(types::unix_micros(time)).unwrap_or(i64::MAX)
}
