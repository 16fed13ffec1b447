//! Streams that watch the settings of an agent: its labels, its probe and its registration entries.
//!
//! - Every proxy has such a stream. So a change wakes only those of the namespaces that it
//!   [may affect](affected_agents).

use std::{collections::HashMap, sync::Arc};

use compiler::{CompiledMesh, affected_agents};
use futures_util::stream;
use parking_lot::Mutex;
use tokio::sync::watch;
use tonic::Status;
use types::SpiffeId;

use super::{Responses, WorkloadsState};
use crate::{
    directory::NO_LEADER,
    stream_limiter::{OpenStream, stopping},
};

/// Notifies the streams of each namespace. Clones share them.
#[derive(Clone, Debug, Default)]
pub(super) struct Watchers(Arc<Mutex<HashMap<String, watch::Sender<()>>>>);

impl Watchers {
    /// Watches the configuration until the member stops.
    pub(super) async fn run(self, mut compiled: watch::Receiver<Option<Arc<CompiledMesh>>>) {
        let mut known = None;
        compiled.mark_changed();
        while compiled.changed().await.is_ok() {
            let Some(current) = compiled.borrow_and_update().clone() else { continue };
            let affected = known.as_ref().and_then(|known| affected_agents(known, &current));
            known = Some(compiler::Mesh::clone(&current));
            let namespaces = self.0.lock();
            let notify = |streams: &watch::Sender<()>| streams.send_replace(());
            match affected {
                Some(affected) => affected.iter().filter_map(|name| namespaces.get(name)).for_each(notify),
                None => namespaces.values().for_each(notify),
            }
        }
    }

    fn subscribe(&self, proxy: &SpiffeId) -> watch::Receiver<()> {
        let namespace = proxy.service_account().map_or_default(|(namespace, _)| namespace.to_string());
        let mut namespaces = self.0.lock();
        if !namespaces.contains_key(&namespace) {
            namespaces.retain(|_, streams| !streams.is_closed());
        }
        namespaces.entry(namespace).or_default().subscribe()
    }
}

/// The result of `read` for the stream's proxy: immediately, and again after each change. An error closes the stream.
pub(super) fn watch<T: Clone + PartialEq + Send + 'static>(
    shared: &WorkloadsState,
    open: OpenStream,
    read: impl Fn(&CompiledMesh, &SpiffeId) -> Result<T, Status> + Send + 'static,
) -> Responses<T> {
    let compiled = shared.config.compiled.clone();
    let mut changes = shared.watchers.subscribe(open.spiffe_id());
    let leader_lost = Box::pin(shared.config.directory.clone().leader_lost());
    changes.mark_changed();
    let state = (compiled, changes, None::<T>, leader_lost, open, read);
    Box::pin(stream::unfold(Some(state), |state| async {
        let (compiled, mut changes, known, mut leader_lost, open, read) = state?;
        loop {
            tokio::select! {
                closed = open.closed() => return Some((Err(closed), None)),
                () = &mut leader_lost => return Some((Err(Status::unavailable(NO_LEADER)), None)),
                notified = changes.changed() => if notified.is_err() {
                    return Some((Err(stopping()), None));
                },
            }
            let current = compiled.borrow().clone();
            let current = match current.map(|current| read(&current, open.spiffe_id())).transpose() {
                Ok(current) => current,
                Err(status) => return Some((Err(status), None)),
            };
            if let Some(current) = current.filter(|current| known.as_ref() != Some(current)) {
                return Some((Ok(current.clone()), Some((compiled, changes, Some(current), leader_lost, open, read))));
            }
        }
    }))
}
