//! Free ports of 127.0.0.1 for processes that are about to start, in the demo and in tests.
//!
//! - The ports are outside the kernel's ephemeral range, so that no outgoing connection takes one before its process
//!   does.
//! - Ports are reserved in blocks, by listening on the first port of a block. So two demos never get the same port.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr, TcpListener},
};

use rand::RngExt;

/// The first port. The kernel's ephemeral range starts at 32768 by default.
const FIRST: u16 = 16_000;
const BLOCKS: u16 = 250;
const BLOCK_PORTS: u16 = 64;
/// Attempts to find a free port.
const ATTEMPTS_MAX: usize = 10_000;

/// Picks free ports.
#[derive(Debug, Default)]
pub struct FreePorts {
    /// The first port of each reserved block.
    reservations: Vec<TcpListener>,
    left: Vec<u16>,
}

impl FreePorts {
    /// A free address that was not returned before.
    ///
    /// # Errors
    /// All ports of the range are taken.
    pub fn pick(&mut self) -> io::Result<SocketAddr> {
        for _ in 0..ATTEMPTS_MAX {
            match self.left.pop().map(loopback) {
                Some(address) if TcpListener::bind(address).is_ok() => return Ok(address),
                Some(_) => {}
                None => self.reserve_block(),
            }
        }
        Err(io::Error::new(io::ErrorKind::AddrInUse, format!("no free port from {FIRST} on 127.0.0.1")))
    }

    /// Reserves a random block, if it is free.
    fn reserve_block(&mut self) {
        let first = FIRST + BLOCK_PORTS * rand::rng().random_range(0..BLOCKS);
        if let Ok(listener) = TcpListener::bind(loopback(first)) {
            self.reservations.push(listener);
            self.left.extend((first + 1..first + BLOCK_PORTS).rev());
        }
    }
}

fn loopback(port: u16) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_free_and_never_the_same() {
        let mut ports = FreePorts::default();
        // A process that another test forks inherits these sockets until it calls exec.
        let bind = |address| {
            let mut attempts = (0..200).map(|_| {
                std::thread::sleep(std::time::Duration::from_millis(5));
                TcpListener::bind(address)
            });
            attempts.find_map(Result::ok).unwrap()
        };
        let listeners: Vec<_> = (0..50).map(|_| bind(ports.pick().unwrap())).collect();
        assert_eq!(listeners.len(), 50);
    }
}
