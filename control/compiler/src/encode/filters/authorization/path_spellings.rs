//! Extends the paths of a rate limit to the spellings that many applications treat alike: any case, and with or without
//! a trailing slash. Source: parse-community/parse-server#10501.

use proto::envoy::r#type::matcher::v3::{StringMatcher, string_matcher::MatchPattern};

use super::condition::{Condition, PermissionMatcher};
use crate::encode::wire::safe_regex_matcher;

impl Condition<PermissionMatcher> {
    /// Extends the paths that make a request count to all their spellings. Paths that exempt a request stay as they
    /// are. `counts` says whether a request that matches this condition is counted.
    pub(crate) fn with_path_spellings(self, counts: bool) -> Self {
        let each =
            |inner: Vec<Self>| -> Vec<Self> { inner.into_iter().map(|one| one.with_path_spellings(counts)).collect() };
        match self {
            Self::All(inner) => Self::All(each(inner)),
            Self::Any(inner) => Self::Any(each(inner)),
            Self::Not(inner) => Self::Not(Box::new(inner.with_path_spellings(!counts))),
            Self::Match(PermissionMatcher::Path(StringMatcher { match_pattern: Some(pattern), .. })) if counts => {
                Self::any(spellings(pattern).into_iter().map(PermissionMatcher::Path).map(Self::Match).collect())
            }
            other => other,
        }
    }
}

fn spellings(pattern: MatchPattern) -> Vec<StringMatcher> {
    let toggle_slash = |path: &str| path.strip_suffix('/').map_or_else(|| format!("{path}/"), str::to_owned);
    let other = match &pattern {
        MatchPattern::SafeRegex(template) => {
            return vec![safe_regex_matcher(&format!("(?i){}/?", template.regex.trim_end_matches('/')))];
        }
        MatchPattern::Exact(path) | MatchPattern::Prefix(path) if path != "/" => {
            Some(MatchPattern::Exact(toggle_slash(path)))
        }
        MatchPattern::Suffix(path) if path != "/" => Some(MatchPattern::Suffix(toggle_slash(path))),
        _ => None,
    };
    [pattern]
        .into_iter()
        .chain(other)
        .map(|one| StringMatcher { match_pattern: Some(one), ignore_case: true })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encode::wire::exact_matcher;

    #[test]
    fn only_a_path_that_counts_is_widened() {
        let path = |text: &str, ignore_case| {
            Condition::Match(PermissionMatcher::Path(StringMatcher { ignore_case, ..exact_matcher(text) }))
        };
        let not = |inner: Condition<PermissionMatcher>| Condition::Not(Box::new(inner));
        let exact = || path("/login", false);
        let wide = || Condition::Any(vec![path("/login", true), path("/login/", true)]);
        assert_eq!(exact().with_path_spellings(true), wide());
        assert_eq!(exact().with_path_spellings(false), exact());
        assert_eq!(not(exact()).with_path_spellings(true), not(exact()));
        assert_eq!(not(exact()).with_path_spellings(false), not(wide()));
    }
}
