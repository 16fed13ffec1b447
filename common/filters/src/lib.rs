//! The filters that a request or a connection passes in the proxy, and the runner that enforces their decisions.
//!
//! Owns: what each filter's configuration means, and what a request is to a filter: its connection, its normalized
//!       path, and the matchers, formats and CEL expressions that read it.
//! In:   the typed configuration of each filter, from the crate `xds`; requests and connections.
//! Out:  a [`Decision`] of each filter; the [`Effects`] that [`run_filters`] asks its caller for.
//!
//! - A filter knows neither listeners nor routes. Its caller passes what it needs of them.
//! - A setting that the proxy does not support is rejected by name, never ignored: see [`protobuf`].
//! - This crate needs no runtime and opens no connection, so the control plane can evaluate a call with the proxy's own
//!   code.

mod ambiguous_path;
mod api_clients;
mod api_products;
mod authority;
mod check;
mod claims;
mod client_certificate;
mod connection;
mod denial;
mod expression;
mod ext_authz;
mod filter_runner;
mod flags;
mod format;
pub mod grpc;
mod htpasswd;
mod http_filters;
mod matcher;
mod mutation;
mod network_filters;
mod normalize;
mod path_matcher;
mod peer;
pub mod protobuf;
mod public_url;
pub mod query;
mod ranges;
mod rate_limits;
mod rbac;
mod request;
mod sanitizer;
mod script_properties;
mod stream_info;
mod vary;

pub use ambiguous_path::{AmbiguousPath, has_traversal};
pub use api_clients::{ApiClientShard, ApiClients, Credential};
pub use api_products::{
    AnonymousRequests, ApiProducts, CredentialExpiry, PathTemplate, PresentedKeys, TemplateError, anonymous_requests,
};
pub use authority::{bare_host, without_port};
pub use check::{CheckError, UnknownName, check_expression, check_log_format};
pub use claims::ClaimMatch;
pub use client_certificate::ClientCertificate;
pub use connection::{ConnectionInfo, Direction, RecordedAttributes};
pub use denial::{Denial, DenialReason, provider_of_rule, source_of_limit, source_of_rule};
pub use expression::Expression;
pub use ext_authz::{
    Authorizer, AuthzCluster, AuthzError, AuthzResponse, BufferedBody, CacheEntries, CacheEntry, CacheKey,
    ConnectionAuthorizer, ResponseCache, apply_response_mutations,
};
pub use filter_runner::{Effects, FilterContext, FilterRun, run_filters};
pub use flags::ResponseFlags;
pub use format::{EXPANDED_BYTES_MAX, Format, LineFormat};
pub use grpc::is_grpc;
pub use htpasswd::{Htpasswd, HtpasswdError};
pub use http_filters::{
    AuditedRules, BearerLogin, ClientLimits, Compressor, ContentCoding, Decision, ErrorPageRequest, ExtAuthzCheck,
    GrpcWebCall, HeaderMutation, HttpFilter, HttpFilters, LoggedIn, Login, MatchedRules, OwnFilters, PasswordCheck,
    RequestAge, RequestBodyLimit, RouteFilters, ValuesBeforeScripts, WebEncoding, is_preflight,
};
pub use matcher::{Fraction, HeaderMatch, PathMatch, QueryMatch, RequestView, StringMatcher};
pub use mutation::Mutations;
pub use network_filters::{ConnectionDecision, FilterState, NetworkFilter, compile_network_filter};
pub use normalize::{EscapedSlashes, Malformed, OriginalPath, PathRules, RequestRules, URI_BYTES_MAX, normalize};
pub use peer::{PeerLabels, Service, Workload};
pub use public_url::{ProxiedConnection, PublicAuthority, PublicUrlRules};
pub use rate_limits::{LimitAttribute, RateLimits, bucket_key};
pub use rbac::{RbacDenial, all_of};
pub use request::{DryRun, FilterRequest, LocalReply, forwarded_address};
pub use sanitizer::{GatewayHeaders, Sanitizer, WithheldHeaders};
pub use script_properties::{ScriptProperties, TlsSession};
pub use stream_info::{HttpInfo, StreamInfo};
