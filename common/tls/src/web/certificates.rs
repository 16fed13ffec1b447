//! The certificates of one server, chosen by the host name that a client requests (SNI).

use std::{path::PathBuf, sync::Arc};

use rustls::{client::verify_server_name, pki_types::ServerName, server::ParsedCertificate, sign::CertifiedKey};

use super::certified;
use crate::CredentialsError;

/// The PEM files of one certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateFiles {
    /// The chain, leaf first.
    pub cert: PathBuf,
    /// The leaf's key.
    pub key: PathBuf,
}

/// Certificates with their keys, in order of preference.
pub(super) struct Certificates(Vec<Arc<CertifiedKey>>);

impl Certificates {
    pub(super) fn load(files: &[CertificateFiles]) -> Result<Self, CredentialsError> {
        files.iter().map(|one| certified(&one.cert, &one.key)).collect::<Result<_, _>>().map(Self)
    }

    /// The first certificate that is valid for `host`. If none is, or if the client sends no SNI: the first of all.
    pub(super) fn choose(&self, host: Option<&str>) -> Option<Arc<CertifiedKey>> {
        let host = host.and_then(|host| ServerName::try_from(host).ok());
        let is_valid = |certified: &&Arc<CertifiedKey>| {
            let leaf = certified.end_entity_cert().and_then(ParsedCertificate::try_from);
            leaf.is_ok_and(|leaf| host.as_ref().is_some_and(|host| verify_server_name(&leaf, host).is_ok()))
        };
        let chosen = if self.0.len() > 1 { self.0.iter().find(is_valid) } else { None };
        chosen.or(self.0.first()).cloned()
    }
}
