//! The proxy's own PINGs, which detect a dead peer and measure the round-trip time.
//!
//! A PING concerns one hop, as in Envoy: `h2` acknowledges the peer's PINGs at once, and the proxy forwards none.

use std::{sync::Arc, time::Duration};

use h2::{Ping, PingPong};
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout},
};

/// Sends the PINGs of one connection, one at a time. Clones share their results.
#[derive(Clone, Default)]
pub struct Pinger(Arc<Shared>);

#[derive(Default)]
struct Shared {
    /// When the unacknowledged PING was sent.
    sent_at: Mutex<Option<Instant>>,
    /// The shortest round-trip time so far. A longer one includes the time that its PING has waited behind data.
    round_trip: Mutex<Option<Duration>>,
    needs_round_trip: Notify,
}

impl Pinger {
    /// Runs beside the connection, and returns when the peer is dead.
    ///
    /// `keepalive` has the interval between PINGs, and how long the peer may take to acknowledge one. No keepalive PING
    /// is sent while `is_wanted` returns false. Without `keepalive`, this function never returns.
    pub async fn run(
        &self,
        pings: Option<PingPong>,
        keepalive: Option<(Duration, Duration)>,
        is_wanted: impl Fn() -> bool,
    ) {
        let mut pings = pings.expect("a connection's pings are taken once");
        let Shared { sent_at, round_trip, needs_round_trip } = &*self.0;
        let (interval, limit) = keepalive.unzip();
        loop {
            tokio::select! {
                () = needs_round_trip.notified() => {}
                () = sleep(interval.unwrap_or(Duration::MAX)) => if !is_wanted() { continue },
            }
            let sent = Instant::now();
            *sent_at.lock() = limit.map(|_| sent);
            match timeout(limit.unwrap_or(Duration::MAX), pings.ping(Ping::opaque())).await {
                Ok(Ok(_)) => {}
                // The connection is closing, and its own future says why.
                Ok(Err(_)) => return std::future::pending().await,
                Err(_) => return,
            }
            *sent_at.lock() = None;
            let mut shortest = round_trip.lock();
            *shortest = Some(sent.elapsed().min(shortest.unwrap_or(Duration::MAX)));
        }
    }

    /// Whether the connection has keepalive, and a PING has had no acknowledgement for `limit`.
    pub fn is_unresponsive(&self, limit: Duration) -> bool {
        self.0.sent_at.lock().is_some_and(|sent| sent.elapsed() > limit)
    }

    /// The round-trip time. If it is not known yet, a PING measures it for a later call. Only connections that carry
    /// bulk data need that PING, and gRPC servers accept a PING that follows data.
    pub(super) fn round_trip(&self) -> Option<Duration> {
        let round_trip = *self.0.round_trip.lock();
        if round_trip.is_none() {
            self.0.needs_round_trip.notify_one();
        }
        round_trip
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use tokio::io::{DuplexStream, duplex};

    use super::*;

    const KEEPALIVE: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(30));

    /// The pings of a running client, and the server's end of its socket.
    async fn client() -> (Option<PingPong>, DuplexStream) {
        let (near, far) = duplex(4096);
        let (sender, mut connection) = h2::client::handshake(near).await.unwrap();
        let pings = connection.ping_pong();
        tokio::spawn(async move { (connection.await, sender) });
        (pings, far)
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_peer_is_unresponsive_and_then_dead() {
        let (pings, _far) = client().await;
        let pinger = Pinger::default();
        let mut dead = pin!(pinger.run(pings, Some(KEEPALIVE), || true));
        assert!(timeout(3 * KEEPALIVE.0, &mut dead).await.is_err());
        assert!(pinger.is_unresponsive(KEEPALIVE.0));
        assert!(timeout(KEEPALIVE.1, dead).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn without_keepalive_a_ping_is_sent_only_to_measure_the_round_trip() {
        let (pings, far) = client().await;
        let mut server = h2::server::handshake(far).await.unwrap();
        tokio::spawn(async move { server.accept().await.is_some() });
        let pinger = Pinger::default();
        let mut dead = pin!(pinger.run(pings, None, || true));
        for expected in [None, Some(Duration::ZERO)] {
            assert!(timeout(Duration::from_hours(1), &mut dead).await.is_err());
            assert_eq!(pinger.round_trip(), expected);
        }
    }
}
