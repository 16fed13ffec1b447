//! Clients that watch keys.

use std::time::Duration;

use client::{ClientError, EventFilter, Watch, WatchBatch, WatchOptions};
use futures_util::StreamExt;
use history::{Filter, Keys, Notification, WatchSpec};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::time::{Instant, sleep, timeout_at};
use types::Revision;

use crate::{
    calls::{event, range},
    clients::TaskResult,
    context::RunContext,
};

/// How often a watcher checks whether it is done.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A watch without any message for this long, not even progress, has lost its connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(8);

/// Watches all keys, from the first change to the last.
pub(crate) async fn watch_everything(context: RunContext, client_id: u32) -> TaskResult {
    let mut from = Revision::FIRST;
    while !context.is_fully_observed() {
        let spec = WatchSpec { start: from.get(), ..WatchSpec::everything() };
        let outcome = watch(&context, client_id, &spec, None).await;
        from = match outcome {
            Err(ClientError::Compacted { oldest: Some(oldest), .. }) => oldest,
            Ok(reached) => Revision::new(reached).map_or(from, Revision::next),
            Err(_) => from,
        };
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Watches random keys from a random revision for a short time.
pub(crate) async fn watch_briefly(context: RunContext, client_id: u32) -> TaskResult {
    let mut rng = StdRng::seed_from_u64(context.plan().seed.rotate_left(32) ^ u64::from(client_id));
    while !context.are_faults_over() {
        let keys = match rng.random_range(0..3) {
            0 => Keys::One(format!("k{}", rng.random_range(0..context.plan().keys))),
            1 => Keys::Prefix("k".to_owned()),
            _ => Keys::All,
        };
        let start = (context.observed() + rng.random_range(-30..=10)).max(1);
        let filter = [None, None, Some(Filter::NoPut), Some(Filter::NoDelete)][rng.random_range(0..4)];
        let spec = WatchSpec { keys, start, prev: rng.random_bool(0.5), filter };
        let deadline = Instant::now() + Duration::from_millis(rng.random_range(100..=3_000));
        drop(watch(&context, client_id, &spec, Some(deadline)).await);
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Watches and records all messages until `deadline`, or until the last revision was seen. Returns the last revision
/// received.
async fn watch(
    context: &RunContext,
    client_id: u32,
    spec: &WatchSpec,
    deadline: Option<Instant>,
) -> Result<i64, ClientError> {
    let opened = context.recorder().watch(client_id, "", spec.clone());
    let options = WatchOptions {
        start: Revision::new(spec.start),
        prev_kv: spec.prev,
        filter: spec.filter.map(|filter| match filter {
            Filter::NoPut => EventFilter::Puts,
            Filter::NoDelete => EventFilter::Deletes,
        }),
        progress: true,
    };
    let client = context.client(client_id as usize);
    let opening = client.watch(range(&spec.keys), options);
    let default_deadline = Instant::now() + Duration::from_secs(30);
    let Ok(watch) = timeout_at(deadline.unwrap_or(default_deadline), opening).await else { return Ok(spec.start - 1) };
    let notify = |notification| context.recorder().notified(opened, notification);
    follow(context, &notify, watch?, deadline, spec).await
}

async fn follow(
    context: &RunContext,
    notify: &impl Fn(Notification),
    mut watch: Watch,
    deadline: Option<Instant>,
    spec: &WatchSpec,
) -> Result<i64, ClientError> {
    let is_permanent = deadline.is_none();
    let mut reached = spec.start - 1;
    let mut last_message_at = Instant::now();
    loop {
        let next_poll = Instant::now() + POLL_INTERVAL;
        match timeout_at(deadline.map_or(next_poll, |deadline| deadline.min(next_poll)), watch.next()).await {
            Ok(Some(Ok(batch))) => {
                (reached, last_message_at) = (batch.revision.get(), Instant::now());
                notify(notification(&batch));
                if is_permanent {
                    context.observe(reached);
                }
            }
            Ok(Some(Err(error))) => {
                notify(Notification::Canceled { reason: error.to_string() });
                return Err(error);
            }
            Ok(None) => return Ok(reached),
            Err(_) if deadline.is_some_and(|deadline| Instant::now() >= deadline) || context.is_fully_observed() => {
                return Ok(reached);
            }
            Err(_) if last_message_at.elapsed() > IDLE_TIMEOUT => return Ok(reached),
            Err(_) => {}
        }
    }
}

fn notification(batch: &WatchBatch) -> Notification {
    if batch.events.is_empty() {
        Notification::Progress { revision: batch.revision.get() }
    } else {
        Notification::Events { revision: batch.store_revision.get(), events: batch.events.iter().map(event).collect() }
    }
}
