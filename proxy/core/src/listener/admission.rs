//! Runs the network filters for a TCP connection or a UDP session: at its start, and after its listener has changed.

use std::sync::Arc;

use filters::{ConnectionAuthorizer, ConnectionDecision, ConnectionInfo, FilterState, source_of_limit, source_of_rule};
use limiter::Denial;
use proto::mesh::Outcome;
use xds::FilterChain;

use super::rejections::Rejection;
use crate::{http, worker::ProxyShared};

/// Envoy's details for a connection that an external authorization service has not allowed.
const AUTHORIZER_DETAILS: &str = "ext_authz_denied";

/// What the earlier checks of one client have settled.
#[derive(Default)]
pub(super) struct Admission {
    /// The external authorization services that have allowed the client. They are not called again.
    authorizers: Vec<Arc<ConnectionAuthorizer>>,
    /// Whether rate limits have counted the client.
    pub(super) is_charged: bool,
}

impl Admission {
    pub(super) async fn check(
        &mut self,
        shared: &ProxyShared,
        worker: usize,
        chain: &FilterChain,
        connection: &ConnectionInfo,
    ) -> Result<(), Rejection> {
        let earlier = std::mem::take(&mut self.authorizers);
        let mut filter_state = FilterState::default();
        for filter in &chain.filters {
            match filter.check_connection(connection, &mut filter_state) {
                ConnectionDecision::Allowed => {}
                ConnectionDecision::Denied => {
                    let details = filter_state.denial().unwrap_or_else(|| AUTHORIZER_DETAILS.to_owned());
                    let source = source_of_rule("AuthorizationPolicy", &details);
                    return Err(Rejection { outcome: Outcome::Denied, details, source });
                }
                ConnectionDecision::Charged(_) if std::mem::replace(&mut self.is_charged, true) => {}
                ConnectionDecision::Charged(charges) => {
                    let Some(denial) = Box::pin(shared.limiter.charge(&charges)).await.denial else { continue };
                    let (outcome, limit) = match &denial {
                        Denial::Exceeded(limit) => (Outcome::Limited, limit),
                        Denial::Unavailable(limit) => (Outcome::ProviderFailed, limit),
                    };
                    return Err(Rejection { outcome, details: denial.details(), source: source_of_limit(limit) });
                }
                ConnectionDecision::ExtAuthz(authorizer) => {
                    self.authorizers.push(authorizer.clone());
                    if earlier.contains(&authorizer) {
                        continue;
                    }
                    let check = authorizer.check_request(connection, &shared.own_id);
                    // Boxed, so that the future of every connection does not grow by it.
                    let response =
                        Box::pin(http::check_authorization(shared, worker, &authorizer.cluster, check)).await;
                    let outcome = if response.is_ok() { Outcome::Denied } else { Outcome::ProviderFailed };
                    if !authorizer.allows(response) {
                        return Err(Rejection { outcome, details: AUTHORIZER_DETAILS.to_owned(), source: None });
                    }
                }
            }
        }
        if !filter_state.audited.is_empty() {
            shared.telemetry.proxy_stats.audited.add();
            let peer = connection.peer_address;
            tracing::info!(%peer, rules = filter_state.audited.join(", "), "a policy audits this connection");
        }
        Ok(())
    }
}
