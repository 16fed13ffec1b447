//! The listening TCP sockets of a network namespace, from `proc_net(5)`.

use std::{
    fs::File,
    io::{self, BufRead, BufReader},
    net::{IpAddr, SocketAddr},
    path::Path,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::{sync::Semaphore, task::spawn_blocking, time::sleep_until};

/// `TCP_LISTEN`, as the tables print it.
const LISTEN: &str = "0A";
/// Reading the tables can take milliseconds, which is too long for each connection.
const CACHE_TTL: Duration = Duration::from_secs(1);
/// The shortest interval between two reads for a port that is not in the cache. An unauthenticated client can cause those.
const READ_INTERVAL: Duration = Duration::from_millis(50);

/// The listening sockets of one network namespace, and when they were read.
#[derive(Debug)]
pub(crate) struct ListenerCache {
    latest: Mutex<Option<(Instant, Vec<SocketAddr>)>>,
    /// One permit, so that concurrent lookups share a read.
    reader: Semaphore,
    next_read: Mutex<Instant>,
}

impl ListenerCache {
    pub(crate) fn new() -> Self {
        Self { latest: Mutex::default(), reader: Semaphore::new(1), next_read: Mutex::new(Instant::now()) }
    }

    /// Whether a listening socket matches. A match may be cached, but a miss never is: a client may connect as soon as a port opens.
    ///
    /// # Errors
    /// The tables cannot be read.
    pub(crate) async fn any(&self, proc_net: &Path, matches: impl Fn(&SocketAddr) -> bool) -> io::Result<bool> {
        let called_at = Instant::now();
        let cached = || {
            let latest = self.latest.lock();
            let (read_at, sockets) = latest.as_ref().filter(|(read_at, _)| read_at.elapsed() < CACHE_TTL)?;
            let found = sockets.iter().any(&matches);
            (found || *read_at > called_at).then_some(found)
        };
        if let Some(found) = cached() {
            return Ok(found);
        }
        let _permit = self.reader.acquire().await;
        if let Some(found) = cached() {
            return Ok(found);
        }
        let next_read = *self.next_read.lock();
        sleep_until(next_read.into()).await;
        let read_at = Instant::now();
        *self.next_read.lock() = read_at + READ_INTERVAL;
        let proc_net = proc_net.to_owned();
        // Twice, since a read may skip a socket while others close.
        let sockets = spawn_blocking(move || io::Result::Ok([read(&proc_net)?, read(&proc_net)?].concat())).await??;
        let found = sockets.iter().any(&matches);
        *self.latest.lock() = Some((read_at, sockets));
        Ok(found)
    }

    /// The addresses with a listener on this port, other than the wildcard, loopback and IPv6 link-local ones.
    pub(crate) async fn specific_addresses(&self, proc_net: &Path, port: u16) -> Vec<IpAddr> {
        // A sandbox may hide the tables.
        if !self.any(proc_net, |socket| socket.port() == port).await.unwrap_or(false) {
            return Vec::new();
        }
        let latest = self.latest.lock();
        let sockets = latest.iter().flat_map(|(_, sockets)| sockets);
        let is_link_local = |ip: &IpAddr| matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
        let addresses = sockets.filter(|socket| socket.port() == port).map(SocketAddr::ip);
        addresses.filter(|ip| !ip.is_unspecified() && !ip.is_loopback() && !is_link_local(ip)).collect()
    }
}

/// The local addresses of the listening sockets. `proc_net`: `/proc/PID/net` of a process in the namespace.
///
/// # Errors
/// The process has exited, or a sandbox hides the tables.
pub fn read(proc_net: &Path) -> io::Result<Vec<SocketAddr>> {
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

    #[tokio::test]
    async fn a_new_listener_is_found_immediately() {
        let cache = ListenerCache::new();
        let proc_net = Path::new("/proc/self/net");
        assert!(!cache.any(proc_net, |socket| socket.port() == 0).await.expect("read"));
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("bound");
        assert!(cache.any(proc_net, |socket| *socket == address).await.expect("read"));
        assert!(ListenerCache::new().any(Path::new("/hidden"), |_| true).await.is_err());
    }

    #[test]
    fn listening_sockets_are_found_with_their_addresses() {
        for listener in ["127.0.0.1:0", "0.0.0.0:0", "[::1]:0"].into_iter().flat_map(TcpListener::bind) {
            let address = listener.local_addr().expect("bound");
            // A read may skip a socket while other tests close theirs.
            assert!((0..5).any(|_| read(Path::new("/proc/self/net")).expect("read").contains(&address)), "{address}");
        }
    }
}
