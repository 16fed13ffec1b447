//! One read buffer for all connections of a thread. An idle connection needs none of its own, and this one stays in the
//! CPU's cache.

use std::cell::Cell;

use tokio::io::ReadBuf;

/// Large allocations are page-aligned, and rustls copies to five bytes past the start of one. On AMD Zen, `memcpy` is
/// several times slower between addresses that are so close within their pages. Source: glibc bug 30994.
const OFFSET: usize = 1 << 10;

/// Lends an empty buffer of this many bytes to `read`, which copies what it needs to keep.
pub(crate) fn with_read_buffer<T>(bytes: usize, read: impl FnOnce(&mut ReadBuf<'_>) -> T) -> T {
    thread_local! {
        static BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
    }
    // The buffer is taken out of its cell, so a nested call allocates its own.
    let mut buffer = BUFFER.take();
    buffer.reserve(OFFSET + bytes);
    let result = read(&mut ReadBuf::uninit(&mut buffer.spare_capacity_mut()[OFFSET..][..bytes]));
    BUFFER.set(buffer);
    result
}
