//! Counts the bytes of a TCP connection, and detects idle ones.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::{Instant, sleep_until},
};
use tokio_util::io::InspectReader;

/// The bytes that passed a connection, and the time of the last one.
pub struct ByteCounters {
    epoch: Instant,
    from_client: AtomicU64,
    from_endpoint: AtomicU64,
    /// Milliseconds since `epoch`.
    last: AtomicU64,
}

impl Default for ByteCounters {
    fn default() -> Self {
        let zero = || AtomicU64::new(0);
        Self { epoch: Instant::now(), from_client: zero(), from_endpoint: zero(), last: zero() }
    }
}

impl ByteCounters {
    /// Bytes from the client, and bytes from the endpoint.
    pub fn bytes(&self) -> (u64, u64) {
        (self.from_client.load(Relaxed), self.from_endpoint.load(Relaxed))
    }

    /// Waits until no byte has passed for `limit`.
    pub async fn idle(&self, limit: Duration) {
        loop {
            let deadline = self.epoch + Duration::from_millis(self.last.load(Relaxed)) + limit;
            if deadline <= Instant::now() {
                return;
            }
            sleep_until(deadline).await;
        }
    }

    /// Both sides of the connection, which count the bytes that are read from them.
    pub fn wrap(
        &self,
        client: impl AsyncRead + AsyncWrite + Unpin,
        endpoint: impl AsyncRead + AsyncWrite + Unpin,
    ) -> (impl AsyncRead + AsyncWrite + Unpin, impl AsyncRead + AsyncWrite + Unpin) {
        (
            InspectReader::new(client, |bytes| self.count(&self.from_client, bytes)),
            InspectReader::new(endpoint, |bytes| self.count(&self.from_endpoint, bytes)),
        )
    }

    /// Counts a datagram from the client.
    pub fn count_received(&self, datagram: &[u8]) {
        self.count(&self.from_client, datagram);
    }

    /// Counts a datagram from the endpoint.
    pub fn count_sent(&self, datagram: &[u8]) {
        self.count(&self.from_endpoint, datagram);
    }

    fn count(&self, counter: &AtomicU64, bytes: &[u8]) {
        counter.fetch_add(bytes.len() as u64, Relaxed);
        self.last.store(u64::try_from(self.epoch.elapsed().as_millis()).unwrap_or(u64::MAX), Relaxed);
    }
}
