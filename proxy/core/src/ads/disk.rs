//! Keeps the accepted configuration on disk: resources as received, with their versions.
//!
//! - The file holds the private keys of secrets. As every file of the state directory, only its owner can read it.
//! - The bytes of a resource leave the memory once they are saved. The next save copies them from the previous file.
//!   That file stays open, so deleting it loses nothing. If another program overwrites it in place, later saves are
//!   invalid, and the next start needs the control plane.

use std::{io, sync::Arc, time::Duration};

use agent::StateDir;
use parking_lot::Mutex;
use prost::Message;
use proto::envoy::service::discovery::v3::{DeltaDiscoveryResponse, Resource as WireResource};
use tokio_util::sync::CancellationToken;

use super::{NamedResource, Resources, resources::Record};
use crate::snapshot::ResourceType;

const FILE: &str = "configuration.pb";
/// Changes within this time are written together.
const WRITE_DELAY: Duration = Duration::from_millis(200);

/// Reads the configuration that an earlier run saved. Without a file there is none.
///
/// # Errors
/// The file cannot be read or decoded.
pub(crate) fn load(dir: &StateDir) -> io::Result<Vec<NamedResource>> {
    let Some(bytes) = dir.read(FILE)? else { return Ok(Vec::new()) };
    let saved = DeltaDiscoveryResponse::decode(bytes.as_slice())
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    let resource = |wire: WireResource| {
        let any = wire.resource?;
        let resource_type = ResourceType::find(&any.type_url)?;
        Some(NamedResource { resource_type, name: wire.name, version: wire.version, any })
    };
    Ok(saved.resources.into_iter().filter_map(resource).collect())
}

/// Replaces the file, and points the records to the new one. After an error they are unchanged.
fn save(dir: &StateDir, records: &[Arc<Mutex<Record>>]) -> io::Result<()> {
    let mut lengths = Vec::with_capacity(records.len());
    let written = dir.write_with(FILE, |file| {
        records.iter().try_for_each(|record| {
            let bytes = record.lock().read()?;
            lengths.push(bytes.len());
            file.write_all(&bytes)
        })
    })?;
    let Some(file) = written.map(Arc::new) else { return Ok(()) };
    let mut offset = 0;
    for (record, length) in records.iter().zip(lengths) {
        *record.lock() = Record::Saved { file: file.clone(), offset, length };
        offset += length as u64;
    }
    Ok(())
}

/// Saves each change until `stop`, then what is not saved yet.
pub(crate) async fn persist(dir: StateDir, resources: Resources, stop: CancellationToken) {
    let mut changes = resources.changes();
    loop {
        let mut is_unsaved = false;
        let waited = stop.run_until_cancelled(async {
            if changes.changed().await.is_ok() {
                is_unsaved = true;
                tokio::time::sleep(WRITE_DELAY).await;
            }
        });
        let stopped = waited.await.is_none();
        if stopped && !is_unsaved && !changes.has_changed().unwrap_or(false) {
            return;
        }
        changes.mark_unchanged();
        let dir = dir.clone();
        let all = resources.records();
        let written = tokio::task::spawn_blocking(move || save(&dir, &all)).await;
        if let Ok(Err(error)) = written {
            tracing::warn!(%error, "cannot save the configuration to the state directory");
        }
        if stopped {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use agent::HotRestart;
    use proto::google::protobuf::Any;

    use super::*;
    use crate::snapshot::RESOURCE_TYPES;

    #[test]
    fn unchanged_resources_are_copied_from_the_previous_file_even_if_it_is_deleted() {
        let parent = tempfile::tempdir().unwrap();
        let dir = StateDir::open(&parent.path().join("state"), &HotRestart::default()).unwrap();
        let resources = Resources::default();
        let resource_type = &RESOURCE_TYPES[0];
        for (name, content) in [("b", "old"), ("c", "last"), ("a", "first"), ("b", "changed")] {
            let any = Any { type_url: resource_type.type_url.to_owned(), value: content.into() };
            resources.insert(NamedResource { resource_type, name: name.to_owned(), version: "1".to_owned(), any });
            dir.remove(FILE).unwrap();
            save(&dir, &resources.records()).unwrap();
        }
        assert!(resources.records().iter().all(|record| matches!(*record.lock(), Record::Saved { .. })));
        let saved = load(&dir).unwrap();
        let contents: Vec<_> = saved.iter().map(|resource| str::from_utf8(&resource.any.value).unwrap()).collect();
        assert_eq!(contents, ["first", "changed", "last"]);
        assert!(resources.contains(resource_type, "a", &saved[0].any));
        assert!(!resources.contains(resource_type, "b", &saved[0].any));
    }
}
