//! Decides whether a response is compressed, and with which content coding. The proxy compresses the body. Source:
//! Envoy's `envoy.filters.http.compressor`.
//!
//! - A listener has one filter for each content coding. They decide together.
//! - A response that could be compressed has `Vary: Accept-Encoding`, even if this client gets it uncompressed.

use std::{mem, sync::Arc};

use http::{
    StatusCode,
    header::{ACCEPT_ENCODING, ACCEPT_RANGES, CACHE_CONTROL, CONTENT_RANGE, ETAG},
};
use message::{
    Headers,
    known::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE},
};
use prost::Name;
use proto::{
    envoy::extensions::{
        compression::{brotli::compressor::v3::Brotli, gzip::compressor::v3::Gzip},
        filters::http::compressor::v3::Compressor as WireCompressor,
    },
    google::protobuf::Any,
};

use super::{Decision, FilterRequest, HttpFilter, HttpFilters};
use crate::{
    matcher::StringMatcher,
    protobuf::{XdsError, number, reject_unread_fields, take_all, unpack},
    vary,
};

/// Envoy's default for `min_content_length`.
const MIN_BYTES: u32 = 30;

/// A content coding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ContentCoding {
    /// `gzip`
    Gzip,
    /// `br`
    Brotli,
}

/// The filter for one content coding.
#[derive(Debug)]
pub struct Compressor {
    coding: ContentCoding,
    /// Whether it wins over other codings with the same q-value.
    is_preferred: bool,
    min_bytes: u64,
    content_types: Vec<StringMatcher>,
    uncompressible_statuses: Vec<u32>,
}

pub(super) fn compile(config: &Any) -> Result<Arc<dyn HttpFilter>, XdsError> {
    let mut wire: WireCompressor = unpack(config)?;
    let library = wire.compressor_library.take().and_then(|library| library.typed_config);
    let mut responses = wire.response_direction_config.take().unwrap_or_default();
    let mut common = responses.common_config.take().unwrap_or_default();
    let compressor = Compressor {
        coding: ContentCoding::compile(&library.ok_or(XdsError::Missing("compressor_library"))?)?,
        is_preferred: mem::take(&mut wire.choose_first),
        min_bytes: number(common.min_content_length.take()).unwrap_or(MIN_BYTES).into(),
        content_types: take_all(&mut common.content_type_matcher, StringMatcher::compile)?,
        uncompressible_statuses: mem::take(&mut responses.uncompressible_response_codes),
    };
    // The field is ignored, because this proxy always weakens the `ETag` of a compressed response.
    responses.weaken_etag_on_compress = false;
    reject_unread_fields(&common)?;
    reject_unread_fields(&responses)?;
    reject_unread_fields(&wire)?;
    if compressor.content_types.is_empty() {
        return Err(XdsError::Missing("content_type_matcher"));
    }
    Ok(Arc::new(compressor))
}

impl ContentCoding {
    fn compile(library: &Any) -> Result<Self, XdsError> {
        if library.type_url == Gzip::type_url() {
            reject_unread_fields(&unpack::<Gzip>(library)?).map(|()| Self::Gzip)
        } else if library.type_url == Brotli::type_url() {
            reject_unread_fields(&unpack::<Brotli>(library)?).map(|()| Self::Brotli)
        } else {
            Err(XdsError::Unsupported(format!("compressor library {:?}", library.type_url)))
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Brotli => "br",
        }
    }

    /// Changes the headers of a response whose body gets this coding.
    pub fn declare(self, headers: &mut Headers) {
        headers.insert(CONTENT_ENCODING, self.name());
        headers.remove(CONTENT_LENGTH);
        // Ranges and a strong validator refer to the bytes of the uncompressed body. Source: nginx's gzip filter.
        headers.remove(ACCEPT_RANGES);
        if let Some(tag) = headers.get(ETAG).filter(|tag| !matches!(tag, [b'W' | b'w', b'/', ..])) {
            let weak = [b"W/".as_slice(), tag].concat();
            headers.insert(ETAG, weak);
        }
    }
}

impl HttpFilter for Compressor {
    fn request(&self, _request: &mut FilterRequest<'_>) -> Decision {
        Decision::Continue
    }

    fn compressor(&self) -> Option<&Compressor> {
        Some(self)
    }
}

impl Compressor {
    /// As in Envoy, a response without a content type or a length counts as compressible.
    fn can_compress(&self, status: StatusCode, headers: &Headers, body_bytes: Option<u64>) -> bool {
        // Some servers give a 304 the length 0, which is not that of the response that it validates.
        let declared =
            headers.get_number(CONTENT_LENGTH).filter(|bytes: &u64| *bytes > 0 || status != StatusCode::NOT_MODIFIED);
        let is_listed = |content_type: &[u8]| {
            let media_type = content_type.split(|byte| *byte == b';').next().unwrap_or_default();
            self.content_types.iter().any(|listed| listed.matches(media_type.trim_ascii()))
        };
        !status.is_informational()
            && !self.uncompressible_statuses.contains(&u32::from(status.as_u16()))
            && declared.or(body_bytes).is_none_or(|bytes| bytes >= self.min_bytes)
            && headers.get(CONTENT_TYPE).is_none_or(is_listed)
            && !headers.contains(CONTENT_ENCODING)
            && !headers.contains(CONTENT_RANGE)
            && !headers.has_token(CACHE_CONTROL, "no-transform")
    }
}

impl HttpFilters {
    fn compressors(&self) -> impl Iterator<Item = &Compressor> {
        self.of_route(None).filter_map(HttpFilter::compressor)
    }

    /// The content coding that the `Accept-Encoding` of a request chooses among those of the listener.
    pub fn accepted_coding(&self, request: &Headers) -> Option<ContentCoding> {
        let is_allowed = |compressor: &&Compressor| {
            !q_values(request).any(|(name, q_value)| name == compressor.coding.name() && q_value <= 0.0)
        };
        let allowed: Vec<_> = self.compressors().filter(is_allowed).collect();
        let for_wildcard = allowed.iter().find(|compressor| compressor.is_preferred).or(allowed.first())?;
        let mut best = ((0.0, true), None);
        for (name, q_value) in q_values(request) {
            let named = allowed.iter().find(|compressor| compressor.coding.name() == name);
            let rank = (q_value, named.is_some_and(|compressor| compressor.is_preferred));
            if rank > best.0 && (named.is_some() || name == "identity" || name == "*") {
                best = (rank, named.or((name == "*").then_some(for_wildcard)));
            }
        }
        best.1.map(|compressor| compressor.coding)
    }

    /// Adds `Vary` to a response that could be compressed. Returns `accepted` if this one is to be. `body_bytes`: the
    /// size of the body, if it is known.
    pub fn negotiate_coding(
        &self,
        accepted: Option<ContentCoding>,
        status: StatusCode,
        headers: &mut Headers,
        body_bytes: Option<u64>,
    ) -> Option<ContentCoding> {
        let eligible: Vec<_> = self.compressors().filter(|one| one.can_compress(status, headers, body_bytes)).collect();
        if !eligible.is_empty() {
            vary::add(headers, "Accept-Encoding");
        }
        accepted.filter(|coding| eligible.iter().any(|compressor| compressor.coding == *coding))
    }
}

/// The elements of `Accept-Encoding`. One whose q-value is no number is skipped.
fn q_values(request: &Headers) -> impl Iterator<Item = (&str, f32)> {
    request.get_list(ACCEPT_ENCODING).filter_map(|entry| {
        let entry = str::from_utf8(entry).ok()?;
        let (name, parameter) = entry.split_once(';').unwrap_or((entry, ""));
        let q_value = match parameter.split_once('=') {
            Some((key, value)) if key.trim().eq_ignore_ascii_case("q") => value.trim().parse::<f32>().ok()?,
            _ => 1.0,
        };
        Some((name.trim(), q_value))
    })
}

#[cfg(test)]
mod tests {
    use http::header::VARY;

    use super::{
        ContentCoding::{Brotli as Br, Gzip as Gz},
        *,
    };

    /// Brotli, which is preferred, and gzip, for HTML of at least 30 bytes.
    fn filters() -> HttpFilters {
        let filter = |coding| {
            let compressor: Arc<dyn HttpFilter> = Arc::new(Compressor {
                coding,
                is_preferred: coding == Br,
                min_bytes: 30,
                content_types: vec![StringMatcher::exact("text/html")],
                uncompressible_statuses: vec![206],
            });
            (String::new(), compressor)
        };
        HttpFilters {
            filters: [filter(Br), filter(Gz)].into(),
            envoy_headers: false,
            has_scripts: false,
            has_compressors: true,
        }
    }

    fn header(name: &'static str, value: &'static str) -> Headers {
        Headers::from_iter([(name, value)])
    }

    #[test]
    fn the_highest_q_value_chooses_the_coding() {
        for (accepted, expected) in [
            ("gzip", Some(Gz)),
            ("gzip, deflate, br", Some(Br)),
            ("br;q=0.5, gzip ; Q=0.6", Some(Gz)),
            ("*", Some(Br)),
            ("br;q=0, *", Some(Gz)),
            ("gzip;q=0", None),
            ("gzip;q=0.5, identity", None),
            ("gzip;q=x, br;q=nan, *;q=-1", None),
            (",;=,", None),
        ] {
            assert_eq!(filters().accepted_coding(&header("accept-encoding", accepted)), expected, "{accepted}");
        }
    }

    #[test]
    fn only_a_compressible_response_varies() {
        for (status, name, value, is_compressed) in [
            (200, "content-type", "text/html ; charset=utf-8", true),
            (200, "content-type", "text/event-stream", false),
            (200, "content-length", "30", true),
            (200, "content-length", "29", false),
            (200, "content-encoding", "br", false),
            (200, "cache-control", "public, No-Transform", false),
            (206, "content-type", "text/html", false),
            (416, "content-range", "bytes */99", false),
            (304, "content-length", "0", true),
            (101, "upgrade", "websocket", false),
        ] {
            let mut headers = header(name, value);
            let status = StatusCode::from_u16(status).unwrap();
            let coding = filters().negotiate_coding(Some(Gz), status, &mut headers, None);
            assert_eq!([coding.is_some(), headers.contains(VARY)], [is_compressed; 2], "{status} {name}: {value}");
        }
    }

    #[test]
    fn a_compressed_response_has_a_weak_etag_and_no_ranges() {
        for tag in ["\"7\"", "W/\"7\""] {
            let mut headers = Headers::from_iter([("etag", tag), ("accept-ranges", "bytes")]);
            Gz.declare(&mut headers);
            assert_eq!(headers.get_str(ETAG), Some("W/\"7\""));
            assert!(!headers.contains(ACCEPT_RANGES));
        }
    }
}
