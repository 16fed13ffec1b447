//! Gets an issuer's keys by HTTP.

use std::time::Duration;

use bytes::Bytes;
use http::{Request, header};
use net::{AddressFilter, Connector, HttpClient, HttpError};
use serde::Deserialize;
use tokio::time::timeout;

use crate::{Limits, kinds::request_authentication::public_keys};

/// Why an issuer's keys are not available.
#[derive(Debug, thiserror::Error)]
pub(super) enum FetchError {
    #[error("{0:?} is not the URL of a web server")]
    Url(String),
    #[error("{0}. The server needs --limit issuer-local-addresses=true to ask it")]
    Forbidden(HttpError),
    #[error("no answer within {0:?}")]
    Timeout(Duration),
    #[error(transparent)]
    Http(HttpError),
    #[error(transparent)]
    Tls(#[from] tls::CredentialsError),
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
    filter: AddressFilter,
}

impl Fetcher {
    pub(super) fn new(limits: &Limits) -> Self {
        Self {
            timeout: limits.issuer_timeout,
            bytes_max: limits.issuer_keys_bytes_max,
            filter: if limits.issuer_local_addresses { AddressFilter::Any } else { AddressFilter::OtherHosts },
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
        let request = Request::get(url).header(header::ACCEPT, "application/json");
        let request = request.body(Bytes::new()).map_err(|_| malformed())?;
        if !matches!(request.uri().scheme_str(), Some("http" | "https")) {
            return Err(malformed());
        }
        let connector = Connector::for_url(request.uri(), &[b"http/1.1"])?.filtered(self.filter);
        let fetched = HttpClient::new(connector).fetch(request, self.bytes_max).await;
        fetched.map_err(|error| {
            if error.is_forbidden_address() { FetchError::Forbidden(error) } else { FetchError::Http(error) }
        })
    }
}
