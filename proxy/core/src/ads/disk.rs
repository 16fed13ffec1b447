//! Keeps the accepted configuration on disk: resources as received, with their versions.
//!
//! - The file holds the private keys of secrets. As every file of the state directory, only its owner can read it.

use std::{io, sync::Arc, time::Duration};

use agent::StateDir;
use prost::Message;
use proto::envoy::service::discovery::v3::{DeltaDiscoveryResponse, Resource as WireResource};
use tokio_util::sync::CancellationToken;

use super::{NamedResource, Resources};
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

/// Concatenating encoded messages merges them. So the resources are encoded one by one, and a large configuration is never copied whole.
fn save(dir: &StateDir, resources: &[Arc<NamedResource>]) -> io::Result<()> {
    let encode = |resource: &Arc<NamedResource>| {
        let wire = WireResource {
            name: resource.name.clone(),
            version: resource.version.clone(),
            resource: Some(resource.any.clone()),
            ..WireResource::default()
        };
        DeltaDiscoveryResponse { resources: vec![wire], ..DeltaDiscoveryResponse::default() }.encode_to_vec()
    };
    dir.write_parts(FILE, resources.iter().map(encode))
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
        let all = resources.all();
        let written = tokio::task::spawn_blocking(move || save(&dir, &all)).await;
        if let Ok(Err(error)) = written {
            tracing::warn!(%error, "cannot save the configuration to the state directory");
        }
        if stopped {
            return;
        }
    }
}
