//! TLS: presents our certificate, checks the peer's SPIFFE ID, and rotates credentials without a restart.
//!
//! Owns: credentials in memory, and the verification of peers. It has no sockets and no runtime: those are in `net`.
//! In:   certificates, keys and roots, as PEM or DER.
//! Out:  configurations for `rustls`; the identity of a peer.
//!
//! - Inside the mesh a peer's identity is the one SPIFFE ID of its certificate; host names are ignored.
//! - A peer's certificate is verified against the roots of the trust domain that it names, never against another
//!   domain's.
//! - A CA outside the mesh authenticates only workloads, and only to [`ExpectedPeer::OrExternal`].
//! - Credentials are read at each handshake. Rotating them needs no new configuration and no restart.
//! - A revoked certificate is rejected, and connections that use it are closed: see [`Revocations`] and
//!   [`RevocationWatch`].
//! - A certificate whose root was removed from the trust bundle counts as revoked, since no CRL lists it any more.
//! - Sessions are resumed only through a [`SessionCache`], which discards them when roots or revocations change.
//! - Inside the mesh TLS 1.3 only. The aws-lc provider is passed explicitly; rustls's process-wide default is not used.
//! - Private keys are never printed: `Debug` shows the identity, and errors name files, not their content.
//!
//! Envoy as a client offers TLS 1.2 at most unless its `tls_params` raise `tls_maximum_protocol_version` to `TLSv1_3`.

mod anchor;
mod bundle;
mod chain;
mod config;
mod credentials;
mod error;
mod peer;
mod pem;
mod pinned;
mod policy;
mod provider;
mod resumption;
mod revocation_watch;
mod revocations;
mod svid;
mod verifier;
pub mod web;

pub use bundle::{TrustBundle, TrustBundles};
pub use config::{H2, H2_AND_HTTP1, client_config, server_config};
pub use credentials::{Credentials, Rotations};
pub use dial::{
    CERTIFICATE_REQUIRED, PLAINTEXT_SERVER, UNKNOWN_CA, handshake_error, is_rejected_as_revoked,
    is_rejected_as_untrusted, mentions_revocation, mentions_untrusted,
};
pub use error::CredentialsError;
pub use peer::{ISSUING_CA_NAME, PeerError, PeerInfo, PeerSvid, RootId, not_after, peer_id, subject_key_identifier};
pub use pem::{
    certificate_pem, certificate_request_pem, certificates, certificates_in_file, private_key, private_key_pem,
    read_pem_file, revocation_list_pem, spki_hash, write_private, write_public,
};
pub use pinned::{CaCertHash, pinned_client_config};
pub use policy::{Policy, Version};
pub use provider::provider;
pub use resumption::SessionCache;
pub use revocation_watch::RevocationWatch;
pub use revocations::{LINEAGE_ID_BYTES, Revocations};
#[doc(hidden)]
pub use rustls;
pub use svid::{Svid, Validity};
pub use verifier::{ClientAuth, ExpectedPeer};

#[cfg(test)]
mod testing;
