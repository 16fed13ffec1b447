//! Free ports for the proxies of applications that may start at the same time.

use std::{
    io,
    net::{Ipv4Addr, TcpListener},
    os::{
        linux::net::SocketAddrExt,
        unix::net::{SocketAddr, UnixListener},
    },
};

/// Attempts to find a free port that no other command has just found.
const ATTEMPTS: usize = 16;

/// A port that the proxy of this process will bind. Until it is dropped, no other command takes it.
pub struct ReservedPort {
    /// The port.
    pub number: u16,
    /// An abstract socket whose name reserves the port. The kernel removes it when the process exits.
    _reservation: UnixListener,
}

impl ReservedPort {
    /// The preferred port if it is free, or else any free one.
    pub fn find(bind: Ipv4Addr, preferred: Option<u16>) -> io::Result<Self> {
        Self::first_free(bind, preferred.into_iter().chain([0; ATTEMPTS]))
    }

    /// The first of these ports that is free.
    pub fn first_free(bind: Ipv4Addr, candidates: impl Iterator<Item = u16>) -> io::Result<Self> {
        let mut last = io::ErrorKind::AddrInUse.into();
        for port in candidates {
            match Self::take(bind, port) {
                Ok(found) => return Ok(found),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    fn take(bind: Ipv4Addr, port: u16) -> io::Result<Self> {
        let number = TcpListener::bind((bind, port))?.local_addr()?.port();
        let name = SocketAddr::from_abstract_name(format!("meshstore-run-port-{number}"))?;
        Ok(Self { number, _reservation: UnixListener::bind_addr(&name)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_that_was_found_is_not_found_again() {
        let first = ReservedPort::find(Ipv4Addr::LOCALHOST, None).expect("a free port");
        let second = ReservedPort::find(Ipv4Addr::LOCALHOST, Some(first.number)).expect("a free port");
        assert_ne!(first.number, second.number);
        let number = first.number;
        drop(first);
        assert_eq!(ReservedPort::find(Ipv4Addr::LOCALHOST, Some(number)).expect("a free port").number, number);
    }
}
