//! Temporary files for the bodies that request buffering does not keep in memory.
//!
//! Owns: the files, and the budget of disk space and open files that all clients share.
//!
//! - A file has no name, so the kernel frees it even if the proxy crashes.
//! - A client may hold only as much of the budget as then remains free. So a load balancer that hides the addresses of
//!   all clients gets half of the budget.
//! - Before a body is refused, other uploads are shed: first those that are stalled, then those of a namespace that
//!   holds more, then those of a client that holds far more.
//! - Bytes count when they are written. A client reserves nothing by announcing a length.
//! - Blocking threads do the I/O, so that a slow disk delays no other traffic.

use std::{
    collections::HashMap,
    fs::{File, Permissions},
    io::{self, Write},
    net::IpAddr,
    os::unix::fs::{FileExt, PermissionsExt},
    path::PathBuf,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use agent::Limits;
use bytes::Bytes;
use net::Account;
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    sync::{Semaphore, broadcast},
    time::sleep,
};
use tokio_util::task::AbortOnDropHandle;

use super::BodyError;
use crate::overload::{Permit, Permits};

const READ_BYTES: usize = 64 << 10;
/// Concurrent file operations, each of which takes a thread. Further operations wait.
const OPERATIONS_MAX: usize = 8;
/// Closing a file above this size would block a worker for milliseconds, while the kernel frees it.
const LARGE_FILE_BYTES: u64 = 8 << 20;
/// Time between two log lines about bodies that could not be stored.
const WARNING_INTERVAL: Duration = Duration::from_mins(1);

/// A client's uploads are shed for another client if they hold this many times as much.
const OVERSIZE_FACTOR: u64 = 8;
/// The time that the tasks of shed uploads get to drop their files.
const SHEDDING_TIME: Duration = Duration::from_millis(200);

/// The unfinished uploads that have to give up their files.
#[derive(Clone, Copy)]
pub(super) enum Shed {
    Stalled,
    /// All uploads of the client with this host prefix.
    OfClient(IpAddr),
}

/// The disk space of all temporary files.
pub(crate) struct DiskBudget {
    directory: PathBuf,
    /// A body of at most this many bytes needs no file.
    pub(super) threshold_bytes: usize,
    bytes_max: u64,
    /// Each file counts at least this much, so that the budget also bounds the number of open files.
    file_bytes_min: u64,
    operations: Arc<Semaphore>,
    usage: Mutex<DiskUsage>,
    /// The same bytes as in `usage`, by namespace.
    permits: Arc<Permits>,
    /// Tells uploads to give up their files. Each upload with a file subscribes, and one that lags behind misses the
    /// older messages.
    pub(super) shed: broadcast::Sender<Shed>,
}

#[derive(Default)]
struct DiskUsage {
    bytes: u64,
    bytes_by_client: HashMap<IpAddr, u64>,
    warned: Option<Instant>,
}

/// What one file holds of the budget, until it is dropped.
struct DiskReservation {
    budget: Arc<DiskBudget>,
    client: IpAddr,
    bytes: u64,
    permit: Permit,
}

/// A temporary file that holds the first part of one request body.
pub(super) struct TemporaryFile {
    file: Arc<File>,
    length: u64,
    reservation: DiskReservation,
}

type PendingRead = Pin<Box<dyn Future<Output = io::Result<Vec<u8>>> + Send + Sync>>;

/// Reads a [`TemporaryFile`] from its start. The file exists until its last reader is dropped.
pub(super) struct FileReader {
    source: Arc<TemporaryFile>,
    offset: u64,
    pending: Option<PendingRead>,
}

impl DiskBudget {
    pub(crate) fn new(limits: &Limits, directory: PathBuf) -> Arc<Self> {
        // Temporary files may take half of the file descriptors that the proxy does not need for sockets.
        let files_max = (Limits::sockets_per_side() / 7).max(2) as u64;
        Arc::new(Self {
            directory,
            threshold_bytes: limits.request_buffer_memory_bytes_max,
            bytes_max: limits.request_buffer_disk_bytes_max,
            file_bytes_min: limits.request_buffer_disk_bytes_max / files_max,
            operations: Arc::new(Semaphore::new(OPERATIONS_MAX)),
            usage: Mutex::default(),
            permits: Permits::new("disk", limits.request_buffer_disk_bytes_max),
            shed: broadcast::Sender::new(16),
        })
    }

    /// The longest body that fits while the budget is otherwise unused.
    pub(crate) fn body_bytes_max(&self) -> u64 {
        (self.bytes_max / 2).max(self.threshold_bytes as u64)
    }

    /// Appends `chunks` to `file`, or to a new file of `client`.
    ///
    /// # Errors
    /// [`BodyError::NotStored`] if the budget or the disk is full. The file is gone then, so a part of a body cannot be
    /// sent.
    pub(super) async fn append(
        self: &Arc<Self>,
        file: Option<TemporaryFile>,
        client: IpAddr,
        chunks: Vec<Bytes>,
    ) -> Result<TemporaryFile, BodyError> {
        let (length, reserved) = file.as_ref().map_or((0, 0), |file| (file.length, file.reservation.bytes));
        let length = length + chunks.iter().map(|chunk| chunk.len() as u64).sum::<u64>();
        self.make_room(types::host_prefix(client), length.max(self.file_bytes_min) - reserved).await;
        let budget = self.clone();
        let account = Account::current();
        let write = move || file.map_or_else(|| TemporaryFile::create(budget, client, &account), Ok)?.append(&chunks);
        run_blocking(self.operations.clone(), write).await.map_err(|error| {
            let mut usage = self.usage.lock();
            if usage.warned.is_none_or(|time| time.elapsed() > WARNING_INTERVAL) {
                usage.warned = Some(Instant::now());
                tracing::warn!(%error, %client, directory = %self.directory.display(), "cannot buffer a request body");
            }
            BodyError::NotStored
        })
    }

    /// Sheds other uploads if `client` cannot have this many more bytes.
    async fn make_room(&self, client: IpAddr, more: u64) {
        let fits = || self.usage.lock().fits(client, more, self.bytes_max);
        if fits() {
            return;
        }
        self.shed(Shed::Stalled).await;
        let needed = self.usage.lock().of(client) + 2 * more;
        if self.permits.make_room(&Account::current().namespace(), more, needed) {
            sleep(SHEDDING_TIME).await;
        }
        let oversized = self.usage.lock().oversized_beside(client, more);
        if let Some(other) = oversized.filter(|_| !fits()) {
            self.shed(Shed::OfClient(other)).await;
        }
    }

    async fn shed(&self, uploads: Shed) {
        if self.shed.send(uploads).is_ok() {
            sleep(SHEDDING_TIME).await;
        }
    }
}

impl DiskUsage {
    fn of(&self, client: IpAddr) -> u64 {
        self.bytes_by_client.get(&client).copied().unwrap_or_default()
    }

    fn fits(&self, client: IpAddr, more: u64, bytes_max: u64) -> bool {
        more == 0 || self.of(client) + more <= bytes_max.saturating_sub(self.bytes + more)
    }

    /// The largest client, if it holds far more than `client` would with this many more bytes.
    fn oversized_beside(&self, client: IpAddr, more: u64) -> Option<IpAddr> {
        let (largest, bytes) = self.bytes_by_client.iter().max_by_key(|(_, bytes)| **bytes)?;
        (bytes / OVERSIZE_FACTOR > self.of(client) + more).then_some(*largest)
    }
}

impl DiskReservation {
    fn grow_to(&mut self, length: u64) -> io::Result<()> {
        let more = length.max(self.budget.file_bytes_min) - self.bytes;
        let mut usage = self.budget.usage.lock();
        if !usage.fits(self.client, more, self.budget.bytes_max) || !self.permit.grow(more) {
            return Err(io::Error::other("the client has used up its share of request-buffer-disk-bytes-max"));
        }
        *usage.bytes_by_client.entry(self.client).or_default() += more;
        usage.bytes += more;
        self.bytes += more;
        Ok(())
    }
}

impl Drop for DiskReservation {
    fn drop(&mut self) {
        let mut usage = self.budget.usage.lock();
        usage.bytes -= self.bytes;
        let left = usage.bytes_by_client.remove(&self.client).unwrap_or_default() - self.bytes;
        if left > 0 {
            usage.bytes_by_client.insert(self.client, left);
        }
    }
}

impl TemporaryFile {
    fn create(budget: Arc<DiskBudget>, client: IpAddr, account: &Account) -> io::Result<Self> {
        // This uses `O_TMPFILE` where the file system has it, and otherwise unlinks the file at once.
        let file = tempfile::tempfile_in(&budget.directory)?;
        file.set_permissions(Permissions::from_mode(0o600))?;
        let permit = budget.permits.acquire(account, 0).ok_or(io::ErrorKind::StorageFull)?;
        let reservation = DiskReservation { budget, client: types::host_prefix(client), bytes: 0, permit };
        Ok(Self { file: Arc::new(file), length: 0, reservation })
    }

    fn append(mut self, chunks: &[Bytes]) -> io::Result<Self> {
        for chunk in chunks {
            self.length += chunk.len() as u64;
            self.reservation.grow_to(self.length)?;
            self.file.write_all(chunk)?;
        }
        Ok(self)
    }

    pub(super) fn into_reader(self) -> FileReader {
        FileReader { source: Arc::new(self), offset: 0, pending: None }
    }
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        if self.length > LARGE_FILE_BYTES
            && let Ok(runtime) = Handle::try_current()
        {
            let file = self.file.clone();
            runtime.spawn_blocking(move || file.set_len(0));
        }
    }
}

impl FileReader {
    /// A second reader at the same position.
    pub(super) fn share(&self) -> Self {
        Self { source: self.source.clone(), offset: self.offset, pending: None }
    }

    pub(super) fn bytes_left(&self) -> u64 {
        self.source.length - self.offset
    }

    /// Reads the next part of the file. A file that ends early is an error.
    pub(super) fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Vec<u8>>> {
        let bytes = usize::try_from(self.bytes_left()).unwrap_or(usize::MAX).min(READ_BYTES);
        let offset = self.offset;
        let pending = self.pending.get_or_insert_with(|| {
            let file = self.source.file.clone();
            Box::pin(run_blocking(self.source.reservation.budget.operations.clone(), move || {
                let mut data = vec![0_u8; bytes];
                file.read_exact_at(&mut data, offset).map(|()| data)
            }))
        });
        let outcome = ready!(pending.as_mut().poll(cx));
        self.pending = None;
        Poll::Ready(outcome.inspect(|data| self.offset += data.len() as u64))
    }
}

/// Runs `operation` on a blocking thread, as soon as `operations` has a permit.
async fn run_blocking<T: Send + 'static>(
    operations: Arc<Semaphore>,
    operation: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    // A task waits for the permit, because the caller may pause while its peer does not read. A paused waiter would
    // keep the permit from all other requests.
    let task = tokio::spawn(async move {
        let permit = operations.acquire_owned().await;
        let blocking = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            operation()
        });
        blocking.await
    });
    AbortOnDropHandle::new(task).await??
}

#[cfg(test)]
mod tests {
    use super::*;

    fn budget() -> Arc<DiskBudget> {
        DiskBudget::new(&Limits { request_buffer_disk_bytes_max: 400, ..Limits::default() }, std::env::temp_dir())
    }

    #[tokio::test]
    async fn a_client_holds_at_most_as_much_as_remains_free() {
        let budget = budget();
        let mut files = Vec::new();
        for (host, bytes, fits) in [(1_u8, 201, false), (1, 200, true), (1, 1, false), (2, 101, false), (2, 100, true)]
        {
            let file = budget.append(None, [10, 0, 0, host].into(), vec![vec![0_u8; bytes].into()]).await;
            assert_eq!(file.is_ok(), fits, "{bytes} bytes of host {host}");
            files.push(file);
        }
        drop(files);
        let usage = budget.usage.lock();
        assert_eq!((usage.bytes, usage.bytes_by_client.len()), (0, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_uploads_and_then_the_largest_client_make_room_for_a_small_body() {
        let budget = budget();
        let append = |host: u8, bytes| budget.append(None, [10, 0, 0, host].into(), vec![vec![0_u8; bytes].into()]);
        let largest = append(1, 200).await.unwrap();
        let _others = [append(2, 100).await.unwrap(), append(3, 50).await.unwrap(), append(4, 25).await.unwrap()];
        let mut shed = budget.shed.subscribe();
        let (small, ()) = tokio::join!(append(5, 20), async {
            assert!(matches!(shed.recv().await, Ok(Shed::Stalled)));
            assert!(matches!(shed.recv().await, Ok(Shed::OfClient(client)) if client == largest.reservation.client));
            drop(largest);
        });
        assert!(small.is_ok());
    }

    #[tokio::test]
    async fn a_full_disk_fails_the_body_and_frees_its_reservation() {
        let budget = budget();
        let client = IpAddr::from([10, 0, 0, 1]);
        let mut file = budget.append(None, client, vec!["start".into()]).await.unwrap();
        file.file = Arc::new(File::options().write(true).open("/dev/full").unwrap());
        assert!(matches!(budget.append(Some(file), client, vec!["end".into()]).await, Err(BodyError::NotStored)));
        assert_eq!(budget.usage.lock().bytes, 0);
    }
}
