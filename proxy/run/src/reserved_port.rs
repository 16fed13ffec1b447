//! Free ports for the proxies of one host, which may start at the same time.
//!
//! A reservation is an abstract socket with the port in its name. A hot restart passes it on, and the kernel removes it
//! with the proxy.

use std::{
    fs, io,
    net::{IpAddr, SocketAddr, TcpListener},
    ops::RangeInclusive,
    os::{
        linux::net::SocketAddrExt,
        unix::net::{SocketAddr as UnixAddr, UnixListener},
    },
    path::Path,
};

use anyhow::Context;
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use proxy::{HotRestart, StateDir, trusted_directory};
use rustix::process::geteuid;
use socket2::{Domain, SockAddr, Socket, Type};

/// The ports that replace one that is in use. Unlike ephemeral ports, a firewall can name them. Istio uses none of
/// them.
const FALLBACK_PORTS: RangeInclusive<u16> = 15_100..=15_399;
/// The lowest port that any user may bind. Source: the default of `net.ipv4.ip_unprivileged_port_start`.
const UNPRIVILEGED_PORT_START: u16 = 1_024;
/// Attempts to find an ephemeral port that no other proxy has just found.
const EPHEMERAL_ATTEMPTS: usize = 16;

/// The preferred port, then 15100 to 15399, then any.
pub fn port_candidates(preferred: Option<u16>) -> impl Iterator<Item = u16> {
    preferred.into_iter().chain(FALLBACK_PORTS).chain([0; EPHEMERAL_ATTEMPTS])
}

/// Reserves the first of these ports that is free. No other proxy chooses it while `hot_restart` exists.
///
/// # Errors
/// The error of the last candidate.
pub fn reserve_port(hot_restart: &HotRestart, bind: IpAddr, candidates: impl Iterator<Item = u16>) -> io::Result<u16> {
    let take = |port| {
        let number = TcpListener::bind((bind, port))?.local_addr()?.port();
        let name = format!("meshstore-run-port-{number}");
        // Another user's reservation is ignored only for a privileged port. That user could block an unprivileged port
        // anyway, by binding it.
        let reserve = if number < UNPRIVILEGED_PORT_START { reserve_privileged_name } else { reserve_name };
        reserve(hot_restart, &name).map(|()| number)
    };
    let mut last = io::ErrorKind::AddrInUse.into();
    for port in candidates {
        match take(port) {
            Ok(number) => return Ok(number),
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// Takes a name that only one proxy of this host can have.
fn reserve_name(hot_restart: &HotRestart, name: &str) -> io::Result<()> {
    let reservation = UnixListener::bind_addr(&UnixAddr::from_abstract_name(name)?)?;
    hot_restart.keep([(name.to_owned(), vec![reservation.into()])].into());
    Ok(())
}

/// As [`reserve_name`], for something that needs privileges. Any user can bind any name, so only root and this user can
/// be in the way.
pub(crate) fn reserve_privileged_name(hot_restart: &HotRestart, name: &str) -> io::Result<()> {
    let is_trusted = |owner: u32| owner == 0 || owner == geteuid().as_raw();
    match reserve_name(hot_restart, name) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse && !owner_of(name).is_ok_and(is_trusted) => Ok(()),
        reserved => reserved,
    }
}

/// The UID of the process that listens on an abstract socket.
fn owner_of(name: &str) -> io::Result<u32> {
    // A blocking socket would wait for a listener whose accept queue is full.
    let socket = Socket::new(Domain::UNIX, Type::STREAM.nonblocking(), None)?;
    socket.connect(&SockAddr::unix(format!("\0{name}"))?)?;
    Ok(getsockopt(&socket, PeerCredentials)?.uid())
}

/// The address for a port that no flag names: `preferred` if it is free, or else another port. A hot restart keeps the
/// choice, by the name `purpose`. So does the state directory: its saved configuration has the port, and the proxies of
/// a host start in any order.
///
/// # Errors
/// No port is free.
pub fn default_port(
    hot_restart: &HotRestart,
    state_dir: &Path,
    purpose: &str,
    preferred: SocketAddr,
) -> anyhow::Result<SocketAddr> {
    if hot_restart.is_taking_over() {
        return hot_restart.load(purpose)?.with_context(|| format!("the running proxy has not saved its {purpose}"));
    }
    let file = purpose.replace(' ', "-");
    let saved = trusted_directory::check(state_dir).and_then(|()| fs::read_to_string(state_dir.join(&file)));
    let last = saved.ok().and_then(|text| text.parse().ok()).unwrap_or(preferred.port());
    let port =
        reserve_port(hot_restart, preferred.ip(), [last].into_iter().chain(port_candidates(Some(preferred.port()))));
    let address = SocketAddr::new(preferred.ip(), port.with_context(|| format!("cannot find a free {purpose}"))?);
    if address.port() != last {
        tracing::info!(purpose, preferred = last, %address, "the default port is in use, listening on another");
        let saved = StateDir::open(state_dir, &HotRestart::default())
            .and_then(|directory| directory.write(&file, address.port().to_string().as_bytes()));
        // A locked directory belongs to a proxy that is running. This one then reports that when it starts.
        if let Some(error) = saved.err().filter(|error| error.kind() != io::ErrorKind::ResourceBusy) {
            let directory = state_dir.display();
            tracing::warn!(purpose, %directory, %error, "cannot save the port, so it may change at the next start");
        }
    }
    hot_restart.save(purpose, &address)?;
    Ok(address)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use proxy::NamedFds;

    use super::*;

    #[test]
    fn each_proxy_gets_its_own_port_and_keeps_it() {
        let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let preferred = taken.local_addr().unwrap();
        let state = tempfile::tempdir().unwrap();
        let port = |proxy: &HotRestart| default_port(proxy, state.path(), "port", preferred).unwrap();
        let first = HotRestart::new(NamedFds::new());
        let chosen = port(&first);
        assert!(FALLBACK_PORTS.contains(&chosen.port()));
        let restarted = HotRestart::new(first.files().unwrap());
        drop(first);
        assert_eq!(port(&restarted), chosen);
        let other = port(&HotRestart::new(NamedFds::new()));
        assert_ne!(other, chosen);
        drop((taken, restarted));
        assert_eq!(port(&HotRestart::new(NamedFds::new())), other, "after a reboot");
    }
}
