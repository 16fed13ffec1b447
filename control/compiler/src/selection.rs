//! Selects among resources as the mesh API lists them.

use proto::mesh::Resource;
use serde_json::Value;

/// Whether the resource has all labels of the selector.
pub fn has_labels(resource: &Resource, selector: &[(String, String)]) -> bool {
    if selector.is_empty() {
        return true;
    }
    let document: Value = serde_json::from_str(&resource.json).unwrap_or_default();
    selector.iter().all(|(name, value)| document["metadata"]["labels"][name] == **value)
}

/// Whether the resource is in a namespace, and not cluster-scoped.
pub fn is_namespaced(resource: &Resource) -> bool {
    !["Namespace", "GatewayClass", "NodeAddresses"].contains(&&*resource.kind)
}
