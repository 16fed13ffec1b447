//! Encodes a listener's limit on the bodies of requests as Envoy's buffer filter.

use model::{Client, Feature};
use proto::{
    envoy::{
        config::core::v3::TypedExtensionConfig,
        extensions::{
            common::matching::v3::ExtensionWithMatcher,
            filters::{common::matcher::action::v3::SkipFilter, http::buffer::v3::Buffer},
        },
        r#type::matcher::v3::HttpRequestHeaderMatchInput,
    },
    google::protobuf::Any,
    xds::{
        core::v3::TypedExtensionConfig as MatcherExtension,
        r#type::matcher::v3::{
            Matcher, StringMatcher as ValueMatcher,
            matcher::{
                MatcherList, MatcherType, OnMatch,
                matcher_list::{
                    FieldMatcher, Predicate,
                    predicate::{MatchType, PredicateList, SinglePredicate, single_predicate},
                },
                on_match,
            },
            string_matcher::MatchPattern,
        },
    },
};

use super::NamedFilter;
use crate::encode::wire::{any, number};

pub(super) const NAME: &str = "envoy.filters.http.buffer";

/// Envoy's buffer filter waits for the end of a request, which would stall gRPC streams and upgrades. So Envoy skips it
/// for them. Our proxy buffers nothing, and exempts them by itself.
pub(super) fn encode(bytes: u64, client: Client) -> NamedFilter {
    let buffer = Buffer { max_request_bytes: number(bytes.try_into().unwrap_or(u32::MAX)) };
    if client.has(Feature::StreamingBodyLimit) {
        return NamedFilter::new(NAME, &buffer);
    }
    let predicate = vec![
        header_is(":method", MatchPattern::Exact("GET".to_owned())),
        header_is("upgrade", MatchPattern::Exact("websocket".to_owned())),
    ];
    let matchers = vec![
        skip_if(Predicate { match_type: Some(MatchType::AndMatcher(PredicateList { predicate })) }),
        skip_if(header_is("content-type", MatchPattern::Exact("application/grpc".to_owned()))),
        skip_if(header_is("content-type", MatchPattern::Prefix("application/grpc+".to_owned()))),
        skip_if(header_is("content-type", MatchPattern::Prefix("application/grpc;".to_owned()))),
    ];
    let matcher_type = Some(MatcherType::MatcherList(MatcherList { matchers }));
    let config = ExtensionWithMatcher {
        xds_matcher: Some(Matcher { matcher_type, on_no_match: None }),
        extension_config: Some(TypedExtensionConfig { name: NAME.to_owned(), typed_config: Some(any(&buffer)) }),
        ..Default::default()
    };
    NamedFilter::new(NAME, &config)
}

fn header_is(header: &str, pattern: MatchPattern) -> Predicate {
    // Policies match a content type with its case. Another spelling must not evade both a policy and the limit.
    let value = ValueMatcher { ignore_case: header == "upgrade", match_pattern: Some(pattern) };
    let single = SinglePredicate {
        input: Some(matcher_extension(header, any(&HttpRequestHeaderMatchInput { header_name: header.to_owned() }))),
        matcher: Some(single_predicate::Matcher::ValueMatch(value)),
    };
    Predicate { match_type: Some(MatchType::SinglePredicate(single)) }
}

/// Skips a filter for the requests that match.
fn skip_if(predicate: Predicate) -> FieldMatcher {
    let skip = on_match::OnMatch::Action(matcher_extension("skip", any(&SkipFilter {})));
    FieldMatcher { predicate: Some(predicate), on_match: Some(OnMatch { on_match: Some(skip), keep_matching: false }) }
}

fn matcher_extension(name: &str, config: Any) -> MatcherExtension {
    MatcherExtension { name: name.to_owned(), typed_config: Some(config) }
}
