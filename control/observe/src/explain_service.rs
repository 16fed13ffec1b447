//! The service `Explain`: collects what all members have observed, and evaluates it with the crate `explain`.
//!
//! - Calls of viewers and editors wait in the queues of the mesh API, and a plan has a time limit.
//! - A response says which calls it may lack.
//! - An editor sees only the paths that it could tap: those of its own namespaces.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Instant,
};

use compiler::{CompiledMesh, Proxy};
use control::{Caller, MeshApi, Preview};
use proto::mesh::{
    ApplyResponse, CallsResponse, Edge, ExplainRequest, ExplainResponse, ObserveRequest, PlanRequest, PlanResponse,
    ProxyCalls, ReportedCall, SuggestRequest, SuggestResponse,
    explain_server::{Explain, ExplainServer},
    observe_client::ObserveClient,
};
use tonic::{Request, Response, Status};
use types::{UserRole, names::ClusterName};

use crate::{Observer, counts::requests, report::unix_time, visibility};

/// The most affected calls in a response. The worst come first.
const AFFECTED_CALLS_MAX: usize = 2000;

/// Source: `proto/meshstore/explain.proto`.
#[derive(Clone)]
pub struct ExplainService {
    state: Arc<Observer>,
    api: MeshApi,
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
        let ((reported, _), states) = tokio::join!(self.state.all_calls(0), self.state.all_proxies());
        let steps = blocking(move || explain::explain(&compiled, &request, &reported, &states.proxies)).await?;
        Ok(ExplainResponse { steps: steps.map_err(|error| Status::invalid_argument(error.to_string()))? })
    }

    async fn plan_as(self, author: Caller, request: PlanRequest) -> Result<PlanResponse, Status> {
        let seconds = request.seconds;
        let (result, preview) = self.api.preview(author.clone(), request).await?;
        let Some(Preview { before, after, diffs }) = preview else {
            return Ok(PlanResponse { result: Some(result), ..PlanResponse::default() });
        };
        let (mut reported, mut gaps) = self.observed(&author, &before, seconds).await?;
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
        let (reported, gaps) = self.observed(&user, &compiled, request.seconds).await?;
        let window = format!(
            "From the calls of the last {}. Rarer ones, such as those of a nightly job, are missing.",
            duration(request.seconds.into())
        );
        let notes: Vec<_> = [window].into_iter().chain(gaps.iter().map(|gap| format!("Incomplete: {gap}."))).collect();
        Ok(SuggestResponse { yaml: blocking(move || explain::suggest(&compiled, &request, &reported, &notes)).await? })
    }

    /// The calls of the whole cluster as `user` may see them, and why some may be missing.
    async fn observed(
        &self,
        user: &Caller,
        compiled: &Arc<CompiledMesh>,
        seconds: u32,
    ) -> Result<(Vec<ProxyCalls>, Vec<String>), Status> {
        let (mut reported, mut gaps) = self.state.all_calls(seconds).await;
        let sees = |namespace: &str| user.sees_requests(namespace, &compiled.snapshot);
        if !sees("") {
            redact_other_namespaces(&mut reported, sees);
        }
        let envoys = reported.iter().filter(|one| one.proxy.as_ref().is_some_and(|proxy| proxy.envoy)).count();
        if envoys == 0 {
            return Ok((reported, gaps));
        }
        gaps.push(format!("{envoys} Envoys report no methods and paths, and no calls outside the service registry"));
        let traffic = self.state.all_reports(ObserveRequest { seconds, ..ObserveRequest::default() }).await?;
        let compiled = Arc::clone(compiled);
        blocking(move || {
            add_calls_of_envoys(&compiled, &mut reported, &traffic.edges);
            (reported, gaps)
        })
        .await
    }
}

impl Observer {
    /// The proxies of this member, and their calls of the last `seconds`.
    pub fn own_calls(&self, seconds: u32) -> CallsResponse {
        let connected = self.connected.verified();
        self.calls.lock().query(&connected, seconds.into(), unix_time().as_secs())
    }

    /// The proxies and calls of all members, and why some may be missing.
    async fn all_calls(&self, seconds: u32) -> (Vec<ProxyCalls>, Vec<String>) {
        let send = |mut client: ObserveClient<_>, request| async move { client.calls(request).await };
        let request = ObserveRequest { seconds, ..ObserveRequest::default() };
        let others = Box::pin(self.others.fan_out(self.other_members(), &request, send)).await;
        let others = others.into_iter().map(|(member, response)| (member.name, response.ok_or(member.problem)));
        let own = (self.local_server.server.name.clone(), Ok(self.own_calls(seconds)));
        let mut all = Vec::new();
        let mut gaps = Vec::new();
        for (member, response) in others.chain([own]) {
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
        (all, gaps)
    }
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
    if seconds < 120 { format!("{seconds} s") } else { format!("{} min", seconds / 60) }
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
