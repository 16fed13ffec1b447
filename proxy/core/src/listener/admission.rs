//! Runs the network filters for a TCP connection or a UDP session: at its start, and after its listener has changed.

use std::sync::Arc;

use filters::{ConnectionAuthorizer, ConnectionDecision, ConnectionInfo, FilterState};
use xds::FilterChain;

use crate::{http, worker::ProxyShared};

/// What the earlier checks of one client have settled.
#[derive(Default)]
pub(super) struct Admission {
    /// The external authorization services that have allowed the client. They are not called again.
    authorizers: Vec<Arc<ConnectionAuthorizer>>,
    /// Whether rate limits have counted the client.
    pub(super) is_charged: bool,
}

impl Admission {
    /// The error is the reason for a denial, as access logs name it.
    pub(super) async fn check(
        &mut self,
        shared: &ProxyShared,
        worker: usize,
        chain: &FilterChain,
        connection: &ConnectionInfo,
    ) -> Result<(), String> {
        let earlier = std::mem::take(&mut self.authorizers);
        let mut filter_state = FilterState::default();
        for filter in &chain.filters {
            let mut limited = None;
            let is_allowed = match filter.check_connection(connection, &mut filter_state) {
                ConnectionDecision::Allowed => true,
                ConnectionDecision::Denied => false,
                ConnectionDecision::Charged(_) if std::mem::replace(&mut self.is_charged, true) => true,
                ConnectionDecision::Charged(charges) => {
                    limited = Box::pin(shared.limiter.charge(&charges)).await.denial;
                    limited.is_none()
                }
                ConnectionDecision::ExtAuthz(authorizer) => {
                    self.authorizers.push(authorizer.clone());
                    earlier.contains(&authorizer) || {
                        let authz_check = authorizer.check_request(connection, &shared.own_id);
                        // Boxed, so that the future of every connection does not grow by it.
                        let authz_response =
                            Box::pin(http::check_authorization(shared, worker, &authorizer.cluster, authz_check));
                        authorizer.allows(authz_response.await)
                    }
                }
            };
            if !is_allowed {
                let reason = limited.map(|denial| denial.details()).or_else(|| filter_state.denial());
                return Err(reason.unwrap_or_else(|| "ext_authz_denied".to_owned()));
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
