//! The TCP relay in front of a member: it accepts the other members' connections and forwards data as [`Network`] says.
//!
//! - Data keeps its order. Each chunk has its own delay, so chunks travel concurrently.
//! - A connection from an unknown process is closed: that process has exited in the meantime.

use std::{collections::VecDeque, future::pending, io, net::SocketAddr, pin::pin, sync::Arc};

use rand::{SeedableRng, rngs::Xoshiro256PlusPlus};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{
        TcpListener, TcpStream,
        tcp::{ReadHalf, WriteHalf},
    },
    sync::watch,
    task::{JoinHandle, JoinSet},
    time::{Instant, sleep_until},
};

use crate::{
    network::{Link, Network},
    socket_owner,
};

/// Bytes in one read.
const CHUNK_BYTES: usize = 16 << 10;
/// Maximum number of chunks in transit in one direction of a connection. At this limit the relay stops reading.
const CHUNKS_MAX: usize = 64;

/// Relays to one member until it is dropped.
pub(crate) struct Relay(JoinHandle<()>);

impl Relay {
    /// Forwards connections from `listen` to the member with index `to`, which listens at `target`.
    pub(crate) async fn start(
        net: Arc<Network>,
        to: usize,
        listen: SocketAddr,
        target: SocketAddr,
    ) -> io::Result<Self> {
        let listener = TcpListener::bind(listen).await?;
        Ok(Self(tokio::spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                tokio::select! {
                    accepted = listener.accept() => {
                        let Ok((inbound, _)) = accepted else { continue };
                        connections.spawn(relay(Arc::clone(&net), to, inbound, target));
                    }
                    Some(_) = connections.join_next() => {}
                }
            }
        })))
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Why one direction of a connection was closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CloseReason {
    /// One of the connection's peers has closed it.
    Closed,
    /// The relay has reset the connection.
    Reset,
}

async fn relay(net: Arc<Network>, to: usize, mut inbound: TcpStream, target: SocketAddr) -> io::Result<()> {
    let client = inbound.peer_addr()?;
    let local_address = inbound.local_addr()?;
    let pids = net.pids();
    let owner = tokio::task::spawn_blocking(move || socket_owner::owner(&pids, client, local_address)).await??;
    let Some(from) = owner else { return Ok(()) };
    let mut outbound = TcpStream::connect(target).await?;
    inbound.set_nodelay(true)?;
    outbound.set_nodelay(true)?;
    let reason = {
        let (read_in, write_in) = inbound.split();
        let (read_out, write_out) = outbound.split();
        let to_upstream = pin!(forward(read_in, write_out, net.link(from, to)));
        let to_downstream = pin!(forward(read_out, write_in, net.link(to, from)));
        tokio::select! { reason = to_upstream => reason, reason = to_downstream => reason }
    };
    if reason == CloseReason::Reset {
        inbound.set_zero_linger()?;
        outbound.set_zero_linger()?;
    }
    Ok(())
}

/// The data in transit in one direction.
struct InTransit {
    chunks: VecDeque<(Instant, Vec<u8>)>,
    /// The sender has half-closed the connection.
    is_eof: bool,
    forwarded_bytes: u64,
    rng: Xoshiro256PlusPlus,
}

impl InTransit {
    /// Adds a chunk. It is delivered after the chunks before it.
    fn add(&mut self, chunk: &[u8], link: &Link) {
        let due = Instant::now() + link.latency(&mut self.rng);
        let due = self.chunks.back().map_or(due, |(before, _)| due.max(*before));
        self.chunks.push_back((due, chunk.to_vec()));
    }

    /// Takes the next chunk and whether it is complete: the connection may be reset in its middle.
    fn take(&mut self, link: &Link) -> Option<(Vec<u8>, bool)> {
        let (_, mut chunk) = self.chunks.pop_front()?;
        let left = link.reset_after_bytes.map_or(u64::MAX, |limit| limit.saturating_sub(self.forwarded_bytes));
        let whole = chunk.len() as u64 <= left;
        if !whole {
            chunk.truncate(usize::try_from(left).unwrap_or(usize::MAX));
        }
        self.forwarded_bytes += chunk.len() as u64;
        Some((chunk, whole))
    }

    /// Waits until the next chunk is due.
    async fn due(&self) {
        match self.chunks.front() {
            Some((due, _)) => sleep_until(*due).await,
            None => pending().await,
        }
    }
}

/// Forwards data until a peer closes the connection or the link resets it.
async fn forward(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>, mut link: watch::Receiver<Link>) -> CloseReason {
    let initial = *link.borrow();
    let rng = Xoshiro256PlusPlus::seed_from_u64(rand::random());
    let mut in_transit = InTransit { chunks: VecDeque::new(), is_eof: false, forwarded_bytes: 0, rng };
    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        let current = *link.borrow_and_update();
        if current.was_reset_since(&initial) {
            return CloseReason::Reset;
        }
        if in_transit.is_eof && in_transit.chunks.is_empty() && !current.blocked {
            return CloseReason::Closed;
        }
        tokio::select! {
            changed = link.changed() => if changed.is_err() { return CloseReason::Closed },
            () = in_transit.due(), if !current.blocked => {
                let Some((chunk, whole)) = in_transit.take(&current) else { continue };
                if to.write_all(&chunk).await.is_err() {
                    return CloseReason::Closed;
                }
                if !whole {
                    return CloseReason::Reset;
                }
            }
            read = from.read(&mut buffer), if !in_transit.is_eof && in_transit.chunks.len() < CHUNKS_MAX => match read {
                Ok(0) | Err(_) => in_transit.is_eof = true,
                Ok(count) => in_transit.add(&buffer[..count], &current),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::network::{block, reset_connections};

    /// A relay between two sockets of this process, which acts as member 0 and member 1.
    async fn connected() -> (Arc<Network>, Relay, TcpStream, TcpStream) {
        let net = Network::new();
        net.set_pid(0, Some(std::process::id()));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let listen = harness::free_port();
        let relay = Relay::start(Arc::clone(&net), 1, listen, listener.local_addr().unwrap()).await.unwrap();
        let downstream = TcpStream::connect(listen).await.unwrap();
        let (upstream, _) = listener.accept().await.unwrap();
        (net, relay, downstream, upstream)
    }

    async fn read(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
        let mut buffer = vec![0; 100];
        let count = stream.read(&mut buffer).await?;
        Ok(buffer[..count].to_vec())
    }

    #[tokio::test]
    async fn a_blocked_link_delays_one_direction_until_it_is_healed() {
        let (net, _relay, mut downstream, mut upstream) = connected().await;
        net.change(0, 1, block);
        downstream.write_all(b"there").await.unwrap();
        upstream.write_all(b"back").await.unwrap();
        assert_eq!(read(&mut downstream).await.unwrap(), b"back");
        let nothing = tokio::time::timeout(Duration::from_millis(100), read(&mut upstream)).await;
        assert!(nothing.is_err(), "{nothing:?}");
        net.heal();
        assert_eq!(read(&mut upstream).await.unwrap(), b"there");
    }

    #[tokio::test]
    async fn a_link_reset_aborts_its_connections() {
        let (net, _relay, mut downstream, mut upstream) = connected().await;
        downstream.write_all(b"there").await.unwrap();
        assert_eq!(read(&mut upstream).await.unwrap(), b"there");
        net.change(1, 0, reset_connections);
        assert_eq!(read(&mut downstream).await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
        assert_eq!(read(&mut upstream).await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    }

    #[tokio::test]
    async fn a_link_forwards_no_more_than_its_limit() {
        let (net, _relay, mut downstream, mut upstream) = connected().await;
        net.change(0, 1, |link| link.reset_after_bytes = Some(3));
        downstream.write_all(b"there").await.unwrap();
        let mut received = Vec::new();
        let end = upstream.read_to_end(&mut received).await;
        // A reset can overtake data, which is then lost.
        assert!(received.len() <= 3 && b"there".starts_with(&received) && end.is_err(), "{received:?} {end:?}");
    }

    #[tokio::test]
    async fn a_delay_keeps_the_order_and_a_close_comes_last() {
        let (net, _relay, mut downstream, mut upstream) = connected().await;
        net.change(0, 1, |link| (link.delay, link.jitter) = (Duration::from_millis(5), Duration::from_millis(20)));
        for number in 0..50_u8 {
            downstream.write_all(&[number]).await.unwrap();
            tokio::task::yield_now().await;
        }
        drop(downstream);
        let mut received = Vec::new();
        upstream.read_to_end(&mut received).await.unwrap();
        assert_eq!(received, (0..50).collect::<Vec<_>>());
    }
}
