//! Handles a failed attempt to connect: explains the TLS error, and backs off before the next attempt.
//!
//! It is a crate of its own so that the published client needs neither `tls` nor `tasks`, which have many more
//! dependencies. Those two re-export it for the rest of meshstore.

mod backoff;
mod handshake_error;

pub use backoff::Backoff;
pub use handshake_error::{
    CERTIFICATE_REQUIRED, PLAINTEXT_SERVER, UNKNOWN_CA, handshake_error, is_rejected_as_revoked,
    is_rejected_as_untrusted, mentions_revocation, mentions_untrusted,
};
