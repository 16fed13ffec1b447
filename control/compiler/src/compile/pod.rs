//! What differs for the sidecar of a Kubernetes pod: its inbound listener, and its routes to the addresses of other
//! pods.
//!
//! - All inbound ports share one listener, as in Istio's `virtualInbound`. A port has filter chains of its own if a
//!   Service targets it, if a script names it, or if its mTLS mode differs. The chains for all other ports detect the
//!   protocol, and their policies test the port of each connection.
//! - The route to a pod's address always comes by on-demand xDS. It accepts only that pod's identity, and no route of a
//!   Service applies.

use std::net::Ipv4Addr;

use model::{Destination, Feature, VirtualHost};
use proto::envoy::config::cluster::v3::Cluster;
use resources::kinds::{
    peer_authentication::MutualTlsMode, sidecar::OutboundTrafficMode, workload_entry::WorkloadEntry,
};
use types::{
    names::ANY_PORT,
    pod::{INBOUND_PORT, STATUS_PORT},
    sidecar_protocol::MESH_SNI_PREFIX,
};

use super::{outbound::default_routes, pipeline::Pipeline};
use crate::{
    encode::{
        clusters,
        names::outbound_cluster,
        tls::{self, MeshSecrets, SanPolicy},
    },
    mesh::{
        Host, MeshContext,
        mutual_tls::{mode, port_level_overrides},
        scripts::{AppliedScript, scripts_of},
        sidecars::SidecarScope,
    },
    proxy::{Inbound, Proxy},
};

/// Adds the inbound ports of its pod to a sidecar. The last port represents all other ports. Any other proxy stays
/// unchanged.
pub(super) fn with_ports(context: &MeshContext, proxy: &Proxy) -> Proxy {
    let Some(pod) = proxy.sidecar_pod().filter(|_| proxy.client.has(Feature::Capture)) else { return proxy.clone() };
    let mut ports = port_level_overrides(&context.peer_authentications.of(&proxy.namespace), &proxy.labels);
    let hosts = context.registry.serving(&proxy.namespace, &proxy.labels);
    ports.extend(hosts.iter().flat_map(|host| &host.ports).filter_map(|port| port.in_pod(pod)));
    ports.extend(scripts_of(context, &proxy.namespace, &proxy.labels).iter().flat_map(AppliedScript::ports));
    ports.retain(|port| ![ANY_PORT, INBOUND_PORT].contains(port));
    let inbound = |(port, app_port)| Inbound {
        name: String::new(),
        protocol: String::new(),
        bind: Ipv4Addr::UNSPECIFIED.into(),
        port,
        app_port,
    };
    let all = ports.into_iter().map(|port| (port, port)).chain([(INBOUND_PORT, ANY_PORT)]);
    Proxy { inbound: all.map(inbound).collect(), ..proxy.clone() }
}

/// A pod with a sidecar, as the destination of another pod.
pub(super) struct DestinationPod<'a> {
    context: &'a MeshContext,
    namespace: &'a str,
    entry: &'a WorkloadEntry,
    /// The address that is called, as the host of a URL.
    address: String,
    /// The services that select it.
    hosts: Vec<&'a Host>,
}

impl<'a> DestinationPod<'a> {
    /// The pod at `address`, if `proxy` may call it by mutual TLS. `REGISTRY_ONLY` allows the pods of the services that
    /// it imports.
    pub(super) fn find(context: &'a MeshContext, proxy: &Proxy, address: &str) -> Option<Self> {
        let snapshot = &context.snapshot;
        proxy.sidecar_pod().filter(|_| snapshot.mesh_config.enable_auto_mtls != Some(false))?;
        let stored = context.workload_addresses.pod(address, snapshot)?;
        let namespace = stored.id().namespace.as_str();
        let entry = stored.spec::<WorkloadEntry>()?;
        let scope = SidecarScope::of(snapshot, &proxy.namespace, &proxy.labels);
        let is_imported = |host: &&Host| {
            host.is_visible(&proxy.namespace)
                && host.ports.iter().any(|port| scope.imports(namespace, &host.name, port.number))
        };
        let serving = context.registry.serving(namespace, &entry.labels).into_iter();
        let hosts: Vec<_> = serving.map(|host| &**host).filter(is_imported).collect();
        let is_allowed = scope.mode != OutboundTrafficMode::RegistryOnly || !hosts.is_empty();
        is_allowed.then(|| Self { context, namespace, entry, address: address.to_owned(), hosts })
    }

    /// The hosts of the headless Services that select the pod.
    pub(super) fn headless_services(&self) -> impl Iterator<Item = &String> {
        self.hosts.iter().filter(|host| host.is_headless()).map(|host| &host.name)
    }

    /// The virtual hosts of the table `http_proxy/ADDRESS`.
    pub(super) fn virtual_hosts(&self, pipeline: Pipeline<'_>) -> Vec<VirtualHost> {
        let address = &self.address;
        let policies = self.context.peer_authentications.of(self.namespace);
        let virtual_host = |port: Option<u16>| {
            let is_plain = port == Some(STATUS_PORT)
                || mode(&policies, &self.entry.labels, port.as_slice()) == MutualTlsMode::Disable;
            let to = if is_plain { Destination::passthrough() } else { Destination::cluster(self.cluster_name()) };
            let name = port.map_or_else(|| format!("{address}:*"), |port| format!("{address}:{port}"));
            VirtualHost::new(name.clone(), vec![name], pipeline.compile(default_routes(to)))
        };
        let mut ports = port_level_overrides(&policies, &self.entry.labels);
        ports.insert(STATUS_PORT);
        ports.into_iter().map(Some).chain([None]).map(virtual_host).collect()
    }

    /// The cluster for the pod's ports with mutual TLS.
    pub(super) fn cluster(&self) -> Cluster {
        let Self { context, namespace, entry, hosts, .. } = self;
        let identity = format!("spiffe://{}/ns/{namespace}/sa/{}", context.trust_domain, entry.service_account);
        let server_name = format!("{MESH_SNI_PREFIX}pod");
        let mutual_tls = tls::upstream(
            &SanPolicy::OneOf(context.snapshot.mesh_config.with_aliases(vec![identity], &context.trust_domain)),
            server_name,
            resources::Protocol::Tcp,
            MeshSecrets::default(),
        );
        Cluster {
            name: self.cluster_name(),
            metadata: Some(clusters::service_metadata(hosts, "")),
            transport_socket: Some(mutual_tls),
            ..clusters::passthrough(&context.snapshot.mesh_config)
        }
    }

    fn cluster_name(&self) -> String {
        outbound_cluster(ANY_PORT, "", &self.address)
    }
}

#[cfg(test)]
mod tests;
