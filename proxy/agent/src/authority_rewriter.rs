//! Rewrites the `:authority` of a local application's HTTP/2 requests.
//!
//! Clients in C, C++, Python and Java send the path of a Unix socket there, as `tmp%2Fspiffe.sock` or
//! `/tmp/spiffe.sock`. For gRPC's target `ipv4:A,B`, they send the list of addresses. `h2` rejects such requests, since
//! no host has that name. So the characters that a host cannot have are replaced before it parses them. All lengths
//! stay the same, and with them the frames (RFC 9113) and header compression (RFC 7541).
//!
//! - Huffman-encoded strings are left alone. Those clients do not use it here.

/// The client's side of one HTTP/2 connection, byte by byte.
pub struct AuthorityRewriter {
    /// Bytes that are left of the connection's preface.
    preface: usize,
    /// The header of the current frame, and how much of it has arrived.
    header: [u8; 9],
    header_read: usize,
    /// Bytes that are left of the frame's payload.
    payload: usize,
    /// Whether the payload has a field block fragment.
    has_fields: bool,
    /// Whether the next byte is the Pad Length field.
    is_padded: bool,
    /// Bytes that are left of the priority before the fields.
    priority: usize,
    /// Bytes of padding after the fields.
    padding: usize,
    fields: FieldState,
}

impl Default for AuthorityRewriter {
    fn default() -> Self {
        Self {
            preface: b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".len(),
            header: [0; 9],
            header_read: 0,
            payload: 0,
            has_fields: false,
            is_padded: false,
            priority: 0,
            padding: 0,
            fields: FieldState::Field,
        }
    }
}

impl AuthorityRewriter {
    /// Rewrites the next bytes that the client sent.
    pub fn rewrite(&mut self, bytes: &mut [u8]) {
        let mut at = 0;
        while at < bytes.len() {
            self.read(&mut bytes[at]);
            at += 1;
            if !self.has_fields {
                let skipped = self.payload.min(bytes.len() - at);
                self.payload -= skipped;
                at += skipped;
            }
        }
    }

    fn read(&mut self, byte: &mut u8) {
        if self.preface > 0 {
            self.preface -= 1;
        } else if self.payload == 0 {
            self.header[self.header_read] = *byte;
            self.header_read = (self.header_read + 1) % self.header.len();
            if self.header_read == 0 {
                self.begin_payload();
            }
        } else {
            self.payload -= 1;
            if !self.has_fields {
            } else if std::mem::take(&mut self.is_padded) {
                self.padding = (*byte).into();
            } else if self.priority > 0 {
                self.priority -= 1;
            } else if self.payload >= self.padding {
                self.fields = self.fields.read(byte);
            }
        }
    }

    fn begin_payload(&mut self) {
        const HEADERS: u8 = 1;
        const CONTINUATION: u8 = 9;
        const PADDED: u8 = 0x8;
        const PRIORITY: u8 = 0x20;
        let [high, middle, low, kind, flags, ..] = self.header;
        self.payload = u32::from_be_bytes([0, high, middle, low]) as usize;
        self.has_fields = matches!(kind, HEADERS | CONTINUATION);
        self.is_padded = kind == HEADERS && flags & PADDED != 0;
        self.priority = if kind == HEADERS && flags & PRIORITY != 0 { 5 } else { 0 };
        self.padding = 0;
    }
}

/// The name of the field. Some clients send it as a literal, others by its index.
const AUTHORITY: &[u8] = b":authority";

/// What the next byte of the header fields is.
#[derive(Clone, Copy)]
enum FieldState {
    /// The first byte of a field.
    Field,
    /// The first byte of a string's length.
    Length(StringKind),
    /// A further byte of an integer.
    Integer { value: usize, shift: u32, of: Integer },
    /// A byte of a string literal.
    String { left: usize, text: StringKind },
}

#[derive(Clone, Copy, PartialEq)]
enum StringKind {
    /// A name, and how many bytes of [`AUTHORITY`] it has so far; `None` for another name.
    Name(Option<usize>),
    Value,
    Authority,
    /// What follows an invalid character. A second port or IPv6 address would be invalid, too.
    InvalidAuthority,
}

#[derive(Clone, Copy)]
enum Integer {
    /// An indexed header field, or a dynamic table size update.
    Complete,
    /// A literal header field's name index.
    Name,
    Length(StringKind),
}

impl FieldState {
    fn read(self, byte: &mut u8) -> Self {
        match self {
            Self::Field => match *byte {
                0x80.. => Self::integer(*byte, 0x7f, Integer::Complete),
                0x40.. => Self::integer(*byte, 0x3f, Integer::Name),
                0x20.. => Self::integer(*byte, 0x1f, Integer::Complete),
                _ => Self::integer(*byte, 0x0f, Integer::Name),
            },
            Self::Length(text) => {
                let is_huffman = *byte & 0x80 != 0;
                let text = match text {
                    StringKind::Name(_) if is_huffman => StringKind::Name(None),
                    StringKind::Authority if is_huffman => StringKind::Value,
                    _ => text,
                };
                Self::integer(*byte, 0x7f, Integer::Length(text))
            }
            Self::Integer { value, shift, of } => {
                let value = value.saturating_add(usize::from(*byte & 0x7f).checked_shl(shift).unwrap_or(usize::MAX));
                if *byte & 0x80 == 0 {
                    Self::after_integer(value, of)
                } else {
                    Self::Integer { value, shift: shift.saturating_add(7), of }
                }
            }
            Self::String { left, text } => {
                let text = match text {
                    StringKind::Name(read) => {
                        StringKind::Name(read.filter(|at| AUTHORITY.get(*at) == Some(byte)).map(|at| at + 1))
                    }
                    StringKind::Authority if !byte.is_ascii_alphanumeric() && !b".-_:[]".contains(byte) => {
                        *byte = b'-';
                        StringKind::InvalidAuthority
                    }
                    StringKind::InvalidAuthority if !byte.is_ascii_alphanumeric() && !b"._".contains(byte) => {
                        *byte = b'-';
                        text
                    }
                    StringKind::Value | StringKind::Authority | StringKind::InvalidAuthority => text,
                };
                if left > 1 { Self::String { left: left - 1, text } } else { Self::after_string(text) }
            }
        }
    }

    /// Reads the first byte of an HPACK integer, whose prefix is `mask`.
    fn integer(byte: u8, mask: u8, of: Integer) -> Self {
        let value = (byte & mask).into();
        if byte & mask == mask { Self::Integer { value, shift: 0, of } } else { Self::after_integer(value, of) }
    }

    fn after_integer(value: usize, of: Integer) -> Self {
        // The index of `:authority` in HPACK's static table.
        const AUTHORITY_INDEX: usize = 1;
        match (of, value) {
            (Integer::Complete, _) => Self::Field,
            (Integer::Name, 0) => Self::Length(StringKind::Name(Some(0))),
            (Integer::Name, AUTHORITY_INDEX) => Self::Length(StringKind::Authority),
            (Integer::Name, _) => Self::Length(StringKind::Value),
            (Integer::Length(text), 0) => Self::after_string(text),
            (Integer::Length(text), left) => Self::String { left, text },
        }
    }

    fn after_string(text: StringKind) -> Self {
        match text {
            StringKind::Name(Some(read)) if read == AUTHORITY.len() => Self::Length(StringKind::Authority),
            StringKind::Name(_) => Self::Length(StringKind::Value),
            StringKind::Value | StringKind::Authority | StringKind::InvalidAuthority => Self::Field,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let length = u8::try_from(payload.len()).expect("short");
        [&[0, 0, length, kind, flags, 0, 0, 0, 1], payload].concat()
    }

    /// The bytes after they arrived in chunks of `size`.
    fn rewritten(bytes: &[u8], size: usize) -> Vec<u8> {
        let mut rewriter = AuthorityRewriter::default();
        let mut bytes = bytes.to_vec();
        bytes.chunks_mut(size).for_each(|chunk| rewriter.rewrite(chunk));
        bytes
    }

    #[test]
    fn only_the_authority_changes() {
        // `:method: POST`, `:path: /a%2Fb`, an authority, a name with its value, and `:scheme: http`.
        let fields = |authority: &[u8]| {
            [&[0x83, 0x04, 6], &b"/a%2Fb"[..], &[0x41, 10], authority, &[0x40, 3], b"x/y", &[2], b"%/", &[0x86]]
                .concat()
        };
        let sent = fields(b"tmp%2Fsock");
        let expected = fields(b"tmp-2Fsock");
        let connection = |fields: &[u8]| {
            let (first, second) = fields.split_at(14);
            let padded = [&[2, 0, 0, 0, 0, 0], fields, &[0x41, 1]].concat();
            let data = frame(0, 0, b"\x41\x01/");
            [PREFACE, &frame(4, 0, &[]), &frame(1, 0, first), &frame(9, 4, second), &data, &frame(1, 0x2c, &padded)]
                .concat()
        };
        for size in [1, 2, 7, 1000] {
            assert_eq!(rewritten(&connection(&sent), size), connection(&expected), "{size}");
        }
    }

    #[test]
    fn the_name_may_be_a_literal() {
        let fields = |name: &str, value: &str| {
            let length = |text: &str| u8::try_from(text.len()).expect("short");
            let bytes = [&[0x40, length(name)], name.as_bytes(), &[length(value)], value.as_bytes()].concat();
            [PREFACE, &frame(1, 4, &bytes)].concat()
        };
        assert_eq!(rewritten(&fields(":authority", "/a/b"), 4), fields(":authority", "-a-b"));
        for other in [":authorit", ":authority2", ":path"] {
            assert_eq!(rewritten(&fields(other, "/a/b"), 4), fields(other, "/a/b"));
        }
    }

    #[test]
    fn a_huffman_encoded_name_is_not_compared_as_text() {
        let bytes = [PREFACE, &frame(1, 4, b"\x40\x8a:authority\x01/")].concat();
        assert_eq!(rewritten(&bytes, 3), bytes);
    }

    #[test]
    fn long_values_and_huffman_code_are_left_alone() {
        let long = [&[0x00, 1, b'x', 127, 0x80, 1][..], &[b'/'; 255]].concat();
        let bytes =
            [PREFACE, &frame(1, 0, &long[..100]), &frame(9, 4, &long[100..]), &frame(1, 4, &[0x41, 0x81, b'/'])]
                .concat();
        assert_eq!(rewritten(&bytes, 3), bytes);
    }
}
