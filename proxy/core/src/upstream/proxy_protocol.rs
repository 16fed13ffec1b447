//! Writes the header of the PROXY protocol, which passes the client's address to an endpoint.

use std::{
    io,
    net::{IpAddr, SocketAddr},
};

use filters::ConnectionInfo;
use proxy_header::{ProxiedAddress, ProxyHeader};
use tokio::{io::AsyncWriteExt, net::TcpStream};
use xds::ProxyProtocol;

/// The source and destination address of a client's connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClientAddresses {
    pub(super) source: SocketAddr,
    pub(super) destination: SocketAddr,
    pub(super) is_in_mesh: bool,
    /// Whether the client has called the endpoint by its instance name, which the endpoint has to
    /// [confirm](crate::instance_check).
    pub(crate) names_instance: bool,
}

impl From<&ConnectionInfo> for ClientAddresses {
    fn from(client: &ConnectionInfo) -> Self {
        Self {
            source: client.peer_address,
            destination: client.local_address,
            is_in_mesh: client.peer_identity.is_some(),
            names_instance: false,
        }
    }
}

/// Writes the header at the start of a connection. Without a `client`, it has the `LOCAL` command.
pub(super) async fn write(
    stream: &mut TcpStream,
    version: ProxyProtocol,
    client: Option<ClientAddresses>,
) -> io::Result<()> {
    let header = client.map_or_else(ProxyHeader::with_local, |ClientAddresses { source, destination, .. }| {
        // Both addresses have to be of one family.
        let alike = |address: SocketAddr| match address.ip() {
            IpAddr::V4(ip) if source.is_ipv6() || destination.is_ipv6() => (ip.to_ipv6_mapped(), address.port()).into(),
            _ => address,
        };
        ProxyHeader::with_address(ProxiedAddress::stream(alike(source), alike(destination)))
    });
    let mut bytes = Vec::new();
    let encoded = match version {
        ProxyProtocol::V1 => header.encode_v1(&mut bytes),
        ProxyProtocol::V2 => header.encode_v2(&mut bytes),
    };
    encoded.map_err(io::Error::other)?;
    stream.write_all(&bytes).await
}
