//! A cluster's transport socket: auto mTLS, or the TLS of a `DestinationRule` or `BackendTLSPolicy`.
//!
//! - The CA certificates and CRLs of a rule's secret are inlined in the cluster. The private key is sent by SDS.
//! - A cluster whose secret is missing has no endpoints. It never falls back to plaintext or to other CAs.

use proto::{
    envoy::{
        config::{
            cluster::v3::{
                Cluster,
                cluster::{ClusterDiscoveryType, DiscoveryType, TransportSocketMatch},
            },
            core::v3::TransportSocket,
        },
        extensions::transport_sockets::tls::v3::Secret as WireSecret,
    },
    google::protobuf::Struct,
};
use resources::{
    Protocol,
    kinds::{
        destination_rule::{ClientTlsMode, ClientTlsSettings},
        secret::Secret,
    },
};
use types::{SpiffeId, TrustDomain};

use super::http::Version;
use crate::{
    encode::{
        endpoints::{self, ClusterTarget},
        names::{self, server_name},
        tls::{self, Credential, MeshSecrets, SanPolicy},
        wire::{fields, string_value},
    },
    mesh::{
        Mesh,
        gateway_api::{BackendTls, backend_tls, client_certificate},
    },
    proxy::Proxy,
};

/// A SPIFFE ID that no server has. Source of the domain: RFC 6761.
const NO_IDENTITY: &str = "spiffe://mesh.invalid/ns/none/sa/none";

/// Sets mutual TLS for endpoints that support it, unless a destination rule or a `BackendTLSPolicy` says otherwise.
pub(super) fn set(cluster: &mut Cluster, destination: &ClusterTarget<'_>, version: Version) {
    if destination.caller.is_refused {
        *cluster = without_endpoints(cluster);
        return;
    }
    let protocol = alpn(destination, version);
    let Some(settings) = &destination.policy.tls else {
        if let Some(policy) = backend_tls(destination.snapshot, destination.host, destination.port) {
            set_by_policy(cluster, destination, policy, protocol);
        } else if destination.snapshot.mesh_config.enable_auto_mtls != Some(false) {
            cluster.transport_socket_matches =
                auto_mtls(istio_mutual(destination, &ClientTlsSettings::default(), protocol));
        }
        return;
    };
    match settings.mode {
        ClientTlsMode::Disable => {}
        ClientTlsMode::IstioMutual => cluster.transport_socket = Some(istio_mutual(destination, settings, protocol)),
        ClientTlsMode::Simple | ClientTlsMode::Mutual => match credential(destination, settings) {
            Some(credential) => {
                let mut settings = ClientTlsSettings::clone(settings);
                // Source: Istio's `buildUpstreamTLSSettings`.
                if settings.subject_alt_names.is_empty() {
                    settings.subject_alt_names.clone_from(&destination.host.subject_alt_names);
                }
                cluster.transport_socket =
                    Some(tls::origination(&settings, credential, &destination.host.name, protocol));
            }
            None => *cluster = without_endpoints(cluster),
        },
    }
}

fn set_by_policy(cluster: &mut Cluster, destination: &ClusterTarget<'_>, policy: BackendTls<'_>, protocol: Protocol) {
    let ClusterTarget { snapshot, caller, host, .. } = destination;
    let BackendTls { sni, names, ca_certificates, .. } = policy;
    if ca_certificates.as_ref().is_some_and(Vec::is_empty) {
        *cluster = without_endpoints(cluster);
        return;
    }
    let certificate = client_certificate(snapshot, &caller.namespace, &caller.labels).map(|(id, _)| names::secret(&id));
    let settings = ClientTlsSettings { sni, subject_alt_names: names, ..ClientTlsSettings::default() };
    let credential = Credential { ca_certificates, certificate, ..Credential::default() };
    cluster.transport_socket = Some(tls::origination(&settings, credential, &host.name, protocol));
}

/// The protocol that the cluster offers by ALPN. It is TCP, which offers none, if the cluster's connections differ in
/// their protocol. A proxy then offers the protocol for which it opens each connection.
pub(super) fn alpn(destination: &ClusterTarget<'_>, version: Version) -> Protocol {
    version.protocol().filter(|_| destination.port.protocol != Protocol::Unknown).unwrap_or(Protocol::Tcp)
}

fn auto_mtls(mutual_tls: TransportSocket) -> Vec<TransportSocketMatch> {
    let entry = |name: &str, labels, socket| TransportSocketMatch {
        name: name.to_owned(),
        r#match: Some(labels),
        transport_socket: Some(socket),
    };
    vec![
        entry("tlsMode-istio", fields([("tlsMode", string_value("istio"))]), mutual_tls),
        entry("tlsMode-disabled", Struct::default(), tls::plain()),
    ]
}

fn istio_mutual(destination: &ClusterTarget<'_>, settings: &ClientTlsSettings, protocol: Protocol) -> TransportSocket {
    let ClusterTarget { host, port, trust_domain, .. } = destination;
    let ClientTlsSettings { subject_alt_names: names, sni, .. } = settings.clone();
    let identities = if names.is_empty() { endpoints::identities(host, trust_domain) } else { names };
    // A name that is no SPIFFE ID matches no certificate of the mesh, so it becomes an ID that no server has. Dropping
    // it could leave an empty list, which accepts more.
    let identity = |name: String| {
        if SpiffeId::parse(&name).is_ok() { resolve_alias(name, trust_domain) } else { NO_IDENTITY.to_owned() }
    };
    let identities: Vec<_> = identities.into_iter().map(identity).collect();
    // Without endpoints, their service accounts are not known yet. Accept any service account of the service's
    // namespace.
    let accept = if identities.is_empty() {
        let prefix = format!("spiffe://{trust_domain}/ns/{}/sa/", host.namespace());
        SanPolicy::Prefixes(destination.snapshot.mesh_config.with_aliases(vec![prefix], trust_domain))
    } else {
        SanPolicy::OneOf(destination.snapshot.mesh_config.with_aliases(identities, trust_domain))
    };
    let sni = if sni.is_empty() { server_name(port, destination.subset_name(), &host.name) } else { sni };
    let secrets = MeshSecrets { directory: destination.caller.secrets_dir.as_deref(), peer: None };
    tls::upstream(&accept, sni, protocol, secrets)
}

/// A SPIFFE ID as configuration names it, in which `cluster.local` means our own trust domain, as in Istio.
fn resolve_alias(uri: String, own: &TrustDomain) -> String {
    uri.strip_prefix("spiffe://cluster.local/").map(|path| format!("spiffe://{own}/{path}")).unwrap_or(uri)
}

/// What the caller gets of the secret that `settings` name. `None` if it lacks what the mode needs.
fn credential(destination: &ClusterTarget<'_>, settings: &ClientTlsSettings) -> Option<Credential> {
    let ClusterTarget { snapshot, caller, .. } = destination;
    if let Some(id) = &destination.policy.tls_secret {
        let secret = snapshot.secret(&id.namespace, &id.name)?;
        let certificate = secret.certificate().map(|_| names::secret(id));
        return Some(Credential { ca_certificates: secret.ca_certificates(), crls: secret.crls(), certificate });
    }
    let name = &settings.credential_name;
    if name.is_empty() {
        return Some(Credential::default());
    }
    let [separate, named] = [&format!("{name}-cacert"), name].map(|name| snapshot.secret(&caller.namespace, name));
    let trusted = [separate, named].into_iter().flatten().find(|secret| secret.ca_certificates().is_some());
    let is_mutual = settings.mode == ClientTlsMode::Mutual;
    let is_complete = if is_mutual {
        caller.gets_keys && named.and_then(Secret::certificate).is_some()
    } else {
        trusted.is_some() || settings.insecure_skip_verify
    };
    is_complete.then(|| Credential {
        ca_certificates: trusted.and_then(Secret::ca_certificates),
        crls: trusted.and_then(Secret::crls),
        certificate: is_mutual.then(|| name.clone()),
    })
}

fn without_endpoints(cluster: &Cluster) -> Cluster {
    Cluster {
        name: cluster.name.clone(),
        metadata: cluster.metadata.clone(),
        cluster_discovery_type: Some(ClusterDiscoveryType::Type(DiscoveryType::Static.into())),
        ..Default::default()
    }
}

/// The client certificates that the clusters of `proxy` refer to.
pub(crate) fn secrets(mesh: &Mesh, proxy: &Proxy) -> Vec<WireSecret> {
    let named = mesh.destination_rules.client_certificates(proxy).into_iter();
    let of_rules = named.filter_map(|name| Some((name.to_owned(), mesh.snapshot.secret(&proxy.namespace, name)?)));
    let of_gateway = client_certificate(&mesh.snapshot, &proxy.namespace, &proxy.labels);
    let compile = |(name, secret): (String, &Secret)| tls::certificate_secret(&name, secret);
    of_rules.chain(of_gateway.map(|(id, secret)| (names::secret(&id), secret))).filter_map(compile).collect()
}
