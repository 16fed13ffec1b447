//! Translates what selects the requests of a block: the condition of an `if`, and the path of a `location`.

use std::sync::LazyLock;

use model::{HeaderMatch, StringMatch};
use types::{
    Regex, RegexUse,
    names::{HOST_WITHOUT_PORT, PATH_WITHOUT_QUERY},
};

use super::headers::header_of;

/// The requests that a block gets.
pub(super) enum Condition {
    /// The condition is translated exactly, and matches the same requests as in nginx.
    Exact(HeaderMatch),
    /// The condition cannot be translated. This match covers at least its requests, and `None` covers all requests.
    Wider(Option<HeaderMatch>),
}

impl Condition {
    /// The condition in the arguments of an `if`.
    pub(super) fn of_if(arguments: &[&str]) -> Self {
        let words = without_parentheses(arguments).unwrap_or_default();
        let Some(subject) = words.first().and_then(|variable| subject(variable)) else { return Self::Wider(None) };
        let exact = |value| test(&subject, StringMatch::Exact(escaped(&subject, value)));
        match words[1..] {
            // A variable alone is false if it is empty or 0. These two tests are not inverted, so that a client cannot
            // hide a header by sending it a second time without a value.
            [] => Self::Exact(test(&subject, StringMatch::SmallRegex("[^0].*|0.+".to_owned()))),
            ["!=", ""] => Self::Exact(test(&subject, StringMatch::SmallRegex(".+".to_owned()))),
            ["=", value] if !value.contains('$') => Self::Exact(exact(value)),
            ["!=", value] if !value.contains('$') => Self::Exact(inverted(exact(value))),
            [operator @ ("~" | "~*"), pattern] => Self::of_regex(&subject, pattern, operator == "~*"),
            [operator @ ("!~" | "!~*"), pattern] => match Self::of_regex(&subject, pattern, operator == "!~*") {
                Self::Exact(matched) => Self::Exact(inverted(matched)),
                Self::Wider(_) => Self::Wider(None),
            },
            _ => Self::Wider(None),
        }
    }

    /// A PCRE expression that may match any part of a header.
    pub(super) fn of_regex(subject: &str, pattern: &str, ignores_case: bool) -> Self {
        let search = |pattern: &str| {
            let whole = format!("^.*?(?{}:{}).*", if ignores_case { "i" } else { "" }, for_subject(subject, pattern));
            // The pattern is also checked alone, because `a)|(b` would be valid within the group.
            let is_valid = [pattern, &whole].iter().all(|text| Regex::parse(text, RegexUse::FullMatch).is_ok());
            is_valid.then(|| test(subject, StringMatch::Regex(whole)))
        };
        // RE2 has no lookaround. Each match of the pattern contains a match of what precedes the lookaround.
        let wider = || search(pattern.split("(?").next().filter(|_| !has_alternatives(pattern))?);
        search(pattern).map_or_else(|| Self::Wider(wider()), Self::Exact)
    }

    /// The expression whose groups `$1` to `$9` name. `None` unless the condition is an expression for the path.
    pub(super) fn path_pattern(&self) -> Option<&str> {
        match self {
            Self::Exact(matched) if matched.name == PATH_WITHOUT_QUERY && !matched.is_inverted => matched.value.regex(),
            _ => None,
        }
    }

    pub(super) fn into_match(self) -> Option<HeaderMatch> {
        match self {
            Self::Exact(matched) => Some(matched),
            Self::Wider(matched) => matched,
        }
    }
}

/// The kinds of `location`, in the order of their precedence. Among prefixes, the longest comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Modifier {
    /// `=`
    Exact,
    /// `^~`: a prefix that wins over regular expressions, if it is the longest prefix that matches.
    PriorityPrefix,
    /// `~` or `~*`
    Regex,
    /// No modifier.
    Prefix,
}

/// Reads the arguments of a `location`. Returns its modifier, its path or pattern, and its condition.
pub(super) fn of_location(arguments: &[&str]) -> (Modifier, String, Condition) {
    // A modifier needs no space after it.
    let text = arguments.concat();
    let sign = ["=", "^~", "~*", "~"].into_iter().find(|sign| text.starts_with(sign)).unwrap_or_default();
    let path = text[sign.len()..].to_owned();
    match sign {
        "=" => (Modifier::Exact, path.clone(), Condition::Exact(path_match(StringMatch::Exact, &path))),
        "~" | "~*" => (Modifier::Regex, String::new(), Condition::of_regex(PATH_WITHOUT_QUERY, &path, sign == "~*")),
        _ => {
            let modifier = if sign.is_empty() { Modifier::Prefix } else { Modifier::PriorityPrefix };
            (modifier, path.clone(), Condition::Exact(path_match(StringMatch::Prefix, &path)))
        }
    }
}

/// A condition on the path. nginx matches the decoded path, and the proxy matches the escaped path.
pub fn path_match(kind: fn(String) -> StringMatch, path: &str) -> HeaderMatch {
    HeaderMatch::new(PATH_WITHOUT_QUERY, kind(model::escape_path(path).into_owned()))
}

/// The condition that holds where `matched` does not.
pub fn inverted(matched: HeaderMatch) -> HeaderMatch {
    HeaderMatch { is_inverted: true, ..matched }
}

/// Whether a regular expression may have a `|` outside its groups.
pub fn has_alternatives(expression: &str) -> bool {
    expression.match_indices('|').map(|(index, _)| &expression[..index]).any(|before| {
        before.contains('[') || before.contains("\\(") || before.matches('(').count() <= before.matches(')').count()
    })
}

/// A parenthesis is a word of its own, or a part of the word beside it.
fn without_parentheses<'a>(arguments: &[&'a str]) -> Option<Vec<&'a str>> {
    let mut words = arguments.to_vec();
    let last = words.pop()?.strip_suffix(')')?;
    words.extend(Some(last).filter(|word| !word.is_empty()));
    let first = words.first()?.strip_prefix('(')?;
    words.splice(..1, Some(first).filter(|word| !word.is_empty()));
    Some(words)
}

/// The header or pseudo-header that has the value of a variable while routes are matched.
fn subject(variable: &str) -> Option<String> {
    let name = match &*variable.strip_prefix('$')?.to_ascii_lowercase() {
        "uri" => PATH_WITHOUT_QUERY,
        "request_uri" => ":path",
        "host" => HOST_WITHOUT_PORT,
        "http_host" | "best_http_host" => ":authority",
        "request_method" => ":method",
        "scheme" => ":scheme",
        // A condition on `X-Forwarded-For` cannot be translated, because the gateway has already appended its peer to
        // that header.
        "http_x_forwarded_for" => return None,
        other => return header_of(other, "http_"),
    };
    Some(name.to_owned())
}

/// In PCRE, `$` also matches before a final newline. Only a path can have one, and the proxy sees it escaped.
fn for_subject(subject: &str, pattern: &str) -> String {
    #[expect(clippy::disallowed_methods, reason = "the expression is a constant")]
    static END: LazyLock<regex::Regex> =
        LazyLock::new(|| regex::Regex::new(r"([^\\\[])(\$(?:[)|]|$))").expect("the expression is valid"));
    let pattern = escaped(subject, pattern);
    if subject == PATH_WITHOUT_QUERY { END.replace_all(&pattern, "$1(?i:%0a)?$2").into_owned() } else { pattern }
}

fn escaped(subject: &str, text: &str) -> String {
    if subject == PATH_WITHOUT_QUERY { model::escape_path(text).into_owned() } else { text.to_owned() }
}

/// In nginx, the variable of a missing header is empty.
fn test(subject: &str, value: StringMatch) -> HeaderMatch {
    HeaderMatch { missing_is_empty: !subject.starts_with(':'), ..HeaderMatch::new(subject, value) }
}
