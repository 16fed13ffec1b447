//! Reads resources for a client, with their status.
//!
//! - Only the keys that the request names are read, so the cost does not depend on the size of the mesh.

use client::{ClientError, Get, KeyValue};
use compiler::{CompiledMesh, Conditions, resource_name};
use proto::mesh::{self, GetRequest, GetResponse};
use resources::{Id, KEY_PREFIX, Key, Kind, KindFilter, Record};
use serde_json::json;
use tonic::Status;
use types::{KeyRange, Revision};

use super::{MeshApi, wire};
use crate::{cipher::Cipher, config_store::blocking, history::is_discovery_data, login::Namespaces, status::status};

/// Maximum number of unreadable resources that one response reports.
const UNREADABLE_MAX: usize = 100;

/// The resources that a request names and its caller may read. `Get` and `Watch` share it, so that both show the same.
pub(super) struct Selection {
    pub(super) ranges: Vec<KeyRange>,
    /// The name of the selected resource. Empty for all names.
    name: String,
    visible: Namespaces,
}

impl Selection {
    pub(super) fn new(request: &GetRequest, visible: Namespaces, compiled: &CompiledMesh) -> Result<Self, Status> {
        if !request.namespace.is_empty() {
            visible.require(&request.namespace)?;
        }
        Ok(Self { ranges: ranges(request, compiled)?, name: request.name.clone(), visible })
    }

    /// Whether this key of the store is that of a selected resource.
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        let is_selected =
            |key: Key| (self.name.is_empty() || key.name == self.name) && self.visible.contains(&key.namespace);
        self.ranges.iter().any(|range| range.contains(key)) && Key::parse(key).is_some_and(is_selected)
    }

    /// Decodes the selected values, in the order in which lists show them.
    pub(super) fn records(&self, values: &[KeyValue], cipher: &Cipher) -> Vec<Record> {
        let mut records: Vec<_> =
            values.iter().filter(|kv| self.contains(&kv.key)).filter_map(|kv| cipher.read(kv)).collect();
        records.sort_by_cached_key(|record| (record.key.id(), record.key.clone()));
        records.dedup_by(|left, right| left.key == right.key);
        records
    }
}

pub(super) async fn get(api: &MeshApi, request: GetRequest, visible: Namespaces) -> Result<GetResponse, Status> {
    let compiled = api.config_store.newest().await.map_err(|error| status(&error))?;
    let selection = Selection::new(&request, visible, &compiled)?;
    let wanted = Revision::new(request.revision);
    let found = match (read(api, &selection.ranges, wanted).await, wanted) {
        (Err(ClientError::Compacted { .. }), Some(wanted)) => read_from_history(api, &selection.ranges, wanted).await,
        (found, _) => found,
    };
    let (revision, values) = found.map_err(|error| status(&error))?;
    let cipher = api.cipher.clone();
    let respond = move || {
        let records = selection.records(&values, &cipher);
        let unreadable = compiled.snapshot.unreadable().filter(|_| selection.visible == Namespaces::All);
        // A read at an earlier revision gets no conditions, because those describe the current configuration.
        let conditions = (request.revision == 0).then(|| Conditions::new(&compiled));
        GetResponse {
            revision: revision.map_or(0, Revision::get),
            resources: records.iter().map(|record| resource(record, conditions.as_ref())).collect(),
            cluster_domain: compiled.snapshot.domain.to_string(),
            unreadable: wire::diagnostics(unreadable.take(UNREADABLE_MAX).collect()),
        }
    };
    blocking(respond).await.map_err(|error| status(&error))
}

/// The values in some ranges at one revision, by default the latest, and that revision.
pub(super) async fn read(
    api: &MeshApi,
    ranges: &[KeyRange],
    mut revision: Option<Revision>,
) -> Result<(Option<Revision>, Vec<KeyValue>), ClientError> {
    let mut values = Vec::new();
    for range in ranges {
        let found = api.client.get(Get { revision, ..Get::new(range.clone()) }).await?;
        // All ranges are read at the revision of the first.
        revision = revision.or(Some(found.revision));
        values.extend(found.kvs);
    }
    Ok((revision, values))
}

/// The values at a revision that the store has compacted.
/// They lack what has changed since without a history entry, such as endpoints.
async fn read_from_history(
    api: &MeshApi,
    ranges: &[KeyRange],
    revision: Revision,
) -> Result<(Option<Revision>, Vec<KeyValue>), ClientError> {
    let index = api.history.index().await?;
    let is_wanted = |key: &Key| ranges.iter().any(|range| range.contains(key.path().as_bytes()));
    let undone = api.history.undo(&index, [revision, index.revision], &api.cipher, is_wanted).await?;
    let (_, mut values) = read(api, ranges, Some(index.revision)).await?;
    // Apart from discovery data such as endpoints, a resource without a later history entry has changed only in its
    // status.
    let has_same_content = |kv: &KeyValue| {
        kv.create_revision <= revision
            && Key::parse(&kv.key).is_some_and(|key| !is_discovery_data(&key) && !undone.contains_key(&key))
    };
    values.retain(|kv| kv.mod_revision <= revision || has_same_content(kv));
    for undo in undone.into_values() {
        values.extend(undo.replaced?);
    }
    Ok((Some(revision), values))
}

/// The keys that a request names.
fn ranges(
    GetRequest { kind, namespace, name, .. }: &GetRequest,
    compiled: &CompiledMesh,
) -> Result<Vec<KeyRange>, Status> {
    let of_kind = |kind: Kind| match (namespace.is_empty() && kind.is_namespaced(), Id::new(kind, namespace, name)) {
        (true, _) => KeyRange::prefix(format!("{KEY_PREFIX}{}/{}/", kind.key_group(), kind.name())),
        (false, id) if name.is_empty() => KeyRange::prefix(id.key()),
        (false, id) => KeyRange::One(id.key().into()),
    };
    let mut ranges = Vec::new();
    let mut kinds: Vec<_> = kind.split(',').map(str::trim).collect();
    kinds.sort_unstable();
    kinds.dedup();
    for kind_name in kinds {
        let filter = KindFilter::parse(kind_name);
        let is_all = matches!(filter, Ok(KindFilter::All));
        let unknown =
            compiled.snapshot.of_unknown_kinds().filter(|key| is_all || key.kind.eq_ignore_ascii_case(kind_name));
        let unknown: Vec<_> = unknown.collect();
        match filter {
            Ok(filter) => ranges.extend(Kind::ALL.iter().copied().filter(|kind| filter.contains(*kind)).map(of_kind)),
            Err(error) if unknown.is_empty() => return Err(wire::unknown_kind(&error.message, &error.suggestion)),
            Err(_) => {}
        }
        let in_namespace =
            unknown.into_iter().filter(|key| namespace.is_empty() || [namespace, ""].contains(&&*key.namespace));
        ranges.extend(in_namespace.map(|key| KeyRange::One(key.path().into())));
    }
    Ok(ranges)
}

/// A resource with its status, and with confidential values redacted.
pub(super) fn resource(record: &Record, conditions: Option<&Conditions<'_>>) -> mesh::Resource {
    let mut status = conditions.map_or_else(|| json!({}), |conditions| conditions.status(record));
    status["owner"] = record.owner().to_string().into();
    if let Some(author) = &record.status.author {
        status["author"] = json!(author);
    }
    let mut document = record.document();
    document["metadata"]["generation"] = record.version.generation.into();
    document["status"] = status;
    mesh::Resource {
        json: document.to_string(),
        ..resource_name(&record.key, record.version.created.get(), record.version.modified.get())
    }
}
