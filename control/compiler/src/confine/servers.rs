//! Confines the servers of a tenant's Istio Gateway at the proxies of other namespaces.

use std::sync::Arc;

use model::{Reason, Source};
use resources::{
    StoredResource,
    kinds::gateway::{Gateway, Server},
};

use super::fields;
use crate::{
    mesh::{
        Mesh,
        istio_gateways::{selected_proxies, serves},
        namespace_trust::{TRUSTED_LABEL, is_confined_in},
        ownership::{WEB_PORTS, takes_web_port},
    },
    proxy::Proxy,
    translate::source_of,
};

/// The servers of a Gateway that a proxy may open.
///
/// A withheld protection or an excess of the quota closes all servers. Otherwise a server for `*` could get the
/// requests of a closed one, without asking for its client certificate.
pub(crate) fn servers<'a>(mesh: &Mesh, stored: &'a Arc<StoredResource>, proxy: &Proxy) -> Vec<&'a Server> {
    let is_open = fields::closure(stored, &Source::default(), &proxy.namespace).is_none()
        && mesh.quota.excess(stored.id()).is_none();
    let gateway = stored.seen_by(&proxy.namespace).spec::<Gateway>().filter(|_| is_open);
    let servers = gateway.into_iter().flat_map(|gateway| &gateway.servers);
    servers.filter(|server| may_listen(mesh, stored, server, proxy)).collect()
}

/// The servers that some registered proxy does not open for their ports.
pub(super) fn closed_ports(mesh: &Mesh, stored: &StoredResource, gateway: &Gateway) -> Vec<Reason> {
    let mut proxies = selected_proxies(mesh, gateway);
    proxies.retain(|proxy| serves(&mesh.snapshot, proxy, stored, gateway));
    let servers = gateway.servers.iter().enumerate();
    let closed = servers.filter(|(_, server)| proxies.iter().any(|proxy| !may_listen(mesh, stored, server, proxy)));
    let reason = |(index, _)| {
        let message = format!(
            "the gateway of another namespace skips this server, because no Service of that gateway has its port, or \
             because it takes port 80 for TLS, or 80 or 443 for plain TCP; an administrator can add a port to the Service, or \
             give this namespace the label {TRUSTED_LABEL}=true"
        );
        let source = source_of(stored.id()).at(format_args!("spec.servers[{index}].port"));
        Reason { code: fields::FIELD_NOT_PERMITTED, ..Reason::new(source, message) }
    };
    closed.map(reason).collect()
}

/// A tenant opens no port of another namespace's proxy. It may use those that the proxy's owner has exposed, by the
/// Service's number or by the proxy's. Istio's Bookinfo names the latter.
///
/// A gateway exists to serve the web ports, so it needs no Service for them.
fn may_listen(mesh: &Mesh, stored: &StoredResource, server: &Server, proxy: &Proxy) -> bool {
    if !is_confined_in(&mesh.snapshot, stored, &proxy.namespace) {
        return true;
    }
    let Some(number) = server.port.as_ref().and_then(|port| u16::try_from(port.number).ok()) else { return false };
    let services = mesh.registry.serving(&proxy.namespace, &proxy.labels);
    let ports = services.iter().flat_map(|host| &host.ports);
    let exposed: Vec<_> = ports.filter(|port| port.number == number || port.at_proxy(proxy) == Some(number)).collect();
    match WEB_PORTS.into_iter().find(|web| number == *web || exposed.iter().any(|port| port.number == *web)) {
        Some(web) => !takes_web_port(web.into(), server.is_plain_tcp(), server.tls().is_some()),
        None => !exposed.is_empty(),
    }
}
