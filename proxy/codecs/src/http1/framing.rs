//! The length of a message's body, by RFC 9112, section 6.

use std::io;

use http::{Method, StatusCode, Version};
use message::{
    Headers,
    known::{CONTENT_LENGTH, TRANSFER_ENCODING},
};

/// Why a message is rejected. Its connection closes, because the end of the message is not known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// Not the grammar of RFC 9112.
    #[error("the start line or a header is malformed")]
    Syntax,
    /// A bare LF in trailers, or in a head that requires CR LF.
    #[error("a line does not end with CR LF")]
    LineEnd,
    /// Neither origin form, absolute form nor `*`.
    #[error("the request target must be a path or a URL")]
    Target,
    /// Beyond [`HeadLimits::target_bytes`](crate::http1::HeadLimits).
    #[error("the request target is too long")]
    TargetTooLong,
    /// Beyond [`HeadLimits::bytes`](crate::http1::HeadLimits).
    #[error("the headers are too long")]
    HeadTooLong,
    /// Beyond [`HeadLimits::headers`](crate::http1::HeadLimits).
    #[error("there are too many headers")]
    TooManyHeaders,
    /// An invalid or ambiguous length.
    #[error("Content-Length must be one number")]
    ContentLength,
    /// Both `Content-Length` and `Transfer-Encoding`, which is a request smuggling vector.
    #[error("it has both Content-Length and Transfer-Encoding")]
    AmbiguousFraming,
    /// The end of the body cannot be found.
    #[error("the last transfer coding must be chunked, once, in HTTP/1.1")]
    NotChunked,
    /// A coding such as gzip.
    #[error("the only supported transfer coding is chunked")]
    Coding,
    /// Invalid chunked framing.
    #[error("a chunk of the body is malformed")]
    Chunk,
}

impl Malformed {
    /// The response to a request with this error.
    pub fn status(self) -> StatusCode {
        match self {
            Self::TargetTooLong => StatusCode::URI_TOO_LONG,
            Self::HeadTooLong | Self::TooManyHeaders => StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
            Self::Coding => StatusCode::NOT_IMPLEMENTED,
            Self::Syntax
            | Self::LineEnd
            | Self::Target
            | Self::ContentLength
            | Self::AmbiguousFraming
            | Self::NotChunked
            | Self::Chunk => StatusCode::BAD_REQUEST,
        }
    }
}

/// How a body is framed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodyLength {
    /// The body has this many bytes.
    Exact(u64),
    /// The body ends with an empty chunk.
    Chunked,
    /// The body is close-delimited, which only that of a response can be.
    UntilClose,
}

impl BodyLength {
    pub(crate) fn of_request(version: Version, headers: &Headers) -> Result<Self, Malformed> {
        if headers.contains(TRANSFER_ENCODING) {
            chunked_only(headers)?;
            if headers.contains(CONTENT_LENGTH) {
                return Err(Malformed::AmbiguousFraming);
            }
            return if version == Version::HTTP_11 { Ok(Self::Chunked) } else { Err(Malformed::NotChunked) };
        }
        if !headers.contains(CONTENT_LENGTH) {
            return Ok(Self::Exact(0));
        }
        single_length(headers).map(Self::Exact).ok_or(Malformed::ContentLength)
    }

    /// The length of a response to a request with `method`.
    pub(crate) fn of_response(method: &Method, status: StatusCode, headers: &Headers) -> Result<Self, Malformed> {
        let empty = status.is_informational() || matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED);
        if empty || method == Method::HEAD {
            return Ok(Self::Exact(0));
        }
        if headers.contains(TRANSFER_ENCODING) {
            // Transfer-Encoding overrides Content-Length.
            return chunked_only(headers).map(|()| Self::Chunked);
        }
        if let Some(length) = single_length(headers) {
            return Ok(Self::Exact(length));
        }
        // Some servers repeat the same length.
        let mut lengths = headers.get_list(CONTENT_LENGTH).map(number);
        let Some(first) = lengths.next().transpose()? else { return Ok(Self::UntilClose) };
        if lengths.all(|other| other == Ok(first)) { Ok(Self::Exact(first)) } else { Err(Malformed::ContentLength) }
    }
}

/// The `Content-Length`, if the message has one line of it with one number.
fn single_length(headers: &Headers) -> Option<u64> {
    let mut lines = headers.get_all(CONTENT_LENGTH);
    number(lines.next()?).ok().filter(|_| lines.next().is_none())
}

/// Checks that the transfer codings are `chunked` alone.
fn chunked_only(headers: &Headers) -> Result<(), Malformed> {
    let mut count = 0;
    let mut chunked = 0;
    let mut last = false;
    for coding in headers.get_list(TRANSFER_ENCODING) {
        last = coding.eq_ignore_ascii_case(b"chunked");
        count += 1;
        chunked += u32::from(last);
    }
    match (last, chunked, count) {
        (true, 1, 1) => Ok(()),
        (true, 1, _) => Err(Malformed::Coding),
        _ => Err(Malformed::NotChunked),
    }
}

fn number(digits: &[u8]) -> Result<u64, Malformed> {
    let append = |number: u64, digit: &u8| number.checked_mul(10)?.checked_add(char::from(*digit).to_digit(10)?.into());
    digits.iter().try_fold(0, append).filter(|_| !digits.is_empty()).ok_or(Malformed::ContentLength)
}

impl From<Malformed> for io::Error {
    fn from(error: Malformed) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(lines: &[(&'static str, &'static str)]) -> Headers {
        lines.iter().copied().collect()
    }

    const TE: &str = "transfer-encoding";
    const CL: &str = "content-length";

    #[test]
    fn a_request_has_one_length() {
        for (lines, expected) in [
            (vec![], Ok(BodyLength::Exact(0))),
            (vec![(CL, "7")], Ok(BodyLength::Exact(7))),
            (vec![(CL, "+7")], Err(Malformed::ContentLength)),
            (vec![(CL, "0x7")], Err(Malformed::ContentLength)),
            (vec![(CL, "")], Err(Malformed::ContentLength)),
            (vec![(CL, "7, 7")], Err(Malformed::ContentLength)),
            (vec![(CL, "7"), (CL, "7")], Err(Malformed::ContentLength)),
            (vec![(CL, "18446744073709551616")], Err(Malformed::ContentLength)),
            (vec![(TE, "Chunked")], Ok(BodyLength::Chunked)),
            (vec![(TE, "chunked"), (CL, "7")], Err(Malformed::AmbiguousFraming)),
            (vec![(TE, "chunked, chunked")], Err(Malformed::NotChunked)),
            (vec![(TE, "chunked"), (TE, "chunked")], Err(Malformed::NotChunked)),
            (vec![(TE, "gzip, chunked")], Err(Malformed::Coding)),
            (vec![(TE, "chunked, gzip")], Err(Malformed::NotChunked)),
            (vec![(TE, "xchunked")], Err(Malformed::NotChunked)),
            (vec![(TE, "")], Err(Malformed::NotChunked)),
        ] {
            assert_eq!(BodyLength::of_request(Version::HTTP_11, &headers(&lines)), expected, "{lines:?}");
        }
        let old = BodyLength::of_request(Version::HTTP_10, &headers(&[(TE, "chunked")]));
        assert_eq!(old, Err(Malformed::NotChunked));
    }

    #[test]
    fn a_response_has_one_length() {
        for (status, lines, expected) in [
            (200, vec![], Ok(BodyLength::UntilClose)),
            (200, vec![(CL, "7")], Ok(BodyLength::Exact(7))),
            (200, vec![(CL, "7"), (CL, "7")], Ok(BodyLength::Exact(7))),
            (200, vec![(CL, "7, 8")], Err(Malformed::ContentLength)),
            (200, vec![(CL, "7"), (TE, "chunked")], Ok(BodyLength::Chunked)),
            (200, vec![(TE, "gzip, chunked")], Err(Malformed::Coding)),
            (204, vec![(TE, "chunked")], Ok(BodyLength::Exact(0))),
            (304, vec![(CL, "7")], Ok(BodyLength::Exact(0))),
        ] {
            let status = StatusCode::from_u16(status).expect("a status");
            assert_eq!(BodyLength::of_response(&Method::GET, status, &headers(&lines)), expected, "{status} {lines:?}");
        }
        let head = BodyLength::of_response(&Method::HEAD, StatusCode::OK, &headers(&[(CL, "7")]));
        assert_eq!(head, Ok(BodyLength::Exact(0)));
    }
}
