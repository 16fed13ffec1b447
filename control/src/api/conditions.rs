//! Adds the `status` to the resources of the Gateway API that a client reads.

use client::{Client, ClientError};
use config::{Catalog, Resolver};
use proto::mesh::Resource;
use resources::{Id, Kind, kinds::gateway_api::GROUP};
use serde_json::Value;
use types::Revision;

use crate::{cipher::Cipher, source};

/// Adds the statuses that `resources` had at `revision`.
pub(super) async fn add(
    resources: &mut [Resource],
    revision: Revision,
    client: &Client,
    cipher: &Cipher,
) -> Result<(), ClientError> {
    if resources.iter().all(|resource| resource.group != GROUP) {
        return Ok(());
    }
    let snapshot = source::load_at(client, cipher, Some(revision)).await?;
    let resolver = Resolver { snapshot: &snapshot, catalog: &Catalog::new(&snapshot) };
    for resource in resources {
        if let Some(document) = with_status(resource, resolver) {
            resource.json = document.to_string();
        }
    }
    Ok(())
}

fn with_status(resource: &Resource, resolver: Resolver<'_>) -> Option<Value> {
    let id = Id::new(Kind::of_name(&resource.group, &resource.kind)?, &resource.namespace, &resource.name);
    let status = resolver.status(resolver.snapshot.get(&id)?)?;
    let mut document: Value = serde_json::from_str(&resource.json).ok()?;
    document.get_mut("metadata")?.as_object_mut()?.insert("generation".to_owned(), resource.mod_revision.into());
    document.as_object_mut()?.insert("status".to_owned(), status);
    Some(document)
}
