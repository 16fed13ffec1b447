//! Matches a policy's path against a request's, which may be ambiguous.

use proto::envoy::r#type::matcher::v3::{
    RegexMatcher, StringMatcher as WireStringMatcher,
    string_matcher::MatchPattern::{Contains, Exact, Prefix, SafeRegex, Suffix},
};
use types::Regex;

use crate::{
    ambiguous_path::{AmbiguousPath, Interpretations, RESERVED, decode},
    matcher::StringMatcher,
    protobuf::XdsError,
};

/// A policy's condition on the path.
#[derive(Debug)]
pub(crate) struct PathMatcher {
    literal: StringMatcher,
    /// The pattern in the forms that match the `upper_case` and `decoded` [`Interpretations`] of a path. Both are
    /// `None` unless the pattern has percent-encodings.
    upper_case: Option<StringMatcher>,
    decoded: Option<StringMatcher>,
}

impl PathMatcher {
    pub(crate) fn compile(wire: &WireStringMatcher) -> Result<Self, XdsError> {
        let literal = StringMatcher::compile(wire.clone())?;
        let variant = |characters| decode_pattern(wire.clone(), characters).map(StringMatcher::compile).transpose();
        Ok(Self { literal, decoded: variant(RESERVED)?, upper_case: variant(&[])? })
    }

    /// `None` if the match depends on how the server interprets the path. `%2F` within a wildcard is a match, as in
    /// Istio. Also `None` if the match could take too long.
    pub(crate) fn matches(&self, path: &str, ambiguous: Option<&AmbiguousPath>) -> Option<bool> {
        // No interpretation is longer than the path.
        if self.upper_case.iter().chain(&self.decoded).any(|form| form.steps(path.len()) > Regex::MATCH_STEPS_MAX) {
            return None;
        }
        let is_literal_match = self.literal.decide(path.as_bytes())?;
        let Some(ambiguous) = ambiguous else {
            let may_match = self.decoded.as_ref().is_some_and(|decoded| decoded.matches(path.as_bytes()));
            return (is_literal_match || !may_match).then_some(is_literal_match);
        };
        let Interpretations { upper_case, without_parameters, has_traversal, .. } = ambiguous.interpretations();
        let matches = |path: &str| self.upper_case.as_ref().unwrap_or(&self.literal).matches(path.as_bytes());
        if !is_literal_match && !matches(upper_case) {
            let decoded = self.decoded.as_ref().unwrap_or(&self.literal);
            return (!ambiguous.may_match(|path| decoded.matches(path.as_bytes()))).then_some(false);
        }
        // `/public/..%2Fadmin` leaves `/public/*`, but not a pattern for all paths.
        let may_leave = *has_traversal && !(matches("/") && matches("/any/path"));
        // For Tomcat, `/admin;.css` is no `*.css`.
        let needs_parameter = path.contains(';') && !self.literal.text().contains(';') && !matches(without_parameters);
        (!may_leave && !needs_parameter).then_some(true)
    }
}

/// As [`decode`]. `None` for a pattern without percent-encodings.
fn decode_pattern(mut wire: WireStringMatcher, characters: &[u8]) -> Option<WireStringMatcher> {
    match wire.match_pattern.as_mut()? {
        Exact(text) | Prefix(text) | Suffix(text) | Contains(text) if text.contains('%') => {
            *text = decode(text, characters);
        }
        SafeRegex(RegexMatcher { regex: text, .. }) if text.contains('%') => {
            *text = characters.iter().fold(decode(text, &[]), |text, byte| {
                text.replace(&format!("%{byte:02X}"), &regex::escape(&char::from(*byte).to_string()))
            });
        }
        _ => return None,
    }
    Some(wire)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::ambiguous_path::strip_parameters;

    fn matches(pattern: &str, path: &str) -> Option<bool> {
        let match_pattern = Some(match (pattern.strip_prefix('*'), pattern.strip_suffix('*')) {
            (Some(suffix), _) => Suffix(suffix.to_owned()),
            (_, Some(prefix)) => Prefix(prefix.to_owned()),
            _ if pattern.ends_with(".+") => SafeRegex(RegexMatcher { regex: pattern.to_owned(), ..Default::default() }),
            _ => Exact(pattern.to_owned()),
        });
        let matcher = PathMatcher::compile(&WireStringMatcher { match_pattern, ignore_case: false }).expect("valid");
        matcher.matches(path, AmbiguousPath::of(path).as_ref())
    }

    #[test]
    fn a_match_that_could_take_too_long_is_undecided() {
        let lengths = [100, 12_000].map(|length| matches("/[ab]*a[ab]{1000}.+", &format!("/{}", "a".repeat(length))));
        assert_eq!(lengths, [Some(false), None]);
    }

    #[test]
    fn a_match_may_depend_on_the_server() {
        for (pattern, path, expected) in [
            ("/admin", "/%2Fadmin", None),
            ("/admin", "/admin;x", None),
            ("/admin", "/admin;x%2Fy", None),
            ("/admin", "/admin%3bx", None),
            ("/admin", "/admin%0a", None),
            ("/admin", "/;x/.%5cadmin", None),
            ("/admin", "/public/..%2fadmin", None),
            ("/admin", "/projects/a%2Fadmin", Some(false)),
            ("/a/b", "/a//b", None),
            ("*:delete", "/books/1%3adelete", None),
            ("/a|b", "/a%7Cb", None),
            ("/admin", &"/a%2F;b/%3Bc//".repeat(2_000), None),
            ("/queues/%2f/.+", "/queues/%2F/orders", Some(true)),
            ("/%40a/%24b%26%5b/.+", "/@a/$b&[/x", None),
            ("/%40scope/*", "/@scope/x", None),
            ("/public/*", "/public/..%2Fadmin", None),
            ("/public/*", "/public/..%3B/admin", None),
            ("/public/*", "/public/a..%2Fb;c//d", Some(true)),
            ("/*", "/public/..%2Fadmin", Some(true)),
            ("*.css", "/admin;.css", None),
            ("/a;v=1", "/a;v=1", Some(true)),
            ("/queues/%2f/*", "/queues/%2f/orders", Some(true)),
            ("/caf%C3%A9/*", "/caf%c3%a9/menu", Some(true)),
            ("/caf%c3%a9/*", "/caf%C3%A9/menu", Some(true)),
        ] {
            assert_eq!(matches(pattern, path), expected, "{pattern} {path}");
        }
    }

    /// The segments of the file that nginx or Tomcat serves.
    fn served(path: &str, is_tomcat: bool) -> Vec<String> {
        let path = if is_tomcat { strip_parameters(path) } else { path.to_owned() };
        let mut segments = Vec::new();
        for segment in percent_encoding::percent_decode_str(&path).decode_utf8_lossy().split('/') {
            match segment {
                "" | "." => {}
                ".." => drop(segments.pop()),
                name => segments.push(name.to_owned()),
            }
        }
        segments
    }

    proptest! {
        #[test]
        fn a_definite_result_holds_for_the_server(path in r"/((a|b|\.|\.\.|)(/|/|%2f|%5C|;|%3B)){0,5}z", is_tomcat: bool) {
            // A matcher never sees dot segments, because normalization has removed them.
            let path = path.split('/').filter(|segment| !matches!(*segment, "." | "..")).collect::<Vec<_>>().join("/");
            let file = served(&path, is_tomcat);
            match matches("/a/*", &path) {
                Some(true) => prop_assert_eq!(&file[0], "a"),
                Some(false) => prop_assert!(file.len() < 2 || file[0] != "a"),
                None => {}
            }
        }
    }
}
