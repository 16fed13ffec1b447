//! The network of a run: real gRPC over simulated TCP.
//!
//! - Unlike real TCP, lost data is not retransmitted. Every caller therefore needs a deadline, and must ping its
//!   connections.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::{Stream, stream};
use hyper_util::rt::TokioIo;
use raft::{ConnectionClass, DialError, Dialer, MemberId, Node};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::timeout,
};
use tonic::{
    codegen::http::Uri,
    service::Routes,
    transport::{Channel, Endpoint, Server, server::Connected},
};
use turmoil::net::{TcpListener, TcpStream};

/// Port for other members.
pub(crate) const PEER_PORT: u16 = 2380;
/// Port for clients.
pub(crate) const CLIENT_PORT: u16 = 2379;
/// How often a client pings an idle connection, and how long it waits for the response.
const KEEPALIVE: Duration = Duration::from_millis(800);

/// Dials other members.
pub(crate) struct SimulatedDialer(pub(crate) raft::Config);

impl Dialer for SimulatedDialer {
    fn dial(&self, _member: MemberId, node: &Node, class: ConnectionClass) -> Result<Channel, DialError> {
        let url: Uri = node.peer_urls.first().ok_or("the member has no address yet")?.parse()?;
        let host = url.host().ok_or("an address without a host")?;
        let connect_timeout = self.0.election_timeout;
        Ok(channel(
            &raft::tune_endpoint(Endpoint::from_static("http://member"), &self.0, class),
            host,
            PEER_PORT,
            connect_timeout,
        ))
    }
}

/// A client's channel to a member.
pub(crate) fn client_channel(host: &str, connect_timeout: Duration) -> Channel {
    let endpoint =
        Endpoint::from_static("http://member").http2_keep_alive_interval(KEEPALIVE).keep_alive_timeout(KEEPALIVE);
    channel(&endpoint.keep_alive_while_idle(true), host, CLIENT_PORT, connect_timeout)
}

fn channel(endpoint: &Endpoint, host: &str, port: u16, connect_timeout: Duration) -> Channel {
    let host: Arc<str> = host.into();
    endpoint.connect_with_connector_lazy(tower::service_fn(move |_name: Uri| {
        let host = Arc::clone(&host);
        async move {
            let connecting = TcpStream::connect((host.to_string(), port));
            let timed_out = |_| io::Error::from(io::ErrorKind::TimedOut);
            timeout(connect_timeout, connecting).await.map_err(timed_out)?.map(TokioIo::new)
        }
    }))
}

/// Serves until its task is canceled.
pub(crate) async fn serve(port: u16, routes: Routes) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let listener = TcpListener::bind(("0.0.0.0", port)).await?;
    let mut server =
        Server::builder().http2_keepalive_interval(Some(KEEPALIVE)).http2_keepalive_timeout(Some(KEEPALIVE));
    Ok(server.add_routes(routes).serve_with_incoming(incoming(listener)).await?)
}

fn incoming(listener: TcpListener) -> impl Stream<Item = io::Result<AcceptedStream>> {
    stream::unfold(listener, |listener| async move {
        let accepted = listener.accept().await.map(|(stream, _)| AcceptedStream(stream));
        Some((accepted, listener))
    })
}

/// An accepted connection.
struct AcceptedStream(TcpStream);

impl Connected for AcceptedStream {
    type ConnectInfo = ();

    fn connect_info(&self) -> Self::ConnectInfo {}
}

impl AsyncRead for AcceptedStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl AsyncWrite for AcceptedStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
