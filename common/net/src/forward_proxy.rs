//! Connections through the forward proxy that `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY` select.
//!
//! - Loopback is never proxied.
//! - No error quotes the proxy's URL, since it may have a password.

use std::{error::Error, net::IpAddr};

use http::Uri;
use hyper_util::client::{
    legacy::connect::{HttpConnector, proxy::Tunnel},
    proxy::matcher::{Intercept, Matcher},
};
use tokio::net::TcpStream;
use tower::Service;

/// The proxy for a URI. `None` for a direct connection.
pub(crate) fn select(proxies: &Matcher, uri: &Uri) -> Option<Intercept> {
    let host = uri.host()?.trim_matches(['[', ']', '.']);
    let is_loopback = host.rsplit('.').next().is_some_and(|label| label.eq_ignore_ascii_case("localhost"))
        || host.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback());
    proxies.intercept(uri).filter(|_| !is_loopback)
}

/// Connects to a proxy, and by `CONNECT` on to `tunnel_to`.
pub(crate) async fn connect(
    proxy: &Intercept,
    tunnel_to: Option<Uri>,
) -> Result<TcpStream, Box<dyn Error + Send + Sync>> {
    let mut tcp = HttpConnector::new();
    tcp.set_nodelay(true);
    let Some(target) = tunnel_to else { return Ok(tcp.call(proxy.uri().clone()).await?.into_inner()) };
    let mut tunnel = Tunnel::new(proxy.uri().clone(), tcp);
    if let Some(credentials) = proxy.basic_auth() {
        tunnel = tunnel.with_auth(credentials.clone());
    }
    Ok(tunnel.call(target).await?.into_inner())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_and_excluded_hosts_are_not_proxied() {
        let proxies = Matcher::builder().all("http://squid:3128").no(".corp").build_lossy();
        for host in ["ca.example", "idp.corp", "LOCALHOST.", "a.localhost", "127.0.0.2", "[::1]"] {
            let uri = format!("https://{host}/").parse().unwrap();
            assert_eq!(select(&proxies, &uri).is_some(), host == "ca.example", "{host}");
        }
    }
}
