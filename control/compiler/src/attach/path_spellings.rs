//! Extends the paths of a rate limit to the spellings that many applications treat alike: any case, and with or without
//! a trailing slash. Source: parse-community/parse-server#10501.

use model::{Condition, RequestMatch, StringMatch};

/// Extends the paths that make a request count to all their spellings. Paths that exempt a request stay as they are.
/// `counts` says whether a request that matches the condition is counted.
pub(super) fn with_path_spellings(condition: Condition<RequestMatch>, counts: bool) -> Condition<RequestMatch> {
    let each = |inner: Vec<_>| inner.into_iter().map(|one| with_path_spellings(one, counts)).collect();
    match condition {
        Condition::All(inner) => Condition::All(each(inner)),
        Condition::Any(inner) => Condition::Any(each(inner)),
        Condition::Not(inner) => Condition::Not(Box::new(with_path_spellings(*inner, !counts))),
        Condition::Match(RequestMatch::Path { value, .. }) if counts => spellings(value),
        other => other,
    }
}

fn spellings(value: StringMatch) -> Condition<RequestMatch> {
    let toggle_slash = |path: &str| path.strip_suffix('/').map_or_else(|| format!("{path}/"), str::to_owned);
    let other = match &value {
        StringMatch::Regex(template) => {
            return path(StringMatch::Regex(format!("(?i){}/?", template.trim_end_matches('/'))), false);
        }
        StringMatch::Exact(path) | StringMatch::Prefix(path) if path != "/" => {
            Some(StringMatch::Exact(toggle_slash(path)))
        }
        StringMatch::Suffix(path) if path != "/" => Some(StringMatch::Suffix(toggle_slash(path))),
        _ => None,
    };
    Condition::any([value].into_iter().chain(other).map(|value| path(value, true)).collect())
}

fn path(value: StringMatch, ignores_case: bool) -> Condition<RequestMatch> {
    Condition::Match(RequestMatch::Path { value, ignores_case })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_path_that_counts_is_widened() {
        let path = |text: &str, ignores_case| path(StringMatch::Exact(text.to_owned()), ignores_case);
        let not = |inner: Condition<RequestMatch>| Condition::Not(Box::new(inner));
        let exact = || path("/login", false);
        let wide = || Condition::Any(vec![path("/login", true), path("/login/", true)]);
        assert_eq!(with_path_spellings(exact(), true), wide());
        assert_eq!(with_path_spellings(exact(), false), exact());
        assert_eq!(with_path_spellings(not(exact()), true), not(exact()));
        assert_eq!(with_path_spellings(not(exact()), false), not(wide()));
    }
}
