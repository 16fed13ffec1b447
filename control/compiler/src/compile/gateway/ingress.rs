//! What the Ingresses of its class add to a gateway proxy: a port for HTTP, and one for HTTPS.
//!
//! - The servers and listeners of Gateways take precedence, for a port, for a server name, and within the routes of a
//!   host.
//! - All hosts share one route table for HTTPS, because browsers reuse a connection for all names of its certificate. A
//!   route that needs a client certificate checks the SNI itself.
//! - A connection that asks for a client certificate has another table, with only the hosts that have the same CAs.
//!   Policies and backends trust the subject of that certificate, so no host may get one from the CA of another host.

use std::collections::BTreeMap;

use ingress_nginx::settings;
use model::{ChainAction, Destination, Endpoints, Feature, FilterChain, HttpRoute, RouteTable, Source};
use proto::envoy::{config::cluster::v3::Cluster, extensions::transport_sockets::tls::v3::Secret};
use resources::{
    Id, Protocol, StoredResource,
    kinds::{
        destination_rule::ClientTlsSettings,
        gateway::{ServerTlsSettings, TlsMode},
        ingress::www_twin,
    },
};
use xds::SecretSource;

use super::{
    GatewayPort, Gateways,
    filter_chains::{FilterChains, misdirected},
    forwarding,
    load_balancer::class_source,
    table_builder::TableBuilder,
};
use crate::{
    confine::{Confined, Confinement},
    encode::{clusters, names, tls},
    mesh::{
        gateway_api::Resolver,
        ingress::{Class, Dialect, HostOwner, IngressHost, backend_secrets, has_certificate},
        namespace_trust::{is_by_tenant, is_confined_in},
        ownership::claiming_names,
    },
    translate::{
        ingress::{Translation, access, default_backend_route, health_route, www_redirect},
        server_tls, source_of,
    },
};

/// One of the two ports of a class.
#[derive(Clone, Copy)]
pub(super) struct IngressPort<'a> {
    class: Class<'a>,
    pub(super) has_tls: bool,
}

/// What a gateway does with TLS for a server name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Handshake {
    /// The connection goes to the backend of the host with this name.
    Passthrough(String),
    /// Without a certificate, the proxy signs one itself.
    Terminate { certificate: Option<Id>, clients: Option<ClientCas> },
}

/// How a handshake verifies the certificates of clients.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct ClientCas {
    /// The Secret with the CAs.
    secret: Id,
    /// Whether a certificate of any other CA is accepted too.
    accepts_any: bool,
}

/// What the Ingresses say about one server name.
#[derive(Clone, Default)]
struct NamedHandshake<'a> {
    /// The namespace that decides about the name.
    namespace: &'a str,
    /// The handshake with its author. `None` if the name inherits the handshake of a wildcard.
    own: Option<(&'a StoredResource, Handshake)>,
}

impl<'a> Gateways<'a> {
    /// The class that the proxy serves. A class without a resource opens no port before its first Ingress.
    pub(super) fn ingress_class(self) -> Option<Class<'a>> {
        let class = Class::of_proxy(&self.compiled.snapshot, &self.proxy.namespace, &self.proxy.labels);
        class.filter(|class| class.stored.is_some() || class.ingresses().next().is_some())
    }

    /// The ports of the proxy's class, each with its number.
    pub(super) fn ingress_ports(self) -> Vec<(u16, IngressPort<'a>)> {
        let ports = |class: Class<'a>| {
            class.ports().into_iter().zip([false, true].map(|has_tls| IngressPort { class, has_tls }))
        };
        self.ingress_class().into_iter().flat_map(ports).collect()
    }

    /// The clusters of the authorization services that are outside the service registry.
    pub(super) fn ingress_clusters(self) -> Vec<Cluster> {
        let Some(class) = self.ingress_class() else { return Vec::new() };
        let mut clusters = Vec::new();
        for name in class.hosts(class.ingresses().filter(|ingress| ingress.annotations.has(settings::AUTH_URL))) {
            let host = &IngressHost::new(class, name);
            let translation = Translation { resolver: Resolver::of(self.compiled), host, port: 0, has_tls: false };
            let services = host.ingresses.iter().filter_map(|ingress| translation.auth_service(*ingress));
            let confined =
                services.filter_map(|(_, service)| Confinement::of(self.compiled, self.proxy).destination(service));
            clusters.extend(confined.filter_map(|service| self.dns_cluster(&service)));
        }
        clusters
            .into_iter()
            .map(|cluster| (cluster.name.clone(), cluster))
            .collect::<BTreeMap<_, _>>()
            .into_values()
            .collect()
    }

    /// `None` for a service of the registry. As in ingress-nginx, the server's certificate is not verified.
    fn dns_cluster(self, service: &Confined<Destination>) -> Option<Cluster> {
        let Destination { host, port, endpoints: Endpoints::Dns { has_tls, limits }, .. } = &**service else {
            return None;
        };
        let settings = ClientTlsSettings { insecure_skip_verify: true, ..ClientTlsSettings::default() };
        let mut cluster = Cluster {
            transport_socket: has_tls
                .then(|| tls::origination(&settings, tls::Credential::default(), host, Protocol::Http)),
            ..clusters::by_dns(names::cluster_of(service), host, *port, &self.compiled.snapshot.mesh_config)
        };
        if let Some(limits) = limits {
            clusters::set_address_limits(&mut cluster, limits);
        }
        Some(cluster)
    }
}

impl<'a> IngressPort<'a> {
    fn hosts(self) -> Vec<IngressHost<'a>> {
        let names = self.class.hosts(self.class.ingresses().filter(|ingress| !ingress.is_canary()));
        names
            .into_iter()
            .map(|name| IngressHost::new(self.class, name))
            .filter(|host| !host.ingresses.is_empty())
            .collect()
    }

    fn translation(self, port: GatewayPort<'a>, host: &'a IngressHost<'a>) -> Translation<'a> {
        Translation { resolver: Resolver::of(port.gateways.compiled), host, port: port.number, has_tls: self.has_tls }
    }

    /// The settings of the class, which choose the port's number.
    pub(super) fn source(self) -> Source {
        class_source(self.class)
    }

    /// The routes of each host.
    pub(super) fn routes(self, port: GatewayPort<'_>, builder: &TableBuilder<'_>) -> RouteTable {
        let hosts = self.hosts();
        let routes_of = |host: &IngressHost<'_>| {
            if let Some(passthrough) = self.has_tls.then(|| self.translation(port, host).passthrough()).flatten() {
                return builder.compile([HttpRoute { source: passthrough.source, ..misdirected() }]);
            }
            builder.routes_of_host((port.number, self.has_tls, host.name.to_owned()), || {
                // Both are looked up again, so that the routes record what they depend on.
                let Gateways { compiled, proxy } = port.gateways;
                let class = Class::of_proxy(&compiled.snapshot, &proxy.namespace, &proxy.labels).unwrap_or(self.class);
                port.attach(self.translation(port, &IngressHost::new(class, host.name)).routes())
            })
        };
        let mut table = RouteTable::default();
        for host in &hosts {
            table.append(host.name, routes_of(host));
        }
        for host in &hosts {
            for (author, alias) in aliases(host) {
                table.add_alias(&alias, host.name, &source_of(author.id()).at("metadata.annotations"));
            }
            if let Some((_, twin)) = twin(host) {
                table.add_if_absent(&twin, || builder.compile([www_redirect(host.name)]));
            }
        }
        // In nginx, only a name that is too deep for a wildcard gets to the rules without a host.
        table.add_fallback("*", |host| host.starts_with("*.") || self.class.dialect != Dialect::Nginx);
        if self.class.dialect == Dialect::Nginx {
            table.prepend("*", builder.compile([health_route()]));
        }
        if let Some(route) = default_backend_route(Resolver::of(port.gateways.compiled), self.class) {
            table.append_to_all(&builder.compile([route]));
        }
        table
    }

    /// Adds the route tables of the port for HTTPS.
    pub(super) fn add_tables(self, port: GatewayPort<'_>, builder: &TableBuilder<'_>) {
        let all = self.routes(port, builder);
        for (clients, mut table) in self.tables_by_client_cas(port, &all, builder) {
            table.append("*", builder.compile([misdirected()]));
            builder.add_table(table_name(port, Some(&clients)), port.port, table, |_| true);
        }
        builder.add_table(table_name(port, None), port.port, all, |_| false);
    }

    /// The virtual hosts of `all` whose handshakes ask for a client certificate. Below a wildcard of such a table, the
    /// hosts with another handshake respond with status 421.
    fn tables_by_client_cas(
        self,
        port: GatewayPort<'_>,
        all: &RouteTable,
        builder: &TableBuilder<'_>,
    ) -> BTreeMap<ClientCas, RouteTable> {
        let mut tables = BTreeMap::<_, RouteTable>::new();
        if !self.class.ingresses().any(|ingress| ingress.annotations.has(settings::AUTH_TLS_SECRET)) {
            return tables;
        }
        let mut cas_by_name = BTreeMap::new();
        for (handshake, (_, names)) in self.handshakes(port) {
            let clients = if let Handshake::Terminate { clients, .. } = handshake { clients } else { None };
            tables.extend(clients.clone().map(|clients| (clients, RouteTable::default())));
            cas_by_name.extend(names.into_iter().map(|name| (name, clients.clone())));
        }
        for host in all.clone().into_hosts() {
            let domain = host.domains[0].clone();
            // The first of these handshakes is the one that the domain selects as an SNI.
            let covering: Vec<_> = claiming_names(&domain).filter_map(|name| cas_by_name.get(&name)).collect();
            for clients in covering.iter().copied().flatten() {
                let table = tables.entry(clients.clone()).or_default();
                if covering[0].as_ref() == Some(clients) {
                    *table.host(&domain) = host.clone();
                } else {
                    table.add_if_absent(&domain, || builder.compile([misdirected()]));
                }
            }
        }
        tables
    }

    /// The server names of each kind of handshake, with the Ingress that has the handshake for the first of them.
    fn handshakes(self, port: GatewayPort<'_>) -> BTreeMap<Handshake, (Source, Vec<String>)> {
        let snapshot = self.class.snapshot;
        let default = self.class.default_certificate().filter(|secret| has_certificate(snapshot, secret));
        let named = self.named_handshakes(port, default.as_ref());
        let mut by_handshake = BTreeMap::new();
        for (name, NamedHandshake { namespace, own }) in &named {
            let wider = claiming_names(name).chain(["*".to_owned()]).filter(|wider| wider != name);
            let inherited: Vec<_> = wider.filter_map(|wider| named.get(&wider)?.own.as_ref()).collect();
            // A name without a filter chain gets the chain of a wildcard. That must not be the chain of another
            // namespace's tenant.
            let usable = inherited.iter().position(|(author, _)| !is_confined_in(snapshot, author, namespace));
            let mut handshake = match (own, usable) {
                (Some((_, own)), _) => own.clone(),
                (None, Some(0)) => continue,
                (None, None) if inherited.is_empty() && name != "*" => continue,
                (None, Some(index)) => inherited[index].1.clone(),
                (None, None) => Handshake::Terminate { certificate: None, clients: None },
            };
            if let Handshake::Terminate { certificate: certificate @ None, .. } = &mut handshake {
                *certificate = match usable.map(|index| &inherited[index].1) {
                    Some(Handshake::Terminate { certificate: Some(wider), .. }) => Some(wider.clone()),
                    _ => default.clone(),
                };
            }
            let source =
                own.as_ref().map_or_else(|| self.source(), |(author, _)| source_of(author.id()).at("spec.tls"));
            by_handshake.entry(handshake).or_insert((source, Vec::new())).1.push(name.clone());
        }
        by_handshake
    }

    /// What the Ingresses say about each server name, and about `*`. `default` is the default certificate of the class.
    fn named_handshakes(self, port: GatewayPort<'_>, default: Option<&Id>) -> BTreeMap<String, NamedHandshake<'a>> {
        let hosts = self.hosts();
        let of_host = |host: &IngressHost<'a>| {
            let clients = access::client_validation(host, host.decider).ok().flatten().filter(|_| host.name != "*");
            let clients =
                clients.map(|one| ClientCas { secret: one.secret, accepts_any: one.certificate.is_unverified });
            let certificate = host.certificate().filter(|_| host.name != "*" || default.is_none());
            let handshake = match (self.translation(port, host).passthrough(), certificate, clients) {
                (Some(_), ..) => Some(Handshake::Passthrough(host.name.to_owned())),
                (None, None, None) => None,
                (None, certificate, clients) => Some(Handshake::Terminate { certificate, clients }),
            };
            // Several Ingresses may have added to the handshake, so it has the least authority of them.
            let author =
                host.deciding().map(|one| one.stored).max_by_key(|stored| is_by_tenant(self.class.snapshot, stored));
            NamedHandshake { namespace: host.decider, own: author.zip(handshake) }
        };
        // Names are claimed in the same order as in the route table, so that no host gets the CAs of another host's
        // clients.
        let mut named: BTreeMap<_, _> = hosts.iter().map(|host| (host.name.to_owned(), of_host(host))).collect();
        for host in &hosts {
            for (_, other) in aliases(host).into_iter().chain(twin(host)) {
                // A wildcard would pass through the connections of all hosts that have the default certificate.
                let mut same = named[host.name].clone();
                same.own.take_if(|(_, own)| other.starts_with('*') && matches!(own, Handshake::Passthrough(_)));
                named.entry(other).or_insert(same);
            }
        }
        for ingress in self.class.ingresses() {
            for (index, secret) in
                ingress.certificates().filter(|(_, secret)| has_certificate(self.class.snapshot, secret))
            {
                for name in ingress.spec.tls[index].hosts.iter().filter(|name| *name != "*") {
                    let is_free = named.get(name).is_none_or(|known| known.own.is_none());
                    if is_free && HostOwner::of(self.class, name).yields_to(ingress.stored) {
                        let own = Some((
                            ingress.stored,
                            Handshake::Terminate { certificate: Some(secret.clone()), clients: None },
                        ));
                        named.insert(name.clone(), NamedHandshake { namespace: ingress.namespace(), own });
                    }
                }
            }
        }
        named.entry("*".to_owned()).or_default();
        named
    }

    /// Adds the filter chains of the port for HTTPS.
    pub(super) fn add_chains(self, port: GatewayPort<'_>, chains: &mut FilterChains) {
        for (handshake, (source, server_names)) in self.handshakes(port) {
            match handshake {
                Handshake::Passthrough(host) => {
                    if let Some(route) = self.translation(port, &IngressHost::new(self.class, &host)).passthrough() {
                        chains.add(server_names, forwarding(route));
                    }
                }
                Handshake::Terminate { certificate: None, .. }
                    if !port.gateways.proxy.client.has(Feature::SelfSignedCertificate) => {}
                Handshake::Terminate { certificate, clients } => {
                    let certificate =
                        certificate.map_or_else(|| SecretSource::SELF_SIGNED.to_owned(), |id| names::secret(&id));
                    let mut settings = ServerTlsSettings {
                        mode: TlsMode::Simple,
                        credential_names: vec![certificate],
                        min_protocol_version: self.class.settings().value(settings::SSL_PROTOCOLS),
                        ..Default::default()
                    };
                    let table = table_name(port, clients.as_ref());
                    if let Some(ClientCas { secret, accepts_any }) = clients {
                        // The routes require the certificate, so that a client without one gets a response.
                        settings.mode = TlsMode::OptionalMutual;
                        settings.ca_cert_credential_name = ca_name(&secret);
                        settings.insecure_skip_verify = accepts_any;
                    }
                    let tls = Some(server_tls(source.clone(), &settings, port.gateways.compiled));
                    let chain = FilterChain::new(source, ChainAction::Route(table));
                    chains.add(server_names, FilterChain { tls, ..chain });
                }
            }
        }
    }

    /// The certificates of the port with their private keys, and the CA certificates that verify its clients.
    /// The client certificates for the backends of the class are among them.
    pub(super) fn secrets(self, port: GatewayPort<'_>) -> Vec<Secret> {
        let find = |id: &Id| self.class.snapshot.secret(&id.namespace, &id.name);
        let mut secrets = Vec::new();
        for id in backend_secrets(self.class) {
            secrets.extend(find(&id).and_then(|secret| tls::certificate_secret(&names::secret(&id), secret)));
        }
        for handshake in self.handshakes(port).into_keys() {
            let Handshake::Terminate { certificate, clients } = handshake else { continue };
            secrets.extend(certificate.and_then(|id| tls::certificate_secret(&names::secret(&id), find(&id)?)));
            secrets.extend(clients.and_then(|ClientCas { secret: id, .. }| {
                Some(tls::ca_secret(&ca_name(&id), find(&id)?.ca_certificates()?, find(&id)?.crls()))
            }));
        }
        secrets
    }
}

/// The route table of the connections that verify their clients with these CAs.
fn table_name(port: GatewayPort<'_>, clients: Option<&ClientCas>) -> String {
    let Some(ClientCas { secret, accepts_any }) = clients else { return port.https_table("Ingress") };
    let mode = if *accepts_any { "unverified" } else { "verified" };
    port.https_table(&format!("Ingress.{mode}.{}.{}", secret.namespace, secret.name))
}

/// It differs from the name of any certificate.
fn ca_name(secret: &Id) -> String {
    format!("Ingress/{}", names::secret(secret))
}

/// The further names of a host, each with its author. They get the routes of all Ingresses over which that author has
/// authority, including the routes that protect a path.
fn aliases<'a>(host: &IngressHost<'a>) -> Vec<(&'a StoredResource, String)> {
    let Some(author) = host.first_with(settings::SERVER_ALIAS) else { return Vec::new() };
    let names = author.annotations.value(settings::SERVER_ALIAS).into_iter();
    names
        .filter(|name| HostOwner::of(host.class, name).yields_to(author.stored))
        .map(|name| (author.stored, name))
        .collect()
}

/// The name with or without `www.` that redirects to a host, with its author.
fn twin<'a>(host: &IngressHost<'a>) -> Option<(&'a StoredResource, String)> {
    let author = host.deciding().find(|one| one.annotations.value(settings::FROM_TO_WWW_REDIRECT))?.stored;
    www_twin(host.name).filter(|name| HostOwner::of(host.class, name).yields_to(author)).map(|name| (author, name))
}
