//! Evaluates a listener's filters for a request or connection without a running proxy, for `meshstore mesh check`.

use http::Request;
use proto::envoy::{
    config::listener::v3::{Filter, filter::ConfigType},
    extensions::filters::network::http_connection_manager::v3::HttpConnectionManager,
};

use crate::{
    Admission, AuditedRules, ConnectionInfo, Decision, Direction, ExtAuthzCheck, FilterRequest, FilterState,
    HttpConfig, Malformed, XdsError,
    http_filters::MatchedRules,
    network_filters,
    normalize::{URI_BYTES_MAX, normalize},
};

/// What a proxy decides about a request or a connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// Whether the request passes all filters.
    pub is_allowed: bool,
    /// The rules that decided, in order.
    pub rules: Vec<String>,
    /// The `CUSTOM` rules that matched. Their names include the provider, which may still deny the request.
    pub ext_authz: Vec<String>,
    /// The rules that audit the request.
    pub auditing: Vec<String>,
}

/// Why there is no verdict.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VerdictError {
    /// The proxy would reject the configuration.
    #[error(transparent)]
    Invalid(#[from] XdsError),
    /// The proxy would reject the request before any filter sees it.
    #[error("the proxy rejects the request: {0}")]
    Malformed(#[from] Malformed),
}

/// Normalizes a request and runs the filters of an inbound port on it. External authorization services are not called.
pub fn request_verdict(
    manager: HttpConnectionManager,
    request: Request<()>,
    connection: &ConnectionInfo,
) -> Result<Verdict, VerdictError> {
    let (mut head, ()) = request.into_parts();
    let config = HttpConfig::compile(manager, Direction::Inbound)?;
    normalize(&mut head, config.request_rules(URI_BYTES_MAX))?;
    head.extensions.insert(MatchedRules::default());
    let mut is_allowed = true;
    let mut ext_authz = Vec::new();
    for filter in config.filters.of_route(None) {
        let mut request = FilterRequest { head: &mut head, connection, client: None };
        match filter.request(&mut request) {
            Decision::LocalReply(reply) => {
                is_allowed = false;
                let details = reply.details.as_deref().map(str::to_owned);
                head.extensions.get_or_insert_default::<MatchedRules>().0.extend(details);
                break;
            }
            Decision::ExtAuthz(ExtAuthzCheck { authorizer, rule }) if !authorizer.is_dry_run => {
                ext_authz.push(rule.map_or_else(|| authorizer.cluster.name.to_string(), |rule| rule.to_string()));
            }
            Decision::ApiProducts(_)
            | Decision::RateLimits(_)
            | Decision::ExtAuthz(_)
            | Decision::Continue
            | Decision::Delay(..)
            | Decision::ClearRouteCache => {}
        }
    }
    let rules = head.extensions.remove::<MatchedRules>().unwrap_or_default().0;
    let audited = head.extensions.remove::<AuditedRules>().unwrap_or_default().0;
    let auditing = audited.iter().map(ToString::to_string).collect();
    Ok(Verdict { is_allowed, rules, ext_authz, auditing })
}

/// Runs the network filters that precede a port's TCP proxy. External authorization services are not called.
pub fn connection_verdict(filters: &[Filter], connection: &ConnectionInfo) -> Result<Verdict, VerdictError> {
    let mut filter_state = FilterState::default();
    let mut ext_authz = Vec::new();
    for filter in filters {
        let Some(ConfigType::TypedConfig(config)) = &filter.config_type else { continue };
        match network_filters::compile(config)?.admits(connection, &mut filter_state) {
            Admission::Admitted | Admission::Charged(_) => {}
            Admission::Denied => break,
            Admission::ExtAuthz(authorizer) => ext_authz.push(authorizer.cluster.name.to_string()),
        }
    }
    let allowed_by = filter_state.allowed_by.iter().map(ToString::to_string);
    let rules = allowed_by.chain(filter_state.denied.iter().map(ToString::to_string)).collect();
    let auditing = filter_state.audited.iter().map(ToString::to_string).collect();
    Ok(Verdict { is_allowed: filter_state.denied.is_none(), rules, ext_authz, auditing })
}
