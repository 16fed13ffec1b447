//! DNS messages over UDP and TCP (RFC 1035, section 4.2).

use std::{io, net::SocketAddr};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

/// The longest DNS message.
pub const MESSAGE_BYTES_MAX: usize = 65_535;

/// How a query has arrived, and how it is forwarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DnsTransport {
    /// One message in each datagram.
    Udp,
    /// Messages with a length prefix.
    Tcp,
}

/// Sends a query in a datagram, and waits for its response without a timeout.
pub async fn query_udp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let socket = agent::outbound_sockets::udp_for(server)?;
    socket.connect(server).await?;
    socket.send(query).await?;
    let mut response = vec![0; MESSAGE_BYTES_MAX];
    loop {
        let length = socket.recv(&mut response).await?;
        // The first two bytes are the query's ID.
        if length >= 2 && query.get(..2) == response.get(..2) {
            response.truncate(length);
            return Ok(response);
        }
    }
}

/// Sends a query on a new connection, and waits for its response without a timeout.
pub async fn query_tcp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = agent::outbound_sockets::connect(server).await?;
    write_message(&mut stream, query).await?;
    read_message(&mut stream).await
}

/// Reads a length-prefixed message, as in DNS over TCP.
pub async fn read_message(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut message = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

/// Writes a length-prefixed message, as in DNS over TCP.
pub async fn write_message(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes()[..], message].concat()).await
}
