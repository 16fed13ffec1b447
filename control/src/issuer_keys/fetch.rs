//! Gets an issuer's keys by HTTP.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use bytes::Bytes;
use http::{Request, StatusCode, Uri, header};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use resources::kinds::request_authentication::public_keys;
use serde::Deserialize;
use tls::web::{Trust, client_config};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpStream, lookup_host},
    task::JoinSet,
    time::timeout,
};
use tokio_rustls::{TlsConnector, rustls::pki_types::ServerName};

use crate::{Limits, workloads::kind_without_host};

/// Why an issuer's keys are not available.
#[derive(Debug, thiserror::Error)]
pub(super) enum FetchError {
    #[error("{0:?} is not the URL of a web server")]
    Url(String),
    #[error(
        "{0} belongs to this host or to a cloud's metadata. The server needs --limit issuer-local-addresses=true to ask it"
    )]
    Forbidden(IpAddr),
    #[error("no answer within {0:?}")]
    Timeout(Duration),
    #[error("the host has no address")]
    NoAddress,
    #[error("status {0}")]
    Status(StatusCode),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Http(#[from] hyper::Error),
    #[error(transparent)]
    Tls(#[from] tls::CredentialsError),
    #[error("cannot read the answer: {0}")]
    Body(Box<dyn std::error::Error + Send + Sync>),
    #[error("{0}")]
    Keys(String),
}

/// What an issuer says about itself. Source: `OpenID` Connect Discovery.
#[derive(Deserialize)]
struct Discovery {
    jwks_uri: String,
}

pub(super) struct Fetcher {
    timeout: Duration,
    bytes_max: usize,
    local_addresses: bool,
}

impl Fetcher {
    pub(super) fn new(limits: &Limits) -> Self {
        Self {
            timeout: limits.issuer_timeout,
            bytes_max: limits.issuer_keys_bytes_max,
            local_addresses: limits.issuer_local_addresses,
        }
    }

    /// The keys at a URL, or those that the description of an issuer at this URL names. Without private parts.
    pub(super) async fn keys(&self, url: &str) -> Result<String, FetchError> {
        let found = async {
            let mut text = self.get(url).await?;
            if let Ok(Discovery { jwks_uri }) = serde_json::from_slice(&text) {
                text = self.get(&jwks_uri).await?;
            }
            let keys = public_keys(&String::from_utf8_lossy(&text)).map_err(FetchError::Keys)?;
            serde_json::to_string(&keys).map_err(|error| FetchError::Keys(error.to_string()))
        };
        timeout(self.timeout, found).await.map_err(|_| FetchError::Timeout(self.timeout))?
    }

    async fn get(&self, url: &str) -> Result<Bytes, FetchError> {
        let malformed = || FetchError::Url(url.to_owned());
        let uri: Uri = url.parse().map_err(|_| malformed())?;
        let host = uri.host().ok_or_else(malformed)?.trim_matches(['[', ']']);
        let is_tls = match uri.scheme_str() {
            Some("https") => true,
            Some("http") => false,
            _ => return Err(malformed()),
        };
        let address = self.address(host, uri.port_u16().unwrap_or(if is_tls { 443 } else { 80 })).await?;
        let stream = TcpStream::connect(address).await?;
        if !is_tls {
            return self.exchange(stream, &uri).await;
        }
        let name = ServerName::try_from(host.to_owned()).map_err(|_| malformed())?;
        let tls = TlsConnector::from(client_config(&Trust::System, None, &[b"http/1.1"])?);
        self.exchange(tls.connect(name, stream).await?, &uri).await
    }

    /// The first address of a host that may be asked. The name is not looked up again, so it cannot change its address.
    async fn address(&self, host: &str, port: u16) -> Result<SocketAddr, FetchError> {
        let mut forbidden = FetchError::NoAddress;
        for address in lookup_host((host, port)).await? {
            if self.local_addresses || !is_forbidden(address) {
                return Ok(address);
            }
            forbidden = FetchError::Forbidden(address.ip());
        }
        Err(forbidden)
    }

    async fn exchange<S>(&self, stream: S, uri: &Uri) -> Result<Bytes, FetchError>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        // Ends with this function.
        let mut connections = JoinSet::new();
        connections.spawn(connection);
        let path = uri.path_and_query().map_or("/", |path| path.as_str());
        let authority = uri.authority().map_or("", |authority| authority.as_str());
        let request = Request::get(path).header(header::HOST, authority).header(header::ACCEPT, "application/json");
        let request = request.body(Empty::<Bytes>::new()).map_err(|_| FetchError::Url(uri.to_string()))?;
        let response = sender.send_request(request).await?;
        if response.status() != StatusCode::OK {
            return Err(FetchError::Status(response.status()));
        }
        let body = Limited::new(response.into_body(), self.bytes_max).collect().await;
        Ok(body.map_err(FetchError::Body)?.to_bytes())
    }
}

/// Whether an address is this host's own, or one that only this host's cloud should answer.
fn is_forbidden(address: SocketAddr) -> bool {
    let ip = address.ip().to_canonical();
    // The route to one of this host's own addresses begins there.
    let is_own = tls::own_address(SocketAddr::new(ip, address.port())).is_ok_and(|own| own == ip);
    is_own || kind_without_host(ip).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_cannot_reach_this_host_or_a_clouds_metadata() {
        let cases = [
            ("127.0.0.1", true),
            ("127.9.9.9", true),
            ("192.0.0.192", true),
            ("fd20:ce::254", true),
            ("0.0.0.0", true),
            ("::1", true),
            ("::ffff:127.0.0.1", true),
            ("169.254.169.254", true),
            ("fe80::1", true),
            ("fd00:ec2::254", true),
            ("8.8.8.8", false),
            ("10.0.0.7", false),
        ];
        for (address, expected) in cases {
            let address = SocketAddr::new(address.parse().expect("an address"), 80);
            assert_eq!(is_forbidden(address), expected, "{address}");
        }
    }
}
