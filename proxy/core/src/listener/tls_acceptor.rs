//! Downstream TLS, as a listener's TLS contexts configure it.

use std::{io, sync::Arc};

use codecs::ReadAhead;
use filters::{ClientCertificate, TlsSession};
use telemetry::peer_metadata;
use tls::{ClientAuth, SessionCache};
use tokio::net::TcpStream;
use tokio_rustls::{
    LazyConfigAcceptor,
    rustls::{
        CertificateError, DistinguishedName, Error, ServerConfig, SignatureAlgorithm,
        client::verify_server_name,
        pki_types::{CertificateDer, UnixTime},
        server::{
            Acceptor, ClientHello, NoServerSessionStorage, ParsedCertificate, ResolvesServerCert,
            danger::{ClientCertVerified, ClientCertVerifier},
        },
        sign::CertifiedKey,
    },
    server::TlsStream,
};
use types::sidecar_protocol::{HALF_CLOSE_HTTP1_ALPN, MULTIPLEXED_HTTP1_ALPN};
use xds::{ClientValidation, DownstreamTls, EdgeTls, SecretContent};

use super::current_secret::CurrentSecret;
use crate::{instance_check, reauthentication, tls_files::TlsFiles, worker::ProxyShared};

/// The server side of one TLS context.
pub(super) struct TlsServer {
    config: Arc<ServerConfig>,
    /// One configuration for each internal ALPN protocol of our proxies, by precedence. Empty without the mesh's mTLS.
    internal: Vec<Arc<ServerConfig>>,
    /// The TLS sessions for resumption. Only TCP connections from our proxies resume, because they cannot be pooled as
    /// HTTP connections are.
    sessions: SessionCache<ServerConfig>,
    /// Verifies the certificates of clients outside the mesh, if the TLS context validates them.
    clients: Option<Arc<EdgeClientVerifier>>,
    /// The files of its certificates and of its clients' CAs.
    files: Vec<Arc<TlsFiles<SecretContent>>>,
}

impl TlsServer {
    pub(super) fn new(context: &DownstreamTls, shared: &Arc<ProxyShared>) -> Self {
        let validation = if let DownstreamTls::Edge(edge) = context { edge.clients.as_ref() } else { None };
        let clients = validation.map(|validation| {
            let ca_certificates = CurrentSecret::new(&validation.ca_certificates, shared);
            Arc::new(EdgeClientVerifier { ca_certificates, validation: validation.clone() })
        });
        let sessions = SessionCache::default();
        match context {
            DownstreamTls::Mesh { require_client_certificate, alpn, peers } => {
                let config = |auth, alpn: &[&[u8]]| {
                    let expected = tls::ExpectedPeer::Workloads(peers.expect().into());
                    tls::server_config(&shared.credentials, auth, expected, alpn)
                };
                let auth = if *require_client_certificate { ClientAuth::Required } else { ClientAuth::Optional };
                let mut alpn: Vec<&[u8]> = alpn.iter().map(Vec::as_slice).collect();
                if alpn.contains(&&b"h2"[..]) {
                    // Multiplexed HTTP/1.1 goes first, because the server's ALPN order decides, and a caller also
                    // offers `http/1.1`.
                    alpn.insert(0, MULTIPLEXED_HTTP1_ALPN);
                }
                if let Some(http1) = alpn.iter().position(|one| *one == b"http/1.1").filter(|_| !shared.is_gateway) {
                    alpn.insert(http1, HALF_CLOSE_HTTP1_ALPN);
                }
                let after_metadata: Vec<_> = alpn.iter().copied().map(peer_metadata::alpn_before).collect();
                alpn.splice(..0, after_metadata.iter().map(Vec::as_slice));
                // An Istio sidecar that treats the port as TCP offers no version of HTTP.
                if !alpn.is_empty() {
                    alpn.push(b"istio");
                }
                let internal =
                    [reauthentication::ALPN, peer_metadata::ALPN].map(|one| config(ClientAuth::Required, &[one]));
                Self { config: config(auth, &alpn), internal: internal.into(), sessions, clients, files: Vec::new() }
            }
            DownstreamTls::Edge(edge) => {
                let certificates: Vec<_> =
                    edge.certificates.iter().map(|source| CurrentSecret::new(source, shared)).collect();
                let secrets = certificates.iter().chain(clients.as_ref().map(|clients| &clients.ca_certificates));
                let files = secrets.filter_map(CurrentSecret::files).cloned().collect();
                let config = Arc::new(edge_config(edge, certificates, clients.clone()));
                Self { config, internal: Vec::new(), sessions, clients, files }
            }
        }
    }

    /// Performs the handshake. Internal protocols have configurations of their own: a server with any ALPN protocol
    /// rejects the clients that offer only others.
    pub(super) async fn accept(
        &self,
        stream: TcpStream,
        shared: &ProxyShared,
    ) -> io::Result<(TlsStream<ReadAhead>, Option<TlsSession>)> {
        // The callbacks of rustls cannot wait for a file. They fail the handshake if they lack its content.
        for files in &self.files {
            // Boxed, so that the future of every connection does not grow by it.
            let _logged = Box::pin(files.content()).await;
        }
        let mut stream = ReadAhead::new(stream);
        stream.ignores_reset_on_write = true;
        let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        instance_check::check(start.client_hello().alpn().into_iter().flatten(), &shared.own_name)?;
        let is_offered = |config: &&Arc<ServerConfig>| {
            start.client_hello().alpn().is_some_and(|mut all| all.any(|one| one == config.alpn_protocols[0]))
        };
        let config = match self.internal.iter().find(is_offered) {
            Some(tcp) if tcp.alpn_protocols[0] == peer_metadata::ALPN => {
                self.sessions.server_config(tcp, &shared.credentials)
            }
            other => other.unwrap_or(&self.config).clone(),
        };
        // A connection of rustls does not tell which certificate it has presented.
        let certificate = config.cert_resolver.resolve(start.client_hello());
        let mut accepted = start.into_stream(config).await?;
        accepted.get_mut().0.ignores_reset_on_write = false;
        let (_, connection) = accepted.get_ref();
        let session = certificate.and_then(|certificate| {
            let cipher_suite = connection.negotiated_cipher_suite()?.suite();
            Some(TlsSession { version: connection.protocol_version()?, cipher_suite, certificate })
        });
        Ok((accepted, session))
    }

    /// The CAs and CRLs of clients outside the mesh, if they are in files.
    pub(super) fn ca_files(&self) -> Option<&Arc<TlsFiles<SecretContent>>> {
        self.clients.as_ref()?.ca_certificates.files()
    }

    /// Whether the current CAs and CRLs accept what a client outside the mesh has presented at the time of `handshake`.
    pub(super) fn accepts_edge_client(&self, certificate: Option<&ClientCertificate>, handshake: UnixTime) -> bool {
        self.clients.as_ref().is_none_or(|verifier| match certificate.map(ClientCertificate::chain) {
            Some((leaf, intermediates)) => verifier.verify_client_cert(leaf, intermediates, handshake).is_ok(),
            None => !verifier.validation.is_required,
        })
    }
}

fn edge_config(
    context: &EdgeTls,
    certificates: Vec<CurrentSecret>,
    clients: Option<Arc<EdgeClientVerifier>>,
) -> ServerConfig {
    let builder = ServerConfig::builder_with_provider(context.parameters.provider())
        .with_protocol_versions(&context.parameters.versions())
        .expect("the parameters leave a curve, and a cipher suite of each version");
    let builder = match clients {
        None => builder.with_no_client_auth(),
        Some(verifier) => builder.with_client_cert_verifier(verifier),
    };
    let mut config = builder.with_cert_resolver(Arc::new(CertificateResolver(certificates)));
    config.alpn_protocols.clone_from(&context.alpn);
    if context.clients.is_some() {
        // A resumed session would not be checked against the current CAs.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
    }
    config
}

/// Selects the certificate that the proxy presents.
#[derive(Debug)]
struct CertificateResolver(Vec<CurrentSecret>);

impl ResolvesServerCert for CertificateResolver {
    /// Prefers a certificate that the client can verify, then one for its SNI, then ECDSA over RSA, which is slower.
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let all = self.0.iter().filter_map(|secret| match secret.content()? {
            SecretContent::Certificate(certificate) => Some(certificate),
            SecretContent::CaCertificates(_)
            | SecretContent::Federated(_)
            | SecretContent::ExternalCas(_)
            | SecretContent::ApiClients(_) => None,
        });
        let rank = |certificate: &CertifiedKey| {
            let is_usable = certificate.key.choose_scheme(hello.signature_schemes()).is_some();
            let has_name = hello.server_name().is_some_and(|name| is_valid_for(certificate, name));
            (!is_usable, !has_name, certificate.key.algorithm() == SignatureAlgorithm::RSA)
        };
        all.min_by(|left, right| rank(left).cmp(&rank(right)))
    }
}

fn is_valid_for(certificate: &CertifiedKey, name: &str) -> bool {
    let parsed = certificate.end_entity_cert().and_then(ParsedCertificate::try_from);
    matches!((parsed, name.try_into()), (Ok(parsed), Ok(name)) if verify_server_name(&parsed, &name).is_ok())
}

/// Checks the certificates of clients.
#[derive(Debug)]
struct EdgeClientVerifier {
    ca_certificates: CurrentSecret,
    validation: ClientValidation,
}

impl ClientCertVerifier for EdgeClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.validation.is_required
    }

    /// The handshake names no CAs, since these can change.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if self.validation.accepts_untrusted {
            return Ok(ClientCertVerified::assertion());
        }
        if !ClientCertificate::new(&[end_entity.clone().into_owned()])
            .is_some_and(|presented| self.validation.matches(&presented))
        {
            return Err(CertificateError::ApplicationVerificationFailure.into());
        }
        match self.ca_certificates.content() {
            Some(SecretContent::CaCertificates(verifier)) => {
                verifier.verify_client_cert(end_entity, intermediates, now)
            }
            _ => Err(Error::General("the client CA certificates are not loaded yet".to_owned())),
        }
    }

    tls::verify_handshake_signatures!();
}
