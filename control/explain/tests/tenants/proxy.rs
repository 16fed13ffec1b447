//! Compiles a mesh for one proxy, and says what that proxy does with a request.

use std::{collections::HashMap, net::Ipv4Addr, rc::Rc, sync::Arc};

use compiler::{CompiledMesh, ProxyConfig, ResourceType, Snapshot, testing::trust_domain};
use filters::{ApiClients, ConnectionInfo, RecordedAttributes, URI_BYTES_MAX, protobuf::unpack};
use http::{HeaderName, Request, StatusCode, header::HOST};
use message::RequestHead;
use proto::{
    envoy::config::route::v3::{Route, RouteConfiguration},
    google::protobuf::Any,
};
use types::names::UDP_LISTENER_SUFFIX;
use xds::{
    Action, DownstreamTls, HttpConfig, InspectedConnection, ListenerConfig, RouteTable, Routes, TerminalFilter,
    TransportProtocol,
};

use crate::world::Entry;

/// What happens to a request. It is the default if the proxy refuses the connection.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Outcome {
    /// The resource of the route, such as `Ingress bank/a`.
    pub(crate) source: String,
    /// The status with which a filter stops the request.
    pub(crate) reply: Option<StatusCode>,
    pub(crate) backends: Vec<String>,
    pub(crate) authorizers: Vec<String>,
    mirrors: Vec<String>,
    error_pages: Option<String>,
    rate_limits: usize,
    scripts: Vec<String>,
    /// The header `x-user` after the filters.
    user: Option<String>,
    tls: Option<DownstreamTls>,
    /// The whole xDS route, so that a comparison includes the fields that this test does not know.
    pub(crate) route: Option<Rc<Route>>,
}

impl Outcome {
    pub(crate) fn is_routed_by(&self, namespace: &str) -> bool {
        self.source.split([' ', '/']).nth(1) == Some(namespace)
    }

    /// All clusters that the proxy calls for the request.
    pub(crate) fn clusters(&self) -> impl Iterator<Item = &String> {
        self.backends.iter().chain(&self.authorizers).chain(&self.mirrors).chain(&self.error_pages)
    }
}

/// A proxy with its listeners. It panics if it has to reject its xDS, because that would affect all tenants.
pub(crate) struct SharedProxy {
    pub(crate) config: ProxyConfig,
    port: u16,
    listeners: Vec<ListenerConfig>,
    tables: HashMap<Arc<str>, Table>,
}

impl SharedProxy {
    pub(crate) fn new(entry: Entry, snapshot: Snapshot) -> Self {
        let config = CompiledMesh::new(snapshot, &trust_domain(), None).for_proxy(&entry.proxy(), None);
        let listeners: Vec<_> = config
            .resources(ResourceType::Listener)
            .iter()
            .filter(|one| !one.name.ends_with(UDP_LISTENER_SUFFIX))
            .map(|one| ListenerConfig::compile(unpack(&one.body).expect("a listener")).expect("a valid listener"))
            .collect();
        let of_port = listeners.iter().filter(|one| one.address.port() == entry.port);
        assert_eq!(of_port.count(), 1, "the port must have exactly one listener");
        Self { config, port: entry.port, listeners, tables: HashMap::new() }
    }

    /// The xDS of a cluster and of its endpoints.
    pub(crate) fn cluster(&self, name: &str) -> [Option<&Any>; 2] {
        [ResourceType::Cluster, ResourceType::Endpoints]
            .map(|kind| self.config.resources(kind).get(name).map(|one| &one.body))
    }

    /// Evaluates a GET without credentials.
    pub(crate) fn request(&mut self, host: &str, path: &str) -> Outcome {
        self.request_at(self.port, host, host, path)
    }

    /// As [`Self::request`], at any port. On a port for TLS, the connection has the SNI `server_name`.
    pub(crate) fn request_at(&mut self, port: u16, server_name: &str, host: &str, path: &str) -> Outcome {
        let has_tls = [443, 8443].contains(&port);
        let inspected = InspectedConnection {
            protocol: if has_tls { TransportProtocol::Tls } else { TransportProtocol::Raw },
            server_name: has_tls.then(|| server_name.to_owned()),
            application_protocols: vec!["http/1.1".to_owned()],
        };
        let connection = ConnectionInfo {
            tls: has_tls,
            server_name: inspected.server_name.as_deref().map(Into::into),
            ..ConnectionInfo::plaintext((Ipv4Addr::new(198, 51, 100, 1), 1).into(), (Ipv4Addr::LOCALHOST, port).into())
        };
        let listener = self.listeners.iter().find(|one| one.address.port() == port);
        let Some(chain) = listener.and_then(|one| one.chain(&inspected)) else { return Outcome::default() };
        if xds::evaluate_connection(&chain, &connection, RecordedAttributes::All).reply.is_some() {
            return Outcome::default();
        }
        let outcome = match &chain.terminal {
            TerminalFilter::Http(manager) => self.serve(manager, &connection, host, path),
            TerminalFilter::Tcp(tcp) => Outcome {
                backends: tcp.weights().into_iter().map(|(name, _)| name.to_string()).collect(),
                ..Outcome::default()
            },
        };
        Outcome { tls: chain.tls.clone(), ..outcome }
    }

    fn serve(&mut self, manager: &HttpConfig, connection: &ConnectionInfo, host: &str, path: &str) -> Outcome {
        let Routes::Rds(name, _) = &manager.routes else { unreachable!("only inbound listeners have inline routes") };
        let table = self.tables.entry(name.clone()).or_insert_with(|| Table::new(&self.config, name));
        let request = Request::builder().uri(path).header(HOST, host).header("x-user", "ann").body(());
        let mut head: RequestHead = request.expect("a valid request").into_parts().0.into();
        filters::normalize(&mut head, manager.request_rules(URI_BYTES_MAX)).expect("a well-formed request");
        let result = xds::evaluate_request(
            (manager, &ApiClients::new()),
            (&table.routes, host),
            &mut head,
            connection,
            RecordedAttributes::All,
        );
        let pages = head.extensions.get::<filters::ErrorPageRequest>();
        let page = pages.and_then(|pages| pages.for_response(StatusCode::NOT_FOUND, true));
        let mut outcome = Outcome {
            error_pages: page.map(|(cluster, _)| cluster.to_string()),
            reply: result.reply.map(|reply| reply.status),
            authorizers: result.ext_authz,
            rate_limits: result.charges.len(),
            scripts: result.scripts,
            user: head.headers.get_str(HeaderName::from_static("x-user")).map(str::to_owned),
            ..Outcome::default()
        };
        let Some(route) = result.route else { return outcome };
        route.source.as_deref().unwrap_or_default().clone_into(&mut outcome.source);
        outcome.route = route.name.parse::<usize>().ok().map(|index| table.originals[index].clone());
        if let Action::Forward(forward) = &route.action {
            outcome.backends = forward.weights().into_iter().map(|(entry, _)| entry.cluster.to_string()).collect();
            outcome.mirrors = forward.mirrors.iter().map(|mirror| mirror.cluster.to_string()).collect();
        }
        outcome
    }
}

/// A route table in which the name of each route is the index of its xDS in `originals`.
struct Table {
    routes: RouteTable,
    originals: Vec<Rc<Route>>,
}

impl Table {
    fn new(config: &ProxyConfig, name: &str) -> Self {
        let resource = config.resources(ResourceType::Route).get(name).expect("the listener's table exists");
        let mut wire: RouteConfiguration = unpack(&resource.body).expect("a route table");
        let mut originals = Vec::new();
        for (index, route) in wire.virtual_hosts.iter_mut().flat_map(|host| &mut host.routes).enumerate() {
            originals.push(Rc::new(route.clone()));
            route.name = index.to_string();
        }
        let routes = RouteTable::compile(wire, None).expect("a valid route table");
        assert!(routes.rejected.is_empty(), "the proxy rejects a virtual host: {:?}", routes.rejected);
        Self { routes, originals }
    }
}
