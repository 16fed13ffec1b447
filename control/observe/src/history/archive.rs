//! The history on disk: this member's segments, and replicas of those of all other members.
//!
//! Owns: the directory `traffic/` of the data directory.
//!
//! - Files are written atomically, and a segment never changes. A corrupt one is deleted with a warning, so that
//!   replication restores it.
//! - The history never takes the last free space of the disk, which the store needs.
//! - Methods that take a [`TrafficQuery`], or return an [`io::Result`], block on the disk.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use proto::mesh::TrafficResponse;
use rustix::io::Errno;
use tracing::warn;

use super::{
    Capacity, HistorySlice,
    query::TrafficQuery,
    rollup::{Grouping, Rollup},
    segment::Segment,
    tiers::{HOUR, Inventory, MINUTE, Origin, RAW_RESOLUTION, ROLLUPS, SegmentName},
};

/// The file with the member's ID and its origin.
const ORIGIN_FILE: &str = "origin";
/// The file with the last use of each port by each principal. Its name has the version of its format.
pub(crate) const LAST_USES_FILE: &str = "last-uses.v1";
/// Bytes of the disk that stay free, or a fifth of a small disk. That is twice as much as when the store raises
/// NOSPACE.
const RESERVE_BYTES_MAX: u64 = 512 << 20;

/// The segments that a member has on disk.
#[derive(Debug)]
pub(crate) struct Archive {
    directory: PathBuf,
    origin: Origin,
    /// The content of [`ORIGIN_FILE`], until it is written.
    unsaved_origin: Mutex<Option<String>>,
    capacity: Capacity,
    bytes_max: u64,
    /// Never locked during IO.
    inventory: Mutex<Inventory>,
    /// The end of this origin's last segment. It is locked while buckets are saved.
    saved_until: Mutex<u64>,
}

impl Archive {
    /// Lists the directory. If that fails, the member starts with an empty history. `now`: Unix time.
    pub(crate) fn open(directory: PathBuf, member: &str, capacity: Capacity, bytes_max: u64, now: u64) -> Self {
        let inventory = list(&directory).unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                warn!(directory = %directory.display(), %error, "cannot read the traffic history");
            }
            Inventory::default()
        });
        let end_of = |origin| inventory.0.keys().filter(|name| name.origin == origin).map(|name| name.end).max();
        // An origin has one writer, whose time never goes backward. So a directory that was copied from another member,
        // or written with a clock in the future, continues under a new origin.
        let stored = fs::read_to_string(directory.join(ORIGIN_FILE))
            .ok()
            .and_then(|text| Origin::from_str_radix(text.strip_prefix(member)?.strip_prefix(' ')?.trim(), 16).ok())
            .filter(|origin| end_of(*origin).is_none_or(|end| end <= now + MINUTE));
        let origin = stored.unwrap_or_else(|| rand::random::<Origin>().max(1));
        Self {
            directory,
            origin,
            unsaved_origin: Mutex::new(stored.is_none().then(|| format!("{member} {origin:016x}\n"))),
            capacity,
            bytes_max,
            saved_until: Mutex::new(end_of(origin).unwrap_or_default()),
            inventory: Mutex::new(inventory),
        }
    }

    /// The time from which the next buckets may start. It waits for a running [`save`](Self::save).
    pub(crate) fn saved_until(&self) -> u64 {
        *self.saved_until.lock()
    }

    pub(crate) fn inventory(&self) -> Inventory {
        self.inventory.lock().clone()
    }

    /// A time before which the mesh already had traffic. `None` without a segment.
    pub(crate) fn first_end(&self) -> Option<u64> {
        self.inventory.lock().0.keys().map(|name| name.end).min()
    }

    /// The content of [`LAST_USES_FILE`].
    pub(crate) fn read_last_uses(&self) -> io::Result<Vec<u8>> {
        fs::read(self.directory.join(LAST_USES_FILE))
    }

    /// Replaces [`LAST_USES_FILE`].
    pub(crate) fn write_last_uses(&self, content: &[u8]) -> io::Result<()> {
        self.write_file(&self.directory.join(LAST_USES_FILE), content)
    }

    /// Writes those of the closed buckets that are new.
    pub(crate) fn save(&self, buckets: &[Arc<Segment>]) -> io::Result<()> {
        let mut saved_until = self.saved_until.lock();
        let name = |bucket: &Segment| {
            let start = bucket.start();
            SegmentName { origin: self.origin, start, end: start + RAW_RESOLUTION, resolution: RAW_RESOLUTION }
        };
        let unsaved = &buckets[buckets.partition_point(|bucket| bucket.start() < *saved_until)..];
        for chunk in unsaved.chunk_by(|left, right| name(left).within(ROLLUPS[0]) == name(right).within(ROLLUPS[0])) {
            let name = SegmentName { end: name(&chunk[chunk.len() - 1]).end, ..name(&chunk[0]) };
            self.write_rollup(name, chunk.iter().cloned().map(Ok))?;
            *saved_until = name.end;
        }
        Ok(())
    }

    /// Writes the coarser segments that end by `until`. All buckets before that must have been saved.
    pub(crate) fn roll_up(&self, until: u64) -> io::Result<()> {
        for tier in ROLLUPS {
            let inventory = self.inventory();
            let own = inventory.0.keys().filter(|name| name.origin == self.origin);
            let uncovered = own.filter(|name| name.resolution < tier.resolution && !inventory.covers(**name, u64::MAX));
            let due: BTreeSet<_> = uncovered.map(|name| name.within(tier)).filter(|name| name.end <= until).collect();
            for name in due {
                let sources = inventory.select(&(name.start..name.end), tier.resolution);
                let sources = sources.into_iter().filter(|source| source.origin == self.origin);
                self.write_rollup(name, sources.filter_map(|source| self.segment(source).transpose()))?;
            }
        }
        Ok(())
    }

    /// Deletes the segments that have expired, or exceed the size limit.
    pub(crate) fn prune(&self, now: u64) -> io::Result<()> {
        let inventory = self.inventory();
        let retained = inventory.retained(self.bytes_max, now);
        let others = inventory.0.into_keys().filter(|name| !retained.0.contains_key(name));
        others.map(|name| self.delete(name)).fold(Ok(()), Result::and)
    }

    /// The segments of another member that this one lacks and would keep, newest first.
    pub(crate) fn missing(&self, mut offered: Inventory, now: u64) -> Vec<SegmentName> {
        let own = self.inventory();
        offered.0.extend(&own.0);
        let retained = offered.retained(self.bytes_max, now);
        let mut missing: Vec<_> = retained.0.into_keys().filter(|name| !own.0.contains_key(name)).collect();
        missing.sort_by_key(|name| std::cmp::Reverse((name.end, name.resolution)));
        missing
    }

    /// The verified file of a segment, for another member. `None` if it is lost.
    pub(crate) fn export(&self, name: SegmentName) -> io::Result<Option<Vec<u8>>> {
        Ok(self.read(name)?.map(|(content, _)| content))
    }

    /// Verifies and stores a file of another member.
    pub(crate) fn import(&self, name: SegmentName, content: &[u8]) -> io::Result<()> {
        Segment::decode(name, content)?;
        self.write(name, content)
    }

    /// The traffic of this member's origin: from disk, and from memory where that has it.
    pub(crate) fn own_traffic(&self, query: &TrafficQuery, recent: HistorySlice) -> TrafficResponse {
        let mut names = self.select(query);
        names.retain(|name| {
            name.origin == self.origin && (name.resolution > RAW_RESOLUTION || name.start < recent.oldest)
        });
        let stored_until = names.last().map_or(0, |name| name.end);
        let buckets = recent.buckets.into_iter().filter(|bucket| bucket.start() >= stored_until);
        let sum = query.sum(self.readable(&names).chain(buckets), self.capacity);
        TrafficResponse { origin: self.origin, dropped_edges: sum.dropped_edges + recent.dropped_edges, ..sum }
    }

    /// The traffic that the members' responses lack, for each origin. `first_buckets`: by origin, as in these
    /// responses.
    pub(crate) fn replicated_traffic(
        &self,
        query: &TrafficQuery,
        first_buckets: &BTreeMap<Origin, u64>,
    ) -> Vec<TrafficResponse> {
        let mut names = self.select(query);
        names.retain(|name| first_buckets.get(&name.origin).is_none_or(|first| *first == 0 || name.end <= *first));
        let origins = names.chunk_by(|left, right| left.origin == right.origin);
        origins.map(|names| query.sum(self.readable(names), self.capacity)).collect()
    }

    fn select(&self, query: &TrafficQuery) -> Vec<SegmentName> {
        // Segments that a wrong clock has put into the future are ignored.
        let end = query.times.end.min(query.range.until.as_secs() + MINUTE);
        self.inventory.lock().select(&Range { start: query.times.start, end }, query.resolution)
    }

    /// Reads one segment after the other. A failing disk does not fail a query.
    fn readable(&self, names: &[SegmentName]) -> impl Iterator<Item = Arc<Segment>> {
        names.iter().filter_map(|name| {
            let log = |error: &io::Error| warn!(file = %self.path(*name).display(), %error, "cannot read traffic");
            self.segment(*name).inspect_err(log).ok().flatten()
        })
    }

    fn segment(&self, name: SegmentName) -> io::Result<Option<Arc<Segment>>> {
        Ok(self.read(name)?.map(|(_, segment)| Arc::new(segment)))
    }

    /// Reads the file of a segment, and decodes it. `None` if the segment is lost. An error may be temporary.
    fn read(&self, name: SegmentName) -> io::Result<Option<(Vec<u8>, Segment)>> {
        let path = self.path(name);
        let read = fs::read(&path).and_then(|content| Segment::decode(name, &content).map(|found| (content, found)));
        let error = match read {
            Ok(found) => return Ok(Some(found)),
            Err(error) => error,
        };
        if error.kind() == io::ErrorKind::InvalidData || Errno::from_io_error(&error) == Some(Errno::IO) {
            warn!(file = %path.display(), %error, "deleting a corrupt file of the traffic history");
        } else if error.kind() != io::ErrorKind::NotFound {
            return Err(error);
        }
        self.delete(name).map(|()| None)
    }

    fn write_rollup(
        &self,
        name: SegmentName,
        sources: impl Iterator<Item = io::Result<Arc<Segment>>>,
    ) -> io::Result<()> {
        let grouping = if name.resolution < HOUR { Grouping::Instances } else { Grouping::Workloads };
        let mut rollup = Rollup::new(name.resolution, grouping, self.capacity);
        for source in sources {
            rollup.add(&*source?, &(name.start..name.end), |_| true);
        }
        if rollup.dropped_edges > 0 {
            warn!(segment = %name, "the traffic history drops edges: raise the limits edges-max and account-edges-max");
        }
        if rollup.first_bucket.is_none() {
            return Ok(());
        }
        self.write(name, &rollup.finish().encode(name)?)
    }

    fn write(&self, name: SegmentName, content: &[u8]) -> io::Result<()> {
        self.write_file(&self.path(name), content)?;
        self.inventory.lock().0.insert(name, content.len() as u64);
        Ok(())
    }

    fn write_file(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        // The lock also keeps two writers of a file from sharing its temporary file.
        let mut unsaved_origin = self.unsaved_origin.lock();
        durable::create_dir(&self.directory, 0o777)?;
        let disk = rustix::fs::statvfs(&self.directory)?;
        let reserve = (disk.f_blocks.saturating_mul(disk.f_frsize) / 5).min(RESERVE_BYTES_MAX);
        if disk.f_bavail.saturating_mul(disk.f_frsize) < reserve + content.len() as u64 {
            let problem = format!("the last {} MiB of the disk are reserved for the store", reserve >> 20);
            return Err(io::Error::new(io::ErrorKind::StorageFull, problem));
        }
        if let Some(text) = &*unsaved_origin {
            tls::write_private(&self.directory.join(ORIGIN_FILE), text.as_bytes())?;
            *unsaved_origin = None;
        }
        tls::write_private(path, content)
    }

    fn delete(&self, name: SegmentName) -> io::Result<()> {
        self.inventory.lock().0.remove(&name);
        match fs::remove_file(self.path(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    fn path(&self, name: SegmentName) -> PathBuf {
        self.directory.join(name.to_string())
    }
}

/// The segments in a directory. Removes the temporary files that a crash has left.
fn list(directory: &Path) -> io::Result<Inventory> {
    let mut inventory = Inventory::default();
    for entry in fs::read_dir(directory)?.flatten() {
        if let Some(name) = entry.file_name().to_str().and_then(SegmentName::parse) {
            inventory.0.extend(entry.metadata().map(|file| (name, file.len())));
        } else if entry.path().extension().is_some_and(|extension| extension == "new") {
            // A failure is ignored, because on a read-only disk the segments are still worth reading.
            fs::remove_file(entry.path()).ok();
        }
    }
    Ok(inventory)
}
