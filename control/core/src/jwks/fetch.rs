//! Fetches one JWKS over HTTP, with OIDC discovery.

use std::time::Duration;

use bytes::Bytes;
use http::{Request, Uri, header};
use net::{AddressFilter, Connector, HttpClient, HttpError};
use resources::{
    covers,
    kinds::request_authentication::{JwksError, public_keys},
};
use serde::Deserialize;
use tokio::time::timeout;

use crate::Limits;

/// Why a JWKS could not be fetched.
#[derive(Debug, thiserror::Error)]
pub(super) enum FetchError {
    #[error("{0:?} is not an http or https URL")]
    Url(String),
    #[error("{0}. The server needs --limit jwks-local-addresses=true to fetch it")]
    Forbidden(HttpError),
    #[error("{0}. Only editors name this URL, so their EditorGrant needs its host in jwksHosts")]
    NotGranted(HttpError),
    #[error("the issuer uses https, but names {0:?} as its jwks_uri")]
    Downgrade(String),
    #[error("no response within {0:?}")]
    Timeout(Duration),
    #[error(transparent)]
    Http(HttpError),
    #[error(transparent)]
    Tls(#[from] tls::CredentialsError),
    #[error(transparent)]
    Jwks(#[from] JwksError),
}

/// An issuer's discovery document. Source: OIDC Discovery 1.0.
#[derive(Deserialize)]
struct Discovery {
    jwks_uri: String,
}

impl Discovery {
    /// The JWKS URL. `source`: that of this document. A JWKS fetched in plaintext would let an on-path attacker forge
    /// JWTs.
    fn jwks_url(self, source: &str) -> Result<String, FetchError> {
        let is_https = |url: &str| url.parse::<Uri>().is_ok_and(|url| url.scheme_str() == Some("https"));
        if is_https(source) && !is_https(&self.jwks_uri) {
            return Err(FetchError::Downgrade(self.jwks_uri));
        }
        Ok(self.jwks_uri)
    }
}

pub(super) struct Fetcher {
    timeout: Duration,
    bytes_max: usize,
    filter: AddressFilter,
}

impl Fetcher {
    pub(super) fn new(limits: &Limits) -> Self {
        Self {
            timeout: limits.jwks_fetch_timeout,
            bytes_max: limits.jwks_bytes_max,
            filter: if limits.jwks_local_addresses { AddressFilter::Any } else { AddressFilter::RoutableRemote },
        }
    }

    /// The JWKS at a URL, or the one that the discovery document at this URL names. Private keys are removed.
    /// `private_hosts`: the patterns of the hosts that may have a private address; `None` for all.
    pub(super) async fn keys(&self, url: &str, private_hosts: Option<&[String]>) -> Result<String, FetchError> {
        let found = async {
            let mut text = self.get(url, private_hosts).await?;
            if let Ok(discovery) = serde_json::from_slice::<Discovery>(&text) {
                text = self.get(&discovery.jwks_url(url)?, private_hosts).await?;
            }
            let mut keys = public_keys(&String::from_utf8_lossy(&text))?;
            // An issuer may list the same keys in another order each time, which must not count as a change.
            keys.keys.sort_by(|left, right| left.common.key_id.cmp(&right.common.key_id));
            serde_json::to_string(&keys).map_err(|error| FetchError::Jwks(error.into()))
        };
        timeout(self.timeout, found).await.map_err(|_| FetchError::Timeout(self.timeout))?
    }

    async fn get(&self, url: &str, private_hosts: Option<&[String]>) -> Result<Bytes, FetchError> {
        let malformed = || FetchError::Url(super::loggable(url));
        let request = Request::get(url).header(header::ACCEPT, "application/json");
        let request = request.body(Bytes::new()).map_err(|_| malformed())?;
        if !matches!(request.uri().scheme_str(), Some("http" | "https")) {
            return Err(malformed());
        }
        let host = request.uri().host().unwrap_or_default().to_ascii_lowercase();
        let may_be_private = private_hosts.is_none_or(|patterns| patterns.iter().any(|pattern| covers(pattern, &host)));
        let filter = if may_be_private { self.filter.clone() } else { AddressFilter::Public };
        let connector = Connector::for_url(request.uri(), &[b"http/1.1"])?.filtered(filter);
        let fetched = HttpClient::external(connector).fetch(request, self.bytes_max).await;
        fetched.map_err(|error| match (error.is_forbidden_address(), may_be_private) {
            (false, _) => FetchError::Http(error),
            (true, true) => FetchError::Forbidden(error),
            (true, false) => FetchError::NotGranted(error),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_editor_reaches_a_private_address_only_by_its_grant() {
        let fetcher = Fetcher::new(&Limits { jwks_local_addresses: true, ..Limits::default() });
        let granted = ["127.0.0.1".to_owned()];
        for (private_hosts, is_refused) in [(None, false), (Some(&granted[..]), false), (Some(&[]), true)] {
            let error = fetcher.keys("http://127.0.0.1:1/keys", private_hosts).await.unwrap_err();
            assert_eq!(matches!(error, FetchError::NotGranted(_)), is_refused, "{error}");
        }
    }

    #[test]
    fn an_https_issuer_cannot_name_an_http_jwks_uri() {
        for (issuer, keys, is_allowed) in [
            ("https://a.example", "https://b.example/keys", true),
            ("https://a.example", "http://a.example/keys", false),
            ("HTTPS://a.example", "HTTP://a.example/keys", false),
            ("http://a.example", "http://a.example/keys", true),
        ] {
            let url = Discovery { jwks_uri: keys.to_owned() }.jwks_url(issuer);
            assert_eq!(url.is_ok(), is_allowed, "{issuer} to {keys}");
        }
    }
}
