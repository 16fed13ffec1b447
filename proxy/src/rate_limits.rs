//! Calls the control plane for the tokens of global rate limits, and stores the usage of APIs there.

use std::{sync::Arc, time::Duration};

use agent::{ServerConnections, StateDir};
use proto::ratelimit::{ReportUsageRequest, rate_limits_client::RateLimitsClient};
use tasks::TaskGroup;
use tonic::{Response, Status};

use crate::{saved_usage, worker::ProxyShared};

/// How long a stopping proxy tries to store its usage.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) fn spawn(shared: Arc<ProxyShared>, connections: ServerConnections, tasks: &TaskGroup) {
    tasks.spawn_restarting("rate-limits", move || {
        let shared = shared.clone();
        let connections = connections.clone();
        async move {
            let lease = |request| {
                let mut connections = connections.clone();
                async move {
                    let mut client = RateLimitsClient::new(connections.next().await.channel);
                    client.lease_tokens(request).await.map(Response::into_inner)
                }
            };
            tokio::join!(shared.limiter.run(lease), shared.usage.run(|usage| report(connections.clone(), usage)));
        }
    });
}

/// Reports the usage that other processes have saved in the state directory.
pub(crate) fn spawn_saved_usage(dir: StateDir, connections: ServerConnections, tasks: &TaskGroup) {
    tasks.spawn_restarting("saved-usage", move || {
        let dir = dir.clone();
        let connections = connections.clone();
        async move { saved_usage::run(&dir, |usage| report(connections.clone(), usage)).await }
    });
}

/// Tries to store the usage that is left. The ADS stream has to be open, since that proves the proxy to be a gateway.
pub(crate) async fn flush(shared: &ProxyShared, connections: &ServerConnections) {
    shared.usage.flush(|usage| report(connections.clone(), usage), FLUSH_TIMEOUT).await;
}

async fn report(mut connections: ServerConnections, usage: ReportUsageRequest) -> Result<(), Status> {
    RateLimitsClient::new(connections.next().await.channel).report_usage(usage).await.map(drop)
}
