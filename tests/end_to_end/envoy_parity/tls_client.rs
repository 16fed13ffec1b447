//! The TLS handshake of a case. The client accepts every server, and the outcome names the certificate that it
//! presented.

use std::{collections::BTreeMap, sync::Arc};

use tokio::net::TcpStream;
use tokio_rustls::{
    TlsConnector,
    client::TlsStream,
    rustls::{
        ClientConfig, DigitallySignedStruct, Error, SignatureScheme,
        client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        pki_types::{CertificateDer, ServerName, UnixTime},
        version::{TLS12, TLS13},
    },
};

use super::{case::Case, certificates};

/// The connection, and what the handshake negotiated, as headers.
pub(super) async fn connect(
    case: &Case,
    stream: TcpStream,
) -> Option<(TlsStream<TcpStream>, BTreeMap<String, String>)> {
    let name = ServerName::try_from(case.option("sni").unwrap_or(&case.host).to_owned()).unwrap();
    let stream = TlsConnector::from(Arc::new(config(case))).connect(name, stream).await.ok()?;
    let (_, session) = stream.get_ref();
    let version = if session.protocol_version()? == TLS13.version { "1.3" } else { "1.2" };
    let negotiated = [("tls", version), ("cert", certificates::name_of(&session.peer_certificates()?[0]))];
    Some((stream, negotiated.map(|(name, value)| (name.to_owned(), value.to_owned())).into()))
}

fn config(case: &Case) -> ClientConfig {
    let offers = |option: &str, name: &str| case.option(option).is_none_or(|part| name.contains(part));
    let mut provider = Arc::unwrap_or_clone(tls::provider());
    provider.cipher_suites.retain(|suite| offers("cipher", &format!("{:?}", suite.suite())));
    provider.kx_groups.retain(|group| offers("curve", &format!("{:?}", group.name())));
    let versions = [("1.3", &TLS13), ("1.2", &TLS12)].into_iter().filter(|(name, _)| offers("tls", name));
    let versions: Vec<_> = versions.map(|(_, version)| version).collect();
    let builder = ClientConfig::builder_with_provider(provider.into()).with_protocol_versions(&versions).unwrap();
    let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(NoCertificateVerification));
    let mut config = match case.option("cert") {
        Some(name) => builder.with_client_cert_resolver(certificates::identity(name)),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![if case.is_http2() { "h2" } else { "http/1.1" }.into()];
    config
}

#[derive(Debug)]
struct NoCertificateVerification;

type Signature = Result<HandshakeSignatureValid, Error>;

impl ServerCertVerifier for NoCertificateVerification {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(&self, _: &[u8], _: &CertificateDer<'_>, _: &DigitallySignedStruct) -> Signature {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(&self, _: &[u8], _: &CertificateDer<'_>, _: &DigitallySignedStruct) -> Signature {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        tls::provider().signature_verification_algorithms.supported_schemes()
    }
}
