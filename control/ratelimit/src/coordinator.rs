//! The coordinator, which grants the tokens of global buckets, and the forwarding of calls to it.
//!
//! - It holds a lock, and publishes its address. Its writes are fenced, so a deposed coordinator grants no token that needs one.
//! - It grants in batches: all calls that wait share one write, if they need any.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use client::{Client, ClientError, Comparison, Get, Op};
use config::{CompiledMesh, Snapshot};
use net::Connector;
use parking_lot::Mutex;
use proto::ratelimit::{
    LeaseTokensRequest, LeaseTokensResponse, TokenLease, TokenRequest, rate_limits_client::RateLimitsClient,
};
use tls::{Credentials, ExpectedPeer};
use tokio::{
    sync::{Notify, mpsc, oneshot, watch},
    time::{interval, timeout},
};
use tonic::{
    Status,
    transport::{Channel, Endpoint},
};
use types::{SpiffeId, rate::unix_micros};

use crate::{
    Limits,
    limit::{LimitId, any_is_global},
    reservations::{PREFIX, Reservations},
    scan,
};

const LOCK: &str = "/mesh/rate-limits-member";
const ADDRESS_KEY: &str = "/mesh/rate-limits-address";
/// Another member takes over this long after the coordinator has failed.
const LOCK_TTL: Duration = Duration::from_secs(3);
/// The calls that wait, and those of one batch.
const QUEUE_MAX: usize = 1_024;
const BATCH_MAX: usize = 32;
/// The operations of one transaction.
const WRITES_MAX: usize = 1_000;
const PRUNE_INTERVAL: Duration = Duration::from_mins(1);
/// Shorter than the proxy's timeout, so that the proxy receives the error.
const CALL_TIMEOUT: Duration = Duration::from_millis(800);

type Call = (LeaseTokensRequest, oneshot::Sender<LeaseTokensResponse>);

pub(crate) struct Coordinator {
    store: Client,
    configuration: watch::Receiver<Option<Arc<CompiledMesh>>>,
    own_address: String,
    connector: Connector,
    limits: Limits,
    /// Open while this member is the coordinator.
    calls: Mutex<Option<mpsc::Sender<Call>>>,
    /// Notified when the buckets are stored, after `calls` was closed.
    handed_over: Notify,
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
            calls: Mutex::default(),
            handed_over: Notify::new(),
            remote: Mutex::default(),
        }
    }

    /// Takes tokens here, or with `may_forward` at the member that is the coordinator.
    pub(crate) async fn lease(
        &self,
        request: LeaseTokensRequest,
        may_forward: bool,
    ) -> Result<LeaseTokensResponse, Status> {
        let calls = self.calls.lock().clone().filter(|calls| !calls.is_closed());
        let leased = async {
            match calls {
                Some(calls) => {
                    let (response, granted) = oneshot::channel();
                    calls
                        .try_send((request, response))
                        .map_err(|_| Status::unavailable("the coordinator is overloaded"))?;
                    granted.await.map_err(|_| no_coordinator())
                }
                None if may_forward => {
                    Ok(RateLimitsClient::new(self.channel().await?).lease_tokens(request).await?.into_inner())
                }
                None => Err(no_coordinator()),
            }
        };
        timeout(CALL_TIMEOUT, leased).await.unwrap_or_else(|_| Err(no_coordinator()))
    }

    /// The connection to the member whose address is published. The address is read from the local replica of the store.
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
        self.store.run_as_leader(LOCK, LOCK_TTL, needed, |fence| self.coordinate(fence)).await;
    }

    /// If this member is the coordinator, it stops granting tokens and stores its buckets. It keeps the lock.
    pub(crate) async fn hand_over(&self) {
        let is_coordinator = self.calls.lock().take().is_some_and(|calls| !calls.is_closed());
        if is_coordinator {
            self.handed_over.notified().await;
        }
    }

    async fn coordinate(&self, fence: Comparison) -> Result<(), ClientError> {
        let now = || unix_micros(SystemTime::now());
        let mut reservations = Reservations::new(now(), self.limits.buckets_max);
        scan(&self.store, PREFIX.to_owned(), format!("{PREFIX}\u{7f}"), |key, value| reservations.load(key, value))
            .await?;
        self.store.write_fenced(&fence, vec![Op::put(ADDRESS_KEY, self.own_address.clone())]).await?;
        let (sender, mut calls) = mpsc::channel(QUEUE_MAX);
        *self.calls.lock() = Some(sender);
        tracing::info!("this member coordinates the global rate limits");
        let mut pruning = interval(PRUNE_INTERVAL);
        loop {
            let mut batch: Vec<Call> = Vec::new();
            let is_pruning = tokio::select! {
                _ = calls.recv_many(&mut batch, BATCH_MAX) => false,
                _ = pruning.tick() => true,
            };
            if !is_pruning && batch.is_empty() {
                // `hand_over` has closed the queue.
                break;
            }
            let Some(compiled) = self.configuration.borrow().clone() else { return Ok(()) };
            let snapshot = &compiled.snapshot;
            if is_pruning {
                reservations.prune(now(), |id| LimitId::parse(id).is_some_and(|limit| limit.exists(snapshot)));
            }
            // The tokens of a cancelled call would be lost.
            batch.retain(|(_, response)| !response.is_closed());
            let mut responses = Vec::new();
            for (request, response) in batch {
                let leases = request.buckets.iter().map(|one| grant(&mut reservations, one, snapshot, now())).collect();
                responses.push((response, LeaseTokensResponse { leases }));
            }
            for writes in reservations.take_unsaved().chunks(WRITES_MAX) {
                self.store.write_fenced(&fence, writes.to_vec()).await?;
            }
            for (response, leases) in responses {
                let _cancelled = response.send(leases);
            }
            if is_pruning && !any_is_global(snapshot) {
                return Ok(());
            }
        }
        let exact: Vec<_> = reservations.hand_over(now()).into_iter().map(|(key, value)| Op::put(key, value)).collect();
        for writes in exact.chunks(WRITES_MAX) {
            self.store.write_fenced(&fence, writes.to_vec()).await?;
        }
        self.handed_over.notify_one();
        // Returning would campaign again. The member is about to resign, which drops this future.
        std::future::pending().await
    }
}

fn grant(reservations: &mut Reservations, request: &TokenRequest, snapshot: &Snapshot, now: u64) -> TokenLease {
    match LimitId::parse(&request.limit).and_then(|limit| limit.bucket(request, snapshot)) {
        Some(bucket) => reservations.grant(bucket, request, now),
        None => TokenLease { error: "the configuration has no such global limit".to_owned(), ..TokenLease::default() },
    }
}

fn no_coordinator() -> Status {
    Status::unavailable(
        "no member coordinates the global rate limits now: the cluster may be failing over, or have no quorum",
    )
}
