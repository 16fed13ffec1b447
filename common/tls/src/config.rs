//! Configurations for `rustls` that read [`Credentials`] at each handshake.

use std::sync::Arc;

use rustls::{
    ClientConfig, ServerConfig, SignatureScheme,
    client::{ResolvesClientCert, Resumption},
    server::{ClientHello, NoServerSessionStorage, ResolvesServerCert},
    sign::CertifiedKey,
    version::TLS13,
};

use crate::{ClientAuth, Credentials, ExpectedPeer, provider, verifier::Verifier};

/// ALPN of gRPC and HTTP/2.
pub const H2: &[&[u8]] = &[b"h2"];

/// ALPN of servers for HTTP/2 and HTTP/1.1.
pub const H2_AND_HTTP1: &[&[u8]] = &[b"h2", b"http/1.1"];

/// For clients inside the mesh. Sends our certificate if we have one. `expect`: which servers are accepted. `alpn`:
/// protocols in order of preference; may be empty.
pub fn client_config(credentials: &Credentials, expect: ExpectedPeer, alpn: &[&[u8]]) -> Arc<ClientConfig> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .expect("the provider has TLS 1.3 suites")
        .dangerous()
        .with_custom_certificate_verifier(Verifier::new(credentials, expect, ClientAuth::None));
    finish_client(builder.with_client_cert_resolver(Arc::new(SvidResolver(credentials.clone()))), alpn)
}

/// For servers inside the mesh. `client_auth`: whether clients need a certificate; `expect`: which clients with a
/// certificate are accepted. Handshakes fail while the credentials have no certificate.
pub fn server_config(
    credentials: &Credentials,
    client_auth: ClientAuth,
    expect: ExpectedPeer,
    alpn: &[&[u8]],
) -> Arc<ServerConfig> {
    let builder = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .expect("the provider has TLS 1.3 suites")
        .with_client_cert_verifier(Verifier::new(credentials, expect, client_auth));
    finish_server(builder.with_cert_resolver(Arc::new(SvidResolver(credentials.clone()))), alpn)
}

pub(crate) fn finish_client(mut config: ClientConfig, alpn: &[&[u8]]) -> Arc<ClientConfig> {
    config.alpn_protocols = alpn.iter().map(|name| name.to_vec()).collect();
    config.resumption = Resumption::disabled();
    Arc::new(config)
}

pub(crate) fn finish_server(mut config: ServerConfig, alpn: &[&[u8]]) -> Arc<ServerConfig> {
    config.alpn_protocols = alpn.iter().map(|name| name.to_vec()).collect();
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Arc::new(config)
}

/// Sends the certificate that the credentials hold at the time of the handshake.
#[derive(Debug)]
struct SvidResolver(Credentials);

impl SvidResolver {
    fn certified(&self) -> Option<Arc<CertifiedKey>> {
        self.0.state().svid.as_ref().map(|svid| svid.certified.clone())
    }
}

impl ResolvesServerCert for SvidResolver {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.certified()
    }
}

impl ResolvesClientCert for SvidResolver {
    fn resolve(&self, _root_hints: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.certified()
    }

    /// Always true, so that a certificate obtained later is used without a new configuration.
    fn has_certs(&self) -> bool {
        true
    }
}
