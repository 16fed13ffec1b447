//! Why credentials cannot be used.

use std::{
    io,
    path::{Path, PathBuf},
};

use types::TrustDomain;

use crate::PeerError;

/// Why credentials cannot be used. The previous ones stay in use.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    /// The file is missing or unreadable.
    #[error("cannot read {path}: {source}")]
    Read {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// A new certificate could not be saved.
    #[error("cannot write to {path}: {source}")]
    Write {
        /// The directory.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// A self-signed certificate could not be created.
    #[error("cannot generate a certificate: {0}")]
    SelfSigned(String),
    /// Other users have access to the private key.
    #[error("{path} has mode {mode:03o}, so other users can access it: run chmod 600 {path}")]
    KeyMode {
        /// The key's file.
        path: PathBuf,
        /// The permission bits of the key's file.
        mode: u32,
    },
    /// The text is not the expected PEM.
    #[error("{origin}: {problem}")]
    Pem {
        /// The file, or a name for the text.
        origin: String,
        /// What is wrong.
        problem: &'static str,
    },
    /// webpki cannot use the root certificate, or it names no trust domain.
    #[error("unusable root certificate: {0}")]
    Root(String),
    /// Peers in the mesh would not accept the certificate.
    #[error("unusable certificate: {0}")]
    Leaf(#[from] PeerError),
    /// The certificate is not valid any more.
    #[error("the certificate expired on {0}")]
    Expired(String),
    /// Peers with these roots would not accept the certificate.
    #[error("the certificate is not valid: {0}")]
    Untrusted(String),
    /// The key has an unsupported type, or does not belong to the certificate.
    #[error("unusable private key: {0}")]
    Key(&'static str),
    /// Invalid TLS settings.
    #[error("{0}")]
    Policy(String),
    /// The certificate belongs to another trust domain than the roots, or the roots to several.
    #[error(
        "a certificate belongs to trust domain {found}, but {expected} is expected: are the files from different meshes?"
    )]
    TrustDomain {
        /// The certificate's trust domain.
        found: TrustDomain,
        /// The trust domain of the roots.
        expected: TrustDomain,
    },
}

impl CredentialsError {
    /// The file that caused the error, if it is a single one.
    pub fn file(&self) -> Option<&Path> {
        match self {
            Self::Read { path, .. } | Self::Write { path, .. } | Self::KeyMode { path, .. } => Some(path),
            Self::Pem { origin, .. } => Some(Path::new(origin)),
            Self::SelfSigned(_)
            | Self::Root(_)
            | Self::Leaf(_)
            | Self::Expired(_)
            | Self::Untrusted(_)
            | Self::Key(_)
            | Self::Policy(_)
            | Self::TrustDomain { .. } => None,
        }
    }
}
