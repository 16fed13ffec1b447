//! What a peer may send, and which of its callers policies match. `tests/end_to_end/federation/` has the traffic.

use compiler::testing::{errors, mesh, trust_domain};
use proto::federation::{ExportedPort, ExportedSubset};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, SanType};
use resources::kinds::cluster_peer::PEERS_NAMESPACE;

use super::*;

/// A peer whose root has the trust domain `san` in its URI SAN.
fn peer(name: &str, trust_domain: &str, san: &str) -> String {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.subject_alt_names = vec![SanType::URI(format!("spiffe://{san}").try_into().unwrap())];
    let roots = params.self_signed(&KeyPair::generate().unwrap()).unwrap().pem();
    format!(
        "apiVersion: meshstore.io/v1\nkind: ClusterPeer\nmetadata: {{name: {name}, namespace: {PEERS_NAMESPACE}}}\n\
         spec: {{trustDomain: {trust_domain}, roots: {roots:?}, servers: ['mesh.example:15012']}}\n"
    )
}

#[test]
fn a_trust_domain_belongs_to_one_cluster() {
    let before = mesh(&peer("west", "west", "west"));
    for (new, field) in [
        (peer("north", "north", "north"), None),
        (peer("north", "west", "west"), Some("spec.trustDomain")),
        (peer("north", "cluster.local", "cluster.local"), Some("spec.trustDomain")),
        (peer("north", "north", "west"), Some("spec.roots")),
        (peer("cluster", "north", "north"), Some("metadata.name")),
        (peer("north.west", "north", "north"), Some("metadata.name")),
    ] {
        assert_eq!(errors(&before, &new).first().map(|diagnostic| &*diagnostic.field), field, "{new}");
    }
}

#[test]
fn a_peer_declares_only_hosts_below_its_own_name() {
    let host = |[namespace, name, service_account, server_name]: [&str; 4]| {
        let subsets = vec![ExportedSubset { server_name: server_name.to_owned(), ..Default::default() }];
        let service = ExportedService {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            service_accounts: vec![service_account.to_owned()],
            ports: vec![ExportedPort { number: 80, subsets, ..Default::default() }],
            ..Default::default()
        };
        put_import("west", service).ok().and_then(|(_, put)| ServiceImport::host_name(&put.id()?))
    };
    assert_eq!(host(["shop", "cart", "cart", "a.peer"]).as_deref(), Some("cart.shop.west.mesh"));
    for position in 0..4 {
        for wrong in ["", "*", "a/b", "..", "a\n"] {
            let mut fields = ["shop", "cart", "cart", "a.peer"];
            fields[position] = wrong;
            assert_eq!(host(fields), None, "{fields:?}");
        }
    }
    assert_eq!(host(["shop", "cart.north", "cart", "a.peer"]), None);
}

#[test]
fn only_workloads_with_mtls_are_exported() {
    let service = "
{apiVersion: v1, kind: Service, metadata: {name: cart}, spec: {selector: {app: cart}, ports: [{port: 80}]}}
---
{apiVersion: meshstore.io/v1, kind: ServiceExport, metadata: {name: cart}, spec: {to: [west]}}
---
{apiVersion: networking.istio.io/v1, kind: WorkloadEntry, metadata: {name: bare}, spec: {address: 10.0.0.1, labels: {app: cart}}}
---
{apiVersion: networking.istio.io/v1, kind: WorkloadEntry, metadata: {name: proxied},
 spec: {address: 10.0.0.2, labels: {app: cart, security.istio.io/tlsMode: istio}}}
";
    let endpoints = |mode: &str| {
        let policy = format!(
            "{{apiVersion: security.istio.io/v1, kind: PeerAuthentication, metadata: {{name: all}}, spec: {{mtls: {{mode: {mode}}}}}}}\n"
        );
        let all = [&peer("north", "north", "north"), &peer("west", "west", "west"), service, &policy].join("---\n");
        let view = FederationView(Arc::new(CompiledMesh::new(mesh(&all), &trust_domain(), None)));
        let count = |peer: &Peer| view.exports(peer).first().map(|cart| cart.ports[0].subsets[0].endpoints);
        view.peers().iter().map(count).collect::<Vec<_>>()
    };
    assert_eq!(endpoints("PERMISSIVE"), [None, Some(1)]);
    assert_eq!(endpoints("DISABLE"), [None, Some(0)]);
}
