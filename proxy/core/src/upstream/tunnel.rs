//! Opens a `CONNECT` tunnel through an endpoint that is an HTTP proxy.

use http::uri::Authority;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::ConnectFailure;

/// The largest response that is read.
const HEAD_BYTES_MAX: usize = 8 << 10;
const HEADERS_MAX: usize = 64;

/// Sends CONNECT and reads the response. After that, `io` is connected to `target`.
pub(super) async fn open(
    io: &mut (impl AsyncRead + AsyncWrite + Unpin),
    target: &Authority,
) -> Result<(), ConnectFailure> {
    io.write_all(format!("CONNECT {target} HTTP/1.1\r\nhost: {target}\r\n\r\n").as_bytes()).await?;
    io.flush().await?;
    // Byte by byte: what follows the head is the target's, and must stay in the stream.
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") && head.len() < HEAD_BYTES_MAX {
        head.push(io.read_u8().await?);
    }
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut response = httparse::Response::new(&mut headers);
    match response.parse(&head).ok().filter(httparse::Status::is_complete).and(response.code) {
        Some(200..300) => Ok(()),
        Some(status) => Err(ConnectFailure::Tunnel(format!("it responds with status {status}"))),
        None => Err(ConnectFailure::Tunnel("its response is malformed".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_head_of_a_successful_response_is_taken() {
        for (response, rest) in [
            ("HTTP/1.0 200 OK\r\nvia: squid\r\n\r\n220 hello", Some("220 hello")),
            ("HTTP/1.1 403 Forbidden\r\n\r\n", None),
            ("HTTP/1.1 200 OK\r\n", None),
            ("SSH-2.0\r\n\r\n", None),
        ] {
            let mut io = tokio::io::join(response.as_bytes(), Vec::new());
            let opened = open(&mut io, &Authority::from_static("mail.test:25")).await;
            assert_eq!(io.writer(), b"CONNECT mail.test:25 HTTP/1.1\r\nhost: mail.test:25\r\n\r\n");
            assert_eq!(opened.ok().map(|()| *io.reader()), rest.map(str::as_bytes), "{response}");
        }
    }
}
