//! Warns when a proxy rejects a change of a security policy, since it then enforces the previous policy.

use std::time::Duration;

use client::{
    Client,
    mesh::{Change, Diagnostic, ObservedProxy},
};
use observe::SyncStatus;
use tokio::time::{sleep, timeout};

use super::status::proxy_name;

const SECURITY_KINDS: [&str; 6] = [
    "ApiProduct",
    "AuthorizationPolicy",
    "PeerAuthentication",
    "RateLimit",
    "RequestAuthentication",
    "TrafficExtension",
];
/// How long the proxies get to respond to the change.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The initial backoff between queries. It doubles each time.
const BACKOFF_MIN: Duration = Duration::from_millis(10);
/// The maximum number of proxies that get a warning.
const WARNINGS_MAX: usize = 5;

/// A warning for each proxy that has rejected `revision`, if its `changes` include a security policy.
pub(super) async fn of(client: &Client, changes: &[Change], revision: i64) -> Vec<Diagnostic> {
    let mut kinds = changes.iter().filter_map(|change| change.resource.as_ref()).map(|resource| &*resource.kind);
    let mut proxies = Vec::new();
    if revision > 0 && kinds.any(|kind| SECURITY_KINDS.contains(&kind)) {
        // The change is stored, so neither a failed query nor an unresponsive proxy is an error of the command.
        let _elapsed = timeout(RESPONSE_TIMEOUT, query_until_responded(client, revision, &mut proxies)).await;
    }
    proxies.iter().filter_map(|proxy| warning(proxy, revision)).take(WARNINGS_MAX).collect()
}

async fn query_until_responded(client: &Client, revision: i64, proxies: &mut Vec<ObservedProxy>) {
    let is_pending = |proxy: &ObservedProxy| {
        let mut types = proxy.state.iter().flat_map(|state| &state.types);
        SyncStatus::of(proxy, &[]) != SyncStatus::Starting
            && types.any(|one| one.acknowledged.max(one.rejected) < revision)
    };
    let mut backoff = BACKOFF_MIN;
    while let Ok(response) = client.mesh_proxies().await {
        *proxies = response.proxies;
        if !proxies.iter().any(is_pending) {
            return;
        }
        sleep(backoff).await;
        backoff *= 2;
    }
}

fn warning(proxy: &ObservedProxy, revision: i64) -> Option<Diagnostic> {
    let state = proxy.state.as_ref()?;
    // Only rejected listeners matter, because security policies are sent as parts of listeners.
    let rejected = state.types.iter().find(|one| one.type_url.ends_with(".Listener") && one.rejected >= revision)?;
    let message = format!(
        "the proxy {} rejected this change, and still enforces its earlier policies: {}",
        proxy_name(&state.id),
        rejected.reject_reason
    );
    let suggestion = "'meshstore mesh status' lists all such proxies".to_owned();
    Some(Diagnostic { message: types::printable(&message).into(), suggestion, ..Diagnostic::default() })
}
