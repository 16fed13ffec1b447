//! The filters of a listener.

use std::{collections::BTreeMap, num::NonZeroU64, sync::Arc};

use types::FilterType;

use crate::{
    AccessAction, AccessPolicy, AccessRule, ApiProduct, Cause, Client, Closed, Destination, Feature, JwtProvider,
    RateLimit, Reason, Source,
};

/// What one resource adds to a listener. A clone shares the filter's settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Filter {
    /// The resource, or its field.
    pub source: Source,
    /// What passes the filter.
    pub traffic: Traffic,
    /// What the filter does.
    pub kind: Arc<FilterKind>,
    /// Why the filter cannot work. It then denies everything that it applies to.
    pub closed: Option<Closed>,
}

/// What a filter sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Traffic {
    /// Each HTTP request.
    Requests,
    /// Each connection that the proxy does not read as HTTP.
    Tcp,
    /// Each connection, whatever its protocol.
    Connections,
}

/// The filters that a listener can have. [`FilterType`] has their order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FilterKind {
    /// Removes the headers of API products from the requests of all callers but the mesh's gateways.
    ApiHeaders,
    /// Compresses responses.
    Compression(Compression),
    /// Changes the headers of all responses, including local replies.
    ResponseHeaders(HeaderOperations),
    /// Changes the headers of all requests.
    RequestHeaders(HeaderOperations),
    /// Allows, denies or audits by rules, or asks a provider.
    Authorization(AccessPolicy),
    /// Verifies the JWTs of one issuer.
    Jwt(Box<JwtProvider>),
    /// Denies every connection. Logs show this name as the rule.
    UndeclaredProtocol(&'static str),
    /// Runs a Lua script.
    Script(Script),
    /// Responds with status 413 to a longer request.
    BodyLimit {
        /// A body of exactly this size passes.
        bytes: NonZeroU64,
        /// Whether the listener also has [`Self::GrpcWeb`].
        precedes_grpc_web: bool,
    },
    /// Translates gRPC-Web to gRPC.
    GrpcWeb,
    /// Injects the faults of a request's route.
    Fault,
    /// Applies the CORS policy of a request's route.
    Cors,
    /// Resolves the hosts outside the service registry that routes forward to.
    DynamicForwardProxy,
    /// Takes tokens from a bucket, and denies what finds it empty.
    RateLimit(RateLimit),
    /// Requires an API key for some hosts.
    ApiProduct(Box<ApiProduct>),
}

/// Response compression.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compression {
    /// The content codings to offer. The first is preferred if a client accepts several equally.
    pub codings: Vec<ContentCoding>,
    /// A response with a smaller `Content-Length` is not compressed. `None` means 30.
    pub bytes_min: Option<u32>,
    /// The media types to compress.
    pub content_types: Vec<String>,
}

/// A compression algorithm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ContentCoding {
    /// `gzip`
    Gzip,
    /// `br`
    Brotli,
}

/// Operations on the headers of a message. They run in the order of these fields. The values are formats.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeaderOperations {
    /// Pairs of a header to read and a header to set. Without the first, the second is removed.
    pub copy: Vec<(String, String)>,
    /// The headers to remove.
    pub remove: Vec<String>,
    /// The headers to overwrite. An empty value removes its header.
    pub set: BTreeMap<String, String>,
    /// The values to append.
    pub add: BTreeMap<String, String>,
    /// The headers to set in a message that lacks them.
    pub set_if_absent: BTreeMap<String, String>,
}

/// A Lua script. While it is closed, it fails every request with status 500.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Script {
    /// Its place: [`FilterType::AuthnScript`], [`FilterType::AuthzScript`] or [`FilterType::Script`].
    pub phase: FilterType,
    /// The source code.
    pub code: Arc<str>,
    /// On an outbound listener, the ports whose requests the script gets. Empty for all ports.
    pub called_ports: Vec<u32>,
    /// Whether a message passes after an error of the script. Envoy always lets it pass.
    pub skips_errors: bool,
}

impl Filter {
    /// Makes the filter deny everything that it applies to. A closed filter keeps its first reason.
    pub fn close(&mut self, cause: Cause, message: &str) {
        let reason = Reason::new(self.source.clone(), message);
        self.closed.get_or_insert(Closed { cause, reason, revoked_hosts: Vec::new() });
    }

    pub(super) fn close_unsupported(&mut self, client: Client) {
        let message = match &*self.kind {
            FilterKind::Script(_) if !client.has(Feature::Scripts) => "this proxy has no sandbox for the script",
            FilterKind::Script(script) if !script.called_ports.is_empty() && !client.has(Feature::ScriptPorts) => {
                "this proxy cannot select outbound requests by port"
            }
            FilterKind::RateLimit(_) | FilterKind::ApiProduct(_) if !client.has(Feature::LimitFilters) => {
                "this proxy cannot count requests"
            }
            _ => return,
        };
        self.close(Cause::Unsupported, message);
    }
}

impl FilterKind {
    /// The type of the filter, which decides its place, and whether it restricts access.
    pub fn filter_type(&self) -> FilterType {
        match self {
            Self::ApiHeaders => FilterType::ApiHeaders,
            Self::Compression(_) => FilterType::Compression,
            Self::ResponseHeaders(_) => FilterType::ResponseHeaders,
            Self::RequestHeaders(_) => FilterType::RequestHeaders,
            Self::Authorization(policy) => match policy.action {
                AccessAction::Custom(_) => FilterType::CustomAuthorization,
                AccessAction::Audit => FilterType::Audit,
                AccessAction::Deny => FilterType::Deny,
                AccessAction::Allow => FilterType::Allow,
            },
            Self::Jwt(_) => FilterType::Jwt,
            Self::UndeclaredProtocol(_) => FilterType::UndeclaredProtocol,
            Self::Script(script) => script.phase,
            Self::BodyLimit { precedes_grpc_web: true, .. } => FilterType::GrpcWebBodyLimit,
            Self::BodyLimit { .. } => FilterType::BodyLimit,
            Self::GrpcWeb => FilterType::GrpcWeb,
            Self::Fault => FilterType::Fault,
            Self::Cors => FilterType::Cors,
            Self::DynamicForwardProxy => FilterType::DynamicForwardProxy,
            Self::RateLimit(RateLimit { precedes_key_check: true, .. }) => FilterType::AddressLimit,
            Self::RateLimit(_) => FilterType::RateLimit,
            Self::ApiProduct(_) => FilterType::ApiProduct,
        }
    }

    /// What the proxy calls for this filter. A script names its clusters while it runs, so it has no destination here.
    pub fn destination(&self) -> Option<&Destination> {
        match self {
            Self::Authorization(policy) => Some(&policy.provider()?.service.as_ref()?.service),
            // The match has no wildcard arm, because confinement has to know each new kind of filter that calls
            // something.
            Self::ApiHeaders
            | Self::Compression(_)
            | Self::ResponseHeaders(_)
            | Self::RequestHeaders(_)
            | Self::Jwt(_)
            | Self::UndeclaredProtocol(_)
            | Self::Script(_)
            | Self::BodyLimit { .. }
            | Self::GrpcWeb
            | Self::Fault
            | Self::Cors
            | Self::DynamicForwardProxy
            | Self::RateLimit(_)
            | Self::ApiProduct(_) => None,
        }
    }

    /// As [`Self::destination`].
    pub fn destination_mut(&mut self) -> Option<&mut Destination> {
        let Self::Authorization(AccessPolicy { action: AccessAction::Custom(provider), .. }) = self else {
            return None;
        };
        Some(&mut provider.service.as_mut()?.service)
    }

    /// The rules by which the filter selects callers and requests. Most kinds have none.
    pub fn rules(&self) -> &[AccessRule] {
        match self {
            Self::Authorization(AccessPolicy { rules, .. }) | Self::RateLimit(RateLimit { rules, .. }) => rules,
            _ => &[],
        }
    }

    /// As [`Self::rules`]. `None` for a kind without rules.
    pub fn rules_mut(&mut self) -> Option<&mut Vec<AccessRule>> {
        match self {
            Self::Authorization(AccessPolicy { rules, .. }) | Self::RateLimit(RateLimit { rules, .. }) => Some(rules),
            _ => None,
        }
    }

    /// Whether the filter denies nothing while it cannot be enforced. An API product that may fail open still needs a
    /// key.
    pub(super) fn may_be_skipped(&self) -> bool {
        match self {
            Self::RateLimit(limit) => limit.is_dry_run || limit.fails_open,
            Self::ApiProduct(product) => product.is_dry_run,
            _ => false,
        }
    }
}
