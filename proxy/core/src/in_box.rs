//! Builds large values directly on the heap.

/// As `Box::new(build())`, but it allocates first. The compiler then need not build the value on the stack and copy it.
/// That matters for the future of a request, which has kilobytes of uninitialized space.
#[inline]
pub(crate) fn in_box<T>(build: impl FnOnce() -> T) -> Box<T> {
    Box::write(Box::new_uninit(), build())
}
