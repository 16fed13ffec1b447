//! Makes sure that a call to an instance by its name reaches that instance.
//!
//! The instances of a service have one identity, so mTLS does not distinguish them. If two on one host restart in the
//! other order, their sidecars swap ports, while callers still have the old endpoints. So the caller adds the name to
//! its ALPN protocols, and another sidecar aborts the handshake. Envoy ignores it.

use std::io;

use types::sidecar_protocol::INSTANCE_ALPN_PREFIX as PREFIX;

/// The ALPN protocol that names an instance. No server selects it.
pub(crate) fn alpn(instance: &str) -> Vec<u8> {
    [PREFIX, instance.as_bytes()].concat()
}

/// Checks the ALPN protocols that a client offers to the workload with this name.
///
/// # Errors
/// The client has called another instance.
pub(crate) fn check<'a>(mut offered: impl Iterator<Item = &'a [u8]>, workload: &str) -> io::Result<()> {
    match offered.find_map(|protocol| protocol.strip_prefix(PREFIX)) {
        // A workload registers with dashes in place of dots.
        Some(called) if called != workload.replace('.', "-").as_bytes() => {
            Err(io::Error::other(format!("the client has called the instance {}", called.escape_ascii())))
        }
        _ => Ok(()),
    }
}
