//! etcd's `Watch` service.
//!
//! - One task for each stream handles all of its watches.
//! - `created` comes before all events of a watch, and nothing follows `canceled`.
//! - All events of a revision are in one response, or in consecutive fragments if the client requested these. A slow
//!   client gets several revisions in one response.
//! - A watch is canceled when its user loses the permission to read its keys, before it sends another event.
//!   An application's watch is canceled at once, even if no event follows.
//! - A client that does not read fills only its own queue. Its watches fall behind, and the store reads their events
//!   from history later. An application's stream ends instead, if it stays blocked.

mod encode;
pub(crate) mod server;

use std::{collections::BTreeMap, sync::Arc, time::Duration, vec};

use futures_util::{StreamExt, TryStreamExt, stream};
use prost::Message;
use proto::{
    etcdserverpb::{self as pb, WatchResponse, watch_create_request::FilterType, watch_request::RequestUnion},
    mvccpb,
};
use store::{AuthVersion, Events, Filter, WatchId, WatchRequest, WatchStart, WatchStream};
use tokio::time::{Instant, MissedTickBehavior, interval_at};
use tonic::{Request, Status, Streaming};
use types::{KeyRange, Revision};

use crate::{
    auth::caller::Caller,
    core::{
        Core,
        applications::{ApplicationLimiter, Reservation},
        response_stream,
    },
    services::watch::encode::{WatchMessage, WatchMessages},
    wire::status::{COMPACTED, auth_rejected, go_error_string, server_stopped},
};

/// Batches in the queue of a slow client, and the maximum number of deliveries in one batch.
const BATCHES_MAX: usize = 16;
const BATCH_DELIVERIES_MAX: usize = 64;
/// A fragment may be longer than a request by this much. Source: etcd `grpcOverheadBytes`.
const FRAGMENT_OVERHEAD_BYTES: usize = 512 << 10;
/// The watch id in responses that belong to no watch.
const INVALID_WATCH_ID: i64 = -1;

/// Implements etcd's `Watch` service.
#[derive(Clone, Debug)]
pub(crate) struct WatchService(pub(crate) Arc<Core>);

impl WatchService {
    /// Starts a client's stream.
    pub(crate) fn watch(&self, request: Request<Streaming<pb::WatchRequest>>) -> Result<WatchMessages, Status> {
        let caller = Caller::of(&request);
        let application = self.0.application_of(&caller)?;
        let mut stream = self.0.view.watches().stream();
        if let Some(application) = &application {
            stream.share_history_reads(application.history_reads());
        }
        // An application's stream queues only one batch, because an application may open hundreds of streams and read
        // none of them.
        let batches_max = if application.is_some() { 1 } else { BATCHES_MAX };
        let watch_stream = |messages| ServerWatchStream {
            core: Arc::clone(&self.0),
            caller,
            application,
            stream,
            watches: BTreeMap::new(),
            next_id: 0,
            checked_at: self.0.view.auth_version(),
            progress_requested: ProgressRequested::default(),
            messages,
        };
        let run = |messages| watch_stream(messages).run(request.into_inner());
        let batches = response_stream::start(&self.0, batches_max, run);
        Ok(Box::pin(batches.map_ok(|batch: Batch| stream::iter(batch.map(Ok))).try_flatten()))
    }
}

/// The state of one stream.
struct ServerWatchStream {
    core: Arc<Core>,
    caller: Caller,
    /// Bounds the memory of an application's streams.
    application: Option<ApplicationLimiter>,
    stream: WatchStream,
    watches: BTreeMap<WatchId, WatchOptions>,
    next_id: i64,
    /// The version of the permissions at which all watches were checked.
    checked_at: AuthVersion,
    progress_requested: ProgressRequested,
    messages: response_stream::ResponseSender<Batch>,
}

/// The stream's state for one watch.
struct WatchOptions {
    keys: KeyRange,
    fragment: bool,
    progress_notify: bool,
    /// Nothing was sent since the last progress notification was due.
    idle: bool,
    /// Counts the watch against its application's limit.
    _reservation: Option<Reservation>,
}

/// Why a progress notification was requested from the store.
#[derive(Default)]
struct ProgressRequested {
    by_client: bool,
    by_interval: bool,
}

/// Messages in the queue of a client.
struct Batch {
    messages: vec::IntoIter<WatchMessage>,
    /// Counts an application's large events until the last message is sent.
    _unread: Option<Reservation>,
}

impl Iterator for Batch {
    type Item = WatchMessage;

    fn next(&mut self) -> Option<WatchMessage> {
        self.messages.next()
    }
}

impl ServerWatchStream {
    async fn run(mut self, mut requests: Streaming<pb::WatchRequest>) -> Result<(), Status> {
        let mut progress = progress_interval(self.core.config.watch_progress_interval);
        let mut half_closed = false;
        loop {
            tokio::select! {
                request = requests.next(), if !half_closed => match request {
                    Some(Ok(request)) => self.handle(request).await,
                    Some(Err(malformed)) => return Err(malformed),
                    // The client has half-closed the stream. The watches continue, as in etcd.
                    None => { half_closed = true; Ok(()) }
                },
                response = self.stream.next() => match response {
                    Ok(Some(response)) => self.deliver(response).await,
                    Ok(None) => return Err(server_stopped()),
                    Err(error) => return Err(self.core.failed(&error.into())),
                },
                () = self.core.view.auth_changed(self.checked_at), if self.application.is_some() => {
                    let mut batch = Vec::new();
                    self.cancel_forbidden(&mut batch);
                    self.send_all(batch, None).await
                }
                _ = progress.tick() => { self.progress_is_due(); Ok(()) }
            }?;
        }
    }

    async fn handle(&mut self, request: pb::WatchRequest) -> Result<(), Status> {
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.create(create).await,
            Some(RequestUnion::CancelRequest(cancel)) => self.cancel(cancel.watch_id).await,
            Some(RequestUnion::ProgressRequest(_)) => {
                self.progress_requested.by_client = true;
                self.stream.request_progress();
                Ok(())
            }
            None => Ok(()),
        }
    }

    async fn create(&mut self, request: pb::WatchCreateRequest) -> Result<(), Status> {
        let keys = watched_keys(&request);
        if request.start_revision < 0 {
            return self.reject(COMPACTED).await;
        }
        let reservation = match self.admit(&keys).await {
            Ok(reservation) => reservation,
            Err(rejected) => return self.reject(&go_error_string(&rejected)).await,
        };
        if keys.is_empty() {
            return self.reject("mvcc: watcher range is empty").await;
        }
        if self.watches.len() >= self.core.config.watches_per_stream_max {
            return self.reject("etcdserver: too many watches on this stream").await;
        }
        let Some(id) = self.free_id(request.watch_id) else {
            return self.reject("mvcc: duplicate watch ID provided on the WatchStream").await;
        };
        let has = |filter: FilterType| request.filters.contains(&i32::from(filter));
        let started = self.stream.watch(WatchRequest {
            id,
            keys: keys.clone(),
            start: Revision::new(request.start_revision).map_or(WatchStart::Next, WatchStart::At),
            filter: Filter { no_put: has(FilterType::Noput), no_delete: has(FilterType::Nodelete) },
            prev_kv: request.prev_kv,
        });
        let published = started.expect("the id is free: `watches` holds all that the stream has");
        let fragment = request.fragment;
        let progress_notify = request.progress_notify;
        self.watches
            .insert(id, WatchOptions { keys, fragment, progress_notify, idle: true, _reservation: reservation });
        let header = Some(self.core.header(published));
        self.send(WatchResponse { header, watch_id: id.0, created: true, ..Default::default() }).await
    }

    /// Requires read permission, which may change during a stream. Counts the watch if it is an application's.
    async fn admit(&mut self, keys: &KeyRange) -> Result<Option<Reservation>, Status> {
        let principal = self.core.reauthenticate(&self.caller).await?;
        let auth = self.core.view.auth();
        auth.access(&principal).and_then(|access| access.read(keys)).map_err(auth_rejected)?;
        self.caller.set_user(principal);
        self.core.application_of(&self.caller)?.as_ref().map(ApplicationLimiter::reserve_watch).transpose()
    }

    /// Cancels the watches that the user may not read any more. The store publishes a change of permissions before the
    /// events that follow it, so this check sees the change in time.
    fn cancel_forbidden(&mut self, batch: &mut Vec<WatchMessage>) {
        let version = self.core.view.auth_version();
        if std::mem::replace(&mut self.checked_at, version) == version {
            return;
        }
        let rejected = |(id, options): (&WatchId, &WatchOptions)| {
            Some((*id, self.core.check_still_readable(&self.caller, &options.keys).err()?))
        };
        for (id, status) in self.watches.iter().filter_map(rejected).collect::<Vec<_>>() {
            self.watches.remove(&id);
            self.stream.cancel(id);
            batch.push(WatchMessage::Whole(WatchResponse {
                header: Some(self.core.header(self.core.view.revision())),
                watch_id: id.0,
                canceled: true,
                cancel_reason: go_error_string(&status),
                ..Default::default()
            }));
        }
    }

    /// The requested id, or the next free one.
    fn free_id(&mut self, wanted: i64) -> Option<WatchId> {
        if wanted != 0 {
            return Some(WatchId(wanted)).filter(|id| !self.watches.contains_key(id));
        }
        while self.watches.contains_key(&WatchId(self.next_id)) {
            self.next_id += 1;
        }
        self.next_id += 1;
        Some(WatchId(self.next_id - 1))
    }

    async fn reject(&mut self, reason: &str) -> Result<(), Status> {
        let header = Some(self.core.header(self.core.view.revision()));
        self.send(WatchResponse {
            header,
            watch_id: INVALID_WATCH_ID,
            created: true,
            canceled: true,
            cancel_reason: reason.to_owned(),
            ..Default::default()
        })
        .await
    }

    async fn cancel(&mut self, id: i64) -> Result<(), Status> {
        if self.watches.remove(&WatchId(id)).is_none() {
            return Ok(());
        }
        self.stream.cancel(WatchId(id));
        let header = Some(self.core.header(self.core.view.revision()));
        self.send(WatchResponse { header, watch_id: id, canceled: true, ..Default::default() }).await
    }

    /// Sends a response, together with others that are ready. An application's responses are counted, and sent, one by
    /// one.
    async fn deliver(&mut self, first: store::WatchResponse) -> Result<(), Status> {
        let unread = match (&self.application, &first) {
            (Some(application), store::WatchResponse::Events(events)) => {
                application.reserve_events(events.bytes()).await?
            }
            _ => None,
        };
        let mut batch = Vec::new();
        let mut next = Some(first);
        while let Some(response) = next {
            self.cancel_forbidden(&mut batch);
            match response {
                store::WatchResponse::Events(events) => self.events(&events, &mut batch),
                store::WatchResponse::Compacted { watcher, oldest } => {
                    self.watches.remove(&watcher);
                    batch.push(WatchMessage::Whole(WatchResponse {
                        header: Some(self.core.header_without_revision()),
                        watch_id: watcher.0,
                        canceled: true,
                        compact_revision: oldest.get(),
                        ..Default::default()
                    }));
                }
                store::WatchResponse::Progress { revision, all_started } => {
                    self.progress(revision, all_started, &mut batch);
                }
            }
            let takes_more = self.application.is_none() && batch.len() < BATCH_DELIVERIES_MAX;
            next = if takes_more { self.stream.ready() } else { None };
        }
        self.send_all(batch, unread).await
    }

    fn events(&mut self, events: &Events, batch: &mut Vec<WatchMessage>) {
        let Some(options) = self.watches.get_mut(&events.watcher()) else { return };
        options.idle = false;
        let header = self.core.header(events.revision());
        let watch_id = events.watcher().0;
        if !options.fragment {
            let events = events.encoded(encode::encode);
            return batch.push(WatchMessage::Encoded { header, watch_id, events });
        }
        let wire_events = events.iter().map(|(change, previous)| encode::event(change, previous)).collect();
        let bytes_max = self.core.config.store.request_bytes_max + FRAGMENT_OVERHEAD_BYTES;
        let mut parts = fragments(wire_events, bytes_max).into_iter().peekable();
        while let Some(events) = parts.next() {
            let fragment = parts.peek().is_some();
            batch.push(WatchMessage::Whole(WatchResponse {
                header: Some(header),
                watch_id,
                fragment,
                events,
                ..Default::default()
            }));
        }
    }

    fn progress_is_due(&mut self) {
        if self.watches.values().any(|options| options.progress_notify) {
            self.progress_requested.by_interval = true;
            self.stream.request_progress();
        }
    }

    fn progress(&mut self, revision: Revision, all_started: bool, batch: &mut Vec<WatchMessage>) {
        let progress_requested = std::mem::take(&mut self.progress_requested);
        let mut ids = Vec::new();
        if progress_requested.by_client && all_started {
            ids.push(INVALID_WATCH_ID);
        }
        if progress_requested.by_interval {
            for (id, options) in &mut self.watches {
                let has_started = self.stream.has_started(*id, revision);
                if options.progress_notify && has_started && std::mem::replace(&mut options.idle, true) {
                    ids.push(id.0);
                }
            }
        }
        let header = Some(self.core.header(revision));
        let response = |watch_id| WatchResponse { header, watch_id, ..Default::default() };
        batch.extend(ids.into_iter().map(|watch_id| WatchMessage::Whole(response(watch_id))));
    }

    async fn send(&mut self, response: WatchResponse) -> Result<(), Status> {
        self.send_all(vec![WatchMessage::Whole(response)], None).await
    }

    async fn send_all(&mut self, messages: Vec<WatchMessage>, unread: Option<Reservation>) -> Result<(), Status> {
        let batch = Batch { messages: messages.into_iter(), _unread: unread };
        self.messages.send(Ok(batch)).await.map_err(|_disconnected| server_stopped())
    }
}

/// Adds up to 10% jitter to the interval, so that streams do not all send at the same time.
fn progress_interval(interval: Duration) -> tokio::time::Interval {
    let period = interval.mul_f64(1.0 + rand::random::<f64>() / 10.0);
    let mut ticks = interval_at(Instant::now() + period, period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

/// An empty key means the first possible key.
fn watched_keys(request: &pb::WatchCreateRequest) -> KeyRange {
    let key = if request.key.is_empty() { bytes::Bytes::from_static(b"\0") } else { request.key.clone() };
    KeyRange::from_wire(key, request.range_end.clone())
}

/// Splits events into fragments shorter than `bytes_max`. A longer event gets a fragment of its own.
fn fragments(events: Vec<mvccpb::Event>, bytes_max: usize) -> Vec<Vec<mvccpb::Event>> {
    let mut parts: Vec<Vec<mvccpb::Event>> = vec![Vec::new()];
    let mut bytes = 0;
    for event in events {
        let size = event.encoded_len();
        let part = parts.last_mut().expect("there is always a part");
        if !part.is_empty() && bytes + size >= bytes_max {
            parts.push(vec![event]);
            bytes = size;
        } else {
            part.push(event);
            bytes += size;
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sized(value_bytes: usize) -> mvccpb::Event {
        let kv = mvccpb::KeyValue { value: vec![0; value_bytes].into(), ..Default::default() };
        mvccpb::Event { kv: Some(kv), ..Default::default() }
    }

    #[test]
    fn fragments_keep_order_and_stay_below_the_bound() {
        let events: Vec<_> = [10, 200, 10, 10, 90].map(sized).into();
        let parts = fragments(events.clone(), 120);
        assert_eq!(parts.iter().map(Vec::len).collect::<Vec<_>>(), [1, 1, 2, 1]);
        assert_eq!(parts.concat(), events);
        assert_eq!(fragments(events.clone(), usize::MAX), [events]);
    }
}
