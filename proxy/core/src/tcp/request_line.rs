//! Recognizes HTTP on an inbound port without a declared protocol.
//!
//! Servers accept far more than the RFC allows. A request that passed as TCP would keep the identity headers that its
//! client has forged. So whatever a server might parse as a request line counts as one, and gets the proxy's strict
//! parser.
//!
//! - A connection is HTTP if its first bytes say so, however late they come.
//! - A connection that is forwarded as TCP already is closed before a request line reaches the workload. Otherwise a
//!   caller could wait until a gRPC server has sent its SETTINGS, and then send calls with forged headers.

use std::{
    future::poll_fn,
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use codecs::{BufferedSocket, ByteStream, Io};
use tokio::{
    io::{AsyncRead, ReadBuf},
    time::{Sleep, sleep, timeout},
};

use super::{
    ConnectAttempt,
    peer_name::{has_peer_name, is_tls},
};

/// Maximum number of initial bytes that are inspected: one record of TLS.
pub(crate) const INSPECTED_BYTES_MAX: usize = 16 << 10;
/// Timeout for the rest of a request line. A client of another protocol may be waiting for a response.
pub(crate) const LINE_TIMEOUT: Duration = Duration::from_secs(1);
const METHODS: [&[u8]; 10] =
    [b"GET", b"HEAD", b"POST", b"PUT", b"DELETE", b"CONNECT", b"OPTIONS", b"TRACE", b"PATCH", b"PRI"];

/// What the first line of a connection is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FirstLine {
    Request,
    /// Incomplete, and it begins as requests do.
    LikelyRequest,
    /// Incomplete. The client may wait for a response.
    Undecided,
    Other,
}

/// Whether a connection that begins with these bytes is served as HTTP.
pub(crate) fn looks_like_http(start: &[u8]) -> bool {
    matches!(first_line(start), FirstLine::Request | FirstLine::LikelyRequest)
}

/// Waits until either side speaks. Returns whether that is the client, with a request. Cancel-safe.
pub(crate) async fn client_starts_http(client: &mut BufferedSocket, server: &mut ConnectAttempt) -> bool {
    tokio::select! {
        biased;
        _ = client.has_input() => {}
        _ = server.server_speaks_first() => return false,
    }
    let skip_blank_lines = async {
        while client.input.iter().copied().all(is_space)
            && client.input.len() < INSPECTED_BYTES_MAX
            && poll_fn(|cx| client.poll_fill(cx)).await.is_ok_and(|read| read > 0)
        {}
    };
    let _waited = timeout(LINE_TIMEOUT, skip_blank_lines).await;
    looks_like_http(&client.input)
}

/// The client of a TCP connection. Reading fails if its first line turns out to be a request line.
pub(crate) struct TcpClient {
    socket: BufferedSocket,
    /// The bytes read so far, while it is undecided whether they are a request line.
    start: Option<Vec<u8>>,
    /// Whether its first bytes are held back, because they may be a `ClientHello` for a peer's name.
    holds_start: bool,
    /// When the held bytes are forwarded anyway, unless they are clearly TLS. The client of another protocol may be
    /// waiting for a response.
    hold_deadline: Option<Pin<Box<Sleep>>>,
}

impl TcpClient {
    /// Without `rejects_http`, all bytes pass.
    pub(crate) fn new(socket: BufferedSocket, rejects_http: bool) -> Self {
        Self { socket, start: rejects_http.then(Vec::new), holds_start: false, hold_deadline: None }
    }

    /// As [`Self::new`], for a connection to the proxy's own workload. Reading also fails if it has come through an
    /// east-west gateway, and the proxy has not terminated its TLS.
    pub(crate) fn inbound(socket: BufferedSocket, rejects_http: bool) -> Self {
        Self { holds_start: matches!(socket.io, Io::Plain(_)), ..Self::new(socket, rejects_http) }
    }

    fn poll_start(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.holds_start {
            match has_peer_name(&self.socket.input) {
                Poll::Ready(false) => self.holds_start = false,
                Poll::Pending if self.socket.input.len() < INSPECTED_BYTES_MAX => {
                    self.holds_start = match self.socket.poll_fill(cx)? {
                        Poll::Ready(read) => read > 0,
                        Poll::Pending if self.socket.input.is_empty() || is_tls(&self.socket.input) => {
                            return Poll::Pending;
                        }
                        Poll::Pending => {
                            let deadline = self.hold_deadline.get_or_insert_with(|| Box::pin(sleep(LINE_TIMEOUT)));
                            ready!(deadline.as_mut().poll(cx));
                            false
                        }
                    };
                }
                _ => return Poll::Ready(Err(io::Error::other("the client has asked for a name of a peer cluster"))),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for TcpClient {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        ready!(this.poll_start(cx))?;
        let before = buffer.filled().len();
        ready!(Pin::new(&mut this.socket).poll_read(cx, buffer))?;
        let Some(start) = &mut this.start else { return Poll::Ready(Ok(())) };
        start.extend_from_slice(&buffer.filled()[before..]);
        match first_line(start) {
            FirstLine::Request => {
                buffer.set_filled(before);
                return Poll::Ready(Err(io::Error::other("the client sent HTTP on a connection that began as TCP")));
            }
            FirstLine::Other => this.start = None,
            FirstLine::LikelyRequest | FirstLine::Undecided => {}
        }
        Poll::Ready(Ok(()))
    }
}

impl ByteStream for TcpClient {
    fn connection(&self) -> Option<&Io> {
        Some(&self.socket.io)
    }
}

net::forward_write!(TcpClient, socket);

fn first_line(start: &[u8]) -> FirstLine {
    let is_too_long = start.len() >= INSPECTED_BYTES_MAX;
    let text = &start[start.iter().take_while(|byte| is_space(**byte)).count()..];
    let end = memchr::memchr(b'\n', text);
    let line = &text[..end.unwrap_or(text.len())];
    let mut words = line.split(|byte| is_space(*byte)).filter(|word| !word.is_empty());
    let Some(method) = words.next() else { return if is_too_long { FirstLine::Request } else { FirstLine::Undecided } };
    if !method.iter().all(u8::is_ascii_graphic) {
        return FirstLine::Other;
    }
    let target = words.next().unwrap_or_default();
    let is_path = [&b"/"[..], b"http://", b"https://"].iter().any(|prefix| starts_with(target, prefix));
    let is_method = METHODS.iter().any(|known| known.eq_ignore_ascii_case(method));
    let is_version = |word: &[u8]| starts_with(word, b"HTTP/");
    // Some servers accept a line without a version, and some a target with spaces. memcached has `get /key`.
    if words.next().is_some_and(is_version)
        || words.clone().next_back().is_some_and(is_version)
        || (is_method && words.any(is_version))
        || (is_path && METHODS.contains(&method))
    {
        return FirstLine::Request;
    }
    let has_space = line.len() > method.len();
    let may_be_path = is_path || starts_with(b"http://", target) || starts_with(b"https://", target);
    match end {
        Some(_) => FirstLine::Other,
        // Servers skip any number of blank lines, which could push the request line beyond the limit.
        None if is_too_long && text.len() < start.len() => FirstLine::Request,
        None if is_too_long && has_space && may_be_path => FirstLine::Request,
        // Servers accept methods and targets of any length.
        None if is_too_long && http::Method::from_bytes(method).is_ok() => FirstLine::Request,
        None if is_too_long => FirstLine::Other,
        // Git and clamd end a command and its path with NUL, and wait. If a version follows after all, `TcpClient`
        // closes the connection.
        None if line.contains(&0) => FirstLine::Undecided,
        None if !has_space && METHODS.iter().any(|known| known.starts_with(method)) => FirstLine::LikelyRequest,
        None if is_path || (has_space && is_method && (target == b"*" || starts_with(b"http:/", target))) => {
            FirstLine::LikelyRequest
        }
        None => FirstLine::Undecided,
    }
}

/// What any server treats as whitespace. Python's has the widest notion.
fn is_space(byte: u8) -> bool {
    matches!(byte, b'\t'..=b'\r' | 0x1c..=b' ' | 0x85 | 0xa0)
}

fn starts_with(text: &[u8], prefix: &[u8]) -> bool {
    text.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix))
}

#[cfg(test)]
mod tests {
    use super::{FirstLine::*, *};

    #[test]
    fn whatever_a_server_may_parse_as_a_request_is_one() {
        let long = |start: &str, filler: &str| format!("{start}{}", filler.repeat(INSPECTED_BYTES_MAX));
        for (start, expected) in [
            ("GET / HTTP/1.1\r\n", Request),
            ("PRI * HTTP/2.0\r\n", Request),
            ("GET http://web/ HTTP/1.1\r\n", Request),
            ("CONNECT web:80 HTTP/1.1\r\n", Request),
            ("delete /o HTTP/1.1\r\n", Request),
            ("M-SEARCH x http/1.7 \n", Request),
            ("\r\n\n PURGE\t/\x0b\x1fHTTP/01.1\r\n", Request),
            ("get /a b c HTTP/1.1\r\n", Request),
            ("PROPFIND /healthz?\u{e0}x HTTP/1.1\r\n", Request),
            ("GET /\r\n", Request),
            ("GET / RTSP/1.0\r\n", Request),
            (&long("", "\n"), Request),
            (&long("PURGE", " "), Request),
            (&long("PURGE /", "a"), Request),
            (&format!("{}G", "\n".repeat(INSPECTED_BYTES_MAX - 1)), Request),
            (&format!("PURGE{}h", " ".repeat(INSPECTED_BYTES_MAX - 6)), Request),
            ("GE", LikelyRequest),
            ("post ", LikelyRequest),
            ("GET htt", LikelyRequest),
            ("PURGE /a HT", LikelyRequest),
            ("\r\n", Undecided),
            ("ruok", Undecided),
            ("0023git-upload-pack /repo\0host=git\0", Undecided),
            ("SCAN /tmp/upload\0", Undecided),
            ("PURGE /a\0 HTTP/1.1\r\n", Request),
            ("CONNECT {\"verbose\"", Undecided),
            ("OPTIONS * RTSP/1.0\r\n", Other),
            ("KEYS *\r\n", Other),
            ("GET key\r\n", Other),
            ("get /key\r\n", Other),
            ("10.0.0.1 - - [now] \"GET / HTTP/1.1\" 200\n", Other),
            ("\0\0\0\x08\x04", Other),
            (&long("", "a"), Request),
            (&long("PURGE a:", "a"), Request),
            (&long("{", "a"), Other),
        ] {
            assert_eq!(first_line(start.as_bytes()), expected, "{:?}", &start[..start.len().min(40)]);
        }
    }
}
