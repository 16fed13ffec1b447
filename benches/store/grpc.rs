//! A minimal gRPC client, since it shares the CPU with the measured server.

use std::{
    io,
    pin::Pin,
    task::{Context as TaskContext, Poll},
};

use anyhow::{Context, ensure};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use h2::{
    RecvStream, SendStream,
    client::{ResponseFuture, SendRequest},
};
use http::{Method, Request, Version};
use prost::Message;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    task::JoinHandle,
};
use tonic::transport::server::Connected;

/// HTTP/2 flow control window, in bytes.
const WINDOW_BYTES: u32 = 16 << 20;
/// The gRPC message prefix: the compressed flag and the length.
const PREFIX_BYTES: usize = 5;

/// One HTTP/2 connection. Clones share it.
#[derive(Clone)]
pub(crate) struct Connection {
    requests: SendRequest<Bytes>,
    authority: String,
}

impl Connection {
    pub(crate) async fn open(address: &str) -> anyhow::Result<(Self, JoinHandle<Result<(), h2::Error>>)> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let mut builder = h2::client::Builder::new();
        builder.initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
        let (requests, connection) = builder.handshake(NonVectoredStream(socket)).await?;
        Ok((Self { requests, authority: address.to_owned() }, tokio::spawn(connection)))
    }

    /// Makes a unary call. Any status other than 0 is an error.
    pub(crate) async fn call<A: Message + Default>(&self, path: &str, request: &impl Message) -> anyhow::Result<A> {
        let (response, mut sender) = self.start(path).await?;
        sender.send_data(framed(request), true)?;
        let mut responses = Responses::new(response).await?;
        let reply = responses.next().await?.context("the server sent no message")?;
        responses.end().await?;
        Ok(reply)
    }

    /// Opens a bidirectional stream.
    pub(crate) async fn stream(&self, path: &str, first: &impl Message) -> anyhow::Result<(Requests, Responses)> {
        let (response, mut sender) = self.start(path).await?;
        sender.send_data(framed(first), false)?;
        Ok((Requests(sender), Responses::new(response).await?))
    }

    async fn start(&self, path: &str) -> anyhow::Result<(ResponseFuture, SendStream<Bytes>)> {
        let request = Request::builder()
            .method(Method::POST)
            .version(Version::HTTP_2)
            .uri(format!("http://{}{path}", self.authority))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())?;
        Ok(self.requests.clone().ready().await?.send_request(request, false)?)
    }
}

/// The sending side of a stream.
pub(crate) struct Requests(SendStream<Bytes>);

impl Requests {
    pub(crate) fn send(&mut self, request: &impl Message) -> anyhow::Result<()> {
        Ok(self.0.send_data(framed(request), false)?)
    }
}

/// The receiving side of a stream.
pub(crate) struct Responses {
    body: RecvStream,
    /// Received data that was not read yet.
    rest: BytesMut,
}

impl Responses {
    async fn new(response: ResponseFuture) -> anyhow::Result<Self> {
        let response = response.await?;
        if let Some(status) = response.headers().get("grpc-status") {
            ensure!(status == "0", "status {status:?}: {:?}", response.headers().get("grpc-message"));
        }
        Ok(Self { body: response.into_body(), rest: BytesMut::new() })
    }

    /// The next message, or `None` at the end of the stream.
    pub(crate) async fn next<A: Message + Default>(&mut self) -> anyhow::Result<Option<A>> {
        loop {
            if let Some(message) = self.take() {
                return Ok(Some(A::decode(message)?));
            }
            let Some(data) = self.body.data().await.transpose()? else { return Ok(None) };
            self.body.flow_control().release_capacity(data.len())?;
            self.rest.extend_from_slice(&data);
        }
    }

    fn take(&mut self) -> Option<Bytes> {
        let prefix = self.rest.get(..PREFIX_BYTES)?;
        let length = u32::from_be_bytes([prefix[1], prefix[2], prefix[3], prefix[4]]) as usize;
        if self.rest.len() < PREFIX_BYTES + length {
            return None;
        }
        self.rest.advance(PREFIX_BYTES);
        Some(self.rest.split_to(length).freeze())
    }

    async fn end(mut self) -> anyhow::Result<()> {
        let trailers = self.body.trailers().await?.context("the server sent no trailers")?;
        let status = trailers.get("grpc-status").context("the server sent no status")?;
        ensure!(status == "0", "status {status:?}: {:?}", trailers.get("grpc-message"));
        Ok(())
    }
}

/// A socket without vectored writes. With it, the HTTP/2 library copies small messages into one buffer and writes them
/// together.
pub(crate) struct NonVectoredStream(pub(crate) TcpStream);

impl Connected for NonVectoredStream {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

impl AsyncRead for NonVectoredStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut TaskContext<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl AsyncWrite for NonVectoredStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut TaskContext<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut TaskContext<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut TaskContext<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

fn framed(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut frame = BytesMut::with_capacity(PREFIX_BYTES + length);
    frame.put_u8(0);
    frame.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
    frame.put(message.encode_to_vec().as_slice());
    frame.freeze()
}
