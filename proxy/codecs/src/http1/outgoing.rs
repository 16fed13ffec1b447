//! Writes messages: heads, and bodies in their framing.

use std::{
    cell::RefCell,
    io::{self, IoSlice, Write},
    pin::Pin,
    task::{Context, Poll, ready},
    time::{Duration, SystemTime},
};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Version,
    header::{CONNECTION, CONTENT_LENGTH, DATE, HOST, TRANSFER_ENCODING, UPGRADE},
    request, response,
};
use tokio::io::AsyncWrite;

use super::{
    framing::BodyLength,
    preserved_case::{OriginalHead, PreservedCase},
};

/// Most heads fit into this many bytes.
const HEAD_CAPACITY: usize = 1 << 10;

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
    preserved_case: PreservedCase,
    /// Whether any byte of the message was written.
    pub begun: bool,
    /// Whether the last write or flush has not finished. TLS may hold bytes that the buffers no longer have.
    is_writing: bool,
}

impl OutgoingMessage {
    /// Begins a request. It is HTTP/1.1 with keep-alive, whatever its client has used, as in Envoy.
    pub fn request(&mut self, head: &request::Parts, length: BodyLength) {
        self.begin(length);
        self.preserved_case.load(&head.extensions);
        let path = head.uri.path_and_query().map_or("/", |target| target.path());
        put(&mut self.head, &[head.method.as_str().as_bytes(), b" ", path.as_bytes()]);
        if let Some(query) = head.uri.query() {
            put(&mut self.head, &[b"?", self.preserved_case.query(query)]);
        }
        self.head.put_slice(b" HTTP/1.1\r\n");
        if let Some(host) = head.headers.get(HOST) {
            self.header(&HOST, host.as_bytes());
        }
        self.headers(&head.headers, &[&HOST]);
        let has_length = head.headers.contains_key(CONTENT_LENGTH);
        // Some servers require a length for these methods. A client of HTTP/1.1 has made that choice itself.
        let usual = matches!(head.method, Method::POST | Method::PUT | Method::PATCH)
            && head.extensions.get::<OriginalHead>().is_none();
        if length != BodyLength::Exact(0) || has_length || usual {
            self.length(length);
        }
        self.end_head();
    }

    /// The whole of an interim response (1xx).
    pub fn interim(head: &response::Parts) -> BytesMut {
        let mut message = Self::default();
        message.status_and_headers(head);
        message.end_head();
        message.head
    }

    /// Begins a response. Returns whether the connection can be reused.
    pub fn response(
        &mut self,
        head: &response::Parts,
        to: &ResponseContext,
        length: BodyLength,
        keep_alive: bool,
    ) -> bool {
        let empty = !to.has_body(head.status);
        // A client of HTTP/1.0 cannot parse chunked encoding.
        let until_close = !empty
            && (length == BodyLength::UntilClose || (length == BodyLength::Chunked && to.version == Version::HTTP_10));
        let length = if until_close { BodyLength::UntilClose } else { length };
        self.begin(if empty { BodyLength::Exact(0) } else { length });
        self.status_and_headers(head);
        if !head.headers.contains_key(DATE) {
            self.header(&DATE, date().as_bytes());
        }
        if !empty {
            self.length(length);
        } else if let Some(length) = head.headers.get(CONTENT_LENGTH)
            // The length of the body that a plain GET would have received (RFC 9110, section 8.6).
            && (to.method == Method::HEAD || head.status == StatusCode::NOT_MODIFIED)
        {
            self.header(&CONTENT_LENGTH, length.as_bytes());
        }
        if head.status == StatusCode::UPGRADE_REQUIRED && head.headers.contains_key(UPGRADE) {
            self.header(&CONNECTION, b"upgrade");
        }
        let keep_alive = keep_alive && !until_close;
        if head.status == StatusCode::SWITCHING_PROTOCOLS {
            self.header(&CONNECTION, b"upgrade");
        } else if to.method == Method::CONNECT && head.status.is_success() {
            // The connection continues as a tunnel.
        } else if !keep_alive {
            self.header(&CONNECTION, b"close");
        } else if to.version == Version::HTTP_10 {
            self.header(&CONNECTION, b"keep-alive");
        }
        self.end_head();
        keep_alive
    }

    fn begin(&mut self, length: BodyLength) {
        self.head = BytesMut::with_capacity(HEAD_CAPACITY);
        (self.data, self.tail, self.begun) = (Bytes::new(), b"", false);
        self.chunked = length == BodyLength::Chunked;
        self.until_close = length == BodyLength::UntilClose;
        self.left = if let BodyLength::Exact(length) = length { Some(length) } else { None };
    }

    fn status_and_headers(&mut self, head: &response::Parts) {
        self.preserved_case.load(&head.extensions);
        let reason = self.preserved_case.reason(head.status);
        put(&mut self.head, &[b"HTTP/1.1 ", head.status.as_str().as_bytes(), b" ", reason, b"\r\n"]);
        self.headers(&head.headers, &[&CONNECTION]);
    }

    fn end_head(&mut self) {
        self.head.put_slice(b"\r\n");
        self.preserved_case.clear();
    }

    fn header(&mut self, name: &HeaderName, value: &[u8]) {
        put(&mut self.head, &[self.preserved_case.name(name), b": ", value, b"\r\n"]);
    }

    /// Writes all headers but those that describe the framing, which are our own.
    fn headers(&mut self, headers: &HeaderMap, except: &[&HeaderName]) {
        for (name, value) in headers {
            if ![&CONTENT_LENGTH, &TRANSFER_ENCODING].contains(&name) && !except.contains(&name) {
                self.header(name, value.as_bytes());
            }
        }
    }

    fn length(&mut self, length: BodyLength) {
        match length {
            BodyLength::Exact(length) => self.header(&CONTENT_LENGTH, itoa::Buffer::new().format(length).as_bytes()),
            BodyLength::Chunked => self.header(&TRANSFER_ENCODING, b"chunked"),
            BodyLength::UntilClose => {}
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
                self.head.put_slice(b"0\r\n");
                self.headers(trailers, &[]);
                self.head.put_slice(b"\r\n");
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
    pub fn is_flushed(&self) -> bool {
        self.is_empty() && !self.is_writing
    }

    fn is_empty(&self) -> bool {
        self.head.is_empty() && self.data.is_empty() && self.tail.is_empty()
    }

    /// Writes everything that was added.
    pub fn poll_write(&mut self, io: &mut (impl AsyncWrite + Unpin), cx: &mut Context<'_>) -> Poll<io::Result<()>> {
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
            (&mut self.head).chain(&mut self.data).chain(&mut self.tail).advance(written);
        }
        // Although empty, they would keep their memory while the connection is idle.
        self.head = BytesMut::new();
        self.data = Bytes::new();
        let flushed = ready!(Pin::new(io).poll_flush(cx));
        self.is_writing = false;
        Poll::Ready(flushed)
    }
}

fn put(buffer: &mut BytesMut, parts: &[&[u8]]) {
    for part in parts {
        buffer.put_slice(part);
    }
}

/// What a response must know about its request.
#[derive(Clone, Debug)]
pub struct ResponseContext {
    /// Its method.
    pub method: Method,
    /// Its version of HTTP.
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
        // Also when the clock jumped backward.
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

    fn forwarded(request: &str, change: impl FnOnce(&mut request::Parts)) -> BytesMut {
        let mut head = take_request(&mut request.into(), &mut 0, LIMITS).expect("well formed").expect("complete");
        change(&mut head.parts);
        let mut outgoing = OutgoingMessage::default();
        outgoing.request(&head.parts, head.length);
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
        let change = |head: &mut request::Parts| head.uri = http::Uri::from_static("/a?c=%22");
        assert_eq!(forwarded("GET /a?b=\" HTTP/1.1\r\n\r\n", change), "GET /a?c=%22 HTTP/1.1\r\n\r\n");
    }

    #[test]
    fn a_reason_phrase_stays_with_its_status() {
        let response = "HTTP/1.1 103 Hints for you\r\nLink: </a>\r\n\r\n";
        let head = take_response(&mut response.into(), &mut 0, &Method::GET, LIMITS);
        let mut head = head.expect("well formed").expect("complete").parts;
        assert_eq!(OutgoingMessage::interim(&head), response);
        head.status = StatusCode::PROCESSING;
        assert!(OutgoingMessage::interim(&head).starts_with(b"HTTP/1.1 102 Processing\r\n"));
    }
}
