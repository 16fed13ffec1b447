//! Checks a whole file.

use std::collections::BTreeSet;

use crate::{Bucket, Content, Database, Error, Source, error::corrupt};

/// Deepest nesting of buckets. etcd does not nest buckets.
const NESTING_MAX: usize = 32;

/// The size of a file's content.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Buckets, including nested ones.
    pub buckets: u64,
    /// Keys with a value.
    pub values: u64,
}

/// Reads every key and value, and counts them.
///
/// # Errors
/// The first error in the file.
pub fn check(source: impl Source) -> Result<Summary, Error> {
    let database = Database::open(source)?;
    let mut summary = Summary::default();
    let mut pages = BTreeSet::new();
    let mut open = vec![database.root().entries()?];
    while let Some(entries) = open.last_mut() {
        match entries.next()?.map(|entry| entry.content) {
            None => drop(open.pop()),
            Some(Content::Value(_)) => summary.values += 1,
            Some(Content::Bucket(bucket)) => {
                summary.buckets += 1;
                check_unique(&bucket, &mut pages)?;
                let entries = bucket.entries()?;
                if open.len() == NESTING_MAX {
                    return Err(corrupt(bucket.root_page().unwrap_or(0), "buckets are nested too deeply"));
                }
                open.push(entries);
            }
        }
    }
    Ok(summary)
}

/// Rejects two buckets with the same root page. Such a bucket could contain itself, and a walk would never end.
fn check_unique<S: Source>(bucket: &Bucket<'_, S>, pages: &mut BTreeSet<u64>) -> Result<(), Error> {
    match bucket.root_page() {
        Some(page) if !pages.insert(page) => Err(corrupt(page, "two buckets have this root page")),
        _ => Ok(()),
    }
}
