//! Which proxies run a revision of the configuration.
//!
//! A proxy that a change does not affect runs it as soon as its member has compiled it, even if the proxy lags behind
//! other changes or is disconnected.

use proto::mesh::{ObservedProxy, ProxiesResponse};
use serde::Serialize;

use super::{ProxyNode, proxy_problems};

/// How far a revision has reached the proxies. Stopping proxies are not counted.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub struct Propagation {
    /// The number of proxies that have acknowledged it, or a later one.
    pub synced: usize,
    /// The proxies that have not responded to it yet, or are disconnected.
    pub lagging: Vec<UnsyncedProxy>,
    /// The proxies that have rejected it (NACK), and keep an earlier configuration.
    pub rejecting: Vec<UnsyncedProxy>,
}

/// A proxy that does not run a revision.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct UnsyncedProxy {
    /// `NAMESPACE/NAME`.
    pub name: String,
    /// Why, as the predicate of a sentence about the proxy. Parts of it are the proxy's own text.
    pub reason: String,
}

impl Propagation {
    /// Sorts the proxies by whether they run the changes of all `revisions`.
    pub fn of(status: &ProxiesResponse, revisions: &[i64]) -> Self {
        let mut propagation = Self::default();
        for proxy in status.proxies.iter().filter(|proxy| !proxy.stopping) {
            let Some(state) = &proxy.state else { continue };
            // A proxy that has not subscribed yet will start with the newest revision.
            if state.types.is_empty() && proxy.disconnected_seconds == 0 {
                continue;
            }
            let Some(missing) = revisions.iter().copied().filter(|revision| state.lacks(*revision)).max() else {
                propagation.synced += 1;
                continue;
            };
            let list = if state.has_rejected(missing) { &mut propagation.rejecting } else { &mut propagation.lagging };
            list.push(UnsyncedProxy { name: ProxyNode::parse(&state.id).full_name(), reason: reason(proxy) });
        }
        propagation
    }

    /// Counts the synced proxies that cannot bind a listener as rejecting.
    pub fn add_failed_binds(&mut self, status: &ProxiesResponse) {
        for proxy in status.proxies.iter().filter(|proxy| !proxy.stopping) {
            let problem = proxy.problems.iter().find(|problem| problem.starts_with(types::names::CANNOT_LISTEN));
            if let Some((state, reason)) = proxy.state.as_ref().zip(problem.cloned()) {
                self.synced = self.synced.saturating_sub(1);
                self.rejecting.push(UnsyncedProxy { name: ProxyNode::parse(&state.id).full_name(), reason });
            }
        }
    }

    /// The number of all proxies.
    pub fn total(&self) -> usize {
        self.synced + self.lagging.len() + self.rejecting.len()
    }
}

fn reason(proxy: &ObservedProxy) -> String {
    // The problems that a proxy reports by itself say nothing about its configuration.
    let of_xds = proxy_problems(&ObservedProxy { problems: Vec::new(), ..proxy.clone() });
    if of_xds.is_empty() { "has not acknowledged it".to_owned() } else { of_xds.join("; ") }
}

#[cfg(test)]
mod tests {
    use proto::mesh::{ProxyState, RevisionRange, TypeStatus};

    use super::*;

    /// `types`: the acknowledged and the rejected revision of each.
    fn proxy(name: &str, types: &[(i64, i64)]) -> ObservedProxy {
        let status = |&(acknowledged, rejected)| TypeStatus { acknowledged, rejected, ..TypeStatus::default() };
        let types = types.iter().map(status).collect();
        let state = ProxyState { id: format!("sidecar~1~{name}.shop~x"), types, ..ProxyState::default() };
        ObservedProxy { state: Some(state), ..ObservedProxy::default() }
    }

    #[test]
    fn a_proxy_runs_a_revision_once_it_has_acknowledged_all_types() {
        let proxies = vec![
            proxy("synced", &[(7, 0), (9, 0)]),
            proxy("rejects-a-later-one", &[(7, 8)]),
            proxy("starting", &[]),
            ObservedProxy { stopping: true, ..proxy("stopping", &[(1, 0)]) },
            proxy("half", &[(7, 0), (6, 0)]),
            proxy("rejected-earlier", &[(4, 5)]),
            ObservedProxy { disconnected_seconds: 3, ..proxy("disconnected", &[]) },
            proxy("rejects", &[(7, 0), (6, 7)]),
            proxy("accepts-others", &[(8, 7)]),
        ];
        let propagation = Propagation::of(&ProxiesResponse { proxies, ..ProxiesResponse::default() }, &[7]);
        let names = |proxies: &[UnsyncedProxy]| proxies.iter().map(|proxy| proxy.name.clone()).collect::<Vec<_>>();
        assert_eq!(propagation.synced, 2);
        assert_eq!(names(&propagation.lagging), ["shop/half", "shop/rejected-earlier", "shop/disconnected"]);
        assert_eq!(names(&propagation.rejecting), ["shop/rejects", "shop/accepts-others"]);
    }

    #[test]
    fn a_stuck_proxy_holds_up_only_the_changes_that_reach_it() {
        let stuck = [
            proxy("silent", &[(4, 0)]),
            proxy("rejects", &[(4, 5)]),
            ObservedProxy { disconnected_seconds: 3, ..proxy("gone", &[]) },
        ];
        let mut status = ProxiesResponse { proxies: stuck.into(), ..ProxiesResponse::default() };
        for state in status.proxies.iter_mut().filter_map(|proxy| proxy.state.as_mut()) {
            state.pending = vec![RevisionRange { first: 5, last: 6 }];
            state.pending_until = 8;
        }
        for (revisions, synced) in [(&[4][..], 3), (&[5], 0), (&[7], 3), (&[6, 8], 0), (&[9], 0)] {
            assert_eq!(Propagation::of(&status, revisions).synced, synced, "{revisions:?}");
        }
    }
}
