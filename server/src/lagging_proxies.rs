//! Which proxies do not have the mesh's newest trust bundle yet. CA rotation waits for them.

use std::{collections::BTreeMap, sync::Arc};

use ca::{LaggingProxies, LaggingProxiesError};
use observe::Observer;
use proto::mesh::ProxiesResponse;

/// Queries all members for their proxies.
pub(super) fn lagging_proxies(observer: Arc<Observer>) -> LaggingProxies {
    Arc::new(move |entries| {
        let observer = Arc::clone(&observer);
        Box::pin(async move { with_stale_trust_bundle(observer.all_proxies().await, entries) })
    })
}

/// Queries all members for their proxies. The federation uses it to check the trust bundles of peers, and ACME to check
/// routes.
pub(super) fn all_proxies(observer: Arc<Observer>) -> federation::AllProxies {
    Box::new(move || {
        let observer = Arc::clone(&observer);
        Box::pin(async move { observer.all_proxies().await })
    })
}

/// Names a proxy in messages. The name includes the SPIFFE ID, because a proxy chooses its node ID but not its
/// identity.
fn name(spiffe_id: &str, node_id: &str) -> String {
    format!("{} ({spiffe_id})", node_id.split('~').nth(2).unwrap_or("-"))
}

/// The names of the connected proxies whose trust bundle version is below `entries`, a size of the CA log.
fn with_stale_trust_bundle(all: ProxiesResponse, entries: u64) -> Result<Vec<String>, LaggingProxiesError> {
    if let Some(member) = all.members.iter().find(|member| !member.problem.is_empty()) {
        return Err(LaggingProxiesError::Member { name: member.name.clone(), problem: member.problem.clone() });
    }
    // With an Envoy, one stream gets the configuration and another one the trust bundle.
    let mut versions = BTreeMap::<(String, String), i64>::new();
    for state in all.proxies.into_iter().filter(|proxy| proxy.disconnected_seconds == 0).filter_map(|proxy| proxy.state)
    {
        // gRPC never subscribes to the trust bundle. Without an agent that does, there is no ACK to wait for.
        if observe::is_proxyless(&state) && !state.types.iter().any(|one| one.type_url.ends_with(".Secret")) {
            continue;
        }
        let version = versions.entry((state.spiffe_id, state.id)).or_default();
        *version = (*version).max(state.trust_bundle_version);
    }
    let lagging = versions.into_iter().filter(|(_, version)| version.unsigned_abs() < entries);
    Ok(lagging.map(|((spiffe_id, id), _)| name(&spiffe_id, &id)).collect())
}

#[cfg(test)]
mod tests {
    use proto::mesh::{ObservedMember, ObservedProxy, ProxyState};

    use super::*;

    #[test]
    fn a_rotation_waits_for_proxyless_grpc_only_if_it_has_an_agent() {
        for (type_url, lagging) in [("envoy.Listener", 0), ("envoy.Secret", 1)] {
            let types = vec![proto::mesh::TypeStatus { type_url: type_url.to_owned(), ..Default::default() }];
            let state = Some(ProxyState { client_version: "gRPC Go/1.85.0".to_owned(), types, ..Default::default() });
            let all =
                ProxiesResponse { proxies: vec![ObservedProxy { state, ..Default::default() }], ..Default::default() };
            assert_eq!(with_stale_trust_bundle(all, 8).unwrap().len(), lagging, "{type_url}");
        }
    }

    #[test]
    fn connected_proxies_with_a_stale_trust_bundle_are_named() {
        let proxy = |name: &str, trust_bundle_version, disconnected_seconds| ObservedProxy {
            state: Some(ProxyState {
                id: format!("sidecar~10.0.0.1~{name}~x"),
                spiffe_id: "spiffe://x/ns/b/sa/a".to_owned(),
                trust_bundle_version,
                ..Default::default()
            }),
            disconnected_seconds,
            ..Default::default()
        };
        let proxies = vec![
            proxy("a.b", 7, 0),
            proxy("c.d", 8, 0),
            proxy("disconnected.b", 7, 1),
            proxy("e.f", 0, 0),
            proxy("e.f", 9, 0),
        ];
        let all = ProxiesResponse { proxies, ..Default::default() };
        let entry = |all: &ProxiesResponse| with_stale_trust_bundle(all.clone(), 8);
        assert_eq!(entry(&all), Ok(vec!["a.b (spiffe://x/ns/b/sa/a)".to_owned()]));
        let unreachable =
            ObservedMember { name: "two".to_owned(), problem: "does not respond".to_owned(), ..Default::default() };
        assert_eq!(
            entry(&ProxiesResponse { members: vec![unreachable], ..all }).map_err(|error| error.to_string()),
            Err("member two does not respond".to_owned())
        );
    }
}
