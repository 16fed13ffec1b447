//! Escapes what RE2 reads as literal text, and the `regex` crate as syntax or as an error. Source: RE2's `parse.cc`.
//!
//! Invalid syntax is copied, so that the parser reports it.

use std::fmt::Write;

/// The same expression in the syntax that both libraries read alike.
pub(super) fn escape_literals(expression: &str) -> String {
    let mut scanner = Scanner { rest: expression, text: String::with_capacity(expression.len()) };
    while !scanner.rest.is_empty() {
        if scanner.skip(r"\Q") {
            scanner.quoted();
        } else if scanner.copy("[") {
            scanner.class();
        } else if scanner.rest.starts_with('{') && !starts_with_count(scanner.rest) {
            scanner.literal();
        } else if !scanner.escape() {
            scanner.copy_char();
        }
    }
    scanner.text
}

/// Whether `text` begins with `{N}`, `{N,}` or `{N,M}`, without spaces and leading zeros.
fn starts_with_count(text: &str) -> bool {
    let is_number = |digits: &str| {
        digits.starts_with(|first: char| first != '0' || digits.len() == 1)
            && digits.bytes().all(|byte| byte.is_ascii_digit())
    };
    let Some((count, _)) = text.strip_prefix('{').and_then(|rest| rest.split_once('}')) else { return false };
    let (least, most) = count.split_once(',').unwrap_or((count, ""));
    is_number(least) && (most.is_empty() || is_number(most))
}

struct Scanner<'a> {
    rest: &'a str,
    text: String,
}

impl Scanner<'_> {
    fn skip(&mut self, prefix: &str) -> bool {
        let Some(rest) = self.rest.strip_prefix(prefix) else { return false };
        self.rest = rest;
        true
    }

    fn copy(&mut self, prefix: &str) -> bool {
        let is_found = self.skip(prefix);
        if is_found {
            self.text.push_str(prefix);
        }
        is_found
    }

    fn copy_char(&mut self) {
        let mut chars = self.rest.chars();
        self.text.extend(chars.next());
        self.rest = chars.as_str();
    }

    /// Copies one literal character.
    fn literal(&mut self) {
        if self.rest.starts_with(regex_syntax::is_meta_character) {
            self.text.push('\\');
        }
        self.copy_char();
    }

    /// The text after `\Q`, up to `\E`.
    fn quoted(&mut self) {
        while !self.rest.is_empty() && !self.skip(r"\E") {
            // A letter must not complete the flags of a group that began before the quote.
            match self.rest.bytes().next().filter(u8::is_ascii) {
                Some(byte) => self.code(byte.into(), 1),
                None => self.copy_char(),
            }
        }
    }

    /// Writes a character by its code, in place of the next `length` bytes.
    fn code(&mut self, code: u32, length: usize) {
        write!(self.text, r"\x{{{code:X}}}").expect("writing to a String does not fail");
        self.rest = &self.rest[length..];
    }

    /// Copies an escape sequence. `false` if none follows.
    fn escape(&mut self) -> bool {
        let Some(after) = self.rest.strip_prefix('\\') else { return false };
        let digits = after.bytes().take(3).take_while(|byte| (b'0'..=b'7').contains(byte)).count();
        let has_braces = ["x{", "p{", "P{"].iter().any(|start| after.starts_with(start));
        // A single digit other than 0 would be a backreference.
        if let Ok(code) = u32::from_str_radix(&after[..digits], 8)
            && (digits > 1 || code == 0)
        {
            self.code(code, 1 + digits);
        } else if after.starts_with(['<', '>']) {
            self.rest = after;
            self.copy_char();
        } else if let Some(end) = after.find('}').filter(|_| has_braces) {
            self.copy(&self.rest[..end + 2]);
        } else {
            // The digits of `\x41` and the letter of `\pL` belong to the escape.
            let length = match after.bytes().next() {
                Some(b'x') => 4,
                Some(b'p' | b'P') => 3,
                _ => 2,
            };
            for _ in 0..length {
                self.copy_char();
            }
        }
        true
    }

    /// The rest of a class after its `[`. Only a `-` between two single characters makes a range.
    fn class(&mut self) {
        self.copy("^");
        let mut is_first = true;
        while !self.rest.is_empty() && (is_first || !self.copy("]")) {
            is_first = false;
            if let Some(end) = self.rest.strip_prefix("[:").and_then(|name| name.find(":]")) {
                self.copy(&self.rest[..end + 4]);
                continue;
            }
            let is_class =
                self.rest.strip_prefix('\\').is_some_and(|name| name.starts_with(|c| "dDsSwWpP".contains(c)));
            self.class_member();
            if !is_class && !self.rest.starts_with("-]") && self.copy("-") {
                self.class_member();
            }
        }
    }

    fn class_member(&mut self) {
        if !self.escape() {
            self.literal();
        }
    }
}
