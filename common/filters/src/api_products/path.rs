//! The path templates of API operations, such as `/v1/orders/{id}` and `/docs/**`.
//!
//! Applications differ in how they read a path, and none may reach an operation by a path that matches another. So an
//! operation that needs a credential matches leniently, ignoring what many applications ignore: case, empty segments,
//! and parameters after `;`. An anonymous one matches only exactly.

use std::borrow::Cow;

use percent_encoding::percent_decode_str;

/// A parsed template.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PathTemplate {
    segments: Vec<Segment>,
    /// Whether it ends with `**`.
    has_catch_all: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Segment {
    Literal(String),
    /// The text before, between and after parameters.
    Parameter(String, Vec<String>, String),
}

/// Why a template is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TemplateError(&'static str);

impl PathTemplate {
    /// `{NAME}` and `*` match one segment, or with text around `{NAME}` a part of one. A final `**` matches any number.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn parse(text: &str) -> Result<Self, TemplateError> {
        if !text.starts_with('/') || !text.bytes().all(|byte| byte.is_ascii_graphic() && !b"?#;%\\".contains(&byte)) {
            return Err(TemplateError("a path begins with /, and has only printable ASCII other than ? # ; % and \\"));
        }
        let without_catch_all = text.strip_suffix("/**").or_else(|| text.strip_suffix("/{**}"));
        let segments = without_catch_all.unwrap_or(text).split('/').filter(|segment| !segment.is_empty());
        Ok(Self {
            segments: segments.map(Segment::parse).collect::<Result<_, _>>()?,
            has_catch_all: without_catch_all.is_some(),
        })
    }

    pub(super) fn matches(&self, path: &str, is_exact: bool) -> bool {
        if is_exact && (path.contains(';') || path.contains("//")) {
            return false;
        }
        let mut segments = segments(path);
        self.segments.iter().all(|expected| segments.next().is_some_and(|segment| expected.matches(segment, is_exact)))
            && (self.has_catch_all || segments.next().is_none())
    }

    /// Of two templates that match, the one with the greater value is more specific.
    pub(super) fn specificity(&self) -> Vec<usize> {
        self.segments.iter().map(Segment::specificity).chain([usize::from(!self.has_catch_all)]).collect()
    }

    /// Whether another template that matches the same path is more specific because it has literal text in place of a
    /// parameter. A final `**` is no parameter.
    pub(super) fn is_shadowed_by(&self, other: &Self) -> bool {
        let own = self.segments.iter().take(other.segments.len()).map(Segment::specificity);
        own.lt(other.segments.iter().take(self.segments.len()).map(Segment::specificity))
    }

    /// `false` only if no path matches both templates.
    pub fn may_overlap(&self, other: &Self) -> bool {
        let reaches = |one: &Self, other: &Self| one.has_catch_all || one.segments.len() >= other.segments.len();
        let may_match_both = |pair: (&Segment, &Segment)| match pair {
            (Segment::Literal(text), segment) | (segment, Segment::Literal(text)) => segment.matches(text, false),
            (Segment::Parameter(..), Segment::Parameter(..)) => true,
        };
        reaches(self, other) && reaches(other, self) && self.segments.iter().zip(&other.segments).all(may_match_both)
    }

    /// A regex for the paths that match exactly, and in which a parameter has no escape and does not begin with a dot.
    pub(super) fn plain_regex(&self) -> String {
        const PLAIN: &str = "[0-9A-Za-z_~-][0-9A-Za-z_~.-]*";
        let mut parts = Vec::new();
        for segment in &self.segments {
            parts.push(match segment {
                Segment::Literal(text) => format!("/{}", regex::escape(text)),
                Segment::Parameter(before, between, after) => {
                    let texts: Vec<_> =
                        [before].into_iter().chain(between).chain([after]).map(|text| regex::escape(text)).collect();
                    format!("/{}", texts.join(PLAIN))
                }
            });
        }
        parts.extend(self.has_catch_all.then(|| format!("(?:/{PLAIN})*")));
        parts.concat() + "/?"
    }
}

impl Segment {
    fn parse(text: &str) -> Result<Self, TemplateError> {
        const MALFORMED: TemplateError =
            TemplateError("a segment has text and {NAME}, or is *; only the last one may be **");
        if text == "*" || text == "{*}" {
            return Ok(Self::Parameter(String::new(), Vec::new(), String::new()));
        }
        let is_plain = |text: &str| !text.contains(['}', '*']);
        let mut parts = text.split('{');
        let before = parts.next().filter(|before| is_plain(before)).ok_or(MALFORMED)?.to_owned();
        let mut between = Vec::new();
        for part in parts {
            let parameter =
                part.split_once('}').filter(|(name, after)| !name.is_empty() && is_plain(name) && is_plain(after));
            between.push(parameter.ok_or(MALFORMED)?.1.to_owned());
        }
        Ok(match between.pop() {
            Some(after) => Self::Parameter(before, between, after),
            None => Self::Literal(before),
        })
    }

    fn specificity(&self) -> usize {
        match self {
            Self::Literal(_) => usize::MAX,
            Self::Parameter(before, between, after) => {
                2 + before.len() + between.iter().map(String::len).sum::<usize>() + after.len()
            }
        }
    }

    fn matches(&self, segment: &str, is_exact: bool) -> bool {
        let bytes = segment.as_bytes();
        let equal = |part: &[u8], text: &str| {
            if is_exact { part == text.as_bytes() } else { part.eq_ignore_ascii_case(text.as_bytes()) }
        };
        match self {
            Self::Literal(text) => equal(bytes, text),
            Self::Parameter(before, between, after) => {
                // A parameter has at least one byte. The leftmost match of each text leaves the most for the others.
                let last_start = between.iter().try_fold(before.len(), |start, text| {
                    (start + 1 + text.len()..bytes.len()).find(|&end| equal(&bytes[end - text.len()..end], text))
                });
                last_start.is_some_and(|start| bytes.len() > start + after.len())
                    && equal(&bytes[..before.len()], before)
                    && equal(&bytes[bytes.len() - after.len()..], after)
            }
        }
    }
}

fn segments(path: &str) -> impl Iterator<Item = &str> {
    path.split('/').filter_map(|segment| segment.split(';').next()).filter(|segment| !segment.is_empty())
}

/// The path after percent-decoding, even twice, as some applications do. `None` if that has a dot segment,
/// which allows path traversal.
pub(super) fn decoded(path: &str) -> Option<Cow<'_, str>> {
    let decode = |path: &str| percent_decode_str(path).decode_utf8_lossy().replace('\\', "/");
    let decoded: Cow<'_, str> = if path.contains(['%', '\\']) { decode(&decode(path)).into() } else { path.into() };
    let has_dot_segment = segments(&decoded).any(|segment| segment == ".." || segment == ".");
    (!has_dot_segment).then_some(decoded)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn template(text: &str) -> PathTemplate {
        PathTemplate::parse(text).expect("valid")
    }

    #[test]
    fn templates_match_by_segments() {
        for (text, path, expected) in [
            ("/**", "/", true),
            ("/v1/**", "/v1", true),
            ("/v1/**", "/v10", false),
            ("/v1/{id}", "/v1/", false),
            ("/v1/{id}", "/v1/7/items", false),
            ("/v1/{id}.json", "/v1/7.json", true),
            ("/v1/{id}.json", "/v1/.json", false),
            ("/{id}.{format}", "/7.tar.gz", true),
            ("/{id}.{format}", "/7.", false),
            ("/{id}.{format}", "/.csv", false),
            ("/a{b}{c}d", "/a12d", true),
            ("/a{b}{c}d", "/a1d", false),
            ("/v1/orders", "//V1;a=b/orders/", true),
        ] {
            assert_eq!(template(text).matches(path, false), expected, "{text} {path}");
        }
        let exact = ["/docs/a", "/docs/", "/DOCS/a", "/;x/docs/a", "//docs/a"]
            .map(|path| template("/docs/**").matches(path, true));
        assert_eq!(exact, [true, true, false, false, false]);
        for text in ["", "v1", "/a/**/b", "/a*", "/{a}{b", "/{}", "/a?b", "/a b"] {
            assert!(PathTemplate::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn literals_are_the_most_specific() {
        let ascending = ["/**", "/{a}/b", "/a/**", "/a/{b}", "/a/{b}.json", "/a/b/**", "/a/b"];
        assert!(ascending.map(|text| template(text).specificity()).is_sorted_by(|less, more| less < more));
    }

    #[test]
    fn literal_text_shadows_a_parameter_but_not_a_catch_all() {
        for (text, other, expected) in [
            ("/a/{id}", "/a/b", true),
            ("/a/{id}", "/a/{id}.csv", true),
            ("/{id}/**", "/a/b", true),
            ("/{id}/b", "/a/**", true),
            ("/a/{id}", "/a/{name}", false),
            ("/a/{id}", "/{id}/b", false),
            ("/a/**", "/a/b", false),
            ("/{id}/**", "/{id}/b", false),
        ] {
            assert_eq!(template(text).is_shadowed_by(&template(other)), expected, "{text} {other}");
        }
    }

    #[test]
    fn an_escaped_dot_segment_is_found() {
        for path in ["/docs/..%2Fv1", "/docs/%2e%2e;/v1", "/docs/..\\v1", "/docs/%252e%252e/v1"] {
            assert_eq!(decoded(path), None, "{path}");
        }
        assert_eq!(decoded("/a.b%2F%2561").as_deref(), Some("/a.b/a"));
    }
}
