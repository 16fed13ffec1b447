//! Connections to the workload's own ports.

use std::{io, net::SocketAddr, sync::Arc};

use tokio::{
    net::{TcpSocket, TcpStream},
    sync::{mpsc, oneshot},
};

use crate::settings::{Capture, SocketRequest};

/// The network namespace in which the workload listens on 127.0.0.1: that of this process, or one of its own.
#[derive(Clone, Debug, Default)]
pub(crate) struct AppNetwork(Option<mpsc::Sender<SocketRequest>>);

impl AppNetwork {
    pub(crate) fn new(capture: Option<&Arc<Capture>>) -> Self {
        Self(capture.and_then(|capture| capture.sockets.clone()))
    }

    /// Connects to a port of the workload.
    pub(crate) async fn connect(&self, address: SocketAddr) -> io::Result<TcpStream> {
        let Some(sockets) = &self.0 else { return TcpStream::connect(address).await };
        let closed = || io::Error::new(io::ErrorKind::NotConnected, "the program's network namespace no longer exists");
        let (response, socket) = oneshot::channel();
        sockets.send(response).await.map_err(|_| closed())?;
        // A socket belongs to the network namespace in which it was created.
        let socket = socket.await.map_err(|_| closed())?;
        TcpSocket::from_std_stream(socket.into()).connect(address).await
    }
}
