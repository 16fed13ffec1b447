//! The hosts of the extension providers in the `MeshConfig`.

use std::sync::Arc;

use resources::{
    Resolution,
    kinds::config_map::{Collector, namespace_and_host},
};

use super::{Host, ServiceRegistry};

/// The host that `HOST` or `NAMESPACE/HOST` means. The namespace may be omitted if only one declares the host.
pub(crate) fn provider_host(service: &str, registry: &ServiceRegistry) -> Option<Arc<Host>> {
    let (namespace, name) = namespace_and_host(service);
    let is_match = |host: &&Arc<Host>| namespace.is_none_or(|wanted| host.namespace() == wanted);
    registry.named(name).iter().find(is_match).cloned()
}

/// The URL by which the control plane reaches a collector. The control plane is outside the mesh, so it needs the
/// address of one of the service's endpoints.
pub(crate) fn collector_url(collector: &Collector, registry: &ServiceRegistry) -> String {
    let (_, name) = namespace_and_host(&collector.service);
    let endpoint = provider_host(&collector.service, registry).and_then(|host| {
        let port = host.ports.iter().find(|port| u32::from(port.number) == collector.port)?;
        let ready = host.endpoints_at(port).into_iter().find(|(_, workload, _)| host.is_ready(workload));
        let found = ready.map(|(_, workload, number)| (workload.address.clone(), number));
        found.filter(|_| host.resolution == Resolution::Static)
    });
    let (host, port) = endpoint.map_or((name.to_owned(), collector.port), |(host, port)| (host, port.into()));
    if host.contains(':') { format!("http://[{host}]:{port}") } else { format!("http://{host}:{port}") }
}
