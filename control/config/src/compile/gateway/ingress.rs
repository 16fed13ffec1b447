//! What the Ingresses of its class add to a gateway proxy: a port for HTTP, and one for HTTPS.
//!
//! - The servers and listeners of Gateways take precedence, for a port, for a server name, and within the routes of a host.
//! - All hosts share one route table for HTTPS, because browsers reuse a connection for all names of its certificate. A route that
//!   needs a client certificate checks the SNI itself.

use std::{collections::BTreeMap, sync::Arc};

use model::{Destination, Endpoints, Feature, Source};
use proto::envoy::{
    config::{
        cluster::v3::Cluster,
        listener::v3::{Filter, filter::ConfigType},
    },
    extensions::{
        filters::network::http_connection_manager::v3::{
            HttpConnectionManager, http_connection_manager::PathWithEscapedSlashesAction,
        },
        transport_sockets::tls::v3::Secret,
    },
};
use resources::{
    Id, Protocol,
    kinds::{
        destination_rule::ClientTlsSettings,
        gateway::{ServerTlsSettings, TlsMode},
    },
};
use xds::SecretSource;

use super::{
    GatewayPort, Gateways, Hosts,
    encoder::Encoder,
    tls::{FilterChains, misdirected},
};
use crate::{
    encode::{
        clusters,
        filters::authorization::Authorization,
        names,
        resource::EncodedResource,
        routes::WeightedClusters,
        tls,
        wire::{boolean, edit},
    },
    mesh::{
        gateway_api::Resolver,
        ingress::{AuthUrl, Class, Dialect, IngressHost, has_certificate},
    },
    translate::ingress::{Translation, access, health_route, www_redirect},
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
    /// The clusters that get the connection.
    Passthrough(WeightedClusters),
    /// Without a certificate, the proxy signs one itself. `clients` has their CAs, and whether any other CA is accepted.
    Terminate { certificate: Option<Id>, clients: Option<(Id, bool)> },
}

impl<'a> Gateways<'a> {
    /// The class that the proxy serves. One without a resource opens no port before its first Ingress.
    fn ingress_class(self) -> Option<Class<'a>> {
        let class = Class::of_proxy(&self.compiled.snapshot, &self.proxy.namespace, &self.proxy.labels);
        class.filter(|class| class.stored.is_some() || class.ingresses().next().is_some())
    }

    /// Whether the `ConfigMap` of the proxy's class turns this on.
    pub(in crate::compile) fn has_ingress_flag(self, key: &str) -> bool {
        self.ingress_class().is_some_and(|class| class.settings().flag(key, false))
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
        let urls = class.ingresses().flat_map(|ingress| {
            class
                .hosts([ingress])
                .into_iter()
                .filter_map(move |host| AuthUrl::parse(ingress.annotations.text("auth-url")?, host))
        });
        let services = urls.map(|url| access::auth_service(Resolver::of(self.compiled), &url, Source::default()));
        let clusters = services.filter_map(|service| self.dns_cluster(&service));
        clusters.map(|cluster| (cluster.name.clone(), cluster)).collect::<BTreeMap<_, _>>().into_values().collect()
    }

    /// `None` for a service of the registry. As in ingress-nginx, the server's certificate is not verified.
    fn dns_cluster(self, service: &Destination) -> Option<Cluster> {
        let Destination { host, port, endpoints: Endpoints::Dns { has_tls }, .. } = service else { return None };
        let settings = ClientTlsSettings { insecure_skip_verify: true, ..ClientTlsSettings::default() };
        Some(Cluster {
            transport_socket: has_tls
                .then(|| tls::origination(&settings, tls::Credential::default(), host, Protocol::Http)),
            ..clusters::by_dns(names::cluster_of(service), host, *port, &self.compiled.snapshot.mesh_config)
        })
    }
}

impl<'a> IngressPort<'a> {
    fn hosts(self) -> Vec<IngressHost<'a>> {
        let names = self.class.hosts(self.class.ingresses().filter(|ingress| !ingress.is_canary()));
        names.into_iter().map(|name| IngressHost::new(self.class, name)).collect()
    }

    fn translation(self, port: GatewayPort<'a>, host: &'a IngressHost<'a>) -> Translation<'a> {
        Translation { resolver: Resolver::of(port.gateways.compiled), host, port: port.number, has_tls: self.has_tls }
    }

    /// Makes a connection manager read requests as nginx does, if the class says so.
    pub(super) fn configure(self, filter: &mut Filter) {
        let (Dialect::Nginx, Some(ConfigType::TypedConfig(config))) = (self.class.dialect, &mut filter.config_type)
        else {
            return;
        };
        edit(config, |manager: &mut HttpConnectionManager| {
            manager.normalize_path = boolean(true);
            manager.merge_slashes = true;
            manager.set_path_with_escaped_slashes_action(PathWithEscapedSlashesAction::UnescapeAndForward);
            let trusts_proxy = self.class.settings().flag("use-forwarded-headers", false);
            manager.xff_num_trusted_hops = manager.xff_num_trusted_hops.max(trusts_proxy.into());
        });
    }

    /// The routes of each host.
    pub(super) fn routes(self, port: GatewayPort<'_>, encoder: &Encoder<'_>) -> Hosts {
        let hosts = self.hosts();
        let routes_of = |host: &IngressHost<'_>| {
            if self.has_tls && self.translation(port, host).passthrough().is_some() {
                return misdirected(encoder);
            }
            encoder.routes_of_host((port.number, self.has_tls, host.name.to_owned()), || {
                // Both are looked up again, so that the routes record what they depend on.
                let Gateways { compiled, proxy } = port.gateways;
                let class = Class::of_proxy(&compiled.snapshot, &proxy.namespace, &proxy.labels).unwrap_or(self.class);
                port.attach(self.translation(port, &IngressHost::new(class, host.name)).routes())
            })
        };
        let mut table: Hosts = hosts.iter().map(|host| (host.name.to_owned(), vec![routes_of(host)])).collect();
        for host in &hosts {
            for alias in aliases(host) {
                let routes = table[host.name].clone();
                table.entry(alias).or_insert(routes);
            }
            if let Some(twin) = www_twin(host) {
                table.entry(twin).or_insert_with(|| vec![encoder.encode([www_redirect(host.name)])]);
            }
        }
        // A proxy searches only one virtual host. In nginx, only a name that is too deep for a wildcard gets to the other rules.
        let of_any_host = table.get("*").cloned().unwrap_or_default();
        let falls_back = |host: &str| host.starts_with("*.") || host != "*" && self.class.dialect != Dialect::Nginx;
        for (_, routes) in table.iter_mut().filter(|(host, _)| falls_back(host)) {
            routes.extend_from_slice(&of_any_host);
        }
        if self.class.dialect == Dialect::Nginx {
            table.entry("*".to_owned()).or_default().insert(0, encoder.encode([health_route()]));
        }
        table
    }

    /// The route table of the port for HTTPS.
    pub(super) fn https_table(self, port: GatewayPort<'_>, encoder: &Encoder<'_>) -> Arc<EncodedResource> {
        port.table(port.https_table("Ingress"), self.routes(port, encoder), |_| false, encoder)
    }

    /// The server names of each kind of handshake.
    fn handshakes(self, port: GatewayPort<'_>) -> BTreeMap<Handshake, Vec<String>> {
        let snapshot = self.class.snapshot;
        let hosts = self.hosts();
        let default = self.class.default_certificate().filter(|secret| has_certificate(snapshot, secret));
        let default = default.or_else(|| hosts.iter().find(|host| host.name == "*")?.certificate());
        let own_handshake = |host: &IngressHost<'_>| {
            let clients =
                access::client_validation(host).ok().flatten().map(|one| (one.secret, one.certificate.is_unverified));
            match (self.translation(port, host).passthrough(), host.certificate(), clients) {
                (Some(route), ..) => Some(Handshake::Passthrough(port.gateways.pipeline().encode_tcp(route.backends))),
                (None, None, None) => None,
                (None, own, clients) => Some(Handshake::Terminate { certificate: own.or(default.clone()), clients }),
            }
        };
        // Names are claimed in the same order as in the route table, so that no host gets the CAs of another host's clients.
        let mut by_name: BTreeMap<_, _> =
            hosts.iter().map(|host| (host.name.to_owned(), own_handshake(host))).collect();
        for host in &hosts {
            for other in aliases(host).into_iter().chain(www_twin(host)) {
                // A wildcard would pass through the connections of all hosts that have the default certificate.
                let same = by_name[host.name]
                    .clone()
                    .filter(|one| !(other.starts_with('*') && matches!(one, Handshake::Passthrough(_))));
                by_name.entry(other).or_insert(same);
            }
        }
        for ingress in self.class.ingresses() {
            for (index, secret) in ingress.certificates().filter(|(_, secret)| has_certificate(snapshot, secret)) {
                for name in &ingress.spec.tls[index].hosts {
                    by_name
                        .entry(name.clone())
                        .or_default()
                        .get_or_insert(Handshake::Terminate { certificate: Some(secret.clone()), clients: None });
                }
            }
        }
        by_name.insert("*".to_owned(), Some(Handshake::Terminate { certificate: default, clients: None }));
        let mut names = BTreeMap::<_, Vec<_>>::new();
        for (name, handshake) in by_name.into_iter().filter_map(|(name, handshake)| Some((name, handshake?))) {
            names.entry(handshake).or_default().push(name);
        }
        names
    }

    /// Adds the filter chains of the port for HTTPS.
    pub(super) fn add_chains(self, port: GatewayPort<'_>, authorization: &Authorization, chains: &mut FilterChains) {
        let http = port.http(port.https_table("Ingress"), &Vec::new(), authorization);
        for (handshake, server_names) in self.handshakes(port) {
            let server_names: Vec<_> = server_names.iter().map(String::as_str).collect();
            match handshake {
                Handshake::Passthrough(clusters) => {
                    chains.add(&server_names, None, &port.tcp_filters(clusters, authorization));
                }
                Handshake::Terminate { certificate: None, .. }
                    if !port.gateways.proxy.client.has(Feature::SelfSignedCertificate) => {}
                Handshake::Terminate { certificate, clients } => {
                    let certificate =
                        certificate.map_or_else(|| SecretSource::SELF_SIGNED.to_owned(), |id| names::secret(&id));
                    let mut settings = ServerTlsSettings {
                        mode: TlsMode::Simple,
                        credential_names: vec![certificate],
                        ..Default::default()
                    };
                    if let Some((secret, accepts_any)) = clients {
                        // The routes require the certificate, so that a client without one gets a response.
                        settings.mode = TlsMode::OptionalMutual;
                        settings.ca_cert_credential_name = ca_name(&secret);
                        settings.insecure_skip_verify = accepts_any;
                    }
                    chains.add(
                        &server_names,
                        Some(tls::edge(&settings, Protocol::Http, &self.class.snapshot.mesh_config)),
                        &http,
                    );
                }
            }
        }
    }

    /// The certificates of the port with their private keys, and the CA certificates that verify its clients.
    pub(super) fn secrets(self, port: GatewayPort<'_>) -> Vec<Secret> {
        let find = |id: &Id| self.class.snapshot.secret(&id.namespace, &id.name);
        let mut secrets = Vec::new();
        for handshake in self.handshakes(port).into_keys() {
            let Handshake::Terminate { certificate, clients } = handshake else { continue };
            secrets.extend(certificate.and_then(|id| tls::certificate_secret(&names::secret(&id), find(&id)?)));
            secrets.extend(clients.and_then(|(id, _)| {
                Some(tls::ca_secret(&ca_name(&id), find(&id)?.ca_certificates()?, find(&id)?.crls()))
            }));
        }
        secrets
    }
}

/// It differs from the name of any certificate.
fn ca_name(secret: &Id) -> String {
    format!("Ingress/{}", names::secret(secret))
}

/// The further names of a host. They get the routes of all its Ingresses, including those that protect a path.
fn aliases(host: &IngressHost<'_>) -> Vec<String> {
    host.first_with("server-alias").map(|ingress| ingress.annotations.list("server-alias", "")).unwrap_or_default()
}

/// The name with or without `www.` that redirects to a host.
fn www_twin(host: &IngressHost<'_>) -> Option<String> {
    let redirects = !host.name.starts_with('*')
        && host.ingresses.iter().any(|one| one.annotations.flag("from-to-www-redirect", false));
    redirects.then(|| host.name.strip_prefix("www.").map_or_else(|| format!("www.{}", host.name), str::to_owned))
}
