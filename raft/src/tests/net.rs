//! An in-memory network between the members of a test.
//!
//! - A connection has one pump for each direction, which buffers data while that direction is partitioned.
//! - No connection can be made while either direction is partitioned.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf, duplex, split},
    sync::{mpsc, watch},
    task::JoinHandle,
};
use tokio_util::sync::CancellationToken;
use tonic::transport::{Channel, Endpoint, Server};

use super::state_machine::TestStateMachine;
use crate::{Config, ConnectionClass, DialError, Dialer, MemberId, Node, Raft};

const BUFFER_BYTES: usize = 64 << 10;

/// The faults that the network injects.
#[derive(Clone, Debug, Default)]
struct Faults {
    /// Directions, from member to member, in which nothing gets through.
    partitioned: BTreeSet<(u64, u64)>,
    /// Peer URLs at which no member listens any more, for one class of connections.
    closed_urls: BTreeSet<(String, ConnectionClass)>,
    delay: Duration,
    /// Connections that carry snapshots break after this many bytes.
    snapshot_bytes_max: Option<u64>,
    /// How many times each member stopped. Its connections close with it.
    generation: BTreeMap<u64, u64>,
}

impl Faults {
    fn generation(&self, (from, to): (u64, u64)) -> u64 {
        [from, to].iter().filter_map(|member| self.generation.get(member)).sum()
    }
}

#[derive(Clone)]
pub(super) struct Net(Arc<Inner>);

struct Inner {
    listeners: Mutex<BTreeMap<u64, mpsc::Sender<DuplexStream>>>,
    faults: watch::Sender<Faults>,
    refused: AtomicUsize,
}

impl Net {
    pub(super) fn new() -> Self {
        Self(Arc::new(Inner {
            listeners: Mutex::default(),
            faults: watch::Sender::new(Faults::default()),
            refused: AtomicUsize::new(0),
        }))
    }

    pub(super) fn partition(&self, from: u64, to: u64) {
        self.0.faults.send_modify(|faults| faults.partitioned.extend([(from, to)]));
    }

    /// Partitions a member from all others, in both directions.
    pub(super) fn isolate(&self, member: u64, others: impl IntoIterator<Item = u64>) {
        for other in others.into_iter().filter(|other| *other != member) {
            self.partition(member, other);
            self.partition(other, member);
        }
    }

    /// Delivers what was buffered, too.
    pub(super) fn reconnect(&self, from: u64, to: u64) {
        self.0.faults.send_if_modified(|faults| faults.partitioned.remove(&(from, to)));
    }

    pub(super) fn heal(&self) {
        self.0.faults.send_modify(|faults| faults.partitioned.clear());
    }

    /// Refuses new connections of these classes to the URLs of `node`.
    pub(super) fn close_urls(&self, node: &Node, classes: &[ConnectionClass]) {
        let closed = classes.iter().map(|class| (node.peer_urls.concat(), *class));
        self.0.faults.send_modify(|faults| faults.closed_urls.extend(closed));
    }

    pub(super) fn delay(&self, delay: Duration) {
        self.0.faults.send_modify(|faults| faults.delay = delay);
    }

    pub(super) fn break_snapshot_transfers_after(&self, bytes: Option<u64>) {
        self.0.faults.send_modify(|faults| faults.snapshot_bytes_max = bytes);
    }

    pub(super) fn dialer(&self, config: &Config) -> Arc<dyn Dialer> {
        Arc::new(TestDialer { net: self.clone(), config: config.clone() })
    }

    /// Accepts connections to the member until the task is aborted.
    pub(super) fn serve(&self, member: u64, raft: &Raft<TestStateMachine>) -> JoinHandle<()> {
        let (listener, accepted) = mpsc::channel(16);
        self.0.listeners.lock().insert(member, listener);
        let incoming = futures_util::stream::unfold(accepted, |mut accepted| async move {
            accepted.recv().await.map(|stream| (Ok::<_, io::Error>(stream), accepted))
        });
        let serving = Server::builder().add_service(raft.service()).serve_with_incoming(incoming);
        tokio::spawn(async move { drop(serving.await) })
    }

    /// Closes all connections of the member, as if its process had exited.
    pub(super) fn close(&self, member: u64) {
        self.0.listeners.lock().remove(&member);
        self.0.faults.send_modify(|faults| *faults.generation.entry(member).or_default() += 1);
    }

    /// How many connections could not be made.
    pub(super) fn refused(&self) -> usize {
        self.0.refused.load(Ordering::Relaxed)
    }

    async fn connect(
        self,
        from: u64,
        to: u64,
        url: String,
        class: ConnectionClass,
    ) -> io::Result<TokioIo<DuplexStream>> {
        // Read before the listener, so that a member that stops from now on closes this connection.
        let generation = self.0.faults.borrow().generation((from, to));
        let refused = || {
            self.0.refused.fetch_add(1, Ordering::Relaxed);
            io::Error::from(io::ErrorKind::ConnectionRefused)
        };
        let is_partitioned =
            |faults: &Faults| faults.partitioned.contains(&(from, to)) || faults.partitioned.contains(&(to, from));
        let listener = self.0.listeners.lock().get(&to).cloned().ok_or_else(refused)?;
        let is_closed = self.0.faults.borrow().closed_urls.contains(&(url, class));
        if is_closed || is_partitioned(&self.0.faults.borrow()) {
            return Err(refused());
        }
        let (near, near_end) = duplex(BUFFER_BYTES);
        let (far, far_end) = duplex(BUFFER_BYTES);
        listener.send(far).await.map_err(|_| refused())?;
        let ((near_read, near_write), (far_read, far_write)) = (split(near_end), split(far_end));
        let broken = CancellationToken::new();
        tokio::spawn(self.clone().pump(
            near_read,
            far_write,
            ((from, to), generation),
            class == ConnectionClass::Snapshots,
            broken.clone(),
        ));
        tokio::spawn(self.pump(far_read, near_write, ((to, from), generation), false, broken));
        Ok(TokioIo::new(near))
    }

    async fn pump(
        self,
        mut from: ReadHalf<DuplexStream>,
        mut to: WriteHalf<DuplexStream>,
        (direction, generation): ((u64, u64), u64),
        carries_snapshots: bool,
        broken: CancellationToken,
    ) {
        let _breaks_both = broken.clone().drop_guard();
        let mut faults = self.0.faults.subscribe();
        let mut buffer = vec![0; BUFFER_BYTES];
        let mut carried = 0_u64;
        let mut ending = faults.clone();
        let carrying = async {
            while let Ok(bytes @ 1..) = from.read(&mut buffer).await {
                let delay = match faults.wait_for(|faults| !faults.partitioned.contains(&direction)).await {
                    Ok(faults) => faults.delay,
                    Err(_) => return,
                };
                if !delay.is_zero() {
                    tokio::time::sleep(delay).await;
                }
                carried += bytes as u64;
                let breaks = carries_snapshots
                    && faults.borrow().snapshot_bytes_max.is_some_and(|bytes_max| carried > bytes_max);
                if breaks || to.write_all(&buffer[..bytes]).await.is_err() {
                    return;
                }
            }
        };
        tokio::select! {
            () = carrying => {}
            () = broken.cancelled() => {}
            _ = ending.wait_for(|faults| faults.generation(direction) != generation) => {}
        }
    }
}

struct TestDialer {
    net: Net,
    config: Config,
}

impl Dialer for TestDialer {
    fn dial(&self, member: MemberId, node: &Node, class: ConnectionClass) -> Result<Channel, DialError> {
        let net = self.net.clone();
        let from = self.config.member.0;
        let url = node.peer_urls.concat();
        let connector = tower::service_fn(move |_| net.clone().connect(from, member.0, url.clone(), class));
        let endpoint = crate::tune_endpoint(Endpoint::from_static("http://member"), &self.config, class);
        Ok(endpoint.connect_with_connector_lazy(connector))
    }
}
