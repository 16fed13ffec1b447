//! A shared value whose type the Rust compiler does not look into.
//!
//! Each async method of a gRPC service must be `Send`, and rustc proves that for each method anew, through all fields.
//! For a service that holds the compiled configuration, that took a second for each method. The proof ends at a trait
//! object.

use std::{borrow::Borrow, fmt, ops::Deref, sync::Arc};

/// An `Arc<T>` behind a trait object.
pub(crate) struct Erased<T>(Arc<dyn Borrow<T> + Send + Sync>);

impl<T: Send + Sync + 'static> Erased<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(Arc::new(value))
    }
}

impl<T> Clone for Erased<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Deref for Erased<T> {
    type Target = T;

    fn deref(&self) -> &T {
        (*self.0).borrow()
    }
}

impl<T: fmt::Debug> fmt::Debug for Erased<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        T::fmt(self, f)
    }
}
