//! Network filters: each connection passes them before the terminal filter of its chain, which is an HTTP connection
//! manager or a TCP proxy.
//!
//! - Filters run in the order of the chain's `filters`, after the TLS handshake.
//!
//! To add a filter, write a module that parses its configuration and implements [`NetworkFilter`], and add one line to
//! [`FILTERS`].

use std::{fmt::Debug, mem, sync::Arc};

use proto::{
    envoy::extensions::filters::network::{ext_authz::v3::ExtAuthz, rbac::v3::Rbac},
    google::protobuf::Any,
};
use types::rate::Charge;

use super::{
    ConnectionInfo, RateLimits, RecordedAttributes,
    ext_authz::ConnectionAuthorizer,
    protobuf::{ErrorContext, XdsError, reject_unread_fields, unpack},
    rbac::{Authorization, DynamicMetadata, MetadataMatcher, RbacDenial, RbacInput},
};

/// Parses the configuration of one filter.
type Compile = fn(&Any) -> Result<Arc<dyn NetworkFilter>, XdsError>;

/// The supported filters, by the type of their configuration.
const FILTERS: [(&str, Compile); 3] = [
    ("type.googleapis.com/envoy.extensions.filters.network.ext_authz.v3.ExtAuthz", external_authorization),
    ("type.googleapis.com/envoy.extensions.filters.network.rbac.v3.RBAC", authorization),
    ("type.googleapis.com/meshstore.ratelimit.v1.RateLimitFilter", |config| Ok(Arc::new(RateLimits::compile(config)?))),
];

/// The filter whose shadow rules select the connections for external authorization.
const RBAC_FILTER: &str = "envoy.filters.network.rbac";

/// One filter with its configuration.
pub trait NetworkFilter: Debug + Send + Sync {
    /// Allows or denies a connection.
    fn check_connection(&self, connection: &ConnectionInfo, filter_state: &mut FilterState) -> ConnectionDecision;

    /// Whether it may deny a connection by an attribute that was not recorded.
    fn is_indeterminate(&self, _connection: &ConnectionInfo, _recorded: RecordedAttributes) -> bool {
        false
    }

    /// The cluster that it calls.
    fn cluster(&self) -> Option<&Arc<str>> {
        None
    }
}

/// What a filter decides about a connection.
#[derive(Debug)]
pub enum ConnectionDecision {
    /// The connection goes on to the next filter.
    Allowed,
    /// The connection is closed.
    Denied,
    /// An external authorization service decides.
    ExtAuthz(Arc<ConnectionAuthorizer>),
    /// A new connection is allowed if rate limits have these tokens.
    Charged(Vec<Charge>),
}

/// The filter state of a connection.
#[derive(Debug, Default)]
pub struct FilterState {
    /// The shadow rules that have matched, which later filters read.
    metadata: DynamicMetadata,
    /// The `LOG` rules that it matches.
    pub audited: Vec<Arc<str>>,
    /// The `ALLOW` rule that it matches.
    pub allowed_by: Option<Arc<str>>,
    /// Why it is denied.
    pub denied: Option<RbacDenial>,
}

impl FilterState {
    /// Why a policy denies the connection, as Envoy's access log says it.
    pub fn denial(&self) -> Option<String> {
        self.denied.as_ref().map(ToString::to_string)
    }
}

/// Parses a filter that does not end its chain.
pub fn compile_network_filter(config: &Any) -> Result<Arc<dyn NetworkFilter>, XdsError> {
    let found = FILTERS.iter().find(|(type_url, _)| *type_url == config.type_url);
    let (_, compile) = found.ok_or_else(|| XdsError::Unsupported(format!("type {:?}", config.type_url)))?;
    compile(config)
}

fn authorization(config: &Any) -> Result<Arc<dyn NetworkFilter>, XdsError> {
    let mut wire: Rbac = unpack(config)?;
    let prefix = mem::take(&mut wire.shadow_rules_stat_prefix);
    let filter = Authorization::compile(wire.rules.take(), wire.shadow_rules.take(), &prefix)?;
    // The name of Envoy's statistics, which this proxy does not have.
    wire.stat_prefix.clear();
    reject_unread_fields(&wire)?;
    Ok(Arc::new(filter))
}

impl NetworkFilter for Authorization {
    fn is_indeterminate(&self, connection: &ConnectionInfo, recorded: RecordedAttributes) -> bool {
        self.depends_on_unrecorded(RbacInput { connection, request: None }, recorded)
    }

    fn check_connection(&self, connection: &ConnectionInfo, filter_state: &mut FilterState) -> ConnectionDecision {
        let input = RbacInput { connection, request: None };
        let peer = connection.peer_address;
        let shadow_denial = self.shadow_rules.as_ref().and_then(|rules| rules.check(input, &mut filter_state.metadata));
        if let Some(denied) = shadow_denial {
            tracing::debug!(%peer, verdict = %denied, "a dry-run policy would deny this connection");
        }
        match self.enforced.as_ref().map(|rules| rules.check(input)).transpose() {
            Ok(matched) => {
                let matched = matched.unwrap_or_default();
                filter_state.audited.extend(matched.audited);
                filter_state.allowed_by = matched.by;
                ConnectionDecision::Allowed
            }
            Err(denied) => {
                tracing::debug!(%peer, verdict = %denied, "connection denied by a policy");
                filter_state.denied = Some(denied);
                ConnectionDecision::Denied
            }
        }
    }
}

impl NetworkFilter for RateLimits {
    fn check_connection(&self, connection: &ConnectionInfo, _filter_state: &mut FilterState) -> ConnectionDecision {
        ConnectionDecision::Charged(self.of_connection(connection))
    }
}

/// The `ext_authz` network filter.
#[derive(Debug)]
struct ExternalAuthorization {
    /// The connections that the service checks. `None` means all.
    enabled_by: Option<MetadataMatcher>,
    authorizer: Arc<ConnectionAuthorizer>,
}

fn external_authorization(config: &Any) -> Result<Arc<dyn NetworkFilter>, XdsError> {
    let mut wire: ExtAuthz = unpack(config)?;
    let enabled_by = wire.filter_enabled_metadata.take().map(|matcher| MetadataMatcher::compile(matcher, RBAC_FILTER));
    let enabled_by = enabled_by.transpose().within(|| "filter_enabled_metadata".to_owned())?;
    Ok(Arc::new(ExternalAuthorization { enabled_by, authorizer: Arc::new(ConnectionAuthorizer::compile(wire)?) }))
}

impl NetworkFilter for ExternalAuthorization {
    fn check_connection(&self, _connection: &ConnectionInfo, filter_state: &mut FilterState) -> ConnectionDecision {
        match &self.enabled_by {
            Some(enabled_by) if enabled_by.find(&filter_state.metadata).is_none() => ConnectionDecision::Allowed,
            _ => ConnectionDecision::ExtAuthz(self.authorizer.clone()),
        }
    }

    fn cluster(&self) -> Option<&Arc<str>> {
        Some(&self.authorizer.cluster.name)
    }
}
