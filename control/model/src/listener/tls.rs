//! How a listener terminates TLS.

use crate::Source;

/// The TLS settings of a filter chain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerTls {
    /// The field that has the settings. It is the default for a sidecar's mutual TLS.
    pub source: Source,
    /// The certificates of both sides.
    pub mode: TlsMode,
    /// The oldest version that a client may use.
    pub version_min: TlsVersion,
    /// The newest version that a client may use.
    pub version_max: TlsVersion,
    /// The cipher suites of TLS 1.2, by OpenSSL's names. Without any, the proxy's defaults apply.
    pub cipher_suites: Vec<String>,
    /// The key exchange groups. Without any, the proxy's defaults apply.
    pub curves: Vec<String>,
    /// The ALPN protocols, the preferred one first. Without any, a chain for HTTP accepts both of its versions.
    pub alpn: Vec<String>,
}

/// A version of TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsVersion {
    /// TLS 1.2
    V1_2,
    /// TLS 1.3
    V1_3,
}

/// Which certificate the proxy presents, and which clients it accepts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TlsMode {
    /// The mesh's mutual TLS, with the proxy's own certificate.
    Mesh(MeshClients),
    /// TLS for clients outside the mesh.
    Edge {
        /// The certificates, from which the proxy chooses one for each client.
        certificates: Vec<ServerCertificate>,
        /// `None` if the proxy asks for no client certificate.
        clients: Option<Box<ClientValidation>>,
    },
}

/// The workloads that may connect by the mesh's mutual TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MeshClients {
    /// All workloads of these trust domains, by the mesh's roots and its external CAs.
    TrustDomains(Vec<String>),
    /// The workloads with these SPIFFE IDs, by the same CAs.
    Identities(Vec<String>),
    /// All workloads of the peer cluster with this trust domain, by that peer's trust bundle.
    Peer(String),
}

/// A certificate with its private key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServerCertificate {
    /// The proxy's secret with this name.
    Secret(String),
    /// PEM files on the proxy's host.
    Files {
        /// The path of the certificate chain.
        chain: String,
        /// The path of the private key.
        key: String,
    },
}

/// The certificates that a gateway accepts from clients outside the mesh.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientValidation {
    /// The CAs that may issue them.
    pub authorities: ClientAuthorities,
    /// Whether a client without a certificate is rejected.
    pub is_required: bool,
    /// Whether a certificate that fails the checks is accepted anyway.
    pub accepts_untrusted: bool,
    /// The subject alternative names, of which a certificate must have one. Without any, there is no condition.
    pub subject_alt_names: Vec<String>,
    /// The SHA-256 of allowed public keys, in Base64. A certificate must match this list or the next one, unless both
    /// are empty.
    pub spki_hashes: Vec<String>,
    /// The SHA-256 of allowed certificates, in hexadecimal digits.
    pub certificate_hashes: Vec<String>,
}

/// The CA certificates that verify clients, with their CRLs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientAuthorities {
    /// The proxy's secret with this name.
    Secret(String),
    /// PEM files on the proxy's host.
    Files {
        /// The path of the CA certificates.
        roots: String,
        /// The path of the CRLs. It may be empty.
        crls: String,
    },
}

impl ServerTls {
    /// Whether the handshake asks for a client's certificate.
    pub fn verifies_clients(&self) -> bool {
        !matches!(self.mode, TlsMode::Edge { clients: None, .. })
    }
}
