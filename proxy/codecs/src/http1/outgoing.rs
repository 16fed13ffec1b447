//! Writes messages: heads, and bodies in their framing.

use std::{
    cell::RefCell,
    io::{self, IoSlice, Write},
    pin::Pin,
    task::{Context, Poll, ready},
    time::{Duration, SystemTime},
};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use http::{HeaderMap, HeaderValue, Method, StatusCode, Version};
use message::{
    Headers, RequestHead, ResponseHead,
    known::{CONNECTION, CONTENT_LENGTH, DATE, HOST, KnownHeader, KnownHeaders, TRANSFER_ENCODING, UPGRADE},
};
use tokio::io::AsyncWrite;

use super::{framing::BodyLength, target::forwarded_query};

/// Spare capacity for a head's start line, and for the headers that the codec adds.
const ADDED_BYTES: usize = 256;
/// The headers that the codec writes itself. The framing is always its own, whatever the message says.
const OWN_REQUEST_HEADERS: KnownHeaders = KnownHeaders::of(&[CONTENT_LENGTH, TRANSFER_ENCODING, HOST]);
const OWN_RESPONSE_HEADERS: KnownHeaders = KnownHeaders::of(&[CONTENT_LENGTH, TRANSFER_ENCODING, CONNECTION]);

/// One outgoing message: its head and the part of the body that is written now.
#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct OutgoingMessage {
    /// The head, and the chunk-size line.
    head: BytesMut,
    data: Bytes,
    /// What ends a chunk, or the whole body.
    tail: &'static [u8],
    chunked: bool,
    until_close: bool,
    /// The bytes that a body of known length still needs.
    left: Option<u64>,
    /// Whether any byte of the message was written.
    pub begun: bool,
    /// Whether the last write or flush has not finished. TLS may hold bytes that the buffers no longer have.
    is_writing: bool,
}

impl OutgoingMessage {
    /// Begins a request. It is HTTP/1.1 with keep-alive, whatever its client has used, as in Envoy.
    pub fn request(&mut self, head: &RequestHead, length: BodyLength) {
        let headers = &head.headers;
        self.begin(headers, length);
        let path = head.uri.path_and_query().map_or("/", |target| target.path());
        self.put([head.method.as_str().as_bytes(), b" ", path.as_bytes()]);
        if let Some(query) = forwarded_query(head) {
            self.put([b"?", query]);
        }
        self.put([b" HTTP/1.1\r\n"]);
        if let Some(host) = headers.get(HOST) {
            self.header(headers, HOST, host);
        }
        headers.write_http1(&mut self.head, OWN_REQUEST_HEADERS);
        // Some servers require `Content-Length` for these methods, even without a body. It is added only for an HTTP/2
        // client, because an HTTP/1.1 client has omitted it by choice.
        let needs_length =
            head.version == Version::HTTP_2 && matches!(head.method, Method::POST | Method::PUT | Method::PATCH);
        if length != BodyLength::Exact(0) || headers.contains(CONTENT_LENGTH) || needs_length {
            self.length(headers, length);
        }
        self.put([b"\r\n"]);
    }

    /// The whole of an interim response (1xx).
    pub fn interim(head: &ResponseHead) -> BytesMut {
        let mut message = Self::default();
        message.status_and_headers(head);
        message.put([b"\r\n"]);
        message.head
    }

    /// Begins a response. Returns whether the connection can be reused.
    pub fn response(
        &mut self,
        head: &ResponseHead,
        to: &ResponseContext,
        length: BodyLength,
        keep_alive: bool,
    ) -> bool {
        let headers = &head.headers;
        let empty = !to.has_body(head.status);
        // A client of HTTP/1.0 cannot parse chunked encoding.
        let until_close = !empty
            && (length == BodyLength::UntilClose || (length == BodyLength::Chunked && to.version == Version::HTTP_10));
        let length = if until_close { BodyLength::UntilClose } else { length };
        self.begin(headers, if empty { BodyLength::Exact(0) } else { length });
        self.status_and_headers(head);
        if !headers.contains(DATE) {
            self.header(headers, DATE, date().as_bytes());
        }
        if !empty {
            self.length(headers, length);
        } else if let Some(length) = headers.get(CONTENT_LENGTH)
            // The length of the body that a plain GET would have received (RFC 9110, section 8.6).
            && (to.method == Method::HEAD || head.status == StatusCode::NOT_MODIFIED)
        {
            self.header(headers, CONTENT_LENGTH, length);
        }
        if head.status == StatusCode::UPGRADE_REQUIRED && headers.contains(UPGRADE) {
            self.header(headers, CONNECTION, b"upgrade");
        }
        let keep_alive = keep_alive && !until_close;
        if head.status == StatusCode::SWITCHING_PROTOCOLS {
            self.header(headers, CONNECTION, b"upgrade");
        } else if to.method == Method::CONNECT && head.status.is_success() {
            // The connection continues as a tunnel.
        } else if !keep_alive {
            self.header(headers, CONNECTION, b"close");
        } else if to.version == Version::HTTP_10 {
            self.header(headers, CONNECTION, b"keep-alive");
        }
        self.put([b"\r\n"]);
        keep_alive
    }

    fn begin(&mut self, headers: &Headers, length: BodyLength) {
        self.head = BytesMut::with_capacity(headers.http1_bytes_max() + ADDED_BYTES);
        (self.data, self.tail, self.begun) = (Bytes::new(), b"", false);
        self.chunked = length == BodyLength::Chunked;
        self.until_close = length == BodyLength::UntilClose;
        self.left = if let BodyLength::Exact(length) = length { Some(length) } else { None };
    }

    fn status_and_headers(&mut self, head: &ResponseHead) {
        let reason = head.reason.as_deref().or(head.status.canonical_reason().map(str::as_bytes)).unwrap_or_default();
        self.put([b"HTTP/1.1 ", head.status.as_str().as_bytes(), b" ", reason, b"\r\n"]);
        head.headers.write_http1(&mut self.head, OWN_RESPONSE_HEADERS);
    }

    /// Writes a header of the codec, with its name in the case that it has in `headers`.
    fn header(&mut self, headers: &Headers, name: KnownHeader, value: &[u8]) {
        self.put([headers.spelling(name), b": ", value, b"\r\n"]);
    }

    fn length(&mut self, headers: &Headers, length: BodyLength) {
        match length {
            BodyLength::Exact(bytes) => {
                self.header(headers, CONTENT_LENGTH, itoa::Buffer::new().format(bytes).as_bytes());
            }
            BodyLength::Chunked => self.header(headers, TRANSFER_ENCODING, b"chunked"),
            BodyLength::UntilClose => {}
        }
    }

    #[inline]
    fn put<const PARTS: usize>(&mut self, parts: [&[u8]; PARTS]) {
        for part in parts {
            self.head.extend_from_slice(part);
        }
    }

    /// Adds the next part of the body. What was added before must have been written.
    ///
    /// # Errors
    /// The body is longer than its `Content-Length`.
    pub fn data(&mut self, data: Bytes) -> io::Result<()> {
        if data.is_empty() {
            return Ok(());
        }
        if let Some(left) = &mut self.left {
            *left = left.checked_sub(data.len() as u64).ok_or(io::ErrorKind::InvalidData)?;
        }
        if self.chunked {
            write!((&mut self.head).writer(), "{:x}\r\n", data.len())?;
            self.tail = b"\r\n";
        }
        self.data = data;
        Ok(())
    }

    /// Ends the body. With trailers, what was added before must have been written.
    ///
    /// # Errors
    /// The body is shorter than its `Content-Length`.
    pub fn end(&mut self, trailers: Option<&HeaderMap>) -> io::Result<()> {
        if self.left.is_some_and(|left| left > 0) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if !std::mem::take(&mut self.chunked) {
            return Ok(());
        }
        match trailers {
            None if self.tail.is_empty() => self.tail = b"0\r\n\r\n",
            None => self.tail = b"\r\n0\r\n\r\n",
            Some(trailers) => {
                self.put([b"0\r\n"]);
                Headers::from(trailers).write_http1(&mut self.head, OWN_RESPONSE_HEADERS);
                self.put([b"\r\n"]);
            }
        }
        Ok(())
    }

    /// Whether the next part of the body can be added. The first part may be written together with the head.
    pub fn takes_body(&self) -> bool {
        self.data.is_empty() && self.tail.is_empty() && (self.head.is_empty() || !self.begun)
    }

    /// Whether the body is close-delimited.
    pub fn is_close_delimited(&self) -> bool {
        self.until_close
    }

    /// Whether all that was added has been written and flushed.
    #[inline]
    pub fn is_flushed(&self) -> bool {
        self.is_empty() && !self.is_writing
    }

    fn is_empty(&self) -> bool {
        self.head.is_empty() && self.data.is_empty() && self.tail.is_empty()
    }

    /// Writes everything that was added.
    pub fn poll_write(&mut self, io: &mut (impl AsyncWrite + Unpin), cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.is_flushed() {
            return Poll::Ready(Ok(()));
        }
        self.is_writing = true;
        while !self.is_empty() {
            let parts = [IoSlice::new(&self.head), IoSlice::new(&self.data), IoSlice::new(self.tail)];
            let written = if self.data.is_empty() && self.tail.is_empty() {
                // `send` is cheaper than `writev`, which passes the kernel's file system layer.
                ready!(Pin::new(&mut *io).poll_write(cx, &self.head))?
            } else {
                ready!(Pin::new(&mut *io).poll_write_vectored(cx, &parts))?
            };
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.begun = true;
            let mut unwritten = (&mut self.head).chain(&mut self.data).chain(&mut self.tail);
            if written == unwritten.remaining() {
                break;
            }
            unwritten.advance(written);
        }
        // An idle connection keeps no buffers.
        self.tail = b"";
        self.head = BytesMut::new();
        self.data = Bytes::new();
        let flushed = ready!(Pin::new(io).poll_flush(cx));
        self.is_writing = false;
        Poll::Ready(flushed)
    }
}

/// What a response must know about its request.
#[derive(Clone, Debug)]
pub struct ResponseContext {
    /// The request's method.
    pub method: Method,
    /// The request's version of HTTP.
    pub version: Version,
}

impl ResponseContext {
    /// Whether a response with this status has a body.
    pub fn has_body(&self, status: StatusCode) -> bool {
        let empty = matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED);
        let tunnel = self.method == Method::CONNECT && status.is_success();
        !empty && !tunnel && !status.is_informational() && self.method != Method::HEAD
    }
}

/// The value of the `date` header, which changes once a second.
pub fn date() -> HeaderValue {
    thread_local! {
        static CACHED: RefCell<(SystemTime, HeaderValue)> =
            const { RefCell::new((SystemTime::UNIX_EPOCH, HeaderValue::from_static(""))) };
    }
    let now = SystemTime::now();
    CACHED.with_borrow_mut(|(since, value)| {
        // The cached date is renewed after a second, and also when the clock has jumped backward.
        if !now.duration_since(*since).is_ok_and(|age| age < Duration::from_secs(1)) {
            *since = now;
            *value = httpdate::fmt_http_date(now).try_into().expect("a date is ASCII");
        }
        value.clone()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http1::{HeadLimits, take_request, take_response};

    const LIMITS: HeadLimits = HeadLimits { bytes: 1_000, headers: 10, target_bytes: 100, requires_crlf: false };

    fn forwarded(request: &str, change: impl FnOnce(&mut RequestHead)) -> BytesMut {
        let mut head = take_request(&mut request.into(), &mut 0, LIMITS).expect("well formed").expect("complete");
        change(&mut head.head);
        let mut outgoing = OutgoingMessage::default();
        outgoing.request(&head.head, head.length);
        outgoing.head
    }

    #[test]
    fn a_request_is_forwarded_as_it_was_written() {
        for request in [
            "POST /a?b={\"c\":\"<%22>\"} HTTP/1.1\r\nHOST: h\r\nSOAPAction: a\r\nlower: b\r\nContent-Length: 3\r\n\r\n",
            "GET /? HTTP/1.1\r\nhost: h\r\n\r\n",
            "POST / HTTP/1.1\r\nhost: h\r\n\r\n",
            "OPTIONS * HTTP/1.1\r\nHost: h\r\n\r\n",
        ] {
            assert_eq!(forwarded(request, |_| ()), request);
        }
    }

    #[test]
    fn a_changed_query_replaces_the_original() {
        let change = |head: &mut RequestHead| head.uri = http::Uri::from_static("/a?c=%22");
        assert_eq!(forwarded("GET /a?b=\" HTTP/1.1\r\n\r\n", change), "GET /a?c=%22 HTTP/1.1\r\n\r\n");
    }

    #[test]
    fn a_reason_phrase_is_forwarded_as_it_was_written() {
        for response in [&b"HTTP/1.1 103 Hinweise f\xfcr Sie\r\nLink: </a>\r\n\r\n"[..], b"HTTP/1.1 103 \r\n\r\n"] {
            let parsed = take_response(&mut response.into(), &mut 0, &Method::GET, LIMITS);
            assert_eq!(OutgoingMessage::interim(&parsed.expect("well formed").expect("complete").head), response);
        }
    }
}
