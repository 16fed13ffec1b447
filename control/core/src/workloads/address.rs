//! Which addresses a workload may register.
//!
//! - Callers on other hosts connect to the address. So it must not be local to the caller's own host or network, such
//!   as its loopback ports or the metadata service of its cloud.
//! - A loopback address is allowed if the proxy connected over loopback itself. Then it is on this member's host, and
//!   so are its clients, unless the mesh has more hosts. On another host, mTLS fails, since no process there has the
//!   workload's certificate.
//! - Callers of a gateway might not require a certificate. So a gateway can register only the address that it connects
//!   from.

use std::net::{IpAddr, SocketAddr};

use tonic::Status;
use types::special_address_kind;

/// Checks the `address` that the proxy at `peer` registers.
pub(super) fn check_address(address: &str, peer: Option<SocketAddr>) -> Result<(), Status> {
    let Ok(ip) = address.parse::<IpAddr>() else { return Ok(()) }; // validation of the entry reports the error
    let Some(kind) = special_address_kind(ip.to_canonical()) else { return Ok(()) };
    let is_local = peer.is_some_and(|peer| peer.ip().to_canonical().is_loopback());
    if ip.to_canonical().is_loopback() && is_local {
        return Ok(());
    }
    let except =
        if ip.to_canonical().is_loopback() { ", or connect to the control plane by its loopback address" } else { "" };
    Err(Status::invalid_argument(format!(
        "other hosts cannot reach the workload at {address}, {kind}: give its proxy another --address{except}"
    )))
}

/// Whether the proxy at `peer` is known to be on the host with this address.
pub(super) fn is_verified(address: &str, peer: Option<SocketAddr>) -> bool {
    let (Ok(ip), Some(peer)) = (address.parse::<IpAddr>(), peer) else { return false };
    let peer = peer.ip().to_canonical();
    // A loopback peer may register an address of this host, which the kernel reaches from that same address. A test by
    // `bind` would also accept foreign addresses under `ip_nonlocal_bind`.
    peer == ip.to_canonical()
        || (peer.is_loopback() && (ip.is_loopback() || net::source_address((ip, 1).into()).is_ok_and(|own| own == ip)))
}

/// Checks that the gateway at `peer` registers its own address.
pub(super) fn check_own_address(address: &str, peer: Option<SocketAddr>) -> Result<(), Status> {
    let is_own = |ip: IpAddr| peer.is_some_and(|peer| peer.ip().to_canonical() == ip.to_canonical());
    if address.parse().is_ok_and(is_own) {
        return Ok(());
    }
    Err(Status::invalid_argument(format!(
        "the gateway does not connect from {address}: write a WorkloadEntry for that address"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gateway_cannot_register_another_hosts_address() {
        let peer = "[::ffff:10.0.0.9]:4000".parse().ok();
        assert!(check_own_address("10.0.0.9", peer).is_ok());
        assert!(check_own_address("10.0.0.7", peer).is_err() && check_own_address("10.0.0.9", None).is_err());
    }

    #[test]
    fn an_address_means_one_host_for_all_callers() {
        let loopback = "127.0.0.1:4000";
        let remote = "10.0.0.9:4000";
        for (address, peer, is_allowed) in [
            ("10.0.0.7", remote, true),
            ("10.0.0.7", loopback, true),
            ("fd00::7", remote, true),
            ("127.0.0.1", loopback, true),
            ("127.0.0.1", "[::ffff:127.0.0.1]:4000", true),
            ("127.0.0.1", remote, false),
            ("::1", remote, false),
            ("::ffff:127.0.0.1", remote, false),
            ("0.0.0.0", loopback, false),
            ("::", loopback, false),
            ("169.254.169.254", loopback, false),
            ("::ffff:169.254.169.254", loopback, false),
            ("fe80::1", remote, false),
            ("224.0.0.1", remote, false),
            ("ff02::1", remote, false),
            ("255.255.255.255", remote, false),
            ("fd00:ec2::254", loopback, false),
        ] {
            let checked = check_address(address, Some(peer.parse().expect("an address")));
            assert_eq!(checked.is_ok(), is_allowed, "{address} from {peer}: {checked:?}");
        }
        let rejected = check_address("127.0.0.1", None).expect_err("from an unknown peer");
        let expected = "other hosts cannot reach the workload at 127.0.0.1, a loopback address: give its proxy another \
                        --address, or connect to the control plane by its loopback address";
        assert_eq!(rejected.message(), expected);
    }
}
