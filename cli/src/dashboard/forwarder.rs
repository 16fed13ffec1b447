//! Serves a member's dashboard on loopback, since browsers do not trust the mesh's CA. Source: `istioctl dashboard`.
//!
//! - It presents the user's certificate, without which the member limits the age of connections. That certificate may
//!   also grant access to the store, so only the dashboard's paths are forwarded. They still need a session.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
};

use axum::{body::Body, extract::State, handler::Handler};
use bytes::Bytes;
use http::{HeaderValue, Request, Response, StatusCode, header, request::Parts};
use net::{Connector, HttpClient};
use tls::{Credentials, ExpectedPeer};
use tokio::net::TcpListener;
use types::SpiffeId;

use crate::{addresses::is_loopback, failure::Failure};

/// A listener on loopback, and the port of a member behind it.
pub(super) struct Forwarder {
    pub(super) address: SocketAddr,
    listener: TcpListener,
    upstream: Upstream,
}

#[derive(Clone)]
struct Upstream {
    url: String,
    client: HttpClient,
}

impl Forwarder {
    /// Opens a forwarder to `url`. `None` unless `url` responds with a server's certificate of the mesh, because a
    /// browser opens any other URL directly.
    pub(super) async fn open(url: &str, credentials: &Credentials, port: Option<u16>) -> Result<Option<Self>, Failure> {
        let server = ExpectedPeer::OneOf(vec![SpiffeId::server(credentials.trust_domain())]);
        let client = HttpClient::new(Connector::tls(tls::client_config(credentials, server, &[])));
        let url = url.trim_end_matches('/').to_owned();
        let probe = Request::get(format!("{url}/version")).body(Bytes::new()).map_err(Failure::error)?;
        if !url.starts_with("https://") || client.send(probe).await.is_err() {
            return Ok(None);
        }
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port.unwrap_or(0))).await.map_err(|error| {
            Failure::error(format!("cannot listen on loopback: {}", net::listen_error(&error)))
                .hint("give another --port")
        })?;
        Ok(Some(Self { address: listener.local_addr()?, listener, upstream: Upstream { url, client } }))
    }

    /// Forwards requests until it is dropped.
    pub(super) async fn serve(self) -> io::Result<()> {
        axum::serve(self.listener, forward.with_state(self.upstream)).await
    }
}

async fn forward(
    State(upstream): State<Upstream>,
    mut head: Parts,
    body: Bytes,
) -> Result<Response<Body>, (StatusCode, String)> {
    // The forwarder checks the host and the origin itself. The member sees a TLS request, so it does not check for DNS
    // rebinding, and it would not know this origin as its own.
    let origin = head.headers.remove(header::ORIGIN);
    let host = head.headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let is_same_origin = is_loopback(host) && origin.is_none_or(|origin| origin == format!("http://{host}"));
    if !is_same_origin || !dashboard::is_dashboard_path(head.uri.path()) {
        return Err((StatusCode::FORBIDDEN, "only the dashboard's own requests are forwarded\n".to_owned()));
    }
    let failed = |error: &dyn std::error::Error| (StatusCode::BAD_GATEWAY, format!("{}: {error}\n", upstream.url));
    let target = head.uri.path_and_query().map_or("/", |target| target.as_str());
    head.uri = format!("{}{target}", upstream.url).parse::<http::Uri>().map_err(|error| failed(&error))?;
    let mut response = upstream.client.send(Request::from_parts(head, body)).await.map_err(|error| failed(&error))?;
    // Safari drops a secure cookie that it gets by plain HTTP, even from loopback.
    if let Some(cookie) = response.headers_mut().get_mut(header::SET_COOKIE)
        && let Some(Ok(plain)) = cookie.as_bytes().strip_suffix(b"; Secure").map(HeaderValue::from_bytes)
    {
        *cookie = plain;
    }
    Ok(response.map(Body::new))
}
