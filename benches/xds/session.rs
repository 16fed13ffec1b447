//! The client's side of delta xDS. It subscribes in Envoy's order (CDS, EDS, LDS, RDS, VHDS), and acknowledges every
//! response.

use std::collections::HashMap;

use bytes::Bytes;
use prost::{Message, Name};
use proto::envoy::{
    config::{
        cluster::v3::Cluster,
        endpoint::v3::ClusterLoadAssignment,
        listener::v3::{Listener, filter::ConfigType},
        route::v3::{RouteConfiguration, VirtualHost},
    },
    extensions::filters::network::http_connection_manager::v3::{
        HttpConnectionManager, http_connection_manager::RouteSpecifier,
    },
    service::discovery::v3::{DeltaDiscoveryRequest, DeltaDiscoveryResponse},
};

/// The version of each resource by its name. `None` until it has arrived.
type Versions = HashMap<String, Option<String>>;

/// What a client has, also across streams.
#[derive(Default)]
pub(super) struct Session {
    clusters: Versions,
    endpoints: Versions,
    listeners: Versions,
    routes: Versions,
    /// The versions of the virtual hosts. `None` unless a route table refers to VHDS.
    virtual_hosts: Option<Versions>,
    stage: Stage,
}

/// What the current stream waits for.
#[derive(Clone, Copy, Default, PartialEq)]
enum Stage {
    #[default]
    Clusters,
    Endpoints,
    Listeners,
    Routes,
    Synced,
}

/// The one field of a `Cluster` that is needed. Decoding all would take the CPU from the server.
#[derive(Message)]
struct ClusterSummary {
    #[prost(bytes = "bytes", optional, tag = "3")]
    eds_cluster_config: Option<Bytes>,
}

/// The one field of a `RouteConfiguration` that is needed.
#[derive(Message)]
struct RoutesSummary {
    #[prost(bytes = "bytes", optional, tag = "9")]
    vhds: Option<Bytes>,
}

impl Session {
    /// Creates a session that subscribes to `hosts` by on-demand xDS.
    pub(super) fn new(hosts: &[String]) -> Self {
        Self { routes: hosts.iter().map(|host| (format!("http_proxy/{host}"), None)).collect(), ..Self::default() }
    }

    pub(super) fn is_synced(&self) -> bool {
        self.stage == Stage::Synced
    }

    /// The first requests of a stream. Routes come first, since they name the hosts of on-demand xDS.
    pub(super) fn open(&mut self) -> Vec<DeltaDiscoveryRequest> {
        self.stage = Stage::Clusters;
        let routes = resubscribe::<RouteConfiguration>(&self.routes);
        let endpoints = resubscribe::<ClusterLoadAssignment>(&self.endpoints);
        let virtual_hosts = self.virtual_hosts.as_ref().map(first_request::<VirtualHost>);
        routes
            .into_iter()
            .chain([first_request::<Cluster>(&self.clusters)])
            .chain(endpoints)
            .chain(virtual_hosts)
            .collect()
    }

    /// The requests that follow from a response.
    pub(super) fn receive(&mut self, response: DeltaDiscoveryResponse) -> anyhow::Result<Vec<DeltaDiscoveryRequest>> {
        let DeltaDiscoveryResponse { type_url, nonce, resources, removed_resources, .. } = response;
        anyhow::ensure!(removed_resources.is_empty(), "the server has removed {removed_resources:?}");
        let mut requests =
            vec![DeltaDiscoveryRequest { type_url: type_url.clone(), response_nonce: nonce, ..Default::default() }];
        let bodies = resources.iter().filter_map(|one| Some((&one.name, &one.resource.as_ref()?.value[..])));
        let mut referenced = Vec::new();
        let versions = if type_url == Cluster::type_url() {
            for (name, body) in bodies {
                referenced.extend(ClusterSummary::decode(body)?.eds_cluster_config.map(|_| name.clone()));
            }
            requests.extend(subscribe::<ClusterLoadAssignment>(&mut self.endpoints, referenced));
            self.advance(Stage::Clusters, Stage::Endpoints);
            &mut self.clusters
        } else if type_url == Listener::type_url() {
            for (_, body) in bodies {
                referenced.extend(route_names(Listener::decode(body)?));
            }
            requests.extend(subscribe::<RouteConfiguration>(&mut self.routes, referenced));
            self.advance(Stage::Listeners, Stage::Routes);
            &mut self.listeners
        } else if type_url == RouteConfiguration::type_url() {
            for (_, body) in bodies {
                if RoutesSummary::decode(body)?.vhds.is_some() && self.virtual_hosts.is_none() {
                    requests.push(first_request::<VirtualHost>(self.virtual_hosts.get_or_insert_default()));
                }
            }
            &mut self.routes
        } else if type_url == VirtualHost::type_url() {
            self.virtual_hosts.get_or_insert_default()
        } else {
            &mut self.endpoints
        };
        versions.extend(resources.into_iter().map(|resource| (resource.name, Some(resource.version))));
        if self.stage == Stage::Endpoints && self.endpoints.values().all(Option::is_some) {
            self.stage = Stage::Listeners;
            requests.push(first_request::<Listener>(&self.listeners));
        }
        let has_virtual_hosts = self.virtual_hosts.as_ref().is_none_or(|hosts| !hosts.is_empty());
        if self.stage == Stage::Routes && has_virtual_hosts && self.routes.values().all(Option::is_some) {
            self.stage = Stage::Synced;
        }
        Ok(requests)
    }

    fn advance(&mut self, from: Stage, to: Stage) {
        if self.stage == from {
            self.stage = to;
        }
    }
}

fn first_request<M: Name>(versions: &Versions) -> DeltaDiscoveryRequest {
    let known = versions.iter().filter_map(|(name, version)| Some((name.clone(), version.clone()?)));
    DeltaDiscoveryRequest { type_url: M::type_url(), initial_resource_versions: known.collect(), ..Default::default() }
}

fn resubscribe<M: Name>(versions: &Versions) -> Option<DeltaDiscoveryRequest> {
    let resource_names_subscribe = versions.keys().cloned().collect();
    (!versions.is_empty()).then(|| DeltaDiscoveryRequest { resource_names_subscribe, ..first_request::<M>(versions) })
}

/// Subscribes to those of `names` that are new.
fn subscribe<M: Name>(versions: &mut Versions, mut names: Vec<String>) -> Option<DeltaDiscoveryRequest> {
    names.retain(|name| !versions.contains_key(name));
    versions.extend(names.iter().map(|name| (name.clone(), None)));
    (!names.is_empty()).then(|| DeltaDiscoveryRequest {
        type_url: M::type_url(),
        resource_names_subscribe: names,
        ..Default::default()
    })
}

fn route_names(listener: Listener) -> impl Iterator<Item = String> {
    let chains = listener.filter_chains.into_iter().chain(listener.default_filter_chain);
    chains.flat_map(|chain| chain.filters).filter_map(|filter| {
        let ConfigType::TypedConfig(config) = filter.config_type? else { return None };
        let config = Some(config).filter(|config| config.type_url == HttpConnectionManager::type_url())?;
        match HttpConnectionManager::decode(&config.value[..]).ok()?.route_specifier? {
            RouteSpecifier::Rds(rds) => Some(rds.route_config_name),
            _ => None,
        }
    })
}
