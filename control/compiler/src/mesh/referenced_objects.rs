//! The Secrets and `ConfigMap` resources that the mesh needs from Kubernetes.
//!
//! - Only synced resources count. An author without access to Kubernetes cannot get its Secrets by naming them.
//! - A reference that lacks its `ReferenceGrant`, or is in another controller's Gateway, names nothing.

use std::collections::BTreeSet;

use resources::{
    Id, Kind, ROOT_NAMESPACE, Spec, StoredResource,
    kinds::{
        config_map,
        gateway_api::{ListenerSpec, ObjectRef},
    },
};

use super::{Mesh, gateway_api::permit, gateway_deployments::is_served, istio_gateways::serving_namespaces};

/// The kinds that the result depends on.
const KINDS: [Kind; 14] = [
    Kind::ConfigMap,
    Kind::Ingress,
    Kind::IngressClass,
    Kind::RouteSettings,
    Kind::SingleSignOn,
    Kind::AcmeIssuer,
    Kind::BackendTlsPolicy,
    Kind::DestinationRule,
    Kind::Gateway,
    Kind::GatewayClass,
    Kind::KubernetesGateway,
    Kind::ListenerSet,
    Kind::ReferenceGrant,
    Kind::TelemetryBackend,
];

/// The objects that synced resources name, and the `ConfigMap` with the `MeshConfig`. They need not exist. `None` if
/// they are the same as in `earlier`.
pub fn referenced_objects(mesh: &Mesh, earlier: Option<&Mesh>) -> Option<BTreeSet<Id>> {
    let is_same = |earlier: &Mesh| {
        mesh.snapshot.shares(&earlier.snapshot, KINDS)
            && mesh.gateway_service_accounts.namespaces().eq(earlier.gateway_service_accounts.namespaces())
    };
    if earlier.is_some_and(is_same) {
        return None;
    }
    let mut named = BTreeSet::from([Id::new(Kind::ConfigMap, ROOT_NAMESPACE, config_map::NAME)]);
    for stored in mesh.snapshot.iter().filter(|one| KINDS.contains(&one.id().kind) && one.resource.is_from_kubernetes())
    {
        let id = stored.id();
        named.extend(direct_references(mesh, stored));
        for name in credential_names(stored) {
            // Istio looks for the Secret of a `credentialName` in the namespace of each proxy.
            for namespace in mesh.gateway_service_accounts.namespaces().chain([id.namespace.as_str()]) {
                named.insert(Id::new(Kind::Secret, namespace, name));
                named.insert(Id::new(Kind::Secret, namespace, &format!("{name}-cacert")));
            }
        }
    }
    Some(named)
}

/// The Secrets that the resource `id` needs and the configuration lacks, as far as their namespaces are known.
pub fn missing_secrets(mesh: &Mesh, id: &Id) -> BTreeSet<Id> {
    let Some(stored) = mesh.snapshot.get(id) else { return BTreeSet::new() };
    let mut named = direct_references(mesh, stored);
    let has_own_gateway = || mesh.gateway_service_accounts.namespaces().any(|namespace| namespace == id.namespace);
    let of_proxies = match &stored.resource.spec {
        Spec::Gateway(gateway) => serving_namespaces(mesh, stored, gateway),
        Spec::DestinationRule(rule) if rule.selector().is_some() || has_own_gateway() => {
            BTreeSet::from([id.namespace.clone()])
        }
        _ => BTreeSet::new(),
    };
    for name in credential_names(stored) {
        named.extend(of_proxies.iter().map(|namespace| Id::new(Kind::Secret, namespace, name)));
    }
    named.retain(|one| one.kind == Kind::Secret && mesh.snapshot.get(one).is_none());
    named
}

/// The objects that a resource names, except for those whose namespace depends on the proxy.
fn direct_references(mesh: &Mesh, stored: &StoredResource) -> BTreeSet<Id> {
    let id = stored.id();
    let mut named = BTreeSet::new();
    let targets = references(mesh, stored).into_iter().filter_map(|one| one.target(&id.namespace).id());
    named.extend(targets.filter(|target| {
        [Kind::Secret, Kind::ConfigMap].contains(&target.kind) && permit(&mesh.snapshot, id, target).is_ok()
    }));
    if let Spec::AcmeIssuer(issuer) = &stored.resource.spec
        && let Some(binding) = &issuer.external_account_binding
    {
        named.insert(Id::new(Kind::Secret, &id.namespace, &binding.secret_name));
    }
    if matches!(id.kind, Kind::Ingress | Kind::IngressClass) {
        named.extend(super::ingress::referenced_objects(&mesh.snapshot, stored));
    }
    if let Spec::RouteSettings(settings) = &stored.resource.spec {
        named.extend(settings.secret_names().map(|name| Id::new(Kind::Secret, &id.namespace, name)));
    }
    if let Spec::SingleSignOn(settings) = &stored.resource.spec {
        named.extend(settings.secret());
    }
    if let Spec::TelemetryBackend(backend) = &stored.resource.spec {
        named.extend(backend.url_secret());
    }
    named
}

/// The objects that a resource of the Gateway API names.
fn references<'a>(mesh: &Mesh, stored: &'a StoredResource) -> Vec<&'a ObjectRef> {
    match &stored.resource.spec {
        Spec::KubernetesGateway(gateway) if is_served(mesh, stored.id()) => {
            let frontend = &gateway.tls.frontend;
            let frontends = frontend.per_port.iter().map(|port| &port.tls).chain([&frontend.default]);
            let validations = frontends.filter_map(|tls| tls.validation.as_ref());
            certificates(&gateway.listeners)
                .chain(validations.flat_map(|validation| &validation.ca_certificate_refs))
                .chain(&gateway.tls.backend.client_certificate_ref)
                .chain(gateway.infrastructure.as_ref().and_then(|own| own.parameters_ref.as_ref()))
                .collect()
        }
        Spec::ListenerSet(set) if is_served(mesh, stored.id()) => certificates(&set.listeners).collect(),
        Spec::BackendTlsPolicy(policy) => policy.validation.ca_certificate_refs.iter().collect(),
        _ => Vec::new(),
    }
}

fn certificates(listeners: &[ListenerSpec]) -> impl Iterator<Item = &ObjectRef> {
    listeners.iter().filter_map(|listener| listener.tls.as_ref()).flat_map(|tls| &tls.certificate_refs)
}

/// The Secrets that a resource of Istio's kinds names.
fn credential_names(stored: &StoredResource) -> Vec<&str> {
    let mut names = Vec::new();
    match &stored.own().resource.spec {
        Spec::Gateway(gateway) => {
            for server in &gateway.servers {
                let Some(tls) = server.tls() else { continue };
                names.extend(tls.certificate_secrets().into_iter().chain(tls.ca_secret()));
            }
        }
        Spec::DestinationRule(rule) => names.extend(rule.credentials().map(|tls| tls.credential_name.as_str())),
        _ => {}
    }
    names
}
