//! A downstream connection, as filters, matchers and logs see it.

use std::{net::SocketAddr, sync::Arc};

use crate::ClientCertificate;

/// Which side of the workload a listener is on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Direction {
    /// Clients call the workload.
    Inbound,
    /// The workload, or a gateway's client, calls others.
    Outbound,
}

/// The attributes of a call that were recorded, and so are available when it is replayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RecordedAttributes {
    /// Only the client's identity, the port and the SNI.
    Connection,
    /// The connection's attributes, and the method, the authority and the path. Not the query, other headers, or IP
    /// addresses.
    RequestLine,
    /// All attributes.
    All,
}

/// The properties of a downstream connection that are known before any request.
#[derive(Clone, Debug)]
pub struct ConnectionInfo {
    /// The client's address, or the one that the PROXY protocol names.
    pub peer_address: SocketAddr,
    /// The address of the load balancer, if it has named the client by the PROXY protocol.
    pub load_balancer: Option<SocketAddr>,
    /// The proxy's own address, to which the peer connected.
    pub local_address: SocketAddr,
    /// The SPIFFE ID of the peer, verified by mutual TLS.
    pub peer_identity: Option<Arc<str>>,
    /// The peer's certificate chain, whether the mesh CA issued it or another CA.
    pub certificate: Option<ClientCertificate>,
    /// Whether the proxy terminates TLS.
    pub tls: bool,
    /// The SNI of the TLS handshake.
    pub server_name: Option<Arc<str>>,
}

impl ConnectionInfo {
    /// A connection without TLS.
    pub fn plaintext(peer_address: SocketAddr, local_address: SocketAddr) -> Self {
        Self {
            peer_address,
            load_balancer: None,
            local_address,
            peer_identity: None,
            certificate: None,
            tls: false,
            server_name: None,
        }
    }
}
