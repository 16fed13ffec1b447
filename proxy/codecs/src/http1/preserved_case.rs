//! The details of a head that the `http` crate's types lose, and a forwarded message keeps: the case of header names, the reason
//! phrase, and characters of the query that a `Uri` cannot have. Old servers and clients depend on all three.

use std::ops::Range;

use bytes::Bytes;
use http::{Extensions, HeaderName, StatusCode};

/// A head as received. It is an extension of its message.
#[derive(Clone, Debug)]
pub struct OriginalHead(pub(crate) Bytes);

/// The original case and text of the head that is being written.
#[derive(Default)]
pub(crate) struct PreservedCase {
    head: Bytes,
    /// The header names in `head` that are not in lower case.
    names: Vec<Range<usize>>,
}

impl PreservedCase {
    /// Loads the original head of the message with these extensions.
    pub(crate) fn load(&mut self, extensions: &Extensions) {
        let Some(OriginalHead(head)) = extensions.get() else { return };
        for end in memchr::memchr_iter(b'\n', head) {
            let line = &head[end + 1..];
            let length = line.iter().position(|byte| *byte == b':' || *byte <= b' ').unwrap_or_default();
            if line[..length].iter().any(u8::is_ascii_uppercase) {
                self.names.push(end + 1..end + 1 + length);
            }
        }
        self.head = head.clone();
    }

    /// Releases the original, which shares the read buffer of another connection.
    pub(crate) fn clear(&mut self) {
        self.head = Bytes::new();
        self.names.clear();
    }

    pub(crate) fn name<'a>(&'a self, name: &'a HeaderName) -> &'a [u8] {
        let name = name.as_str().as_bytes();
        let mut original_case =
            self.names.iter().filter(|range| range.len() == name.len()).map(|range| &self.head[range.clone()]);
        original_case.find(|original_case| original_case.eq_ignore_ascii_case(name)).unwrap_or(name)
    }

    /// The original query, unless the proxy has changed it.
    pub(crate) fn query<'a>(&'a self, query: &'a str) -> &'a [u8] {
        let query = query.as_bytes();
        if !query.contains(&b'%') {
            return query;
        }
        let target = self.start_line().nth(1).unwrap_or_default();
        let original = memchr::memchr(b'?', target).map(|at| &target[at + 1..]);
        original.filter(|original| escape(original) == query).unwrap_or(query)
    }

    /// The original reason phrase, unless the proxy has changed the status.
    pub(crate) fn reason(&self, status: StatusCode) -> &[u8] {
        let mut words = self.start_line().skip(1);
        let original = (words.next() == Some(status.as_str().as_bytes())).then(|| words.next()).flatten();
        original.unwrap_or_else(|| status.canonical_reason().unwrap_or_default().as_bytes())
    }

    /// The three parts of the start line.
    fn start_line(&self) -> impl Iterator<Item = &[u8]> {
        let end = memchr::memchr2(b'\r', b'\n', &self.head).unwrap_or_default();
        self.head[..end].splitn(3, |byte| *byte == b' ')
    }
}

/// Escapes the characters that servers accept in a request target, and a `Uri` does not.
pub(crate) fn escape(target: &[u8]) -> Vec<u8> {
    let mut escaped = Vec::with_capacity(target.len());
    for chunk in target.utf8_chunks() {
        let valid = chunk.valid().bytes().map(|byte| (byte, !b"\"<>`".contains(&byte)));
        for (byte, is_allowed) in valid.chain(chunk.invalid().iter().map(|byte| (*byte, false))) {
            if is_allowed {
                escaped.push(byte);
            } else {
                escaped.extend(format!("%{byte:02X}").bytes());
            }
        }
    }
    escaped
}

/// The head with an escaped target, if that is not UTF-8, as a URL in Latin-1. `httparse` would reject it.
pub(crate) fn with_utf8_target(head: &[u8]) -> Option<Bytes> {
    let (method, rest) = head.split_at(memchr::memchr(b' ', head)? + 1);
    let (target, rest) = rest.split_at(memchr::memchr2(b' ', b'\n', rest).unwrap_or(rest.len()));
    str::from_utf8(target).is_err().then(|| [method, &escape(target), rest].concat().into())
}
