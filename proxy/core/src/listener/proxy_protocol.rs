//! Parses the header of the PROXY protocol, by which a load balancer passes the client's address. Versions 1 and 2.

use std::{io, net::SocketAddr, task::Poll};

use filters::ProxiedConnection;
use proxy_header::{Error, ParseConfig, ProxyHeader};
use tokio::{io::AsyncReadExt, net::TcpStream};

use super::detect::peek_until;

/// Consumes exactly the header. Returns the client's address and connection; `None` for the load balancer's own health
/// checks.
///
/// # Errors
/// The connection failed, or does not begin with such a header.
pub(super) async fn read_client(stream: &mut TcpStream) -> io::Result<Option<(SocketAddr, ProxiedConnection)>> {
    let parse = |start: &[u8]| match ProxyHeader::parse(start, ParseConfig::default()) {
        Ok((header, length)) => {
            let has_tls = header.ssl().is_some_and(|ssl| ssl.client_ssl());
            let client = header
                .proxied_address()
                .map(|one| (one.source, ProxiedConnection { port: one.destination.port(), has_tls }));
            Poll::Ready(Ok((client, length)))
        }
        Err(Error::BufferTooShort) => Poll::Pending,
        Err(_) => Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidData, "no PROXY protocol header"))),
    };
    let (client, length) = peek_until(stream, parse).await??;
    stream.read_exact(&mut vec![0; length]).await?;
    Ok(client)
}
