//! String, header, query parameter and path matchers.
//!
//! - A matcher is compiled once, when its resource arrives.
//! - Regular expressions match the whole string. Their syntax is RE2's.
//! - A regular expression that could take more than [`Regex::MATCH_STEPS_MAX`] steps does not run, and does not match.
//!   A caller that must fail closed asks for the steps first.
//! - A header with several values matches if one of them does. Values are never joined.

use std::sync::Arc;

use http::{HeaderName, Method};
use message::{
    Headers, RequestHead,
    known::{HOST, X_FORWARDED_PROTO},
};
use proto::envoy::{
    config::{
        core::v3::RuntimeFractionalPercent,
        route::v3::{
            HeaderMatcher, QueryParameterMatcher, header_matcher::HeaderMatchSpecifier,
            query_parameter_matcher::QueryParameterMatchSpecifier, route_match::PathSpecifier,
        },
    },
    r#type::{
        matcher::v3::{RegexMatcher, StringMatcher as WireStringMatcher, string_matcher::MatchPattern},
        v3::FractionalPercent,
    },
};
use serde_json::Value;
use types::{
    Regex, RegexUse,
    names::{HOST_WITHOUT_PORT, PATH_WITHOUT_QUERY},
};

use super::{
    AmbiguousPath, ConnectionInfo, RecordedAttributes,
    protobuf::{XdsError, reject_unread_fields},
    without_port,
};

/// The steps of visiting a header's value, or a claim.
pub(crate) const VALUE_STEPS: usize = 8;

/// The parts of a normalized request that matchers look at.
#[derive(Clone, Copy, Debug)]
pub struct RequestView<'a> {
    /// The request's method.
    pub method: &'a Method,
    /// `http` or `https`.
    pub scheme: &'a str,
    /// The authority in lower case. It may have a port.
    pub authority: &'a str,
    /// The path, without the query.
    pub path: &'a str,
    /// The interpretations of `path`, if servers may read it differently.
    pub ambiguous_path: Option<&'a AmbiguousPath>,
    /// The query string, without the `?`.
    pub query: Option<&'a str>,
    /// All headers.
    pub headers: &'a Headers,
    /// The JWT claims, once a filter has verified them.
    pub claims: Option<&'a Claims>,
}

impl<'a> RequestView<'a> {
    /// A request on this connection. As in Envoy, the scheme comes from `x-forwarded-proto`, which the proxy has
    /// overwritten unless the peer is a trusted proxy.
    #[inline]
    pub fn new(head: &'a RequestHead, connection: &ConnectionInfo) -> Self {
        let path = head.uri.path();
        Self {
            method: &head.method,
            scheme: match head.headers.get(X_FORWARDED_PROTO) {
                Some(b"https") => "https",
                Some(b"http") => "http",
                _ if connection.tls => "https",
                _ => "http",
            },
            authority: head.headers.get_str(HOST).unwrap_or_default(),
            // `OPTIONS *` is about the whole server (RFC 9110, section 9.3.7).
            path: if path == "*" { "/" } else { path },
            ambiguous_path: head.extensions.get(),
            query: head.uri.query(),
            headers: &head.headers,
            claims: head.extensions.get(),
        }
    }
}

/// Matches a string.
#[derive(Clone, Debug)]
pub struct StringMatcher {
    pattern: Pattern,
    ignore_case: bool,
}

#[derive(Clone, Debug)]
enum Pattern {
    Exact(Box<str>),
    Prefix(Box<str>),
    Suffix(Box<str>),
    Contains(Box<str>),
    Regex(Regex),
}

impl StringMatcher {
    pub(crate) fn exact(text: &str) -> Self {
        Self { pattern: Pattern::Exact(text.into()), ignore_case: false }
    }

    /// Matches the names of headers by `NAME`, `PREFIX*` or `*SUFFIX`.
    pub fn of_header_names(text: &str) -> Self {
        let pattern = match (text.strip_prefix('*'), text.strip_suffix('*')) {
            (Some(suffix), _) => Pattern::Suffix(suffix.into()),
            (None, Some(prefix)) => Pattern::Prefix(prefix.into()),
            (None, None) => Pattern::Exact(text.into()),
        };
        Self { pattern, ignore_case: true }
    }

    /// Parses Envoy's matcher. A custom matcher is not supported.
    pub fn compile(matcher: WireStringMatcher) -> Result<Self, XdsError> {
        let ignore_case = matcher.ignore_case;
        let pattern = match matcher.match_pattern.ok_or(XdsError::Missing("match_pattern"))? {
            MatchPattern::Exact(text) => Pattern::Exact(text.into()),
            MatchPattern::Prefix(text) => Pattern::Prefix(text.into()),
            MatchPattern::Suffix(text) => Pattern::Suffix(text.into()),
            MatchPattern::Contains(text) => Pattern::Contains(text.into()),
            MatchPattern::SafeRegex(regex) => Pattern::Regex(full_match_regex(&regex)?),
            MatchPattern::Custom(_) => return Err(XdsError::Unsupported("a custom string matcher".to_owned())),
        };
        Ok(Self { pattern, ignore_case })
    }

    /// Its text, or the source of its regular expression.
    pub(crate) fn text(&self) -> &str {
        match &self.pattern {
            Pattern::Exact(text) | Pattern::Prefix(text) | Pattern::Suffix(text) | Pattern::Contains(text) => text,
            Pattern::Regex(regex) => regex.as_str(),
        }
    }

    /// The most steps that a string of this length takes.
    pub(crate) fn steps(&self, bytes: usize) -> usize {
        match &self.pattern {
            Pattern::Exact(text) | Pattern::Prefix(text) | Pattern::Suffix(text) => bytes.min(text.len()),
            Pattern::Contains(_) => bytes,
            Pattern::Regex(regex) => regex.steps(bytes),
        }
    }

    /// As [`Self::matches`]. `None` if that could take too long.
    pub(crate) fn decide(&self, text: &[u8]) -> Option<bool> {
        (self.steps(text.len()) <= Regex::MATCH_STEPS_MAX).then(|| self.matches(text))
    }

    /// Whether the pattern accepts `text`, which need not be UTF-8.
    #[inline]
    pub fn matches(&self, text: &[u8]) -> bool {
        self.matches_by(text, |a, b| if self.ignore_case { a.eq_ignore_ascii_case(b) } else { a == b })
    }

    /// Whether it matches a header name, or a name that differs only in case and punctuation.
    pub(crate) fn matches_header_or_alias(&self, name: &str) -> bool {
        let fold = |byte: &u8| byte.is_ascii_alphanumeric().then(|| byte.to_ascii_lowercase());
        self.matches_by(name.as_bytes(), |a, b| a.iter().map(fold).eq(b.iter().map(fold)))
    }

    /// `same` compares a part of `text` with the pattern. A regular expression does not use it.
    fn matches_by(&self, text: &[u8], same: impl Fn(&[u8], &[u8]) -> bool) -> bool {
        match &self.pattern {
            Pattern::Exact(exact) => same(text, exact.as_bytes()),
            Pattern::Prefix(prefix) => text.get(..prefix.len()).is_some_and(|start| same(start, prefix.as_bytes())),
            Pattern::Suffix(suffix) => {
                text.len().checked_sub(suffix.len()).is_some_and(|at| same(&text[at..], suffix.as_bytes()))
            }
            Pattern::Contains(part) => {
                part.is_empty() || text.windows(part.len()).any(|window| same(window, part.as_bytes()))
            }
            Pattern::Regex(regex) => regex.is_match(text) == Some(true),
        }
    }
}

/// Compiles a regular expression that must match the whole string.
pub(crate) fn full_match_regex(matcher: &RegexMatcher) -> Result<Regex, XdsError> {
    Regex::compile(&matcher.regex, RegexUse::FullMatch).map_err(|error| XdsError::invalid("regex", error))
}

/// Matches a header or pseudo-header.
#[derive(Clone, Debug)]
pub struct HeaderMatch {
    of: Source,
    test: ValueMatcher,
    invert: bool,
    missing_is_empty: bool,
}

#[derive(Clone, Debug)]
enum Source {
    Method,
    Scheme,
    Authority,
    HostWithoutPort,
    Path,
    PathWithoutQuery,
    Header(HeaderName),
}

#[derive(Clone, Debug)]
enum ValueMatcher {
    Present(bool),
    String(StringMatcher),
    /// A number in this half-open range.
    Range(i64, i64),
}

impl HeaderMatch {
    /// Parses Envoy's matcher, also in its deprecated forms.
    #[expect(deprecated, reason = "control planes still send the deprecated fields")]
    pub fn compile(mut matcher: HeaderMatcher) -> Result<Self, XdsError> {
        let specifier = matcher.header_match_specifier.take();
        let plain = |pattern| ValueMatcher::String(StringMatcher { pattern, ignore_case: false });
        let test = match specifier {
            None => ValueMatcher::Present(true),
            Some(HeaderMatchSpecifier::PresentMatch(present)) => ValueMatcher::Present(present),
            Some(HeaderMatchSpecifier::ExactMatch(exact)) => ValueMatcher::String(StringMatcher::exact(&exact)),
            Some(HeaderMatchSpecifier::PrefixMatch(part)) => plain(Pattern::Prefix(part.into())),
            Some(HeaderMatchSpecifier::SuffixMatch(part)) => plain(Pattern::Suffix(part.into())),
            Some(HeaderMatchSpecifier::ContainsMatch(part)) => plain(Pattern::Contains(part.into())),
            Some(HeaderMatchSpecifier::SafeRegexMatch(regex)) => plain(Pattern::Regex(full_match_regex(&regex)?)),
            Some(HeaderMatchSpecifier::StringMatch(matcher)) => ValueMatcher::String(StringMatcher::compile(matcher)?),
            Some(HeaderMatchSpecifier::RangeMatch(range)) => ValueMatcher::Range(range.start, range.end),
        };
        let of = match matcher.name.as_str() {
            ":method" => Source::Method,
            ":scheme" => Source::Scheme,
            ":authority" | "host" | "Host" => Source::Authority,
            HOST_WITHOUT_PORT => Source::HostWithoutPort,
            ":path" => Source::Path,
            PATH_WITHOUT_QUERY => Source::PathWithoutQuery,
            name => Source::Header(name.parse().map_err(|error| XdsError::invalid("name", error))?),
        };
        Ok(Self { of, test, invert: matcher.invert_match, missing_is_empty: matcher.treat_missing_header_as_empty })
    }

    /// The header that it tests. `None` for a pseudo-header.
    pub(crate) fn header(&self) -> Option<&HeaderName> {
        if let Source::Header(name) = &self.of { Some(name) } else { None }
    }

    /// Whether it tests the path, with or without the query.
    pub fn reads_path(&self) -> bool {
        matches!(self.of, Source::Path | Source::PathWithoutQuery)
    }

    /// Whether it tests the path alone, as a route's [`PathMatch`] does.
    pub fn is_path_match(&self) -> bool {
        matches!(self.of, Source::PathWithoutQuery)
    }

    /// As [`Self::matches`]. `None` if it tests an unrecorded attribute, or could take too long.
    pub fn decide(&self, request: &RequestView<'_>, recorded: RecordedAttributes) -> Option<bool> {
        let needed = match self.of {
            Source::Scheme => RecordedAttributes::Connection,
            Source::Method | Source::Authority | Source::HostWithoutPort | Source::PathWithoutQuery => {
                RecordedAttributes::RequestLine
            }
            // `:path` includes the query.
            Source::Path | Source::Header(_) => RecordedAttributes::All,
        };
        (recorded >= needed && self.steps(request) <= Regex::MATCH_STEPS_MAX).then(|| self.matches(request))
    }

    /// Whether one of the header's values passes the test. An inverted matcher negates that.
    #[inline]
    pub fn matches(&self, request: &RequestView<'_>) -> bool {
        match &self.of {
            Source::Method => self.test(std::iter::once(request.method.as_str().as_bytes())),
            Source::Scheme => self.test(std::iter::once(request.scheme.as_bytes())),
            Source::Authority => self.test(std::iter::once(request.authority.as_bytes())),
            Source::HostWithoutPort => {
                self.test(std::iter::once(without_port(request.authority).trim_end_matches('.').as_bytes()))
            }
            Source::Path => self.test_path(request),
            Source::PathWithoutQuery => self.test(std::iter::once(request.path.as_bytes())),
            Source::Header(name) => self.test(request.headers.get_all(name)),
        }
    }

    /// The most steps that [`Self::matches`] takes.
    #[inline]
    pub fn steps(&self, request: &RequestView<'_>) -> usize {
        let of_value =
            |bytes| VALUE_STEPS + if let ValueMatcher::String(matcher) = &self.test { matcher.steps(bytes) } else { 0 };
        match &self.of {
            Source::Method => of_value(request.method.as_str().len()),
            Source::Scheme => of_value(request.scheme.len()),
            Source::Authority | Source::HostWithoutPort => of_value(request.authority.len()),
            Source::PathWithoutQuery => of_value(request.path.len()),
            Source::Path => {
                // The path and the query are copied into one string.
                let bytes = request.path.len() + request.query.map_or(0, |query| 1 + query.len());
                bytes.max(of_value(bytes))
            }
            Source::Header(name) => {
                let values = request.headers.get_all(name).map(|value| of_value(value.len()));
                request.headers.lookup_cost() + values.sum::<usize>()
            }
        }
    }

    /// Whether a response with these headers matches.
    pub fn matches_response(&self, headers: &Headers) -> bool {
        self.header().is_some_and(|name| self.test(headers.get_all(name)))
    }

    /// `:path` includes the query string.
    fn test_path(&self, request: &RequestView<'_>) -> bool {
        match request.query {
            None => self.test(std::iter::once(request.path.as_bytes())),
            Some(query) => self.test(std::iter::once(format!("{}?{query}", request.path).as_bytes())),
        }
    }

    fn test<'a>(&self, mut values: impl Iterator<Item = &'a [u8]>) -> bool {
        let passes = |value: &[u8]| match &self.test {
            ValueMatcher::Present(_) => true,
            ValueMatcher::String(matcher) => matcher.matches(value),
            ValueMatcher::Range(start, end) => {
                let number = std::str::from_utf8(value).ok().and_then(|text| text.parse::<i64>().ok());
                number.is_some_and(|number| (*start..*end).contains(&number))
            }
        };
        let first = values.next();
        let matched = match (&self.test, first) {
            (ValueMatcher::Present(present), first) => first.is_some() == *present,
            (_, Some(first)) => passes(first) || values.any(passes),
            (_, None) if self.missing_is_empty => passes(b""),
            // As in Envoy, an absent header does not match, so an inverted matcher does.
            (_, None) => false,
        };
        matched != self.invert
    }
}

/// Matches one parameter of the query string, without decoding it.
#[derive(Clone, Debug)]
pub struct QueryMatch {
    name: Box<str>,
    string_match: Option<StringMatcher>,
}

impl QueryMatch {
    /// Parses Envoy's matcher. A test that a parameter is absent is not supported.
    pub fn compile(mut matcher: QueryParameterMatcher) -> Result<Self, XdsError> {
        let string_match = match matcher.query_parameter_match_specifier.take() {
            None | Some(QueryParameterMatchSpecifier::PresentMatch(true)) => None,
            Some(QueryParameterMatchSpecifier::StringMatch(matcher)) => Some(StringMatcher::compile(matcher)?),
            Some(QueryParameterMatchSpecifier::PresentMatch(false)) => {
                return Err(XdsError::Unsupported("QueryParameterMatcher.present_match: false".to_owned()));
            }
        };
        let name = std::mem::take(&mut matcher.name).into();
        reject_unread_fields(&matcher)?;
        Ok(Self { name, string_match })
    }

    /// The most steps that [`Self::matches`] takes.
    #[inline]
    pub fn steps(&self, query: Option<&str>) -> usize {
        let query = query.unwrap_or_default();
        let of_value = |matcher: &StringMatcher| Some(matcher.steps(crate::query::parameter(query, &self.name)?.len()));
        query.len().max(self.string_match.as_ref().and_then(of_value).unwrap_or_default())
    }

    /// Whether `query`, which has no `?`, has the parameter with a matching value.
    #[inline]
    pub fn matches(&self, query: Option<&str>) -> bool {
        let found = crate::query::parameter(query.unwrap_or_default(), &self.name);
        found.is_some_and(|value| {
            self.string_match.as_ref().is_none_or(|string_match| string_match.matches(value.as_bytes()))
        })
    }
}

/// A fraction of requests, in millionths.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fraction(u32);

impl Fraction {
    const WHOLE: u32 = 1_000_000;

    /// Parses a fraction with any of Envoy's denominators. More than the whole counts as the whole.
    pub fn compile(percent: FractionalPercent) -> Result<Self, XdsError> {
        let unit = match percent.denominator {
            0 => 10_000,
            1 => 100,
            2 => 1,
            other => return Err(XdsError::invalid("denominator", other)),
        };
        Ok(Self(percent.numerator.saturating_mul(unit).min(Self::WHOLE)))
    }

    /// Parses a fraction that means all requests if it is absent.
    pub fn or_all(wire: Option<RuntimeFractionalPercent>) -> Result<Self, XdsError> {
        wire.map_or(Ok(Self(Self::WHOLE)), |fraction| Self::compile(fraction.default_value.unwrap_or_default()))
    }

    /// A percentage, with up to four decimal places.
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "clamped to 0..=100")]
    pub fn percent(percent: f64) -> Self {
        Self((percent.clamp(0.0, 100.0) * f64::from(Self::WHOLE / 100)).round() as u32)
    }

    /// From 0 to 100.
    #[inline]
    pub fn as_percent(self) -> f64 {
        f64::from(self.0) / f64::from(Self::WHOLE / 100)
    }

    /// Decides at random whether one request belongs to the fraction.
    #[inline]
    pub fn sample(self) -> bool {
        self.includes(&mut None)
    }

    /// Decides by the request's `random_value`, which is generated at its first use.
    #[inline]
    pub fn includes(self, random_value: &mut Option<u32>) -> bool {
        self.0 == Self::WHOLE
            || (self.0 > 0 && *random_value.get_or_insert_with(|| rand::random_range(0..Self::WHOLE)) < self.0)
    }
}

/// Stored in a request's extensions: the claims of its JWT.
#[derive(Clone, Debug)]
pub struct Claims(pub Arc<Value>);

/// A condition on the path, without its query string.
#[derive(Clone, Debug)]
pub enum PathMatch {
    /// The path begins with this prefix.
    Prefix(Box<str>),
    /// A prefix that ends at a segment's end; it has no trailing slash.
    SeparatedPrefix(Box<str>),
    /// The whole path.
    Exact(Box<str>),
    /// A regular expression that matches the whole path.
    Regex(Regex),
    /// Any CONNECT request. The others match none.
    Connect,
}

impl PathMatch {
    /// Parses the path of a route's match. A `path_match_policy` is not supported.
    pub fn compile(wire: PathSpecifier) -> Result<Self, XdsError> {
        Ok(match wire {
            PathSpecifier::Prefix(prefix) => Self::Prefix(prefix.into()),
            PathSpecifier::Path(path) => Self::Exact(path.into()),
            PathSpecifier::PathSeparatedPrefix(prefix) => Self::SeparatedPrefix(prefix.into()),
            PathSpecifier::SafeRegex(regex) => Self::Regex(full_match_regex(&regex)?),
            PathSpecifier::ConnectMatcher(_) => Self::Connect,
            PathSpecifier::PathMatchPolicy(_) => return Err(XdsError::Unsupported("path_match_policy".to_owned())),
        })
    }

    /// Whether a path without its query fulfills the condition. A regex does not use `ignore_case`.
    #[inline]
    pub fn matches(&self, path: &str, ignore_case: bool) -> bool {
        let same = |a: &[u8], b: &[u8]| if ignore_case { a.eq_ignore_ascii_case(b) } else { a == b };
        let starts =
            |prefix: &str| path.as_bytes().get(..prefix.len()).is_some_and(|start| same(start, prefix.as_bytes()));
        match self {
            Self::Prefix(prefix) => starts(prefix),
            Self::SeparatedPrefix(prefix) => {
                starts(prefix) && matches!(path.as_bytes().get(prefix.len()), None | Some(b'/'))
            }
            Self::Exact(exact) => same(path.as_bytes(), exact.as_bytes()),
            Self::Regex(regex) => regex.is_match(path.as_bytes()) == Some(true),
            Self::Connect => true,
        }
    }

    /// The steps that [`Self::matches`] takes at most. Comparisons are negligible.
    #[inline]
    pub fn steps(&self, path: &str) -> usize {
        if let Self::Regex(regex) = self { regex.steps(path.len()) } else { 0 }
    }

    /// The length of the part of a matching path that a prefix rewrite replaces.
    #[inline]
    pub fn matched_length(&self, path: &str) -> usize {
        match self {
            Self::Prefix(prefix) | Self::SeparatedPrefix(prefix) => prefix.len(),
            Self::Exact(_) | Self::Regex(_) | Self::Connect => path.len(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request<'a>(method: &'a Method, headers: &'a Headers, query: Option<&'a str>) -> RequestView<'a> {
        RequestView {
            method,
            scheme: "http",
            authority: "reviews:9080",
            path: "/a",
            query,
            headers,
            ambiguous_path: None,
            claims: None,
        }
    }

    fn regex(regex: &str) -> RegexMatcher {
        RegexMatcher { regex: regex.to_owned(), ..RegexMatcher::default() }
    }

    #[test]
    #[expect(deprecated, reason = "control planes still send the deprecated fields")]
    fn headers_match_as_envoy_matches_them() {
        use HeaderMatchSpecifier as M;
        let mut headers = Headers::default();
        for (name, value) in [("end-user", "jason"), ("n", "7"), ("twice", "a"), ("twice", "b"), ("empty", "")] {
            headers.append(name, value);
        }
        let cases = [
            ("end-user", Some(M::ExactMatch("jason".into())), false, true),
            ("end-user", Some(M::ExactMatch("jaso".into())), false, false),
            ("End-User", Some(M::PrefixMatch("ja".into())), false, true),
            ("end-user", Some(M::SuffixMatch("son".into())), false, true),
            ("end-user", Some(M::ContainsMatch("aso".into())), false, true),
            ("end-user", Some(M::SafeRegexMatch(regex("j.*n"))), false, true),
            ("end-user", Some(M::SafeRegexMatch(regex("j"))), false, false),
            ("end-user", Some(M::ExactMatch("jason".into())), true, false),
            ("absent", Some(M::ExactMatch("x".into())), false, false),
            ("absent", Some(M::ExactMatch("x".into())), true, true),
            ("absent", Some(M::PresentMatch(true)), false, false),
            ("absent", Some(M::PresentMatch(false)), false, true),
            ("absent", Some(M::PresentMatch(true)), true, true),
            ("empty", Some(M::PresentMatch(true)), false, true),
            ("empty", None, false, true),
            ("n", Some(M::RangeMatch(proto::envoy::r#type::v3::Int64Range { start: 0, end: 7 })), false, false),
            ("n", Some(M::RangeMatch(proto::envoy::r#type::v3::Int64Range { start: 7, end: 8 })), false, true),
            ("twice", Some(M::ExactMatch("b".into())), false, true),
            ("twice", Some(M::ExactMatch("a,b".into())), false, false),
            (":method", Some(M::ExactMatch("GET".into())), false, true),
            (":authority", Some(M::PrefixMatch("reviews".into())), false, true),
            (":path", Some(M::ExactMatch("/a?q=1".into())), false, true),
        ];
        for (name, header_match_specifier, invert_match, expected) in cases {
            let matcher =
                HeaderMatcher { name: name.into(), header_match_specifier, invert_match, ..HeaderMatcher::default() };
            let compiled = HeaderMatch::compile(matcher.clone()).expect("valid");
            assert_eq!(compiled.matches(&request(&Method::GET, &headers, Some("q=1"))), expected, "{matcher:?}");
        }
    }

    #[test]
    fn the_first_parameter_of_a_name_decides() {
        let exact = |text: &str| {
            Some(QueryParameterMatchSpecifier::StringMatch(WireStringMatcher {
                match_pattern: Some(MatchPattern::Exact(text.into())),
                ignore_case: false,
            }))
        };
        for (name, specifier, query, expected) in [
            ("a", exact("1"), "a=1&b=2", true),
            ("b", exact("2"), "a=1&b=2", true),
            ("a", exact("2"), "a=1&a=2", false),
            ("flag", Some(QueryParameterMatchSpecifier::PresentMatch(true)), "flag", true),
            ("flag", None, "flags=1", false),
            ("a", exact(""), "a", true),
        ] {
            let matcher = QueryParameterMatcher { name: name.into(), query_parameter_match_specifier: specifier };
            let compiled = QueryMatch::compile(matcher).expect("valid");
            assert_eq!(compiled.matches(Some(query)), expected, "{name} {query}");
        }
    }

    #[test]
    fn a_fraction_is_sampled_in_proportion() {
        let fraction = |numerator, denominator| {
            Fraction::compile(FractionalPercent { numerator, denominator }).expect("a known denominator")
        };
        assert_eq!(fraction(50, 0), fraction(5_000, 1));
        assert!((0..1_000).all(|_| fraction(100, 0).sample() && !fraction(0, 0).sample()));
        let sampled = (0..10_000).filter(|_| fraction(10, 0).sample()).count();
        assert!((800..1_200).contains(&sampled), "{sampled}");
    }

    #[test]
    fn an_invalid_byte_evades_no_regex() {
        let pattern = Pattern::Regex(full_match_regex(&regex(".*bot.*")).unwrap());
        assert!(StringMatcher { pattern, ignore_case: false }.matches(b"bot\xff"));
    }
}
