//! The address of a control plane port.

use std::{fmt, net::IpAddr, net::SocketAddr, str::FromStr};

/// The default control plane port.
const PORT: u16 = 15012;

/// The address of a control plane port: a host name or an IP address, and a port.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ServerAddress {
    /// A name, or an IP address without brackets.
    pub host: String,
    /// The TCP port.
    pub port: u16,
}

impl ServerAddress {
    /// Whether it names a control plane server on the same host.
    pub fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    }
}

impl From<SocketAddr> for ServerAddress {
    fn from(address: SocketAddr) -> Self {
        Self { host: address.ip().to_string(), port: address.port() }
    }
}

/// The string is not a [`ServerAddress`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not HOST:PORT, for example 10.0.0.1:15012 or mesh-1.example:15012")]
pub struct InvalidServerAddress(String);

/// Parses `HOST:PORT`, or `HOST` for the default port 15012.
impl FromStr for ServerAddress {
    type Err = InvalidServerAddress;

    fn from_str(text: &str) -> Result<Self, InvalidServerAddress> {
        let invalid = || InvalidServerAddress(text.to_owned());
        if let Ok(address) = text.parse::<SocketAddr>() {
            return Ok(address.into());
        }
        if let Ok(ip) = text.parse::<IpAddr>() {
            return Ok(Self { host: ip.to_string(), port: PORT });
        }
        let (host, port) = match text.split_once(':') {
            Some((host, port)) => (host, port.parse().map_err(|_| invalid())?),
            None => (text, PORT),
        };
        let is_name = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_');
        if host.is_empty() || !host.bytes().all(is_name) || port == 0 {
            return Err(invalid());
        }
        Ok(Self { host: host.to_owned(), port })
    }
}

impl fmt::Display for ServerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_ip_addresses_are_parsed() {
        let cases = [
            ("10.0.0.1:1", Some("10.0.0.1:1")),
            ("10.0.0.1", Some("10.0.0.1:15012")),
            ("[::1]:1", Some("[::1]:1")),
            ("::1", Some("[::1]:15012")),
            ("mesh-2.example:15012", Some("mesh-2.example:15012")),
            ("mesh-2.example", Some("mesh-2.example:15012")),
            ("https://mesh-2.example:15012", None),
            ("mesh-2.example:x", None),
            ("mesh-2.example:0", None),
            (":15012", None),
            ("", None),
        ];
        for (text, expected) in cases {
            let parsed = text.parse::<ServerAddress>().map(|address| address.to_string());
            assert_eq!(parsed.ok().as_deref(), expected, "{text}");
        }
    }
}
