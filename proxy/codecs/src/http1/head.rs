//! Parses message heads and trailers.

use std::mem::MaybeUninit;

use bytes::{Buf, Bytes, BytesMut};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Version};
use httparse::{Header, ParserConfig, Status};
use message::{
    Headers, RequestHead, ResponseHead,
    known::{CONNECTION, CONTENT_LENGTH, EXPECT, TRANSFER_ENCODING},
};

use super::{
    framing::{BodyLength, Malformed},
    target,
};

/// Maximum number of headers of one message, whatever the settings say.
const HEADERS_MAX: usize = 512;
/// The parser starts over after each read. So a head that is incomplete at this length is not parsed again before its
/// end has arrived. A shorter one is, so that a client that speaks no HTTP is rejected immediately.
const REPARSED_BYTES_MAX: usize = 1 << 10;

/// Limits of a head.
#[derive(Clone, Copy, Debug)]
pub struct HeadLimits {
    /// Bytes of the start line and the headers.
    pub bytes: usize,
    /// The number of headers.
    pub headers: usize,
    /// Bytes of a request's target.
    pub target_bytes: usize,
    /// Whether each line must end with CR LF. Otherwise a bare LF ends it, too (RFC 9112, section 2.2).
    pub requires_crlf: bool,
}

/// The head of a request or a response, and what it says about the connection.
#[derive(Debug)]
pub struct Parsed<Head> {
    /// The start line and the headers.
    pub head: Head,
    /// The framing of the body.
    pub length: BodyLength,
    /// Whether the sender allows another message on the connection.
    pub keep_alive: bool,
    /// The bytes that the head took.
    bytes: usize,
}

/// A head that was rejected.
#[derive(Debug)]
pub struct MalformedHead {
    /// What is wrong.
    pub why: Malformed,
    /// The bytes received so far.
    pub head: Bytes,
}

/// The length of the head at the start of `input`; `None` while its end has not arrived. `searched` remembers how far
/// earlier calls have looked. With `strict`, each line must end with CR LF.
pub(crate) fn head_length(input: &[u8], searched: &mut usize, strict: bool) -> Result<Option<usize>, Malformed> {
    while let Some(offset) = memchr::memchr(b'\n', &input[*searched..]) {
        *searched += offset + 1;
        let line = &input[..*searched];
        if strict && !line.ends_with(b"\r\n") {
            return Err(Malformed::LineEnd);
        }
        if line.ends_with(b"\n\r\n") || line.ends_with(b"\n\n") {
            return Ok(Some(*searched));
        }
    }
    *searched = input.len();
    Ok(None)
}

/// Consumes a request's head from `input`, once it is complete. `searched` is 0 at first, and keeps the progress
/// between calls.
pub fn take_request(
    input: &mut BytesMut,
    searched: &mut usize,
    limits: HeadLimits,
) -> Result<Option<Parsed<RequestHead>>, MalformedHead> {
    // Some clients send an empty line after the body of the request before.
    loop {
        match &input[..] {
            [b'\n', ..] if limits.requires_crlf => {
                return Err(MalformedHead { why: Malformed::LineEnd, head: Bytes::new() });
            }
            [b'\n', ..] => input.advance(1),
            [b'\r', b'\n', ..] => input.advance(2),
            // A CR may be the first half of an empty line.
            [] | [b'\r'] => return Ok(None),
            _ => break,
        }
    }
    take_head(input, searched, limits, |input| parse_request(input, limits)).map_err(|why| {
        let line_bytes = || memchr::memchr(b'\n', input).unwrap_or(input.len());
        let is_target = why == Malformed::HeadTooLong && line_bytes() > limits.target_bytes;
        MalformedHead { why: if is_target { Malformed::TargetTooLong } else { why }, head: input.split().freeze() }
    })
}

/// As [`take_request`], for the response to a request with `method`.
pub fn take_response(
    input: &mut BytesMut,
    searched: &mut usize,
    method: &Method,
    limits: HeadLimits,
) -> Result<Option<Parsed<ResponseHead>>, Malformed> {
    match &input[..] {
        [] => return Ok(None),
        // The parser would skip any number of empty lines. One may follow the body of the response before.
        [b'\r' | b'\n', b'\r' | b'\n', b'\r' | b'\n', ..] => return Err(Malformed::Syntax),
        _ => {}
    }
    take_head(input, searched, limits, |input| parse_response(input, method, limits))
}

/// `parse` returns `None` for an incomplete head.
#[inline]
fn take_head<Head>(
    input: &mut BytesMut,
    searched: &mut usize,
    limits: HeadLimits,
    parse: impl FnOnce(&[u8]) -> Result<Option<Parsed<Head>>, Malformed>,
) -> Result<Option<Parsed<Head>>, Malformed> {
    let allowed = &input[..input.len().min(limits.bytes)];
    let is_worth_parsing = *searched < REPARSED_BYTES_MAX || head_length(allowed, searched, false)?.is_some();
    let parsed = if is_worth_parsing { parse(allowed)? } else { None };
    match &parsed {
        Some(head) if limits.requires_crlf && has_bare_lf(&allowed[..head.bytes]) => return Err(Malformed::LineEnd),
        Some(head) => {
            input.advance(head.bytes);
            *searched = 0;
        }
        None if input.len() > limits.bytes => return Err(Malformed::HeadTooLong),
        None => *searched = input.len(),
    }
    Ok(parsed)
}

fn has_bare_lf(head: &[u8]) -> bool {
    memchr::memchr_iter(b'\n', head).any(|at| !head[..at].ends_with(b"\r"))
}

fn parse_request(input: &[u8], limits: HeadLimits) -> Result<Option<Parsed<RequestHead>>, Malformed> {
    let mut parsed = parse_utf8_request(input, limits);
    if matches!(parsed, Err(Malformed::Syntax))
        && let Some(escaped) = target::with_utf8_target(input)
    {
        let added = escaped.len() - input.len();
        parsed = Ok(parse_utf8_request(&escaped, limits)?.map(|one| Parsed { bytes: one.bytes - added, ..one }));
    }
    if let Ok(Some(Parsed { head, .. })) = &mut parsed {
        target::keep_original_query(head, input);
    }
    parsed
}

fn parse_utf8_request(input: &[u8], limits: HeadLimits) -> Result<Option<Parsed<RequestHead>>, Malformed> {
    let mut slots = [const { MaybeUninit::uninit() }; HEADERS_MAX];
    let slots = &mut slots[..limits.headers.min(HEADERS_MAX)];
    let mut read = httparse::Request::new(&mut []);
    let status = ParserConfig::default().parse_request_with_uninit_headers(&mut read, input, slots);
    let Status::Complete(bytes) = status.map_err(parse_error)? else { return Ok(None) };
    let (Some(method), Some(target)) = (read.method, read.path) else { return Err(Malformed::Syntax) };
    if target.len() > limits.target_bytes {
        return Err(Malformed::TargetTooLong);
    }
    let method = Method::from_bytes(method.as_bytes()).map_err(|_| Malformed::Syntax)?;
    let uri = target::parse(&method, target.as_bytes())?;
    let version = version(read.version);
    let headers = Headers::from_http1(&input[..bytes], read.headers.iter().map(name_and_value));
    let length = BodyLength::of_request(version, &headers)?;
    if method == Method::CONNECT && length != BodyLength::Exact(0) {
        // A CONNECT request must have no body, because the bytes after its head are for the other end of the tunnel.
        return Err(Malformed::Syntax);
    }
    let keep_alive = keeps_alive(version, &headers);
    let head = RequestHead { method, uri, version, headers, extensions: http::Extensions::new() };
    Ok(Some(Parsed { head, length, keep_alive, bytes }))
}

/// Whether a client waits for `100 Continue` before it sends a body. One of HTTP/1.0 never does (RFC 9110, section
/// 10.1.1).
pub fn expects_continue(head: &RequestHead) -> bool {
    let is_continue = |value: &[u8]| value.eq_ignore_ascii_case(b"100-continue");
    head.version != Version::HTTP_10 && head.headers.get(EXPECT).is_some_and(is_continue)
}

fn parse_response(
    input: &[u8],
    method: &Method,
    limits: HeadLimits,
) -> Result<Option<Parsed<ResponseHead>>, Malformed> {
    let Some((mut head, version, bytes)) =
        parse_status_and_headers(input, limits, false).or_else(|_| parse_status_and_headers(input, limits, true))?
    else {
        return Ok(None);
    };
    let length = BodyLength::of_response(method, head.status, &head.headers)?;
    let is_chunked = head.headers.contains(TRANSFER_ENCODING);
    let is_ambiguous = is_chunked && (head.headers.contains(CONTENT_LENGTH) || version == Version::HTTP_10);
    if is_chunked || head.status == StatusCode::NO_CONTENT {
        head.headers.remove(CONTENT_LENGTH);
    }
    // An HTTP/2 client would reject a length that is repeated (RFC 9110, section 8.6).
    let is_repeated = head.headers.get_all(CONTENT_LENGTH).enumerate().any(|(at, line)| at > 0 || line.contains(&b','));
    let repeated = is_repeated.then(|| head.headers.get_list(CONTENT_LENGTH).nth(1).map(<[u8]>::to_vec)).flatten();
    if let Some(repeated) = repeated {
        head.headers.insert(CONTENT_LENGTH, repeated);
    }
    let keep_alive = !is_ambiguous && length != BodyLength::UntilClose && keeps_alive(version, &head.headers);
    Ok(Some(Parsed { head, length, keep_alive, bytes }))
}

/// Returns the head, its version and its length. With `repairs`, it accepts spaces after a name and values that
/// continue on the next line. A proxy removes both from a response (RFC 9112, sections 5.1 and 5.2).
fn parse_status_and_headers(
    input: &[u8],
    limits: HeadLimits,
    repairs: bool,
) -> Result<Option<(ResponseHead, Version, usize)>, Malformed> {
    let mut slots = [const { MaybeUninit::uninit() }; HEADERS_MAX];
    let slots = &mut slots[..limits.headers.min(HEADERS_MAX)];
    let mut read = httparse::Response::new(&mut []);
    let mut config = ParserConfig::default();
    config.allow_spaces_after_header_name_in_responses(repairs).allow_obsolete_multiline_headers_in_responses(repairs);
    let status = config.parse_response_with_uninit_headers(&mut read, input, slots);
    let Status::Complete(bytes) = status.map_err(parse_error)? else { return Ok(None) };
    let status = read.code.and_then(|code| StatusCode::from_u16(code).ok()).ok_or(Malformed::Syntax)?;
    let reason = (read.reason != status.canonical_reason()).then(|| reason_phrase(input)).flatten().map(Box::from);
    let lines = read.headers.iter().map(name_and_value);
    let headers = if repairs { Headers::from_lines(lines) } else { Headers::from_http1(&input[..bytes], lines) };
    Ok(Some((ResponseHead { status, reason, headers }, version(read.version), bytes)))
}

/// The rest of the status line after the status. `httparse` returns none of it unless it is ASCII.
fn reason_phrase(head: &[u8]) -> Option<&[u8]> {
    let line = head.trim_ascii_start().split(|byte| matches!(byte, b'\r' | b'\n')).next().unwrap_or_default();
    line.splitn(3, |byte| *byte == b' ').nth(2)
}

fn name_and_value<'a>(header: &Header<'a>) -> (&'a [u8], &'a [u8]) {
    (header.name.as_bytes(), header.value)
}

fn version(minor: Option<u8>) -> Version {
    if minor == Some(0) { Version::HTTP_10 } else { Version::HTTP_11 }
}

/// Parses trailers. Those that would change a message's framing or content type, or set a cookie, are dropped.
pub(crate) fn parse_trailers(block: &[u8]) -> Result<HeaderMap, Malformed> {
    let mut slots = [httparse::EMPTY_HEADER; 64];
    let Status::Complete((_, read)) = httparse::parse_headers(block, &mut slots).map_err(parse_error)? else {
        return Err(Malformed::Syntax);
    };
    let mut trailers = HeaderMap::new();
    for Header { name, value } in read {
        let name = HeaderName::try_from(*name).map_err(|_| Malformed::Syntax)?;
        trailers.append(name, HeaderValue::from_bytes(value).map_err(|_| Malformed::Syntax)?);
    }
    for name in [
        "connection",
        "keep-alive",
        "proxy-connection",
        "content-length",
        "transfer-encoding",
        "upgrade",
        "te",
        "trailer",
        "content-type",
        "content-encoding",
        "set-cookie",
    ] {
        trailers.remove(name);
    }
    Ok(trailers)
}

fn parse_error(error: httparse::Error) -> Malformed {
    if error == httparse::Error::TooManyHeaders { Malformed::TooManyHeaders } else { Malformed::Syntax }
}

/// Whether a message keeps its connection alive.
fn keeps_alive(version: Version, headers: &Headers) -> bool {
    !headers.has_token(CONNECTION, "close")
        && (version == Version::HTTP_11 || headers.has_token(CONNECTION, "keep-alive"))
}

/// What can be parsed of a malformed request, for the access log: its method and target.
pub fn request_line(input: &[u8]) -> (String, String) {
    const SHOWN_MAX: usize = 1 << 10;
    let line = input.split(|byte| matches!(byte, b'\r' | b'\n')).next().unwrap_or_default();
    let mut words = line.split(|byte| *byte == b' ').map(|word| {
        let shown = String::from_utf8_lossy(&word[..word.len().min(SHOWN_MAX)]);
        shown.chars().filter(|shown| !shown.is_control()).collect()
    });
    (words.next().unwrap_or_default(), words.next().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: HeadLimits = HeadLimits { bytes: 200, headers: 4, target_bytes: 50, requires_crlf: false };

    fn request(text: &str) -> Result<Option<Parsed<RequestHead>>, Malformed> {
        take_request(&mut BytesMut::from(text.as_bytes()), &mut 0, LIMITS).map_err(|malformed| malformed.why)
    }

    #[test]
    fn a_head_is_parsed_once_complete() {
        let text = "\r\nPOST /a?b HTTP/1.1\r\nHost: h\r\nContent-Length: 3\r\n\r\nabc";
        let mut input = BytesMut::new();
        let mut searched = 0;
        for byte in &text.as_bytes()[..text.len() - 4] {
            input.extend_from_slice(&[*byte]);
            assert!(take_request(&mut input, &mut searched, LIMITS).expect("well formed").is_none());
        }
        input.extend_from_slice(b"\nabc");
        let parsed = take_request(&mut input, &mut searched, LIMITS).expect("well formed").expect("complete");
        assert_eq!((parsed.head.method, parsed.head.uri), (Method::POST, http::Uri::from_static("/a?b")));
        assert_eq!((parsed.length, parsed.keep_alive, &input[..]), (BodyLength::Exact(3), true, &b"abc"[..]));
    }

    #[test]
    fn empty_lines_before_a_request_may_be_split() {
        let mut input = BytesMut::from("\r");
        let mut searched = 0;
        assert!(take_request(&mut input, &mut searched, LIMITS).expect("well formed").is_none());
        input.extend_from_slice(b"\n\r\nGET / HTTP/1.1\r\n\r\n");
        assert!(take_request(&mut input, &mut searched, LIMITS).expect("well formed").is_some());
    }

    #[test]
    fn malformed_heads_are_rejected() {
        let lines = |line: &str| format!("GET / HTTP/1.1\r\nhost: h\r\n{line}\r\n\r\n");
        for (text, expected) in [
            ("GET admin.internal HTTP/1.1\r\nhost: h\r\n\r\n".to_owned(), Malformed::Target),
            ("GET ftp://a/ HTTP/1.1\r\n\r\n".to_owned(), Malformed::Target),
            ("GET *x HTTP/1.1\r\n\r\n".to_owned(), Malformed::Target),
            ("GET /a#b HTTP/1.1\r\n\r\n".to_owned(), Malformed::Target),
            ("GET /\r\n\r\n".to_owned(), Malformed::Syntax),
            ("GET /\r\n".to_owned(), Malformed::Syntax),
            ("\u{16}\u{3}\u{1}".to_owned(), Malformed::Syntax),
            ("GET  / HTTP/1.1\r\n\r\n".to_owned(), Malformed::Syntax),
            ("GET / HTTP/2.0\r\n\r\n".to_owned(), Malformed::Syntax),
            ("G(T / HTTP/1.1\r\n\r\n".to_owned(), Malformed::Syntax),
            (lines("a b: 1"), Malformed::Syntax),
            (lines("a : 1"), Malformed::Syntax),
            (lines("a: 1\r\n b"), Malformed::Syntax),
            (lines("a: \0"), Malformed::Syntax),
            (lines("a: 1\rb: 2"), Malformed::Syntax),
            (lines("a"), Malformed::Syntax),
            (lines("a: 1\r\na: 1\r\na: 1\r\na: 1"), Malformed::TooManyHeaders),
            (lines(&format!("a: {}", "x".repeat(200))), Malformed::HeadTooLong),
            (format!("GET /{} HTTP/1.1\r\n\r\n", "x".repeat(60)), Malformed::TargetTooLong),
            (format!("GET /{}", "x".repeat(300)), Malformed::TargetTooLong),
        ] {
            assert_eq!(request(&text).map(|parsed| parsed.is_some()), Err(expected), "{text:?}");
        }
    }

    #[test]
    fn a_bare_lf_ends_a_line_unless_crlf_is_required() {
        for text in ["GET / HTTP/1.0\na: 1\n\n", "\n\nGET / HTTP/1.1\r\na: 1\nb: 2\r\n\n"] {
            assert_eq!(request(text).expect("well formed").expect("complete").head.headers.get_str("a"), Some("1"));
            let strict = take_request(&mut BytesMut::from(text), &mut 0, HeadLimits { requires_crlf: true, ..LIMITS });
            assert_eq!(strict.err().map(|malformed| malformed.why), Some(Malformed::LineEnd));
        }
    }

    #[test]
    fn keep_alive_follows_the_version_and_the_connection_header() {
        for (text, expected) in [
            ("GET / HTTP/1.1\r\n\r\n", true),
            ("GET / HTTP/1.1\r\nconnection: x, Close\r\n\r\n", false),
            ("GET / HTTP/1.0\r\n\r\n", false),
            ("GET / HTTP/1.0\r\nconnection: Keep-Alive\r\n\r\n", true),
        ] {
            assert_eq!(request(text).expect("well formed").expect("complete").keep_alive, expected, "{text:?}");
        }
    }

    #[test]
    fn responses_may_be_less_strict() {
        let read = |text: &str| take_response(&mut BytesMut::from(text), &mut 0, &Method::GET, LIMITS);
        let parsed = read("HTTP/1.1 200 OK\nserver : x\n\n").expect("well formed").expect("complete");
        assert_eq!((parsed.head.headers.get_str("server"), parsed.keep_alive), (Some("x"), false));
        let parsed = read("HTTP/1.1 200 OK\r\nx: a\r\n b\r\n\r\n").expect("well formed").expect("complete");
        assert_eq!(parsed.head.headers.get_str("x"), Some("a   b"));
        let parsed = read("HTTP/1.1 200\r\ncontent-length: 3\r\ntransfer-encoding: chunked\r\n\r\n");
        let parsed = parsed.expect("well formed").expect("complete");
        assert_eq!((parsed.length, parsed.keep_alive), (BodyLength::Chunked, false));
        assert!(!parsed.head.headers.contains(CONTENT_LENGTH));
    }

    #[test]
    fn trailers_lose_the_headers_that_http2_forbids() {
        let block = b"Keep-Alive: timeout=5\r\nProxy-Connection: close\r\nConnection: close\r\nx-checksum: 1\r\n\r\n";
        let trailers = parse_trailers(block).expect("well formed");
        assert_eq!(trailers.keys().collect::<Vec<_>>(), ["x-checksum"]);
    }

    #[test]
    fn a_repeated_length_becomes_one() {
        for lines in ["content-length: 2, 2", "content-length: 2\r\ncontent-length: 2"] {
            let mut input = BytesMut::from(format!("HTTP/1.1 200 OK\r\n{lines}\r\n\r\n").as_str());
            let parsed =
                take_response(&mut input, &mut 0, &Method::GET, LIMITS).expect("well formed").expect("complete");
            assert!(parsed.head.headers.get_all(CONTENT_LENGTH).eq([b"2"]), "{lines}");
        }
    }

    #[test]
    fn the_log_shows_what_could_be_parsed() {
        assert_eq!(request_line(b"GET /a\x01b HTTP/1.1\r\nx"), ("GET".to_owned(), "/ab".to_owned()));
        assert_eq!(request_line(b"\xff"), ("\u{fffd}".to_owned(), String::new()));
    }
}
