//! Watches, which resume after lost connections.
//!
//! Owns: the connection of each watch, and the next revision to receive.
//!
//! - A watch yields each matching event once, in the order of revisions. Events of one revision come in one batch.
//! - After a lost connection, it resumes on any endpoint after the last complete revision. Progress notifications
//!   count as complete revisions. An incomplete revision is dropped and received again.
//! - It reads no further ahead than the flow control window of the connection.
//! - Dropping the watch cancels it on the server.

use crate::{
    Client, ClientError, Header, KeyValue,
    error::{COMPACTED, FailureKind},
    transport::{MESSAGE_BYTES_MAX, RETRY, Transport},
};
use arc_swap::ArcSwapOption;
use bytes::Bytes;
use dial::Backoff;
use futures_util::{Stream, StreamExt, stream};
use proto::{
    etcdserverpb::{
        self as pb, watch_client::WatchClient, watch_create_request::FilterType, watch_request::RequestUnion,
    },
    mvccpb,
};
use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming, metadata::MetadataValue};
use types::{KeyRange, Revision};

/// The options of a watch. Source: etcd v3 `WatchCreateRequest`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WatchOptions {
    /// The first revision, in the past or the future. `None`: changes from now on.
    pub start: Option<Revision>,
    /// Returns the previous key-value with each event.
    pub prev_kv: bool,
    /// Events to skip.
    pub filter: Option<EventFilter>,
    /// Yields a batch without events for each progress notification.
    pub progress: bool,
}

/// Events that a watch skips.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventFilter {
    /// Skips puts.
    Puts,
    /// Skips deletes.
    Deletes,
}

/// A change of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The key was written.
    Put {
        /// The new key and value.
        kv: KeyValue,
        /// The previous key-value, if requested. `None` if the key is new, or the previous revision is compacted.
        prev: Option<KeyValue>,
    },
    /// The key was deleted, by a request or with its lease.
    Delete {
        /// The key.
        key: Bytes,
        /// The revision that deleted the key.
        revision: Revision,
        /// The previous key-value, if requested. `None` if the previous revision is compacted.
        prev: Option<KeyValue>,
    },
}

impl Event {
    /// The changed key.
    pub fn key(&self) -> &Bytes {
        match self {
            Self::Put { kv, .. } => &kv.key,
            Self::Delete { key, .. } => key,
        }
    }

    /// The revision of the change.
    pub fn revision(&self) -> Revision {
        match self {
            Self::Put { kv, .. } => kv.mod_revision,
            Self::Delete { revision, .. } => *revision,
        }
    }

    /// Whether the event created the key.
    pub fn is_create(&self) -> bool {
        matches!(self, Self::Put { kv, .. } if kv.create_revision == kv.mod_revision)
    }

    fn from_wire(event: mvccpb::Event) -> Result<Self, ClientError> {
        let is_put = event.r#type == i32::from(mvccpb::event::EventType::Put);
        let kv = event.kv.ok_or(ClientError::Protocol("an event without a key"))?;
        let prev = event.prev_kv.map(KeyValue::from_wire).transpose()?;
        if is_put {
            return Ok(Self::Put { kv: KeyValue::from_wire(kv)?, prev });
        }
        let revision =
            Revision::new(kv.mod_revision).ok_or(ClientError::Protocol("a deleted key without a revision"))?;
        Ok(Self::Delete { key: kv.key, revision, prev })
    }
}

/// The events of one or more complete revisions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchBatch {
    /// The member that sent the batch.
    pub header: Header,
    /// All events up to this revision are delivered.
    pub revision: Revision,
    /// The store's revision when the batch was sent.
    pub store_revision: Revision,
    /// The events, in order. Empty for a progress notification.
    pub events: Vec<Event>,
}

/// A watch: a stream of [`WatchBatch`]es.
///
/// It ends after an error. That is [`ClientError::Compacted`] if the next revision is compacted, or an error that any
/// endpoint would return, such as [`ClientError::Denied`].
#[derive(derive_more::Debug)]
#[debug("Watch {{ start_revision: {start_revision:?}, .. }}")]
pub struct Watch {
    start_revision: Revision,
    progress: ProgressRequester,
    batches: Pin<Box<dyn Stream<Item = Result<WatchBatch, ClientError>> + Send>>,
}

impl Watch {
    /// The first revision of the watch: [`WatchOptions::start`], else the first after its creation.
    pub fn start_revision(&self) -> Revision {
        self.start_revision
    }

    /// A handle to request progress notifications.
    pub fn progress(&self) -> ProgressRequester {
        self.progress.clone()
    }
}

/// Requests progress notifications for a watch.
#[derive(Clone, Default, derive_more::Debug)]
#[debug("ProgressRequester {{ .. }}")]
pub struct ProgressRequester {
    requests: Arc<ArcSwapOption<mpsc::Sender<pb::WatchRequest>>>,
    requested: Arc<AtomicBool>,
}

impl ProgressRequester {
    /// Requests a notification. There is none if the watch is unsynced, without a connection, or has an outstanding
    /// request already.
    pub fn request(&self) {
        let request = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
        // The flag is set before the request is sent, because the response may arrive before this function returns.
        let was_requested = self.requested.swap(true, Ordering::Relaxed);
        let sent = self
            .requests
            .load()
            .as_deref()
            .is_some_and(|requests| requests.try_send(pb::WatchRequest { request_union: Some(request) }).is_ok());
        if !sent {
            self.requested.store(was_requested, Ordering::Relaxed);
        }
    }

    fn connected(&self, requests: mpsc::Sender<pb::WatchRequest>) {
        self.requested.store(false, Ordering::Relaxed);
        self.requests.store(Some(Arc::new(requests)));
    }
}

impl Stream for Watch {
    type Item = Result<WatchBatch, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.batches.poll_next_unpin(context)
    }
}

impl Client {
    /// Watches a range. Returns when the server has created the watch, so that no later change is missed. Source: etcd
    /// v3 `Watch.Watch`.
    ///
    /// # Errors
    /// [`ClientError::Unavailable`] if no endpoint responds within the request timeout, `Denied` and `Rejected` as for
    /// a read. If `options.start` is compacted, the stream returns the error.
    pub async fn watch(&self, range: KeyRange, options: WatchOptions) -> Result<Watch, ClientError> {
        let mut cursor = Cursor {
            transport: self.transport.clone(),
            next: options.start,
            range,
            options,
            progress: ProgressRequester::default(),
            backoff: RETRY,
        };
        let progress = cursor.progress.clone();
        let deadline = Instant::now() + self.transport.request_timeout();
        let (connection, start_revision) = cursor.connect(Some(deadline)).await?;
        let batches = stream::try_unfold((cursor, Some(connection)), |(mut cursor, connection)| async move {
            let (batch, connection) = cursor.next_batch(connection).await?;
            Ok(Some((batch, (cursor, connection))))
        });
        Ok(Watch { start_revision, progress, batches: Box::pin(batches) })
    }
}

/// The state to resume a watch on any endpoint.
struct Cursor {
    transport: Transport,
    range: KeyRange,
    options: WatchOptions,
    /// The next revision to receive. `None` before the first connection, for a watch from now on.
    next: Option<Revision>,
    progress: ProgressRequester,
    backoff: Backoff,
}

/// A gRPC stream with a single watch.
struct Connection {
    responses: Streaming<pb::WatchResponse>,
    /// Events of an incomplete response, which the server sends in fragments.
    partial: Vec<mvccpb::Event>,
    opened: Instant,
}

/// Why there is no batch.
enum WatchFailure {
    /// Another connection may work.
    Connection(Status),
    /// No other connection will work.
    Watch(ClientError),
}

impl Cursor {
    /// Returns the next batch and its connection. Replaces failed connections.
    async fn next_batch(
        &mut self,
        connection: Option<Connection>,
    ) -> Result<(WatchBatch, Option<Connection>), ClientError> {
        let mut current = connection;
        loop {
            let mut connection = match current.take() {
                Some(connection) => connection,
                None => self.connect(None).await?.0,
            };
            match self.receive(&mut connection).await {
                Ok(batch) => {
                    self.backoff.reset();
                    return Ok((batch, Some(connection)));
                }
                Err(WatchFailure::Watch(error)) => return Err(error),
                Err(WatchFailure::Connection(status)) => self.back_off(&connection, &status).await,
            }
        }
    }

    /// Waits before the next connection. The wait is short if this connection worked for a while.
    async fn back_off(&mut self, connection: &Connection, status: &Status) {
        self.backoff.reset_if_stable(connection.opened.elapsed());
        tracing::debug!(next = ?self.next, error = %status, "watch lost its connection");
        self.transport.preferred().fail_over();
        sleep(self.backoff.next_delay()).await;
    }

    /// Opens the watch on any endpoint, with retries until `deadline` or forever. Returns its first revision.
    async fn connect(&mut self, deadline: Option<Instant>) -> Result<(Connection, Revision), ClientError> {
        let mut renewed = false;
        loop {
            let transport = self.transport.clone();
            let preferred = transport.preferred();
            let attempt_deadline = Instant::now() + transport.request_timeout();
            let (used, opened) = match transport.log_in(&preferred, attempt_deadline).await {
                Ok(used) => (used, self.open().await),
                Err(status) => (None, Err(WatchFailure::of(status))),
            };
            let error = match opened {
                Ok(opened) => return Ok(opened),
                Err(WatchFailure::Watch(error))
                    if !renewed && transport.needs_login(used.as_ref(), &error.to_string()) =>
                {
                    renewed = true;
                    continue;
                }
                Err(WatchFailure::Watch(error)) => return Err(error),
                Err(WatchFailure::Connection(status)) => ClientError::unavailable(preferred.name(), &status),
            };
            preferred.fail_over();
            let wait = self.backoff.next_delay();
            if deadline.is_some_and(|deadline| Instant::now() + wait >= deadline) {
                return Err(error);
            }
            sleep(wait).await;
        }
    }

    /// Opens the watch on the preferred endpoint.
    async fn open(&mut self) -> Result<(Connection, Revision), WatchFailure> {
        let channel = self.transport.preferred().watches();
        let (requests, outgoing) = mpsc::channel(1);
        requests.try_send(self.create_request()).expect("a new channel has capacity for one");
        let mut request = tonic::Request::new(ReceiverStream::new(outgoing));
        request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
        let open = async {
            let mut client = WatchClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
            let mut responses = client.watch(request).await?.into_inner();
            let created = responses.message().await?;
            Ok((
                responses,
                created.ok_or_else(|| Status::unavailable("the stream was closed before the watch was created"))?,
            ))
        };
        let opened = timeout(self.transport.request_timeout(), open).await;
        let opened = opened.unwrap_or_else(|_| Err(Status::unavailable("no response to a watch")));
        let (responses, created) = opened.map_err(WatchFailure::of)?;
        let start_revision = self.created(&created)?;
        self.progress.connected(requests);
        let connection = Connection { responses, partial: Vec::new(), opened: Instant::now() };
        Ok((connection, start_revision))
    }

    fn create_request(&self) -> pb::WatchRequest {
        let (key, range_end) = self.range.to_wire();
        let filter = self.options.filter.map(|filter| match filter {
            EventFilter::Puts => FilterType::Noput,
            EventFilter::Deletes => FilterType::Nodelete,
        });
        let create = pb::WatchCreateRequest {
            key,
            range_end,
            start_revision: self.next.map_or(0, Revision::get),
            progress_notify: true,
            filters: filter.map(i32::from).into_iter().collect(),
            prev_kv: self.options.prev_kv,
            watch_id: 0,
            fragment: true,
        };
        pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
    }

    /// Handles the server's first response. It carries the first revision of a watch from now on.
    fn created(&mut self, response: &pb::WatchResponse) -> Result<Revision, WatchFailure> {
        if response.canceled {
            return Err(canceled(response));
        }
        if !response.created {
            return Err(WatchFailure::Watch(ClientError::Protocol("a response to a watch that is not created")));
        }
        let start_revision = match self.next {
            Some(next) => next,
            None => Header::from_wire(response.header)
                .1
                .ok_or(WatchFailure::Watch(ClientError::Protocol("a created watch without a revision")))?
                .next(),
        };
        self.next = Some(start_revision);
        Ok(start_revision)
    }

    /// Receives responses until a batch is complete.
    async fn receive(&mut self, connection: &mut Connection) -> Result<WatchBatch, WatchFailure> {
        loop {
            let response = connection.responses.message().await.map_err(WatchFailure::of)?;
            let response = response.ok_or_else(|| WatchFailure::Connection(Status::unavailable("the stream ended")))?;
            if response.canceled {
                return Err(canceled(&response));
            }
            if let Some(batch) = self.accept(connection, response).map_err(WatchFailure::Watch)? {
                return Ok(batch);
            }
        }
    }

    /// Adds a response. Returns a batch if it is complete and new.
    fn accept(
        &mut self,
        connection: &mut Connection,
        response: pb::WatchResponse,
    ) -> Result<Option<WatchBatch>, ClientError> {
        let (header, reached) = Header::from_wire(response.header);
        connection.partial.extend(response.events);
        if response.fragment {
            return Ok(None);
        }
        if connection.partial.is_empty() {
            return Ok(reached.and_then(|revision| self.progress(header, revision)));
        }
        let events = std::mem::take(&mut connection.partial);
        let mut events = events.into_iter().map(Event::from_wire).collect::<Result<Vec<_>, _>>()?;
        events.retain(|event| self.next.is_none_or(|next| event.revision() >= next));
        let Some(revision) = events.last().map(Event::revision) else { return Ok(None) };
        if !events.is_sorted_by_key(Event::revision) {
            return Err(ClientError::Protocol("events are not in the order of revisions"));
        }
        self.next = Some(revision.next());
        Ok(Some(WatchBatch { header, revision, store_revision: reached.unwrap_or(revision), events }))
    }

    /// Handles a progress notification: all events up to `revision` are delivered.
    fn progress(&mut self, header: Header, revision: Revision) -> Option<WatchBatch> {
        let notification = WatchBatch { header, revision, store_revision: revision, events: Vec::new() };
        let requested = self.progress.requested.swap(false, Ordering::Relaxed);
        if self.next.is_some_and(|next| revision < next) {
            return requested.then_some(notification);
        }
        self.next = Some(revision.next());
        (requested || self.options.progress).then_some(notification)
    }
}

impl WatchFailure {
    /// Classifies the status of a failed stream. Only errors that any endpoint would return cancel the watch.
    fn of(status: Status) -> Self {
        use Code::{
            DataLoss, FailedPrecondition, InvalidArgument, NotFound, OutOfRange, PermissionDenied, Unauthenticated,
            Unimplemented,
        };
        match status.code() {
            InvalidArgument | PermissionDenied | Unauthenticated | Unimplemented | OutOfRange | NotFound
            | FailedPrecondition | DataLoss
                if FailureKind::of(&status) == FailureKind::Responded =>
            {
                Self::Watch(ClientError::from_server(&status))
            }
            _ => Self::Connection(status),
        }
    }
}

/// Why the server canceled the watch. The response has no status code, only etcd's error message.
fn canceled(response: &pb::WatchResponse) -> WatchFailure {
    // Servers send some reasons as Go prints a status: `rpc error: code = PermissionDenied desc = TEXT`.
    let reason = response.cancel_reason.as_str();
    let status = reason.strip_prefix("rpc error: ").and_then(|status| status.split_once(" desc = "));
    let text = status.map_or(reason, |(_code, text)| text).to_owned();
    if response.compact_revision != 0 || text == COMPACTED {
        let oldest = Revision::new(response.compact_revision);
        return WatchFailure::Watch(ClientError::Compacted { oldest, text: COMPACTED.to_owned() });
    }
    match text.as_str() {
        "etcdserver: permission denied" => {
            WatchFailure::Watch(ClientError::Denied { code: Code::PermissionDenied, text })
        }
        "etcdserver: invalid auth token" | "etcdserver: user name is empty" => {
            WatchFailure::Watch(ClientError::Denied { code: Code::Unauthenticated, text })
        }
        "etcdserver: no leader" | "etcdserver: server stopped" => WatchFailure::Connection(Status::unavailable(text)),
        "" => WatchFailure::Watch(ClientError::Rejected {
            code: Code::Cancelled,
            text: "the server canceled the watch".into(),
        }),
        _ => WatchFailure::Watch(ClientError::Rejected { code: Code::InvalidArgument, text }),
    }
}
