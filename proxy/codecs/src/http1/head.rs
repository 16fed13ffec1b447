//! Parses message heads and trailers.

use std::mem::MaybeUninit;

use bytes::{Buf, Bytes, BytesMut};
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri, Version,
    header::{self, CONNECTION, CONTENT_LENGTH, TRANSFER_ENCODING},
    request, response,
};
use httparse::{Header, ParserConfig, Status};

use super::{
    framing::{BodyLength, Malformed},
    preserved_case::{OriginalHead, escape, with_utf8_target},
};

/// Maximum number of headers of one message, whatever the settings say.
const HEADERS_MAX: usize = 512;
/// Spare capacity for the headers that a proxy adds, such as `x-request-id`.
const ADDED_HEADERS: usize = 6;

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

/// The head of a request.
#[derive(Debug)]
pub struct RequestHead {
    /// Method, target and headers.
    pub parts: request::Parts,
    /// The framing of its body.
    pub length: BodyLength,
    /// Whether the client wants keep-alive.
    pub keep_alive: bool,
}

/// A head that was rejected.
#[derive(Debug)]
pub struct MalformedHead {
    /// What is wrong.
    pub why: Malformed,
    /// The bytes received so far.
    pub head: Bytes,
}

/// The head of a response.
#[derive(Debug)]
pub struct ResponseHead {
    /// Status and headers.
    pub parts: response::Parts,
    /// The framing of its body.
    pub length: BodyLength,
    /// Whether the endpoint allows keep-alive.
    pub keep_alive: bool,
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

/// Consumes a request's head from `input`, once it is complete.
pub fn take_request(
    input: &mut BytesMut,
    searched: &mut usize,
    limits: HeadLimits,
) -> Result<Option<RequestHead>, MalformedHead> {
    if input.is_empty() {
        return Ok(None);
    }
    // Some clients send an empty line after the body of the request before.
    loop {
        match (*searched, &input[..]) {
            (0, [b'\r', b'\n', ..]) => input.advance(2),
            (0, [b'\n', ..]) if !limits.requires_crlf => input.advance(1),
            // This may be half of an empty line, so the search for the head's end must not begin yet.
            (0, [b'\r']) => return Ok(None),
            _ => break,
        }
    }
    let length = match head_length(input, searched, limits.requires_crlf) {
        Ok(length) if length.unwrap_or(input.len()) > limits.bytes => Err(too_long(input, limits)),
        other => other,
    };
    let head = match length {
        Ok(None) if has_invalid_start(input) => {
            return Err(MalformedHead { why: Malformed::Syntax, head: input.split().freeze() });
        }
        Ok(None) => return Ok(None),
        Ok(Some(length)) => input.split_to(length).freeze(),
        Err(why) => return Err(MalformedHead { why, head: input.split().freeze() }),
    };
    *searched = 0;
    parse_request(&head, limits).map(Some).map_err(|why| MalformedHead { why, head })
}

/// Whether the first bytes of a head cannot become a request, so that the client need not wait for a response.
fn has_invalid_start(input: &[u8]) -> bool {
    const CHECKED_MAX: usize = 1 << 10;
    if input.is_empty() || input.len() > CHECKED_MAX {
        return false;
    }
    let escaped = with_utf8_target(input);
    let mut slots = [const { MaybeUninit::uninit() }; 32];
    let mut read = httparse::Request::new(&mut []);
    let parsed = ParserConfig::default().parse_request_with_uninit_headers(
        &mut read,
        escaped.as_deref().unwrap_or(input),
        &mut slots,
    );
    parsed.is_err_and(|error| error != httparse::Error::TooManyHeaders)
}

/// What is too long: the target, or the headers.
fn too_long(input: &[u8], limits: HeadLimits) -> Malformed {
    let line = memchr::memchr(b'\n', input).unwrap_or(input.len());
    if line > limits.target_bytes { Malformed::TargetTooLong } else { Malformed::HeadTooLong }
}

fn parse_request(original: &Bytes, limits: HeadLimits) -> Result<RequestHead, Malformed> {
    let escaped = with_utf8_target(original);
    let head = escaped.as_ref().unwrap_or(original);
    let mut slots = [const { MaybeUninit::uninit() }; HEADERS_MAX];
    let mut read = httparse::Request::new(&mut []);
    let slots = &mut slots[..limits.headers.min(HEADERS_MAX)];
    complete(ParserConfig::default().parse_request_with_uninit_headers(&mut read, head, slots))?;
    let (Some(method), Some(target), Some(version)) = (read.method, read.path, read.version) else {
        return Err(Malformed::Syntax);
    };
    if target.len() > limits.target_bytes {
        return Err(Malformed::TargetTooLong);
    }
    let (mut parts, ()) = Request::new(()).into_parts();
    parts.method = Method::from_bytes(method.as_bytes()).map_err(|_| Malformed::Syntax)?;
    parts.uri = uri(&parts.method, &head.slice_ref(target.as_bytes()))?;
    parts.version = if version == 0 { Version::HTTP_10 } else { Version::HTTP_11 };
    parts.headers = headers(head, read.headers)?;
    parts.extensions.insert(OriginalHead(original.clone()));
    let length = BodyLength::of_request(parts.version, &parts.headers)?;
    if parts.method == Method::CONNECT && length != BodyLength::Exact(0) {
        // What follows is for the other end of the tunnel.
        return Err(Malformed::Syntax);
    }
    Ok(RequestHead { length, keep_alive: keeps_alive(parts.version, &parts.headers), parts })
}

/// Whether a client waits for `100 Continue` before it sends a body. One of HTTP/1.0 never does (RFC 9110, section 10.1.1).
pub fn expects_continue(head: &request::Parts) -> bool {
    let is_continue = |value: &HeaderValue| value.as_bytes().eq_ignore_ascii_case(b"100-continue");
    head.version != Version::HTTP_10 && head.headers.get(header::EXPECT).is_some_and(is_continue)
}

/// Parses a request target: a path, a URL, or `*`. That of CONNECT is checked when it is normalized.
fn uri(method: &Method, target: &Bytes) -> Result<Uri, Malformed> {
    let lower = |start: &[u8]| target.get(..start.len()).is_some_and(|found| found.eq_ignore_ascii_case(start));
    let known = match target.first() {
        _ if method == Method::CONNECT => true,
        Some(b'/') => true,
        Some(b'*') => target.len() == 1,
        _ => lower(b"http://") || lower(b"https://"),
    };
    // The parser would drop a fragment, which an endpoint may read as part of the path.
    if !known || target.contains(&b'#') {
        return Err(Malformed::Target);
    }
    Uri::from_maybe_shared(target.clone()).or_else(|_| Uri::try_from(escape(target))).map_err(|_| Malformed::Target)
}

/// Consumes a response's head from `input`, once it is complete.
pub fn take_response(
    input: &mut BytesMut,
    searched: &mut usize,
    method: &Method,
    limits: HeadLimits,
) -> Result<Option<ResponseHead>, Malformed> {
    let length = head_length(input, searched, limits.requires_crlf)?;
    if length.unwrap_or(input.len()) > limits.bytes {
        return Err(Malformed::HeadTooLong);
    }
    let Some(length) = length else { return Ok(None) };
    *searched = 0;
    parse_response(&input.split_to(length).freeze(), method, limits).map(Some)
}

fn parse_response(head: &Bytes, method: &Method, limits: HeadLimits) -> Result<ResponseHead, Malformed> {
    let mut slots = [const { MaybeUninit::uninit() }; HEADERS_MAX];
    let mut read = httparse::Response::new(&mut []);
    let slots = &mut slots[..limits.headers.min(HEADERS_MAX)];
    // A proxy removes such spaces from responses (RFC 9112, section 5.1).
    let mut config = ParserConfig::default();
    config.allow_spaces_after_header_name_in_responses(true).allow_obsolete_multiline_headers_in_responses(true);
    complete(config.parse_response_with_uninit_headers(&mut read, head, slots))?;
    let (Some(version), Some(code)) = (read.version, read.code) else { return Err(Malformed::Syntax) };
    let (mut parts, ()) = Response::new(()).into_parts();
    parts.status = StatusCode::from_u16(code).map_err(|_| Malformed::Syntax)?;
    parts.version = if version == 0 { Version::HTTP_10 } else { Version::HTTP_11 };
    parts.headers = headers(head, read.headers)?;
    parts.extensions.insert(OriginalHead(head.clone()));
    let length = BodyLength::of_response(method, parts.status, &parts.headers)?;
    let both = parts.headers.contains_key(TRANSFER_ENCODING) && parts.headers.contains_key(CONTENT_LENGTH);
    if both || parts.status == StatusCode::NO_CONTENT {
        parts.headers.remove(CONTENT_LENGTH);
    }
    let is_ambiguous = both || (parts.version == Version::HTTP_10 && parts.headers.contains_key(TRANSFER_ENCODING));
    let keep_alive = !is_ambiguous && length != BodyLength::UntilClose && keeps_alive(parts.version, &parts.headers);
    Ok(ResponseHead { parts, length, keep_alive })
}

/// Parses trailers. Those that would change a message's framing or content type, or set a cookie, are dropped.
pub(crate) fn parse_trailers(block: &Bytes) -> Result<HeaderMap, Malformed> {
    let mut slots = [httparse::EMPTY_HEADER; 64];
    let Status::Complete((_, read)) = httparse::parse_headers(block, &mut slots).map_err(parse_error)? else {
        return Err(Malformed::Syntax);
    };
    let mut trailers = headers(block, read)?;
    for name in [
        "connection",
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

fn complete(read: Result<Status<usize>, httparse::Error>) -> Result<(), Malformed> {
    match read.map_err(parse_error)? {
        Status::Complete(_) => Ok(()),
        Status::Partial => Err(Malformed::Syntax),
    }
}

fn parse_error(error: httparse::Error) -> Malformed {
    if error == httparse::Error::TooManyHeaders { Malformed::TooManyHeaders } else { Malformed::Syntax }
}

/// The headers, whose values share the memory of `head`.
fn headers(head: &Bytes, read: &[Header<'_>]) -> Result<HeaderMap, Malformed> {
    let mut headers = HeaderMap::with_capacity(read.len() + ADDED_HEADERS);
    for line in read {
        let name = HeaderName::from_bytes(line.name.as_bytes()).map_err(|_| Malformed::Syntax)?;
        let value = if line.value.is_empty() { Bytes::new() } else { head.slice_ref(line.value) };
        let value = HeaderValue::from_maybe_shared(value).or_else(|_| unfold(line.value))?;
        headers.try_append(name, value).map_err(|_| Malformed::TooManyHeaders)?;
    }
    Ok(headers)
}

/// Replaces the line breaks of a folded value by spaces (RFC 9112, section 5.2). The parser allows them only in responses.
fn unfold(value: &[u8]) -> Result<HeaderValue, Malformed> {
    let unfolded: Vec<_> = value.iter().map(|byte| if b"\r\n".contains(byte) { b' ' } else { *byte }).collect();
    HeaderValue::from_bytes(unfolded.trim_ascii()).map_err(|_| Malformed::Syntax)
}

/// Whether a message keeps its connection alive.
fn keeps_alive(version: Version, headers: &HeaderMap) -> bool {
    let options = || headers.get_all(CONNECTION).iter().flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    let has = |wanted: &[u8]| options().any(|option| option.trim_ascii().eq_ignore_ascii_case(wanted));
    !has(b"close") && (version == Version::HTTP_11 || has(b"keep-alive"))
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

    fn request(text: &str) -> Result<Option<RequestHead>, Malformed> {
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
        let head = take_request(&mut input, &mut searched, LIMITS).expect("well formed").expect("complete");
        assert_eq!((head.parts.method, head.parts.uri), (Method::POST, Uri::from_static("/a?b")));
        assert_eq!((head.length, head.keep_alive, &input[..]), (BodyLength::Exact(3), true, &b"abc"[..]));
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
            assert_eq!(request(&text).map(|head| head.is_some()), Err(expected), "{text:?}");
        }
    }

    #[test]
    fn a_bare_lf_ends_a_line_unless_crlf_is_required() {
        for text in ["GET / HTTP/1.0\na: 1\n\n", "\n\nGET / HTTP/1.1\r\na: 1\nb: 2\r\n\n"] {
            assert_eq!(request(text).expect("well formed").expect("complete").parts.headers["a"], "1");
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
        let head = read("HTTP/1.1 200 OK\nserver : x\n\n").expect("well formed").expect("complete");
        assert_eq!((&head.parts.headers["server"], head.keep_alive), (&HeaderValue::from_static("x"), false));
        let head = read("HTTP/1.1 200 OK\r\nx: a\r\n b\r\n\r\n").expect("well formed").expect("complete");
        assert_eq!(head.parts.headers["x"], "a   b");
        let head = read("HTTP/1.1 200\r\ncontent-length: 3\r\ntransfer-encoding: chunked\r\n\r\n");
        let head = head.expect("well formed").expect("complete");
        assert_eq!((head.length, head.keep_alive), (BodyLength::Chunked, false));
        assert!(!head.parts.headers.contains_key(CONTENT_LENGTH));
    }

    #[test]
    fn the_log_shows_what_could_be_parsed() {
        assert_eq!(request_line(b"GET /a\x01b HTTP/1.1\r\nx"), ("GET".to_owned(), "/ab".to_owned()));
        assert_eq!(request_line(b"\xff"), ("\u{fffd}".to_owned(), String::new()));
    }
}
