//! The service accounts of the mesh's gateways. Sidecars trust what these write into `x-forwarded-client-cert`.
//!
//! - A workload can register as a gateway only if an administrator has made its service account one.
//! - In Kubernetes, any user who may create a pod can run a gateway. Such a gateway is trusted only in its own
//!   namespace, unless that is trusted.
//! - Istio's gateway pods are trusted by the same rule. Otherwise a policy on the client's address would stop matching
//!   when a workload behind such a gateway moves to this mesh.

use resources::{
    StoredResource,
    kinds::workload_entry::{GATEWAY_TLS_MODE, TLS_MODE_LABEL, WorkloadEntry},
};
use types::TrustDomain;

use super::{
    Changes, OrderedMap, Read, Snapshot, namespace_trust::has_untrusted_gateways, record_read,
    snapshot::ChangedResource,
};

/// The number of registered gateways of each service account.
#[derive(Clone, Debug, Default)]
pub(crate) struct GatewayServiceAccounts(OrderedMap<ServiceAccount, usize>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ServiceAccount {
    namespace: String,
    name: String,
    /// Whether its gateways are Istio's. The mesh does not configure those.
    is_of_istio: bool,
}

impl GatewayServiceAccounts {
    /// Applies a change of the configuration. It records a change in `history` only if a service account gets its first
    /// gateway, or loses its last one.
    pub(super) fn update(&mut self, changed: &[ChangedResource], history: &mut Changes) {
        let mut has_changed = false;
        for service_account in changed.iter().filter_map(|change| service_account(change.after.as_ref()?)) {
            has_changed |= self.0.count(service_account, 1);
        }
        for service_account in changed.iter().filter_map(|change| service_account(change.before.as_ref()?)) {
            has_changed |= self.0.count(service_account, -1);
        }
        if has_changed {
            history.change(Read::GatewayServiceAccounts);
        }
    }

    /// The namespace of each service account with gateways of this mesh, in order.
    pub(crate) fn namespaces(&self) -> impl Iterator<Item = &str> {
        record_read(|| Read::GatewayServiceAccounts);
        self.0.keys().filter(|one| !one.is_of_istio).map(|one| one.namespace.as_str())
    }

    /// The SPIFFE IDs of the gateways that the sidecars of the namespace `own` trust, in order.
    pub(crate) fn identities(&self, snapshot: &Snapshot, own: &str, trust_domain: &TrustDomain) -> Vec<String> {
        record_read(|| Read::GatewayServiceAccounts);
        let trusted =
            self.0.keys().filter(|one| one.namespace == own || !has_untrusted_gateways(snapshot, &one.namespace));
        let identities = trusted.flat_map(|ServiceAccount { namespace, name, is_of_istio }| {
            let identity = vec![format!("spiffe://{trust_domain}/ns/{namespace}/sa/{name}")];
            if *is_of_istio { snapshot.mesh_config.with_aliases(identity, trust_domain) } else { identity }
        });
        identities.collect()
    }
}

/// `None` unless the resource is the entry of a registered gateway, or of one of Istio's gateway pods.
fn service_account(stored: &StoredResource) -> Option<ServiceAccount> {
    let workload = stored.spec::<WorkloadEntry>()?;
    let is_own = (workload.is_pod() || workload.ports.is_empty()) && workload.label(TLS_MODE_LABEL) == GATEWAY_TLS_MODE;
    ((is_own || workload.is_istio_gateway()) && !workload.service_account.is_empty()).then(|| ServiceAccount {
        namespace: stored.id().namespace.clone(),
        name: workload.service_account.clone(),
        is_of_istio: !is_own,
    })
}

#[cfg(test)]
mod tests {
    use crate::{
        mesh::Mesh,
        testing::{istio, mesh, trust_domain, with},
    };

    #[test]
    fn a_gateway_of_istio_is_believed_in_its_own_trust_domain_and_is_not_ours() {
        let entry = "address: 10.0.0.1, serviceAccount: edge, labels: {meshstore.io/istio-gateway: 'true'}";
        let config = "{apiVersion: v1, kind: ConfigMap, metadata: {name: istio, namespace: istio-system}, \
                      data: {mesh: '{trustDomainAliases: [istio.example], caCertificates: [{pem: a}]}'}}";
        let now = Mesh::new(with(&mesh(config), &istio("WorkloadEntry", "edge", entry)), None);
        let identities = now.gateway_service_accounts.identities(&now.snapshot, "default", &trust_domain());
        assert!(identities.contains(&"spiffe://istio.example/ns/default/sa/edge".to_owned()), "{identities:?}");
        assert_eq!(now.gateway_service_accounts.namespaces().count(), 0);
    }

    #[test]
    fn the_gateway_of_a_kubernetes_namespace_is_trusted_elsewhere_only_by_a_label() {
        let entry = "address: 10.0.0.1, serviceAccount: edge, labels: {security.istio.io/tlsMode: disabled}";
        let before = mesh(&istio("WorkloadEntry", "edge", entry));
        for (metadata, expected) in [
            ("", [1, 1]),
            ("annotations: {meshstore.io/uid: u}", [1, 0]),
            ("annotations: {meshstore.io/uid: u}, labels: {meshstore.io/trusted: 'true'}", [1, 1]),
        ] {
            let namespace = format!("{{apiVersion: v1, kind: Namespace, metadata: {{name: default, {metadata}}}}}");
            let now = Mesh::new(with(&before, &namespace), None);
            let trusted = |own| now.gateway_service_accounts.identities(&now.snapshot, own, &trust_domain()).len();
            assert_eq!(["default", "other"].map(trusted), expected, "{metadata}");
        }
    }
}
