//! The endpoints of an identity provider, and the HTTP calls to them. Source: OIDC Discovery 1.0.
//!
//! - All calls use TLS. Only an issuer on loopback may use plaintext, and only for its own port.
//! - Each namespace has a limit of concurrent calls for each provider. So a provider that hangs delays no other, and a
//!   namespace delays no other at a provider that they share.

use std::{
    collections::HashSet,
    fmt::Display,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use http::{HeaderValue, Request, Response, StatusCode, header};
use net::{AddressFilter, Connector, HttpClient, read_body};
use oauth2::url::Url;
use proto::route::{AddressLimits, OidcClient};
use quick_cache::{Weighter, sync::Cache};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value, json};
use tls::web::{self, ServerVerification};
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::timeout,
};

use crate::{Claims, LoginError};

/// The issuer of Google's accounts.
pub(crate) const GOOGLE: &str = "https://accounts.google.com";
const CACHE_BYTES_MAX: u64 = 8 << 20;
/// A provider with its TLS settings and its metadata, apart from its CA bundle.
const PROVIDER_BYTES: usize = 8 << 10;
const METADATA_TTL: Duration = Duration::from_mins(10);
/// For this long, a failed discovery is not repeated.
const FAILURE_TTL: Duration = Duration::from_secs(2);
const CALLS_MAX: usize = 32;
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: usize = 256 << 10;

/// A result, and until when it is used.
type Discovered = (Result<Arc<Provider>, LoginError>, Instant);

/// A namespace, and the issuer, the CA bundle and the address limits of its client.
type Key = (String, String, String, Option<AddressLimits>);

fn key_of(namespace: &str, client: &OidcClient) -> Key {
    (namespace.to_owned(), client.issuer.clone(), client.ca_bundle.clone(), client.address_limits.clone())
}

/// The providers that were discovered.
pub struct Providers(Cache<Key, Discovered, ByBytes>);

#[derive(Clone)]
struct ByBytes;

impl Weighter<Key, Discovered> for ByBytes {
    fn weight(&self, (_, issuer, ca_bundle, _): &Key, (provider, _): &Discovered) -> u64 {
        let metadata_bytes = provider.as_ref().map_or(0, |provider| provider.metadata.bytes());
        (PROVIDER_BYTES + issuer.len() + 2 * ca_bundle.len() + metadata_bytes) as u64
    }
}

impl Default for Providers {
    fn default() -> Self {
        Self(Cache::with_weighter(16, CACHE_BYTES_MAX, ByBytes))
    }
}

impl Providers {
    /// Forgets all providers but those of these clients, each of which comes with its namespace.
    pub fn keep_only<'a>(&self, clients: impl Iterator<Item = (&'a str, &'a OidcClient)>) {
        let kept: HashSet<_> = clients.map(|(namespace, client)| key_of(namespace, client)).collect();
        self.0.retain(|key, _| kept.contains(key));
    }

    /// Concurrent calls share one discovery.
    pub(crate) async fn get(&self, namespace: &str, registration: &OidcClient) -> Result<Arc<Provider>, LoginError> {
        let key = key_of(namespace, registration);
        self.0.remove_if(&key, |(_, until)| *until <= Instant::now());
        let discover = Box::pin(async {
            let result = Provider::discover(registration).await.map(Arc::new);
            let ttl = if result.is_ok() { METADATA_TTL } else { FAILURE_TTL };
            Ok::<_, LoginError>((result, Instant::now() + ttl))
        });
        self.0.get_or_insert_async(&key, discover).await?.0
    }
}

pub(crate) struct Provider {
    pub(crate) metadata: Metadata,
    pub(crate) transport: Transport,
}

#[derive(Deserialize)]
pub(crate) struct Metadata {
    issuer: String,
    pub(crate) authorization_endpoint: Url,
    pub(crate) token_endpoint: Url,
    pub(crate) jwks_uri: Url,
    pub(crate) userinfo_endpoint: Option<Url>,
    pub(crate) revocation_endpoint: Option<Url>,
    pub(crate) introspection_endpoint: Option<Url>,
    pub(crate) end_session_endpoint: Option<Url>,
    pub(crate) token_endpoint_auth_methods_supported: Option<Vec<String>>,
}

impl Metadata {
    /// An estimate of the heap memory of the provider's metadata.
    fn bytes(&self) -> usize {
        let required = [&self.authorization_endpoint, &self.token_endpoint, &self.jwks_uri];
        let optional = [
            &self.userinfo_endpoint,
            &self.revocation_endpoint,
            &self.introspection_endpoint,
            &self.end_session_endpoint,
        ];
        let urls = required.into_iter().chain(optional.into_iter().flatten()).map(|url| url.as_str().len());
        let methods = self.token_endpoint_auth_methods_supported.iter().flatten();
        urls.chain(methods.map(|method| 2 * size_of::<String>() + method.len())).sum()
    }
}

impl Provider {
    async fn discover(registration: &OidcClient) -> Result<Self, LoginError> {
        let issuer = &registration.issuer;
        let transport = Transport::new(registration)?;
        let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
        let metadata: Metadata = transport.get(&url).await?;
        if metadata.issuer != *issuer {
            return Err(unavailable(format!("its issuer is {:?}, but {issuer:?} is configured", metadata.issuer)));
        }
        Ok(Self { metadata, transport })
    }
}

pub(crate) struct Transport {
    client: HttpClient,
    /// The beginning of all URLs that may be called.
    allowed: String,
    calls: Semaphore,
    code_exchanges: Semaphore,
}

impl Transport {
    pub(crate) fn new(OidcClient { issuer, ca_bundle, address_limits, .. }: &OidcClient) -> Result<Self, LoginError> {
        let issuer = Url::parse(issuer).map_err(unavailable)?;
        let (connector, allowed) = if issuer.scheme() == "http" {
            (Connector::plain(), format!("{}/", issuer.origin().ascii_serialization()))
        } else {
            let verification = match ca_bundle.as_str() {
                "" => ServerVerification::System,
                pem => ServerVerification::Pem { ca_certificates: pem.into(), crls: Vec::new() },
            };
            let tls = web::client_config(&verification, None, &[b"http/1.1"]).map_err(unavailable)?;
            (Connector::tls(tls), "https://".to_owned())
        };
        let filter = match address_limits {
            Some(AddressLimits { is_public_only, refused, allowed }) => {
                let limits = types::AddressLimits::parse(*is_public_only, refused, allowed).map_err(unavailable)?;
                AddressFilter::Limited(Arc::new(limits))
            }
            None => AddressFilter::RoutableOrLoopback,
        };
        let client = HttpClient::external(connector.filtered(filter));
        Ok(Self { client, allowed, calls: Semaphore::new(CALLS_MAX), code_exchanges: Semaphore::new(CALLS_MAX / 2) })
    }

    /// An anonymous client can send any number of codes. They get only half of the calls, so that sessions are still
    /// refreshed.
    pub(crate) async fn admit_code(&self) -> Result<SemaphorePermit<'_>, LoginError> {
        let permit = timeout(CALL_TIMEOUT, self.code_exchanges.acquire()).await.ok().and_then(Result::ok);
        permit.ok_or_else(|| unavailable("too many logins are in progress"))
    }

    /// The claims of a `UserInfo` endpoint. `None` if the endpoint refuses the token, or does not respond in JSON.
    pub(crate) async fn user_info(&self, url: &Url, access_token: &str) -> Result<Option<Claims>, LoginError> {
        let request = Request::get(url.as_str())
            .header(header::ACCEPT, "application/json")
            .header(header::AUTHORIZATION, format!("Bearer {access_token}"));
        let response = self.send(request.body(Vec::new()).map_err(unavailable)?).await?;
        Ok(serde_json::from_slice(response.body()).ok().filter(|_| response.status().is_success()))
    }

    /// Fetches a JSON document.
    pub(crate) async fn get<T: DeserializeOwned>(&self, url: &str) -> Result<T, LoginError> {
        let request = Request::get(url).header(header::ACCEPT, "application/json");
        let response = self.send(request.body(Vec::new()).map_err(unavailable)?).await?;
        if !response.status().is_success() {
            return Err(unavailable(format!("{url} responds with status {}", response.status())));
        }
        serde_json::from_slice(response.body())
            .map_err(|_| unavailable(format!("{url} does not respond as OIDC specifies")))
    }

    pub(crate) async fn send(&self, request: Request<Vec<u8>>) -> Result<Response<Vec<u8>>, LoginError> {
        let url = request.uri().to_string();
        if !url.starts_with(&self.allowed) {
            return Err(unavailable(format!("its endpoint {url} does not begin with {}", self.allowed)));
        }
        let call = async {
            let _permit = self.calls.acquire().await;
            let (head, body) = self.client.send(request.map(Bytes::from)).await.map_err(unavailable)?.into_parts();
            // These statuses count as an outage. Otherwise the response's body could pass for a refusal, which ends a
            // session.
            if head.status.is_server_error()
                || [StatusCode::REQUEST_TIMEOUT, StatusCode::TOO_MANY_REQUESTS].contains(&head.status)
            {
                return Err(unavailable(format!("{url} responds with status {}", head.status)));
            }
            let body = read_body(Response::new(body), RESPONSE_BYTES_MAX).await.map_err(unavailable)?;
            Ok(Response::from_parts(head, body.into()))
        };
        timeout(CALL_TIMEOUT, call)
            .await
            .map_err(|_| unavailable(format!("{url} does not respond within {CALL_TIMEOUT:?}")))?
    }
}

impl<'a> oauth2::AsyncHttpClient<'a> for Transport {
    type Error = LoginError;
    type Future = std::pin::Pin<Box<dyn Future<Output = Result<Response<Vec<u8>>, LoginError>> + Send + 'a>>;

    fn call(&'a self, request: Request<Vec<u8>>) -> Self::Future {
        Box::pin(async move {
            let mut response = self.send(request).await?;
            if let Ok(body) = serde_json::from_slice::<Value>(response.body()) {
                *response.body_mut() = normalized(&body).to_string().into_bytes();
                response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
            }
            Ok(response)
        })
    }
}

/// Reduces an OAuth response to the fields that we read. The crate `oauth2` rejects a whole response if any field
/// deviates from the RFCs. For example, Entra ID's v1 endpoint sends `expires_in` as a string.
fn normalized(body: &Value) -> Value {
    let text = |name: &str| body[name].as_str().filter(|text| !text.is_empty());
    let seconds = body["expires_in"].as_u64().or_else(|| text("expires_in")?.parse().ok());
    json!({
        "token_type": "bearer",
        "access_token": text("access_token"),
        "id_token": text("id_token"),
        "refresh_token": text("refresh_token"),
        "expires_in": seconds.filter(|seconds| *seconds > 0),
        "active": body["active"],
        "error": text("error"),
    })
}

pub(crate) fn unavailable(reason: impl Display) -> LoginError {
    LoginError::Unavailable(format!("{reason:.300}"))
}

#[cfg(test)]
mod tests {
    use oauth2::{TokenResponse as _, basic::BasicTokenResponse};

    use super::*;

    #[test]
    fn the_token_responses_of_real_providers_are_accepted() {
        for (mut body, seconds) in [
            (json!({"token_type": "Bearer", "expires_in": 3599, "scope": "openid email"}), Some(3599)),
            (json!({"token_type": "BEARER", "expires_in": "3599", "ext_expires_in": "3599"}), Some(3599)),
            (json!({"expires_in": 300, "refresh_expires_in": 0, "not-before-policy": 0}), Some(300)),
            (json!({"scope": ["openid"], "expires_in": 0, "refresh_token": ""}), None),
            (json!({"token_type": null, "scope": null, "expires_in": null, "refresh_token": null}), None),
        ] {
            body["access_token"] = json!("a");
            let response: BasicTokenResponse = serde_json::from_value(normalized(&body)).unwrap();
            assert_eq!(response.expires_in(), seconds.map(Duration::from_secs), "{body}");
            assert!(response.refresh_token().is_none(), "{body}");
        }
    }
}
