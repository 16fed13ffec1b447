//! Builds the B+ tree of one bucket from sorted keys.
//!
//! Owns: the page that is being filled on each tree level.
//!
//! - A page is full when the next element does not fit, and little of the page is unused. Until then it grows by
//!   overflow pages, so that large values do not leave much of the file empty.
//! - A full page is written, and its first key is added to the level above. The last page of the top level is the root.

use std::io::Write;

use crate::{
    Error,
    format::{
        BRANCH, ELEMENT_BYTES, FIRST_PAGE, HEADER_BYTES, Header, KEY_BYTES_MAX, LEAF, PAGE_BYTES, VALUE_BYTES_MAX,
    },
};

/// A bucket with a single page of at most this size is stored inline. Source: bbolt `Bucket.maxInlineBucketSize`.
const INLINE_BYTES_MAX: usize = PAGE_BYTES / 4;
/// A page counts as full once it uses this many bytes for each byte of padding. With this ratio, a page stops growing
/// at 256 KiB.
const USED_BYTES_PER_PADDING: usize = 64;

/// Appends pages to the file.
pub(crate) struct PageWriter<W> {
    pub(crate) out: W,
    pub(crate) next: u64,
}

impl<W: Write> PageWriter<W> {
    /// Starts after the two meta pages.
    pub(crate) fn new(out: W) -> Self {
        Self { out, next: FIRST_PAGE }
    }

    /// Writes a page with its overflow pages. Returns its number.
    pub(crate) fn write(&mut self, kind: u16, count: usize, rest: &[&[u8]]) -> Result<u64, Error> {
        let number = self.next;
        let bytes = HEADER_BYTES + rest.iter().map(|part| part.len()).sum::<usize>();
        let run = bytes.div_ceil(PAGE_BYTES);
        self.out.write_all(&header(number, kind, count, run)?.encode())?;
        rest.iter().try_for_each(|part| self.out.write_all(part))?;
        self.out.write_all(&vec![0; run * PAGE_BYTES - bytes])?;
        self.next += run as u64;
        Ok(number)
    }
}

fn header(page: u64, kind: u16, count: usize, run: usize) -> Result<Header, Error> {
    let count = u16::try_from(count).map_err(|_| Error::Unwritable("a page has too many elements"))?;
    let overflow = u32::try_from(run - 1).map_err(|_| Error::Unwritable("a page is too long"))?;
    Ok(Header { page, kind, count, overflow })
}

/// Flags of a leaf element.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeafFlags {
    Value = 0,
    Bucket = 1,
}

/// The tree of a bucket that is being written.
#[derive(Debug)]
pub(crate) struct Tree {
    /// The levels of the tree: the leaves first, then the branches above them. Never empty.
    levels: Vec<Level>,
    last: Vec<u8>,
}

/// How a finished bucket is stored.
pub(crate) enum Root {
    Page(u64),
    /// The encoded page, to be stored in the bucket's element.
    Inline(Vec<u8>),
}

impl Tree {
    pub(crate) fn new() -> Self {
        Self { levels: vec![Level::new(LEAF)], last: Vec::new() }
    }

    /// Adds a key, which must be greater than the last one.
    pub(crate) fn put<W: Write>(
        &mut self,
        pages: &mut PageWriter<W>,
        flags: LeafFlags,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), Error> {
        if key.is_empty() || key.len() > KEY_BYTES_MAX || value.len() > VALUE_BYTES_MAX {
            return Err(Error::Unwritable("a key is empty, or a key or value is too long"));
        }
        if *key <= self.last[..] {
            return Err(Error::Unwritable("keys are out of order"));
        }
        self.last.clear();
        self.last.extend_from_slice(key);
        self.add(pages, 0, Element::Leaf { flags, value_bytes: value.len() }, key, value)
    }

    fn add<W: Write>(
        &mut self,
        pages: &mut PageWriter<W>,
        level: usize,
        element: Element,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), Error> {
        if level == self.levels.len() {
            self.levels.push(Level::new(BRANCH));
        }
        if !self.levels[level].fits(key.len() + value.len()) {
            self.flush(pages, level)?;
        }
        self.levels[level].push(element, key, value);
        Ok(())
    }

    /// Writes the page of a level, and adds it to the level above.
    fn flush<W: Write>(&mut self, pages: &mut PageWriter<W>, level: usize) -> Result<(), Error> {
        let (first, page) = self.levels[level].write(pages)?;
        self.add(pages, level + 1, Element::Branch { page }, &first, &[])
    }

    /// Writes the remaining pages. `inline` allows a small bucket to be stored inline.
    pub(crate) fn finish<W: Write>(mut self, pages: &mut PageWriter<W>, inline: bool) -> Result<Root, Error> {
        let only = &self.levels[0];
        if inline && self.levels.len() == 1 && only.bytes() <= INLINE_BYTES_MAX {
            let header = header(0, LEAF, only.elements.len(), 1)?;
            return Ok(Root::Inline([&header.encode()[..], &only.table(), &only.data].concat()));
        }
        let mut level = 0;
        while level + 1 < self.levels.len() {
            self.flush(pages, level)?;
            level += 1;
        }
        let (_, page) = self.levels[level].write(pages)?;
        Ok(Root::Page(page))
    }
}

/// The page of one tree level that is being filled.
#[derive(Debug)]
struct Level {
    kind: u16,
    elements: Vec<(Element, usize)>,
    /// The keys and values in order.
    data: Vec<u8>,
}

#[derive(Clone, Copy, Debug)]
enum Element {
    Leaf { flags: LeafFlags, value_bytes: usize },
    Branch { page: u64 },
}

impl Level {
    fn new(kind: u16) -> Self {
        Self { kind, elements: Vec::new(), data: Vec::new() }
    }

    fn bytes(&self) -> usize {
        HEADER_BYTES + self.elements.len() * ELEMENT_BYTES + self.data.len()
    }

    /// Whether an element of `bytes` bytes goes into this page. A branch takes at least two elements of any size, or
    /// the levels would never narrow to one root.
    fn fits(&self, bytes: usize) -> bool {
        let least = if self.kind == BRANCH { 2 } else { 1 };
        let used = self.bytes();
        let padding = used.next_multiple_of(PAGE_BYTES) - used;
        self.elements.len() < least || ELEMENT_BYTES + bytes <= padding || used < padding * USED_BYTES_PER_PADDING
    }

    fn push(&mut self, element: Element, key: &[u8], value: &[u8]) {
        self.elements.push((element, key.len()));
        self.data.extend_from_slice(key);
        self.data.extend_from_slice(value);
    }

    /// Writes the page and starts the next one. Returns the page's first key and its number.
    fn write<W: Write>(&mut self, pages: &mut PageWriter<W>) -> Result<(Vec<u8>, u64), Error> {
        let page = pages.write(self.kind, self.elements.len(), &[&self.table(), &self.data])?;
        let first = self.elements.first().map_or(0, |(_, key_bytes)| *key_bytes);
        let first = self.data[..first].to_vec();
        self.elements.clear();
        self.data.clear();
        Ok((first, page))
    }

    /// The element table between header and data.
    fn table(&self) -> Vec<u8> {
        let mut table = Vec::with_capacity(self.elements.len() * ELEMENT_BYTES);
        let mut data = 0;
        for (index, (element, key_bytes)) in self.elements.iter().enumerate() {
            let position = (self.elements.len() - index) * ELEMENT_BYTES + data;
            let position = u32_of(position);
            let key = u32_of(*key_bytes);
            data += key_bytes;
            match *element {
                Element::Leaf { flags, value_bytes } => {
                    data += value_bytes;
                    for number in [flags as u32, position, key, u32_of(value_bytes)] {
                        table.extend(number.to_le_bytes());
                    }
                }
                Element::Branch { page } => {
                    table.extend(position.to_le_bytes());
                    table.extend(key.to_le_bytes());
                    table.extend(page.to_le_bytes());
                }
            }
        }
        table
    }
}

fn u32_of(length: usize) -> u32 {
    u32::try_from(length).expect("a page stops growing at 256 KiB, and no value is 2^31 bytes")
}
