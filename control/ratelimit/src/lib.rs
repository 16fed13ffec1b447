//! Global rate limits, quotas and API products, in the control plane.
//!
//! Owns: the global buckets, on one member at a time; the keys below `/mesh/rate-limits` and `/mesh/api-usage/`.
//! In:   the configuration; requests for tokens and reports of usage, from proxies.
//! Out:  two gRPC services of the control plane port.
//!
//! - Every member serves its own proxies, and forwards their requests for tokens to the `coordinator`.
//! - Only a proxy that enforces a limit gets its tokens. Its labels and role are those verified for its xDS stream.
//! - Besides these, [`AuthzCacheService`] caches the responses of external authorization providers.

mod authz_cache;
mod buckets;
mod coordinator;
mod granted;
mod limit;
mod usage;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use client::Client;
use compiler::{CompiledMesh, NodeType, namespace_trust::has_untrusted_gateways};
use control::{ConnectedProxies, caller};
use limiter::LEASES_PER_CALL_MAX;
use parking_lot::Mutex;
use proto::ratelimit::{
    GetUsageRequest, GetUsageResponse, LeaseTokensRequest, LeaseTokensResponse, ReportUsageRequest,
    ReportUsageResponse, TokenLease,
    rate_limits_server::{self, RateLimitsServer},
};
use resources::kinds::editor_grant::EditorGrant;
use tasks::TaskGroup;
use tls::Credentials;
use tokio::sync::watch;
use tonic::{Request, Response, Status};
use types::{RateLimiter, SYSTEM_NAMESPACE, SpiffeId};

pub use self::{authz_cache::AuthzCacheService, usage::read_usage};
use self::{coordinator::Coordinator, granted::GrantedTokens, limit::LimitId};

/// Maximum size of a request to any of the services.
const MESSAGE_BYTES_MAX: usize = 256 << 10;
/// The identities whose reports are counted against their limit.
const REPORTERS_MAX: usize = 10_000;
/// How many times the usage of an editor's gateway counts against that limit.
const EDITOR_COST: u64 = 16;

types::limits! {
    /// The limits of one member.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct Limits {
        /// Buckets of one rate limit. Beyond that, the least used are evicted.
        pub buckets_max: usize = 50_000,
        /// How long the usage of APIs is kept.
        pub api_usage_retention: Duration = Duration::from_hours(93 * 24),
        /// Bytes of API usage that the gateways of one service account store in an hour; a sixteenth in a namespace
        /// with editors. More is delayed.
        pub account_usage_bytes_max: u64 = 256 << 20,
        /// Bytes of cached responses of external authorization providers. Beyond that, new ones are not cached.
        pub ext_authz_cache_bytes_max: u64 = 256 << 20,
        /// Bytes of those responses for one service account. Beyond that, its least used ones are evicted.
        pub account_ext_authz_cache_bytes_max: u64 = 32 << 20,
    }
}

/// What a member needs for rate limits.
pub struct Config {
    /// The store.
    pub store: Client,
    /// The proxies of this member, and their configuration.
    pub connected: ConnectedProxies,
    /// Where other members reach this one's control plane port.
    pub address: String,
    /// Authenticates this member to the coordinator.
    pub credentials: Credentials,
    /// The limits.
    pub limits: Limits,
}

/// The service of one member. Clones share their state.
#[derive(Clone)]
pub struct RateLimitService(Arc<MemberState>);

struct MemberState {
    store: Client,
    connected: ConnectedProxies,
    configuration: watch::Receiver<Option<Arc<CompiledMesh>>>,
    limits: Limits,
    coordinator: Coordinator,
    report_rate_limiter: Mutex<RateLimiter<SpiffeId>>,
    granted: GrantedTokens,
}

impl RateLimitService {
    /// Starts its tasks. Nothing is written to the store until a global limit or an API product exists.
    pub fn start(config: Config, tasks: &TaskGroup) -> Self {
        let Config { store, connected, address, credentials, limits } = config;
        let configuration = connected.configuration();
        let rate_limiter = RateLimiter::new(limits.account_usage_bytes_max, Duration::from_hours(1), REPORTERS_MAX);
        let state = Arc::new(MemberState {
            coordinator: Coordinator::new(store.clone(), configuration.clone(), address, &credentials, limits),
            store,
            connected,
            configuration,
            limits,
            report_rate_limiter: Mutex::new(rate_limiter),
            granted: GrantedTokens::new(limits.buckets_max),
        });
        let for_tasks = state.clone();
        tasks.spawn_restarting("rate-limits", move || for_tasks.clone().run());
        Self(state)
    }

    /// The service for our proxies and for users.
    pub fn server(&self) -> RateLimitsServer<Self> {
        RateLimitsServer::new(self.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }
}

impl MemberState {
    async fn run(self: Arc<Self>) {
        tokio::join!(self.coordinator.run(), usage::expire(&self.store, self.limits.api_usage_retention),);
    }

    fn compiled(&self) -> Result<Arc<CompiledMesh>, Status> {
        self.configuration.borrow().clone().ok_or_else(|| Status::unavailable("this member is starting"))
    }

    /// Whether the caller may take tokens of this limit.
    fn enforces(&self, caller: &SpiffeId, limit: &LimitId<'_>, compiled: &CompiledMesh) -> bool {
        match limit.rate_limit(&compiled.snapshot) {
            Some(stored) => self.connected.any(caller, |proxy| compiled.enforces(proxy, stored)),
            None => limit.is_of_product() && self.is_gateway(caller) && is_trusted(caller, limit.namespace, compiled),
        }
    }

    fn is_gateway(&self, caller: &SpiffeId) -> bool {
        self.connected.any(caller, |proxy| proxy.node_type == NodeType::Gateway)
    }
}

/// Whether a gateway may charge the API clients of a namespace. An editor can run a gateway, and must not exhaust the
/// quotas of others.
fn is_trusted(gateway: &SpiffeId, namespace: &str, compiled: &CompiledMesh) -> bool {
    gateway.service_account().is_some_and(|(own, _)| own.as_str() == namespace) || !has_editors(gateway, compiled)
}

/// The users of a Kubernetes namespace count as its editors.
fn has_editors(workload: &SpiffeId, compiled: &CompiledMesh) -> bool {
    let snapshot = &compiled.snapshot;
    workload.service_account().is_none_or(|(own, _)| {
        snapshot.all_in::<EditorGrant>(own.as_str()).next().is_some() || has_untrusted_gateways(snapshot, own.as_str())
    })
}

#[tonic::async_trait]
impl rate_limits_server::RateLimits for RateLimitService {
    async fn lease_tokens(
        &self,
        request: Request<LeaseTokensRequest>,
    ) -> Result<Response<LeaseTokensResponse>, Status> {
        let caller = caller(&request)?;
        let request = request.into_inner();
        if request.buckets.len() > LEASES_PER_CALL_MAX {
            return Err(Status::invalid_argument(format!("a call has at most {LEASES_PER_CALL_MAX} buckets")));
        }
        if caller.has_service_account(SYSTEM_NAMESPACE, "server") {
            return self.0.coordinator.lease(request, false).await.map(Response::new);
        }
        let compiled = self.0.compiled()?;
        let mut allowed = LeaseTokensRequest { buckets: Vec::new(), proxy: request.proxy };
        let mut is_allowed = Vec::new();
        for bucket in request.buckets {
            let may_take =
                LimitId::parse(&bucket.limit).is_some_and(|limit| self.0.enforces(&caller, &limit, &compiled));
            is_allowed.push(may_take);
            allowed.buckets.extend(may_take.then_some(bucket));
        }
        let keys: Vec<_> =
            allowed.buckets.iter_mut().map(|bucket| self.0.granted.cap_return(&caller, bucket)).collect();
        let granted =
            if allowed.buckets.is_empty() { Vec::new() } else { self.0.coordinator.lease(allowed, true).await?.leases };
        keys.into_iter().zip(&granted).for_each(|(key, lease)| self.0.granted.add(key, lease));
        let mut granted = granted.into_iter();
        let error =
            "this proxy does not enforce the limit, or is a gateway that the product's namespace does not trust";
        let rejected = || TokenLease { error: error.to_owned(), ..TokenLease::default() };
        let lease = |is_allowed: bool| is_allowed.then(|| granted.next()).flatten().unwrap_or_else(rejected);
        Ok(Response::new(LeaseTokensResponse { leases: is_allowed.into_iter().map(lease).collect() }))
    }

    async fn report_usage(
        &self,
        request: Request<ReportUsageRequest>,
    ) -> Result<Response<ReportUsageResponse>, Status> {
        let caller = caller(&request)?;
        let mut report = request.into_inner();
        let bytes = usage::validate(&mut report)?;
        if !self.0.is_gateway(&caller) {
            return Err(Status::failed_precondition(format!(
                "no gateway of {caller} gets its configuration from this member"
            )));
        }
        let compiled = self.0.compiled()?;
        report.usage.retain(|row| is_trusted(&caller, &row.namespace, &compiled));
        let cost = if has_editors(&caller, &compiled) { bytes * EDITOR_COST } else { bytes };
        let within_limit = self.0.report_rate_limiter.lock().take(&caller, cost, Instant::now());
        within_limit
            .map_err(|_| Status::resource_exhausted("the server's limit account-usage-bytes-max is reached"))?;
        usage::write(&self.0.store, report).await?;
        Ok(Response::new(ReportUsageResponse {}))
    }

    async fn get_usage(&self, request: Request<GetUsageRequest>) -> Result<Response<GetUsageResponse>, Status> {
        read_usage(&self.0.store, request.get_ref(), caller(&request)?.namespaces()).await.map(Response::new)
    }
}

/// Calls `visit` with each key and value of a range, as they were at one revision.
async fn scan(
    store: &Client,
    start: String,
    end: String,
    mut visit: impl FnMut(&str, &[u8]),
) -> Result<(), client::ClientError> {
    const PAGE_KEYS: u32 = 5_000;
    let mut start = start.into_bytes();
    let mut revision = None;
    loop {
        let range = types::KeyRange::Between(start.into(), end.clone().into());
        let page = store.get(client::Get { limit: Some(PAGE_KEYS), revision, ..client::Get::new(range) }).await?;
        revision.get_or_insert(page.revision);
        page.kvs.iter().for_each(|kv| visit(&String::from_utf8_lossy(&kv.key), &kv.value));
        let Some(last) = page.kvs.last().filter(|_| page.more) else { return Ok(()) };
        start = [&last.key[..], b"\0"].concat();
    }
}
