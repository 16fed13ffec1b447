//! An HTTP listener without a running proxy, for the tests of steps and for the fuzz target of connections.

use std::{net::SocketAddr, sync::Arc, time::Instant};

use agent::Config;
use filters::ConnectionInfo;
use prost::{Message, Name};
use proto::{
    envoy::{
        config::{
            cluster::v3::Cluster,
            core::v3::{Address, SocketAddress, TrafficDirection, address, socket_address::PortSpecifier},
            endpoint::v3::{ClusterLoadAssignment, Endpoint, LbEndpoint, LocalityLbEndpoints, lb_endpoint},
            listener::v3::{Filter, FilterChain, Listener, filter},
            route::v3::{
                Route, RouteAction, RouteConfiguration, RouteMatch, VirtualHost, route::Action,
                route_action::ClusterSpecifier, route_match::PathSpecifier,
            },
        },
        extensions::filters::{
            http::router::v3::Router,
            network::http_connection_manager::v3::{
                HttpConnectionManager, HttpFilter,
                http_connection_manager::{RouteSpecifier, UpgradeConfig},
                http_filter,
            },
        },
    },
    google::protobuf::{Any, BoolValue},
};
use telemetry::{InternedPeer, TagsId};
use tokio_util::sync::CancellationToken;
use xds::ListenerConfig;

use super::{CREDENTIALS, TELEMETRY, builder, cluster_builder, resolver};
use crate::{
    downstream::Downstream,
    http::{HttpConnection, Role},
    snapshot::ResourceType,
    worker::ProxyShared,
};

/// The cluster that the default route names.
const CLUSTER: &str = "backend";

/// A listener that allows upgrades, with one route for all requests, and a cluster with one endpoint.
pub(crate) struct TestListener {
    pub(crate) direction: TrafficDirection,
    /// The HTTP connection manager, without its routes and filters.
    pub(crate) manager: HttpConnectionManager,
    /// The configurations of the HTTP filters before the router.
    pub(crate) filters: Vec<Any>,
    pub(crate) route: Route,
    /// The name of the cluster.
    pub(crate) cluster: &'static str,
    pub(crate) endpoint: SocketAddr,
}

impl TestListener {
    pub(crate) fn gateway() -> Self {
        let mut listener = Self::outbound();
        listener.manager.use_remote_address = Some(BoolValue { value: true });
        listener
    }

    pub(crate) fn inbound() -> Self {
        Self { direction: TrafficDirection::Inbound, ..Self::outbound() }
    }

    pub(crate) fn outbound() -> Self {
        let cluster_specifier = Some(ClusterSpecifier::Cluster(CLUSTER.to_owned()));
        let route = Route {
            r#match: Some(RouteMatch { path_specifier: Some(PathSpecifier::Prefix("/".into())), ..Default::default() }),
            action: Some(Action::Route(RouteAction { cluster_specifier, ..Default::default() })),
            ..Default::default()
        };
        let websocket = UpgradeConfig { upgrade_type: "websocket".to_owned(), ..Default::default() };
        Self {
            direction: TrafficDirection::Outbound,
            manager: HttpConnectionManager { upgrade_configs: vec![websocket], ..Default::default() },
            filters: Vec::new(),
            route,
            cluster: CLUSTER,
            endpoint: ([127, 0, 0, 1], 1).into(),
        }
    }

    /// A plaintext connection from 10.0.0.7 to the listener. It needs a runtime.
    pub(crate) fn connection(self) -> HttpConnection {
        let config = Config::default();
        let shared = ProxyShared::new(&config, CREDENTIALS.clone(), TELEMETRY.clone(), resolver(), cluster_builder());
        let mut snapshots = builder();
        let cluster = pack(&cluster(self.cluster, self.endpoint));
        let clusters = ResourceType::find(&cluster.type_url).expect("a type of xDS");
        snapshots.accept(clusters, self.cluster, &cluster, Instant::now()).expect("a valid cluster");
        shared.snapshot.store(snapshots.build(Instant::now()).snapshot);
        let listener = ListenerConfig::compile(self.into_wire()).expect("a valid listener");
        let config = listener.only_chain().and_then(|chain| chain.http()).expect("one chain for HTTP").clone();
        let info = ConnectionInfo::plaintext(([10, 0, 0, 7], 50_000).into(), listener.address);
        HttpConnection {
            shared: Arc::new(shared),
            worker: 0,
            client_address: Role::of(&config).client_address,
            listener: Arc::new(listener),
            config,
            policy_version: 0,
            peer_ip: info.peer_address.ip().to_string(),
            downstream: Downstream::new(info, InternedPeer::default()).into(),
            client_cert: None,
            drain: CancellationToken::new(),
            activity: Arc::default(),
            id: crate::upstream::DownstreamId::unique(),
            pinned: Arc::default(),
            tags: TagsId::default(),
        }
    }

    fn into_wire(self) -> Listener {
        let Self { direction, mut manager, filters, route, .. } = self;
        let host = VirtualHost { domains: vec!["*".to_owned()], routes: vec![route], ..Default::default() };
        let table = RouteConfiguration { virtual_hosts: vec![host], ..Default::default() };
        manager.route_specifier = Some(RouteSpecifier::RouteConfig(table));
        let http_filter = |config| HttpFilter {
            config_type: Some(http_filter::ConfigType::TypedConfig(config)),
            ..Default::default()
        };
        manager.http_filters = filters.into_iter().chain([pack(&Router::default())]).map(http_filter).collect();
        let filter =
            Filter { config_type: Some(filter::ConfigType::TypedConfig(pack(&manager))), ..Default::default() };
        Listener {
            address: Some(address(([10, 0, 0, 1], 80).into())),
            traffic_direction: direction.into(),
            filter_chains: vec![FilterChain { filters: vec![filter], ..Default::default() }],
            ..Default::default()
        }
    }
}

/// A message as the typed configuration of a filter, or as a resource.
pub(crate) fn pack<M: Message + Name>(message: &M) -> Any {
    Any { type_url: M::type_url(), value: message.encode_to_vec() }
}

fn cluster(name: &str, endpoint: SocketAddr) -> Cluster {
    let endpoint = Endpoint { address: Some(address(endpoint)), ..Default::default() };
    let endpoint =
        LbEndpoint { host_identifier: Some(lb_endpoint::HostIdentifier::Endpoint(endpoint)), ..Default::default() };
    let endpoints = vec![LocalityLbEndpoints { lb_endpoints: vec![endpoint], ..Default::default() }];
    let load_assignment = Some(ClusterLoadAssignment { endpoints, ..Default::default() });
    Cluster { name: name.to_owned(), load_assignment, ..Default::default() }
}

fn address(socket: SocketAddr) -> Address {
    let port_specifier = Some(PortSpecifier::PortValue(socket.port().into()));
    let socket = SocketAddress { address: socket.ip().to_string(), port_specifier, ..Default::default() };
    Address { address: Some(address::Address::SocketAddress(socket)) }
}
