//! TLS origination: the TLS client for servers outside the mesh.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;
use tls::web::ServerVerification;
use tokio_rustls::{
    TlsConnector,
    rustls::{
        SignatureScheme,
        client::ResolvesClientCert,
        pki_types::{InvalidDnsNameError, ServerName},
        sign::CertifiedKey,
    },
};
use xds::{SecretContent, TlsOrigination};

/// The certificates of the accepted secrets. Each handshake reads them, so a renewed one needs no new cluster. Clones
/// share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClientCertificates(Arc<Mutex<HashMap<Arc<str>, SecretContent>>>);

impl ClientCertificates {
    pub(crate) fn contains(&self, name: &str) -> bool {
        self.0.lock().contains_key(name)
    }

    pub(crate) fn replace(&self, secrets: &HashMap<Arc<str>, SecretContent>) {
        self.0.lock().clone_from(secrets);
    }
}

/// The certificate of the secret with this name.
#[derive(Debug)]
struct SecretCertResolver(ClientCertificates, Arc<str>);

impl ResolvesClientCert for SecretCertResolver {
    fn resolve(&self, _root_hints: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let Self(ClientCertificates(secrets), name) = self;
        if let SecretContent::Certificate(certificate) = secrets.lock().get(name)? {
            Some(certificate.clone())
        } else {
            None
        }
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Why a cluster's TLS settings allow no connection.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TlsOriginationError {
    #[error(transparent)]
    Credentials(#[from] tls::CredentialsError),
    #[error("invalid SNI: {0}")]
    ServerName(#[from] InvalidDnsNameError),
}

/// The client and its SNI, or why there is none. Files are read now.
pub(super) fn connector(
    context: &TlsOrigination,
    certificates: &ClientCertificates,
) -> Result<(TlsConnector, ServerName<'static>), TlsOriginationError> {
    let identity = context.identity.as_ref().map(|(certificate, key)| (certificate.as_path(), key.as_path()));
    let alpn: Vec<&[u8]> = context.alpn.iter().map(Vec::as_slice).collect();
    let config = tls::web::client_config_for(&context.names, &verification(context)?, identity, &alpn);
    let mut config = config?;
    if let Some(name) = &context.secret {
        Arc::make_mut(&mut config).client_auth_cert_resolver =
            Arc::new(SecretCertResolver(certificates.clone(), name.clone()));
    }
    let name = context.sni.clone().or_else(|| context.names.first().cloned()).unwrap_or_default();
    let name = ServerName::try_from(name)?;
    Ok((TlsConnector::from(config), name))
}

fn verification(context: &TlsOrigination) -> Result<ServerVerification, TlsOriginationError> {
    Ok(match (&context.verification, &context.crls) {
        (ServerVerification::File(roots), Some(crl_file)) => {
            ServerVerification::Pem { ca_certificates: tls::read_pem_file(roots)?, crls: tls::read_pem_file(crl_file)? }
        }
        (verification, _) => verification.clone(),
    })
}
