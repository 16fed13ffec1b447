//! Errors of reading and writing a file.

use std::io;

/// Why a file cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An I/O error.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// Neither of the first two pages is a valid meta page of bbolt.
    #[error("not a bbolt database: neither of its meta pages is valid")]
    NotADatabase,
    /// A page is corrupt.
    #[error("page {page}: {what}")]
    Corrupt {
        /// The page's number.
        page: u64,
        /// What is wrong.
        what: &'static str,
    },
    /// The writer was given something that bbolt cannot store. This is a bug, or a key is too long.
    #[error("cannot write the database: {0}")]
    Unwritable(&'static str),
}

pub(crate) fn corrupt(page: u64, what: &'static str) -> Error {
    Error::Corrupt { page, what }
}
