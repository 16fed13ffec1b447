//! Writes a file from sorted keys.
//!
//! - Pages are written in order. The two meta pages come last, because they make the file valid.
//! - No page is free, so the freelist is empty.

use std::{
    collections::BTreeMap,
    io::{BufWriter, Seek, SeekFrom, Write},
};

use crate::{
    Error,
    format::{FREELIST, Meta, PAGE_BYTES, WRITTEN_PAGE_BYTES, bucket_value},
    tree::{LeafFlags, PageWriter, Root, Tree},
};

/// Size of the write buffer.
const BUFFER_BYTES: usize = 1 << 20;

/// A file that is being written. Until [`Writer::finish`], no reader accepts it as a database.
#[derive(Debug)]
pub struct Writer<W: Write + Seek> {
    pages: PageWriter<BufWriter<W>>,
    buckets: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl<W: Write + std::fmt::Debug> std::fmt::Debug for PageWriter<W> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PageWriter").field("next", &self.next).finish_non_exhaustive()
    }
}

impl<W: Write + Seek> Writer<W> {
    /// Starts writing at the beginning of `out`, which must be empty.
    ///
    /// # Errors
    /// I/O errors.
    pub fn new(out: W) -> Result<Self, Error> {
        let mut out = BufWriter::with_capacity(BUFFER_BYTES, out);
        out.write_all(&[0; 2 * PAGE_BYTES])?;
        Ok(Self { pages: PageWriter::new(out), buckets: BTreeMap::new() })
    }

    /// Starts a bucket. Buckets may come in any order, but each name only once.
    ///
    /// # Errors
    /// [`Error::Unwritable`] if the name exists.
    pub fn bucket(&mut self, name: &[u8]) -> Result<BucketWriter<'_, W>, Error> {
        if self.buckets.contains_key(name) {
            return Err(Error::Unwritable("the bucket already exists"));
        }
        Ok(BucketWriter { writer: self, name: name.to_vec(), tree: Tree::new() })
    }

    /// Completes the file. Returns it with its length. Does not sync it.
    ///
    /// # Errors
    /// I/O errors.
    pub fn finish(mut self) -> Result<(W, u64), Error> {
        let mut tree = Tree::new();
        for (name, value) in &self.buckets {
            tree.put(&mut self.pages, LeafFlags::Bucket, name, value)?;
        }
        let Root::Page(root) = tree.finish(&mut self.pages, false)? else {
            return Err(Error::Unwritable("the root bucket has no page"));
        };
        let freelist = self.pages.write(FREELIST, 0, &[])?;
        let PageWriter { mut out, next: pages } = self.pages;
        for transaction in [0, 1] {
            out.seek(SeekFrom::Start(transaction * PAGE_BYTES as u64))?;
            let meta = Meta { page_bytes: WRITTEN_PAGE_BYTES, root, freelist, pages, transaction };
            out.write_all(&meta.encode())?;
        }
        let out = out.into_inner().map_err(std::io::IntoInnerError::into_error)?;
        Ok((out, pages * PAGE_BYTES as u64))
    }
}

/// A bucket that is being written. [`BucketWriter::finish`] adds it to the file.
#[derive(Debug)]
#[must_use = "a bucket that is not finished is not written"]
pub struct BucketWriter<'a, W: Write + Seek> {
    writer: &'a mut Writer<W>,
    name: Vec<u8>,
    tree: Tree,
}

impl<W: Write + Seek> BucketWriter<'_, W> {
    /// Adds a key, which must be greater than the last one.
    ///
    /// # Errors
    /// [`Error::Unwritable`] if it is not, or if it is empty or too long; I/O errors.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        self.tree.put(&mut self.writer.pages, LeafFlags::Value, key, value)
    }

    /// Completes the bucket.
    ///
    /// # Errors
    /// I/O errors.
    pub fn finish(self) -> Result<(), Error> {
        let value = match self.tree.finish(&mut self.writer.pages, true)? {
            Root::Page(page) => bucket_value(page, &[]),
            Root::Inline(page) => bucket_value(0, &page),
        };
        self.writer.buckets.insert(self.name, value);
        Ok(())
    }
}
