//! TLS contexts: which certificate the proxy presents, and which peers it accepts.
//!
//! - A context refers to certificates by name. `default` is the proxy's own certificate and `ROOTCA` the roots of the
//!   mesh. The proxy always has both.
//! - A downstream context may name any other certificate, which then comes by SDS or from a file, as do the CA
//!   certificates that verify its clients. These certificates carry no mesh identity.

use std::{
    mem,
    path::{Path, PathBuf},
    sync::Arc,
};

use filters::protobuf::{XdsError, file, flag, inline, reject_unread_fields, unpack};
use prost::{Message, Name};
use proto::envoy::{
    config::core::v3::{TransportSocket, config_source::ConfigSourceSpecifier, transport_socket::ConfigType},
    extensions::transport_sockets::{
        raw_buffer::v3::RawBuffer,
        tls::v3::{
            CertificateValidationContext, CommonTlsContext, DownstreamTlsContext, SdsSecretConfig,
            SubjectAltNameMatcher, TlsParameters, UpstreamTlsContext, common_tls_context::ValidationContextType,
            subject_alt_name_matcher::SanType,
        },
    },
    r#type::matcher::v3::string_matcher::MatchPattern,
};
use tls::web::ServerVerification;
use types::{SpiffeId, names::ROOTS_SECRET};

use super::{EdgeTls, secret::federated_domain};

const OWN_CERTIFICATE: &str = "default";
/// The file in which Envoy finds the CA certificates that its host trusts.
pub const SYSTEM_ROOTS: &str = "/etc/ssl/certs/ca-certificates.crt";

/// The upstream transport socket.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Transport {
    /// Without TLS.
    Plain,
    /// Mutual TLS within the mesh.
    Tls(Box<UpstreamTls>),
    /// TLS origination to a server outside the mesh.
    Origination(Box<TlsOrigination>),
}

impl Transport {
    /// The secret with the trust bundle of the endpoint's trust domain, if it is in another cluster.
    pub fn federated_bundle(&self) -> Option<&Arc<str>> {
        if let Self::Tls(context) = self { context.peers.federated_bundle() } else { None }
    }
}

/// TLS origination to a server outside the mesh.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct TlsOrigination {
    /// The SNI.
    pub sni: Option<String>,
    /// The CAs that may have issued the server's certificate.
    pub verification: ServerVerification,
    /// The server's certificate must have one of these DNS or URI SANs. Empty: for the one in `sni`.
    pub names: Vec<String>,
    /// The files of the proxy's certificate and key.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// The secret with the proxy's certificate and key, instead of files.
    pub secret: Option<Arc<str>>,
    /// The file with revocation lists, if `verification` is a file.
    pub crls: Option<PathBuf>,
    /// The ALPN protocols that the proxy offers.
    pub alpn: Vec<Vec<u8>>,
}

/// Upstream mutual TLS.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct UpstreamTls {
    /// The SNI.
    pub sni: Option<String>,
    /// The identities that an endpoint may have.
    pub peers: PeerMatcher,
    /// The ALPN protocols that the proxy offers.
    pub alpn: Vec<Vec<u8>>,
}

/// Downstream TLS.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum DownstreamTls {
    /// With the proxy's own certificate. A client with a certificate must be one of `peers`.
    Mesh {
        /// Whether a client without one is rejected.
        require_client_certificate: bool,
        /// The identities that clients may have.
        peers: PeerMatcher,
        /// The ALPN protocols that the proxy accepts.
        alpn: Vec<Vec<u8>>,
    },
    /// With a certificate that carries no mesh identity.
    Edge(Box<EdgeTls>),
}

impl DownstreamTls {
    /// The identities that clients may have. `None` if their certificates carry no mesh identity.
    pub fn peers(&self) -> Option<&PeerMatcher> {
        if let Self::Mesh { peers, .. } = self { Some(peers) } else { None }
    }
}

/// The certificate that the proxy presents.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Certificate {
    /// The proxy's own, which carries its mesh identity.
    Own,
    /// The secret of this name.
    Secret(Arc<str>),
}

/// The identities that are accepted.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum PeerMatcher {
    /// Every identity of the trust domain.
    Any,
    /// Exactly these.
    OneOf(Vec<SpiffeId>),
    /// SPIFFE IDs with one of these prefixes.
    Prefixes(Vec<String>),
    /// Identities of another trust domain.
    Federated {
        /// The secret with its trust bundle, `spiffe://TRUST_DOMAIN`.
        roots: Arc<str>,
        /// Which identities of that trust domain.
        among: Box<Self>,
    },
}

impl PeerMatcher {
    /// Whether `peer` is one of them.
    pub fn accept(&self, peer: &SpiffeId) -> bool {
        match self {
            Self::Any => true,
            Self::OneOf(peers) => peers.contains(peer),
            Self::Prefixes(prefixes) => prefixes.iter().any(|prefix| peer.to_string().starts_with(prefix)),
            Self::Federated { roots, among } => {
                federated_domain(roots) == Some(peer.trust_domain().as_str()) && among.accept(peer)
            }
        }
    }

    /// The check during the handshake. [`Self::accept`] decides the rest.
    pub fn expect(&self) -> tls::ExpectedPeer {
        match self {
            Self::Any => tls::ExpectedPeer::OwnTrustDomain,
            Self::Prefixes(_) => tls::ExpectedPeer::OrExternal(tls::ExpectedPeer::OwnTrustDomain.into()),
            Self::OneOf(peers) => tls::ExpectedPeer::OrExternal(tls::ExpectedPeer::OneOf(peers.clone()).into()),
            Self::Federated { .. } => tls::ExpectedPeer::AnyTrustDomain,
        }
    }

    /// The secret with their trust bundle, if they are of another trust domain.
    pub fn federated_bundle(&self) -> Option<&Arc<str>> {
        if let Self::Federated { roots, .. } = self { Some(roots) } else { None }
    }
}

/// The TLS context of a transport socket. `None` is plaintext.
fn tls_context<M: Message + Default + Name>(socket: TransportSocket) -> Result<Option<M>, XdsError> {
    match socket.config_type {
        Some(ConfigType::TypedConfig(config)) if unpack::<RawBuffer>(&config).is_ok() => Ok(None),
        Some(ConfigType::TypedConfig(config)) => unpack(&config).map(Some),
        None if socket.name == "envoy.transport_sockets.raw_buffer" => Ok(None),
        None => Err(XdsError::Unsupported(format!("transport socket {:?}", socket.name))),
    }
}

/// Parses an upstream transport socket.
pub(crate) fn upstream(socket: TransportSocket) -> Result<Transport, XdsError> {
    let Some(mut context) = tls_context::<UpstreamTlsContext>(socket)? else { return Ok(Transport::Plain) };
    if context.common_tls_context.as_ref().is_some_and(is_origination) {
        return origination(context).map(Box::new).map(Transport::Origination);
    }
    // This proxy resumes no session within the mesh.
    context.max_session_keys = None;
    let common = common(context.common_tls_context.take().ok_or(XdsError::Missing("common_tls_context"))?)?;
    if let Certificate::Secret(name) = common.certificate {
        return Err(XdsError::Unsupported(format!("upstream certificate {name:?}, other than \"default\",")));
    }
    let peers = match common.validation {
        None => PeerMatcher::Any,
        Some(Validation::Mesh(peers)) => peers,
        Some(Validation::Secret(name)) => {
            return Err(XdsError::Unsupported(format!("upstream validation context {name:?}")));
        }
    };
    let sni = Some(mem::take(&mut context.sni)).filter(|sni| !sni.is_empty());
    reject_unread_fields(&context)?;
    Ok(Transport::Tls(Box::new(UpstreamTls { sni, peers, alpn: common.alpn })))
}

/// Whether a context is for servers outside the mesh: it does not refer to the certificates of the mesh.
fn is_origination(common: &CommonTlsContext) -> bool {
    let by_file = matches!(common.validation_context_type, None | Some(ValidationContextType::ValidationContext(_)));
    by_file && common.tls_certificate_sds_secret_configs.iter().all(|secret| secret.sds_config.is_some())
}

fn origination(mut context: UpstreamTlsContext) -> Result<TlsOrigination, XdsError> {
    let mut common = context.common_tls_context.take().unwrap_or_default();
    let mut certificates = mem::take(&mut common.tls_certificates);
    let identity = certificates.pop().map(|mut certificate| {
        let files = (
            file("certificate_chain", certificate.certificate_chain.take())?,
            file("private_key", certificate.private_key.take())?,
        );
        reject_unread_fields(&certificate)?;
        Ok::<_, XdsError>(files)
    });
    if !certificates.is_empty() {
        return Err(XdsError::Unsupported("more than one certificate in a TLS context".to_owned()));
    }
    let secret = match common.tls_certificate_sds_secret_configs.pop().map(certificate).transpose()? {
        Some(Certificate::Secret(name)) => Some(name),
        Some(Certificate::Own) | None => None,
    };
    let ((verification, crls), names) = match common.validation_context_type.take() {
        Some(ValidationContextType::ValidationContext(mut validation)) => {
            let verification = verification(&mut validation)?;
            let names = mem::take(&mut validation.match_typed_subject_alt_names);
            reject_unread_fields(&validation)?;
            (verification, names.into_iter().map(server_name).collect::<Result<_, _>>()?)
        }
        _ => ((ServerVerification::Insecure, None), Vec::new()),
    };
    check_versions(common.tls_params.take())?;
    let origination = TlsOrigination {
        sni: Some(mem::take(&mut context.sni)).filter(|sni| !sni.is_empty()),
        verification,
        names,
        secret,
        crls,
        identity: identity.transpose()?,
        alpn: mem::take(&mut common.alpn_protocols).into_iter().map(String::into_bytes).collect(),
    };
    reject_unread_fields(&common)?;
    reject_unread_fields(&context)?;
    Ok(origination)
}

/// The CA certificates that verify servers, and the file with their revocation lists.
fn verification(wire: &mut CertificateValidationContext) -> Result<(ServerVerification, Option<PathBuf>), XdsError> {
    let roots = wire.trusted_ca.take();
    let crls = wire.crl.take();
    // The proxy checks only leaf certificates against the CRLs.
    wire.only_verify_leaf_cert_crl = false;
    let Ok(path) = file("trusted_ca", roots.clone()) else {
        let ca_certificates = inline("trusted_ca", roots)?.into();
        let crls = inline("crl", crls)?.into();
        return Ok((ServerVerification::Pem { ca_certificates, crls }, None));
    };
    let crls = crls.map(|crls| file("crl", Some(crls))).transpose()?;
    Ok((
        if path == Path::new(SYSTEM_ROOTS) && crls.is_none() {
            ServerVerification::System
        } else {
            ServerVerification::File(path)
        },
        crls,
    ))
}

fn server_name(name: SubjectAltNameMatcher) -> Result<String, XdsError> {
    match name.matcher.and_then(|matcher| matcher.match_pattern) {
        Some(MatchPattern::Exact(text)) if name.san_type == i32::from(SanType::Dns) => Ok(text),
        Some(MatchPattern::Exact(text)) if name.san_type == i32::from(SanType::Uri) && text.contains("://") => Ok(text),
        _ => Err(XdsError::Unsupported("a subject alternative name other than an exact DNS name or URI".to_owned())),
    }
}

/// Parses a downstream transport socket. `None` is plaintext.
pub(crate) fn downstream(socket: Option<TransportSocket>) -> Result<Option<DownstreamTls>, XdsError> {
    let Some(mut context) = socket.map(tls_context::<DownstreamTlsContext>).transpose()?.flatten() else {
        return Ok(None);
    };
    let mut wire = context.common_tls_context.take().ok_or(XdsError::Missing("common_tls_context"))?;
    let require_client_certificate = flag(context.require_client_certificate.take());
    reject_unread_fields(&context)?;
    if EdgeTls::applies_to(&wire) {
        return Ok(Some(DownstreamTls::Edge(Box::new(EdgeTls::compile(wire, require_client_certificate)?))));
    }
    // Cipher suites apply only up to TLS 1.2, which the proxy never uses within the mesh.
    wire.tls_params.get_or_insert_default().cipher_suites.clear();
    let common = common(wire)?;
    let peers = match common.validation {
        None => PeerMatcher::Any,
        Some(Validation::Mesh(peers)) => peers,
        Some(Validation::Secret(name)) => {
            return Err(XdsError::Unsupported(format!("validation context {name:?} with the proxy's own certificate")));
        }
    };
    Ok(Some(DownstreamTls::Mesh { require_client_certificate, peers, alpn: common.alpn }))
}

struct CommonContext {
    certificate: Certificate,
    validation: Option<Validation>,
    alpn: Vec<Vec<u8>>,
}

/// The CA certificates that verify the peer.
enum Validation {
    Mesh(PeerMatcher),
    /// The CA certificates in the secret with this name.
    Secret(Arc<str>),
}

fn common(mut wire: CommonTlsContext) -> Result<CommonContext, XdsError> {
    check_versions(wire.tls_params.take())?;
    let mut certificates = mem::take(&mut wire.tls_certificate_sds_secret_configs);
    let certificate = certificates.pop().map_or(Ok(Certificate::Own), certificate)?;
    if !certificates.is_empty() {
        return Err(XdsError::Unsupported("more than one certificate in a TLS context".to_owned()));
    }
    let validation = match wire.validation_context_type.take() {
        None => None,
        Some(ValidationContextType::ValidationContextSdsSecretConfig(secret)) => Some(validation(secret)?),
        Some(ValidationContextType::CombinedValidationContext(mut combined)) => {
            let secret = combined.validation_context_sds_secret_config.take();
            let secret = validation(secret.ok_or(XdsError::Missing("validation_context_sds_secret_config"))?)?;
            let peers = peers(combined.default_validation_context.take().unwrap_or_default())?;
            reject_unread_fields(&combined)?;
            match secret {
                Validation::Mesh(_) => Some(Validation::Mesh(peers)),
                Validation::Secret(roots) if federated_domain(&roots).is_some() => {
                    Some(Validation::Mesh(PeerMatcher::Federated { roots, among: Box::new(peers) }))
                }
                Validation::Secret(_) if peers == PeerMatcher::Any => Some(secret),
                Validation::Secret(name) => {
                    return Err(XdsError::Unsupported(format!(
                        "subject alternative names together with the validation context {name:?}"
                    )));
                }
            }
        }
        Some(_) => return Err(XdsError::Unsupported("a validation context other than ROOTCA".to_owned())),
    };
    let alpn = wire.alpn_protocols.drain(..).map(String::into_bytes).collect();
    reject_unread_fields(&wire)?;
    Ok(CommonContext { certificate, validation, alpn })
}

/// The proxy speaks TLS 1.3, so the context must allow it.
fn check_versions(parameters: Option<TlsParameters>) -> Result<(), XdsError> {
    let mut parameters = parameters.unwrap_or_default();
    let min = mem::take(&mut parameters.tls_minimum_protocol_version);
    let max = mem::take(&mut parameters.tls_maximum_protocol_version);
    if !matches!(min, 0 | 3 | 4) || !matches!(max, 0 | 4) {
        return Err(XdsError::Unsupported("TlsParameters without TLS 1.3".to_owned()));
    }
    reject_unread_fields(&parameters)
}

fn certificate(secret: SdsSecretConfig) -> Result<Certificate, XdsError> {
    match secret.sds_config.map(|source| source.config_source_specifier) {
        None if secret.name == OWN_CERTIFICATE => Ok(Certificate::Own),
        None => Err(XdsError::Unsupported(format!("static certificate {:?}, other than \"default\",", secret.name))),
        Some(Some(ConfigSourceSpecifier::Ads(_))) => Ok(Certificate::Secret(secret.name.into())),
        Some(_) => Err(XdsError::Unsupported(format!("certificate {:?} from a source other than ADS", secret.name))),
    }
}

fn validation(secret: SdsSecretConfig) -> Result<Validation, XdsError> {
    match secret.sds_config.map(|source| source.config_source_specifier) {
        None if secret.name == ROOTS_SECRET => Ok(Validation::Mesh(PeerMatcher::Any)),
        Some(Some(ConfigSourceSpecifier::Ads(_))) => Ok(Validation::Secret(secret.name.into())),
        _ => Err(XdsError::Unsupported(format!(
            "validation context {:?}, other than static \"ROOTCA\" or one from ADS,",
            secret.name
        ))),
    }
}

fn peers(mut wire: CertificateValidationContext) -> Result<PeerMatcher, XdsError> {
    let mut exact = Vec::with_capacity(wire.match_typed_subject_alt_names.len());
    let mut prefixes = Vec::new();
    for name in mem::take(&mut wire.match_typed_subject_alt_names) {
        let pattern = name.matcher.and_then(|matcher| matcher.match_pattern);
        match pattern.filter(|_| name.san_type == i32::from(SanType::Uri)) {
            Some(MatchPattern::Exact(uri)) => {
                let id =
                    SpiffeId::parse(&uri).map_err(|error| XdsError::invalid("match_typed_subject_alt_names", error))?;
                exact.push(id);
            }
            Some(MatchPattern::Prefix(prefix)) => prefixes.push(prefix),
            _ => return Err(XdsError::Unsupported("a subject alternative name other than a URI".to_owned())),
        }
    }
    reject_unread_fields(&wire)?;
    exact.sort();
    exact.dedup();
    match (exact.is_empty(), prefixes.is_empty()) {
        (true, true) => Ok(PeerMatcher::Any),
        (false, true) => Ok(PeerMatcher::OneOf(exact)),
        (true, false) => Ok(PeerMatcher::Prefixes(prefixes)),
        (false, false) => Err(XdsError::Unsupported("both exact subject alternative names and prefixes".to_owned())),
    }
}
