//! The pages of the book work as they are written.
//!
//! A page's code blocks say what a test does with them:
//! - `sh` has commands, and `sh 10.0.0.1` commands for that host.
//! - `yaml NAME` is a file that the reader saves.
//! - `text` is output. `…` matches any text within a word.
//! - All others, such as `console`, are only shown.
//!
//! The pages about operations are followed in `cluster/book.rs`, and those with manual sidecars in `hosts/guide.rs`.

mod metrics;
mod readme;
mod tasks;
mod tutorial;
mod two_hosts;

use std::path::{Path, PathBuf};

/// The path of a file or directory of the book.
fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("docs").join(name)
}

/// The text of a page, such as `tasks/canary.md`.
pub(crate) fn page(name: &str) -> String {
    std::fs::read_to_string(path(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
}

/// The code blocks of a page: the info string of each, and its text without the last line break.
pub(crate) fn blocks(page: &str) -> impl Iterator<Item = (&str, &str)> {
    // Every second part is a code block.
    page.split("\n```").skip(1).step_by(2).map(|block| block.split_once('\n').expect("a line with the language"))
}

/// Whether an output has the words of the text. In those, `…` matches anything.
pub(crate) fn matches_pattern(printed: &str, text: &str) -> bool {
    let matches_word = |(printed, text): (&str, &str)| match text.split_once('…') {
        Some((start, end)) => printed.starts_with(start) && printed.ends_with(end),
        None => printed == text,
    };
    let printed: Vec<_> = printed.split_whitespace().collect();
    let text: Vec<_> = text.split_whitespace().collect();
    printed.len() == text.len() && printed.into_iter().zip(text).all(matches_word)
}

#[test]
fn an_ellipsis_is_a_wildcard_within_a_word() {
    assert!(matches_pattern("shop  SYNCED\n23h ok", "shop SYNCED …h ok"));
    assert!(!matches_pattern("shop SYNCED 23h", "shop SYNCED …m"));
    assert!(!matches_pattern("shop SYNCED 23h", "shop SYNCED"));
}
