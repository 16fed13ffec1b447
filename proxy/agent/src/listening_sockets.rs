//! The listening TCP sockets of a network namespace, from `proc_net(5)`.

use std::{
    fs::File,
    io::{self, BufRead, BufReader},
    net::{IpAddr, SocketAddr},
    path::Path,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

/// `TCP_LISTEN`, as the tables print it.
const LISTEN: &str = "0A";
/// Reading the tables can take milliseconds, which is too long for each connection.
const CACHE_TTL: Duration = Duration::from_secs(1);

/// The listening sockets of one network namespace, and when they were read.
#[derive(Debug, Default)]
pub(crate) struct ListenerCache(Mutex<Option<(Instant, Vec<SocketAddr>)>>);

impl ListenerCache {
    /// The addresses with a listener on this port, other than the wildcard, loopback and IPv6 link-local ones.
    pub(crate) fn specific_addresses(&self, proc_net: &Path, port: u16) -> Vec<IpAddr> {
        let mut cached = self.0.lock();
        cached.take_if(|(read_at, _)| read_at.elapsed() >= CACHE_TTL);
        // A sandbox may hide the tables.
        let (_, sockets) = cached.get_or_insert_with(|| (Instant::now(), read(proc_net).unwrap_or_default()));
        let is_link_local = |ip: &IpAddr| matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
        let addresses = sockets.iter().filter(|socket| socket.port() == port).map(SocketAddr::ip);
        addresses.filter(|ip| !ip.is_unspecified() && !ip.is_loopback() && !is_link_local(ip)).collect()
    }
}

/// The local addresses of the listening sockets. `proc_net`: `/proc/PID/net` of a process in the namespace.
pub(crate) fn read(proc_net: &Path) -> io::Result<Vec<SocketAddr>> {
    let ipv4 = File::open(proc_net.join("tcp"))?;
    // A kernel without IPv6 has no such table.
    let ipv6 = File::open(proc_net.join("tcp6")).ok();
    let mut addresses = Vec::new();
    for table in [ipv4].into_iter().chain(ipv6) {
        for line in BufReader::new(table).lines().skip(1) {
            // The kernel lists listening sockets first, so the connections need not be read.
            let Some(address) = listening_address(&line?) else { break };
            addresses.push(address);
        }
    }
    Ok(addresses)
}

fn listening_address(line: &str) -> Option<SocketAddr> {
    let mut fields = line.split_whitespace();
    let (ip, port) = fields.nth(1)?.split_once(':')?;
    if fields.nth(1)? != LISTEN {
        return None;
    }
    // An address is printed as 32-bit words in host byte order.
    let mut octets = Vec::new();
    for start in (0..ip.len()).step_by(8) {
        octets.extend(u32::from_str_radix(ip.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
    }
    let ip = match <[u8; 4]>::try_from(octets.as_slice()) {
        Ok(ipv4) => IpAddr::from(ipv4),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(octets.as_slice()).ok()?),
    };
    Some(SocketAddr::new(ip.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn listening_sockets_are_found_with_their_addresses() {
        for listener in ["127.0.0.1:0", "0.0.0.0:0", "[::1]:0"].into_iter().flat_map(TcpListener::bind) {
            let address = listener.local_addr().expect("bound");
            // A read may skip a socket while other tests close theirs.
            assert!((0..5).any(|_| read(Path::new("/proc/self/net")).expect("read").contains(&address)), "{address}");
        }
    }
}
