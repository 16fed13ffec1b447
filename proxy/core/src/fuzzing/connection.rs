//! Runs the state machines of both HTTP/1.1 connections of a proxy, between a client that sends any bytes and an
//! endpoint that misbehaves in turn.
//!
//! The sockets are real. The clock is paused, so a timeout expires as soon as nothing else can happen.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    io,
    sync::Arc,
    time::Duration,
};

use bytes::BytesMut;
use codecs::{
    BufferedSocket, Io,
    http1::{BodyLength, Decoded, Decoder, HeadLimits, take_request, take_response},
};
use futures_util::future::join;
use http::{Method, StatusCode};
use message::{RequestHead, known::UPGRADE};
use proto::envoy::extensions::filters::network::http_connection_manager::v3::http_connection_manager::CodecType;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::{JoinSet, yield_now},
    time::timeout,
};

use super::TestListener;

const LIMITS: HeadLimits = HeadLimits { bytes: 1 << 20, headers: 500, target_bytes: 1 << 20, requires_crlf: false };
/// A connection that lasts this long counts as hung. The time exceeds the sum of all timeouts of many requests.
const HANG: Duration = Duration::from_hours(24 * 100);

/// Sends bytes through a proxy. The first of `bytes` chooses the proxy's role, whether the connection drains, and
/// whether the client half-closes. The next three are the sizes of the client's writes, and the four after them choose
/// what the endpoint does with each request. The client's bytes follow.
///
/// # Panics
/// - If the connection does not end.
/// - If the endpoint gets something that is not one of the client's requests.
/// - If the client gets something that is not the response to its next request.
pub fn http1_connection(bytes: &[u8]) {
    let Some((&[mode, a, b, c, ref behaviours @ ..], sent)) = bytes.split_first_chunk::<8>() else { return };
    let requests = Arc::new(parse_requests(sent));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build();
    let received = runtime.expect("a runtime").block_on(async {
        let endpoint = TcpListener::bind("127.0.0.1:0").await?;
        let mut listener =
            [TestListener::gateway, TestListener::inbound, TestListener::outbound][usize::from(mode % 3)]();
        listener.endpoint = endpoint.local_addr()?;
        listener.manager.codec_type = CodecType::Http1.into();
        let connection = listener.connection();
        if mode & 0x30 == 0x30 {
            connection.drain.cancel();
        }
        let versions = crate::http::ConnectionVersions::new(Arc::new(connection));
        let (client, proxy) = socket_pair().await?;
        let proxied = async { crate::http::handshake(versions, BufferedSocket::new(Io::Plain(proxy))).await?.await };
        let client = run_client(client, sent, [a, b, c], mode & 0xc0 == 0xc0);
        tokio::select! {
            ended = timeout(2 * HANG, join(client, proxied)) => Ok(ended.expect("the connection ends with its client").0),
            error = run_endpoint(endpoint, &requests, *behaviours) => Err(error),
        }
    });
    check_responses(&received.expect("loopback works"), &requests);
}

/// What the proxy must preserve of a request.
struct Request {
    method: Method,
    fingerprint: u64,
    /// The request's body, as far as it is well formed.
    body: Vec<u8>,
    is_complete: bool,
}

fn fingerprint(head: &RequestHead) -> u64 {
    let mut hasher = DefaultHasher::new();
    // The codec escapes this character only if the target has invalid ones, too. Normalization may have removed those.
    (&head.method, head.uri.query().map(|query| query.replace('`', "%60"))).hash(&mut hasher);
    hasher.finish()
}

/// The requests up to the first one that is malformed or incomplete.
fn parse_requests(sent: &[u8]) -> Vec<Request> {
    let mut input = BytesMut::from(sent);
    let mut requests = Vec::<Request>::new();
    while requests.last().is_none_or(|last| last.is_complete)
        && let Ok(Some(parsed)) = take_request(&mut input, &mut 0, LIMITS)
    {
        let mut body = Vec::new();
        let is_complete = decode(&mut parsed.length.into(), &mut input, &mut body).unwrap_or(false);
        requests.push(Request {
            fingerprint: fingerprint(&parsed.head),
            method: parsed.head.method,
            body,
            is_complete,
        });
    }
    requests
}

/// Returns whether the body is complete, and `None` if it is malformed.
fn decode(decoder: &mut Decoder, input: &mut BytesMut, body: &mut Vec<u8>) -> Option<bool> {
    loop {
        match decoder.decode(input).ok()? {
            Decoded::Data(data) => body.extend_from_slice(&data),
            Decoded::Trailers(_) | Decoded::End => return Some(true),
            Decoded::Incomplete => return Some(false),
        }
    }
}

async fn socket_pair() -> io::Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let (client, accepted) = join(TcpStream::connect(listener.local_addr()?), listener.accept()).await;
    let (client, (server, _)) = (client?, accepted?);
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    Ok((client, server))
}

/// Returns what the client has received until the proxy has closed the connection.
async fn run_client(mut socket: TcpStream, mut sent: &[u8], mut sizes: [u8; 3], half_closes: bool) -> Vec<u8> {
    let (mut reader, mut writer) = socket.split();
    let written = async {
        while let Some(part @ [_, ..]) = sent.split_off(..sent.len().min(usize::from(sizes[0]) + 1)) {
            writer.write_all(part).await?;
            sizes.rotate_left(1);
            yield_now().await;
        }
        if half_closes { writer.shutdown().await } else { Ok(()) }
    };
    let mut received = Vec::new();
    // Either direction may find the connection reset.
    let has_ended = timeout(HANG, join(written, reader.read_to_end(&mut received))).await.is_ok();
    let is_tunnel = memchr::memmem::find(&received, b"HTTP/1.1 101").is_some();
    assert!(has_ended || is_tunnel, "only a tunnel may be idle for ever");
    received
}

async fn run_endpoint(listener: TcpListener, requests: &Arc<Vec<Request>>, mut behaviours: [u8; 4]) -> io::Error {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((socket, _)) => drop(connections.spawn(serve_endpoint(socket, requests.clone(), behaviours))),
                Err(error) => return error,
            },
            Some(ended) = connections.join_next() => drop(ended.expect("the endpoint's checks hold")),
        }
        behaviours.rotate_left(1);
    }
}

async fn serve_endpoint(mut socket: TcpStream, requests: Arc<Vec<Request>>, behaviours: [u8; 4]) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let mut input = BytesMut::new();
    for behaviour in behaviours.into_iter().cycle() {
        let parsed = loop {
            match take_request(&mut input, &mut 0, LIMITS).expect("the proxy writes well-formed requests") {
                Some(parsed) => break parsed,
                None => fill(&mut socket, &mut input).await?,
            }
        };
        let fingerprint = fingerprint(&parsed.head);
        let is_sent = |request: &Request| request.fingerprint == fingerprint;
        assert!(requests.iter().any(is_sent), "the client has not sent {:?}", parsed.head);
        let (response, closes) = response(&parsed.head, behaviour);
        let responds_early = behaviour & 0x80 != 0;
        if responds_early {
            socket.write_all(response.as_bytes()).await?;
        }
        let mut decoder = Decoder::from(parsed.length);
        let mut body = Vec::new();
        while !decode(&mut decoder, &mut input, &mut body).expect("the proxy writes well-formed bodies") {
            fill(&mut socket, &mut input).await?;
        }
        assert!(
            requests.iter().any(|request| is_sent(request) && request.is_complete && request.body == body),
            "the body differs"
        );
        if !responds_early {
            socket.write_all(response.as_bytes()).await?;
        }
        if closes {
            break;
        }
    }
    Ok(())
}

async fn fill(socket: &mut TcpStream, input: &mut BytesMut) -> io::Result<()> {
    if socket.read_buf(input).await? == 0 { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(()) }
}

/// The bytes of a response, and whether the endpoint closes the connection after them.
fn response(request: &RequestHead, behaviour: u8) -> (String, bool) {
    let head = format!("HTTP/1.1 200 OK\r\nx-echo: {}\r\n", fingerprint(request));
    let body = |body| if request.method == Method::HEAD { "" } else { body };
    let complete = format!("{head}content-length: 2\r\n\r\n{}", body("ok"));
    match behaviour % 16 {
        1 => (format!("{head}transfer-encoding: chunked\r\n\r\n{}", body("2\r\nok\r\n0\r\n\r\n")), false),
        2 => (format!("{head}\r\n{}", body("ok")), true),
        3 => (format!("HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\n\r\n{complete}"), false),
        4 => (complete, true),
        5 => (String::new(), true),
        6 => (format!("{head}content-length: 2\r\n\r\n{}", body("o")), true),
        7 => (format!("{complete}HTTP/1.1 200 OK\r\nx-echo: 0\r\ncontent-length: 0\r\n\r\n"), false),
        8 => ("HTTP/1.1 2\r\n\r\n".to_owned(), false),
        9..12 if request.headers.contains(UPGRADE) => {
            ("HTTP/1.1 101 OK\r\nupgrade: websocket\r\n\r\n".to_owned(), true)
        }
        _ => (complete, false),
    }
}

fn check_responses(received: &[u8], requests: &[Request]) {
    let mut input = BytesMut::from(received);
    // There may be one response more than requests: the rejection of the bytes that follow the last request.
    for request in requests.iter().map(Some).chain([None]) {
        let method = request.map_or(&Method::GET, |request| &request.method);
        let parsed = loop {
            let parsed = take_response(&mut input, &mut 0, method, LIMITS);
            let Some(parsed) = parsed.expect("the proxy writes well-formed responses") else { return };
            match parsed.head.status {
                StatusCode::SWITCHING_PROTOCOLS => return,
                status if status.is_informational() => {}
                _ => break parsed,
            }
        };
        let mut body = Vec::new();
        let is_complete = decode(&mut parsed.length.into(), &mut input, &mut body).expect("a well-formed body");
        if let Some(echo) = parsed.head.headers.get_number("x-echo") {
            assert_eq!(Some(echo), request.map(|request| request.fingerprint), "the response is for another request");
            assert!(body == b"ok" || !is_complete || parsed.length == BodyLength::Exact(0), "the body differs");
        }
        if !is_complete || !parsed.keep_alive {
            // The proxy's own limits may reject a HEAD request before its method is known, and that response has a
            // body.
            return assert!(
                input.is_empty() || !is_complete || method == Method::HEAD,
                "bytes follow the last response"
            );
        }
    }
    assert!(input.is_empty(), "there are more responses than requests");
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    const REQUEST: &str = "(GET|POST|HEAD|PUT) /\\?[a-z]{3} HTTP/1\\.[0111]\r\nhost: a\r\n\
        (connection: (close|keep-alive)\r\n|expect: 100-continue\r\n|connection: upgrade\r\nupgrade: websocket\r\n)?\
        (\r\n|\r\n|content-length: [334]\r\n\r\nabc|transfer-encoding: chunked\r\n\r\n(2\r\nab\r\n){0,2}[000x]\r\n\r\n)";

    proptest! {
        #[test]
        fn each_request_gets_its_own_response(settings: [u8; 8], requests in vec(REQUEST, 1..5)) {
            http1_connection(&[&settings[..], requests.concat().as_bytes()].concat());
        }
    }
}
