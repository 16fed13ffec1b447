//! Decides which checks share a cached response, and for how long a response may be cached.
//!
//! - The key is computed from the check request itself, so it covers all that the service can have read. Istio's Mixer
//!   relied on the service to declare that, and served wrong allows when it declared too little. Only the operator can
//!   exclude the path.
//! - Attributes that differ for each request are not sent, since they would make each key unique.
//! - The service's `Cache-Control` and the request's JWT only shorten a lifetime, also that of a stale entry.

use std::{
    collections::BTreeMap,
    mem,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Bytes;
use http::{
    HeaderName, HeaderValue, Request, StatusCode,
    header::{AUTHORIZATION, CACHE_CONTROL, LOCATION, SET_COOKIE},
};
use message::Headers;
use prost::Message;
use proto::{
    authz::CachingExtAuthz,
    envoy::{
        config::core::v3::{SocketAddress, address::Address, socket_address::PortSpecifier},
        service::auth::v3::{AttributeContext, CheckRequest, attribute_context::Peer},
    },
};
use sha2::{Digest, Sha256};

use super::{
    AuthzResponse,
    cache::{self, CacheEntry, CacheKey},
    check_result::CheckResult,
};
use crate::grpc;

/// Headers whose values differ for each request or attempt, besides those with [`B3_PREFIX`].
const PER_REQUEST_HEADERS: [&str; 8] = [
    "x-request-id",
    "traceparent",
    "tracestate",
    "b3",
    "grpc-trace-bin",
    "grpc-timeout",
    "x-envoy-attempt-count",
    "x-envoy-expected-rq-timeout-ms",
];
const B3_PREFIX: &str = "x-b3-";

/// The cache settings of one authorization service.
#[derive(Debug, PartialEq)]
pub(crate) struct CachePolicy {
    ttl: Duration,
    /// Zero means that no stale entry is served.
    stale_if_error: Duration,
    max_uses: Option<u32>,
    /// Whether the key lacks the path and the query.
    ignores_path: bool,
    /// The digest of all settings of the filter. No entry is used after a change.
    settings: [u8; 32],
}

impl CachePolicy {
    pub(crate) fn new(wire: &CachingExtAuthz) -> Self {
        Self {
            ttl: Duration::from_millis(wire.ttl_millis.into()),
            stale_if_error: Duration::from_millis(wire.stale_if_error_millis.into()),
            max_uses: wire.max_uses,
            ignores_path: wire.ignore_path,
            settings: Sha256::digest(wire.encode_to_vec()).into(),
        }
    }

    /// The key of a check request. `identities`: the SPIFFE IDs of the proxy and of its client.
    pub(super) fn key(&self, check: &Request<Bytes>, is_grpc: bool, identities: [&str; 2]) -> Option<CacheKey> {
        let mut digest = Sha256::new();
        // Each part is length-prefixed, so that the concatenation is unambiguous.
        let mut add = |part: &[u8]| {
            digest.update((part.len() as u64).to_be_bytes());
            digest.update(part);
        };
        add(&self.settings);
        for identity in identities {
            add(identity.as_bytes());
        }
        if is_grpc {
            let mut message: CheckRequest = grpc::message(check.body())?;
            let http = message.attributes.as_mut()?.request.as_mut()?.http.as_mut()?;
            if self.ignores_path {
                http.path.clear();
                http.query.clear();
                http.headers.remove(":path");
            }
            // The headers are hashed separately and sorted, because protobuf encodes a map in any order. No other map
            // of the message has entries.
            let headers: BTreeMap<_, _> = mem::take(&mut http.headers).into_iter().collect();
            add(&message.encode_to_vec());
            for (name, value) in &headers {
                add(name.as_bytes());
                add(value.as_bytes());
            }
        } else {
            add(check.method().as_str().as_bytes());
            if !self.ignores_path {
                add(check.uri().to_string().as_bytes());
            }
            add(check.body());
            let mut headers: Vec<_> = check.headers().iter().collect();
            headers.sort_by_key(|&(name, _)| name.as_str());
            for (name, value) in headers {
                add(name.as_str().as_bytes());
                add(value.as_bytes());
            }
        }
        Some(CacheKey(digest.finalize().into()))
    }

    /// The entry for a response, which means `result`. Its lifetime counts from `sent`, since the service may have
    /// decided then.
    pub(super) fn entry(
        &self,
        request_headers: &Headers,
        response: &AuthzResponse,
        result: &CheckResult,
        sent: Instant,
    ) -> CacheEntry {
        let mut headers: Vec<_> = response.headers.iter().chain(&response.trailers).collect();
        match result {
            CheckResult::Allowed(mutations) => headers.extend(mutations.response.literals()),
            CheckResult::Denied { status, .. } if is_transient(*status) => return CacheEntry::tombstone(sent),
            // A redirect to a login names the path to return to.
            CheckResult::Denied { headers, .. } if self.ignores_path && headers.contains_key(LOCATION) => {
                return CacheEntry::tombstone(sent);
            }
            CheckResult::Denied { headers: for_client, .. } => headers.extend(for_client),
        }
        let of_response = headers.into_iter().filter_map(|(name, value)| self.lifetime_by_header(name, value));
        let of_tokens = request_headers.get_all(AUTHORIZATION).filter_map(lifetime_of_jwt);
        let lifetime = of_response.chain(of_tokens).fold(self.ttl + self.stale_if_error, Duration::min);
        let encoded = cache::encode(response);
        if lifetime.is_zero() || encoded.len() > CacheEntry::RESPONSE_BYTES_MAX {
            return CacheEntry::tombstone(sent);
        }
        CacheEntry {
            response: encoded,
            is_allow: matches!(result, CheckResult::Allowed(_)),
            created: sent,
            fresh_until: sent + lifetime.min(self.ttl),
            stale_until: if self.stale_if_error.is_zero() { sent } else { sent + lifetime },
            uses: self.max_uses,
        }
    }

    /// The longest lifetime that a header of the response allows. Source: RFC 9111, for a shared cache.
    fn lifetime_by_header(&self, name: &HeaderName, value: &HeaderValue) -> Option<Duration> {
        if *name != CACHE_CONTROL {
            // A cookie is meant for one client.
            return (*name == SET_COOKIE).then_some(Duration::ZERO);
        }
        let directives = String::from_utf8_lossy(value.as_bytes()).to_ascii_lowercase();
        let lifetimes = directives.split(',').filter_map(|directive| {
            let (name, seconds) = directive.split_once('=').unwrap_or((directive, ""));
            match name.trim() {
                "no-store" | "no-cache" | "private" => Some(Duration::ZERO),
                "must-revalidate" | "proxy-revalidate" => Some(self.ttl),
                "max-age" | "s-maxage" => {
                    Some(Duration::from_secs(seconds.trim().trim_matches('"').parse().unwrap_or(0)))
                }
                _ => None,
            }
        });
        lifetimes.min()
    }
}

/// Whether a denial is about the state of the service, and not about the request.
fn is_transient(status: StatusCode) -> bool {
    status.is_server_error() || [StatusCode::REQUEST_TIMEOUT, StatusCode::TOO_MANY_REQUESTS].contains(&status)
}

/// The time until the JWT of an `Authorization` header expires. It needs no verification, since it only shortens a
/// lifetime.
fn lifetime_of_jwt(authorization: &[u8]) -> Option<Duration> {
    let payload = str::from_utf8(authorization).ok()?.split('.').nth(1)?;
    let payload = URL_SAFE_NO_PAD.decode(payload.trim_end_matches('=')).ok()?;
    let claims: serde_json::Value = serde_json::from_slice(&payload).ok()?;
    let expires = Duration::try_from_secs_f64(claims.get("exp")?.as_f64()?).ok()?;
    Some(expires.saturating_sub(SystemTime::now().duration_since(UNIX_EPOCH).ok()?))
}

/// Removes the attributes that differ between equal requests, or between the replicas of a workload.
pub(super) fn remove_varying(attributes: &mut AttributeContext) {
    if let Some(source) = attributes.source.as_mut().and_then(socket) {
        source.port_specifier = Some(PortSpecifier::PortValue(0));
    }
    if let Some(destination) = attributes.destination.as_mut().and_then(socket) {
        destination.address.clear();
    }
    let Some(request) = &mut attributes.request else { return };
    request.time = None;
    if let Some(http) = &mut request.http {
        http.id.clear();
        http.headers.retain(|name, _| !PER_REQUEST_HEADERS.contains(&name.as_str()) && !name.starts_with(B3_PREFIX));
    }
}

fn socket(peer: &mut Peer) -> Option<&mut SocketAddress> {
    let Address::SocketAddress(socket) = peer.address.as_mut()?.address.as_mut()? else { return None };
    Some(socket)
}
