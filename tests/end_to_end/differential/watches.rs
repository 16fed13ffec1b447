//! A watch stream and its events.
//!
//! - The events of a watch are compared as one list: a server may put any number of whole revisions into a response.
//! - The order, completeness and progress of events are checked as responses arrive.

use std::{collections::BTreeMap, time::Duration};

use proto::{etcdserverpb as pb, mvccpb};
use tokio::{sync::mpsc, time::timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Streaming, transport::Channel};

use super::server::comparable_header;

/// Timeout for a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// Interval between two progress requests: etcd ignores them while a watch catches up.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(20);

const QUEUE: usize = 64;
/// An ID that no operation uses.
const FIRST: i64 = 1_000_000;

/// A response that violates the protocol.
pub(crate) type Violation = String;

/// The responses to one watch.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct WatchResponses {
    pub(crate) created: pb::WatchResponse,
    pub(crate) events: Vec<mvccpb::Event>,
    pub(crate) canceled: Option<pb::WatchResponse>,
}

/// An open watch, with what its next events must satisfy.
#[derive(Debug)]
struct OpenWatch {
    /// Index in `received`.
    index: usize,
    /// The last revision received. More of it follows if the response was a fragment.
    last: i64,
    is_fragment: bool,
    /// The last progress revision since the watch was created.
    progress: i64,
    /// The watch's start revision.
    start: i64,
}

/// A stream and its watches.
pub(crate) struct Watches {
    requests: mpsc::Sender<pb::WatchRequest>,
    responses: Streaming<pb::WatchResponse>,
    /// All watches, in the order of their creation.
    pub(crate) received: Vec<WatchResponses>,
    active: BTreeMap<i64, OpenWatch>,
    progress: i64,
    /// The server keeps a compacted watch until the client cancels it, and sends no progress notification until then.
    keeps_compacted: bool,
    /// The ID of a compacted watch that the server keeps until the client cancels it.
    pending_cancel: Option<i64>,
}

impl Watches {
    /// Opens the stream with a watch that is cancelled immediately: etcd accepts the call only with the first message.
    pub(crate) async fn open(channel: Channel, keeps_compacted: bool) -> Self {
        let (requests, queue) = mpsc::channel(QUEUE);
        let first = pb::WatchCreateRequest { key: "first".into(), watch_id: FIRST, ..Default::default() };
        let first = pb::watch_request::RequestUnion::CreateRequest(first);
        requests.send(pb::WatchRequest { request_union: Some(first) }).await.unwrap();
        let responses =
            pb::watch_client::WatchClient::new(channel).watch(ReceiverStream::new(queue)).await.unwrap().into_inner();
        let mut watches = Self {
            requests,
            responses,
            received: Vec::new(),
            active: BTreeMap::new(),
            progress: 0,
            keeps_compacted,
            pending_cancel: None,
        };
        while watches.received.is_empty() {
            watches.receive().await.unwrap();
        }
        watches.cancel(pb::WatchCancelRequest { watch_id: FIRST }).await.unwrap();
        watches
    }

    /// The IDs of open watches.
    pub(crate) fn active(&self) -> Vec<i64> {
        self.active.keys().copied().collect()
    }

    /// Creates a watch and waits for the response, which becomes the last one in `received`. With `is_compacted`, waits
    /// for its cancellation too.
    pub(crate) async fn create(
        &mut self,
        request: pb::WatchCreateRequest,
        is_compacted: bool,
    ) -> Result<(), Violation> {
        let index = self.received.len();
        let start = request.start_revision;
        self.send(pb::watch_request::RequestUnion::CreateRequest(request)).await;
        while self
            .received
            .get(index)
            .is_none_or(|received| is_compacted && received.canceled.is_none() && !received.created.canceled)
        {
            self.receive().await?;
        }
        if let (true, Some(canceled)) = (self.keeps_compacted, &self.received[index].canceled) {
            let watch_id = canceled.watch_id;
            self.send(pb::watch_request::RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id })).await;
            self.pending_cancel = Some(watch_id);
            while self.pending_cancel.is_some() {
                self.receive().await?;
            }
        }
        if let Some(active) = self.active.values_mut().find(|active| active.index == index) {
            active.start = start;
        }
        Ok(())
    }

    /// Whether a watch starts after `revision`. Then the server sends no progress notification.
    pub(crate) fn has_future_watch(&self, revision: i64) -> bool {
        self.active.values().any(|active| active.start > revision)
    }

    /// Cancels a watch and waits for the response, if there is such a watch.
    pub(crate) async fn cancel(&mut self, request: pb::WatchCancelRequest) -> Result<(), Violation> {
        let id = request.watch_id;
        self.send(pb::watch_request::RequestUnion::CancelRequest(request)).await;
        while self.active.contains_key(&id) {
            self.receive().await?;
        }
        Ok(())
    }

    /// Waits until all watches have received all events up to `revision`.
    pub(crate) async fn progress(&mut self, revision: i64) -> Result<(), Violation> {
        if self.active.is_empty() {
            return Ok(());
        }
        self.progress = 0;
        let polling = async {
            while self.progress < revision {
                self.send(pb::watch_request::RequestUnion::ProgressRequest(pb::WatchProgressRequest {})).await;
                while let Ok(received) = timeout(PROGRESS_INTERVAL, self.receive()).await {
                    received?;
                    if self.progress >= revision {
                        break;
                    }
                }
            }
            Ok(())
        };
        let outcome = timeout(RESPONSE_TIMEOUT, polling).await;
        outcome
            .map_err(|_elapsed| format!("no progress to {revision} within {RESPONSE_TIMEOUT:?}: {:?}", self.active))?
    }

    async fn send(&self, request: pb::watch_request::RequestUnion) {
        self.requests.send(pb::WatchRequest { request_union: Some(request) }).await.unwrap();
    }

    /// Processes the next response. Cancel-safe.
    async fn receive(&mut self) -> Result<(), Violation> {
        let next = timeout(RESPONSE_TIMEOUT, self.responses.message()).await;
        let response =
            next.map_err(|_elapsed| format!("no response of the watch stream within {RESPONSE_TIMEOUT:?}"))?;
        let mut response = response.map_err(|status| format!("the watch stream failed: {status}"))?;
        let response = response.take().ok_or("the watch stream was closed")?;
        if response.created {
            self.created(response)
        } else if response.canceled {
            self.canceled(response)
        } else if response.events.is_empty() {
            self.on_progress(&response)
        } else {
            self.on_events(response)
        }
    }

    fn created(&mut self, mut response: pb::WatchResponse) -> Result<(), Violation> {
        comparable_header(&mut response.header);
        if !response.canceled {
            let active = OpenWatch { index: self.received.len(), last: 0, is_fragment: false, progress: 0, start: 0 };
            if self.active.insert(response.watch_id, active).is_some() {
                return Err(format!("watch {} is created twice", response.watch_id));
            }
        }
        self.received.push(WatchResponses { created: response, ..WatchResponses::default() });
        Ok(())
    }

    fn canceled(&mut self, mut response: pb::WatchResponse) -> Result<(), Violation> {
        if self.pending_cancel.take_if(|id| *id == response.watch_id).is_some() {
            return Ok(());
        }
        comparable_header(&mut response.header);
        let active = self.active.remove(&response.watch_id);
        let active = active.ok_or_else(|| format!("an unknown watch is cancelled: {response:?}"))?;
        self.received[active.index].canceled = Some(response);
        Ok(())
    }

    fn on_progress(&mut self, response: &pb::WatchResponse) -> Result<(), Violation> {
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        if response.watch_id != -1 {
            return Err(format!("unexpected progress response: {response:?}"));
        }
        self.progress = revision;
        self.active.values_mut().for_each(|active| active.progress = active.progress.max(revision));
        Ok(())
    }

    fn on_events(&mut self, response: pb::WatchResponse) -> Result<(), Violation> {
        let active = self.active.get_mut(&response.watch_id);
        let active = active.ok_or_else(|| format!("events of an unknown watch: {response:?}"))?;
        let at = |event: &mvccpb::Event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
        let first = at(&response.events[0]);
        let last = at(response.events.last().unwrap());
        let follows = if active.is_fragment { first >= active.last } else { first > active.last };
        if !follows || !response.events.is_sorted_by_key(at) {
            return Err(format!("events out of order, or a revision split, after {}: {response:?}", active.last));
        }
        if first <= active.progress {
            return Err(format!("events after progress to {}: {response:?}", active.progress));
        }
        if response.header.as_ref().is_none_or(|header| header.revision < last) {
            return Err(format!("a header older than its events: {response:?}"));
        }
        (active.last, active.is_fragment) = (last, response.fragment);
        self.received[active.index].events.extend(response.events);
        Ok(())
    }
}
