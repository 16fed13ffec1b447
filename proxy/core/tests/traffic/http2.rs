//! HTTP/2 protocol violations. The proxy resets the stream or closes the connection, as RFC 9113 says.
//!
//! `h2` often sends `PROTOCOL_ERROR` in place of a more specific code, which section 5.4 allows.

use proto::envoy::extensions::filters::network::http_connection_manager::v3::HttpConnectionManager;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use crate::{
    app::{free_port, get, local},
    mesh::eventually,
    protected::TEST_TIMEOUT,
    resources::{bool_true, http_listener, manager, route_to},
    routing::Fixture,
};

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const CONTINUATION: u8 = 9;

const PROTOCOL_ERROR: u8 = 1;
const FLOW_CONTROL_ERROR: u8 = 3;
const STREAM_CLOSED: u8 = 5;
const FRAME_SIZE_ERROR: u8 = 6;
const COMPRESSION_ERROR: u8 = 9;
const ENHANCE_YOUR_CALM: u8 = 11;

/// GET, http, /, and the authority `a`.
const GET: &[u8] = &[0x82, 0x86, 0x84, 0x41, 1, b'a'];

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// A request's header block with one more header.
fn with(name: &str, value: &str) -> Vec<u8> {
    let text = |text: &str| [&[u8::try_from(text.len()).unwrap()], text.as_bytes()].concat();
    [GET, &[0], &text(name), &text(value)].concat()
}

/// Sends frames, and returns the type and error code of the first `RST_STREAM` or `GOAWAY` frame.
async fn error_of(port: u16, frames: &[Vec<u8>]) -> Option<(u8, u8)> {
    let mut stream = TcpStream::connect(local(port)).await.unwrap();
    let preface = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &frame(SETTINGS, 0, 0, &[])[..]].concat();
    stream.write_all(&[preface, frames.concat()].concat()).await.unwrap();
    next_error(&mut stream).await
}

async fn next_error(stream: &mut (impl AsyncRead + Unpin)) -> Option<(u8, u8)> {
    loop {
        let mut head = [0; 9];
        stream.read_exact(&mut head).await.ok()?;
        let mut payload = vec![0; usize::from(head[1]) << 8 | usize::from(head[2])];
        stream.read_exact(&mut payload).await.ok()?;
        match head[3] {
            RST_STREAM => return Some((RST_STREAM, payload[3])),
            GOAWAY => return Some((GOAWAY, payload[7])),
            _ => {}
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_protocol_violation_is_a_stream_error_or_a_connection_error() {
    let fixture = Fixture::start(vec![route_to("a")]).await;
    let mut wrong = Vec::new();
    let increment_max = [0x7f, 0xff, 0xff, 0xff];
    for (what, frames, expected) in [
        ("data on stream 0", vec![frame(DATA, 0, 0, b"x")], (GOAWAY, PROTOCOL_ERROR)),
        ("data on an idle stream", vec![frame(DATA, 0, 1, b"x")], (GOAWAY, PROTOCOL_ERROR)),
        ("an even stream ID", vec![frame(HEADERS, 5, 2, GET)], (GOAWAY, PROTOCOL_ERROR)),
        ("CONTINUATION without HEADERS", vec![frame(CONTINUATION, 4, 1, GET)], (GOAWAY, PROTOCOL_ERROR)),
        ("a frame above SETTINGS_MAX_FRAME_SIZE", vec![frame(DATA, 0, 1, &[0; 20_000])], (GOAWAY, FRAME_SIZE_ERROR)),
        ("settings of 5 bytes", vec![frame(SETTINGS, 0, 0, &[0; 5])], (GOAWAY, FRAME_SIZE_ERROR)),
        ("a ping of 7 bytes", vec![frame(PING, 0, 0, &[0; 7])], (GOAWAY, FRAME_SIZE_ERROR)),
        ("a window above the limit", vec![frame(SETTINGS, 0, 0, &[0, 4, 0x80, 0, 0, 0])], (GOAWAY, FLOW_CONTROL_ERROR)),
        ("a WINDOW_UPDATE of 0", vec![frame(WINDOW_UPDATE, 0, 0, &[0; 4])], (GOAWAY, PROTOCOL_ERROR)),
        ("a window that overflows", vec![frame(WINDOW_UPDATE, 0, 0, &increment_max)], (GOAWAY, FLOW_CONTROL_ERROR)),
        ("an invalid HPACK index", vec![frame(HEADERS, 5, 1, &[0xff, 0x7f])], (GOAWAY, COMPRESSION_ERROR)),
        ("no path", vec![frame(HEADERS, 5, 1, &[0x82, 0x86, 0x41, 1, b'a'])], (RST_STREAM, PROTOCOL_ERROR)),
        ("two paths", vec![frame(HEADERS, 5, 1, &[GET, &[0x84]].concat())], (RST_STREAM, PROTOCOL_ERROR)),
        ("upper case", vec![frame(HEADERS, 5, 1, &with("Abc", "1"))], (GOAWAY, PROTOCOL_ERROR)),
        ("a connection header", vec![frame(HEADERS, 5, 1, &with("connection", "x"))], (RST_STREAM, PROTOCOL_ERROR)),
        ("te other than trailers", vec![frame(HEADERS, 5, 1, &with("te", "gzip"))], (RST_STREAM, PROTOCOL_ERROR)),
        (
            "a body shorter than its length",
            vec![frame(HEADERS, 4, 1, &with("content-length", "5")), frame(DATA, 1, 1, b"body")],
            (RST_STREAM, PROTOCOL_ERROR),
        ),
        ("data after END_STREAM", vec![frame(HEADERS, 5, 1, GET), frame(DATA, 1, 1, b"body")], (GOAWAY, STREAM_CLOSED)),
    ] {
        let found = error_of(fixture.port, &frames).await;
        if found != Some(expected) && found != Some((expected.0, PROTOCOL_ERROR)) {
            wrong.push((what, found));
        }
    }
    assert_eq!(wrong, []);
    fixture.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flood_of_resets_or_empty_frames_closes_the_connection() {
    type Flood = fn(u32) -> Vec<u8>;
    let fixture = Fixture::start(vec![route_to("a")]).await;
    let port = free_port();
    let edge = HttpConnectionManager { use_remote_address: bool_true(), ..manager("routes") };
    fixture.mesh.state.put("edge", &http_listener("edge", port, &edge));
    eventually("the gateway serves", async || get(local(port), "/", &[]).await.is_ok()).await;
    let floods: [(&str, Flood); 3] = [
        ("empty data", |id| if id == 1 { frame(HEADERS, 4, 1, GET) } else { frame(DATA, 0, 1, &[]) }),
        ("rapid reset", |id| [frame(HEADERS, 5, id, GET), frame(RST_STREAM, 0, id, &[0, 0, 0, 8])].concat()),
        ("provoked resets", |id| frame(HEADERS, 5, id, &[0x82, 0x86, 0x41, 1, b'a'])),
    ];
    for (what, flood) in floods {
        let (reader, mut writer) = TcpStream::connect(local(port)).await.unwrap().into_split();
        let flooding = tokio::spawn(async move {
            let mut bytes = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &frame(SETTINGS, 0, 0, &[])[..]].concat();
            let mut ids = (1..u32::MAX).step_by(2);
            while writer.write_all(&bytes).await.is_ok() {
                bytes = ids.by_ref().take(2_000).flat_map(flood).collect();
            }
        });
        let mut reader = tokio::io::BufReader::new(reader);
        let goaway = async {
            loop {
                match next_error(&mut reader).await {
                    Some((RST_STREAM, _)) => {}
                    other => return other,
                }
            }
        };
        assert_eq!(tokio::time::timeout(TEST_TIMEOUT, goaway).await, Ok(Some((GOAWAY, ENHANCE_YOUR_CALM))), "{what}");
        flooding.abort();
    }
    fixture.proxy.stop().await;
}
