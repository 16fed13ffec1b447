//! A resource as the store holds it: its key, its author, and its content, which may be unreadable.
//!
//! - The value is the resource's canonical JSON with one more field, `status`, which only the control plane writes.
//! - A record exists for every value, also for one that this release cannot decode. So it can be listed, explained and
//!   deleted.

mod fail_closed;

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use types::{LeaseId, Revision};

use crate::kinds::{
    Claims, Id, KEY_PREFIX, Kind, Resource, SECURITY, StoredResource, UnreadableResource, config_map, redact_document,
};
use crate::{CREATED_ANNOTATION, FieldError, UID_ANNOTATION};

/// The name of a stored resource. Unlike an [`Id`], it may name a kind that this release does not know.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    /// The API group; `core` for Kubernetes' own.
    pub group: String,
    /// The `kind` of its document.
    pub kind: String,
    /// Empty for a cluster-scoped kind.
    pub namespace: String,
    /// `metadata.name`.
    pub name: String,
}

impl Key {
    /// Parses a key of the store, `/mesh/config/GROUP/KIND/NAMESPACE/NAME`. `None` for any other.
    pub fn parse(key: &[u8]) -> Option<Self> {
        let mut parts = std::str::from_utf8(key).ok()?.strip_prefix(KEY_PREFIX)?.splitn(4, '/').map(str::to_owned);
        Some(Self { group: parts.next()?, kind: parts.next()?, namespace: parts.next()?, name: parts.next()? })
    }

    /// The key in the store.
    pub fn path(&self) -> String {
        format!("{KEY_PREFIX}{}/{}/{}/{}", self.group, self.kind, self.namespace, self.name)
    }

    /// `None` if this release does not know its kind.
    pub fn id(&self) -> Option<Id> {
        let kind = Kind::of_name(&self.group, &self.kind).filter(|kind| kind.key_group() == self.group)?;
        let id = Id::new(kind, &self.namespace, &self.name);
        (id.namespace == self.namespace).then_some(id)
    }
}

impl From<&Id> for Key {
    fn from(Id { kind, namespace, name }: &Id) -> Self {
        Self {
            group: kind.key_group().to_owned(),
            kind: kind.name().to_owned(),
            namespace: namespace.clone(),
            name: name.clone(),
        }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.namespace.is_empty() { "" } else { "/" };
        write!(f, "{} {}{separator}{}", self.kind, self.namespace, self.name)
    }
}

/// The writer of a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Author {
    /// A caller of the mesh API, by SPIFFE ID.
    Administrator(String),
    /// A peering handshake, by the name of the other cluster.
    #[serde(rename = "invitation")]
    Peering(String),
    /// The controller of a `Rollout`, by its `NAMESPACE/NAME`.
    Rollout(String),
    /// A proxy that registers its workload, by SPIFFE ID.
    Workload(String),
    /// The peering with another cluster, by the name of that cluster.
    Peer(String),
    /// A controller that syncs another system, by its name.
    Controller(String),
    /// A kind of author that a later release has added. It counts as a controller.
    #[serde(untagged)]
    Unknown(Value),
}

/// The kind of author that manages a resource. Other authors do not overwrite it.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
pub enum Owner {
    /// Administrators, and automation on their behalf.
    #[display("user")]
    User,
    /// The proxies that register workloads.
    #[display("registration")]
    Registration,
    /// The peerings with other clusters.
    #[display("federation")]
    Federation,
    /// The controller with this name.
    #[display("controller/{_0}")]
    Controller(String),
}

impl Author {
    /// Whether it is a user with the role `editor`.
    pub fn is_editor(&self) -> bool {
        let Self::Administrator(user) = self else { return false };
        types::SpiffeId::parse(user).is_ok_and(|id| matches!(id.user(), Some((types::UserRole::Editor, _))))
    }

    /// Whether it is the syncer, which writes what the users of Kubernetes have written.
    pub fn is_kubernetes(&self) -> bool {
        matches!(self, Self::Controller(name) if name == crate::KUBERNETES_CONTROLLER)
    }

    /// The owner of what it writes.
    pub fn owner(&self) -> Owner {
        match self {
            Self::Administrator(_) | Self::Peering(_) | Self::Rollout(_) => Owner::User,
            Self::Workload(_) => Owner::Registration,
            Self::Peer(_) => Owner::Federation,
            Self::Controller(name) => Owner::Controller(name.clone()),
            Self::Unknown(author) => Owner::Controller(author.to_string()),
        }
    }
}

/// What the store keeps alongside a resource. Unknown fields are ignored, so that a later release may add some.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Status {
    /// The writer of the last change.
    pub author: Option<Author>,
    /// Why the newest version that a controller sent is invalid. The stored content is the last valid version.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rejected: Vec<String>,
    /// No version was ever valid. The stored content is the invalid one, and is not used.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub never_valid: bool,
    /// The revision that first created the resource, if a rollback has restored it. Of two resources that conflict, the
    /// older wins.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created: Option<i64>,
    /// An editor has written the content, and a rollback has restored it. The content keeps the authority of that
    /// editor.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub restored_from_editor: bool,
    /// Since when its namespace has claimed those hosts that are not as old as the resource.
    #[serde(skip_serializing_if = "Claims::is_empty")]
    pub claims: Claims,
}

/// The metadata of a key in the store.
#[derive(Clone, Copy, Debug)]
pub struct Version {
    /// The revision that created it. In a [`Record`], [`Status::created`] takes precedence.
    pub created: Revision,
    /// The revision that last changed it.
    pub modified: Revision,
    /// 1 when it is created, and incremented by each change.
    pub generation: i64,
    /// The lease with which it expires.
    pub lease: Option<LeaseId>,
}

/// One value of the store.
#[derive(Debug)]
pub struct Record {
    /// Its name.
    pub key: Key,
    /// Its revisions and lease.
    pub version: Version,
    /// Its author, and whether a later version was rejected.
    pub status: Status,
    /// The resource.
    pub content: Result<Resource, UnreadableResource>,
    /// What can be seen of an unreadable resource: its JSON, or null. Never that of an encrypted kind.
    raw_json: Value,
}

impl Record {
    /// The value that the store keeps, before it is encrypted.
    pub fn encode(resource: &Resource, status: &Status) -> String {
        let mut json = resource.to_json();
        json.pop();
        format!("{json},\"status\":{}}}", json!(status))
    }

    /// Decodes a value. `json`: the value, or why it cannot be decrypted.
    pub fn decode(key: Key, version: Version, json: Result<&[u8], UnreadableResource>) -> Self {
        #[derive(Deserialize)]
        struct Envelope {
            #[serde(default)]
            status: Status,
        }
        let bytes = *json.as_ref().unwrap_or(&&[][..]);
        let mut status = Status::default();
        let content = json.and_then(|json| {
            let id = key.id().ok_or(UnreadableResource::UnknownKind)?;
            status = serde_json::from_slice::<Envelope>(json)?.status;
            if status.never_valid {
                return Err(UnreadableResource::NeverValid(status.rejected.join("; ")));
            }
            let resource = Resource::from_json(&id, json)?;
            config_map::check_mesh_config(&resource)?;
            if key.group == SECURITY
                && let [errors, _] = resource.validate()
                && let Some(error) = errors.first()
            {
                return Err(UnreadableResource::Invalid(format!("{}: {}", error.field, error.message)));
            }
            Ok(resource)
        });
        let is_encrypted_at_rest = key.id().is_some_and(|id| id.kind.is_encrypted_at_rest());
        let content = content.map_err(|error| match error {
            // The JSON error is hidden for an encrypted kind, because its message may quote a secret value.
            UnreadableResource::Json(_) if is_encrypted_at_rest => UnreadableResource::Confidential,
            other => other,
        });
        let is_shown = content.is_err() && !is_encrypted_at_rest;
        let raw_json = if is_shown { serde_json::from_slice(bytes).unwrap_or_default() } else { Value::Null };
        let created = status.created.and_then(Revision::new).unwrap_or(version.created);
        Self { key, version: Version { created, ..version }, status, content, raw_json }
    }

    /// Makes a readable resource unreadable, because no proxy can load it. Its substitute is then enforced.
    pub fn refuse(&mut self, FieldError { field, message, .. }: &FieldError) {
        let reason = UnreadableResource::Unloadable(format!("{field}: {message}"));
        if let Ok(resource) = std::mem::replace(&mut self.content, Err(reason)) {
            self.raw_json = resource.redacted_document();
        }
    }

    /// The resource with its revisions, if it can be decoded.
    pub fn into_stored(self) -> Option<StoredResource> {
        Some(StoredResource {
            is_by_editor: self.is_by_editor(),
            is_by_workload: self.owner() == Owner::Registration,
            claims: self.status.claims,
            ..StoredResource::new(self.content.ok()?, self.version.created, self.version.modified)
        })
    }

    /// The [substitute](Self::substitute) of an unreadable resource, with the authority of that resource's author.
    pub fn stored_substitute(&self) -> Option<StoredResource> {
        // The substitute counts as created at the first revision, because the oldest of conflicting resources wins.
        let mut stored = StoredResource::new(self.substitute()?, Revision::FIRST, self.version.modified);
        stored.is_by_editor = self.is_by_editor();
        let written = |name: &str| self.raw_json["metadata"]["annotations"][name].as_str().map(str::to_owned);
        let is_synced = self.status.author.as_ref().is_some_and(Author::is_kubernetes);
        let uid = written(UID_ANNOTATION).or_else(|| is_synced.then(String::new));
        stored.resource.annotations.extend(uid.map(|uid| (UID_ANNOTATION.to_owned(), uid)));
        // The substitute of a route must not own a host that the route has not owned. A policy claims none.
        if (stored.is_by_editor || stored.resource.is_from_kubernetes()) && stored.id().kind.group() != SECURITY {
            stored.created = self.version.created;
            stored.claims = self.status.claims.clone();
            let created = written(CREATED_ANNOTATION).map(|time| (CREATED_ANNOTATION.to_owned(), time));
            stored.resource.annotations.extend(created);
        }
        Some(stored)
    }

    /// Whether an editor has written its content.
    pub fn is_by_editor(&self) -> bool {
        self.status.restored_from_editor || self.status.author.as_ref().is_some_and(Author::is_editor)
    }

    /// The kind of author that manages it.
    pub fn owner(&self) -> Owner {
        match &self.status.author {
            Some(author) => author.owner(),
            None if self.version.lease.is_some() => Owner::Registration,
            None if self.key.id().is_some_and(|id| id.kind.is_system_managed()) => Owner::Federation,
            None => Owner::User,
        }
    }

    /// The redacted document, without a status. That of an unreadable resource has at least its name, so it can be
    /// passed to `mesh delete -f`.
    pub fn document(&self) -> Value {
        if let Ok(resource) = &self.content {
            return resource.redacted_document();
        }
        let Key { group, kind, namespace, name } = &self.key;
        // Without a `spec`, `mesh get | mesh apply` would replace a corrupt policy by an empty one, which allows more.
        let placeholder = || json!({"metadata": {}, "spec": "UNREADABLE"});
        let mut document = if self.raw_json["metadata"].is_object() { self.raw_json.clone() } else { placeholder() };
        document["apiVersion"] = self.key.id().map_or_else(|| format!("{group}/v1"), |id| id.kind.api_version()).into();
        document["kind"] = kind.as_str().into();
        document["metadata"]["name"] = name.as_str().into();
        document["metadata"]["namespace"] = namespace.as_str().into();
        redact_document(&mut document);
        document
    }
}
