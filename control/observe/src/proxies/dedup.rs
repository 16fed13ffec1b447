//! The proxies of all members, each once.

use proto::mesh::ObservedProxy;

use super::is_proxyless;

/// The xDS type of certificates and roots.
const SECRET: &str = "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.Secret";

/// The proxies of all members, each once. The newest record of a proxy hides its older ones. So a proxy that has moved
/// to another member is not listed as disconnected, and one that has stopped cleanly is not listed at all.
pub(crate) fn dedup_proxies(mut proxies: Vec<ObservedProxy>) -> Vec<ObservedProxy> {
    // A proxy's address is ignored, because that part of its node ID may differ from member to member.
    let id = |proxy: &ObservedProxy| {
        let state = proxy.state.clone().unwrap_or_default();
        (state.id.split('~').nth(2).unwrap_or(&state.id).to_owned(), state.spiffe_id)
    };
    proxies.sort_by_cached_key(|proxy| (id(proxy), proxy.disconnected_seconds, !has_stopped(proxy)));
    proxies.dedup_by(|later, earlier| {
        id(later) == id(earlier)
            && (later.disconnected_seconds > 0 || merge_proxyless(later, earlier) || merge_streams(later, earlier))
    });
    proxies.retain(|proxy| !has_stopped(proxy));
    proxies
}

fn has_stopped(proxy: &ObservedProxy) -> bool {
    proxy.stopping && proxy.disconnected_seconds > 0
}

/// Merges two streams of a proxyless workload into `earlier`, if they are such. Its agent has one, and gRPC one for
/// each target.
fn merge_proxyless(later: &mut ObservedProxy, earlier: &mut ObservedProxy) -> bool {
    let (Some(later), Some(merged)) = (&mut later.state, &mut earlier.state) else { return false };
    if !is_proxyless(later) || !is_proxyless(merged) {
        return false;
    }
    // The version of the library is more informative than that of the agent.
    if later.protocol == "sotw" {
        std::mem::swap(later, merged);
    }
    merged.trust_bundle_version = merged.trust_bundle_version.max(later.trust_bundle_version);
    merged.types.append(&mut later.types);
    true
}

/// Merges the two streams of an Envoy: its own, and that of its agent, which fetches the trust bundle. Returns
/// whether they are such a pair; `earlier` is then the merged proxy.
fn merge_streams(later: &mut ObservedProxy, earlier: &mut ObservedProxy) -> bool {
    let is_trust_bundle_stream = |proxy: &ObservedProxy| {
        let state = proxy.state.as_ref();
        state.is_some_and(|state| matches!(&state.types[..], [only] if only.type_url == SECRET))
    };
    if is_trust_bundle_stream(later) == is_trust_bundle_stream(earlier) {
        return false;
    }
    if is_trust_bundle_stream(earlier) {
        std::mem::swap(later, earlier);
    }
    if let (Some(roots), Some(merged)) = (&later.state, &mut earlier.state) {
        merged.trust_bundle_version = roots.trust_bundle_version;
    }
    true
}

#[cfg(test)]
mod tests {
    use proto::mesh::{ProxyState, TypeStatus};

    use super::*;

    #[test]
    fn a_proxy_that_moved_is_not_disconnected_and_one_that_then_stopped_is_gone() {
        let proxy = |id: &str, member: &str, disconnected_seconds| ObservedProxy {
            state: Some(ProxyState { id: id.to_owned(), ..ProxyState::default() }),
            member: member.to_owned(),
            disconnected_seconds,
            ..ObservedProxy::default()
        };
        let stopped = |id, seconds| ObservedProxy { stopping: true, ..proxy(id, "2", seconds) };
        let moved = [proxy("a", "1", 3), proxy("a", "2", 0)];
        let crashed_after_a_restart = [proxy("b", "1", 9), stopped("b", 60)];
        let moved_and_stopped = [proxy("c", "1", 14), stopped("c", 2)];
        let found = dedup_proxies([moved, crashed_after_a_restart, moved_and_stopped].concat());
        let listed: Vec<_> = found.iter().map(|proxy| (proxy.member.as_str(), proxy.disconnected_seconds)).collect();
        assert_eq!(listed, [("2", 0), ("1", 9)]);
    }

    #[test]
    fn an_envoy_and_its_agent_are_one_proxy() {
        let proxy = |id: &str, types: &[&str], trust_bundle_version| {
            let types = types.iter().map(|url| TypeStatus { type_url: (*url).to_owned(), ..TypeStatus::default() });
            let state =
                ProxyState { id: id.to_owned(), types: types.collect(), trust_bundle_version, ..ProxyState::default() };
            ObservedProxy { state: Some(state), ..ObservedProxy::default() }
        };
        let roots = [SECRET];
        let all = ["cluster", "listener"];
        for (first, second) in [((&roots[..], 7), (&all[..], 0)), ((&all[..], 0), (&roots[..], 7))] {
            let found =
                dedup_proxies(vec![proxy("a", first.0, first.1), proxy("a", second.0, second.1), proxy("b", &all, 3)]);
            let states = found.into_iter().filter_map(|proxy| proxy.state);
            let listed: Vec<_> =
                states.map(|state| (state.id, state.types.len(), state.trust_bundle_version)).collect();
            assert_eq!(listed, [("a".to_owned(), 2, 7), ("b".to_owned(), 2, 3)]);
        }
    }
}
