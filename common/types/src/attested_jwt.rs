//! What the control plane tells the CA about a workload that joins by an OIDC token.

/// A verified OIDC token. The CA log records it with the certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttestedJwt {
    /// The name of the `RegistrationEntry` that has accepted the token, in the namespace of the identity.
    pub entry: String,
    /// The claim `iss`.
    pub issuer: String,
    /// The claim `sub`.
    pub subject: String,
    /// The claims that an entry can name, as JSON. They decide whether a changed entry still allows the certificate.
    pub claims: String,
}
