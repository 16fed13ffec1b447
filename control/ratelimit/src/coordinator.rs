//! The coordinator, which grants the tokens of global buckets, and the forwarding of calls to it.
//!
//! - It holds a lock, and publishes its address. Its writes are fenced, so a deposed coordinator overwrites no bucket.

use std::{
    sync::{Arc, Weak},
    time::{Duration, SystemTime},
};

use client::{Client, ClientError, Comparison, Get, Op};
use compiler::{CompiledMesh, Snapshot};
use net::Connector;
use parking_lot::Mutex;
use proto::ratelimit::{
    LeaseTokensRequest, LeaseTokensResponse, TokenLease, TokenRequest, rate_limits_client::RateLimitsClient,
};
use tls::{Credentials, ExpectedPeer};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tonic::{
    Status,
    transport::{Channel, Endpoint},
};
use types::{SpiffeId, unix_micros};

use crate::{
    Limits,
    buckets::{GlobalBuckets, PREFIX, SAVE_INTERVAL},
    limit::{LimitId, any_is_global},
    scan,
};

const LOCK: &str = "/mesh/rate-limits-member";
const ADDRESS_KEY: &str = "/mesh/rate-limits-address";
/// Another member takes over this long after the coordinator has failed.
const LOCK_TTL: Duration = Duration::from_secs(3);
/// The operations of one transaction.
const WRITES_MAX: usize = 1_000;
const PRUNE_INTERVAL: Duration = Duration::from_mins(1);
/// The timeout of a call to the coordinator. It is shorter than the proxy's timeout, so that the proxy receives the
/// error.
const CALL_TIMEOUT: Duration = Duration::from_millis(800);

pub(crate) struct Coordinator {
    store: Client,
    configuration: watch::Receiver<Option<Arc<CompiledMesh>>>,
    own_address: String,
    connector: Connector,
    limits: Limits,
    /// The global buckets, which exist only while this member is the coordinator.
    buckets: Mutex<Weak<Mutex<GlobalBuckets>>>,
    /// The last connection to another member, with its address.
    remote: Mutex<Option<(String, Channel)>>,
}

impl Coordinator {
    pub(crate) fn new(
        store: Client,
        configuration: watch::Receiver<Option<Arc<CompiledMesh>>>,
        own_address: String,
        credentials: &Credentials,
        limits: Limits,
    ) -> Self {
        let server = SpiffeId::server(credentials.trust_domain());
        let connector = Connector::mesh(credentials, ExpectedPeer::OneOf(vec![server]));
        Self {
            store,
            configuration,
            own_address,
            connector,
            limits,
            buckets: Mutex::default(),
            remote: Mutex::default(),
        }
    }

    /// Takes tokens here, or with `may_forward` at the member that is the coordinator.
    pub(crate) async fn lease(
        &self,
        request: LeaseTokensRequest,
        may_forward: bool,
    ) -> Result<LeaseTokensResponse, Status> {
        let buckets = self.buckets.lock().upgrade();
        if let Some((buckets, compiled)) = buckets.zip(self.configuration.borrow().clone()) {
            let mut buckets = buckets.lock();
            let leases = request.buckets.iter().map(|one| grant(&mut buckets, one, request.proxy, &compiled.snapshot));
            return Ok(LeaseTokensResponse { leases: leases.collect() });
        }
        if !may_forward {
            return Err(no_coordinator());
        }
        let forwarded =
            async { Ok(RateLimitsClient::new(self.channel().await?).lease_tokens(request).await?.into_inner()) };
        timeout(CALL_TIMEOUT, forwarded).await.unwrap_or_else(|_| Err(no_coordinator()))
    }

    /// The connection to the member whose address is published. The address is read from the local replica of the
    /// store.
    async fn channel(&self) -> Result<Channel, Status> {
        let found = self.store.get(Get { serializable: true, ..Get::key(ADDRESS_KEY) }).await;
        let address = found.ok().and_then(|found| String::from_utf8(found.kvs.first()?.value.to_vec()).ok());
        let address = address.filter(|address| *address != self.own_address).ok_or_else(no_coordinator)?;
        let mut remote = self.remote.lock();
        if let Some((_, channel)) = remote.as_ref().filter(|(known, _)| *known == address) {
            return Ok(channel.clone());
        }
        let endpoint = Endpoint::from_shared(format!("https://{address}")).map_err(|_| no_coordinator())?;
        // Keepalive closes the connection to a dead host, so that the next call reconnects.
        let endpoint =
            endpoint.http2_keep_alive_interval(LOCK_TTL).keep_alive_timeout(LOCK_TTL).connect_timeout(LOCK_TTL);
        let channel = endpoint.connect_with_connector_lazy(self.connector.clone());
        *remote = Some((address, channel.clone()));
        Ok(channel)
    }

    /// Campaigns while the configuration has a global limit. Never returns.
    pub(crate) async fn run(&self) {
        let needed = || {
            let mut configuration = self.configuration.clone();
            async move {
                let has_limit = |compiled: &Option<Arc<CompiledMesh>>| {
                    compiled.as_ref().is_some_and(|one| any_is_global(&one.snapshot))
                };
                if configuration.wait_for(has_limit).await.is_err() {
                    // The member is stopping.
                    std::future::pending::<()>().await;
                }
            }
        };
        self.store.run_as_leader(LOCK, LOCK_TTL, needed, |tenure| self.coordinate(tenure.fence)).await;
    }

    /// Loads the buckets, and stores their changes until no limit is global.
    async fn coordinate(&self, fence: Comparison) -> Result<(), ClientError> {
        let mut buckets = GlobalBuckets::new(self.limits.buckets_max);
        scan(&self.store, PREFIX.to_owned(), format!("{PREFIX}\u{7f}"), |key, value| buckets.load(key, value, now()))
            .await?;
        self.store.write_fenced(&fence, vec![Op::put(ADDRESS_KEY, self.own_address.clone())]).await?;
        let buckets = Arc::new(Mutex::new(buckets));
        *self.buckets.lock() = Arc::downgrade(&buckets);
        tracing::info!("this member coordinates the global rate limits");
        let mut pruned_at = Instant::now();
        loop {
            sleep(SAVE_INTERVAL).await;
            let Some(compiled) = self.configuration.borrow().clone() else { return Ok(()) };
            let snapshot = &compiled.snapshot;
            let mut writes = Vec::new();
            let is_pruning = pruned_at.elapsed() >= PRUNE_INTERVAL;
            if is_pruning {
                pruned_at = Instant::now();
                let exists = |id: &str| LimitId::parse(id).is_some_and(|limit| limit.exists(snapshot));
                writes.extend(buckets.lock().prune(now(), exists).into_iter().map(Op::delete));
            }
            writes.extend(buckets.lock().take_unsaved(now()).into_iter().map(|(key, value)| Op::put(key, value)));
            for writes in writes.chunks(WRITES_MAX) {
                self.store.write_fenced(&fence, writes.to_vec()).await?;
            }
            if is_pruning && !any_is_global(snapshot) {
                return Ok(());
            }
        }
    }
}

fn now() -> u64 {
    unix_micros(SystemTime::now())
}

fn grant(buckets: &mut GlobalBuckets, request: &TokenRequest, proxy: u64, snapshot: &Snapshot) -> TokenLease {
    match LimitId::parse(&request.limit).and_then(|limit| limit.bucket(request, snapshot)) {
        Some(bucket) => buckets.grant(bucket, request, proxy, now()),
        None => TokenLease { error: "the configuration has no such global limit".to_owned(), ..TokenLease::default() },
    }
}

fn no_coordinator() -> Status {
    Status::unavailable(
        "no member coordinates the global rate limits now: the cluster may be failing over, or have no quorum",
    )
}
