//! Queries for proxies and traffic: of this member, and aggregated over all members.
//!
//! - The traffic of each origin counts once. Its own member reports it. The queried member fills any gaps from its
//!   replicas.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use control::ServerEntry;
use proto::mesh::{ObserveRequest, ObservedMember, ProxiesResponse, TrafficResponse, observe_client::ObserveClient};
use tokio::time::timeout;
use tonic::{Status, transport::Channel};
use types::{Revision, names::workload_name};

use crate::{
    ObserveState, edges,
    history::{Archive, RAW_RESOLUTION, TrafficQuery},
    proxies::dedup_proxies,
    report::unix_time,
};

/// Our proxies try to reconnect every second.
const RECONNECT_TIME: Duration = Duration::from_secs(5);
/// Concurrent queries for more than the last minutes. More wait, which bounds their memory.
pub(crate) const LONG_QUERIES_MAX: usize = 4;

impl ObserveState {
    /// This member. Without a leader it delivers no changes.
    fn this_member(&self) -> ObservedMember {
        let problem =
            if self.directory.has_leader() { "" } else { "has no leader: its proxies fail over to another member" };
        let ServerEntry { name, address } = self.local_server.server.clone();
        let starting = self.started.elapsed() < RECONNECT_TIME;
        ObservedMember {
            name,
            address,
            problem: problem.to_owned(),
            urls: self.dashboard.urls.clone(),
            starting,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            ..ObservedMember::default()
        }
    }

    /// This member, with its state in the Raft group.
    async fn this_member_in_raft(&self) -> ObservedMember {
        let member = self.this_member();
        let status = timeout(self.limits.member_query_timeout / 4, Box::pin(self.clients.store.status())).await;
        let Ok(Ok(status)) = status else { return member };
        let role = match (status.leader == status.header.member_id, status.is_learner) {
            (true, _) => "leader",
            (_, true) => "learner",
            _ => "follower",
        };
        let database_bytes = u64::try_from(status.db_size_bytes).unwrap_or_default();
        ObservedMember {
            role: role.to_owned(),
            applied_index: status.raft_applied_index,
            database_bytes,
            store_errors: status.errors,
            ..member
        }
    }

    pub(crate) fn other_members(&self) -> Vec<ServerEntry> {
        let others = self.directory.servers().into_iter().filter(|(member, _)| *member != self.local_server.member);
        others.map(|(_, server)| server).collect()
    }

    /// The proxies of this member.
    pub(crate) async fn own_proxies(&self) -> ProxiesResponse {
        let members = vec![self.this_member_in_raft().await];
        let connected = self.connected.list();
        let departed = self.connected.departed();
        let proxies = self.reports.lock().observed_proxies(
            connected,
            departed,
            &self.local_server.server.name,
            self.limits.disconnected_proxy_retention,
        );
        let revisions = self.connected.revisions().into_iter().map(Revision::get).collect();
        ProxiesResponse { revisions, members, proxies, backends: self.backends.states() }
    }

    /// The proxies of all members.
    pub(crate) async fn proxies(&self) -> ProxiesResponse {
        let mut all = self.own_proxies().await;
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
        let mut reporting = self.reports.lock().service_accounts();
        let members = vec![self.this_member()];
        reporting.extend(self.requests.envoys.names());
        let now = unix_time();
        let is_totals = request.totals;
        let query = self.traffic_query(request, now);
        if is_totals {
            let mut totals = self.history.lock().totals(|edge| query.wants(edge));
            totals.edges.iter_mut().for_each(|edge| edge.member.clone_from(&self.local_server.server.name));
            return Ok(TrafficResponse { members, reporting, ..totals });
        }
        let range = query.range;
        let recent = self.history.lock().extract(&query, now.as_secs());
        let mut traffic = self.evaluate(query, move |archive, query| archive.own_traffic(query, recent)).await?;
        self.requests.recorder.lock().add_reasons(&mut traffic.edges, range);
        Ok(TrafficResponse { members, reporting, ..traffic })
    }

    fn traffic_query(&self, request: ObserveRequest, now: Duration) -> TrafficQuery {
        let callers = if request.service.is_empty() { Vec::new() } else { self.workloads_of(&request.service) };
        TrafficQuery::new(request, callers, now)
    }

    /// Runs the slow part of a query, which may read the disk.
    async fn evaluate<T: Send + 'static>(
        &self,
        query: TrafficQuery,
        work: impl FnOnce(&Archive, &TrafficQuery) -> T + Send + 'static,
    ) -> Result<T, Status> {
        let is_long = query.resolution > RAW_RESOLUTION;
        let permit = if is_long { Arc::clone(&self.long_queries).acquire_owned().await.ok() } else { None };
        let result = self.on_disk(move |archive| {
            // The work continues if the query is cancelled.
            let _permit = permit;
            Ok(work(archive, &query))
        });
        result.await.map_err(|error| Status::internal(format!("cannot aggregate the traffic: {error}")))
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

    /// The traffic as each proxy has reported it, so that most calls are in two edges.
    pub(crate) async fn all_reports(&self, request: ObserveRequest) -> Result<TrafficResponse, Status> {
        let send = |mut client: ObserveClient<Channel>, request| async move { client.traffic(request).await };
        let query = self.traffic_query(request.clone(), unix_time());
        let limits = &self.limits;
        let limit =
            if query.resolution > RAW_RESOLUTION { limits.history_query_timeout } else { limits.member_query_timeout };
        let (own, others) = tokio::join!(
            self.own_traffic(request.clone()),
            Box::pin(self.others.fan_out_within(limit, self.other_members(), &request, send))
        );
        let mut all = own?;
        let mut first_buckets = BTreeMap::from([(all.origin, all.first_bucket)]);
        let mut parts = Vec::new();
        for (member, response) in others {
            all.members.push(member);
            // The directory may still list a replaced member at the address of its successor. Totals have no origin.
            let is_new = |part: &TrafficResponse| part.origin == 0 || !first_buckets.contains_key(&part.origin);
            if let Some(response) = response.filter(is_new) {
                first_buckets.insert(response.origin, response.first_bucket);
                parts.push(response);
            }
        }
        let length = query.range.until.saturating_sub(Duration::from_secs(query.range.from));
        if !request.totals {
            let replicated =
                move |archive: &Archive, query: &TrafficQuery| archive.replicated_traffic(query, &first_buckets);
            parts.extend(self.evaluate(query, replicated).await?);
        }
        for part in parts {
            all.edges.extend(part.edges);
            all.reporting.extend(part.reporting);
            all.dropped_edges += part.dropped_edges;
            all.seconds = all.seconds.max(part.seconds);
        }
        all.members.sort_by(|left, right| left.name.cmp(&right.name));
        let seconds = if all.seconds > 0.0 { all.seconds } else { length.as_secs_f64() };
        Ok(TrafficResponse { seconds, origin: 0, first_bucket: 0, ..all })
    }

    /// Namespace and name of the workloads behind a service.
    fn workloads_of(&self, host: &str) -> Vec<(String, String)> {
        let services = self.description.services();
        let service = services.iter().find(|service| service.host == host);
        let described = service.into_iter().flat_map(|service| {
            service
                .endpoints
                .iter()
                .map(|endpoint| (service.namespace.clone(), workload_name(&endpoint.workload).to_owned()))
        });
        let by_app = types::names::service_of_host(host);
        let by_app = by_app.map(|(name, namespace)| (namespace.to_owned(), name.to_owned()));
        described.filter(|(_, workload)| !workload.is_empty()).chain(by_app).collect()
    }
}
