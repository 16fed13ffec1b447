//! Deletes segment files in the background, because file systems take long to free large files.
//!
//! Owns: the segments that are no longer needed and still exist.
//!
//! - Segments are deleted in order, and each deletion is synced before the next. So a crash never leaves a gap.
//! - Between two deletions it pauses, to leave the disk to the writer.
//! - After an error nothing more is deleted, and the next call of [`SegmentRemover::remove`] returns the error.

use std::{
    fs,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc::{Receiver, SyncSender, sync_channel},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use super::segment::Segment;
use crate::{EngineError, directory::sync_dir, error::io_error};

/// Segments that can wait for deletion. With more, the writer waits too.
const QUEUE_MAX: usize = 1024;
/// Pause after each deletion.
const PAUSE: Duration = Duration::from_millis(50);

/// A thread that deletes segments. Dropping this value waits until all queued segments are deleted.
#[derive(Debug)]
pub(super) struct SegmentRemover {
    /// The queue of segments to delete. `None` once the thread is signalled to exit.
    queue: Option<SyncSender<Arc<Segment>>>,
    thread: Option<JoinHandle<Result<(), EngineError>>>,
    /// Signals the thread to stop pausing.
    is_closing: Arc<AtomicBool>,
}

impl SegmentRemover {
    /// Starts the thread for the segments in the directory `dir`.
    pub(super) fn start(dir: &Path) -> Result<Self, EngineError> {
        let (queue, segments) = sync_channel(QUEUE_MAX);
        let is_closing = Arc::new(AtomicBool::new(false));
        let directory = dir.to_owned();
        let closing = Arc::clone(&is_closing);
        let thread = thread::Builder::new().name("journal-remove".to_owned());
        let thread = thread.spawn(move || remove(&directory, &segments, &closing)).map_err(io_error(dir))?;
        Ok(Self { queue: Some(queue), thread: Some(thread), is_closing })
    }

    /// Queues a segment for deletion. Snapshots that use it can still read it.
    pub(super) fn remove(&mut self, segment: Arc<Segment>) -> Result<(), EngineError> {
        let is_queued = self.queue.as_ref().is_some_and(|queue| queue.send(segment).is_ok());
        if is_queued { Ok(()) } else { self.shut_down() }
    }

    /// Waits until the queue is empty. Returns how the thread exited.
    fn shut_down(&mut self) -> Result<(), EngineError> {
        self.queue = None;
        self.is_closing.store(true, Ordering::Relaxed);
        if let Some(thread) = &self.thread {
            thread.thread().unpark();
        }
        let exited = self.thread.take().map(JoinHandle::join);
        let failed = || EngineError::Storage("an old journal segment could not be removed".to_owned());
        match exited {
            Some(Ok(Ok(()))) => Ok(()),
            Some(Ok(Err(error))) => Err(error),
            Some(Err(_)) | None => Err(failed()),
        }
    }
}

impl Drop for SegmentRemover {
    fn drop(&mut self) {
        // An error is ignored, because the next start deletes the segments that are left.
        let _left_behind = self.shut_down().is_err();
    }
}

fn remove(dir: &Path, segments: &Receiver<Arc<Segment>>, is_closing: &AtomicBool) -> Result<(), EngineError> {
    while let Ok(segment) = segments.recv() {
        fs::remove_file(segment.path()).map_err(io_error(segment.path()))?;
        sync_dir(dir)?;
        // The file system frees the space when the last user closes the file.
        drop(segment);
        if !is_closing.load(Ordering::Relaxed) {
            thread::park_timeout(PAUSE);
        }
    }
    Ok(())
}
