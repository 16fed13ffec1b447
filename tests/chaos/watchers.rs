//! Watchers of each member, which resume after errors, and one watcher with our client, which resumes on any member.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};

use client::{Client, Config, WatchOptions};
use futures_util::StreamExt;
use harness::eventually;
use history::{Filter, Keys, Notification, Recorder, WatchSpec};
use proto::etcdserverpb::{
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse, watch_client::WatchClient,
    watch_create_request::FilterType, watch_request::RequestUnion,
};
use tokio::{
    sync::mpsc,
    task::JoinSet,
    time::{interval, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Endpoint;
use types::{KeyRange, Revision};

use crate::conversion;

/// Time before a broken watch is opened again.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Interval of progress requests.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
/// A watcher opens a new stream after this time without a response.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// The watchers of one run. They stop on drop.
pub(crate) struct Watchers {
    recorder: Arc<Recorder>,
    tasks: JoinSet<()>,
    /// The name of each watcher, and the last revision that it has completely received.
    reached: Vec<(String, Arc<AtomicI64>)>,
}

impl Watchers {
    pub(crate) fn new(recorder: Arc<Recorder>) -> Self {
        Self { recorder, tasks: JoinSet::new(), reached: Vec::new() }
    }

    /// Watches all keys with our client, on any member.
    pub(crate) fn watch_with_failover(&mut self, members: &[SocketAddr]) {
        let client = Client::connect(&Config::new(members.iter().map(SocketAddr::to_string))).unwrap();
        let reached = self.progress("any member");
        self.tasks.spawn(watch_with_our_client(client, Arc::clone(&self.recorder), reached));
    }

    /// Watches one member: all keys, and the delete events of some keys.
    pub(crate) fn of(&mut self, member: &str, address: SocketAddr) {
        let filtered =
            WatchSpec { keys: Keys::Prefix("k0".to_owned()), start: 1, prev: false, filter: Some(Filter::NoPut) };
        for (what, spec) in [("all of", WatchSpec::everything()), ("a part of", filtered)] {
            let reached = self.progress(&format!("{what} {member}"));
            let recorder = Arc::clone(&self.recorder);
            let member = member.to_owned();
            self.tasks.spawn(watch_with_grpc(member, address, recorder, spec, reached));
        }
    }

    fn progress(&mut self, name: &str) -> Arc<AtomicI64> {
        let reached = Arc::new(AtomicI64::new(0));
        self.reached.push((name.to_owned(), Arc::clone(&reached)));
        reached
    }

    /// Waits until all watchers have received `revision`, except those of `removed` members.
    pub(crate) async fn caught_up(&self, revision: i64, removed: &[String]) {
        for (name, reached) in &self.reached {
            if removed.iter().any(|member| name.ends_with(&format!(" {member}"))) {
                continue;
            }
            let received = || async { (reached.load(Ordering::Relaxed) >= revision).then_some(()) };
            eventually(&format!("the watcher of {name} receives revision {revision}"), received).await;
        }
    }
}

async fn watch_with_our_client(client: Client, recorder: Arc<Recorder>, reached: Arc<AtomicI64>) {
    let options = WatchOptions { start: Revision::new(1), prev_kv: true, filter: None, progress: true };
    let mut watch = loop {
        match client.watch(KeyRange::all(), options.clone()).await {
            Ok(watch) => break watch,
            Err(_) => tokio::time::sleep(RETRY_DELAY).await,
        }
    };
    let opened = recorder.watch(u32::MAX, "any member", WatchSpec::everything());
    let progress = watch.progress();
    let mut progress_timer = interval(PROGRESS_INTERVAL);
    loop {
        tokio::select! {
            batch = watch.next() => {
                let batch = batch.expect("the watch continues").unwrap();
                let revision = batch.revision.get();
                let notification = if batch.events.is_empty() {
                    Notification::Progress { revision }
                } else {
                    let events = batch.events.into_iter().map(conversion::event).collect();
                    Notification::Events { revision: batch.store_revision.get(), events }
                };
                recorder.notified(opened, notification);
                reached.store(revision, Ordering::Relaxed);
            }
            _ = progress_timer.tick() => progress.request(),
        }
    }
}

/// Watches one member. After an error it resumes after the last complete revision.
async fn watch_with_grpc(
    member: String,
    address: SocketAddr,
    recorder: Arc<Recorder>,
    spec: WatchSpec,
    reached: Arc<AtomicI64>,
) {
    let dialer = Endpoint::from_shared(format!("http://{address}")).unwrap().connect_timeout(IDLE_TIMEOUT);
    loop {
        let start = reached.load(Ordering::Relaxed) + 1;
        let spec = WatchSpec { start, ..spec.clone() };
        if let Ok(channel) = dialer.connect().await {
            let client = WatchClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
            record(client, &member, &recorder, spec, &reached).await;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Opens one watch and records its responses, until it is closed or idle.
async fn record(
    mut client: WatchClient<tonic::transport::Channel>,
    member: &str,
    recorder: &Recorder,
    spec: WatchSpec,
    reached: &AtomicI64,
) {
    let (requests, outgoing) = mpsc::channel(4);
    requests.try_send(create(&spec)).unwrap();
    let opened = recorder.watch(u32::MAX, member, spec);
    let Ok(Ok(responses)) = timeout(IDLE_TIMEOUT, client.watch(ReceiverStream::new(outgoing))).await else { return };
    let mut responses = responses.into_inner();
    let mut progress_timer = interval(PROGRESS_INTERVAL);
    let mut idle_since = tokio::time::Instant::now();
    while idle_since.elapsed() < IDLE_TIMEOUT {
        tokio::select! {
            response = responses.message() => {
                let Ok(Some(response)) = response else { return };
                idle_since = tokio::time::Instant::now();
                let notification = notification(response);
                let complete = match &notification {
                    Notification::Events { events, .. } => events.last().map(|event| event.revision),
                    Notification::Progress { revision } => Some(*revision),
                    Notification::Created { .. } => None,
                    Notification::Canceled { reason } => panic!("{member} canceled a watch: {reason}"),
                };
                recorder.notified(opened, notification);
                reached.fetch_max(complete.unwrap_or(0), Ordering::Relaxed);
            }
            _ = progress_timer.tick() => {
                // An error is ignored, because a full queue has a progress request already.
                let _ = requests.try_send(request(RequestUnion::ProgressRequest(WatchProgressRequest {})));
            }
        }
    }
}

fn create(spec: &WatchSpec) -> WatchRequest {
    let (key, range_end) = conversion::key_range(&spec.keys).to_wire();
    // In etcd's API an empty key is invalid; "\0" with the same end means all keys.
    let key = if key.is_empty() { "\0".into() } else { key };
    let filter = spec.filter.map(|filter| match filter {
        Filter::NoPut => FilterType::Noput,
        Filter::NoDelete => FilterType::Nodelete,
    });
    request(RequestUnion::CreateRequest(WatchCreateRequest {
        key,
        range_end,
        start_revision: spec.start,
        prev_kv: spec.prev,
        filters: filter.map(i32::from).into_iter().collect(),
        ..WatchCreateRequest::default()
    }))
}

fn request(union: RequestUnion) -> WatchRequest {
    WatchRequest { request_union: Some(union) }
}

fn notification(response: WatchResponse) -> Notification {
    let revision = response.header.map_or(0, |header| header.revision);
    if response.canceled {
        return Notification::Canceled { reason: format!("{} {}", response.cancel_reason, response.compact_revision) };
    }
    if response.created {
        return Notification::Created { revision };
    }
    if response.events.is_empty() {
        return Notification::Progress { revision };
    }
    Notification::Events { revision, events: response.events.into_iter().map(conversion::proto_event).collect() }
}
