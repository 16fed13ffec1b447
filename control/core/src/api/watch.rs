//! Streams the changes of resources to a user.
//!
//! - Each stream has its own watch of the store, and reads it only as fast as the client receives. So nothing queues up
//!   here.
//! - A user loses access by the revocation of its certificate, which closes the connection.

use std::{sync::Arc, time::Duration};

use client::{ClientError, Event, Watch, WatchOptions};
use compiler::resource_name;
use futures_util::{
    StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use proto::mesh::{Change, GetRequest, WatchRequest, WatchResponse, change::Action};
use resources::{KEY_PREFIX, Key, Record};
use tokio::time::{Instant, sleep_until};
use tonic::{Request, Status};
use types::{KeyRange, Revision, UserRole};

use super::{
    MeshApi,
    get::{Selection, read, resource},
};
use crate::{
    cipher::Cipher,
    config_store::blocking,
    directory::NO_LEADER,
    peer,
    status::status,
    stream_limiter::{OpenStream, Overflow, stopping},
};

/// How often an idle stream gets the store's revision. Its client could not resume from a revision that is compacted.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

pub(super) type Responses = BoxStream<'static, Result<WatchResponse, Status>>;

pub(super) async fn watch(api: &MeshApi, request: Request<WatchRequest>) -> Result<Responses, Status> {
    let user = peer::require_role(&request, UserRole::Viewer)?;
    let open = api.watches.open_with(&request, Overflow::Reject)?;
    let WatchRequest { kind, namespace, name, revision } = request.into_inner();
    let compiled = api.config_store.newest().await.map_err(|error| status(&error))?;
    let request = GetRequest { kind, namespace, name, revision };
    let encoder = Arc::new(ResponseEncoder {
        selection: Selection::new(&request, user.namespaces().clone(), &compiled)?,
        cipher: api.cipher.clone(),
        cluster_domain: compiled.snapshot.domain.to_string(),
    });
    let first = if revision > 0 {
        None
    } else {
        Some(Arc::clone(&encoder).current_state(api).await.map_err(|error| status(&error))?)
    };
    let start = Revision::new(first.as_ref().map_or(revision, |first| first.revision).saturating_add(1));
    let range = if let [only] = &encoder.selection.ranges[..] { only.clone() } else { KeyRange::prefix(KEY_PREFIX) };
    let options = WatchOptions { start, progress: true, ..WatchOptions::default() };
    let batches = api.client.watch(range, options).await.map_err(|error| status(&error))?;
    let watcher = Watcher { batches, encoder, open, leader_lost: Box::pin(api.directory.clone().leader_lost()) };
    let changes = stream::try_unfold(watcher, |mut watcher| async move {
        let response = watcher.next_response().await?;
        Ok::<_, Status>(Some((response, watcher)))
    });
    Ok(stream::iter(first.map(Ok)).chain(changes).boxed())
}

/// The state of one stream.
struct Watcher {
    batches: Watch,
    encoder: Arc<ResponseEncoder>,
    open: OpenStream,
    leader_lost: BoxFuture<'static, ()>,
}

impl Watcher {
    async fn next_response(&mut self) -> Result<WatchResponse, Status> {
        let mut progress_at = Instant::now() + PROGRESS_INTERVAL;
        loop {
            let batch = tokio::select! {
                closed = self.open.closed() => return Err(closed),
                () = &mut self.leader_lost => return Err(Status::unavailable(NO_LEADER)),
                () = sleep_until(progress_at) => {
                    self.batches.progress().request();
                    progress_at = Instant::now() + PROGRESS_INTERVAL;
                    continue;
                }
                batch = self.batches.next() => batch,
            };
            let mut batch = batch.ok_or_else(stopping)?.map_err(|error| status(&error))?;
            let is_progress = batch.events.is_empty();
            batch.events.retain(|event| self.encoder.selection.contains(event.key()));
            if is_progress || !batch.events.is_empty() {
                let encoder = Arc::clone(&self.encoder);
                let respond = move || {
                    let changes = batch.events.iter().filter_map(|event| encoder.change(event)).collect();
                    encoder.response(batch.revision.get(), changes)
                };
                return blocking(respond).await.map_err(|error| status(&error));
            }
        }
    }
}

/// Turns values and events of the store into the responses of one stream.
struct ResponseEncoder {
    selection: Selection,
    cipher: Cipher,
    cluster_domain: String,
}

impl ResponseEncoder {
    async fn current_state(self: Arc<Self>, api: &MeshApi) -> Result<WatchResponse, ClientError> {
        let (revision, values) = read(api, &self.selection.ranges, None).await?;
        let respond = move || {
            let created =
                |record: &Record| Change { action: Action::Created.into(), resource: Some(resource(record, None)) };
            let changes = self.selection.records(&values, &self.cipher).iter().map(created).collect();
            self.response(revision.map_or(0, Revision::get), changes)
        };
        blocking(respond).await
    }

    fn change(&self, event: &Event) -> Option<Change> {
        let (action, changed) = match event {
            Event::Put { kv, .. } => {
                let action = if event.is_create() { Action::Created } else { Action::Updated };
                (action, resource(&self.cipher.read(kv)?, None))
            }
            Event::Delete { key, revision, .. } => {
                (Action::Deleted, resource_name(&Key::parse(key)?, 0, revision.get()))
            }
        };
        Some(Change { action: action.into(), resource: Some(changed) })
    }

    fn response(&self, revision: i64, changes: Vec<Change>) -> WatchResponse {
        WatchResponse { revision, changes, cluster_domain: self.cluster_domain.clone() }
    }
}
