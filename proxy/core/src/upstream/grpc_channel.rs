//! Holds a gRPC channel to its server's `SETTINGS_MAX_CONCURRENT_STREAMS`.
//!
//! Without the mesh, a channel has one connection to the server, and queues further calls. Servers bound their load by that. Through
//! proxies its calls use several connections, so the last proxy queues them.
//!
//! - Calls wait in order, and only for calls of their own channel.
//! - Other HTTP/2 clients never wait. They would open another connection at the limit, so the pool does.
//! - A `GOAWAY` ends the wait, since the channel would then have a new connection.

use std::{
    collections::HashMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
};

use http::{HeaderMap, HeaderName, header::USER_AGENT};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use xds::is_grpc;

use super::{
    Endpoint,
    pool::{Checkout, CheckoutFailure},
};

/// How the libraries that queue calls appear in `user-agent`. Those for .NET and Connect open another connection instead.
const QUEUEING_LIBRARIES: [&str; 5] = ["grpc-go/", "grpc-c/", "grpc-java-", "grpc-node-js/", "tonic/"];
/// A higher limit means that the server has none.
const STREAMS_MAX: usize = 1 << 16;

/// Identifies a client's connection, also between proxies. It is random, so that no client can occupy the queue of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ChannelId(u64);

impl ChannelId {
    const HEADER: HeaderName = HeaderName::from_static(types::names::CHANNEL_HEADER);

    pub(crate) fn random() -> Self {
        Self(rand::random())
    }

    /// Removes the ID that a proxy has sent.
    pub(crate) fn take(headers: &mut HeaderMap) -> Option<Self> {
        headers.remove(Self::HEADER)?.to_str().ok()?.parse().ok().map(Self)
    }

    /// Sends the ID to an endpoint that is a proxy. For any other, it removes that of an earlier attempt.
    pub(crate) fn relay(self, headers: &mut HeaderMap, endpoint: &Endpoint) {
        if endpoint.connector.settings.is_proxy {
            headers.insert(Self::HEADER, self.0.into());
        } else {
            headers.remove(Self::HEADER);
        }
    }
}

/// Whether a request comes from a gRPC library that queues calls, and not from a reverse proxy that has kept its `user-agent`.
pub(crate) fn is_from_channel(headers: &HeaderMap) -> bool {
    let user_agent = headers.get(USER_AGENT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    is_grpc(headers)
        && QUEUEING_LIBRARIES.iter().any(|library| user_agent.contains(library))
        && !["x-forwarded-proto", "x-forwarded-for", "forwarded", "via"]
            .into_iter()
            .any(|name| headers.contains_key(name))
}

/// The channels that have calls to one endpoint, on all workers.
#[derive(Default)]
pub(super) struct ChannelQueues(Mutex<HashMap<ChannelId, Queue>>);

struct Queue {
    /// One permit for each stream. The channel's calls keep it alive.
    streams: Weak<Semaphore>,
    /// The `GOAWAY`s on the connection of its last call.
    goaways: Arc<AtomicU32>,
}

impl ChannelQueues {
    /// Takes a connection `from_pool`, once the channel is below the server's limit.
    pub(super) async fn checkout<F: Future<Output = Result<Checkout, CheckoutFailure>>>(
        &self,
        channel: ChannelId,
        from_pool: impl Fn() -> F,
    ) -> Result<Checkout, CheckoutFailure> {
        loop {
            let permit = match self.streams(channel) {
                Some(streams) => streams.acquire_owned().await.ok(),
                None => None,
            };
            // The waiting calls then share the next attempt to connect, and do not fail a few at a time.
            let close_queue = |failure: &_| {
                if matches!(failure, CheckoutFailure::Connect(_)) {
                    self.0.lock().remove(&channel);
                }
            };
            let mut stream = match from_pool().await.inspect_err(close_queue)? {
                Checkout::H2(stream) => stream,
                http1 @ Checkout::H1(_) => return Ok(http1),
            };
            stream.channel_permit = permit;
            let client = &stream.connection.client;
            // The calls of a channel's first burst have no permit yet, since the limit comes with the connection.
            if self.admit(channel, client.streams_max(), &client.goaways, &mut stream.channel_permit) {
                return Ok(Checkout::H2(stream));
            }
        }
    }

    /// The streams of a channel. `None` until a connection has shown that the server has a limit.
    fn streams(&self, channel: ChannelId) -> Option<Arc<Semaphore>> {
        self.0.lock().get(&channel)?.streams()
    }

    /// Counts a call that has a connection with this limit and these `GOAWAY`s, unless it has its `permit` already.
    /// Returns false if the call has to wait.
    fn admit(
        &self,
        channel: ChannelId,
        streams_max: usize,
        goaways: &Arc<AtomicU32>,
        permit: &mut Option<OwnedSemaphorePermit>,
    ) -> bool {
        if streams_max > STREAMS_MAX {
            return true;
        }
        let mut queues = self.0.lock();
        let streams = queues.get(&channel).and_then(Queue::streams).unwrap_or_else(|| {
            let streams = Arc::new(Semaphore::new(streams_max.max(1)));
            queues.insert(channel, Queue { streams: Arc::downgrade(&streams), goaways: goaways.clone() });
            streams
        });
        *permit =
            permit.take().filter(|held| !held.semaphore().is_closed()).or_else(|| streams.try_acquire_owned().ok());
        if let Some(queue) = queues.get_mut(&channel).filter(|_| permit.is_some()) {
            queue.goaways = goaways.clone();
        }
        permit.is_some()
    }

    /// Removes the queues of channels without calls, and of those whose connection drains.
    pub(super) fn sweep(&self) {
        self.0.lock().retain(|_, queue| queue.streams().is_some());
    }
}

impl Queue {
    /// `None` if it has no calls, or if they are on a draining connection.
    fn streams(&self) -> Option<Arc<Semaphore>> {
        self.streams.upgrade().filter(|_| self.goaways.load(Relaxed) == 0)
    }
}

impl Drop for Queue {
    /// Releases the waiting calls, which start a new queue.
    fn drop(&mut self) {
        if let Some(streams) = self.streams.upgrade() {
            streams.close();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_libraries_that_queue_are_channels() {
        for (user_agent, other_header, expected) in [
            ("shop/1 grpc-go/1.85.0", "te", true),
            ("grpc-python/1.85.1 grpc-c/54.0.0 (linux; chttp2)", "te", true),
            ("grpc-go-connect/1.18.1", "te", false),
            ("grpc-dotnet/2.70.0", "te", false),
            ("grpc-go/1.85.0", "x-forwarded-proto", false),
        ] {
            let request = http::Request::builder().header("content-type", "application/grpc");
            let request = request.header(USER_AGENT, user_agent).header(other_header, "");
            assert_eq!(request.headers_ref().map(is_from_channel), Some(expected), "{user_agent}");
        }
    }

    #[test]
    fn a_channel_waits_for_its_own_calls_until_a_goaway() {
        let queues = ChannelQueues::default();
        let goaways = Arc::default();
        let mut open_call = None;
        assert!(queues.admit(ChannelId(1), 1, &goaways, &mut open_call));
        assert!(queues.admit(ChannelId(2), 1, &goaways, &mut None));
        queues.sweep();
        assert!(!queues.admit(ChannelId(1), 1, &goaways, &mut None));
        let awaited = queues.streams(ChannelId(1)).expect("it has a call");
        goaways.store(1, Relaxed);
        queues.sweep();
        assert!(awaited.is_closed() && queues.0.lock().is_empty());
    }
}
