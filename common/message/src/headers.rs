//! The headers of one message: a buffer of header lines, and an index into it.
//!
//! - Each header is the line `NAME: VALUE\r\n` in the buffer, so it can be written to an HTTP/1.1 connection as it is.
//! - A value has no control characters except tabs, and no whitespace at its ends. So a policy compares exactly the
//!   value that a server will read, and no value can end its line early.
//! - Headers keep their order and the case of their names, on which some old servers and clients depend.
//! - The buffer only grows. Changing a header adds a line, and leaves the old line unused.

use std::{collections::BTreeMap, fmt, ops::Range};

use bytes::{Bytes, BytesMut};
use http::{HeaderMap, HeaderName, HeaderValue};

use crate::known::{KnownHeader, KnownHeaders, X_REQUEST_ID};

const SEPARATOR: &[u8] = b": ";
const LINE_END: &[u8] = b"\r\n";
/// Spare capacity for what a proxy usually adds to a message, such as `x-request-id`.
const ADDED_LINES: usize = 8;
const ADDED_BYTES: usize = 320;

/// The headers of a request or a response. Names are compared without regard to their case.
#[derive(Clone, Default)]
pub struct Headers {
    text: Vec<u8>,
    lines: Vec<Line>,
    /// The known headers among the lines, including the lines that were removed.
    seen: KnownHeaders,
}

/// The position of one header in the buffer.
#[derive(Clone, Copy)]
struct Line {
    start: usize,
    colon: usize,
    /// The offset just after the line's CR LF.
    end: usize,
    known: Option<KnownHeader>,
    /// A removed line stays in the index. If the proxy adds the header again, the name gets the case that the sender
    /// has used.
    is_removed: bool,
}

/// One header of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header<'a> {
    /// A token, in the case that the sender has used.
    pub name: &'a [u8],
    /// The header's value. It may be empty, and need not be UTF-8.
    pub value: &'a [u8],
    /// `None` unless the name is among the [`known`](crate::known) ones.
    pub known: Option<KnownHeader>,
}

/// A valid header name: a [`known`](crate::known) header, a `HeaderName`, or a string literal.
pub trait Name {
    /// The name in lower case.
    fn text(&self) -> &str;

    /// Lets a lookup skip the comparison of names.
    fn known(&self) -> Option<KnownHeader> {
        None
    }
}

impl Name for KnownHeader {
    #[inline]
    fn text(&self) -> &str {
        self.name()
    }

    #[inline]
    fn known(&self) -> Option<KnownHeader> {
        Some(*self)
    }
}

impl Name for HeaderName {
    #[inline]
    fn text(&self) -> &str {
        self.as_str()
    }
}

impl Name for &HeaderName {
    #[inline]
    fn text(&self) -> &str {
        self.as_str()
    }
}

impl Name for &'static str {
    #[inline]
    fn text(&self) -> &str {
        self
    }
}

impl Header<'_> {
    /// Its name as HTTP/2, Envoy's APIs and policies spell it.
    pub fn lowercase_name(&self) -> String {
        String::from_utf8_lossy(self.name).to_ascii_lowercase()
    }
}

impl Line {
    #[inline]
    fn value(&self) -> Range<usize> {
        self.colon + SEPARATOR.len()..self.end - LINE_END.len()
    }

    #[inline]
    fn has_name(&self, name: &impl Name, text: &[u8]) -> bool {
        if let Some(known) = name.known() {
            return self.known == Some(known);
        }
        let name = name.text().as_bytes();
        self.colon - self.start == name.len() && text[self.start..self.colon].eq_ignore_ascii_case(name)
    }
}

#[expect(clippy::needless_pass_by_value, reason = "a name is a byte or a reference, or is built for the call")]
impl Headers {
    /// The headers of an HTTP/1.1 head, which is copied once. `parsed` has the names and values that a parser has
    /// validated, as slices of `head`. The values must not contain line breaks.
    ///
    /// A line is forwarded as it arrived only if it has the usual form. Any other line is written anew, so that the
    /// next recipient cannot read it differently.
    pub fn from_http1<'a>(head: &[u8], parsed: impl ExactSizeIterator<Item = (&'a [u8], &'a [u8])>) -> Self {
        let mut headers = Self::with_capacity(parsed.len(), head.len());
        headers.text.extend_from_slice(head);
        let offset = |part: &[u8]| part.as_ptr().addr().wrapping_sub(head.as_ptr().addr());
        for (name, value) in parsed {
            let start = offset(name);
            let known = KnownHeader::of(name);
            let after_name = head.get(start..).and_then(|line| line.get(name.len()..));
            let from_value = after_name.and_then(|rest| rest.strip_prefix(SEPARATOR));
            let from_value = from_value.filter(|rest| rest.as_ptr() == value.as_ptr());
            if let Some(next) = from_value.and_then(|rest| rest.get(value.len()..)?.strip_prefix(LINE_END)) {
                headers.push(Line { start, colon: start + name.len(), end: offset(next), known, is_removed: false });
            } else {
                headers.push_new(name, value, known);
            }
        }
        headers
    }

    /// Headers with these names, which a parser has validated. The values are treated as by [`Self::insert`].
    pub fn from_lines<'a>(parsed: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> Self {
        let mut headers = Self::default();
        parsed.for_each(|(name, value)| headers.push_new(name, value, KnownHeader::of(name)));
        headers
    }

    #[inline]
    fn with_capacity(lines: usize, bytes: usize) -> Self {
        let text = Vec::with_capacity(bytes + ADDED_BYTES);
        Self { text, lines: Vec::with_capacity(lines + ADDED_LINES), seen: KnownHeaders::default() }
    }

    /// The first value of a header.
    #[inline]
    pub fn get(&self, name: impl Name) -> Option<&[u8]> {
        self.get_all(name).next()
    }

    /// The first value of a header, if it is UTF-8.
    #[inline]
    pub fn get_str(&self, name: impl Name) -> Option<&str> {
        str::from_utf8(self.get(name)?).ok()
    }

    /// The first value of a header, if it is a decimal number of this type.
    #[inline]
    pub fn get_number<T: std::str::FromStr>(&self, name: impl Name) -> Option<T> {
        self.get_str(name)?.parse().ok()
    }

    /// The values of all lines of a header, in their order.
    #[inline]
    pub fn get_all<N: Name>(&self, name: N) -> impl DoubleEndedIterator<Item = &[u8]> + use<'_, N> {
        let lines = if self.may_have(&name) { &self.lines[..] } else { &[] };
        let named = lines.iter().filter(move |line| line.has_name(&name, &self.text) && !line.is_removed);
        named.map(|line| &self.text[line.value()])
    }

    /// The elements of a header whose values are comma-separated lists (RFC 9110, section 5.6.1), without their
    /// whitespace.
    #[inline]
    pub fn get_list<N: Name>(&self, name: N) -> impl Iterator<Item = &[u8]> + use<'_, N> {
        self.get_all(name).flat_map(|value| value.split(|byte| *byte == b',')).map(<[u8]>::trim_ascii)
    }

    /// Whether such a list has this element, in any case.
    #[inline]
    pub fn has_token(&self, name: impl Name, token: &str) -> bool {
        let is_token = |element: &[u8]| element.trim_ascii().eq_ignore_ascii_case(token.as_bytes());
        self.get_all(name).any(|value| value.split(|byte| *byte == b',').any(is_token))
    }

    /// Whether the message has a header, even an empty one.
    #[inline]
    pub fn contains(&self, name: impl Name) -> bool {
        self.get(name).is_some()
    }

    #[inline]
    fn may_have(&self, name: &impl Name) -> bool {
        name.known().is_none() || self.seen.contains(name.known())
    }

    /// All headers, in their order.
    pub fn iter(&self) -> impl Iterator<Item = Header<'_>> {
        self.lines.iter().filter(|line| !line.is_removed).map(|line| header(line, &self.text))
    }

    /// Each name in lower case, with its values joined by commas, as Envoy passes headers to services and expressions.
    pub fn joined(&self) -> BTreeMap<String, Vec<u8>> {
        let mut joined = BTreeMap::<String, Vec<u8>>::new();
        for header in self.iter() {
            let entry = joined.entry(header.lowercase_name());
            entry
                .and_modify(|all| all.extend(b",".iter().chain(header.value)))
                .or_insert_with(|| header.value.to_vec());
        }
        joined
    }

    /// The number of names that the lookup of a header compares, unless that header is a known one.
    pub fn lookup_cost(&self) -> usize {
        self.lines.len()
    }

    /// The name of a known header, in the case that the sender has used for it. Lower case if the sender has not used
    /// it.
    #[inline]
    pub fn spelling(&self, name: KnownHeader) -> &[u8] {
        self.position(&name).map_or(name.name().as_bytes(), |at| header(&self.lines[at], &self.text).name)
    }

    /// The first line with this name, even if it was removed.
    #[inline]
    fn position(&self, name: &impl Name) -> Option<usize> {
        self.may_have(name).then(|| self.lines.iter().position(|line| line.has_name(name, &self.text)))?
    }

    /// Sets a header to one value. A header that the message has, or had, keeps its position.
    ///
    /// Whitespace around the value is dropped, and each control character in it becomes a space (RFC 9110, section
    /// 5.5).
    #[inline]
    pub fn insert(&mut self, name: impl Name, value: impl AsRef<[u8]>) {
        match self.position(&name) {
            Some(first) => self.replace(first, name, value.as_ref()),
            None => self.append(name, value),
        }
    }

    /// Replaces all lines of a header by one, at the index `first`.
    fn replace(&mut self, first: usize, name: impl Name, value: &[u8]) {
        self.remove(name);
        let Line { start, colon, known, .. } = self.lines[first];
        let new_start = self.text.len();
        self.text.extend_from_within(start..colon);
        self.lines[first] = self.end_line(new_start, value, known);
    }

    /// Sets a header to a decimal number.
    pub fn insert_number(&mut self, name: impl Name, number: impl itoa::Integer) {
        self.insert(name, itoa::Buffer::new().format(number));
    }

    /// Adds an element to the end of a comma-separated list. All lines of the header become one.
    pub fn append_to_list(&mut self, name: impl Name + Copy, element: impl AsRef<[u8]>) {
        if !self.contains(name) {
            return self.insert(name, element);
        }
        let lines: Vec<_> = self.get_all(name).filter(|line| !line.is_empty()).chain([element.as_ref()]).collect();
        self.insert(name, lines.join(&b','));
    }

    /// Adds a line after all others. The value is treated as by [`Self::insert`].
    #[inline]
    pub fn append(&mut self, name: impl Name, value: impl AsRef<[u8]>) {
        let text = name.text().as_bytes();
        self.push_new(text, value.as_ref(), name.known().or_else(|| KnownHeader::of(text)));
    }

    #[inline]
    fn push_new(&mut self, name: &[u8], value: &[u8], known: Option<KnownHeader>) {
        let start = self.text.len();
        self.text.extend_from_slice(name);
        let line = self.end_line(start, value, known);
        self.push(line);
    }

    /// Completes the line whose name is at the end of the buffer, from `start` on.
    #[inline]
    fn end_line(&mut self, start: usize, value: &[u8], known: Option<KnownHeader>) -> Line {
        let colon = self.text.len();
        self.text.extend_from_slice(SEPARATOR);
        if has_control(value) || matches!(value, [b' ', ..] | [.., b' ']) {
            self.write_repaired(value);
        } else {
            self.text.extend_from_slice(value);
        }
        self.text.extend_from_slice(LINE_END);
        Line { start, colon, end: self.text.len(), known, is_removed: false }
    }

    #[cold]
    fn write_repaired(&mut self, value: &[u8]) {
        let printable: Vec<_> =
            value.iter().map(|&byte| if byte.is_ascii_control() && byte != b'\t' { b' ' } else { byte }).collect();
        self.text.extend_from_slice(printable.trim_ascii());
    }

    #[inline]
    fn push(&mut self, line: Line) {
        self.seen.insert(line.known);
        self.lines.push(line);
    }

    /// Removes all lines of a header.
    #[inline]
    pub fn remove(&mut self, name: impl Name) {
        if self.may_have(&name) {
            self.lines.iter_mut().for_each(|line| line.is_removed |= line.has_name(&name, &self.text));
        }
    }

    /// Removes all lines of several known headers.
    #[inline]
    pub fn remove_all(&mut self, names: KnownHeaders) {
        if self.seen.intersects(names) {
            self.lines.iter_mut().for_each(|line| line.is_removed |= names.contains(line.known));
        }
    }

    /// Removes the lines for which `is_kept` returns false.
    pub fn retain(&mut self, mut is_kept: impl FnMut(Header<'_>) -> bool) {
        for line in self.lines.iter_mut().filter(|line| !line.is_removed) {
            line.is_removed = !is_kept(header(line, &self.text));
        }
    }

    /// Appends the header lines of HTTP/1.1 to `output`, but for those in `except`. Adjacent lines are copied together.
    pub fn write_http1(&self, output: &mut BytesMut, except: KnownHeaders) {
        let mut adjacent = 0..0;
        for line in self.lines.iter().filter(|line| !line.is_removed && !except.contains(line.known)) {
            if line.start != adjacent.end {
                output.extend_from_slice(&self.text[adjacent]);
                adjacent = line.start..line.start;
            }
            adjacent.end = line.end;
        }
        output.extend_from_slice(&self.text[adjacent]);
    }

    /// An upper bound of the bytes that [`Self::write_http1`] appends.
    pub fn http1_bytes_max(&self) -> usize {
        self.text.len()
    }

    /// The headers in the form that `h2` and other libraries take, but for those in `except`.
    ///
    /// # Errors
    /// There are more headers than a `HeaderMap` can hold, or a name is longer than 64 KiB.
    pub fn to_map(&self, except: KnownHeaders) -> Result<HeaderMap, http::Error> {
        let mut map = HeaderMap::try_with_capacity(self.lines.len())?;
        let text = Bytes::copy_from_slice(&self.text);
        for line in self.lines.iter().filter(|line| !line.is_removed && !except.contains(line.known)) {
            let name = match line.known {
                Some(known) => known.header_name(),
                None => HeaderName::from_bytes(&text[line.start..line.colon])?,
            };
            let mut value = HeaderValue::from_maybe_shared(text.slice(line.value()))?;
            // HPACK does not index a sensitive value. Unique IDs would evict all other headers from its dynamic table.
            value.set_sensitive(line.known == Some(X_REQUEST_ID));
            map.try_append(name, value)?;
        }
        Ok(map)
    }
}

/// Tests eight bytes at a time. Source: "Bit Twiddling Hacks", "Determine if a word has a byte less than n".
#[inline]
fn has_control(value: &[u8]) -> bool {
    let repeated = |byte| u64::from_ne_bytes([byte; 8]);
    let below = |word: u64, limit| word.wrapping_sub(repeated(limit)) & !word & repeated(0x80);
    let in_chunk = |chunk: &[u8; 8]| {
        let word = u64::from_ne_bytes(*chunk);
        below(word, b' ') | below(word ^ repeated(0x7f), 1) != 0
    };
    match value.last_chunk() {
        Some(last) => in_chunk(last) || value.as_chunks().0.iter().any(in_chunk),
        None => value.iter().any(u8::is_ascii_control),
    }
}

#[inline]
fn header<'a>(line: &Line, text: &'a [u8]) -> Header<'a> {
    Header { name: &text[line.start..line.colon], value: &text[line.value()], known: line.known }
}

impl From<&HeaderMap> for Headers {
    fn from(map: &HeaderMap) -> Self {
        /// The buffer grows if the lines are longer than this on average.
        const LINE_BYTES: usize = 48;
        let mut headers = Self::with_capacity(map.len(), map.len() * LINE_BYTES);
        headers.extend(map);
        headers
    }
}

impl<N: Name, V: AsRef<[u8]>> Extend<(N, V)> for Headers {
    fn extend<I: IntoIterator<Item = (N, V)>>(&mut self, lines: I) {
        lines.into_iter().for_each(|(name, value)| self.append(name, value));
    }
}

impl<N: Name, V: AsRef<[u8]>> FromIterator<(N, V)> for Headers {
    fn from_iter<I: IntoIterator<Item = (N, V)>>(lines: I) -> Self {
        let mut headers = Self::default();
        headers.extend(lines);
        headers
    }
}

impl fmt::Debug for Headers {
    /// Shows no unused line of the buffer, which may be an API key that a filter has removed.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = String::from_utf8_lossy;
        formatter.debug_map().entries(self.iter().map(|header| (text(header.name), text(header.value)))).finish()
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;
    use crate::known::{CONNECTION, HOST};

    /// Splits each line at its colon, as a lenient parser would.
    fn parse(head: &str) -> Headers {
        let lines = head.lines().filter_map(|line| line.split_once(':'));
        let parsed: Vec<_> = lines.map(|(name, value)| (name.trim().as_bytes(), value.trim().as_bytes())).collect();
        Headers::from_http1(head.as_bytes(), parsed.into_iter())
    }

    fn written(headers: &Headers) -> BytesMut {
        let mut output = BytesMut::new();
        headers.write_http1(&mut output, KnownHeaders::default());
        output
    }

    #[test]
    fn a_control_character_is_found_at_any_position() {
        for (byte, at) in (0..=u8::MAX).flat_map(|byte| (0..19).map(move |at| (byte, at))) {
            for mut value in [[b' '; 19], [b'~'; 19], [0x80; 19], [0xff; 19]] {
                value[at] = byte;
                assert_eq!(has_control(&value), byte.is_ascii_control(), "{value:?}");
                assert_eq!(has_control(&value[..=at]), byte.is_ascii_control(), "{value:?}");
            }
        }
    }

    #[test]
    fn only_a_line_of_the_usual_form_is_forwarded_as_it_arrived() {
        let headers = parse("GET / HTTP/1.1\r\nA: 1\r\nB:2\r\nC : 3\r\nD:  4\r\nE: 5 \r\nF: 6\nG:\t7\r\nH:\r\n\r\n");
        assert_eq!(written(&headers), "A: 1\r\nB: 2\r\nC: 3\r\nD: 4\r\nE: 5\r\nF: 6\r\nG: 7\r\nH: \r\n");
    }

    #[test]
    fn a_changed_header_keeps_its_position_and_its_case() {
        let mut headers = parse("HOST: a\r\nConnection: close\r\nSOAPAction: b\r\nhost: c\r\n");
        headers.insert(HOST, "d");
        headers.remove(CONNECTION);
        headers.insert("soapaction", "e");
        assert_eq!(written(&headers), "HOST: d\r\nSOAPAction: e\r\n");
        assert_eq!(headers.spelling(CONNECTION), b"Connection");
    }

    #[test]
    fn a_value_cannot_end_its_line_or_hide_behind_whitespace() {
        let headers = Headers::from_iter([("a", "\x001\r\nb: 2\0."), ("x-role", " \tad\tmin\t ")]);
        assert_eq!(written(&headers), "a: 1  b: 2 .\r\nx-role: ad\tmin\r\n");
    }

    #[test]
    fn debug_output_has_no_removed_header() {
        let mut headers = parse("x-api-key: secret\r\na: 1\r\n");
        headers.remove("x-api-key");
        assert_eq!(format!("{headers:?}"), r#"{"a": "1"}"#);
    }

    proptest! {
        #[test]
        fn it_behaves_as_a_header_map(operations in vec((0..5, "host|date|te|a|x-b", "[a-c]{0,2}"), 0..20)) {
            let mut headers = parse("Host: 1\r\nA: 2\r\nhost: 3\r\n");
            let mut map = headers.to_map(KnownHeaders::default())?;
            for (operation, name, value) in operations {
                let name = HeaderName::try_from(name)?;
                let known = KnownHeader::of(name.as_ref());
                match (operation, known) {
                    (0, _) => headers.append(&name, &value),
                    (1, Some(known)) => headers.insert(known, &value),
                    (1 | 2, _) => headers.insert(&name, &value),
                    (3, Some(known)) => headers.remove(known),
                    _ => headers.remove(&name),
                }
                if operation > 0 {
                    map.remove(&name);
                }
                if operation < 3 {
                    map.append(&name, value.parse()?);
                }
                prop_assert!(headers.get_all(&name).eq(map.get_all(&name).iter().map(HeaderValue::as_bytes)));
                prop_assert!(known.is_none_or(|known| headers.get_all(known).eq(headers.get_all(&name))));
            }
            prop_assert_eq!(headers.to_map(KnownHeaders::default())?, map.clone());
            prop_assert_eq!(parse(str::from_utf8(&written(&headers))?).to_map(KnownHeaders::default())?, map);
        }
    }
}
