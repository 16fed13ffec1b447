//! Matches JWT claims. In xDS these are matchers on the dynamic metadata of the `jwt_authn` filter.

use std::mem;

use proto::envoy::r#type::matcher::v3::{
    MetadataMatcher, ValueMatcher as WireValueMatcher, list_matcher,
    metadata_matcher::{PathSegment, path_segment::Segment},
    value_matcher::MatchPattern,
};
use serde_json::Value;
use types::names::{ANY_CLAIM, WITHHELD_CLAIMS};

use super::{
    matcher::{Claims, StringMatcher, VALUE_STEPS},
    protobuf::{XdsError, reject_unread_fields},
};

/// The dynamic metadata key of the claims. Source: Envoy's `payload_in_metadata`.
pub(crate) const CLAIMS: &str = "payload";

/// A condition on one claim.
#[derive(Debug)]
pub struct ClaimMatch {
    /// The path of the claim.
    path: Vec<String>,
    value: ValueMatcher,
    invert: bool,
}

#[derive(Debug)]
enum ValueMatcher {
    String(StringMatcher),
    /// An element of a list.
    Element(Box<Self>),
    Any(Vec<Self>),
}

impl ClaimMatch {
    /// Parses a matcher on the metadata of `jwt_authn`. Any other metadata is rejected, because no other filter sets
    /// any.
    pub fn compile(mut matcher: MetadataMatcher) -> Result<Self, XdsError> {
        let name = |segment: PathSegment| match segment.segment {
            Some(Segment::Key(name)) => Ok(name),
            None => Err(XdsError::Missing("path.key")),
        };
        let mut path = mem::take(&mut matcher.path).into_iter().map(name).collect::<Result<Vec<_>, _>>()?;
        if mem::take(&mut matcher.filter) != "envoy.filters.http.jwt_authn"
            || path.first().is_none_or(|name| name != CLAIMS)
        {
            return Err(XdsError::Unsupported("dynamic metadata other than JWT claims".to_owned()));
        }
        path.remove(0);
        let value = ValueMatcher::compile(matcher.value.take().ok_or(XdsError::Missing("value"))?)?;
        let invert = mem::take(&mut matcher.invert);
        reject_unread_fields(&matcher)?;
        Ok(Self { path, value, invert })
    }

    /// The most steps that [`Self::matches`] takes.
    pub fn steps(&self, claims: Option<&Claims>) -> usize {
        claims.and_then(|Claims(claims)| find(claims, &self.path)).map_or(0, |claim| self.value.steps(claim))
    }

    /// As [`Self::matches`], but `None` if the provider has withheld the claim, so that its value is unknown. Also
    /// `None` if the match could take too long.
    pub(crate) fn decide(&self, claims: Option<&Claims>) -> Option<bool> {
        let is_withheld = claims.zip(self.path.first()).is_some_and(|(Claims(claims), name)| {
            let is_listed = |name: &str| claims[WITHHELD_CLAIMS].get(name).is_some();
            find(claims, &self.path).is_none_or(Value::is_null) && (is_listed(name) || is_listed(ANY_CLAIM))
        });
        (!is_withheld && self.steps(claims) <= types::Regex::MATCH_STEPS_MAX).then(|| self.matches(claims))
    }

    /// Without a JWT, no claim matches.
    pub fn matches(&self, claims: Option<&Claims>) -> bool {
        let claim = claims.and_then(|Claims(claims)| find(claims, &self.path));
        claim.is_some_and(|claim| self.value.matches(claim)) != self.invert
    }
}

impl ValueMatcher {
    fn compile(matcher: WireValueMatcher) -> Result<Self, XdsError> {
        match matcher.match_pattern {
            Some(MatchPattern::StringMatch(matcher)) => StringMatcher::compile(matcher).map(Self::String),
            Some(MatchPattern::ListMatch(list)) => match list.match_pattern {
                Some(list_matcher::MatchPattern::OneOf(element)) => {
                    Ok(Self::Element(Box::new(Self::compile(*element)?)))
                }
                None => Err(XdsError::Missing("one_of")),
            },
            Some(MatchPattern::OrMatch(any)) => {
                any.value_matchers.into_iter().map(Self::compile).collect::<Result<_, _>>().map(Self::Any)
            }
            _ => Err(XdsError::Unsupported(
                "a metadata matcher other than string_match, list_match and or_match".to_owned(),
            )),
        }
    }

    fn steps(&self, claim: &Value) -> usize {
        match self {
            Self::String(matcher) => VALUE_STEPS + matcher.steps(claim.as_str().map_or(0, str::len)),
            Self::Element(value) => claim.as_array().into_iter().flatten().map(|claim| value.steps(claim)).sum(),
            Self::Any(values) => values.iter().map(|value| value.steps(claim)).sum(),
        }
    }

    fn matches(&self, claim: &Value) -> bool {
        match self {
            Self::String(matcher) => claim.as_str().is_some_and(|claim| matcher.matches(claim.as_bytes())),
            Self::Element(value) => claim.as_array().is_some_and(|list| list.iter().any(|claim| value.matches(claim))),
            Self::Any(values) => values.iter().any(|value| value.matches(claim)),
        }
    }
}

/// The claim at the end of a path of names.
pub(crate) fn find<'a>(claims: &'a Value, path: &[String]) -> Option<&'a Value> {
    path.iter().try_fold(claims, |claims, name| claims.get(name))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_withheld_claim_is_unknown() {
        let matcher = ClaimMatch { path: vec!["groups".into()], value: ValueMatcher::Any(Vec::new()), invert: false };
        for (claims, expected) in [
            (json!({}), Some(false)),
            (json!({"_claim_names": {"groups": "src1"}}), None),
            (json!({"_claim_names": {"roles": "src1"}}), Some(false)),
            (json!({"_claim_names": {"*": "userinfo"}}), None),
            (json!({"_claim_names": {"*": "userinfo"}, "groups": null}), None),
            (json!({"_claim_names": {"*": "userinfo"}, "groups": []}), Some(false)),
        ] {
            assert_eq!(matcher.decide(Some(&Claims(claims.clone().into()))), expected, "{claims}");
        }
    }
}
