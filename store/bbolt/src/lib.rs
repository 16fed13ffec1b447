//! Reads and writes the database files of etcd (bbolt).
//!
//! Owns: the format of a bbolt file: pages, buckets, and the two meta pages.
//! In:   a bbolt file, valid or not; sorted keys and values.
//! Out:  keys and values in order; a file that bbolt can read.
//!
//! - Corrupt files never cause panics or endless loops, and reading takes no more memory than the largest item needs.
//!   Keys must ascend, so a cycle of pages is found as corruption.
//! - An error names the corrupt page.
//! - The writer holds one page for each tree level in memory, whatever the size of the file.
//!
//! Source: bbolt's `internal/common/{page,meta,bucket}.go`. The files written here pass bbolt's `Tx.Check`.

mod check;
mod error;
mod format;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod page;
mod reader;
mod tree;
mod writer;

pub use check::{Summary, check};
pub use error::Error;
pub use reader::{Bucket, Content, Database, Entries, Entry, Source};
pub use writer::{BucketWriter, Layout, Writer};

#[cfg(test)]
mod tests;
