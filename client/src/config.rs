//! The configuration of a client.

use crate::{ClientError, User};
use rustls::{
    ClientConfig, RootCertStore,
    crypto::aws_lc_rs,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};
use std::{fmt::Display, path::Path, sync::Arc, time::Duration};

/// The configuration of a [`Client`](crate::Client).
#[derive(Clone, Debug)]
pub struct Config {
    /// `HOST:PORT`, `http://HOST:PORT` or `https://HOST:PORT`, at least one. The first is preferred until it fails.
    /// Default `127.0.0.1:2379`.
    pub endpoints: Vec<String>,
    /// TLS for endpoints without `http://`. [`Config::with_mtls`] sets it from files. Default: plaintext.
    pub tls: Option<Arc<ClientConfig>>,
    /// The user to log in as. Default: none.
    pub user: Option<User>,
    /// Timeout for a connection. Default: 2 s.
    pub connect_timeout: Duration,
    /// Timeout for a call with all its retries. Watches have none. Default: 5 s.
    pub request_timeout: Duration,
    /// Interval of keepalive pings on an idle connection. etcd closes connections with less than 5 s. Default: 10 s.
    pub keepalive_interval: Duration,
    /// Timeout for the response to a keepalive ping, before the connection is closed. Default: 5 s.
    pub keepalive_timeout: Duration,
}

impl Config {
    /// The defaults with these endpoints.
    pub fn new(endpoints: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self { endpoints: endpoints.into_iter().map(Into::into).collect(), ..Self::default() }
    }

    /// Connects by mTLS. The PEM files have the trusted CAs, the client's certificate chain, and its private key. They
    /// are read once. The server's certificate must have the endpoint's host as a SAN.
    ///
    /// # Errors
    /// [`ClientError::Config`] if a file cannot be read or parsed, or if the key does not belong to the certificate.
    pub fn with_mtls(
        self,
        ca: impl AsRef<Path>,
        certificate: impl AsRef<Path>,
        key: impl AsRef<Path>,
    ) -> Result<Self, ClientError> {
        let mut roots = RootCertStore::empty();
        for root in certificates(ca.as_ref())? {
            roots.add(root).map_err(|error| unusable(ca.as_ref(), error))?;
        }
        let chain = certificates(certificate.as_ref())?;
        let private_key = PrivateKeyDer::from_pem_file(&key).map_err(|error| unusable(key.as_ref(), error))?;
        let mut tls = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .and_then(|builder| builder.with_root_certificates(roots).with_client_auth_cert(chain, private_key))
            .map_err(|error| unusable(key.as_ref(), error))?;
        tls.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Self { tls: Some(Arc::new(tls)), ..self })
    }
}

fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, ClientError> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_file_iter(file).and_then(Iterator::collect);
    let found = found.map_err(|error| unusable(file, error))?;
    if found.is_empty() { Err(unusable(file, "it has no PEM certificate")) } else { Ok(found) }
}

fn unusable(file: &Path, reason: impl Display) -> ClientError {
    ClientError::Config(format!("cannot use {} for mTLS: {reason}", file.display()))
}

impl Default for Config {
    fn default() -> Self {
        Self {
            endpoints: vec!["127.0.0.1:2379".to_owned()],
            tls: None,
            user: None,
            connect_timeout: Duration::from_secs(2),
            request_timeout: Duration::from_secs(5),
            keepalive_interval: Duration::from_secs(10),
            keepalive_timeout: Duration::from_secs(5),
        }
    }
}
