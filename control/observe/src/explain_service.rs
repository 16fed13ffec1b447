//! The service `Explain`: collects what all members have observed, and evaluates it with the crate `explain`.
//!
//! - Calls of viewers and editors wait in the queues of the mesh API, and a plan has a time limit.
//! - A response says which calls it may lack. Policies are not suggested from a time range with a gap, unless the
//!   request allows that.
//! - An editor sees only the paths that it could tap: those of its own namespaces.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
    time::{Duration, Instant, UNIX_EPOCH},
};

use compiler::{CompiledMesh, Proxy};
use control::{Caller, MeshApi, Preview};
use futures_util::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use proto::mesh::{
    ApplyResponse, CallsResponse, Edge, ExplainRequest, ExplainResponse, ObserveRequest, PlanRequest, PlanResponse,
    ProxyCalls, ReportedCall, SuggestRequest, SuggestResponse,
    affected_call::Effect,
    explain_server::{Explain, ExplainServer},
    observe_client::ObserveClient,
};
use tonic::{Request, Response, Status};
use types::{Revision, UserRole, names::ClusterName, rfc3339, rounded_duration};

use crate::{
    Observer, calls,
    counts::requests,
    history::{RAW_RESOLUTION, RAW_RETENTION, TRAFFIC_RETENTION},
    last_uses::{PAUSE_SECONDS_MAX, UseTable},
    report::unix_time,
    visibility,
};

/// The most affected calls in a response. The worst come first.
const AFFECTED_CALLS_MAX: usize = 2000;

/// Source: `proto/meshstore/explain.proto`.
#[derive(Clone)]
pub struct ExplainService {
    state: Arc<Observer>,
    api: MeshApi,
}

/// The result of [`Observer::plan_revision`]; `None` if the plan has exceeded its time limit. The plan goes on while
/// nobody waits for it.
pub(crate) type PlannedEffects = Shared<BoxFuture<'static, Option<Vec<Effect>>>>;

/// The proxies and calls of all members.
struct ClusterCalls {
    reported: Vec<ProxyCalls>,
    /// Why some calls may be missing.
    gaps: Vec<String>,
    /// For how long every member has its calls; 0 if one does not respond.
    recorded_seconds: u64,
}

impl Observer {
    /// The gRPC service `Explain`. `request_bytes_max`: that of the mesh API.
    pub fn explain_server(self: &Arc<Self>, api: MeshApi, request_bytes_max: usize) -> ExplainServer<ExplainService> {
        ExplainServer::new(ExplainService { state: Arc::clone(self), api }).max_decoding_message_size(request_bytes_max)
    }
}

#[tonic::async_trait]
impl Explain for ExplainService {
    async fn explain(&self, request: Request<ExplainRequest>) -> Result<Response<ExplainResponse>, Status> {
        let user = control::require_role(&request, UserRole::Viewer)?;
        let call = Box::pin(self.clone().explain_as(user.clone(), request.into_inner()));
        self.api.admit(&user, call).await.map(Response::new)
    }

    async fn plan(&self, request: Request<PlanRequest>) -> Result<Response<PlanResponse>, Status> {
        let author = control::require_role(&request, UserRole::Editor)?;
        let call = Box::pin(self.clone().plan_as(author.clone(), request.into_inner()));
        let response = self.api.admit(&author, call).await?;
        response.result.iter().try_for_each(ApplyResponse::check)?;
        Ok(Response::new(response))
    }

    async fn suggest_policies(&self, request: Request<SuggestRequest>) -> Result<Response<SuggestResponse>, Status> {
        let user = control::require_role(&request, UserRole::Viewer)?;
        user.namespaces().require(&request.get_ref().namespace)?;
        let call = Box::pin(self.clone().suggest_as(user.clone(), request.into_inner()));
        self.api.admit(&user, call).await.map(Response::new)
    }
}

impl ExplainService {
    async fn explain_as(self, user: Caller, request: ExplainRequest) -> Result<ExplainResponse, Status> {
        let compiled = self.api.compiled().await?;
        if !visibility::may_explain(user.namespaces(), &request, &compiled.snapshot) {
            let text = "this login explains only calls within its namespaces: name the caller as NAMESPACE/NAME, and an existing Service";
            return Err(Status::permission_denied(text));
        }
        let (ClusterCalls { reported, .. }, states) = tokio::join!(self.state.all_calls(0), self.state.all_proxies());
        let steps = blocking(move || explain::explain(&compiled, &request, &reported, &states.proxies)).await?;
        Ok(ExplainResponse { steps: steps.map_err(|error| Status::invalid_argument(error.to_string()))? })
    }

    async fn plan_as(self, author: Caller, request: PlanRequest) -> Result<PlanResponse, Status> {
        let seconds = request.seconds;
        let (result, preview) = self.api.preview(author.clone(), request).await?;
        let Some(Preview { before, after, diffs }) = preview else {
            return Ok(PlanResponse { result: Some(result), ..PlanResponse::default() });
        };
        let calls = self.state.all_calls(seconds).await;
        let (mut reported, mut gaps) = self.observed(&author, &before, calls, seconds).await?;
        visibility::calls(author.namespaces(), &mut reported);
        let hidden =
            reported.iter().flat_map(|one| &one.proxy).filter(|proxy| !author.namespaces().contains(&proxy.namespace));
        let hidden: BTreeSet<_> = hidden.map(|proxy| proxy.id.clone()).collect();
        let proxies = count(reported.iter().filter(|proxy| proxy.connected).count());
        let deadline = Instant::now() + self.state.limits.plan_timeout;
        let mut impact = blocking(move || {
            let after = CompiledMesh::new(after, before.trust_domain(), None);
            explain::plan(&before, &after, &reported, &|| Instant::now() > deadline)
        })
        .await?;
        if impact.skipped_proxies > 0 {
            gaps.push(format!("the xDS of {} proxies was not compared within the time limit", impact.skipped_proxies));
        }
        if impact.calls.len() > AFFECTED_CALLS_MAX {
            gaps.push(format!("only {AFFECTED_CALLS_MAX} of {} affected calls are listed", impact.calls.len()));
            impact.calls.truncate(AFFECTED_CALLS_MAX);
        }
        for id in impact.changed_proxies.iter_mut().filter(|id| hidden.contains(*id)) {
            "a proxy of another namespace".clone_into(id);
        }
        let explain::Impact { changed_proxies, calls, replayed, .. } = impact;
        Ok(PlanResponse {
            result: Some(result),
            diffs,
            changed_proxies,
            proxies,
            calls,
            replayed: count(replayed),
            gaps,
        })
    }

    async fn suggest_as(self, user: Caller, request: SuggestRequest) -> Result<SuggestResponse, Status> {
        let compiled = self.api.compiled().await?;
        let mut missing = BTreeSet::from_iter(self.state.merge_last_uses().await);
        let table = self.state.last_uses.lock().table().clone();
        let now = unix_time().as_secs();
        // The traffic history may be older than the table, for example after an upgrade.
        let first_report = table.first_report().into_iter().chain(self.state.archive.first_end()).min();
        let range = range_start(&request, first_report.unwrap_or(now), now)?..now;
        // The query covers one more time bucket, because the other members evaluate its range a little later.
        let seconds = u32::try_from((now - range.start + RAW_RESOLUTION).min(retention(&request))).unwrap_or(u32::MAX);
        let calls = self.state.all_calls(if request.paths { seconds } else { 0 }).await;
        let gaps = gaps_of(&request, &range, &table, calls.recorded_seconds);
        if !gaps.is_empty() && !request.allow_gaps {
            return Err(Status::failed_precondition(format!(
                "the policies could deny calls that were not recorded: {}. Give a shorter --since, or --allow-gaps",
                gaps.join("; ")
            )));
        }
        let (mut reported, others) = self.observed(&user, &compiled, calls, seconds).await?;
        if !request.paths {
            reported.extend(table.into_calls(range.start));
        }
        missing.extend(gaps.into_iter().chain(others));
        let window = format!("From the calls since {}. Rarer ones are missing.", date(range.start));
        let notes: Vec<_> =
            [window].into_iter().chain(missing.iter().map(|gap| format!("Incomplete: {gap}."))).collect();
        Ok(SuggestResponse { yaml: blocking(move || explain::suggest(&compiled, &request, &reported, &notes)).await? })
    }

    /// The calls as `user` may see them, with those of Envoys in the last `seconds`, and why some may be missing.
    async fn observed(
        &self,
        user: &Caller,
        compiled: &Arc<CompiledMesh>,
        ClusterCalls { mut reported, mut gaps, .. }: ClusterCalls,
        seconds: u32,
    ) -> Result<(Vec<ProxyCalls>, Vec<String>), Status> {
        let sees = |namespace: &str| user.sees_requests(namespace, &compiled.snapshot);
        if !sees("") {
            redact_other_namespaces(&mut reported, sees);
        }
        if let envoys @ 1.. = reported.iter().filter(|one| is_envoy(one)).count() {
            gaps.push(format!(
                "{envoys} Envoys report no methods and paths, and no calls outside the service registry"
            ));
        }
        Ok((self.state.with_calls_of_envoys(compiled, reported, seconds).await?, gaps))
    }
}

impl Observer {
    /// Starts a plan that shows what a revision of the history does to the recent calls to `host`.
    /// [`explain::effects_on`] describes `is_for_replies`.
    pub(crate) async fn plan_revision(
        &self,
        revision: i64,
        host: String,
        is_for_replies: bool,
    ) -> Option<PlannedEffects> {
        let (after, before) = self.clients.mesh_api.without_revision(Revision::new(revision)?).await.ok()?;
        let seconds = u32::try_from(RAW_RETENTION).ok()?;
        let reported = self.with_calls_of_envoys(&after, self.all_calls(seconds).await.reported, seconds).await.ok()?;
        let deadline = Instant::now() + self.limits.plan_timeout;
        let plan = tokio::task::spawn_blocking(move || {
            let before = CompiledMesh::new(before, after.trust_domain(), None);
            explain::effects_on(&host, is_for_replies, [&before, &after], reported, &|| Instant::now() > deadline)
        });
        Some(plan.map(|effects| effects.ok().flatten()).boxed().shared())
    }

    async fn with_calls_of_envoys(
        &self,
        compiled: &Arc<CompiledMesh>,
        mut reported: Vec<ProxyCalls>,
        seconds: u32,
    ) -> Result<Vec<ProxyCalls>, Status> {
        if !reported.iter().any(is_envoy) {
            return Ok(reported);
        }
        let traffic = self.all_reports(ObserveRequest { seconds, ..ObserveRequest::default() }).await?;
        let compiled = Arc::clone(compiled);
        blocking(move || {
            add_calls_of_envoys(&compiled, &mut reported, &traffic.edges);
            reported
        })
        .await
    }

    /// The proxies of this member, and their calls of the last `seconds`.
    pub fn own_calls(&self, seconds: u32) -> CallsResponse {
        let connected = self.connected.verified();
        self.calls.lock().query(&connected, seconds.into(), unix_time().as_secs())
    }

    /// The proxies of all members, and their calls of the last `seconds`.
    async fn all_calls(&self, seconds: u32) -> ClusterCalls {
        let send = |mut client: ObserveClient<_>, request| async move { client.calls(request).await };
        let request = ObserveRequest { seconds, ..ObserveRequest::default() };
        let others = Box::pin(self.others.fan_out(self.other_members(), &request, send)).await;
        let others = others.into_iter().map(|(member, response)| (member.name, response.ok_or(member.problem)));
        let own = (self.local_server.server.name.clone(), Ok(self.own_calls(seconds)));
        let mut all = Vec::new();
        let mut gaps = Vec::new();
        let mut shortest = u64::MAX;
        for (member, response) in others.chain([own]) {
            shortest = shortest.min(response.as_ref().map_or(0, |response| response.recorded_seconds));
            match response {
                Ok(CallsResponse { proxies, dropped, recorded_seconds }) => {
                    all.extend(proxies);
                    if recorded_seconds < seconds.into() {
                        gaps.push(format!(
                            "the member {member} has only the calls of the last {}",
                            duration(recorded_seconds)
                        ));
                    }
                    if dropped > 0 {
                        gaps.push(format!(
                            "{dropped} calls were not recorded at the member {member}: too many distinct ones"
                        ));
                    }
                }
                Err(problem) => gaps.push(format!("the member {member} {problem}")),
            }
        }
        ClusterCalls { reported: all, gaps, recorded_seconds: shortest }
    }
}

/// For how many seconds the members keep what a suggestion needs.
fn retention(request: &SuggestRequest) -> u64 {
    if request.paths { calls::RETENTION } else { TRAFFIC_RETENTION.as_secs() }
}

/// From when the calls count for a suggestion. By default that is all that the members remember.
fn range_start(request: &SuggestRequest, first_report: u64, now: u64) -> Result<u64, Status> {
    let retention = retention(request);
    match u64::from(request.seconds) {
        0 => Ok(first_report.clamp(now.saturating_sub(retention), now)),
        seconds if seconds <= retention => Ok(now.saturating_sub(seconds)),
        _ => Err(Status::invalid_argument("--since is at most 720h, and with --paths at most 6h")),
    }
}

/// Why policies from the calls of `range` could deny calls of that time. `paths_seconds`: for how long every member has
/// the paths.
fn gaps_of(request: &SuggestRequest, range: &Range<u64>, table: &UseTable, paths_seconds: u64) -> Vec<String> {
    let mut gaps = Vec::new();
    if let [earlier @ .., last] = table.gaps(range).as_slice() {
        let more = if earlier.is_empty() { "" } else { ", and at earlier times" };
        gaps.push(format!("no member has recorded calls from {} to {}{more}", date(last.start), date(last.end)));
    }
    if request.paths && (range.end - range.start).saturating_sub(paths_seconds) > PAUSE_SECONDS_MAX {
        let known = duration(paths_seconds);
        gaps.push(format!("a member has restarted or does not respond, so only the last {known} have all paths"));
    }
    if !request.paths && table.has_dropped(&request.namespace, range.start) {
        gaps.push("some callers and ports were beyond the limit calls-max or account-calls-max".to_owned());
    }
    gaps
}

/// Removes method, authority and path from the calls that neither come from nor go to a granted namespace.
fn redact_other_namespaces(reported: &mut [ProxyCalls], is_granted: impl Fn(&str) -> bool) {
    let others =
        reported.iter_mut().filter(|one| !one.proxy.as_ref().is_some_and(|proxy| is_granted(&proxy.namespace)));
    for call in others.flat_map(|one| &mut one.calls).filter(|call| call.http) {
        if !visibility::callee_namespace(call).is_some_and(&is_granted) {
            call.method.clear();
            call.authority.clear();
            call.path.clear();
        }
    }
}

fn is_envoy(reported: &ProxyCalls) -> bool {
    reported.proxy.as_ref().is_some_and(|proxy| proxy.envoy)
}

/// Adds the edges of Envoys as calls without details: one for each port that the edge may have used.
fn add_calls_of_envoys(compiled: &CompiledMesh, reported: &mut [ProxyCalls], edges: &[Edge]) {
    let mut envoys = BTreeMap::new();
    for one in reported {
        let Some(proxy) = one.proxy.clone().filter(|proxy| proxy.envoy) else { continue };
        let version = proxy.labels.get("version").cloned().unwrap_or_default();
        let versions: &mut BTreeMap<_, _> =
            envoys.entry((proxy.namespace.clone(), proxy.service_account.clone())).or_default();
        versions.entry((proxy.labels.get("app").cloned(), version)).or_insert((proxy, &mut one.calls));
    }
    for edge in edges {
        let source = edge.source.clone().unwrap_or_default();
        let destination = edge.destination.clone().unwrap_or_default();
        let own = if edge.inbound { &destination } else { &source };
        let traffic = edge.traffic.clone().unwrap_or_default();
        let principal =
            format!("spiffe://{}/ns/{}/sa/{}", compiled.trust_domain(), source.namespace, source.service_account);
        let is_mutual = edge.inbound && edge.mutual_tls;
        let call = ReportedCall {
            inbound: edge.inbound,
            principal: if is_mutual { principal } else { String::new() },
            tls: is_mutual,
            // A reply of the mesh does not say which protocol its call had.
            http: requests(&traffic) > 0 || (traffic.connections == 0 && traffic.replies() > 0),
            rejected: traffic.succeeded + traffic.connections == 0 && traffic.client_errors + traffic.replies() > 0,
            count: requests(&traffic) + traffic.connections + traffic.replies(),
            ..ReportedCall::default()
        };
        let reporters = envoys.get_mut(&(own.namespace.clone(), own.service_account.clone()));
        for (proxy, calls) in reporters.into_iter().flat_map(BTreeMap::values_mut) {
            let Some(host) = compiled.find_host(&destination.service, &proxy.namespace) else { continue };
            if !edge.inbound {
                let clusters = host.ports().into_iter().filter(|(_, protocol)| protocol.is_http() || !call.http);
                let clusters = clusters.map(|(port, _)| ClusterName::Outbound { port, subset: "", host: host.name() });
                calls.extend(clusters.map(|cluster| ReportedCall { cluster: cluster.to_string(), ..call.clone() }));
            } else if compiled.hosts_of(&Proxy::from(proxy.clone())).iter().any(|own| own.name() == host.name()) {
                calls.extend(proxy.inbound.iter().map(|inbound| ReportedCall { port: inbound.port, ..call.clone() }));
            }
        }
    }
}

fn duration(seconds: u64) -> String {
    rounded_duration(Duration::from_secs(seconds))
}

fn date(seconds: u64) -> String {
    rfc3339(UNIX_EPOCH + Duration::from_secs(seconds))
}

fn count(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Status> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(|error| Status::internal(format!("cannot evaluate the calls: {error}")))
}

#[cfg(test)]
mod tests {
    use proto::mesh::ProxyProperties;

    use super::*;

    #[test]
    fn the_default_range_of_a_suggestion_begins_with_the_first_report() {
        const NOW: u64 = 1_800_000_000;
        let age = |seconds, paths, first_report| {
            let request = SuggestRequest { seconds, paths, ..SuggestRequest::default() };
            range_start(&request, first_report, NOW).ok().map(|start| NOW - start)
        };
        assert_eq!([age(0, false, NOW - 9), age(0, false, NOW + 9), age(60, false, NOW)], [9, 0, 60].map(Some));
        assert_eq!([age(0, false, 0), age(0, true, 0)], [30 * 24 * 3600, 6 * 3600].map(Some));
        assert_eq!([age(7 * 3600, true, 0), age(u32::MAX, false, 0)], [None, None]);
    }

    #[test]
    fn the_restart_of_a_member_is_a_gap_only_for_paths() {
        let mut uses = crate::last_uses::LastUses::new(1, 1);
        for minute in 0..=60 {
            uses.record_reporting(minute * 60);
        }
        let gaps = |paths, paths_seconds| {
            let request = SuggestRequest { paths, ..SuggestRequest::default() };
            gaps_of(&request, &(0..3600), uses.table(), paths_seconds).len()
        };
        assert_eq!([gaps(false, 0), gaps(true, 3300), gaps(true, 3299)], [0, 0, 1]);
    }

    #[test]
    fn an_editor_sees_only_the_paths_from_and_to_its_namespaces() {
        for (from, to, expected) in [("shop", "bank", "/a"), ("bank", "shop", "/a"), ("bank", "bank", "")] {
            let cluster = format!("outbound|80||web.{to}.svc.cluster.local");
            let call = ReportedCall { http: true, cluster, path: "/a".to_owned(), ..ReportedCall::default() };
            let proxy = Some(ProxyProperties { namespace: from.to_owned(), ..ProxyProperties::default() });
            let mut reported = [ProxyCalls { proxy, calls: vec![call], connected: true }];
            redact_other_namespaces(&mut reported, |namespace| namespace == "shop");
            assert_eq!(reported[0].calls[0].path, expected, "{from} to {to}");
        }
    }
}
