//! Decodes a page with its overflow pages, and validates it.

use std::ops::Range;

use crate::{
    Error,
    error::corrupt,
    format::{BRANCH, ELEMENT_BYTES, HEADER_BYTES, Header, LEAF, u32_at, u64_at},
};

/// The two kinds of pages in a tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PageKind {
    /// Has child pages, each with its first key.
    Branch,
    /// Has keys and values.
    Leaf,
}

/// A page of a tree.
#[derive(Debug)]
pub(crate) struct Page {
    number: u64,
    kind: PageKind,
    count: usize,
    bytes: Vec<u8>,
}

/// A key and value.
pub(crate) struct LeafElement<'a> {
    pub(crate) flags: u32,
    pub(crate) key: &'a [u8],
    pub(crate) value: &'a [u8],
}

impl Page {
    /// Parses and validates a page. `number` is the page number for error messages; for an inline page, it is the
    /// number of the page that contains it.
    pub(crate) fn parse(number: u64, bytes: Vec<u8>) -> Result<Self, Error> {
        let header = Header::decode(&bytes).ok_or_else(|| corrupt(number, "the page is truncated"))?;
        let kind = match header.kind {
            BRANCH => PageKind::Branch,
            LEAF => PageKind::Leaf,
            _ => return Err(corrupt(number, "neither a branch nor a leaf page")),
        };
        let count = usize::from(header.count);
        if HEADER_BYTES + count * ELEMENT_BYTES > bytes.len() {
            return Err(corrupt(number, "more elements than fit into the page"));
        }
        Ok(Self { number, kind, count, bytes })
    }

    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    pub(crate) fn kind(&self) -> PageKind {
        self.kind
    }

    pub(crate) fn len(&self) -> usize {
        self.count
    }

    /// The first key of the child page at `index`, and the child's page number.
    pub(crate) fn branch(&self, index: usize) -> Result<(&[u8], u64), Error> {
        let element = self.element(index);
        let read = || {
            let position = u32_at(&self.bytes, element)?;
            let key = u32_at(&self.bytes, element + 4)?;
            Some((self.slice(element, position, 0, key)?, u64_at(&self.bytes, element + 8)?))
        };
        let (key, child) = read().ok_or_else(|| self.outside())?;
        self.key(key).map(|key| (key, child))
    }

    /// The key and value at `index`.
    pub(crate) fn leaf(&self, index: usize) -> Result<LeafElement<'_>, Error> {
        let element = self.element(index);
        let number = |field: usize| u32_at(&self.bytes, element + 4 * field);
        let read = || {
            let position = number(1)?;
            let key = number(2)?;
            let value = number(3)?;
            Some(LeafElement {
                flags: number(0)?,
                key: self.slice(element, position, 0, key)?,
                value: self.slice(element, position, key, value)?,
            })
        };
        let leaf = read().ok_or_else(|| self.outside())?;
        self.key(leaf.key)?;
        Ok(leaf)
    }

    fn element(&self, index: usize) -> usize {
        assert!(index < self.count, "callers stay below len");
        HEADER_BYTES + index * ELEMENT_BYTES
    }

    /// `length` bytes that start `skipped` bytes after `position`. `position` is relative to the element.
    fn slice(&self, element: usize, position: u32, skipped: u32, length: u32) -> Option<&[u8]> {
        let start = element.checked_add(position as usize)?.checked_add(skipped as usize)?;
        self.bytes.get(Range { start, end: start.checked_add(length as usize)? })
    }

    fn outside(&self) -> Error {
        corrupt(self.number, "an element points outside the page")
    }

    fn key<'a>(&self, key: &'a [u8]) -> Result<&'a [u8], Error> {
        if key.is_empty() { Err(corrupt(self.number, "a key is empty")) } else { Ok(key) }
    }
}
