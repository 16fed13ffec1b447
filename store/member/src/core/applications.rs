//! The limits of applications that each member enforces by itself.
//!
//! Owns: for each service account, its rate of writes, its watches, its scans, and the memory of its streams.
//!
//! - The limits that need replicated state are decided at apply: the prefix, the live bytes and the leases.
//! - The server bounds the requests and the unsent responses of every caller (`net::CallerBudgets`). This module bounds
//!   only the memory that the server cannot see there.
//! - At a limit, only the calls of that service account wait or fail.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use futures_util::stream;
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt, StreamBody};
use parking_lot::Mutex;
use store::{AuthRejection, Command, Failure, GrantExceeded, Principal, ReadCost, Rejection};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, watch},
    time::timeout,
};
use tonic::{Status, body::Body};
use types::{prometheus::Exposition, store_grant::GrantLimits};

use crate::{
    auth::caller::Caller,
    command_cost,
    core::Core,
    wire::status::{auth_rejected, rejected, trailers},
};

/// The burst of the write rate limit: a service account may send this much time's worth of writes at once.
const BURST: Duration = Duration::from_secs(1);
/// A command counts as one more write for this many bytes that it writes. So the rate also bounds the growth of the
/// history.
const WRITTEN_BYTES_PER_WRITE: u64 = 16 << 10;
/// A command counts as one more write for this many bytes or rows that it reads. So the rate also bounds the work of
/// the apply thread.
const READ_BYTES_PER_WRITE: u64 = 256 << 10;
const ROWS_PER_WRITE: u64 = 4096;
/// The rows that one transaction may visit.
const TXN_ROWS_MAX: u64 = 1000 * ROWS_PER_WRITE;
/// The threads of the blocking pool that scan for one service account. More scans wait.
const SCANS_MAX: usize = 2;
/// The events that wait in the queues of one service account's watch streams. Further large events wait in the store.
const QUEUED_EVENT_BYTES_MAX: usize = 16 << 20;
/// The buffers of one service account's open streams. tonic never shrinks a stream's buffer, so each is as large as the
/// stream's largest frame. Beyond this total, a stream ends after such a frame, and its client resumes on a new stream.
const STREAM_BUFFER_BYTES_MAX: usize = 256 << 20;
/// The longest message that an application sends on a stream. tonic does not shrink the buffer of a stream's requests
/// either.
pub(crate) const STREAM_REQUEST_BYTES_MAX: usize = 64 << 10;
/// The watch streams of one service account that hold a chunk of history at the same time.
const HISTORY_READS_MAX: usize = 4;
/// How long a response may wait for an application to receive it.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// A smaller frame always passes, so that a lease is still renewed while another client of the service account does not
/// read.
const LARGE_FRAME_BYTES: usize = 16 << 10;

/// The usage of each service account that has called this member while it had a grant.
#[derive(Debug, Default)]
pub(crate) struct Applications(Mutex<BTreeMap<Arc<str>, Arc<Usage>>>);

#[derive(Debug)]
struct Usage {
    /// The theoretical arrival time of the next write on the member's clock, as in the generic cell rate algorithm
    /// (GCRA).
    next_write_at: Mutex<Duration>,
    watches: Gauge,
    streams: Gauge,
    queued_event_bytes: Gauge,
    stream_buffer_bytes: Gauge,
    scans: Arc<Semaphore>,
    history_reads: Arc<Semaphore>,
    /// The number of rejected requests for each limit, by [`GrantExceeded::limit`].
    rejections: Mutex<BTreeMap<&'static str, u64>>,
}

impl Default for Usage {
    fn default() -> Self {
        Self {
            next_write_at: Mutex::default(),
            watches: Gauge::default(),
            streams: Gauge::default(),
            queued_event_bytes: Gauge::default(),
            stream_buffer_bytes: Gauge::default(),
            scans: Arc::new(Semaphore::new(SCANS_MAX)),
            history_reads: Arc::new(Semaphore::new(HISTORY_READS_MAX)),
            rejections: Mutex::default(),
        }
    }
}

/// An amount in use. Unlike with a semaphore, its limit may change at any time.
#[derive(Clone, Debug, Default)]
struct Gauge(watch::Sender<usize>);

/// A part of a limit, which is free again when this is dropped.
#[derive(Debug)]
pub(crate) struct Reservation {
    gauge: Gauge,
    amount: usize,
}

impl Gauge {
    /// Reserves `amount`. Returns `None` if `max` is in use already.
    fn reserve(&self, amount: usize, max: usize) -> Option<Reservation> {
        let mut is_reserved = false;
        self.0.send_if_modified(|used| {
            is_reserved = *used < max;
            if is_reserved {
                *used += amount;
            }
            // The waiters are not notified, because they wait only for the usage to fall.
            false
        });
        is_reserved.then(|| Reservation { gauge: self.clone(), amount })
    }

    /// Waits until less than `max` is in use.
    async fn reserve_when_free(&self, amount: usize, max: usize) -> Reservation {
        let mut releases = self.0.subscribe();
        loop {
            if let Some(reservation) = self.reserve(amount, max) {
                return reservation;
            }
            releases.changed().await.expect("the gauge holds the sender");
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.gauge.0.send_modify(|used| *used -= self.amount);
    }
}

/// The share of its service account's limits that a stream holds until its response has ended.
pub(crate) struct CallPermit {
    _stream: Reservation,
    stream_buffer: Option<Reservation>,
}

/// One service account, with its current limits.
pub(crate) struct ApplicationLimiter {
    account: Arc<str>,
    limits: GrantLimits,
    usage: Arc<Usage>,
}

impl Core {
    /// Fails with `PermissionDenied` if the service account has no grant.
    pub(crate) fn application(&self, account: &Arc<str>) -> Result<ApplicationLimiter, Status> {
        let limits = self.view.auth().application(account).map_err(auth_rejected)?.limits;
        let usage = Arc::clone(self.applications.0.lock().entry(Arc::clone(account)).or_default());
        Ok(ApplicationLimiter { account: Arc::clone(account), limits, usage })
    }

    /// The limiter of the caller's service account. `None` for a caller that grants do not limit.
    pub(crate) fn application_of(&self, caller: &Caller) -> Result<Option<ApplicationLimiter>, Status> {
        caller.service_account().map(|account| self.application(account)).transpose()
    }
}

impl ApplicationLimiter {
    /// Counts a call of the gRPC method `path` against the limits of the grants. `None` if the call is no stream, and
    /// waits for no lock.
    pub(crate) fn admit_call(&self, path: &str) -> Result<Option<CallPermit>, Status> {
        let stream = match path.rsplit('/').next().unwrap_or_default() {
            "Lock" | "Campaign" | "Observe" => self.reserve_watch()?,
            // Streams count against a limit, because some clients open one for each watch and for each lease.
            "Watch" | "LeaseKeepAlive" => {
                self.reserve(&self.usage.streams, self.limits.watches.saturating_add(self.limits.leases))?
            }
            _ => return Ok(None),
        };
        Ok(Some(CallPermit { _stream: stream, stream_buffer: None }))
    }

    pub(crate) fn reserve_watch(&self) -> Result<Reservation, Status> {
        self.reserve(&self.usage.watches, self.limits.watches)
    }

    /// The permits for [`store::WatchStream::share_history_reads`].
    pub(crate) fn history_reads(&self) -> Arc<Semaphore> {
        Arc::clone(&self.usage.history_reads)
    }

    /// Waits until events of this size may be encoded, and counts them until the connection takes them. Small events
    /// neither wait nor count.
    pub(crate) async fn reserve_events(&self, bytes: usize) -> Result<Option<Reservation>, Status> {
        if bytes < LARGE_FRAME_BYTES {
            return Ok(None);
        }
        let reserving =
            self.usage.queued_event_bytes.reserve_when_free(bytes.min(QUEUED_EVENT_BYTES_MAX), QUEUED_EVENT_BYTES_MAX);
        self.deliver_in_time(reserving).await.map(Some)
    }

    /// Runs work that waits for the application to read. Fails after [`DELIVERY_TIMEOUT`], which frees what the work
    /// holds.
    pub(crate) async fn deliver_in_time<T>(&self, delivery: impl Future<Output = T>) -> Result<T, Status> {
        timeout(DELIVERY_TIMEOUT, delivery)
            .await
            .map_err(|_elapsed| self.rejected(&GrantExceeded::UnreadResponses.into()))
    }

    fn reserve(&self, gauge: &Gauge, max: u32) -> Result<Reservation, Status> {
        gauge.reserve(1, max as usize).ok_or_else(|| self.rejected(&GrantExceeded::Watches(max).into()))
    }

    /// Waits until the service account may use another thread of the blocking pool.
    pub(super) async fn begin_scan(&self) -> OwnedSemaphorePermit {
        Arc::clone(&self.usage.scans).acquire_owned().await.expect("the semaphore is never closed")
    }

    /// Charges a command of `encoded_bytes` to the rate of writes, or rejects it.
    pub(crate) async fn admit_write(&self, core: &Core, command: &Command, encoded_bytes: usize) -> Result<(), Status> {
        // A command that only deletes gets twice the burst, so that a client at its limit can still release a lock or a
        // lease.
        let burst = if command_cost::cost(command) == 0 { 2 * BURST } else { BURST };
        // A client that retries in a tight loop is rejected before its command is measured.
        self.charge(0, burst, core.clock.now())?;
        let cost = self.measure(core, command.clone()).await?;
        let for_bytes = (encoded_bytes as u64 + cost.rewritten_bytes) / WRITTEN_BYTES_PER_WRITE;
        let for_reads = cost.read_bytes / READ_BYTES_PER_WRITE + cost.rows / ROWS_PER_WRITE;
        self.charge(cost.writes.max(1) + for_bytes + for_reads, burst, core.clock.now())?;
        core.rows_scanned_by_applications.fetch_add(cost.rows, Ordering::Relaxed);
        Ok(())
    }

    /// Charges `writes` to the rate limit. A command that costs more than the burst passes, too. The following commands
    /// then fail until the average is within the rate again.
    fn charge(&self, writes: u64, burst: Duration, now: Duration) -> Result<(), Status> {
        let rate = self.limits.writes_per_second;
        // A service account that may only read has a write rate of 0, so the division fails and the write is denied.
        let cost = Duration::from_secs(writes)
            .checked_div(rate)
            .ok_or_else(|| auth_rejected(AuthRejection::PermissionDenied))?;
        let mut next_at = self.usage.next_write_at.lock();
        if *next_at >= now + burst {
            return Err(self.rejected(&GrantExceeded::WritesPerSecond(rate).into()));
        }
        *next_at = now.max(*next_at) + cost;
        Ok(())
    }

    /// Rejects a command that reads outside the grants, and a transaction that reads too much.
    pub(crate) async fn measure(&self, core: &Core, command: Command) -> Result<ReadCost, Status> {
        let account = Arc::clone(&self.account);
        let measured = core
            .scan_as(&Principal::ServiceAccount(Arc::clone(&account)), move |view| {
                Ok(view.measure(&command, &account, TXN_ROWS_MAX))
            })
            .await?;
        measured.map_err(|failure| match failure {
            Failure::Rejected(rejection) => self.rejected(&rejection),
            Failure::Storage(_) => core.failed(&failure),
        })
    }

    /// Holds `permit` until the response has ended. At [`STREAM_BUFFER_BYTES_MAX`], a stream ends with `Unavailable`.
    pub(crate) fn meter(self, body: Body, permit: CallPermit) -> Body {
        if body.is_end_stream() {
            return body;
        }
        let frames = stream::try_unfold((self, body, permit), |(limiter, mut body, mut permit)| async move {
            let Some(frame) = body.frame().await.transpose()? else { return Ok(None) };
            if let Err(status) = limiter.count_stream_buffer(&frame, &mut permit) {
                body = Body::new(StreamBody::new(stream::iter([trailers(&status)])));
            }
            Ok::<_, Status>(Some((frame, (limiter, body, permit))))
        });
        Body::new(StreamBody::new(frames))
    }

    fn count_stream_buffer(&self, frame: &Frame<Bytes>, permit: &mut CallPermit) -> Result<(), Status> {
        let bytes = frame.data_ref().map_or(0, Bytes::len);
        let counted = permit.stream_buffer.as_ref().map_or(LARGE_FRAME_BYTES, |buffer| buffer.amount);
        if bytes > counted {
            let buffer = self.usage.stream_buffer_bytes.reserve(bytes, STREAM_BUFFER_BYTES_MAX);
            permit.stream_buffer = Some(buffer.ok_or_else(|| self.rejected(&GrantExceeded::UnreadResponses.into()))?);
        }
        Ok(())
    }

    /// The status of a rejection. Counts the rejection if a limit has caused it.
    pub(crate) fn rejected(&self, rejection: &Rejection) -> Status {
        if let Rejection::Grant(exceeded) = rejection {
            *self.usage.rejections.lock().entry(exceeded.limit()).or_default() += 1;
        }
        rejected(rejection)
    }
}

/// Writes the usage of each grant, and the rejections of each service account.
pub(crate) fn write_metrics(core: &Core, exposition: &mut Exposition) {
    let grants = core.view.grants();
    let mut used = exposition.gauge("meshstore_store_grant_bytes", "Live bytes with the prefix of a StoreGrant.");
    for usage in &grants {
        used.with(&[("grant", &usage.name)], usage.bytes);
    }
    let mut limits = exposition.gauge("meshstore_store_grant_bytes_limit", "The limit of a StoreGrant's live bytes.");
    for usage in &grants {
        limits.with(&[("grant", &usage.name)], usage.grant.limits.bytes);
    }
    let mut rejections = exposition.counter(
        "meshstore_store_grant_rejections_total",
        "Calls of applications that this member rejected at a limit.",
    );
    for (account, usage) in &*core.applications.0.lock() {
        for (limit, count) in &*usage.rejections.lock() {
            rejections.with(&[("service_account", account), ("limit", limit)], count);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limiter(usage: &Arc<Usage>) -> ApplicationLimiter {
        ApplicationLimiter { account: "ns/app".into(), limits: GrantLimits::default(), usage: Arc::clone(usage) }
    }

    #[test]
    fn writes_pass_at_their_rate_and_a_large_one_is_paid_afterwards() {
        let limiter = limiter(&Arc::default());
        let passing =
            |cost, ms| (0..1000).filter(|_| limiter.charge(cost, BURST, Duration::from_millis(ms)).is_ok()).count();
        assert_eq!([passing(1, 0), passing(1, 500), passing(1, 60_000)], [100, 50, 100]);
        assert_eq!([passing(500, 70_000), passing(1, 74_000), passing(1, 75_000)], [1, 0, 100]);
    }

    #[tokio::test(start_paused = true)]
    async fn large_events_wait_until_earlier_ones_are_read() {
        let limiter = limiter(&Arc::default());
        let unread = limiter.reserve_events(usize::MAX).await.unwrap();
        assert!(limiter.reserve_events(100).await.is_ok());
        assert_eq!(limiter.reserve_events(1 << 20).await.unwrap_err().code(), tonic::Code::Unavailable);
        assert!(tokio::join!(limiter.reserve_events(1 << 20), async { drop(unread) }).0.is_ok());
    }

    #[tokio::test]
    async fn a_stream_ends_after_a_large_frame_while_others_hold_too_many_buffers() {
        let usage = Arc::default();
        let stream_after_frame_of = async |bytes| {
            let frames = [bytes, 1].map(|bytes| Ok::<_, Status>(Frame::data(Bytes::from(vec![0; bytes]))));
            let permit = limiter(&usage).admit_call("/etcdserverpb.Watch/Watch").unwrap().unwrap();
            let mut body = limiter(&usage).meter(Body::new(StreamBody::new(stream::iter(frames))), permit);
            assert!(body.frame().await.unwrap().unwrap().is_data());
            body.frame().await.unwrap().unwrap().is_data().then_some(body)
        };
        let open = stream_after_frame_of(STREAM_BUFFER_BYTES_MAX).await.unwrap();
        assert!(stream_after_frame_of(1 << 20).await.is_none());
        assert!(stream_after_frame_of(100).await.is_some());
        drop(open);
        assert!(stream_after_frame_of(1 << 20).await.is_some());
    }
}
