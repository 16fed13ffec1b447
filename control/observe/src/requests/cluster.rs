//! A tap of the whole cluster.
//!
//! - The member that serves the tap reads the access log entries of all others, and merges the two proxies' entries of
//!   each request.
//! - Members that start later, or become reachable again, are read too.

use std::{collections::HashMap, sync::Arc, time::Instant};

use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use proto::mesh::{AccessLogEntries, TapFilter, TapRequest};
use tokio::{
    sync::mpsc,
    task::{AbortHandle, JoinSet},
    time::{Duration, sleep, sleep_until},
};
use tonic::Status;
use types::{RateLimiter, SpiffeId};

use super::{correlator::RequestCorrelator, reasons::explained, taps::OpenTap};
use crate::Observer;

/// Messages that are buffered for a slow subscriber. Further access log entries are dropped.
const QUEUE_MESSAGES: usize = 64;
/// How often the list of members is read.
const MEMBERS_INTERVAL: Duration = Duration::from_secs(1);

/// The live access log entries of the whole cluster, or those of this member's proxies alone. Each request appears
/// once, although two proxies log it. Dropping the result closes the tap. `user`: the viewer or editor whose limit it
/// counts against.
pub(super) fn tap(
    shared: &Arc<Observer>,
    request: TapRequest,
    user: Option<SpiffeId>,
) -> Result<BoxStream<'static, Result<AccessLogEntries, Status>>, Status> {
    let rate = shared.requests.taps.rate(request.rate_max);
    let filter = request.filter.unwrap_or_default();
    // The tap reads entries at twice its rate, because two proxies log most requests.
    let logged = if request.local_only { rate } else { rate.saturating_mul(2) };
    let (sender, receiver) = mpsc::channel(QUEUE_MESSAGES);
    let own = shared.requests.taps.open(user, filter.clone(), logged, sender.clone())?;
    let mut tasks = JoinSet::new();
    let receiver = if request.local_only {
        receiver
    } else {
        tasks.spawn(read_others(Arc::clone(shared), filter, logged, sender));
        let (correlated, whole) = mpsc::channel(1);
        tasks.spawn(correlate(receiver, correlated, rate));
        whole
    };
    let state = TapSession { receiver, _own: own, _tasks: tasks };
    let stop = shared.stop.clone();
    let requests = stream::unfold(state, |mut state| async { Some((Ok(state.receiver.recv().await?), state)) });
    Ok(requests.take_until(stop.cancelled_owned()).boxed())
}

/// What a tap needs while it is open.
struct TapSession {
    receiver: mpsc::Receiver<AccessLogEntries>,
    _own: OpenTap,
    _tasks: JoinSet<()>,
}

/// Reads the access log entries of all other members.
async fn read_others(shared: Arc<Observer>, filter: TapFilter, rate: u32, sender: mpsc::Sender<AccessLogEntries>) {
    let request = TapRequest { filter: Some(filter), rate_max: rate, local_only: true };
    let mut reading = HashMap::<String, AbortHandle>::new();
    let mut tasks = JoinSet::new();
    loop {
        while tasks.try_join_next().is_some() {}
        reading.retain(|_, task| !task.is_finished());
        for member in shared.other_members() {
            let shared = Arc::clone(&shared);
            let address = member.address.clone();
            reading
                .entry(member.address)
                .or_insert_with(|| tasks.spawn(read_member(shared, address, request.clone(), sender.clone())));
        }
        sleep(MEMBERS_INTERVAL).await;
    }
}

async fn read_member(
    shared: Arc<Observer>,
    address: String,
    request: TapRequest,
    sender: mpsc::Sender<AccessLogEntries>,
) {
    let Ok(mut client) = shared.others.client(&address) else { return };
    match client.tap(request).await {
        Ok(response) => {
            let mut requests = response.into_inner();
            while let Ok(Some(message)) = requests.message().await {
                if sender.send(message).await.is_err() {
                    return;
                }
            }
        }
        Err(status) => {
            tracing::debug!(%address, error = net::call_error(&status), "cannot tap the proxies of a member");
        }
    }
}

/// Merges the two proxies' log entries of each request, and enforces the tap's cluster-wide rate limit.
async fn correlate(mut receiver: mpsc::Receiver<AccessLogEntries>, sender: mpsc::Sender<AccessLogEntries>, rate: u32) {
    let mut correlator = RequestCorrelator::default();
    let mut limiter = RateLimiter::new(rate.into(), Duration::from_secs(1), 1);
    let mut dropped = 0;
    loop {
        let due = correlator.next_deadline().map(tokio::time::Instant::from_std);
        let found = tokio::select! {
            message = receiver.recv() => {
                let Some(message) = message else { return };
                dropped += message.dropped;
                let now = Instant::now();
                message.requests.into_iter().filter_map(|request| correlator.add(request, now)).collect()
            }
            () = async { sleep_until(due.unwrap_or_else(tokio::time::Instant::now)).await }, if due.is_some() => {
                correlator.due(Instant::now())
            }
        };
        let all = found.len();
        let now = Instant::now();
        let taken = found.into_iter().filter(|_| limiter.take(&(), 1, now).is_ok());
        let requests: Vec<_> = taken.map(explained).collect();
        dropped += (all - requests.len()) as u64;
        if !requests.is_empty()
            && sender.send(AccessLogEntries { requests, dropped: std::mem::take(&mut dropped) }).await.is_err()
        {
            return;
        }
    }
}
