//! Encodes response compression as Envoy's compressor filters.

use model::{Compression, ContentCoding};
use proto::envoy::{
    config::core::v3::TypedExtensionConfig,
    extensions::{
        compression::{brotli::compressor::v3::Brotli, gzip::compressor::v3::Gzip},
        filters::http::compressor::v3::{
            Compressor,
            compressor::{CommonDirectionConfig, ResponseDirectionConfig},
        },
    },
    r#type::matcher::v3::StringMatcher,
};

use super::NamedFilter;
use crate::encode::wire::{any, exact_matcher, number};

/// The range of a partial response refers to the uncompressed body.
const PARTIAL_CONTENT: u32 = 206;

/// One filter for each content coding.
pub(super) fn encode(settings: &Compression) -> impl Iterator<Item = NamedFilter> {
    let matcher = |content_type: &String| StringMatcher { ignore_case: true, ..exact_matcher(content_type) };
    let responses = ResponseDirectionConfig {
        common_config: Some(CommonDirectionConfig {
            min_content_length: settings.bytes_min.and_then(number),
            content_type_matcher: settings.content_types.iter().map(matcher).collect(),
            ..Default::default()
        }),
        uncompressible_response_codes: vec![PARTIAL_CONTENT],
        weaken_etag_on_compress: true,
        ..Default::default()
    };
    settings.codings.iter().enumerate().map(move |(index, coding)| {
        let (name, library) = match coding {
            ContentCoding::Gzip => ("gzip", any(&Gzip::default())),
            ContentCoding::Brotli => ("brotli", any(&Brotli::default())),
        };
        let config = Compressor {
            compressor_library: Some(TypedExtensionConfig { name: name.to_owned(), typed_config: Some(library) }),
            response_direction_config: Some(responses.clone()),
            choose_first: index == 0,
            ..Default::default()
        };
        NamedFilter::new("envoy.filters.http.compressor", &config)
    })
}
