//! TLS origination: the TLS client for servers outside the mesh.

use std::{path::PathBuf, sync::Arc};

use parking_lot::Mutex;
use tls::web::ServerVerification;
use tokio_rustls::{
    TlsConnector,
    rustls::{
        SignatureScheme,
        client::ResolvesClientCert,
        pki_types::ServerName,
        sign::{CertifiedKey, SingleCertAndKey},
    },
};
use xds::{PersistentMap, SYSTEM_ROOTS, SecretContent, TlsOrigination};

use crate::tls_files::{LoadError, TlsFiles, read};

/// A TLS client and its SNI.
pub(super) type TlsClient = (TlsConnector, ServerName<'static>);

/// The certificates of the accepted secrets. Each handshake reads them, so a renewed one needs no new cluster. Clones
/// share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClientCertificates(Arc<Mutex<PersistentMap<Arc<str>, SecretContent>>>);

impl ClientCertificates {
    pub(crate) fn replace(&self, secrets: &PersistentMap<Arc<str>, SecretContent>) {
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

/// The client of a TLS context. It is built again when one of the context's files changes.
pub(super) fn client(context: &TlsOrigination, certificates: &ClientCertificates) -> TlsFiles<TlsClient> {
    let context = context.clone();
    let certificates = certificates.clone();
    TlsFiles::new(paths(&context), move || load(&context, &certificates))
}

fn paths(context: &TlsOrigination) -> Vec<PathBuf> {
    // Without `..`, so that a new field cannot be overlooked here.
    let TlsOrigination { verification, identity, crls, sni: _, names: _, secret: _, alpn: _ } = context.clone();
    let roots = match verification {
        ServerVerification::File(path) => Some(path),
        ServerVerification::System => Some(SYSTEM_ROOTS.into()),
        ServerVerification::Pem { .. } | ServerVerification::Insecure => None,
    };
    roots.into_iter().chain(crls).chain(identity.into_iter().flat_map(<[PathBuf; 2]>::from)).collect()
}

fn load(context: &TlsOrigination, certificates: &ClientCertificates) -> Result<TlsClient, LoadError> {
    let verification = match &context.verification {
        ServerVerification::File(roots) => ServerVerification::Pem {
            ca_certificates: read(roots)?.to_vec(),
            crls: context.crls.as_deref().map(read).transpose()?.unwrap_or_default().to_vec(),
        },
        other => other.clone(),
    };
    let alpn: Vec<&[u8]> = context.alpn.iter().map(Vec::as_slice).collect();
    let mut config = tls::web::client_config_for(&context.names, &verification, None, &alpn)?;
    let resolver = &mut Arc::make_mut(&mut config).client_auth_cert_resolver;
    if let Some(name) = &context.secret {
        *resolver = Arc::new(SecretCertResolver(certificates.clone(), name.clone()));
    } else if let Some((chain, key)) = &context.identity
        && let SecretContent::Certificate(identity) = SecretContent::certificate_of_pem(&read(chain)?, &read(key)?)?
    {
        *resolver = Arc::new(SingleCertAndKey::from(identity));
    }
    let name = context.sni.clone().or_else(|| context.names.first().cloned()).unwrap_or_default();
    let name = ServerName::try_from(name).map_err(|error| format!("invalid SNI: {error}"))?;
    Ok((TlsConnector::from(config), name))
}
