//! The pages of the dashboard and of the book, embedded in the binary.
//!
//! `make build` bundles them from `app/` and `docs/`. Without that, there is one page, which says so.

use std::io::Read;

use axum::{
    extract::Path,
    response::{IntoResponse, Redirect},
};
use flate2::read::GzDecoder;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};

use crate::{
    error::{ApiError, HandlerResult},
    json::ApiQuery,
};

/// A file of the dashboard.
struct File {
    /// The value of `content-type`.
    content_type: &'static str,
    /// The value of `etag`, with its quotes.
    etag: &'static str,
    /// The content, compressed by gzip.
    gzip: &'static [u8],
}

/// Each path with its file, made by `build.rs`.
const FILES: &[(&str, File)] = include!(concat!(env!("OUT_DIR"), "/files.rs"));

/// The pages load nothing from other origins, and cannot be framed.
const SECURITY_HEADERS: [(HeaderName, HeaderValue); 6] = [
    (
        header::CONTENT_SECURITY_POLICY,
        HeaderValue::from_static("default-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'"),
    ),
    (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
    (header::X_FRAME_OPTIONS, HeaderValue::from_static("DENY")),
    (header::REFERRER_POLICY, HeaderValue::from_static("no-referrer")),
    (HeaderName::from_static("cross-origin-opener-policy"), HeaderValue::from_static("same-origin")),
    (HeaderName::from_static("cross-origin-resource-policy"), HeaderValue::from_static("same-origin")),
];

pub(crate) async fn redirect() -> Redirect {
    Redirect::temporary("/dashboard/")
}

pub(crate) async fn book() -> Redirect {
    Redirect::temporary("/dashboard/book/index.html")
}

pub(crate) async fn index(api_query: ApiQuery, headers: HeaderMap) -> HandlerResult {
    file(Path(String::new()), api_query, headers).await
}

pub(crate) async fn file(Path(path): Path<String>, api_query: ApiQuery, headers: HeaderMap) -> HandlerResult {
    let file = embedded(&path).ok_or_else(|| ApiError::new(StatusCode::NOT_FOUND, "the dashboard has no such file"))?;
    // Browsers revalidate the file on each use.
    let caching = [(header::ETAG, file.etag), (header::CACHE_CONTROL, "no-cache"), (header::VARY, "accept-encoding")];
    let known = headers.get_all(header::IF_NONE_MATCH).iter().filter_map(|value| value.to_str().ok());
    if known.flat_map(|value| value.split(',')).any(|etag| etag.trim().trim_start_matches("W/") == file.etag) {
        return Ok((StatusCode::NOT_MODIFIED, SECURITY_HEADERS, caching).into_response());
    }
    let content = [(header::CONTENT_TYPE, file.content_type)];
    if api_query.accepts_gzip {
        return Ok(
            (SECURITY_HEADERS, caching, content, [(header::CONTENT_ENCODING, "gzip")], file.gzip).into_response()
        );
    }
    let mut plain = Vec::new();
    GzDecoder::new(file.gzip).read_to_end(&mut plain)?;
    Ok((SECURITY_HEADERS, caching, content, plain).into_response())
}

/// The file at a path below `/dashboard/`, for example `app.js`. The empty path is the page itself.
fn embedded(path: &str) -> Option<&'static File> {
    FILES.iter().find(|(name, _)| *name == path).map(|(_, file)| file)
}

#[cfg(test)]
mod tests {
    use super::embedded;

    #[test]
    fn the_page_is_there_with_and_without_a_bundle() {
        let page = embedded("").expect("a page");
        assert!(page.content_type.starts_with("text/html"));
        assert_eq!(page.gzip[..2], [0x1f, 0x8b], "it is compressed by gzip");
        assert!(embedded("app.ts").is_none());
    }
}
