//! Reads a file in key order.
//!
//! - Pages are read on demand. An iterator holds one page for each tree level in memory.
//! - The freelist is ignored: pages that a tree reaches are in use.

use std::{fs::File, io, os::unix::fs::FileExt};

use crate::{
    Error,
    error::corrupt,
    format::{BUCKET, BUCKET_BYTES, FIRST_PAGE, HEADER_BYTES, Header, Meta, second_meta_offsets, u64_at},
    page::{Page, PageKind},
};

/// Deepest tree. Each page has two keys or more, so no valid file exceeds it.
const DEPTH_MAX: usize = 64;
/// Longest page including its overflow pages. etcd's values are far shorter.
const PAGE_AND_OVERFLOW_BYTES_MAX: u64 = 1 << 30;

/// Random access to a file's bytes.
pub trait Source {
    /// The length in bytes.
    ///
    /// # Errors
    /// I/O errors.
    fn len(&self) -> io::Result<u64>;

    /// Whether the length is 0.
    ///
    /// # Errors
    /// I/O errors.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Fills `buffer` with the bytes at `offset`.
    ///
    /// # Errors
    /// [`io::ErrorKind::UnexpectedEof`] past the end; other I/O errors.
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;
}

impl Source for File {
    fn len(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        FileExt::read_exact_at(self, buffer, offset)
    }
}

impl Source for &[u8] {
    fn len(&self) -> io::Result<u64> {
        Ok(<[u8]>::len(self) as u64)
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let from = usize::try_from(offset).ok().and_then(|offset| self.get(offset..));
        let bytes = from.and_then(|bytes| bytes.get(..buffer.len())).ok_or(io::ErrorKind::UnexpectedEof)?;
        buffer.copy_from_slice(bytes);
        Ok(())
    }
}

/// An open file.
#[derive(Debug)]
pub struct Database<S> {
    source: S,
    page_bytes: u64,
    root: u64,
    pages: u64,
}

impl<S: Source> Database<S> {
    /// Opens a file at the newer of its valid meta pages. Bytes after the last page are ignored.
    ///
    /// # Errors
    /// [`Error::NotADatabase`] if no meta page is valid; [`Error::Corrupt`] if the file is truncated.
    pub fn open(source: S) -> Result<Self, Error> {
        let file_bytes = source.len()?;
        let meta = meta(&source, file_bytes)?;
        let page_bytes = u64::from(meta.page_bytes);
        if meta.pages.checked_mul(page_bytes).is_none_or(|bytes| bytes > file_bytes) {
            return Err(corrupt(meta.transaction % 2, "the file is truncated"));
        }
        Ok(Self { source, page_bytes, root: meta.root, pages: meta.pages })
    }

    /// The total size of the pages.
    pub fn bytes(&self) -> u64 {
        self.pages * self.page_bytes
    }

    /// The root bucket, which holds all others.
    pub fn root(&self) -> Bucket<'_, S> {
        Bucket { database: self, location: Location::Page(self.root) }
    }

    /// Finds a bucket by its name.
    ///
    /// # Errors
    /// [`Error::Corrupt`].
    pub fn bucket(&self, name: &[u8]) -> Result<Option<Bucket<'_, S>>, Error> {
        let mut entries = self.root().entries()?;
        while let Some(entry) = entries.next()? {
            match entry.content {
                Content::Bucket(bucket) if entry.key == name => return Ok(Some(bucket)),
                Content::Bucket(_) | Content::Value(_) => {}
            }
        }
        Ok(None)
    }

    fn page(&self, number: u64) -> Result<Page, Error> {
        if !(FIRST_PAGE..self.pages).contains(&number) {
            return Err(corrupt(number, "the page does not exist"));
        }
        let mut bytes = self.read(number, self.page_bytes)?;
        let header = Header::decode(&bytes).ok_or_else(|| corrupt(number, "the page is truncated"))?;
        if header.page != number {
            return Err(corrupt(number, "the header has another page number"));
        }
        let run = u64::from(header.overflow) + 1;
        if run > self.pages - number || run * self.page_bytes > PAGE_AND_OVERFLOW_BYTES_MAX {
            return Err(corrupt(number, "the page overflows past the end of the file"));
        }
        if run > 1 {
            bytes = self.read(number, run * self.page_bytes)?;
        }
        Page::parse(number, bytes)
    }

    fn read(&self, number: u64, length: u64) -> Result<Vec<u8>, Error> {
        let mut bytes = vec![0; usize::try_from(length).map_err(|_| corrupt(number, "the page is too long"))?];
        self.source.read_exact_at(&mut bytes, number * self.page_bytes)?;
        Ok(bytes)
    }
}

fn meta(source: &impl Source, file_bytes: u64) -> Result<Meta, Error> {
    let at = |offset: u64| -> Result<Option<Meta>, Error> {
        let mut bytes = [0; Meta::ENCODED_BYTES];
        if offset.checked_add(bytes.len() as u64).is_none_or(|end| end > file_bytes) {
            return Ok(None);
        }
        source.read_exact_at(&mut bytes, offset)?;
        Ok(Meta::decode(&bytes))
    };
    let first = at(0)?;
    if let Some(first) = first {
        let second = at(first.page_bytes.into())?.filter(|second| second.page_bytes == first.page_bytes);
        return Ok(second.filter(|second| second.transaction > first.transaction).unwrap_or(first));
    }
    for offset in second_meta_offsets() {
        if let Some(second) = at(offset)?.filter(|second| u64::from(second.page_bytes) == offset) {
            return Ok(second);
        }
    }
    Err(Error::NotADatabase)
}

/// A bucket: sorted keys, each with a value or a nested bucket.
#[derive(Debug)]
pub struct Bucket<'db, S> {
    database: &'db Database<S>,
    location: Location,
}

#[derive(Debug)]
enum Location {
    Page(u64),
    /// An inline page, and the number of the page that contains it.
    Inline(u64, Vec<u8>),
}

impl<'db, S: Source> Bucket<'db, S> {
    /// Iterates over all entries.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if the root page is invalid.
    pub fn entries(&self) -> Result<Entries<'db, S>, Error> {
        let page = match &self.location {
            Location::Page(number) => self.database.page(*number)?,
            Location::Inline(number, bytes) => Page::parse(*number, bytes.clone())?,
        };
        Ok(Entries {
            database: self.database,
            path: vec![PagePosition { page, next: 0 }],
            last: Vec::new(),
            may_repeat: true,
        })
    }

    /// The bucket's root page; `None` if the bucket is inline.
    pub(crate) fn root_page(&self) -> Option<u64> {
        match self.location {
            Location::Page(number) => Some(number),
            Location::Inline(..) => None,
        }
    }

    /// Decodes a bucket from the value of its element.
    fn parse(database: &'db Database<S>, page: u64, value: &[u8]) -> Result<Self, Error> {
        let root = u64_at(value, 0).filter(|_| value.len() >= BUCKET_BYTES);
        let location = match root.ok_or_else(|| corrupt(page, "the bucket is truncated"))? {
            0 => Location::Inline(page, value[BUCKET_BYTES..].to_vec()),
            root => Location::Page(root),
        };
        Ok(Self { database, location })
    }
}

/// An iterator over the entries of a bucket.
#[derive(Debug)]
pub struct Entries<'db, S> {
    database: &'db Database<S>,
    path: Vec<PagePosition>,
    /// The last key read, from a branch or a leaf.
    last: Vec<u8>,
    /// The last key came from a branch, so the leaf's first key may be the same.
    may_repeat: bool,
}

#[derive(Debug)]
struct PagePosition {
    page: Page,
    next: usize,
}

/// A key with its value or bucket.
#[derive(Debug)]
pub struct Entry<'a, 'db, S> {
    /// The key. It is never empty, and is greater than the key before it.
    pub key: &'a [u8],
    /// The value or bucket.
    pub content: Content<'a, 'db, S>,
}

/// The content of an entry.
#[derive(Debug)]
pub enum Content<'a, 'db, S> {
    /// A value.
    Value(&'a [u8]),
    /// A nested bucket.
    Bucket(Bucket<'db, S>),
}

impl<'db, S: Source> Entries<'db, S> {
    /// Returns the next entry; `None` after the last.
    ///
    /// # Errors
    /// [`Error::Corrupt`]. The iterator then ends.
    #[expect(clippy::should_implement_trait, reason = "an entry borrows from the cursor, which no iterator allows")]
    pub fn next(&mut self) -> Result<Option<Entry<'_, 'db, S>>, Error> {
        let at = self.advance().inspect_err(|_| self.path.clear())?;
        let Some((position, index)) = self.path.last().zip(at) else { return Ok(None) };
        let element = position.page.leaf(index)?;
        let content = if element.flags & BUCKET == 0 {
            Content::Value(element.value)
        } else {
            Content::Bucket(Bucket::parse(self.database, position.page.number(), element.value)?)
        };
        Ok(Some(Entry { key: element.key, content }))
    }

    /// Moves to the next leaf element. Returns its index on the last page of `path`.
    fn advance(&mut self) -> Result<Option<usize>, Error> {
        while let Some(position) = self.path.last_mut() {
            if position.next == position.page.len() {
                self.path.pop();
                continue;
            }
            let index = position.next;
            position.next += 1;
            let child = match position.page.kind() {
                PageKind::Branch => Some(position.page.branch(index)?),
                PageKind::Leaf => None,
            };
            let key = match child {
                Some((key, _)) => key,
                None => position.page.leaf(index)?.key,
            };
            if *key < self.last[..] || (*key == self.last[..] && !self.may_repeat) {
                return Err(corrupt(position.page.number(), "keys are out of order"));
            }
            self.last.clear();
            self.last.extend_from_slice(key);
            self.may_repeat = child.is_some();
            match child {
                None => return Ok(Some(index)),
                Some((_, child)) => self.descend(child)?,
            }
        }
        Ok(None)
    }

    fn descend(&mut self, child: u64) -> Result<(), Error> {
        let page = self.database.page(child)?;
        if page.len() == 0 {
            return Err(corrupt(child, "the page is empty"));
        }
        if self.path.len() == DEPTH_MAX {
            return Err(corrupt(child, "the tree is too deep"));
        }
        self.path.push(PagePosition { page, next: 0 });
        Ok(())
    }
}

/// Every page has capacity for its header.
const _: () = assert!(HEADER_BYTES <= 512);
