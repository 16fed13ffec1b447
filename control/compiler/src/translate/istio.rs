//! The front end for Istio's `VirtualService`.
//!
//! As in Istio, a destination that does not exist closes nothing. Its cluster is missing, so its requests get status
//! 503.

mod delegation;
mod matches;
mod policies;
mod provider;

use model::{
    Action, Backend, Destination, Endpoints, Hosts, HttpMatch, HttpRoute, PathRewrite, Redirect, Routes, Rule, Source,
    TcpMatch, TcpRoute,
};
use resources::{
    Id,
    kinds::virtual_service::{self as api, DerivePort, HttpBody, VirtualService},
};

use super::source_of;
use crate::mesh::gateway_api::Resolver;

pub(crate) use policies::default_retry;
pub(crate) use provider::authorizer;

/// One virtual service at one port.
pub(crate) struct Translation<'a> {
    pub(crate) resolver: Resolver<'a>,
    pub(crate) id: &'a Id,
    pub(crate) service: &'a VirtualService,
    pub(crate) hosts: Hosts,
    /// The port that clients call, or 0 for none in particular.
    pub(crate) port: u16,
}

/// An element of `spec.http`.
struct Entry<'a> {
    spec: &'a api::HttpRoute,
    index: usize,
    source: Source,
    /// The namespace of the entry's resource, in which short names are resolved.
    namespace: &'a str,
}

impl Translation<'_> {
    /// Adds the routes of `spec.http`. An entry that delegates is replaced by the routes of its delegate.
    pub(crate) fn add_http(&self, routes: &mut Routes) {
        for entry in Entry::all(self.id, self.service) {
            match &entry.spec.delegate {
                _ if routes.is_full() || self.resolver.mesh.quota.drops(self.id) => break,
                Some(delegate) => self.add_delegated(&entry, &delegate.id(self.id), routes),
                None => routes.add_http(self.route(None, &entry, entry.matches())),
            }
        }
    }

    /// Adds the routes of `spec.tls`, and then the routes of `spec.tcp`.
    pub(crate) fn add_tcp(&self, routes: &mut Routes) {
        if self.resolver.mesh.quota.drops(self.id) {
            return;
        }
        let resource = source_of(self.id);
        let namespace = &self.id.namespace;
        for (index, spec) in self.service.tls.iter().enumerate() {
            let matches = spec.r#match.iter().map(|matched| matches::tls(matched, namespace)).collect();
            routes.add_tcp(self.tcp_route(resource.at(format_args!("spec.tls[{index}]")), matches, &spec.route));
        }
        for (index, spec) in self.service.tcp.iter().enumerate() {
            let matches = or_any(spec.r#match.iter().map(|matched| matches::tcp(matched, namespace)).collect());
            routes.add_tcp(self.tcp_route(resource.at(format_args!("spec.tcp[{index}]")), matches, &spec.route));
        }
    }

    fn tcp_route(&self, source: Source, matches: Vec<TcpMatch>, all: &[api::TcpDestination]) -> TcpRoute {
        let backend = |(index, to): (usize, &api::TcpDestination)| {
            let source = source.at(format_args!("route[{index}].destination"));
            let destination = destination(self.resolver, to.destination.as_ref()?, source, self.port);
            Some(Backend::new(destination, weight(to.weight, all.len())))
        };
        let backends = all.iter().enumerate().filter_map(backend).collect();
        TcpRoute { source, hosts: self.hosts.clone(), matches, backends }
    }

    /// The route of an entry. `root` is the entry that delegates to it.
    fn route(&self, root: Option<&Entry<'_>>, entry: &Entry<'_>, matches: Vec<HttpMatch>) -> HttpRoute {
        let name = delegation::joined(root.map_or("", |root| &root.spec.name), &entry.spec.name);
        let rule = |entry: &Entry<'_>| Rule { source: entry.source.clone(), name: entry.spec.name.clone() };
        let mut policies = self.policies(root, entry);
        let mut action = self.action(entry);
        // The headers of a single destination follow the route's headers. Source: Istio's `processDestination`.
        if let Action::Forward(backends) = &mut action
            && let [only] = &mut backends[..]
        {
            policies.append(&mut only.policies);
        }
        HttpRoute {
            source: entry.source.clone(),
            name: if name.is_empty() { "default".to_owned() } else { name },
            index: Some(entry.index),
            rules: root.map(rule).into_iter().chain([rule(entry)]).collect(),
            hosts: self.hosts.clone(),
            matches,
            policies,
            action,
        }
    }

    fn action(&self, Entry { spec, source, .. }: &Entry<'_>) -> Action {
        if let Some(redirect) = &spec.redirect {
            return Action::Redirect(self.redirect(redirect));
        }
        if let Some(api::HttpDirectResponse { status, body }) = &spec.direct_response {
            return Action::Respond {
                status: *status,
                body: body.as_ref().and_then(HttpBody::content).map(Into::into),
            };
        }
        let backend = |(index, to): (usize, &api::HttpRouteDestination)| {
            let source = source.at(format_args!("route[{index}]"));
            let destination = destination(self.resolver, to.destination.as_ref()?, source.at("destination"), self.port);
            let policies = policies::headers(to.headers.as_ref(), &source);
            Some(Backend { policies, ..Backend::new(destination, weight(to.weight, spec.route.len())) })
        };
        Action::Forward(spec.route.iter().enumerate().filter_map(backend).collect())
    }

    fn redirect(&self, spec: &api::HttpRedirect) -> Redirect {
        let is_derived = spec.derive_port == Some(DerivePort::FromRequestPort);
        let port = match (spec.scheme.as_str(), if is_derived { self.port.into() } else { spec.port }) {
            (_, 0) | ("http", 80) | ("https", 443) => None,
            ("", 80 | 443) if is_derived => None,
            (_, port) => Some(port),
        };
        let prefix = || non_empty(&spec.prefix_rewrite).map(PathRewrite::Prefix);
        Redirect {
            status: if spec.redirect_code == 0 { 301 } else { spec.redirect_code },
            scheme: spec.scheme.clone(),
            host: spec.authority.clone(),
            port,
            path: non_empty(&spec.uri).map(PathRewrite::Full).or_else(prefix),
            drops_query: false,
        }
    }
}

impl<'a> Entry<'a> {
    fn all(id: &'a Id, service: &'a VirtualService) -> impl Iterator<Item = Self> {
        let resource = source_of(id);
        service.http.iter().enumerate().map(move |(index, spec)| Self {
            spec,
            index,
            source: resource.at(format_args!("spec.http[{index}]")),
            namespace: &id.namespace,
        })
    }

    fn matches(&self) -> Vec<HttpMatch> {
        or_any(self.spec.r#match.iter().map(|matched| matches::http(matched, self.namespace)).collect())
    }
}

/// Resolves a destination in the namespace of `source`. Without a port, it has the host's only port, or else
/// `called_port`.
pub(crate) fn destination(
    Resolver { snapshot, registry, .. }: Resolver<'_>,
    spec: &api::Destination,
    source: Source,
    called_port: u16,
) -> Destination {
    let namespace = source.resource.as_ref().map_or("", |resource| &resource.namespace);
    let name = snapshot.domain.fqdn(&spec.host, namespace);
    let (host, ports) = registry.resolve(&name, namespace).map_or((&name, &[][..]), |host| (&host.name, &host.ports));
    let named = spec.port.as_ref().and_then(|port| u16::try_from(port.number).ok());
    let port = named.unwrap_or(if let [only] = ports { only.number } else { called_port });
    let endpoints = non_empty(&spec.subset).map_or(Endpoints::All, Endpoints::Subset);
    Destination { host: host.clone(), source, port, endpoints }
}

/// A single destination gets everything, also without a weight.
fn weight(written: u32, destinations: usize) -> u32 {
    if destinations == 1 { 1 } else { written }
}

/// A route without matches gets everything.
fn or_any<M: Default>(matches: Vec<M>) -> Vec<M> {
    if matches.is_empty() { vec![M::default()] } else { matches }
}

fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}
