//! The lists and names that both settings and snippets contain.

use http::HeaderName;

/// Whether a list with spaces has `word`, in any case.
pub(crate) fn has_word(words: &str, word: &str) -> bool {
    words.split(' ').any(|known| known.eq_ignore_ascii_case(word))
}

/// The items of a list with commas.
pub(crate) fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// Whether `text` is a header name of at most 256 bytes. `*` and `%` are refused, although HTTP allows them in a name.
pub(crate) fn is_token(text: &str) -> bool {
    text.len() <= 256 && HeaderName::from_bytes(text.as_bytes()).is_ok() && !text.contains(['*', '%'])
}
