//! Queries for proxies and traffic: of this member, and aggregated over all members.

use std::{collections::BTreeSet, time::Duration};

use control::ServerEntry;
use proto::mesh::{
    ObserveRequest, ObservedMember, ProxiesResponse, TrafficPeer, TrafficResponse, observe_client::ObserveClient,
};
use tonic::{Status, transport::Channel};
use types::Revision;

use crate::{
    ObserveState, edges,
    history::{EdgeKey, MINUTE, QueryRange, SHORT, SHORT_RETENTION},
    proxies::dedup_proxies,
    report::unix_time,
};

/// Our proxies try to reconnect every second.
const RECONNECT_TIME: Duration = Duration::from_secs(5);

impl ObserveState {
    /// This member. Without a leader it delivers no changes.
    fn this_member(&self) -> ObservedMember {
        let problem =
            if self.directory.has_leader() { "" } else { "has no leader: its proxies fail over to another member" };
        let ServerEntry { name, address } = self.own_server.server.clone();
        let starting = self.started.elapsed() < RECONNECT_TIME;
        ObservedMember { name, address, problem: problem.to_owned(), urls: self.dashboard.urls.clone(), starting }
    }

    pub(crate) fn other_members(&self) -> Vec<ServerEntry> {
        let others = self.directory.servers().into_iter().filter(|(member, _)| *member != self.own_server.member);
        others.map(|(_, server)| server).collect()
    }

    /// The proxies of this member.
    pub(crate) fn own_proxies(&self) -> ProxiesResponse {
        let connected = self.connected.list();
        let proxies = self.reports.lock().observed_proxies(
            connected,
            &self.own_server.server.name,
            self.limits.disconnected_proxy_retention,
        );
        let revisions = self.connected.revisions().into_iter().map(Revision::get).collect();
        ProxiesResponse { revisions, members: vec![self.this_member()], proxies, backends: self.backends.states() }
    }

    /// The proxies of all members.
    pub(crate) async fn proxies(&self) -> ProxiesResponse {
        let mut all = self.own_proxies();
        let send = |mut client: ObserveClient<Channel>, request| async move { client.proxies(request).await };
        let mut revisions: BTreeSet<_> = all.revisions.drain(..).collect();
        for (mut member, response) in self.others.fan_out(self.other_members(), &ObserveRequest::default(), send).await
        {
            if let Some(response) = response {
                if let Some(responder) = response.members.into_iter().next() {
                    member = ObservedMember { name: member.name, address: member.address, ..responder };
                }
                revisions.extend(response.revisions);
                all.proxies.extend(response.proxies);
                all.backends.extend(response.backends);
            }
            all.members.push(member);
        }
        all.revisions = revisions.into_iter().collect();
        all.members.sort_by(|left, right| left.name.cmp(&right.name));
        all.proxies = dedup_proxies(all.proxies);
        all
    }

    /// The traffic that the proxies of this member reported.
    pub(crate) async fn own_traffic(&self, request: ObserveRequest) -> Result<TrafficResponse, Status> {
        let mut reporting = self.reports.lock().accounts();
        let members = vec![self.this_member()];
        reporting.extend(self.requests.envoys.names());
        let callers = if request.service.is_empty() { Vec::new() } else { self.workloads_of(&request.service) };
        let is_wanted = |edge: &EdgeKey| {
            if request.inbound_plaintext && (!edge.inbound || edge.mutual_tls) {
                return false;
            }
            request.service.is_empty()
                || edge.destination.service == request.service
                || callers.iter().any(|(namespace, name)| is_workload(&edge.source, namespace, name))
        };
        if request.totals {
            let mut totals = self.history.lock().totals(is_wanted);
            totals.edges.iter_mut().for_each(|edge| edge.member.clone_from(&self.own_server.server.name));
            return Ok(TrafficResponse { members, reporting, ..totals });
        }
        let now = unix_time();
        let extract = self.history.lock().extract(range(&request, now), now, is_wanted);
        // Aggregating hours of a large mesh is slow.
        let summed = tokio::task::spawn_blocking(move || extract.sum()).await;
        let traffic = summed.map_err(|error| Status::internal(format!("cannot aggregate the traffic: {error}")))?;
        Ok(TrafficResponse { members, reporting, ..traffic })
    }

    /// The traffic in the whole mesh.
    pub(crate) async fn all_traffic(&self, request: ObserveRequest) -> Result<TrafficResponse, Status> {
        let is_totals = request.totals;
        let mut all = self.all_reports(request).await?;
        if !is_totals {
            all.edges = edges::deduplicate(all.edges, &all.reporting.iter().cloned().collect());
        }
        Ok(all)
    }

    /// The same as each proxy has reported it, so that most calls are in two edges.
    pub(crate) async fn all_reports(&self, request: ObserveRequest) -> Result<TrafficResponse, Status> {
        let send = |mut client: ObserveClient<Channel>, request| async move { client.traffic(request).await };
        let (own, others) = tokio::join!(
            self.own_traffic(request.clone()),
            Box::pin(self.others.fan_out(self.other_members(), &request, send))
        );
        let mut all = own?;
        for (member, response) in others {
            all.members.push(member);
            if let Some(response) = response {
                all.edges.extend(response.edges);
                all.reporting.extend(response.reporting);
                all.dropped_edges += response.dropped_edges;
                all.seconds = all.seconds.max(response.seconds);
            }
        }
        all.members.sort_by(|left, right| left.name.cmp(&right.name));
        Ok(all)
    }

    /// Namespace and name of the workloads behind a service.
    fn workloads_of(&self, host: &str) -> Vec<(String, String)> {
        let services = self.description.services();
        let service = services.iter().find(|service| service.host == host);
        let described = service.into_iter().flat_map(|service| {
            service.endpoints.iter().map(|endpoint| (service.namespace.clone(), endpoint.workload.clone()))
        });
        let by_app = types::names::service_of_host(host);
        let by_app = by_app.map(|(name, namespace)| (namespace.to_owned(), name.to_owned()));
        described.filter(|(_, workload)| !workload.is_empty()).chain(by_app).collect()
    }
}

/// Whether the peer is the workload with this name, or has it as its label `app`.
fn is_workload(traffic_peer: &TrafficPeer, namespace: &str, name: &str) -> bool {
    traffic_peer.namespace == namespace && (traffic_peer.workload == name || traffic_peer.app == name)
}

/// The time range of a request. `now`: since the Unix epoch.
pub(crate) fn range(request: &ObserveRequest, now: Duration) -> QueryRange {
    let requested = u64::try_from(request.until).ok().filter(|until| *until > 0);
    let until = requested.map_or(now, |until| now.min(Duration::from_secs(until)));
    let length = if request.seconds == 0 { MINUTE } else { u64::from(request.seconds) };
    let end = until.as_secs().next_multiple_of(SHORT);
    let from = end.saturating_sub(length.next_multiple_of(SHORT));
    let unit = if from + SHORT_RETENTION < now.as_secs() { MINUTE } else { SHORT };
    let step = u64::from(request.step_seconds).next_multiple_of(unit);
    QueryRange { from: from - from % unit, until, step }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_ranges_are_aligned_to_the_stored_buckets() {
        let now = Duration::from_millis(1_800_000_003_500);
        let requested = |until, seconds, step_seconds| {
            let request = ObserveRequest { until, seconds, step_seconds, ..ObserveRequest::default() };
            let QueryRange { from, until, step } = range(&request, now);
            (from - 1_799_990_000, until, step)
        };
        assert_eq!(requested(0, 0, 0), (9945, now, 0), "by default the last minute, with the current bucket");
        assert_eq!(requested(0, 900, 7), (9105, now, 10));
        assert_eq!(
            requested(1_799_996_400, 60, 5),
            (6340, Duration::from_hours(499_999), 60),
            "an hour ago there are only minutes"
        );
        assert_eq!(requested(1_900_000_000, 60, 5), (9945, now, 5), "the future is not known");
    }
}
