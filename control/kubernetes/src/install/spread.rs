//! Finds a node or a zone that has a quorum of the servers. The chart only prefers to spread them, because a strict
//! rule would keep a server from starting in a small cluster.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use kube::api::{ApiResource, ListParams};
use serde_json::Value;

use super::{
    cluster::{Cluster, InstallError, reference},
    platform::Finding,
};
use crate::{json::text, server_pod::SELECTOR};

const ZONE_LABEL: &str = "topology.kubernetes.io/zone";

impl Cluster {
    /// A warning if the loss of one node or zone would stop several servers from having a quorum.
    ///
    /// # Errors
    /// The API server cannot be reached, or the user may not read pods and nodes.
    pub async fn check_spread(&self) -> Result<Vec<Finding>, InstallError> {
        let Some(namespace) = self.servers_namespace().await? else { return Ok(Vec::new()) };
        let node_of = |pod: &Value| Some(text(&pod["spec"]["nodeName"]).to_owned());
        let servers = ListParams::default().labels(SELECTOR);
        let nodes = self.list_matching(&ApiResource::erase::<Pod>(&()), Some(&namespace), servers, node_of).await?;
        let nodes = nodes.unwrap_or_default();
        let mut zones = Vec::new();
        for name in &nodes {
            let node = if name.is_empty() { Value::Null } else { self.get(&reference("v1", "Node", "", name)).await? };
            zones.push(text(&node["metadata"]["labels"][ZONE_LABEL]).to_owned());
        }
        Ok(with_quorum("node", &nodes).or_else(|| with_quorum("zone", &zones)).into_iter().collect())
    }
}

/// `places`: the node or the zone of each server, as `kind` says. It is empty for a server that has none.
fn with_quorum(kind: &str, places: &[String]) -> Option<Finding> {
    let total = places.len();
    let mut counts = BTreeMap::<_, usize>::new();
    for place in places.iter().filter(|place| !place.is_empty()) {
        *counts.entry(place).or_default() += 1;
    }
    let (place, count) = counts.into_iter().find(|(_, count)| total > 1 && 2 * count > total)?;
    Some(Finding {
        is_error: false,
        message: format!(
            "the {kind} {place} has a quorum, with {count} of {total} servers. Without it, no pod of the mesh can start"
        ),
        fix: "add nodes in other zones. Then delete one of these pods, with its PersistentVolumeClaim if that is bound to its place",
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_with_most_servers_is_found() {
        let found = |places: &[&str]| {
            with_quorum("zone", &places.iter().map(ToString::to_string).collect::<Vec<_>>())
                .map(|finding| finding.message)
        };
        assert!(found(&["a", "b", "b"]).unwrap().starts_with("the zone b has a quorum, with 2 of 3 servers"));
        for places in [&["a", "b", "c"][..], &["a"], &["", "", ""], &["a", "", ""]] {
            assert_eq!(found(places), None, "{places:?}");
        }
    }
}
