//! The entry points of fuzz targets in `tests/fuzz/`, for untrusted input from workloads and peers.

use compiler::{
    CompiledMesh, NodeType, Proxy,
    fuzzing::{mesh, proxy, store, trust_domain},
};
use prost::Message;
use proto::{envoy::config::core::v3::Node, federation::ExportedService, mesh::Workload};

use crate::{federation::imports::service_import, workloads};

const MESH: &str =
    "{apiVersion: v1, kind: Service, metadata: {name: a}, spec: {selector: {app: a}, ports: [{name: http, port: 80}]}}";

/// Decodes `bytes` as an xDS node, a registration and a peer's service, and compiles each that is accepted. Returns how
/// many are.
///
/// # Panics
/// If an accepted resource does not round-trip through the store's encoding.
pub fn untrusted_input(bytes: &[u8]) -> usize {
    let node = Node::decode(bytes).ok().and_then(|node| Proxy::of_node(&node).ok());
    let entry = Workload::decode(bytes).ok().and_then(|workload| workloads::resource(workload).ok());
    let entry = entry.filter(|entry| entry.validate()[0].is_empty());
    let import = ExportedService::decode(bytes).ok().and_then(|service| service_import("west", service).ok());
    let accepted = [node.is_some(), entry.is_some(), import.is_some()].into_iter().filter(|is| *is).count();
    if accepted > 0 {
        let mut snapshot = mesh(MESH, 0);
        for resource in entry.into_iter().chain(import) {
            store(&mut snapshot, &resource);
        }
        let compiled = CompiledMesh::new(snapshot, &trust_domain(), None);
        let _configuration = compiled.for_proxy(&node.unwrap_or_else(|| proxy(NodeType::Sidecar)), None);
    }
    accepted
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, sample::Index};

    use super::*;

    const SEEDS: [&[u8]; 3] = [
        include_bytes!("../../../tests/fuzz/seeds/untrusted_input/node"),
        include_bytes!("../../../tests/fuzz/seeds/untrusted_input/workload"),
        include_bytes!("../../../tests/fuzz/seeds/untrusted_input/service"),
    ];

    #[test]
    fn the_seeds_are_accepted() {
        assert_eq!(SEEDS.map(untrusted_input), [1; 3]);
    }

    proptest! {
        #[test]
        fn no_input_causes_a_panic(seed in 0..SEEDS.len(), edits in vec(any::<(Index, u8)>(), 1..3)) {
            let mut bytes = SEEDS[seed].to_vec();
            for (at, byte) in edits {
                *at.get_mut(&mut bytes) = byte;
            }
            untrusted_input(&bytes);
        }
    }
}
