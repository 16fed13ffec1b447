//! Decides which proxies get the Secrets in the policies of a route.
//!
//! The users of a namespace can read all that its proxies get. So a Secret leaves its namespace only for a gateway, and
//! only in these cases:
//!
//! - The gateway's namespace has no tenants.
//! - The Secret's own namespace has attached the route to that gateway.
//! - The resource that has attached the route has a `ReferenceGrant` for the Secret.
//!
//! Certificates are no part of the model, and a gateway gets them by SDS. The last two cases cover them: the Gateway
//! API and Ingress demand a grant of all authors, and Istio's API names only Secrets in the namespace of the proxy.

use model::{HttpRoute, Reason};
use resources::{
    StoredResource,
    kinds::{editor_grant::EditorGrant, gateway::gateway_id, virtual_service::VirtualService},
};

use super::Confinement;
use crate::{
    mesh::{
        gateway_api::{NOT_PERMITTED, how_to_grant, permit},
        namespace_trust::has_untrusted_gateways,
    },
    proxy::NodeType,
    translate::resource_of,
};

impl Confinement<'_> {
    /// Why the route is closed, if the proxy must not get one of its Secrets.
    pub(super) fn withheld_secret(self, route: &HttpRoute) -> Option<Reason> {
        let snapshot = &self.mesh.snapshot;
        route.all_policies().find_map(|policy| {
            let source = policy.kind.secret().filter(|secret| secret.names().0 != self.namespace)?;
            let is_gateway = self.node_type == NodeType::Gateway;
            let has_editors = || snapshot.all_in::<EditorGrant>(self.namespace).next().is_some();
            if is_gateway && !has_untrusted_gateways(snapshot, self.namespace) && !has_editors() {
                return None;
            }
            let root = resource_of(snapshot, route.root()).filter(|root| is_gateway && self.is_named_by(root));
            let suggestion = match root.zip(resource_of(snapshot, source)) {
                Some((root, secret)) if permit(snapshot, root.id(), secret.id()).is_ok() => return None,
                Some((root, secret)) => how_to_grant(root.id(), secret.id()),
                None => String::new(),
            };
            let (owner, name) = source.names();
            let message = format!(
                "the namespace {} has tenants, so its proxies do not get the Secret {owner}/{name}",
                self.namespace
            );
            Some(Reason { code: NOT_PERMITTED, suggestion, ..Reason::new(route.root().clone(), message) })
        })
    }

    /// Whether the author of a route has chosen this gateway. Istio's Gateway selects proxies by their labels, which
    /// any user of Kubernetes can give to a pod. So there the Gateway has to be in the proxy's namespace.
    fn is_named_by(self, root: &StoredResource) -> bool {
        let is_here = |name: &String| gateway_id(name, &root.id().namespace).namespace == self.namespace;
        !has_untrusted_gateways(&self.mesh.snapshot, self.namespace)
            || root.spec::<VirtualService>().is_none_or(|service| service.gateways.iter().any(is_here))
    }
}

#[cfg(test)]
mod tests {
    use resources::{Id, Kind, StoredResource};

    use crate::{
        CompiledMesh, Proxy, ResourceType,
        testing::{gateway, istio, mesh, trust_domain, warnings, with},
    };

    const BANK: &str = "
{apiVersion: v1, kind: Secret, metadata: {name: users, namespace: bank}, stringData: {auth: 'ann:$apr1$5N/fa0CG$LJljLtSh1DZaLN1LJW0jO.'}}
---
apiVersion: meshstore.io/v1
kind: RouteSettings
metadata: {name: a, namespace: bank}
spec: {targetRefs: [{kind: VirtualService, name: part}], basicAuth: {secretName: users}}
---
{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: part, namespace: bank}, spec: {http: [{directResponse: {status: 204}}]}}
---
{apiVersion: networking.istio.io/v1, kind: Gateway, metadata: {name: a, namespace: shop}, spec: {servers: [{port: {number: 80, protocol: HTTP}, hosts: ['*']}]}}
---
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: {name: edge, namespace: shop}
spec: {address: 10.0.0.1, serviceAccount: edge, labels: {security.istio.io/tlsMode: disabled}}
";
    const ROOT: &str = "hosts: [a.test], gateways: [a], http: [{delegate: {name: part, namespace: bank}}]";

    #[test]
    fn a_tenant_gets_a_delegate_and_then_its_secret_by_the_grants_that_the_warnings_name() {
        let metadata = "namespace: shop, annotations: {meshstore.io/uid: u}}";
        let root = istio("VirtualService", "shop/a", ROOT).replace("namespace: shop}", metadata);
        let namespace =
            "---\n{apiVersion: v1, kind: Namespace, metadata: {name: shop, annotations: {meshstore.io/uid: u}}}";
        let mut snapshot = mesh(&format!("{BANK}{namespace}"));
        for granted in ["kind: VirtualService, name: part", "kind: Secret, name: users"] {
            assert!(!gateway_has_password(with(&snapshot, &root)));
            let found = warnings(&snapshot, &root);
            let grants: Vec<_> = found.iter().filter_map(|warning| warning.suggestion.strip_prefix("apply ")).collect();
            assert!(matches!(grants[..], [only] if only.contains(granted)), "{found:?}");
            snapshot = with(&snapshot, grants[0]);
        }
        assert!(gateway_has_password(with(&snapshot, &root)));
    }

    #[test]
    fn an_administrators_delegation_brings_no_secret_to_a_namespace_with_editors() {
        let snapshot = mesh(&format!("{BANK}{}", istio("VirtualService", "shop/a", ROOT)));
        let editors =
            "{apiVersion: meshstore.io/v1, kind: EditorGrant, metadata: {name: a, namespace: shop}, spec: {}}";
        assert!(!gateway_has_password(with(&snapshot, editors)));
        assert!(gateway_has_password(snapshot));
    }

    #[test]
    fn an_editors_delegation_without_a_grant_is_a_violation() {
        let mut snapshot = mesh(&format!("{BANK}{}", istio("VirtualService", "shop/a", ROOT)));
        let root = StoredResource::clone(snapshot.peek(&Id::new(Kind::VirtualService, "shop", "a")).unwrap());
        snapshot.replace(StoredResource { is_by_editor: true, ..root.clone() });
        let mesh = crate::Mesh::new(snapshot, None);
        let translator = crate::translate::Translator::new(&mesh);
        let found = crate::confine::violations(&translator, mesh.snapshot.peek(root.id()).unwrap());
        assert_eq!(found.iter().map(|reason| &reason.source.field).collect::<Vec<_>>(), ["spec.http[0].delegate"]);
    }

    fn gateway_has_password(snapshot: crate::Snapshot) -> bool {
        let proxy = Proxy { namespace: "shop".to_owned(), ..gateway() };
        let config = CompiledMesh::new(snapshot, &trust_domain(), None).for_proxy(&proxy, None);
        let table = config.resources(ResourceType::Route).get("http.80").unwrap();
        String::from_utf8_lossy(&table.body.value).contains("$apr1$")
    }
}
