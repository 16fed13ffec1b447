//! Escapes bytes as text.

use std::fmt::Write;

/// Every byte in hexadecimal: `\x66\x6f`.
pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "\\x{byte:02x}");
        text
    })
}

/// A quoted string like Go's `%q`.
pub(crate) fn quoted(bytes: &[u8]) -> String {
    let mut text = String::from("\"");
    for chunk in bytes.utf8_chunks() {
        chunk.valid().chars().for_each(|c| push(&mut text, c));
        text.push_str(&hex(chunk.invalid()));
    }
    text.push('"');
    text
}

fn push(text: &mut String, c: char) {
    match c {
        '"' => text.push_str("\\\""),
        '\\' => text.push_str("\\\\"),
        '\u{7}' => text.push_str("\\a"),
        '\u{8}' => text.push_str("\\b"),
        '\u{c}' => text.push_str("\\f"),
        '\n' => text.push_str("\\n"),
        '\r' => text.push_str("\\r"),
        '\t' => text.push_str("\\t"),
        '\u{b}' => text.push_str("\\v"),
        c if c.is_ascii_control() => text.push_str(&hex(&[c as u8])),
        c if c.is_control() => text.extend(["\\u", &format!("{:04x}", u32::from(c))]),
        c => text.push(c),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_bytes_are_escaped() {
        let cases: [(&[u8], &str); 6] = [
            (b"foo", r#""foo""#),
            (b"a\"b\\c", r#""a\"b\\c""#),
            (b"\n\t\0\x7f", r#""\n\t\x00\x7f""#),
            ("ü→".as_bytes(), r#""ü→""#),
            (b"a\xff\xfeb", r#""a\xff\xfeb""#),
            ("\u{85}".as_bytes(), r#""\u0085""#),
        ];
        for (bytes, expected) in cases {
            assert_eq!(quoted(bytes), expected);
        }
        assert_eq!(hex(b"fo"), r"\x66\x6f");
    }
}
