//! The boundary to a peer. All that a peer sends is parsed into typed values, verified and bounded here.
//!
//! - The parts of an update are independent. An invalid part is an error of that part alone.
//! - What passes can be stored, and every proxy can load it.
//! - The addresses of a peer's servers and gateways may be DNS names. So [`address_filter`] applies when they are
//!   dialled.

mod x509;

use std::{collections::BTreeSet, net::SocketAddr};

use control::{
    Change,
    federation::{Import, ImportError, put_import},
};
use net::AddressFilter;
use prost::Message;
use proto::federation::{ExportedService, Gateway, PeerTrustBundle, Topology, Update};
use resources::kinds::{
    cluster_peer::{ADDRESSES_MAX, is_host_port},
    peer_state::{ReceivedBundle, Rollback},
};
use tls::{CredentialsError, Revocations, TrustBundle};
use types::TrustDomain;

use crate::Limits;

/// The number of rejections that a status shows, in each direction.
pub(crate) const SHOWN_REJECTIONS_MAX: usize = 16;

/// A service of a peer: its import, and the change that stores it.
pub(crate) type ParsedService = Result<(Import, Change), ImportError>;

/// One update of a peer. `None` stands for a part that has not changed.
pub(crate) struct PeerUpdate {
    pub(crate) bundle: Option<Result<ReceivedBundle, BundleError>>,
    pub(crate) topology: Option<Topology>,
    /// The services that it no longer exports, as `NAMESPACE/NAME`.
    pub(crate) removed: Vec<String>,
    /// The services that have changed, by the same names.
    pub(crate) services: Vec<(String, ParsedService)>,
    pub(crate) ca_log_size: u64,
    /// What it has rejected of this cluster's updates.
    pub(crate) rejections: Option<Vec<String>>,
}

/// Why the trust bundle of a peer is rejected.
#[derive(Debug, thiserror::Error)]
pub enum BundleError {
    /// Its roots, CRLs and expirations together are too large.
    #[error("it exceeds the limit peer-trust-bundle-bytes-max")]
    TooLarge,
    /// The bundle has no digest, by which a peering recognizes that it has arrived.
    #[error("it has no digest")]
    NoDigest,
    /// This part is not in the strict format that all proxies can load.
    #[error("its {0} are malformed")]
    Malformed(&'static str),
    /// The bundle cannot verify the identities of the peer's trust domain.
    #[error(transparent)]
    Unusable(#[from] CredentialsError),
    /// The bundle is valid, but older than one that was accepted before.
    #[error(transparent)]
    Rollback(#[from] Rollback),
}

/// Checks an update of the peer with this name and trust domain. It takes time in proportion to the update's size.
pub(crate) fn parse_update(update: Update, peer: &str, trust_domain: &TrustDomain, limits: &Limits) -> PeerUpdate {
    let Update { trust_bundle, topology, services, removed, ca_log_size, rejections } = update;
    let import = |service: ExportedService| {
        let name = excerpt(&format!("{}/{}", service.namespace, service.name));
        (name, put_import(peer, ExportedService { digest: excerpt(&service.digest), ..service }))
    };
    let shown = |messages: Vec<String>| messages.iter().take(SHOWN_REJECTIONS_MAX).map(|text| excerpt(text)).collect();
    PeerUpdate {
        bundle: trust_bundle.map(|bundle| parse_bundle(bundle, trust_domain, limits)),
        topology: topology.map(parse_topology),
        removed: removed.iter().map(|name| excerpt(name)).collect(),
        services: services.into_iter().map(import).collect(),
        ca_log_size,
        rejections: rejections.map(|rejections| shown(rejections.messages)),
    }
}

/// Checks that a bundle belongs to `trust_domain`, and that Envoy and the built-in proxy can load it.
///
/// The signatures of its CRLs are not checked. The bundle lacks the issuing certificates, and mutual TLS has shown who
/// sent it.
///
/// # Errors
/// Any [`BundleError`] but a rollback, which depends on the state of the peering.
pub fn parse_bundle(
    bundle: PeerTrustBundle,
    trust_domain: &TrustDomain,
    limits: &Limits,
) -> Result<ReceivedBundle, BundleError> {
    if bundle.encoded_len() > limits.peer_trust_bundle_bytes_max {
        return Err(BundleError::TooLarge);
    }
    let PeerTrustBundle { digest, roots, crls, expirations } = bundle;
    if digest.is_empty() {
        return Err(BundleError::NoDigest);
    }
    let roots = x509::roots(&roots).ok_or(BundleError::Malformed("roots"))?;
    let crls = x509::crls(&crls).ok_or(BundleError::Malformed("CRLs"))?.concat();
    // The built-in proxy loads the bundle by the same call.
    TrustBundle::federated(trust_domain, roots.concat().as_bytes(), crls.as_bytes())?;
    let revoked: BTreeSet<_> =
        Revocations::from_pem(crls.as_bytes())?.serials().iter().map(const_hex::encode).collect();
    let expirations = expirations.into_iter().filter(|(serial, _)| revoked.contains(serial)).collect();
    Ok(ReceivedBundle { digest: excerpt(&digest), roots, crls, revoked, expirations })
}

fn parse_topology(Topology { servers, gateways }: Topology) -> Topology {
    let gateway = |one: Gateway| Gateway { locality: excerpt(&one.locality), unreachable: false, ..one };
    let gateways = gateways.into_iter().filter(|gateway| is_host_port(&gateway.address)).map(gateway);
    Topology { servers: parse_servers(servers), gateways: gateways.take(ADDRESSES_MAX).collect() }
}

/// The usable ones among the addresses that a peer gives for its servers.
pub(crate) fn parse_servers(servers: Vec<String>) -> Vec<String> {
    servers.into_iter().filter(|server| is_host_port(server)).take(ADDRESSES_MAX).collect()
}

/// The addresses at which a peer with these first `servers` may be dialled. A peer on another host cannot direct this
/// cluster's servers or proxies to their own host, or to a cloud's metadata service.
pub(crate) fn address_filter(servers: &[String]) -> AddressFilter {
    let is_loopback = |server: &String| {
        server.starts_with("localhost:") || server.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback())
    };
    if servers.iter().all(is_loopback) { AddressFilter::RoutableOrLoopback } else { AddressFilter::Routable }
}

/// Truncates and escapes text from a peer, for the store and for terminals.
pub(crate) fn excerpt(text: &str) -> String {
    const CHARS_MAX: usize = 400;
    types::printable(text).chars().take(CHARS_MAX).collect()
}

#[cfg(test)]
mod tests;
