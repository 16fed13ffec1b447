//! Calls the control plane for the tokens of global rate limits, and stores the usage of APIs there.

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use agent::{ServerConnections, StateDir};
use parking_lot::Mutex;
use proto::ratelimit::{ReportUsageRequest, rate_limits_client::RateLimitsClient};
use tasks::TaskGroup;
use tonic::{Code, Response, Status};

use crate::{saved_quotas, saved_usage, worker::ProxyShared};

/// How long a stopping proxy tries to store its usage.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a member may fail to reach the rate limit coordinator before the proxy tries another member. A failover of
/// the coordinator takes less.
const OUTAGE_MAX: Duration = Duration::from_secs(10);

/// The member that could not reach the rate limit coordinator in the last calls, and the time of the first of them.
#[derive(Default)]
struct Outage(Option<(SocketAddr, Instant)>);

impl Outage {
    /// Records the result of a call. Returns whether the proxy should fail over to another member.
    fn record(&mut self, member: SocketAddr, is_unavailable: bool, now: Instant) -> bool {
        let since = self.0.filter(|(known, _)| *known == member).map_or(now, |(_, since)| since);
        let is_persistent = is_unavailable && now.duration_since(since) >= OUTAGE_MAX;
        self.0 = (is_unavailable && !is_persistent).then_some((member, since));
        is_persistent
    }
}

pub(crate) fn spawn(shared: Arc<ProxyShared>, connections: ServerConnections, tasks: &TaskGroup) {
    tasks.spawn_restarting("rate-limits", move || {
        let shared = shared.clone();
        let connections = connections.clone();
        async move {
            let outage = &Mutex::new(Outage::default());
            let lease = |request| {
                let mut connections = connections.clone();
                async move {
                    let connection = connections.next().await;
                    let leased = RateLimitsClient::new(connection.channel).lease_tokens(request).await;
                    let is_unavailable = leased.as_ref().is_err_and(|status| status.code() == Code::Unavailable);
                    if outage.lock().record(connection.address, is_unavailable, Instant::now()) {
                        tracing::warn!(member = %connection.address, "the member cannot reach the rate limit coordinator");
                        connection.lost.cancel();
                    }
                    leased.map(Response::into_inner)
                }
            };
            tokio::join!(shared.limiter.run(lease), shared.usage.run(|usage| report(connections.clone(), usage)));
        }
    });
}

/// Reports the usage and restores the quotas that other processes have saved in the state directory.
pub(crate) fn spawn_saved_usage(
    shared: Arc<ProxyShared>,
    dir: StateDir,
    connections: ServerConnections,
    tasks: &TaskGroup,
) {
    tasks.spawn_restarting("saved-usage", move || {
        let dir = dir.clone();
        let connections = connections.clone();
        let shared = shared.clone();
        async move {
            let usage = saved_usage::run(&dir, |usage| report(connections.clone(), usage));
            tokio::join!(usage, saved_quotas::run(&dir, &shared.limiter));
        }
    });
}

/// Tries to return the leased tokens, and to store the usage that is left. The ADS stream has to be open, since that
/// proves which limits the proxy enforces.
pub(crate) async fn flush(shared: &ProxyShared, connections: &ServerConnections) {
    let lease = |request| async move {
        let channel = connections.clone().next().await.channel;
        RateLimitsClient::new(channel).lease_tokens(request).await.map(Response::into_inner)
    };
    let usage = shared.usage.flush(|usage| report(connections.clone(), usage), FLUSH_TIMEOUT);
    tokio::join!(shared.limiter.return_leases(lease), usage);
}

async fn report(mut connections: ServerConnections, usage: ReportUsageRequest) -> Result<(), Status> {
    RateLimitsClient::new(connections.next().await.channel).report_usage(usage).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_fails_over_only_after_a_persistent_outage() {
        let start = Instant::now();
        let mut outage = Outage::default();
        for (seconds, port, is_unavailable, expected) in [
            (0, 1, true, false),
            (5, 1, false, false),
            (11, 1, true, false),
            (21, 1, true, true),
            (22, 1, true, false),
            (40, 2, true, false),
        ] {
            let member = SocketAddr::from(([127, 0, 0, 1], port));
            assert_eq!(
                outage.record(member, is_unavailable, start + Duration::from_secs(seconds)),
                expected,
                "{seconds}"
            );
        }
    }
}
