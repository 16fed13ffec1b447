//! Sends sidecars their standby configuration, by which they make first calls while no server responds.
//!
//! Every change of the mesh concerns every sidecar here, and none of it is urgent. So one task updates the sidecars in
//! turn, and rests after each. With more sidecars or more changes the updates take longer, but they cost no more CPU
//! time.

use std::{sync::Arc, time::Duration};

use compiler::{CompiledMesh, NodeType, Proxy, StandbyConfig};
use futures_util::stream;
use parking_lot::Mutex;
use prost::Message;
use proto::mesh::{StandbyRequest, StandbyResponse};
use tokio::{
    sync::{Notify, oneshot, watch},
    time::{Instant, sleep},
};
use tonic::Status;

use super::{Responses, WorkloadsState};
use crate::stream_limiter::{OpenStream, stopping};

/// The pause between two rounds. A round has all sidecars that wait, and brings them to the same revision. So the
/// layers that they share are compiled once in a round, however often the mesh changes.
const INTERVAL: Duration = Duration::from_millis(500);
/// The task rests at least this long after each sidecar.
const REST: Duration = Duration::from_millis(2);
/// The bytes that the task sends in a second, at most.
const BYTES_PER_SECOND: f64 = 10e6;
/// Each stream has at most one update in the queue. This limit only stops a client that opens and closes streams.
const QUEUE_MAX: usize = 100_000;

/// The sidecars that wait for their turn.
#[derive(Debug, Default)]
pub(super) struct StandbyQueue {
    updates: Mutex<Vec<Update>>,
    added: Notify,
}

#[derive(Debug)]
struct Update {
    proxy: Arc<Proxy>,
    /// What this stream has sent.
    sent: Option<StandbyConfig>,
    /// The digest of the standby configuration that the sidecar has, from this stream or an earlier one.
    digest: u64,
    /// There is no response if the sidecar is up to date.
    result: oneshot::Sender<(StandbyConfig, Option<StandbyResponse>)>,
}

impl Update {
    /// Sends the result to the stream. Returns the bytes of the response.
    fn compute(self, compiled: &CompiledMesh) -> u32 {
        let config = compiled.standby(&self.proxy);
        let response = (config.digest() != self.digest).then(|| config.response(self.sent.as_ref()));
        let bytes = response.as_ref().map_or(0, Message::encoded_len);
        let _closed = self.result.send((config, response));
        u32::try_from(bytes).unwrap_or(u32::MAX)
    }
}

impl StandbyQueue {
    /// Computes the updates until the member stops.
    pub(super) async fn run(self: Arc<Self>, compiled: watch::Receiver<Option<Arc<CompiledMesh>>>) {
        loop {
            self.added.notified().await;
            let round = std::mem::take(&mut *self.updates.lock());
            let Some(compiled) = compiled.borrow().clone() else { continue };
            for update in round.into_iter().filter(|update| !update.result.is_closed()) {
                let started = Instant::now();
                let compiled = compiled.clone();
                let bytes = tokio::task::spawn_blocking(move || update.compute(&compiled)).await.unwrap_or_default();
                // Resting twice as long as the work took leaves most of a core to xDS, which is urgent.
                sleep(REST + 2 * started.elapsed() + Duration::from_secs_f64(f64::from(bytes) / BYTES_PER_SECOND))
                    .await;
            }
            sleep(INTERVAL).await;
        }
    }

    fn add(&self, update: Update) -> Result<(), Status> {
        let mut updates = self.updates.lock();
        if updates.len() >= QUEUE_MAX {
            return Err(Status::resource_exhausted("too many sidecars wait for their standby configuration"));
        }
        updates.push(update);
        self.added.notify_one();
        Ok(())
    }
}

/// The stream of one sidecar.
struct StandbyStream {
    shared: Arc<WorkloadsState>,
    compiled: watch::Receiver<Option<Arc<CompiledMesh>>>,
    request: StandbyRequest,
    sent: Option<StandbyConfig>,
}

/// The standby configuration, and then its changes.
pub(super) fn watch(
    shared: Arc<WorkloadsState>,
    open: OpenStream,
    request: StandbyRequest,
) -> Responses<StandbyResponse> {
    let stream = StandbyStream { compiled: shared.config.compiled.clone(), shared, request, sent: None };
    Box::pin(stream::try_unfold((stream, open), |(mut stream, open)| async move {
        let response = tokio::select! {
            closed = open.closed() => Err(closed),
            response = stream.next(&open) => response,
        }?;
        Ok(Some((response, (stream, open))))
    }))
}

impl StandbyStream {
    async fn next(&mut self, open: &OpenStream) -> Result<StandbyResponse, Status> {
        loop {
            if self.sent.is_some() {
                self.compiled.changed().await.map_err(|_| stopping())?;
            }
            self.compiled.mark_unchanged();
            // The xDS stream has verified the proxy's namespace and labels.
            let proxy = self.shared.config.registry.find(open.spiffe_id(), &self.request.node);
            let proxy = proxy.filter(|proxy| proxy.node_type == NodeType::Sidecar);
            let proxy =
                proxy.ok_or_else(|| Status::failed_precondition("no such sidecar has an xDS stream to this member"))?;
            let (result, computed) = oneshot::channel();
            self.shared.standby.add(Update { proxy, sent: self.sent.take(), digest: self.request.digest, result })?;
            let (config, response) = computed.await.map_err(|_| stopping())?;
            self.request.digest = config.digest();
            self.sent = Some(config);
            if let Some(response) = response {
                return Ok(response);
            }
        }
    }
}
