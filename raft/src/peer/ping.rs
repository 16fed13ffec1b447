//! Pings the other members, to check that they are reachable and to fetch their records of other members.
//!
//! - Every member pings all others soon after startup, and regularly after that. So if a member is later started on
//!   another disk under the same id, this member knows it, or one that it pings.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};
use types::DurationHistogram;

use super::client::{Peers, PingReply};
use crate::{MemberId, Node, types::ServerMetrics};

/// Interval between pings to members that respond.
const PING_INTERVAL: Duration = Duration::from_secs(10);

/// The results of the last pings.
#[derive(Debug, Default)]
pub(crate) struct PingResults {
    /// Responses to the last ping. Members that did not respond are missing.
    last: Mutex<BTreeMap<u64, PingReply>>,
    /// Round-trip times to each member, since this one started.
    round_trips: Mutex<BTreeMap<u64, Arc<DurationHistogram>>>,
}

impl PingResults {
    /// Records the responses to a ping of the members `pinged`.
    fn record(&self, pinged: &[u64], replies: BTreeMap<u64, PingReply>) {
        let mut round_trips = self.round_trips.lock();
        round_trips.retain(|member, _| pinged.contains(member));
        for (member, replies) in &replies {
            let histogram = round_trips
                .entry(*member)
                .or_insert_with(|| Arc::new(DurationHistogram::new(DurationHistogram::NETWORK)));
            histogram.record(replies.round_trip);
        }
        *self.last.lock() = replies;
    }

    pub(crate) fn last(&self) -> BTreeMap<u64, PingReply> {
        self.last.lock().clone()
    }

    pub(crate) fn round_trips(&self) -> BTreeMap<u64, Arc<DurationHistogram>> {
        self.round_trips.lock().clone()
    }
}

/// Pings all members regularly until `stop`.
pub(crate) async fn ping_peers(
    peers: Arc<Peers>,
    server: ServerMetrics,
    ping_results: Arc<PingResults>,
    stop: CancellationToken,
) {
    let interval = peers.config.election_timeout.min(PING_INTERVAL);
    loop {
        let others = others(&peers, &server);
        let all = ping_all(&peers, &others, &ping_results).await;
        // Until all members have responded, the pings are repeated sooner.
        let interval = if all { PING_INTERVAL } else { interval };
        let mut server = server.clone();
        let changed = async {
            // A new member is pinged immediately.
            let before = others.len();
            loop {
                if server.changed().await.is_err() {
                    return std::future::pending().await;
                }
                // This check must not allocate, because it runs whenever a follower's metrics change, which is with
                // each message of the leader.
                let is_other = |(member, _): &(&u64, &Node)| **member != peers.config.member.0;
                if server.borrow_watched().membership_config.nodes().filter(is_other).count() != before {
                    return;
                }
            }
        };
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(interval) => {}
            () = changed => {}
        }
    }
}

fn others(peers: &Peers, server: &ServerMetrics) -> Vec<(u64, Node)> {
    let membership = Arc::clone(&server.borrow_watched().membership_config);
    let me = peers.config.member.0;
    membership.nodes().filter(|(member, _)| **member != me).map(|(member, node)| (*member, node.clone())).collect()
}

/// Pings all members at the same time, and returns whether all responded.
async fn ping_all(peers: &Peers, others: &[(u64, Node)], ping_results: &PingResults) -> bool {
    let deadline = peers.config.election_timeout.min(PING_INTERVAL);
    let before = ping_results.last();
    let pings = others.iter().map(|(member, node)| {
        let was_reachable = before.contains_key(member);
        let name = &node.name;
        async move {
            let replies = peers.ping(*member, deadline).await;
            let id = MemberId(*member);
            match &replies {
                Ok(_) if was_reachable => {}
                Ok(_) => info!(member = %id, name, "member is reachable"),
                Err(error) if was_reachable => warn!(member = %id, name, %error, "member is unreachable"),
                Err(error) => debug!(member = %id, name, %error, "cannot reach member"),
            }
            replies.ok().map(|replies| (*member, replies))
        }
    });
    let replies: BTreeMap<u64, PingReply> = join_all(pings).await.into_iter().flatten().collect();
    let all = replies.len() == others.len();
    peers.known.save_changes().await;
    ping_results.record(&others.iter().map(|(member, _)| *member).collect::<Vec<_>>(), replies);
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_are_kept_while_a_member_exists() {
        let ping_results = PingResults::default();
        let replies = |millis| PingReply { round_trip: Duration::from_millis(millis), applied_index: 1 };
        ping_results.record(&[2, 3], BTreeMap::from([(2, replies(1)), (3, replies(2))]));
        ping_results.record(&[2, 3], BTreeMap::from([(2, replies(3))]));
        assert!(ping_results.last().keys().eq(&[2]), "only the last ping counts");
        let measured = |member| ping_results.round_trips().get(&member).map(|histogram| histogram.snapshot());
        let [second, third] = [2, 3].map(|member| measured(member).unwrap());
        assert_eq!((second.count, second.sum, third.count), (2, Duration::from_millis(4), 1));
        ping_results.record(&[3], BTreeMap::new());
        assert!(measured(2).is_none() && measured(3).is_some());
    }
}
