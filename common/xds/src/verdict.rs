//! Whether a proxy with certain filters would accept a request or a connection, without a running proxy.

use http::Request;
use proto::envoy::{
    config::listener::v3::{Filter, filter::ConfigType},
    extensions::filters::network::http_connection_manager::v3::HttpConnectionManager,
};

use crate::{
    Admission, Audited, ConnectionInfo, Decision, Direction, FilterRequest, HttpConfig, Invalid, Malformed, Notes,
    Question,
    http_filters::Decisive,
    network_filters,
    normalize::{RequestRules, URI_BYTES_MAX, normalize},
};

/// What a proxy decides about a request or a connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// Whether the request passes all filters.
    pub is_allowed: bool,
    /// The rules that decided, in order.
    pub rules: Vec<String>,
    /// The rules because of which a proxy asks another service, which may still refuse the request. They name its provider.
    pub asking: Vec<String>,
    /// The rules that audit the request.
    pub auditing: Vec<String>,
}

/// Why there is no verdict.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VerdictError {
    /// The proxy would refuse the configuration.
    #[error(transparent)]
    Invalid(#[from] Invalid),
    /// The proxy would refuse the request before any filter sees it.
    #[error("the proxy refuses the request: {0}")]
    Malformed(#[from] Malformed),
}

/// Shows a request to the filters of an inbound port, as its proxy would after it has normalized the request. No service is
/// asked.
pub fn request_verdict(
    manager: HttpConnectionManager,
    request: Request<()>,
    connection: &ConnectionInfo,
) -> Result<Verdict, VerdictError> {
    let (mut head, ()) = request.into_parts();
    let config = HttpConfig::compile(manager, Direction::Inbound)?;
    let rules = RequestRules { uri_bytes_max: URI_BYTES_MAX, paths: config.paths };
    normalize(&mut head, rules)?;
    head.extensions.insert(Decisive::default());
    let (mut is_allowed, mut asking) = (true, Vec::new());
    for filter in config.filters.of_route(None) {
        let mut request = FilterRequest { head: &mut head, connection, client: |_| None };
        match filter.request(&mut request) {
            Decision::Answer(answer) => {
                is_allowed = false;
                let details = answer.details.as_deref().map(str::to_owned);
                head.extensions.get_or_insert_default::<Decisive>().0.extend(details);
                break;
            }
            Decision::Ask(Question { authorizer, rule }) if !authorizer.is_trial => {
                asking.push(rule.map_or_else(|| authorizer.asks.name.to_string(), |rule| rule.to_string()));
            }
            Decision::Ask(_) | Decision::Continue | Decision::Delay(..) | Decision::RouteAgain => {}
        }
    }
    let rules = head.extensions.remove::<Decisive>().unwrap_or_default().0;
    let audited = head.extensions.remove::<Audited>().unwrap_or_default().0;
    let auditing = audited.iter().map(ToString::to_string).collect();
    Ok(Verdict { is_allowed, rules, asking, auditing })
}

/// Shows a connection to the network filters that precede a port's TCP proxy. No service is asked.
pub fn connection_verdict(filters: &[Filter], connection: &ConnectionInfo) -> Result<Verdict, VerdictError> {
    let mut notes = Notes::default();
    let mut asking = Vec::new();
    for filter in filters {
        let Some(ConfigType::TypedConfig(config)) = &filter.config_type else { continue };
        match network_filters::compile(config)?.admits(connection, &mut notes) {
            Admission::Admitted => {}
            Admission::Refused => break,
            Admission::Ask(authorizer) => asking.push(authorizer.asks.name.to_string()),
        }
    }
    let allowed_by = notes.allowed_by.iter().map(ToString::to_string);
    let rules = allowed_by.chain(notes.denied.iter().map(ToString::to_string)).collect();
    let auditing = notes.audited.iter().map(ToString::to_string).collect();
    Ok(Verdict { is_allowed: notes.denied.is_none(), rules, asking, auditing })
}
