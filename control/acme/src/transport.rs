//! The HTTP client of `instant-acme`: ours, with a deadline and a size limit for each request.

use std::{error::Error as StdError, time::Duration};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Method, Request, Uri, header::RETRY_AFTER};
use http_body_util::BodyExt;
use instant_acme::{BodyWrapper, BytesResponse, Error};
use net::{Connector, HttpClient, read_body};
use resources::kinds::acme_issuer::AcmeIssuer;
use serde_json::Value;
use tls::{
    CredentialsError,
    web::{self, ServerVerification},
};
use tokio::time::timeout;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE_BYTES_MAX: usize = 128 << 10;

/// Sends requests to the server of one issuer, always over TLS.
pub(crate) struct Transport(HttpClient);

impl Transport {
    pub(crate) fn new(issuer: &AcmeIssuer) -> Result<Self, CredentialsError> {
        let verification = if issuer.ca_bundle.is_empty() {
            ServerVerification::System
        } else {
            ServerVerification::Pem { ca_certificates: issuer.ca_bundle.clone().into_bytes(), crls: Vec::new() }
        };
        Ok(Self(HttpClient::external(Connector::tls(web::client_config(&verification, None, &[b"http/1.1"])?))))
    }
}

impl instant_acme::HttpClient for Transport {
    fn request(&self, request: Request<BodyWrapper<Bytes>>) -> BoxFuture<'static, Result<BytesResponse, Error>> {
        let client = self.0.clone();
        Box::pin(async move {
            let timed_out =
                |_| Error::Other(format!("the ACME server did not respond within {REQUEST_TIMEOUT:?}").into());
            timeout(REQUEST_TIMEOUT, exchange(client, request)).await.map_err(timed_out)?.map_err(Error::Other)
        })
    }
}

async fn exchange(
    client: HttpClient,
    request: Request<BodyWrapper<Bytes>>,
) -> Result<BytesResponse, Box<dyn StdError + Send + Sync>> {
    let (head, body) = request.into_parts();
    // Only the ACME directory is fetched by GET. All other requests are POST or HEAD.
    let is_directory = head.method == Method::GET;
    let body = body.collect().await?.to_bytes();
    let (mut parts, body) = client.send(Request::from_parts(head, body)).await?.into_parts();
    let body = read_body(http::Response::new(body), RESPONSE_BYTES_MAX).await?;
    // `instant-acme` panics on a `Retry-After` that overflows, and on a `newNonce` that is no URL.
    parts.headers.remove(RETRY_AFTER);
    if is_directory && !has_nonce_url(&body) {
        return Err(
            format!("the issuer's server is no ACME directory: it responds with status {}", parts.status).into()
        );
    }
    Ok(BytesResponse { parts, body: Box::new(body) })
}

fn has_nonce_url(directory: &[u8]) -> bool {
    let directory: Value = serde_json::from_slice(directory).unwrap_or_default();
    directory["newNonce"].as_str().is_some_and(|url| url.parse::<Uri>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_needs_a_valid_nonce_url() {
        assert!(has_nonce_url(br#"{"newNonce": "https://ca.example/nonce"}"#));
        for directory in [r#"{"newNonce": "not a URL"}"#, "{}", "[]", "<html>"] {
            assert!(!has_nonce_url(directory.as_bytes()), "{directory}");
        }
    }
}
