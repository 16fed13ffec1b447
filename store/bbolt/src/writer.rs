//! Writes a file from sorted keys.
//!
//! - Pages are written in order, but the two meta pages at the start describe all others. A file gets them last. A
//!   stream needs two passes over the same keys: the first one only finds the [`Layout`].
//! - No page is free, so the freelist is empty.

use std::{
    collections::BTreeMap,
    io::{BufWriter, Seek, Write},
};

use crate::{
    Error,
    format::{FREELIST, Meta, PAGE_BYTES, WRITTEN_PAGE_BYTES, bucket_value},
    tree::{LeafFlags, PageWriter, Root, Tree},
};

/// Size of the write buffer.
const BUFFER_BYTES: usize = 1 << 20;

/// What is known of a file only after all of it was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    meta_pages: Vec<u8>,
    bytes: u64,
}

impl Layout {
    /// The length of the file.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }
}

/// A file that is being written.
#[derive(Debug)]
pub struct Writer<W: Write> {
    pages: PageWriter<BufWriter<W>>,
    buckets: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl<W: Write + std::fmt::Debug> std::fmt::Debug for PageWriter<W> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PageWriter").field("next", &self.next).finish_non_exhaustive()
    }
}

impl<W: Write + Seek> Writer<W> {
    /// Completes a file that was begun by [`Writer::new`]. Returns it with its length. Does not sync it.
    ///
    /// # Errors
    /// I/O errors.
    pub fn finish(self) -> Result<(W, u64), Error> {
        let (mut out, layout) = self.finish_pass()?;
        out.rewind()?;
        out.write_all(&layout.meta_pages)?;
        Ok((out, layout.bytes))
    }
}

impl<W: Write> Writer<W> {
    /// Starts writing at the beginning of `out`, with empty meta pages. No reader accepts that as a database.
    ///
    /// # Errors
    /// I/O errors.
    pub fn new(out: W) -> Result<Self, Error> {
        Self::with_meta_pages(out, &[0; 2 * PAGE_BYTES])
    }

    /// Starts the second pass, which must write the same buckets as the one that has found `layout`.
    ///
    /// # Errors
    /// I/O errors.
    pub fn with_layout(out: W, layout: &Layout) -> Result<Self, Error> {
        Self::with_meta_pages(out, &layout.meta_pages)
    }

    fn with_meta_pages(out: W, meta_pages: &[u8]) -> Result<Self, Error> {
        let mut out = BufWriter::with_capacity(BUFFER_BYTES, out);
        out.write_all(meta_pages)?;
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

    /// Writes the last pages, and leaves the meta pages as they are.
    ///
    /// # Errors
    /// I/O errors.
    pub fn finish_pass(mut self) -> Result<(W, Layout), Error> {
        let mut tree = Tree::new();
        for (name, value) in &self.buckets {
            tree.put(&mut self.pages, LeafFlags::Bucket, name, value)?;
        }
        let Root::Page(root) = tree.finish(&mut self.pages, false)? else {
            return Err(Error::Unwritable("the root bucket has no page"));
        };
        let freelist = self.pages.write(FREELIST, 0, &[])?;
        let PageWriter { out, next: pages } = self.pages;
        let meta_pages = [0, 1].map(|transaction| {
            let mut page = Meta { page_bytes: WRITTEN_PAGE_BYTES, root, freelist, pages, transaction }.encode();
            page.resize(PAGE_BYTES, 0);
            page
        });
        let out = out.into_inner().map_err(std::io::IntoInnerError::into_error)?;
        Ok((out, Layout { meta_pages: meta_pages.concat(), bytes: pages * PAGE_BYTES as u64 }))
    }
}

/// A bucket that is being written. [`BucketWriter::finish`] adds it to the file.
#[derive(Debug)]
#[must_use = "a bucket that is not finished is not written"]
pub struct BucketWriter<'a, W: Write> {
    writer: &'a mut Writer<W>,
    name: Vec<u8>,
    tree: Tree,
}

impl<W: Write> BucketWriter<'_, W> {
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
