//! Decides whether the proxies have a change, for the condition `Programmed`. It does no I/O.
//!
//! - Only the proxies that the change reaches count.
//! - After [`DEADLINE`], a proxy that is stuck no longer keeps the change pending. Otherwise one tenant's proxy would
//!   stall the deployments of all others in tools such as Argo CD. The condition then names the proxy.

use std::time::Duration;

use proto::mesh::{ObservedProxy, ProxiesResponse, ProxyState};

use crate::syncer::pod_proxy::namespace_and_name;

/// How long a change waits for its proxies.
pub(super) const DEADLINE: Duration = Duration::from_secs(10);
/// The proxies that a condition names.
const NAMED_MAX: usize = 5;

/// How far a change has reached the proxies.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// All proxies that it reaches have accepted it.
    Complete,
    Pending,
    /// The deadline has passed. The text names the proxies that lack it.
    Overdue(String),
    /// A gateway has rejected it. The text names the gateway.
    Rejected(String),
}

/// What the proxies have acknowledged.
#[derive(Debug)]
pub(super) struct Acknowledgements {
    proxies: Vec<ProxyState>,
    /// Whether a member may have proxies that are not listed.
    is_incomplete: bool,
}

impl Acknowledgements {
    /// A disconnected proxy counts if `is_ready_pod` accepts its namespace and name: it still gets traffic.
    pub(super) fn new(all: ProxiesResponse, is_ready_pod: impl Fn(&str, &str) -> bool) -> Self {
        let counted = |ObservedProxy { state, stopping, disconnected_seconds, .. }| {
            state.filter(|state| {
                let (namespace, name) = namespace_and_name(state);
                // A proxy that has not subscribed yet will start with the newest revision.
                !stopping
                    && if disconnected_seconds == 0 { !state.types.is_empty() } else { is_ready_pod(namespace, name) }
            })
        };
        Self {
            is_incomplete: all.members.iter().any(|member| member.starting || !member.problem.is_empty()),
            proxies: all.proxies.into_iter().filter_map(counted).collect(),
        }
    }

    /// The progress of the changes at `revisions`. The last is that of the object itself, and the others are those of
    /// its parents. `is_of_gateways`: a gateway's NACK of the object's own revision means that the object has no
    /// effect.
    pub(super) fn progress(&self, revisions: &[i64], is_overdue: bool, is_of_gateways: bool) -> Progress {
        let lacking = self.proxies.iter().filter(|state| revisions.iter().any(|revision| state.lacks(*revision)));
        let lacking: Vec<_> = lacking.collect();
        // A gateway that rejects its first configuration lacks all older revisions, also those of other Gateways.
        let rejects = |state: &&ProxyState| {
            state.id.starts_with("router~")
                && revisions.last().is_some_and(|own| state.lacks(*own) && state.has_rejected(*own))
        };
        let rejecting = lacking.iter().copied().filter(rejects);
        if is_of_gateways && rejecting.clone().next().is_some() {
            Progress::Rejected(names(rejecting))
        } else if lacking.is_empty() && (is_overdue || !self.is_incomplete) {
            Progress::Complete
        } else if is_overdue {
            Progress::Overdue(names(lacking.into_iter()))
        } else {
            Progress::Pending
        }
    }
}

fn names<'a>(proxies: impl Iterator<Item = &'a ProxyState>) -> String {
    let names = proxies.take(NAMED_MAX).map(namespace_and_name).map(|(namespace, name)| format!("{namespace}/{name}"));
    types::printable(&names.collect::<Vec<_>>().join(", ")).to_string()
}

#[cfg(test)]
mod tests {
    use proto::mesh::{RevisionRange, TypeStatus};

    use super::*;

    /// A proxy that has not accepted revision 5, and that no later one has reached.
    fn stuck(id: &str, rejected: i64, disconnected_seconds: u64) -> Acknowledgements {
        let state = ProxyState {
            id: id.to_owned(),
            types: vec![TypeStatus { acknowledged: 4, rejected, ..TypeStatus::default() }],
            pending: vec![RevisionRange { first: 5, last: 5 }],
            pending_until: 9,
            ..ProxyState::default()
        };
        let proxies = vec![ObservedProxy { state: Some(state), disconnected_seconds, ..ObservedProxy::default() }];
        Acknowledgements::new(ProxiesResponse { proxies, ..ProxiesResponse::default() }, |_, name| name == "ready")
    }

    #[test]
    fn a_stuck_proxy_delays_only_its_own_changes_and_is_named_after_the_deadline() {
        for proxies in [stuck("sidecar~1~ready.shop~x", 0, 0), stuck("sidecar~1~ready.shop~x", 5, 30)] {
            assert_eq!(proxies.progress(&[7], false, true), Progress::Complete);
            assert_eq!(proxies.progress(&[3, 5], false, true), Progress::Pending);
            assert_eq!(proxies.progress(&[5], true, true), Progress::Overdue("shop/ready".to_owned()));
        }
        assert_eq!(stuck("sidecar~1~deleted.shop~x", 0, 30).progress(&[5], false, false), Progress::Complete);
    }

    #[test]
    fn a_route_that_its_gateway_rejects_is_never_programmed() {
        let proxies = stuck("router~1~edge.shop~x", 5, 0);
        assert_eq!(proxies.progress(&[5], true, true), Progress::Rejected("shop/edge".to_owned()));
        assert_eq!(proxies.progress(&[5], true, false), Progress::Overdue("shop/edge".to_owned()));
        assert_eq!(
            proxies.progress(&[5, 7], true, true),
            Progress::Overdue("shop/edge".to_owned()),
            "another Gateway's route"
        );
    }
}
