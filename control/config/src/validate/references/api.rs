//! Checks that API clients name products, and keys clients.

use resources::{
    Id, Kind,
    kinds::api::{ApiClient, ApiKey},
};

use super::References;
use crate::mesh::Snapshot;

pub(super) fn check_client(client: &ApiClient, id: &Id, snapshot: &Snapshot, references: &mut References) {
    for (index, name) in client.products.iter().enumerate() {
        if snapshot.get(&Id::new(Kind::ApiProduct, &id.namespace, name)).is_none() {
            let message = format!("there is no ApiProduct {name:?} in the namespace {}", id.namespace);
            references.unresolved(
                None,
                id,
                format_args!("spec.products[{index}]"),
                message,
                "apply it, or correct the name",
            );
        }
    }
}

pub(super) fn check_key(key: &ApiKey, id: &Id, snapshot: &Snapshot, references: &mut References) {
    if snapshot.get(&Id::new(Kind::ApiClient, &id.namespace, &key.client)).is_none() {
        let message = format!("there is no ApiClient {:?} in the namespace {}", key.client, id.namespace);
        let suggestion = "apply it, or revoke the key: it would work again for a new client of that name";
        references.unresolved(None, id, "spec.client", message, suggestion);
    }
}
