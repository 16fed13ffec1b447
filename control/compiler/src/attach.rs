//! The passes over the [`model`]: they apply the resources that change the routes and listeners of other resources.
//!
//! A pass sees only the model. So it works alike for Istio, the Gateway API and Ingress, and for gateways and sidecars.
//!
//! A `RateLimit` and an `ApiProduct` change no route, because they also count and deny the requests that have no route.
//! So they are filters of the listener.

mod api_products;
pub(crate) mod authorization;
mod jwt;
mod path_spellings;
mod proxy_settings;
mod rate_limits;
pub(crate) mod rollouts;
pub(crate) mod route_settings;
mod scripts;
mod telemetry;

use model::{FilterKind, Listener, ListenerRole, SettingKind, Source, Traffic};

use crate::{
    mesh::{MeshContext, ingress::Class},
    proxy::{NodeType, Proxy},
    translate::{mesh_config_source, source_of},
};

/// Adds filters or settings to those listeners of a proxy that they apply to.
type Pass = fn(&mut [Listener], &MeshContext, &Proxy);

/// The order of the passes is not that of their filters, whose types decide their places. A pass may read what an
/// earlier one has added.
const LISTENER_PASSES: [Pass; 10] = [
    route_policies,
    trusted_gateways,
    drain_time,
    authorization::attach,
    jwt::attach,
    scripts::attach,
    api_products::attach,
    rate_limits::attach,
    proxy_settings::attach,
    telemetry::attach,
];

/// Gives the listeners of a proxy the filters and settings of all resources that select it.
pub(crate) fn to_listeners(listeners: &mut [Listener], context: &MeshContext, proxy: &Proxy) {
    for pass in LISTENER_PASSES {
        pass(listeners, context, proxy);
    }
}

/// Adds the filters that enforce the policies of routes. They have an effect only on the routes that configure them.
fn route_policies(listeners: &mut [Listener], _: &MeshContext, _: &Proxy) {
    for listener in listeners.iter_mut().filter(|listener| !listener.is_inbound()) {
        for kind in [FilterKind::Fault, FilterKind::Cors, FilterKind::DynamicForwardProxy] {
            listener.add_filter(Source::default(), Traffic::Requests, kind);
        }
    }
}

/// Tells a sidecar which of its callers are gateways of the mesh.
fn trusted_gateways(listeners: &mut [Listener], context: &MeshContext, proxy: &Proxy) {
    let MeshContext { mesh, trust_domain, .. } = context;
    for listener in listeners.iter_mut().filter(|listener| listener.is_inbound()) {
        let gateways = mesh.gateway_service_accounts.identities(&mesh.snapshot, &proxy.namespace, trust_domain);
        listener.set(Source::default(), SettingKind::Gateways(gateways.into()));
    }
}

/// Gives a proxy the drain time of its `IngressClass`, or else that of the mesh.
fn drain_time(listeners: &mut [Listener], context: &MeshContext, proxy: &Proxy) {
    let snapshot = &context.snapshot;
    let is_gateway = proxy.node_type == NodeType::Gateway;
    let class = is_gateway.then(|| Class::of_proxy(snapshot, &proxy.namespace, &proxy.labels)).flatten();
    let of_class = class.and_then(|class| Some((source_of(&class.parameters()?).at("data"), class.drain_time()?)));
    let of_mesh = || Some((mesh_config_source(), snapshot.mesh_config.drain_time()?));
    let Some((source, time)) = of_class.or_else(of_mesh) else { return };
    for listener in listeners {
        listener.set(source.clone(), SettingKind::DrainTime(time));
    }
}

/// The listeners that the policies of a workload protect, each with the numbers by which a policy may name its port.
/// An east-west gateway cannot see who calls, so the destination enforces the policies.
fn protected(listeners: &mut [Listener]) -> impl Iterator<Item = (&mut Listener, Vec<u16>)> {
    let others = listeners.iter_mut().filter(|listener| listener.role != ListenerRole::EastWest);
    others.filter_map(|listener| listener.policy_ports().map(|ports| (listener, ports)))
}
