//! Mutual TLS between workloads, for both sides of a connection.
//!
//! - A client checks the SPIFFE ID of the server, not its host name. A server accepts every workload of the trust
//!   domain.
//! - Certificates are the proxy's own secrets `default` and `ROOTCA`. They are never in the store.

mod server;

use proto::envoy::{
    config::core::v3::{
        ApiVersion, ConfigSource, DataSource, PathConfigSource, TransportSocket, TypedExtensionConfig,
        WatchedDirectory, config_source::ConfigSourceSpecifier, data_source,
    },
    extensions::transport_sockets::{
        raw_buffer::v3::RawBuffer,
        tls::v3::{
            CertificateValidationContext, CommonTlsContext, SdsSecretConfig, Secret, SpiffeCertValidatorConfig,
            SubjectAltNameMatcher, TlsCertificate, TlsParameters, UpstreamTlsContext,
            common_tls_context::{CombinedCertificateValidationContext, ValidationContextType},
            secret, spiffe_cert_validator_config,
            subject_alt_name_matcher::SanType,
            tls_parameters::TlsProtocol,
        },
    },
    r#type::matcher::v3::StringMatcher,
};
use resources::{
    Protocol,
    kinds::{
        destination_rule::{ClientTlsMode, ClientTlsSettings},
        secret::{Certificate, Secret as StoredSecret},
    },
};
use types::{
    SYSTEM_NAMESPACE, ServiceAccount,
    names::{ROOTS_SECRET, STORE_SNI},
};

use super::wire::{any, exact_matcher, from_ads, inline, number, prefix_matcher, transport_socket};
use crate::mesh::Peer;

pub(super) use server::{downstream, identities_outside};

/// The secret with the proxy's certificate and key.
const CERTIFICATE: &str = "default";
/// The system trust store on most Linux distributions. Our proxy maps this path to its host's store, wherever that is.
const SYSTEM_ROOTS: &str = "/etc/ssl/certs/ca-certificates.crt";

/// Where a proxy finds the secrets for mutual TLS.
#[derive(Clone, Copy, Default)]
pub(crate) struct MeshSecrets<'a> {
    /// The directory with the files of an Envoy's certificate and of the mesh's roots.
    pub(crate) directory: Option<&'a str>,
    /// The trust domain of a peer cluster, whose trust bundle replaces the mesh's roots.
    pub(crate) peer: Option<&'a str>,
}

/// The servers that a client accepts.
#[derive(Clone, Debug)]
pub(crate) enum SanPolicy {
    /// Servers with one of these SPIFFE IDs.
    OneOf(Vec<String>),
    /// Servers whose SPIFFE ID has one of these prefixes.
    Prefixes(Vec<String>),
}

impl SanPolicy {
    /// Whether a server of the control plane is among the accepted servers, in any trust domain.
    fn accepts_control_plane(&self) -> bool {
        let of_server = format!("ns/{SYSTEM_NAMESPACE}/sa/{}", ServiceAccount::server());
        let (Self::OneOf(uris) | Self::Prefixes(uris)) = self;
        let mut paths = uris.iter().map(|uri| uri.splitn(4, '/').nth(3).unwrap_or_default());
        paths.any(|path| path == of_server || (matches!(self, Self::Prefixes(_)) && of_server.starts_with(path)))
    }
}

/// The upstream TLS context for the traffic of applications, with the proxy's own certificate.
///
/// With that certificate, the control plane port gives out certificates and secrets. An application must not get those
/// through a `ServiceEntry` for the port. So each connection that could reach the port has the SNI for which it serves
/// only the store.
pub(crate) fn upstream(
    accept: &SanPolicy,
    server_name: String,
    protocol: Protocol,
    secrets: MeshSecrets<'_>,
) -> TransportSocket {
    let mut sni = if accept.accepts_control_plane() { STORE_SNI.to_owned() } else { server_name };
    // The names of a subset and its host can add up to more than the longest valid SNI, and Envoy would reject the
    // cluster.
    sni.truncate(sni.floor_char_boundary(types::names::SNI_BYTES_MAX));
    let names = match accept {
        SanPolicy::OneOf(uris) => uris.iter().map(|uri| san(exact_matcher(uri))).collect(),
        SanPolicy::Prefixes(prefixes) => prefixes.iter().map(|prefix| san(prefix_matcher(prefix))).collect(),
    };
    let common_tls_context = Some(common(names, client_alpn(protocol), secrets));
    transport_socket(
        "envoy.transport_sockets.tls",
        // Session resumption is off, because Envoy does not verify the certificate of a resumed session again.
        &UpstreamTlsContext { common_tls_context, sni, max_session_keys: number(0), ..Default::default() },
    )
}

/// The credentials that a client takes from a `Secret` instead of from files.
#[derive(Default)]
pub(crate) struct Credential {
    /// The CA certificates that verify the server, as PEM.
    pub(crate) ca_certificates: Option<Vec<u8>>,
    pub(crate) crls: Option<Vec<u8>>,
    /// The name of the secret with the client certificate.
    pub(crate) certificate: Option<String>,
}

/// TLS origination to `host`, which is outside the mesh.
pub(crate) fn origination(
    settings: &ClientTlsSettings,
    credential: Credential,
    host: &str,
    protocol: Protocol,
) -> TransportSocket {
    // A wildcard host becomes a concrete name, for which a wildcard certificate is valid.
    let concrete = |name: &str| name.replacen('*', "any", 1);
    let host = concrete(host);
    let mut names = settings.subject_alt_names.clone();
    // Without `subjectAltNames`, the certificate must have the host or the `sni`. Istio accepts any name if there is an
    // `sni`.
    if names.is_empty() {
        names.push(host.clone());
        names.extend(Some(settings.sni.clone()).filter(|sni| !sni.is_empty() && *sni != host));
    }
    let typed = |name: String| {
        if name.contains("://") {
            san(exact_matcher(name))
        } else {
            SubjectAltNameMatcher {
                san_type: SanType::Dns.into(),
                ..san(exact_matcher(concrete(&name.to_ascii_lowercase())))
            }
        }
    };
    let roots = Some(&settings.ca_certificates).filter(|file| !file.is_empty()).map_or(SYSTEM_ROOTS, String::as_str);
    let crl = if settings.ca_crl.is_empty() { credential.crls.and_then(inline) } else { file_source(&settings.ca_crl) };
    let from_secret = |name: &String| by_ads(certificate_name(name));
    let validation = CertificateValidationContext {
        trusted_ca: credential.ca_certificates.map_or_else(|| file_source(roots), inline),
        only_verify_leaf_cert_crl: crl.is_some(),
        crl,
        match_typed_subject_alt_names: names.into_iter().map(typed).collect(),
        ..Default::default()
    };
    let certificate = TlsCertificate {
        certificate_chain: file_source(&settings.client_certificate),
        private_key: file_source(&settings.private_key),
        ..Default::default()
    };
    let has_files = settings.mode == ClientTlsMode::Mutual && !settings.private_key.is_empty();
    let common = CommonTlsContext {
        tls_params: Some(versions()),
        tls_certificates: has_files.then_some(certificate).into_iter().collect(),
        tls_certificate_sds_secret_configs: credential.certificate.iter().map(from_secret).collect(),
        alpn_protocols: client_alpn(protocol),
        validation_context_type: (!settings.insecure_skip_verify)
            .then_some(ValidationContextType::ValidationContext(validation)),
        ..Default::default()
    };
    let sni = if settings.sni.is_empty() { host } else { settings.sni.clone() };
    let context = UpstreamTlsContext { common_tls_context: Some(common), sni, ..Default::default() };
    transport_socket("envoy.transport_sockets.tls", &context)
}

fn client_alpn(protocol: Protocol) -> Vec<String> {
    let alpn: &[&str] = match protocol {
        Protocol::Http2 | Protocol::Grpc | Protocol::GrpcWeb => &["h2"],
        Protocol::Http | Protocol::Unknown => &["http/1.1"],
        Protocol::Tcp => &[],
    };
    alpn.iter().map(|&protocol| protocol.to_owned()).collect()
}

#[expect(clippy::unnecessary_wraps, reason = "every field that takes it is optional")]
fn file_source(path: &str) -> Option<DataSource> {
    Some(DataSource { specifier: Some(data_source::Specifier::Filename(path.to_owned())), ..Default::default() })
}

/// The SDS name of a `Secret`'s certificate. Source: Istio.
fn certificate_name(secret: &str) -> String {
    format!("kubernetes://{secret}")
}

fn ca_secret_name(secret: &str) -> String {
    format!("kubernetes://{secret}-cacert")
}

/// The certificate and private key of a `Secret`, both PEM. `None` if it lacks them.
pub(crate) fn certificate_secret(name: &str, secret: &StoredSecret) -> Option<Secret> {
    let Certificate { chain, key, .. } = secret.certificate()?;
    let certificate =
        TlsCertificate { certificate_chain: inline(chain), private_key: inline(key), ..Default::default() };
    Some(Secret { name: certificate_name(name), r#type: Some(secret::Type::TlsCertificate(certificate)) })
}

/// The roots of the mesh and the CRLs of its CAs, PEM.
pub fn roots_secret(roots: &str, crls: &str) -> Secret {
    let has_crls = !crls.is_empty();
    let context = CertificateValidationContext {
        trusted_ca: inline(roots.into()),
        crl: has_crls.then(|| inline(crls.into())).flatten(),
        // Only the leaf is checked against CRLs. Envoy would otherwise also need a CRL of each root CA, whose key is on
        // one member only or offline.
        only_verify_leaf_cert_crl: has_crls,
        ..Default::default()
    };
    Secret { name: ROOTS_SECRET.to_owned(), r#type: Some(secret::Type::ValidationContext(context)) }
}

/// The trust bundle and CRLs of a federated cluster. The secret is named after its trust domain, as in SPIRE.
/// `None` while its workloads are not trusted.
pub(crate) fn peer_bundle_secret(peer: &Peer) -> Option<Secret> {
    let bundle = peer.peering().for_workloads()?;
    Some(Secret { name: peer_bundle_name(peer.trust_domain().as_str()), ..roots_secret(bundle.roots, bundle.crls) })
}

/// The CAs outside the mesh, as a configuration of Envoy's SPIFFE certificate validator. `None` without any.
pub(crate) fn external_cas_secret(bundles: &[::tls::TrustBundle]) -> Option<Secret> {
    let trust_domains = bundles.iter().map(|bundle| spiffe_cert_validator_config::TrustDomain {
        name: bundle.trust_domain().to_string(),
        trust_bundle: inline(bundle.to_pem().into()),
        ..Default::default()
    });
    let config = SpiffeCertValidatorConfig { trust_domains: trust_domains.collect(), ..Default::default() };
    let validator =
        TypedExtensionConfig { name: "envoy.tls.cert_validator.spiffe".to_owned(), typed_config: Some(any(&config)) };
    let context = CertificateValidationContext { custom_validator_config: Some(validator), ..Default::default() };
    let name = xds::EXTERNAL_CAS_SECRET.to_owned();
    (!bundles.is_empty()).then_some(Secret { name, r#type: Some(secret::Type::ValidationContext(context)) })
}

fn peer_bundle_name(trust_domain: &str) -> String {
    format!("spiffe://{trust_domain}")
}

/// The CA certificates that verify clients, and their CRLs, PEM.
pub(crate) fn ca_secret(secret: &str, ca_certificates: Vec<u8>, crls: Option<Vec<u8>>) -> Secret {
    let context = CertificateValidationContext {
        trusted_ca: inline(ca_certificates),
        crl: crls.and_then(inline),
        ..Default::default()
    };
    Secret { name: ca_secret_name(secret), r#type: Some(secret::Type::ValidationContext(context)) }
}

/// No TLS.
pub(crate) fn plain() -> TransportSocket {
    transport_socket("envoy.transport_sockets.raw_buffer", &RawBuffer {})
}

/// The settings of both sides of mutual TLS. `names` are the accepted SPIFFE IDs of the other side.
fn common(
    names: Vec<SubjectAltNameMatcher>,
    alpn_protocols: Vec<String>,
    secrets: MeshSecrets<'_>,
) -> CommonTlsContext {
    // A secret without an SDS config source is read from the proxy's bootstrap configuration.
    let own = |name: &str| SdsSecretConfig {
        name: name.to_owned(),
        sds_config: secrets.directory.map(|directory| file(directory, name)),
    };
    let roots = secrets.peer.map_or_else(|| own(ROOTS_SECRET), |peer| by_ads(peer_bundle_name(peer)));
    let validation = CertificateValidationContext { match_typed_subject_alt_names: names, ..Default::default() };
    let combined = CombinedCertificateValidationContext {
        default_validation_context: Some(validation),
        validation_context_sds_secret_config: Some(roots),
        ..Default::default()
    };
    CommonTlsContext {
        tls_params: Some(versions()),
        tls_certificate_sds_secret_configs: vec![own(CERTIFICATE)],
        alpn_protocols,
        validation_context_type: Some(ValidationContextType::CombinedValidationContext(combined)),
        ..Default::default()
    }
}

/// As a client, Envoy uses at most TLS 1.2 by default.
fn versions() -> TlsParameters {
    TlsParameters {
        tls_minimum_protocol_version: TlsProtocol::TlSv12.into(),
        tls_maximum_protocol_version: TlsProtocol::TlSv13.into(),
        ..Default::default()
    }
}

/// The file `DIRECTORY/NAME.json`. Envoy watches the directory for rotations.
fn file(directory: &str, name: &str) -> ConfigSource {
    let source = PathConfigSource {
        path: format!("{directory}/{name}.json"),
        watched_directory: Some(WatchedDirectory { path: directory.to_owned(), ..Default::default() }),
        ..Default::default()
    };
    ConfigSource {
        resource_api_version: ApiVersion::V3.into(),
        config_source_specifier: Some(ConfigSourceSpecifier::PathConfigSource(source)),
        ..Default::default()
    }
}

fn by_ads(name: String) -> SdsSecretConfig {
    SdsSecretConfig { name, sds_config: Some(from_ads()) }
}

fn san(matcher: StringMatcher) -> SubjectAltNameMatcher {
    SubjectAltNameMatcher { san_type: SanType::Uri.into(), matcher: Some(matcher), ..Default::default() }
}
