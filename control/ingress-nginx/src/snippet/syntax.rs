//! Parses nginx's configuration language into a tree of directives. This module gives no directive a meaning.

use std::{mem, sync::LazyLock};

use regex::Regex;

/// The most directives in a snippet. Each may become a route for each path of an Ingress.
const DIRECTIVES_MAX: usize = 1_024;
/// The deepest nesting of blocks. It is limited because the code that reads the tree is recursive.
const DEPTH_MAX: usize = 16;

/// A comment, a quoted word, a delimiter, or a plain word. A plain word may contain `${variable}`.
#[expect(clippy::disallowed_methods, reason = "the expression is a constant")]
static TOKEN: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r#"(?s)#[^\n]*|"(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*'|[;{}]|(?:\$\{\w+\}|\\.|[^\s;{}])+"#)
        .expect("the expression is valid")
});

/// A name with its arguments. Either a semicolon or a block follows them.
pub(super) struct Directive {
    /// The name of the directive, followed by its arguments. Quotes are removed.
    pub(super) words: Vec<String>,
    /// The directives inside the block. Empty if the directive has no block.
    pub(super) block: Vec<Self>,
}

/// The directives at the top level. The last directive of a block needs no semicolon.
///
/// # Errors
/// What is wrong with the text, for its author.
pub(super) fn parse(text: &str) -> Result<Vec<Directive>, String> {
    // For each open block: the words of its directive, and the directives before that directive.
    let mut open_blocks = Vec::new();
    let mut directives = Vec::new();
    let mut words = Vec::new();
    let mut count = 0;
    let tokens = TOKEN.find_iter(text).map(|token| token.as_str()).filter(|token| !token.starts_with('#'));
    for token in tokens.chain([";"]) {
        match token {
            "{" => open_blocks.push((mem::take(&mut words), mem::take(&mut directives))),
            ";" | "}" if words.is_empty() => {}
            ";" | "}" => directives.push(Directive { words: mem::take(&mut words), block: Vec::new() }),
            word => {
                count += usize::from(words.is_empty());
                words.push(unquoted(word));
            }
        }
        if token == "}" {
            let (words, earlier) = open_blocks.pop().ok_or("a closing brace has no opening brace")?;
            let block = mem::replace(&mut directives, earlier);
            directives.push(Directive { words, block });
        }
        if open_blocks.len() > DEPTH_MAX || count > DIRECTIVES_MAX {
            return Err(format!("a snippet may have {DIRECTIVES_MAX} directives, in {DEPTH_MAX} levels of blocks"));
        }
    }
    if open_blocks.is_empty() { Ok(directives) } else { Err("a block has no closing brace".to_owned()) }
}

/// Removes the quotes of a word, and resolves its escapes. Any other backslash stays, as regular expressions need it.
pub(super) fn unquoted(token: &str) -> String {
    let inner = ['"', '\''].into_iter().find_map(|quote| token.strip_prefix(quote)?.strip_suffix(quote));
    let escapes = [("\\\"", "\""), ("\\'", "'"), ("\\n", "\n"), ("\\r", "\r"), ("\\t", "\t")];
    let resolve =
        |part: &str| escapes.iter().fold(part.to_owned(), |text, (escape, plain)| text.replace(escape, plain));
    inner.unwrap_or(token).split("\\\\").map(resolve).collect::<Vec<_>>().join("\\")
}
