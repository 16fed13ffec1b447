//! Receives the access log entries of our proxies.

use std::sync::Arc;

use control::OpenStream;
use futures_util::stream::{self, BoxStream};
use proto::mesh::{AccessLogEntries, AccessLogEntry, Outcome, TapConfig, TrafficPeer};
use tokio::sync::watch;
use tonic::{Request, Status, Streaming};
use types::SpiffeId;

use crate::{
    Observer,
    inferred::entry_outcome,
    report::{reporter_workload, truncated, without_local_cluster},
};

/// Maximum length of a string field of an entry. Longer ones are truncated.
const TEXT_LENGTH_MAX: usize = 2048;
/// Maximum number of entries in one message. Even an empty one takes kilobytes as a log record. Our proxy sends at most
/// 1,000.
pub(super) const ENTRIES_MAX: usize = 4096;

impl Observer {
    /// Receives the access log entries of a proxy, and sends it the tap filters.
    pub fn log_requests(
        self: &Arc<Self>,
        request: Request<Streaming<AccessLogEntries>>,
    ) -> Result<BoxStream<'static, Result<TapConfig, Status>>, Status> {
        let open = self.requests.log_streams.open(&request)?;
        let mut tap_configs = self.requests.taps.tap_configs();
        // The first response is sent immediately.
        tap_configs.mark_changed();
        let state = LogStream { shared: Arc::clone(self), open, requests: request.into_inner(), tap_configs };
        Ok(Box::pin(stream::try_unfold(state, |mut state| async move {
            Ok(state.next_tap_config().await?.map(|config| (config, state)))
        })))
    }
}

struct LogStream {
    shared: Arc<Observer>,
    open: OpenStream,
    requests: Streaming<AccessLogEntries>,
    tap_configs: watch::Receiver<TapConfig>,
}

impl LogStream {
    /// Receives entries until there is a new tap configuration. `None` when the proxy closes the stream.
    async fn next_tap_config(&mut self) -> Result<Option<TapConfig>, Status> {
        loop {
            tokio::select! {
                closed = self.open.closed() => return Err(closed),
                changed = self.tap_configs.changed() => {
                    let stopping = |_| Status::unavailable("the server is stopping");
                    changed.map_err(stopping)?;
                    return Ok(Some(self.tap_configs.borrow_and_update().clone()));
                }
                message = self.requests.message() => {
                    let Some(message) = message? else { return Ok(None) };
                    let reporter = self.open.spiffe_id();
                    let requests = message.requests.into_iter().take(ENTRIES_MAX).map(|request| sanitized(request, reporter)).collect();
                    self.shared.receive_requests(self.open.quota_identity(), requests);
                }
            }
        }
    }
}

impl Observer {
    /// Forwards entries to the open taps, and to the backends that they name.
    pub(super) fn receive_requests(&self, quota_identity: &SpiffeId, requests: Vec<AccessLogEntry>) {
        self.requests.taps.publish(&requests);
        let logged: Vec<_> = requests.into_iter().filter(|request| !request.providers.is_empty()).collect();
        if !logged.is_empty() {
            self.requests.export(quota_identity, || self.backends.log(&logged));
        }
    }
}

/// The entry with the proxy's own identity taken from its certificate, its strings truncated, and an outcome.
pub(super) fn sanitized(mut request: AccessLogEntry, reporter: &SpiffeId) -> AccessLogEntry {
    let source = &mut request.source;
    let destination = &mut request.destination;
    let (own, peer) = if request.inbound { (destination, source) } else { (source, destination) };
    *peer = Some(without_local_cluster(truncated(peer.take().unwrap_or_default()), reporter.trust_domain()));
    let claimed = truncated(own.take().unwrap_or_default());
    *own = Some(TrafficPeer { service: claimed.service.clone(), ..reporter_workload(reporter, claimed) });
    for text in [
        &mut request.method,
        &mut request.authority,
        &mut request.path,
        &mut request.protocol,
        &mut request.response_flags,
        &mut request.details,
        &mut request.denial_reason,
        &mut request.denial_source,
        &mut request.route,
        &mut request.upstream,
        &mut request.request_id,
        &mut request.trace_id,
        &mut request.span_id,
        &mut request.user_agent,
    ] {
        if let Some((end, _)) = text.char_indices().nth(TEXT_LENGTH_MAX) {
            text.truncate(end);
        }
    }
    if request.outcome() == Outcome::Unknown {
        request.set_outcome(entry_outcome(&request));
    }
    request
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_cannot_impersonate_another_workload() {
        let identity = SpiffeId::parse("spiffe://cluster.local/ns/default/sa/orders").expect("valid");
        let claimed = |app: &str| {
            let namespace = "prod".to_owned();
            let service_account = "admin".to_owned();
            Some(TrafficPeer {
                namespace,
                service_account,
                app: app.into(),
                service: app.into(),
                ..TrafficPeer::default()
            })
        };
        let request = AccessLogEntry { source: claimed("shop"), destination: claimed("orders"), ..Default::default() };
        for (inbound, expected) in [(true, ["admin", "orders"]), (false, ["orders", "admin"])] {
            let found = sanitized(AccessLogEntry { inbound, ..request.clone() }, &identity);
            let traffic_peers = [found.source, found.destination].map(|traffic_peer| traffic_peer.expect("set"));
            assert_eq!(traffic_peers.each_ref().map(|traffic_peer| traffic_peer.service_account.as_str()), expected);
            assert_eq!(traffic_peers.map(|traffic_peer| traffic_peer.service), ["shop", "orders"]);
        }
    }
}
