//! Spreads proxies evenly over the members, such as after one has restarted.
//!
//! Owns: the list of the agents that are connected to this member.
//! In:   the other members' numbers of proxies, from the [`Directory`].
//! Out:  redirects. Each closes an agent's `Servers` stream, and names the least loaded member in the trailer
//!       `location`.
//!
//! - No proxy moves while the load is nearly even.
//! - An agent disconnects only once it has connected to the other member. Clients without an agent are never
//!   redirected.
//! - While redirects have no effect, because the other member is down or unreachable, they are repeated only once a
//!   minute.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};
use tonic::Status;
use tracing::info;

use crate::{
    directory::{Directory, MemberLoad, load_resolution},
    stream_limiter::{Certificate, OpenStream, StreamLimiter},
};

/// The time between two rounds of redirects. Those of one round are spread over it.
const INTERVAL: Duration = Duration::from_secs(1);
/// After this many rounds, a member knows of a change in the load of another.
const LAG_ROUNDS: usize = 4;
/// The pause after redirects that had no effect.
const RETRY_INTERVAL: Duration = Duration::from_mins(1);
/// After this time, a redirected agent has either disconnected or reopened its stream.
const MOVE_TIMEOUT: Duration = Duration::from_secs(8);
/// Two members count as evenly loaded if they differ by this many proxies, or by a tenth of the mean.
const TOLERANCE_MIN: usize = 8;

/// The agents that are connected to this member, oldest first. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rebalancer(Arc<Mutex<VecDeque<Agent>>>);

#[derive(Debug)]
struct Agent {
    certificate: Certificate,
    /// Takes the address of the other member.
    redirect: oneshot::Sender<String>,
}

impl Rebalancer {
    /// Counts the agent of a stream until the future is dropped. It yields the status that redirects the agent.
    pub(crate) fn redirected(&self, stream: &OpenStream) -> impl Future<Output = Status> + use<> {
        let (redirect, address) = oneshot::channel::<String>();
        self.0.lock().push_back(Agent { certificate: stream.certificate().clone(), redirect });
        async move {
            let address = address.await.ok().and_then(|address| address.parse().ok());
            let Some(address) = address else { return std::future::pending().await };
            sleep(INTERVAL.mul_f64(rand::random())).await;
            let mut status = Status::unavailable("this member has more than its share of proxies: use another member");
            status.metadata_mut().insert("location", address);
            status
        }
    }

    /// Redirects at most `rate_max` agents a second. Runs until it is dropped.
    pub(crate) async fn run(self, directory: Directory, xds_streams: StreamLimiter, rate_max: usize) {
        let mut policy = RebalancePolicy { rate_max, ..RebalancePolicy::default() };
        let mut moving = VecDeque::<(Instant, Certificate)>::new();
        loop {
            sleep(INTERVAL).await;
            let now = Instant::now();
            let mut agents = self.0.lock();
            agents.retain(|agent| !agent.redirect.is_closed());
            // An Envoy has its own connection, and follows its agent only when its stream closes.
            while let Some((_, certificate)) = moving.pop_front_if(|(since, _)| now - *since >= MOVE_TIMEOUT) {
                xds_streams.close_unless(&certificate, || agents.iter().any(|agent| agent.certificate == certificate));
            }
            let others = directory.exchange_load(agents.len());
            let Some((target, count)) = policy.next_round(agents.len(), &others, now) else { continue };
            info!(proxies = count, to = target.address, "redirecting proxies to a member with less load");
            for Agent { certificate, redirect } in agents.drain(..count) {
                if redirect.send(target.address.clone()).is_ok() {
                    moving.push_back((now, certificate));
                }
            }
        }
    }
}

/// Decides how many proxies move, and where.
#[derive(Default)]
struct RebalancePolicy {
    rate_max: usize,
    /// This member's number of proxies in the last rounds.
    recent: [usize; LAG_ROUNDS],
    unconfirmed: Option<Redirects>,
}

/// The redirects to a member since its load last changed.
struct Redirects {
    target: MemberLoad,
    count: usize,
    since: Instant,
}

impl RebalancePolicy {
    /// The member that gets some of the `own` proxies now, and how many.
    fn next_round<'a>(
        &mut self,
        own: usize,
        others: &'a [MemberLoad],
        now: Instant,
    ) -> Option<(&'a MemberLoad, usize)> {
        self.recent.rotate_right(1);
        self.recent[0] = own;
        // While many proxies start, each member would otherwise seem to be ahead of all others.
        let own = self.recent.into_iter().fold(own, usize::min);
        let target = others.iter().min_by_key(|member| member.proxies)?;
        let members = others.len() + 1;
        let mean = others.iter().map(|member| member.proxies).fold(own, usize::saturating_add) / members;
        let difference = own.saturating_sub(target.proxies);
        // All other members may redirect to the same target, for several rounds before they see the effect.
        let count = difference.div_ceil(members * LAG_ROUNDS).min(own.saturating_sub(mean)).min(self.rate_max);
        self.unconfirmed.take_if(|earlier| earlier.target != *target || now - earlier.since >= RETRY_INTERVAL);
        if count == 0 || difference <= TOLERANCE_MIN.max(mean / 10) {
            return None;
        }
        let redirects =
            self.unconfirmed.get_or_insert_with(|| Redirects { target: target.clone(), count: 0, since: now });
        if redirects.count >= load_resolution(target.proxies) {
            return None;
        }
        redirects.count += count;
        Some((target, count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round(policy: &mut RebalancePolicy, own: usize, others: &[usize], now: Instant) -> usize {
        let others: Vec<_> = others.iter().map(|&proxies| MemberLoad { address: String::new(), proxies }).collect();
        policy.next_round(own, &others, now).map_or(0, |(_, count)| count)
    }

    #[test]
    fn only_a_member_above_its_share_redirects() {
        for (own, others, rate_max, expected) in [
            (5000, &[5000, 0][..], 200, 200),
            (5000, &[5000, 0], 0, 0),
            (18, &[18, 0], 200, 2),
            (3450, &[3350, 3200], 200, 0),
            (8, &[0, 0], 200, 0),
            (100, &[500, 0], 200, 0),
            (5000, &[], 200, 0),
        ] {
            let mut policy = RebalancePolicy { rate_max, recent: [own; LAG_ROUNDS], unconfirmed: None };
            assert_eq!(round(&mut policy, own, others, Instant::now()), expected, "{own} {others:?}");
        }
    }

    #[test]
    fn no_proxy_moves_while_all_members_grow_alike() {
        let mut policy = RebalancePolicy { rate_max: 200, ..RebalancePolicy::default() };
        for own in (0..2000_usize).step_by(100) {
            assert_eq!(round(&mut policy, own, &[own.saturating_sub(300); 2], Instant::now()), 0);
        }
    }

    #[test]
    fn redirects_pause_while_they_have_no_effect() {
        let mut policy = RebalancePolicy { rate_max: 10, recent: [500; LAG_ROUNDS], unconfirmed: None };
        let start = Instant::now();
        for (seconds, target, expected) in [(0, 0, 10), (1, 0, 0), (59, 0, 0), (60, 0, 10), (61, 10, 10)] {
            assert_eq!(round(&mut policy, 500, &[target], start + Duration::from_secs(seconds)), expected, "{seconds}");
        }
    }
}
