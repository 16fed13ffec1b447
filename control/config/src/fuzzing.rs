//! Functions for the fuzz targets in `tests/fuzz/` and for tests.
//!
//! - No input causes a panic, unless the control plane has a bug.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use proto::envoy::service::discovery::v3::Resource;
use resources::{SourceText, StoredResource, parse};
use types::{Revision, TrustDomain};

use crate::{
    compile::{CompiledMesh, ResourceType},
    mesh::Snapshot,
    proxy::{Inbound, NodeType, Proxy, TcpOutbound},
    validate::validate,
};

/// Parses `text` as a file of resources, round-trips their JSON, and validates them as a whole configuration. If it
/// is valid, compiles it for a sidecar and a gateway.
///
/// # Panics
/// If a resource does not round-trip.
pub fn documents(text: &str) {
    let source = SourceText { name: "fuzz.yaml".to_owned(), text: text.to_owned() };
    let (parsed, errors) = parse(&[source], "default");
    let before = Snapshot::empty(Revision::FIRST);
    let mut after = before.clone();
    for one in &parsed {
        let json = one.resource.to_json();
        let resource = resources::Resource::from_json(&one.resource.id, json.as_bytes()).expect("stored JSON parses");
        assert_eq!(resource.to_json(), json);
        after.revision = after.revision.next();
        after.put(Arc::new(StoredResource::new(resource, after.revision, after.revision)));
    }
    let result = validate(&parsed, &before, &after, &trust_domain());
    if errors.is_empty() && result.errors.is_empty() {
        let compiled = CompiledMesh::new(after, &trust_domain(), None);
        for node_type in [NodeType::Sidecar, NodeType::Gateway] {
            let _configuration = compiled.for_proxy(&proxy(node_type), None);
        }
    }
}

/// The xDS resources of a sidecar and a gateway for the configuration `text`.
pub fn resources(text: &str) -> Vec<Resource> {
    let compiled = CompiledMesh::new(mesh(text, 0), &trust_domain(), None);
    let mut resources = Vec::new();
    for config in [NodeType::Sidecar, NodeType::Gateway].map(|node_type| compiled.for_proxy(&proxy(node_type), None)) {
        for one in ResourceType::all().flat_map(|kind| config.resources(kind).iter()) {
            let name = one.name.to_string();
            let resource = Some(one.body.clone());
            resources.push(Resource { name, resource, ..Resource::default() });
        }
    }
    resources
}

/// The configuration `text`, which must be valid, at a revision after `changes` changes.
pub fn mesh(text: &str, changes: usize) -> Snapshot {
    let source = SourceText { name: "fuzz.yaml".to_owned(), text: text.to_owned() };
    let (parsed, errors) = parse(&[source], "default");
    assert_eq!(errors, []);
    let mut mesh = Snapshot::empty(Revision::FIRST);
    for one in parsed {
        mesh.put(Arc::new(StoredResource::new(one.resource, mesh.revision, mesh.revision)));
    }
    (0..changes).for_each(|_| mesh.revision = mesh.revision.next());
    mesh
}

/// Adds a resource as a member decodes it from the store.
///
/// # Panics
/// If its JSON does not parse.
pub fn store(mesh: &mut Snapshot, resource: &resources::Resource) {
    let read = resources::Resource::from_json(&resource.id, resource.to_json().as_bytes()).expect("it parses");
    mesh.put(Arc::new(StoredResource::new(read, mesh.revision, mesh.revision)));
}

/// The trust domain `cluster.local`.
pub fn trust_domain() -> TrustDomain {
    TrustDomain::parse("cluster.local").expect("valid")
}

/// A proxy with listeners of all types.
pub fn proxy(node_type: NodeType) -> Proxy {
    let is_sidecar = node_type == NodeType::Sidecar;
    let loopback = IpAddr::V4(Ipv4Addr::LOCALHOST);
    let inbound = |name: &str, protocol: &str, port| Inbound {
        name: name.to_owned(),
        protocol: protocol.to_owned(),
        bind: loopback,
        port,
        app_port: 9080,
    };
    let outbound = TcpOutbound { bind: loopback, port: 27017, host: "ratings.default".to_owned(), service_port: 27017 };
    Proxy {
        id: "sidecar~127.0.0.1~a.default~default.svc.cluster.local".to_owned(),
        node_type,
        namespace: "default".to_owned(),
        service_account: "default".to_owned(),
        labels: BTreeMap::from([("app".to_owned(), "a".to_owned()), ("istio".to_owned(), "ingressgateway".to_owned())]),
        pod: None,
        http_proxy_port: is_sidecar.then_some(15001),
        inbound: if is_sidecar {
            vec![inbound("http", "http", 19_080), inbound("db", "tcp", 19_081)]
        } else {
            Vec::new()
        },
        tcp_outbound: if is_sidecar { vec![outbound] } else { Vec::new() },
        on_demand: None,
        client: model::Client::BuiltIn,
        has_filter_chain: false,
        trusted_proxies: None,
        secrets_dir: None,
        retained_hosts: [].into(),
        uses_vhds: false,
        agent_cluster: None,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use crate::testing::BOOKINFO;

    #[test]
    fn a_whole_mesh_is_compiled() {
        documents(BOOKINFO);
        let kinds = resources(BOOKINFO).into_iter().filter_map(|one| one.resource).map(|any| any.type_url);
        assert_eq!(kinds.collect::<BTreeSet<_>>().len(), 4);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn mutated_meshes_are_parsed_or_rejected(lines in prop::collection::vec((any::<prop::sample::Index>(), 0..4), 1..6)) {
            let mut text: Vec<String> = BOOKINFO.lines().map(str::to_owned).collect();
            for (at, mutation) in lines {
                let at = at.index(text.len());
                let line = text.remove(at);
                match mutation {
                    0 => {}
                    1 => text.insert(at, format!("{line}{line}")),
                    2 => text.insert(at, line.replace(':', ": -1")),
                    _ => text.insert(at, format!("  {line}")),
                }
            }
            documents(&text.join("\n"));
        }
    }
}
