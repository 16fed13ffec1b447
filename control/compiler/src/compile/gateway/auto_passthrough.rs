//! `AUTO_PASSTHROUGH`: the SNI that a sidecar sends encodes host, port and subset, so the gateway needs no routes.
//!
//! - Each destination gets a cluster of its own without TLS, since the caller's TLS passes through.
//! - The gateway cannot authenticate the caller. So it forwards only to endpoints that do so themselves, by mutual TLS.

use proto::envoy::config::cluster::v3::Cluster;
use resources::{Resolution, covers, kinds::gateway::TlsMode};

use super::{Gateways, PortServers, allowed_host};
use crate::{
    confine::confine_host,
    encode::{clusters, endpoints::ClusterTarget},
    mesh::{
        Host, Mesh, MeshContext, TenantAddresses,
        destination_rules::{Caller, MergedRules, Policy},
    },
};

/// The clusters of the hosts that servers of this mode expose. The name of each is the SNI that selects it.
pub(super) fn clusters(gateways: Gateways<'_>, servers: &PortServers<'_>) -> Vec<Cluster> {
    let servers =
        servers.iter().filter(|(_, server)| server.tls().is_some_and(|tls| tls.mode == TlsMode::AutoPassthrough));
    let exposed: Vec<_> = servers.flat_map(|(id, server)| server.hosts.iter().map(move |host| (host, *id))).collect();
    if exposed.is_empty() {
        // Return before listing the hosts, so that a gateway without `AUTO_PASSTHROUGH` is not recompiled whenever a
        // host changes.
        return Vec::new();
    }
    let is_exposed = |host: &Host| {
        // A tenant exposes only its own services.
        let allowed = exposed.iter().filter(|(_, id)| id.namespace == host.namespace() || !gateways.is_confined(id));
        let mut patterns = allowed.filter_map(|(pattern, id)| allowed_host(pattern, &id.namespace, host.namespace()));
        host.resolution == Resolution::Static
            && !host.name.starts_with('*')
            && patterns.any(|pattern| covers(pattern, &host.name))
    };
    let hosts = gateways.compiled.registry.visible_to(&gateways.proxy.namespace).filter(|host| is_exposed(host));
    hosts.flat_map(|host| clusters_of(gateways, host)).collect()
}

fn clusters_of(gateways: Gateways<'_>, host: &Host) -> Vec<Cluster> {
    let MeshContext { mesh: Mesh { snapshot, destination_rules, .. }, trust_domain, .. } = &**gateways.compiled;
    let mut rules = destination_rules.of(&host.name, host.namespace(), &gateways.proxy.namespace);
    // The gateway passes TLS through, so only the quota of subsets matters.
    confine_host(gateways.compiled, host, &mut rules, &gateways.proxy.namespace);
    let subsets: Vec<_> = MergedRules(&rules).subsets().into_iter().map(Some).chain([None]).collect();
    let caller = &Caller::default();
    let peer_authentications = &gateways.compiled.peer_authentications.of(host.namespace());
    let has_limits = host.has_address_limits(&gateways.proxy.namespace, true);
    let tenant_addresses = has_limits.then(|| TenantAddresses::new(&gateways.compiled.mesh, host));
    let cluster = |(port, subset)| {
        // The caller's own sidecar follows the traffic policy, and the locality settings of the mesh.
        let mut policy = Policy::default();
        policy.load_balancer.locality_lb_setting.get_or_insert_default().enabled = Some(false);
        clusters::by_sni(&ClusterTarget {
            host,
            port,
            subset,
            version: None,
            policy,
            caller,
            tenant_addresses: tenant_addresses.as_ref(),
            peer_authentications,
            snapshot,
            trust_domain,
        })
    };
    host.ports.iter().flat_map(|port| subsets.iter().map(move |subset| (port, *subset))).map(cluster).collect()
}
