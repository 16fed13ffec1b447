//! The service list, and the details of one service.

use std::collections::BTreeMap;

use config::ServiceDescription;
use proto::mesh::{Edge, ObserveRequest, ProxiesResponse, ServiceState, Traffic, TrafficResponse};
use tonic::Status;

use super::{
    catalog::{Catalog, Name, NodeKey},
    graph::{MergedEdge, MergedEdges, merged_edges},
    health::HealthStatus,
    series::series,
    split::splits,
    telemetry,
    types::{
        AppliedResource, Instance, InstanceState, Neighbour, Port, Service, ServiceSummary, Services, TrafficStats,
    },
    view::{MeshView, TimeRange},
};
use crate::{
    ObserveState,
    counts::{merge, sum},
};

/// The state of one service.
pub(crate) struct ServiceHealth {
    pub(crate) name: Name,
    pub(crate) health_status: HealthStatus,
    pub(crate) endpoints: usize,
    pub(crate) received: Traffic,
}

impl ServiceHealth {
    fn new(catalog: &Catalog, name: &Name, received: Traffic) -> Self {
        let described = catalog.description(name).map(|service| service.endpoints.len());
        let called = || catalog.workloads(name).filter(|(_, workload)| workload.disconnected.is_none()).count();
        Self {
            name: name.clone(),
            health_status: catalog.health_status(name, None, &received),
            endpoints: described.unwrap_or_else(called),
            received,
        }
    }

    pub(crate) fn state(self) -> ServiceState {
        let Self { name: (namespace, name), health_status: HealthStatus { health, reason }, endpoints, received } =
            self;
        ServiceState {
            namespace,
            name,
            health: health.to_string(),
            reason: reason.unwrap_or_default(),
            endpoints: u32::try_from(endpoints).unwrap_or(u32::MAX),
            traffic: Some(received),
        }
    }

    fn summary(self, seconds: f64) -> ServiceSummary {
        let Self { name: (namespace, name), health_status: HealthStatus { health, reason }, endpoints, received } =
            self;
        ServiceSummary { namespace, name, health, reason, endpoints, stats: TrafficStats::new(&received, seconds) }
    }
}

impl MeshView {
    /// All services, those of the configuration and those that were called.
    pub(crate) fn services(&self) -> Vec<ServiceHealth> {
        let declared =
            self.catalog.declared().filter_map(|node_key| Some((node_key.service()?.clone(), Traffic::default())));
        let mut received: BTreeMap<_, _> = declared.collect();
        for ((_, to), edge) in merged_edges(&self.catalog, &self.traffic.edges) {
            if let NodeKey::Service(name) | NodeKey::Version(name, _) = to {
                merge(received.entry(name).or_default(), &edge.traffic);
            }
        }
        received.into_iter().map(|(name, traffic)| ServiceHealth::new(&self.catalog, &name, traffic)).collect()
    }
}

pub(super) fn list(view: &MeshView) -> Services {
    let services = view.services().into_iter().map(|service| service.summary(view.traffic.seconds));
    Services { services: services.collect() }
}

impl ObserveState {
    /// One service. Charts show the whole time, everything else its last minute. `None` if nothing is known about it.
    pub(super) async fn service(&self, name: &Name, (until, seconds): TimeRange) -> Result<Option<Service>, Status> {
        let view = self.view((until, 0)).await?;
        let described = view.catalog.description(name);
        let host = self.host_of(name);
        let merged_edges = merged_edges(&view.catalog, &view.traffic.edges);
        let received = received(&merged_edges, name);
        let (series, history) = self.history_of(&host, (until, seconds)).await?;
        let is_known = described.is_some()
            || merged_edges.keys().any(|(from, to)| [from, to].iter().any(|at| is_service(at, name)));
        if !is_known && history.edges.is_empty() {
            return Ok(None);
        }
        Ok(Some(Service {
            summary: ServiceHealth::new(&view.catalog, name, received).summary(view.traffic.seconds),
            ports: described.map(ports).unwrap_or_default(),
            series,
            callers: neighbours(
                &view,
                merged_edges.iter().filter(|((_, to), _)| is_service(to, name)).map(|((from, _), edge)| (from, edge)),
            ),
            callees: neighbours(
                &view,
                merged_edges.iter().filter(|((from, _), _)| is_service(from, name)).map(|((_, to), edge)| (to, edge)),
            ),
            splits: splits(&self.description.splits(&host), &host, &history),
            resources: self.resources(&host),
            instances: instances(&view, name, &host),
            objectives: telemetry::objectives(self, Some(&host)).await,
            host,
        }))
    }

    /// The host name of a service. Without one, the workloads of that name have a page, too.
    pub(super) fn host_of(&self, (namespace, name): &Name) -> String {
        let services = self.description.services();
        let described = services.iter().find(|service| service.namespace == *namespace && service.name == *name);
        described.map_or_else(
            || format!("{name}.{namespace}.svc.{}", self.description.cluster_domain()),
            |service| service.host.clone(),
        )
    }

    /// The traffic from and to a service, in steps.
    async fn history_of(
        &self,
        host: &str,
        (until, seconds): TimeRange,
    ) -> Result<(super::types::Series, TrafficResponse), Status> {
        let until = i64::try_from(until).unwrap_or_default();
        let request = ObserveRequest { until, seconds, service: host.to_owned(), ..ObserveRequest::default() };
        let (request, steps) = super::series::steps(request);
        let traffic = self.all_traffic(request).await?;
        Ok((series(&traffic, host, steps), traffic))
    }

    fn resources(&self, host: &str) -> Vec<AppliedResource> {
        let resources = self.description.resources(host).into_iter();
        let resource = |one: config::ResourceDescription| AppliedResource {
            kind: one.kind,
            namespace: one.namespace,
            name: one.name,
            effect: one.effect,
            yaml: one.yaml,
        };
        resources.map(resource).collect()
    }
}

fn is_service(node_key: &NodeKey, service: &Name) -> bool {
    node_key.service() == Some(service)
}

fn received(merged_edges: &MergedEdges, service: &Name) -> Traffic {
    sum(merged_edges.iter().filter(|((_, to), _)| is_service(to, service)).map(|(_, edge)| &edge.traffic))
}

fn ports(service: &ServiceDescription) -> Vec<Port> {
    let port = |port: &config::PortDescription| Port {
        name: port.name.clone(),
        number: port.number,
        protocol: port.protocol.clone(),
    };
    service.ports.iter().map(port).collect()
}

/// The peers of these edges, with all versions of a service in one.
fn neighbours<'a>(view: &MeshView, peers: impl Iterator<Item = (&'a NodeKey, &'a MergedEdge)>) -> Vec<Neighbour> {
    let mut merged = BTreeMap::<NodeKey, MergedEdge>::new();
    peers.for_each(|(node_key, edge)| merged.entry(node_key.clone().without_version()).or_default().merge(edge));
    let neighbour = |(node_key, edge): (NodeKey, MergedEdge)| Neighbour {
        namespace: node_key.namespace().to_owned(),
        name: node_key.name().to_owned(),
        is_service: node_key.service().is_some(),
        mutual_tls: edge.mutual_tls(),
        health: HealthStatus::of(&edge.traffic).health,
        stats: TrafficStats::new(&edge.traffic, view.traffic.seconds),
    };
    merged.into_iter().map(neighbour).collect()
}

/// The endpoints of a service, and the workloads that have disconnected.
fn instances(view: &MeshView, service: &Name, host: &str) -> Vec<Instance> {
    let stats_of = |workload: &str| {
        let edges = view.traffic.edges.iter().filter(|edge| is_call(edge, host, workload));
        TrafficStats::new(&sum(edges.filter_map(|edge| edge.traffic.as_ref())), view.traffic.seconds)
    };
    let described = view.catalog.description(service).map(|service| service.endpoints.as_slice()).unwrap_or_default();
    let mut instances: Vec<_> = described
        .iter()
        .map(|endpoint| {
            let (state, reason) = endpoint_state(&view.catalog, &view.proxies, service, host, endpoint);
            Instance {
                workload: endpoint.workload.clone(),
                version: endpoint.version.clone(),
                address: endpoint.addresses.join(", "),
                state,
                reason,
                stats: stats_of(&endpoint.workload),
            }
        })
        .collect();
    for (name, workload) in view.catalog.workloads(service) {
        if instances.iter().any(|instance| instance.workload == *name) {
            continue;
        }
        let disconnected = |seconds| format!("its proxy has been disconnected for {seconds} s");
        instances.push(Instance {
            workload: name.clone(),
            version: workload.version.clone(),
            address: String::new(),
            // Without a description, a workload that was called counts as an endpoint.
            state: if workload.disconnected.is_some() || !described.is_empty() {
                InstanceState::Disconnected
            } else {
                InstanceState::Serving
            },
            reason: workload.disconnected.map(disconnected),
            stats: stats_of(name),
        });
    }
    instances
}

fn is_call(edge: &Edge, host: &str, workload: &str) -> bool {
    let is_callee =
        |traffic_peer: &proto::mesh::TrafficPeer| traffic_peer.service == host && traffic_peer.workload == workload;
    edge.destination.as_ref().is_some_and(is_callee)
}

fn endpoint_state(
    catalog: &Catalog,
    proxies: &ProxiesResponse,
    service: &Name,
    host: &str,
    endpoint: &config::EndpointDescription,
) -> (InstanceState, Option<String>) {
    let disconnected = catalog.workloads(service).find(|(name, _)| **name == endpoint.workload);
    if let Some(seconds) = disconnected.and_then(|(_, workload)| workload.disconnected) {
        return (InstanceState::Disconnected, Some(format!("its proxy has been disconnected for {seconds} s")));
    }
    let unhealthy = proxies.proxies.iter().flat_map(|proxy| &proxy.unhealthy);
    let mut matching = unhealthy.filter(|one| one.service == host && endpoint.addresses.contains(&one.address));
    match matching.next() {
        Some(unhealthy) => (InstanceState::Unhealthy, Some(unhealthy.reason.clone())),
        None => (InstanceState::Serving, None),
    }
}
