//! The addresses that `cluster bootstrap`, `cluster join` and `restore` save in a data directory, as defaults for
//! `server`.
//!
//! - The peer URL is part of the member's identity file, so it is not repeated here.

use std::{
    fs, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs},
    path::Path,
    str::FromStr,
};

use serde::{Deserialize, Serialize};

use super::{
    failure::{Failure, unreadable, unwritable},
    server_flag::{CLIENT_PORT, default_mesh_address},
};

/// The file in the data directory.
const FILE: &str = "addresses.json";
/// The default peer port.
pub(super) const PEER_PORT: u16 = 2380;

/// The IP address or DNS name at which other hosts reach a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Host {
    Ip(IpAddr),
    Name(String),
}

/// The text is not a [`Host`].
#[derive(Debug, thiserror::Error)]
#[error("give the IP address or DNS name at which other hosts reach this one, without a scheme or a port")]
pub(crate) struct InvalidHost;

impl FromStr for Host {
    type Err = InvalidHost;

    fn from_str(text: &str) -> Result<Self, InvalidHost> {
        let text = text.to_ascii_lowercase();
        match text.trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(ip) if !ip.is_unspecified() => Ok(Self::Ip(ip)),
            Err(_) if text == "localhost" => Ok(Self::Ip(Ipv4Addr::LOCALHOST.into())),
            Err(_) if types::is_dns_name(&text) => Ok(Self::Name(text)),
            _ => Err(InvalidHost),
        }
    }
}

impl Host {
    /// The host of a URL, or of `HOST:PORT`.
    pub(super) fn of(address: &str) -> Option<Self> {
        address.parse::<http::Uri>().ok()?.host()?.parse().ok()
    }

    /// Fails for an address of another host, or an unknown name. A member with either would never start, or never be
    /// reached.
    pub(super) fn check(&self) -> Result<(), Failure> {
        match self {
            Self::Ip(ip) => TcpListener::bind((*ip, 0)).map(drop).map_err(|_| {
                Failure::bad_args(format!("--advertise: {ip} is not an address of this host"))
                    .hint("'ip address' lists them; behind NAT, advertise a DNS name")
            }),
            Self::Name(name) => (name.as_str(), 0)
                .to_socket_addrs()
                .map(drop)
                .map_err(|error| Failure::bad_args(format!("--advertise: cannot resolve {name}: {error}"))),
        }
    }

    pub(super) fn peer_url(&self) -> String {
        format!("https://{}", self.with_port(PEER_PORT))
    }

    pub(super) fn client_url(&self) -> String {
        format!("https://{}", self.with_port(CLIENT_PORT))
    }

    pub(super) fn mesh_address(&self) -> String {
        self.with_port(default_mesh_address().port())
    }

    fn with_port(&self, port: u16) -> String {
        match self {
            Self::Ip(ip) => SocketAddr::new(*ip, port).to_string(),
            Self::Name(name) => format!("{name}:{port}"),
        }
    }

    /// The address to listen on. It is the wildcard address, so that commands on the member's host can use loopback,
    /// unless the host itself is on loopback.
    pub(super) fn listen_ip(&self) -> IpAddr {
        match self {
            Self::Ip(ip) if ip.is_loopback() => *ip,
            Self::Ip(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
            Self::Ip(IpAddr::V4(_)) | Self::Name(_) => Ipv4Addr::UNSPECIFIED.into(),
        }
    }
}

/// Whether a URL or `HOST:PORT` is on loopback.
pub(super) fn is_loopback(address: &str) -> bool {
    matches!(Host::of(address), Some(Host::Ip(ip)) if ip.is_loopback())
}

/// The defaults of the server's flags with these names.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct SavedAddresses {
    pub(super) listen_client_urls: Vec<String>,
    pub(super) advertise_client_urls: Vec<String>,
    pub(super) listen_mesh_addr: SocketAddr,
    pub(super) advertise_mesh_addr: String,
}

impl SavedAddresses {
    /// The default ports of this host.
    pub(super) fn of(host: &Host) -> Self {
        Self {
            listen_client_urls: vec![format!("https://{}", SocketAddr::new(host.listen_ip(), CLIENT_PORT))],
            advertise_client_urls: vec![host.client_url()],
            listen_mesh_addr: SocketAddr::new(host.listen_ip(), default_mesh_address().port()),
            advertise_mesh_addr: host.mesh_address(),
        }
    }

    /// Reads the saved addresses. `None` if the data directory has none. If the directory cannot be opened at all, the
    /// member reports that when it starts.
    pub(super) fn load(data_dir: &Path) -> Result<Option<Self>, Failure> {
        let file = data_dir.join(FILE);
        let read = || -> io::Result<Self> { Ok(serde_json::from_slice(&fs::read(&file)?)?) };
        file.exists().then(read).transpose().map_err(|error| unreadable("--data-dir", &file, &error))
    }

    pub(super) fn save(&self, data_dir: &Path) -> Result<(), Failure> {
        let file = data_dir.join(FILE);
        let text = format!("{:#}\n", serde_json::json!(self));
        tls::write_private(&file, text.as_bytes()).map_err(|error| unwritable(&file, &error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_member_on_loopback_listens_on_loopback() {
        for (host, listen, advertise) in [
            ("10.0.0.1", "0.0.0.0:15012", "10.0.0.1:15012"),
            ("fd00::1", "[::]:15012", "[fd00::1]:15012"),
            ("Mesh-1.example", "0.0.0.0:15012", "mesh-1.example:15012"),
            ("127.0.0.2", "127.0.0.2:15012", "127.0.0.2:15012"),
        ] {
            let saved = SavedAddresses::of(&host.parse().unwrap());
            assert_eq!([saved.listen_mesh_addr.to_string(), saved.advertise_mesh_addr], [listen, advertise]);
        }
        for invalid in ["", "0.0.0.0", "10.0.0.1:2380", "https://a", "a b"] {
            assert!(invalid.parse::<Host>().is_err(), "{invalid}");
        }
    }
}
