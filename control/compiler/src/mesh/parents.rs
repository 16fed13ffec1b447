//! What each resource attaches to: the keys under which the snapshot indexes the resource.

use resources::{
    Id, Kind, MESH, StoredResource,
    kinds::{
        gateway::gateway_id,
        gateway_api::{BackendTlsPolicy, ListenerSet, Route},
        ingress::Ingress,
        instance_name::InstanceName,
        route_settings::RouteSettings,
        virtual_service::VirtualService,
    },
};

pub(super) fn parents(stored: &StoredResource) -> Vec<Id> {
    if let Some(parent) = of_rollout(stored.id()).or_else(|| of_instance_name(stored.id())) {
        return vec![parent];
    }
    if let Some(settings) = stored.spec::<RouteSettings>() {
        return settings.target_refs.iter().map(|target| target.id(&stored.id().namespace)).collect();
    }
    let claims = || stored.resource.claimed_hosts().into_iter().map(|host| host_key(stored.id().kind, &host));
    if let Some(spec) = stored.spec() {
        return claims().chain(of_ingress(stored.id(), spec)).collect();
    }
    if matches!(stored.id().kind, Kind::Gateway | Kind::ServiceEntry) {
        return claims().collect();
    }
    let Some(service) = stored.spec::<VirtualService>() else { return of_gateway_api(stored) };
    let gateways =
        service.gateways.iter().filter(|name| *name != MESH).map(|name| gateway_id(name, &stored.id().namespace));
    // A root attaches to its delegates, so that a delegate finds its roots.
    let delegates = service.http.iter().filter_map(|entry| Some(entry.delegate.as_ref()?.id(stored.id())));
    gateways.chain(delegates).chain(claims()).collect()
}

/// The resources that `stored` attaches to.
fn of_gateway_api(stored: &StoredResource) -> Vec<Id> {
    let namespace = &stored.id().namespace;
    if let Some(route) = Route::of(stored) {
        route.parent_refs.iter().filter_map(|parent| parent.target(namespace).id()).collect()
    } else if let Some(set) = stored.spec::<ListenerSet>() {
        set.parent_ref.target(namespace).id().into_iter().collect()
    } else if let Some(policy) = stored.spec::<BackendTlsPolicy>() {
        policy.target_refs.iter().filter_map(|target| target.target(namespace).id()).collect()
    } else {
        Vec::new()
    }
}

/// What an Ingress attaches to besides the hosts that it claims: the Services of its backends, the names of its
/// certificates, and `*` for a default backend.
fn of_ingress(id: &Id, ingress: &Ingress) -> Vec<Id> {
    let services = ingress.backends().filter_map(|(_, backend)| backend.service.as_ref());
    let services = services.map(|service| Id::new(Kind::Service, &id.namespace, &service.name));
    let certified = ingress.tls.iter().flat_map(|tls| &tls.hosts).map(|name| certificate_key(name));
    services.chain(certified).chain(ingress.default_backend.is_some().then(|| host_key(Kind::Ingress, "*"))).collect()
}

/// The Service that a `Rollout` or `RolloutState` attaches to.
fn of_rollout(id: &Id) -> Option<Id> {
    matches!(id.kind, Kind::Rollout | Kind::RolloutState).then(|| Id { kind: Kind::Service, ..id.clone() })
}

/// The parent under which an `InstanceName` is indexed. That parent is not the Service itself, because each new name
/// would then recompile the Service's routes.
fn of_instance_name(id: &Id) -> Option<Id> {
    InstanceName::instance_and_service(id).map(|(_, service)| instance_names_key(&service))
}

/// The key under which the snapshot indexes the `InstanceName`s of a Service.
pub(super) fn instance_names_key(service: &Id) -> Id {
    Id { kind: Kind::InstanceName, ..service.clone() }
}

/// The key under which the snapshot indexes the resources of one kind that name a host. It lacks a namespace, so no
/// resource has it.
pub(super) fn host_key(kind: Kind, host: &str) -> Id {
    Id { kind, namespace: String::new(), name: host.to_owned() }
}

/// The key under which the snapshot indexes the Ingresses that list a name in `spec.tls`.
pub(super) fn certificate_key(name: &str) -> Id {
    host_key(Kind::Secret, name)
}
