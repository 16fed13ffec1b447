//! The upstream PROXY protocol. In xDS it is a transport socket around the real one.

use std::mem;

use filters::protobuf::{XdsError, reject_unread_fields, unpack};
use prost::Name;
use proto::envoy::{
    config::core::v3::{TransportSocket, proxy_protocol_config::Version, transport_socket::ConfigType},
    extensions::transport_sockets::proxy_protocol::v3::ProxyProtocolUpstreamTransport,
};

/// The version: 1 is text, 2 is binary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ProxyProtocol {
    /// The text header.
    V1,
    /// The binary header.
    V2,
}

impl ProxyProtocol {
    /// If `socket` is the PROXY protocol's wrapper, replaces it with the inner socket.
    pub(super) fn take(socket: &mut Option<TransportSocket>) -> Result<Option<Self>, XdsError> {
        let mut outer: ProxyProtocolUpstreamTransport =
            match socket.as_ref().and_then(|socket| socket.config_type.as_ref()) {
                Some(ConfigType::TypedConfig(any)) if any.type_url == ProxyProtocolUpstreamTransport::type_url() => {
                    unpack(any)?
                }
                _ => return Ok(None),
            };
        *socket = outer.transport_socket.take();
        let mut config = outer.config.take().unwrap_or_default();
        let version = if mem::take(&mut config.version) == i32::from(Version::V1) { Self::V1 } else { Self::V2 };
        reject_unread_fields(&config)?;
        reject_unread_fields(&outer)?;
        Ok(Some(version))
    }
}
