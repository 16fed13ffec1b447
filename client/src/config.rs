//! The configuration of a client.

use crate::User;
use rustls::ClientConfig;
use std::{sync::Arc, time::Duration};

/// The configuration of a [`Client`](crate::Client).
#[derive(Clone, Debug)]
pub struct Config {
    /// `HOST:PORT`, `http://HOST:PORT` or `https://HOST:PORT`, at least one. The first is preferred until it fails.
    /// Default `127.0.0.1:2379`.
    pub endpoints: Vec<String>,
    /// TLS for endpoints without `http://`. `tls::client_config` verifies SPIFFE IDs of servers in the mesh,
    /// `tls::web::client_config` host names of other servers. Default: plaintext.
    pub tls: Option<Arc<ClientConfig>>,
    /// The user to log in as. Default: none.
    pub user: Option<User>,
    /// Timeout for a connection. Default: 2 s.
    pub connect_timeout: Duration,
    /// Timeout for a call with all its retries. Watches have none. Default: 5 s.
    pub request_timeout: Duration,
    /// Interval of keepalive pings on an idle connection. etcd closes connections with less than 5 s. Default: 10 s.
    pub keepalive_interval: Duration,
    /// Timeout for the response to a keepalive ping, before the connection is closed. Default: 5 s.
    pub keepalive_timeout: Duration,
}

impl Config {
    /// The defaults with these endpoints.
    pub fn new(endpoints: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self { endpoints: endpoints.into_iter().map(Into::into).collect(), ..Self::default() }
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            endpoints: vec!["127.0.0.1:2379".to_owned()],
            tls: None,
            user: None,
            connect_timeout: Duration::from_secs(2),
            request_timeout: Duration::from_secs(5),
            keepalive_interval: Duration::from_secs(10),
            keepalive_timeout: Duration::from_secs(5),
        }
    }
}
