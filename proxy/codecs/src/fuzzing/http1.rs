//! Compares the HTTP/1.1 codec with hyper's.

use std::{
    cell::Cell,
    collections::VecDeque,
    task::{Context, Poll, Waker},
};

use bytes::{Bytes, BytesMut};
use http::{HeaderMap, Method, Request, Response, StatusCode, Uri, Version, header::HOST};
use http_body_util::{BodyExt, Empty};
use hyper::{body::Incoming, client, server, service::service_fn};
use hyper_util::rt::TokioIo;
use message::{Headers, known::KnownHeaders};
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex, join, sink};

use crate::http1::{
    BodyLength, Decoded, Decoder, HeadLimits, OutgoingMessage, ResponseContext, take_request, take_response,
};

/// Parses and forwards a pipeline of messages. The first of `bytes` chooses between requests and responses, and their
/// settings. The next three are the sizes of the reads. The messages follow.
///
/// # Panics
/// - If the accepted messages depend on the sizes of the reads.
/// - If hyper reads a forwarded message differently.
/// - If hyper accepts a received message too, and finds another end.
pub fn http1_codec(bytes: &[u8]) {
    let Some((&[mode, ref sizes @ ..], received)) = bytes.split_first_chunk::<4>() else { return };
    let limits = HeadLimits { bytes: 2 << 10, headers: 40, target_bytes: 1 << 10, requires_crlf: mode & 2 != 0 };
    let responses_to = (mode & 1 != 0).then_some(ResponseContext {
        method: if mode & 4 == 0 { Method::GET } else { Method::HEAD },
        version: if mode & 8 == 0 { Version::HTTP_11 } else { Version::HTTP_10 },
    });
    let to = responses_to.as_ref();
    let whole = Pipeline::forward(received, &[received.len()], limits, to);
    let split = Pipeline::forward(received, &sizes.map(|size| usize::from(size % 64) + 1), limits, to);
    assert_eq!(whole.accepted, split.accepted, "the sizes of the reads matter");
    super::run(async {
        for pipeline in [&whole, &split] {
            let mut start = 0;
            for (Accepted { message, .. }, &end) in pipeline.accepted.iter().zip(&pipeline.forwarded_ends) {
                let read = read_with_hyper(&pipeline.forwarded[start..], to).await;
                // A query is forwarded with the characters that we had to escape for `Uri`. hyper rejects those.
                if read.is_some() || !message.start.split_once('?').is_some_and(|(_, query)| query.contains('%')) {
                    assert_eq!(read, Some((message.clone(), end - start)), "hyper reads another message");
                }
                start = end;
            }
        }
        let mut start = 0;
        for Accepted { message, end, .. } in whole.accepted {
            if let Some((read, length)) = read_with_hyper(&received[start..], to).await {
                assert_eq!((read.body, length), (message.body, end - start), "hyper finds another end");
            }
            start = end;
        }
    });
}

/// What forwarding must preserve.
#[derive(Clone, Debug, PartialEq)]
struct Message {
    /// The method and the target, or the status.
    start: String,
    headers: HeaderMap,
    body: Vec<u8>,
}

impl Message {
    fn request(method: &Method, uri: &Uri, headers: &HeaderMap) -> Self {
        // The codec always writes the origin form. It escapes these characters only if the target has invalid ones,
        // too.
        let path = uri.path_and_query().map_or("/", |target| target.path());
        let query = uri.query().map_or_default(|query| format!("?{}", query.replace('`', "%60")));
        let mut message = Self::new(format!("{method} {path}{query}"), headers);
        // The codec writes one `host`. The proxy rejects a request with several.
        if let Some(host) = headers.get(HOST) {
            message.headers.insert(HOST, host.clone());
        }
        message
    }

    fn new(start: String, headers: &HeaderMap) -> Self {
        let mut headers = headers.clone();
        for own in ["content-length", "transfer-encoding", "connection", "date"] {
            headers.remove(own);
        }
        Self { start, headers, body: Vec::new() }
    }
}

/// A complete message that the codec has accepted.
#[derive(Debug, PartialEq)]
struct Accepted {
    message: Message,
    /// The trailers. They are not compared with hyper's, because the codec drops some.
    trailers: Option<HeaderMap>,
    /// Where it ends in the received bytes.
    end: usize,
}

/// One connection that the codec reads, and the one that it forwards to.
#[derive(Default)]
struct Pipeline<'a> {
    reads: VecDeque<&'a [u8]>,
    read_bytes: usize,
    input: BytesMut,
    searched: usize,
    is_closing: bool,
    accepted: Vec<Accepted>,
    outgoing: OutgoingMessage,
    forwarded: Vec<u8>,
    /// Where each accepted message ends in `forwarded`.
    forwarded_ends: Vec<usize>,
}

impl<'a> Pipeline<'a> {
    /// Forwards messages until one is malformed, is incomplete, or closes the connection. They are responses if `to` is
    /// set.
    fn forward(mut received: &'a [u8], sizes: &[usize], limits: HeadLimits, to: Option<&ResponseContext>) -> Self {
        let mut pipeline = Self::default();
        for size in sizes.iter().cycle() {
            let Some(read) = received.split_off(..received.len().min(*size)).filter(|read| !read.is_empty()) else {
                break;
            };
            pipeline.reads.push_back(read);
        }
        while !pipeline.is_closing {
            let head = match to {
                None => pipeline.request_head(limits),
                Some(to) => pipeline.response_head(limits, to),
            };
            let Some(accepted) = head.and_then(|(message, length)| pipeline.body(message, length)) else { break };
            pipeline.accepted.push(accepted);
            pipeline.forwarded_ends.push(pipeline.forwarded.len());
        }
        pipeline
    }

    fn request_head(&mut self, limits: HeadLimits) -> Option<(Message, BodyLength)> {
        loop {
            if let Some(parsed) = take_request(&mut self.input, &mut self.searched, limits).ok()? {
                self.outgoing.request(&parsed.head, parsed.length);
                self.is_closing = !parsed.keep_alive;
                return Some((
                    Message::request(&parsed.head.method, &parsed.head.uri, &to_map(&parsed.head.headers)),
                    parsed.length,
                ));
            }
            self.read()?;
        }
    }

    /// Interim responses count as a part of the final one, because hyper skips them.
    fn response_head(&mut self, limits: HeadLimits, to: &ResponseContext) -> Option<(Message, BodyLength)> {
        loop {
            let Some(parsed) = take_response(&mut self.input, &mut self.searched, &to.method, limits).ok()? else {
                self.read()?;
                continue;
            };
            let status = parsed.head.status;
            if status.is_informational() && status != StatusCode::SWITCHING_PROTOCOLS {
                self.forwarded.extend(OutgoingMessage::interim(&parsed.head));
                continue;
            }
            // The proxy sends every body of unknown length in chunks.
            let length = if parsed.length == BodyLength::UntilClose { BodyLength::Chunked } else { parsed.length };
            self.is_closing = !self.outgoing.response(&parsed.head, to, length, parsed.keep_alive);
            return Some((Message::new(status.as_str().to_owned(), &to_map(&parsed.head.headers)), parsed.length));
        }
    }

    fn body(&mut self, mut message: Message, length: BodyLength) -> Option<Accepted> {
        let mut decoder = Decoder::from(length);
        let trailers = loop {
            match decoder.decode(&mut self.input).ok()? {
                Decoded::Data(data) => {
                    message.body.extend_from_slice(&data);
                    self.outgoing.data(data).expect("the body is not longer than its head says");
                    // The proxy writes the last part together with the end of the body.
                    if !decoder.is_done() {
                        self.write();
                    }
                }
                Decoded::Trailers(trailers) => break Some(trailers),
                Decoded::End => break None,
                Decoded::Incomplete if self.reads.is_empty() && length == BodyLength::UntilClose => break None,
                Decoded::Incomplete => self.read()?,
            }
        };
        self.outgoing.end(trailers.as_ref()).expect("the body is not shorter than its head says");
        self.write();
        Some(Accepted { message, trailers, end: self.read_bytes - self.input.len() })
    }

    /// Returns `None` at the end of the connection.
    fn read(&mut self) -> Option<()> {
        let read = self.reads.pop_front()?;
        self.read_bytes += read.len();
        self.input.extend_from_slice(read);
        Some(())
    }

    fn write(&mut self) {
        let written = self.outgoing.poll_write(&mut self.forwarded, &mut Context::from_waker(Waker::noop()));
        assert!(matches!(written, Poll::Ready(Ok(()))), "a vector takes all bytes");
    }
}

fn to_map(headers: &Headers) -> HeaderMap {
    headers.to_map(KnownHeaders::default()).expect("all that the codec accepts can be forwarded over HTTP/2")
}

/// The first message of `bytes` and its length, if hyper accepts it.
async fn read_with_hyper(bytes: &[u8], to: Option<&ResponseContext>) -> Option<(Message, usize)> {
    let (message, unread) = match to {
        None => hyper_request(bytes).await,
        Some(to) => hyper_response(bytes, &to.method).await,
    };
    Some((message?, bytes.len() - unread))
}

/// Returns the request, and the number of bytes after it.
async fn hyper_request(bytes: &[u8]) -> (Option<Message>, usize) {
    let message = &Cell::new(None);
    let service = service_fn(|request: Request<Incoming>| async move {
        let head = Message::request(request.method(), request.uri(), request.headers());
        message.set(with_body(head, request.into_body()).await);
        // This status opens no tunnel.
        Response::builder().status(StatusCode::NOT_FOUND).body(Empty::<Bytes>::new())
    });
    let io = TokioIo::new(join(bytes, sink()));
    let mut connection =
        server::conn::http1::Builder::new().keep_alive(false).half_close(true).serve_connection(io, service);
    let _rejection = (&mut connection).await;
    let parts = connection.into_parts();
    (message.take(), parts.read_buf.len() + parts.io.inner().reader().len())
}

/// Returns the response, and the number of bytes after it.
async fn hyper_response(bytes: &[u8], method: &Method) -> (Option<Message>, usize) {
    let (near, mut far) = duplex(bytes.len() + 100);
    let (mut sender, mut connection) =
        client::conn::http1::handshake(TokioIo::new(near)).await.expect("HTTP/1.1 has no handshake to fail");
    let request = Request::builder().method(method).body(Empty::<Bytes>::new()).expect("the method is valid");
    let client = async move {
        let (head, body) = sender.send_request(request).await.ok()?.into_parts();
        with_body(Message::new(head.status.as_str().to_owned(), &head.headers), body).await
    };
    // hyper rejects a response that arrives before the request.
    let server = async {
        far.read_u8().await?;
        far.write_all(bytes).await?;
        far.shutdown().await
    };
    let (message, _rejection, sent) = tokio::join!(client, &mut connection, server);
    sent.expect("the pipe holds all bytes");
    let parts = connection.into_parts();
    let unread = parts.io.into_inner().read_to_end(&mut Vec::new()).await.expect("the pipe is intact");
    (message, parts.read_buf.len() + unread)
}

async fn with_body(head: Message, body: Incoming) -> Option<Message> {
    Some(Message { body: body.collect().await.ok()?.to_bytes().into(), ..head })
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    const REQUEST_LINE: &str = "(\r\n){0,3}(GET|POST|HEAD|CONNECT) (/|http://a)[a?%`<]{0,3} HTTP/1\\.[011]\r\n";
    const STATUS_LINE: &str = "(HTTP/1.1 103\r\n\r\n)?HTTP/1\\.[011] (101|200|200|204|304) (OK)?\r\n";
    const HEADERS: &str = "((Host|x|connection|upgrade): ?(a|close|)\r?\n){0,2}";
    const FRAMING_AND_BODY: &str = "\r\n|content-length: [2-4]\r\n\r\nabc|\
        (content-length: 3\r\n)?transfer-encoding: chunked\r\n\r\n(2(;a)?\r\nab\r\n){0,2}0\r\n(x: a\r\n)?\r\n";

    fn pipeline(start_line: &'static str) -> impl Strategy<Value = String> {
        vec([start_line, HEADERS, FRAMING_AND_BODY].prop_map(|parts| parts.concat()), 1..4).prop_map(|all| all.concat())
    }

    /// The fuzzer's inputs are shorter than the limits of a chunked body.
    #[test]
    fn long_lines_of_a_body_do_not_depend_on_the_reads() {
        let long = "a".repeat(20 << 10);
        for body in [format!("0;{long}\r\n\r\n"), format!("0\r\nx: {long}\r\n\r\n")] {
            http1_codec(format!("0???POST / HTTP/1.1\r\ntransfer-encoding: chunked\r\n\r\n{body}").as_bytes());
        }
    }

    proptest! {
        #[test]
        fn hyper_agrees_on_requests(mode: u8, sizes: [u8; 3], requests in pipeline(REQUEST_LINE)) {
            http1_codec(&[&[mode & !1], &sizes[..], requests.as_bytes()].concat());
        }

        #[test]
        fn hyper_agrees_on_responses(mode: u8, sizes: [u8; 3], responses in pipeline(STATUS_LINE)) {
            http1_codec(&[&[mode | 1], &sizes[..], responses.as_bytes()].concat());
        }
    }
}
