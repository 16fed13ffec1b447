//! Escapes untrusted text for display.

use std::borrow::Cow;

/// `text` on one line: line breaks, ANSI escape sequences and invisible characters are escaped. So untrusted text can
/// neither forge a line of a log or table, nor control a terminal.
pub fn printable(text: &str) -> Cow<'_, str> {
    if text.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic()) {
        return Cow::Borrowed(text);
    }
    let mut shown = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '"' | '\'' | '\\' => shown.push(character),
            _ => shown.extend(character.escape_debug()),
        }
    }
    Cow::Owned(shown)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped_and_words_are_not() {
        for (text, expected) in [
            ("a \"b\" c\\d", "a \"b\" c\\d"),
            ("Zürich → 'ok'", "Zürich → 'ok'"),
            ("a\nINFO forged\r\t", r"a\nINFO forged\r\t"),
            ("\u{1b}[2J\u{7f}\u{9b}1m", r"\u{1b}[2J\u{7f}\u{9b}1m"),
            ("\u{202e}txt\u{2028}", r"\u{202e}txt\u{2028}"),
        ] {
            assert_eq!(printable(text), expected);
        }
    }
}
