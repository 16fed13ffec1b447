//! The ADS client: receives the configuration from the control plane and applies it.
//!
//! Owns: the delta ADS stream, the accepted resources, the current snapshot, and the on-disk cache.
//! In:   resources from the control plane, or from disk at start.
//! Out:  a snapshot for `http` and `tcp`, listeners for `listener`, and an ACK or NACK for each response.
//!
//! - Resources of one response are accepted one by one: an invalid one is rejected (NACK) by name, and the valid ones
//!   apply. The same holds for the virtual hosts of a route table.
//! - While routes or listeners wait for the first DNS lookup of a cluster, the ACK of the last such response waits too.
//!   The control plane cannot see that lookup, and would report the change as live. A further response with routes or
//!   listeners releases the waiting ACK, so the earlier change can then count as live too soon.
//! - A response that arrives in [`parts`] is applied and acknowledged once, after its last part.
//! - Applying a change reads no file, because a read can block forever: see [`crate::tls_files`].
//! - A resource that arrives again unchanged changes nothing; connections stay open.
//! - Without the control plane, the last accepted configuration stays active, also after a restart. A host that is not
//!   loaded yet then comes from the [`standby`] configuration.

mod disk;
mod parts;
#[cfg(test)]
mod release_tests;
mod resources;
mod session;
mod standby;

use std::{collections::BTreeSet, net::SocketAddr, pin::pin, sync::Arc, time::Instant};

use agent::{Config, ProblemSource, Role, ServerConnections, StateDir, TrustStore};
use futures_util::future::OptionFuture;
use tasks::TaskGroup;
use telemetry::SharedFlag;
use tokio::{sync::watch, time::sleep_until};
use tokio_util::sync::CancellationToken;
use xds::{EXTERNAL_CAS_SECRET, SecretContent};

use crate::{
    listener::Listeners,
    snapshot::{ResourceError, ResourceType, SnapshotBuilder},
    worker::{ProxyShared, Workers},
};

pub(crate) use resources::{NamedResource, Resources};

/// The xDS client. Nothing else changes the active configuration.
pub(crate) struct Client {
    config: Config,
    builder: SnapshotBuilder,
    pub(crate) resources: Resources,
    listeners: Listeners,
    workers: Arc<Workers>,
    shared: Arc<ProxyShared>,
    trust_store: TrustStore,
    ready: Arc<SharedFlag>,
    open: watch::Sender<BTreeSet<SocketAddr>>,
    /// Whether routes or listeners wait for the first DNS lookup of a cluster.
    awaits_dns: watch::Sender<bool>,
    /// When to apply the configuration again without a message from the control plane.
    reapply_at: Option<Instant>,
    /// Whether it was logged that no Service uses a port.
    was_unselected: bool,
    /// When it is cancelled, the listeners close. Updates still apply to the open connections.
    pub(crate) draining: CancellationToken,
    is_draining: bool,
    /// Whether the proxy has ever been ready. It becomes ready only once, so that an update cannot make a stopping
    /// proxy ready again.
    was_ready: bool,
}

impl Client {
    pub(crate) fn new(
        config: Config,
        builder: SnapshotBuilder,
        listeners: Listeners,
        workers: Arc<Workers>,
        shared: Arc<ProxyShared>,
        trust_store: TrustStore,
        ready: Arc<SharedFlag>,
    ) -> Self {
        Self {
            config,
            builder,
            resources: Resources::default(),
            listeners,
            workers,
            shared,
            trust_store,
            ready,
            open: watch::Sender::default(),
            awaits_dns: watch::Sender::default(),
            reapply_at: None,
            was_unselected: false,
            draining: CancellationToken::new(),
            is_draining: false,
            was_ready: false,
        }
    }

    /// The addresses of the open listeners.
    pub(crate) fn open_listeners(&self) -> watch::Receiver<BTreeSet<SocketAddr>> {
        self.open.subscribe()
    }

    /// Serves the configuration on disk until the control plane sends a newer one.
    pub(crate) fn restore(&mut self, dir: &StateDir) {
        let saved = match disk::load(dir) {
            Ok(saved) => saved,
            Err(error) => {
                return tracing::warn!(%error, "cannot read the saved configuration, waiting for the control plane");
            }
        };
        if saved.is_empty() {
            return;
        }
        // The roots are restored from their own file, and sent again.
        for resource in saved.into_iter().filter(|resource| !resource.is_roots()) {
            let name = resource.name.clone();
            if let Err(error) = self.accept(resource) {
                tracing::warn!(resource = name, %error, "saved resource rejected");
            }
        }
        self.apply();
        tracing::info!("serving the saved configuration");
    }

    /// Starts the tasks that keep what the proxy needs without a server: its saved and its standby configuration.
    pub(crate) fn spawn_caches(&self, dir: &StateDir, connections: ServerConnections, tasks: &TaskGroup) {
        let stop = || tasks.stop_token().clone();
        tasks.spawn_graceful("configuration-cache", disk::persist(dir.clone(), self.resources.clone(), stop()));
        let standby = standby::run(self.shared.clone(), self.config.clone(), connections, dir.clone(), stop());
        tasks.spawn_graceful("standby-configuration", standby);
    }

    /// Applies the control plane's updates until `stop`.
    pub(crate) async fn run(mut self, mut connections: ServerConnections, stop: CancellationToken) {
        while let Some(connection) = self.apply_while(connections.next(), &stop).await {
            let result = session::run(&mut self, &connection, &stop).await;
            self.shared.telemetry.proxy_stats.xds_connected.set(false);
            self.shared.awaited_hosts.expect_response();
            match result {
                Ok(()) => break,
                // The agent logs why it has disconnected from the control plane.
                Err(session::SessionError::Lost) => {}
                Err(_) if connection.has_expired() => {}
                Err(error) => tracing::warn!(%error, "xDS stream closed, serving the last configuration"),
            }
            connection.lost.cancel();
        }
    }

    /// Waits for `work`, and applies the configuration whenever it is due meanwhile. `None` after `stop`.
    async fn apply_while<T>(&mut self, work: impl Future<Output = T>, stop: &CancellationToken) -> Option<T> {
        let mut work = pin!(work);
        let endpoints_changed = self.builder.endpoints_changed();
        loop {
            tokio::select! {
                () = stop.cancelled() => return None,
                done = &mut work => return Some(done),
                () = self.draining.cancelled(), if !self.is_draining => {
                    self.is_draining = true;
                    self.listeners.close();
                }
                () = endpoints_changed.notified() => self.builder.mark_dns_clusters(),
                () = self.shared.awaited_hosts.overdue_added.notified() => {
                    if !self.load_from_standby() {
                        continue;
                    }
                }
                () = self.listeners.ca_files_changed() => {}
                Some(()) = self.listeners.application_listens() => {}
                Some(()) = OptionFuture::from(self.reapply_at.map(|at| sleep_until(at.into()))) => {}
            }
            self.apply();
        }
    }

    /// Loads the hosts for which the control plane has not responded in time. Returns whether that has added a
    /// resource.
    fn load_from_standby(&mut self) -> bool {
        let shared = self.shared.clone();
        let mut is_changed = false;
        for host in shared.awaited_hosts.take_overdue() {
            // Only an xDS stream evicts hosts, so an outage needs a limit of its own.
            if self.builder.hosts.count() >= 2 * shared.limits.loaded_hosts_max {
                break;
            }
            let Some(content) = shared.awaited_hosts.standby.lock().open(&host) else { continue };
            // The standby configuration only adds missing resources, because those from xDS are at least as new.
            let is_missing = |resource: &NamedResource| !self.resources.has(resource.resource_type, &resource.name);
            let missing: Vec<_> = standby::resources(&host, content).filter(is_missing).collect();
            if !missing.is_empty() {
                tracing::info!(%host, "no server responds, using the standby configuration of a host");
            }
            for resource in missing {
                match self.accept(resource) {
                    Ok(()) | Err(ResourceError::Partial(_)) => is_changed = true,
                    Err(error) => tracing::warn!(%host, %error, "standby resource rejected"),
                }
            }
        }
        is_changed
    }

    fn accept(&mut self, mut resource: NamedResource) -> Result<(), ResourceError> {
        if resource.is_roots() {
            agent::accept_roots(&self.trust_store, &resource.any)?;
            self.resources.insert(resource);
            return Ok(());
        }
        let NamedResource { resource_type, name, any, .. } = &resource;
        let mut rejected = None;
        if !self.resources.contains(resource_type, name, any) {
            match self.builder.accept(resource_type, name, any, Instant::now()) {
                Err(ResourceError::Whole(reason)) => return Err(reason.into()),
                outcome => rejected = outcome.err(),
            }
        }
        if rejected.is_some() {
            // Without a version, the next session gets the resource again, and NACKs it again.
            resource.version.clear();
        }
        self.resources.insert(resource);
        rejected.map_or(Ok(()), Err)
    }

    fn remove(&mut self, resource_type: &ResourceType, name: &str) {
        self.builder.remove(resource_type, name);
        self.resources.remove(resource_type, name);
    }

    /// Applies the accepted resources.
    fn apply(&mut self) {
        let built = self.builder.build(Instant::now());
        // Telemetry gets the workload's names before the listeners open, so that the first request already has them.
        if let Some(names) = built.listeners.iter().find_map(|listener| listener.workload.as_ref()) {
            self.shared.telemetry.name_workload(names);
        }
        self.shared.drain_times.configure(built.listeners.iter().find_map(|listener| listener.drain_time));
        self.shared.credentials.replace_federated(&self.builder.federated.values().cloned().collect::<Vec<_>>());
        self.shared.credentials.replace_external(match built.snapshot.secrets.get(EXTERNAL_CAS_SECRET) {
            Some(SecretContent::ExternalCas(bundles)) => bundles,
            _ => &[],
        });
        self.shared.snapshot.store(built.snapshot.clone());
        self.shared.connections.announce_work();
        self.shared.awaited_hosts.snapshot_replaced.notify_waiters();
        let unused = |port| format!("no Service uses port {port}: check the Service's selector and targetPort");
        let unselected = self.builder.unselected_ports().filter(|_| !self.config.is_in_pod());
        let unselected: Vec<_> = unselected.map(|port| port.to_string()).collect();
        // A proxy that has requested a Service does not warn, because the control plane creates that Service only when
        // the workload registers.
        if !unselected.is_empty()
            && !self.config.requests_service()
            && !std::mem::replace(&mut self.was_unselected, true)
        {
            tracing::warn!(
                port = unselected.join(", "),
                "no Service sends requests to this port of the workload: a Service needs the workload's labels as its \
                 selector, and the name or number of this port as a targetPort"
            );
        }
        let source =
            if self.config.requests_service() { ProblemSource::RequestedService } else { ProblemSource::Service };
        self.shared.telemetry.problems.set(source, unselected.into_iter().map(unused));
        self.shared.scripts.retain(|script| built.listeners.iter().any(|listener| listener.has_script(script)));
        let rebind_at = self.listeners.apply(&self.workers, &built);
        self.awaits_dns.send_replace(built.awaits_dns);
        self.reapply_at = built.rebuild_at.into_iter().chain(rebind_at).min();
        // Neither a Gateway without a valid listener, nor a tenant's port that cannot be bound, may block the rollout
        // of a gateway's pods.
        let is_gateway_pod = self.config.is_in_pod() && self.config.role == Role::Gateway;
        let is_waiting = built.rebuild_at.is_some() || (rebind_at.is_some() && !is_gateway_pod);
        let needs_none = is_gateway_pod
            && self.shared.telemetry.proxy_stats.xds_connected.get()
            && self.builder.awaited_types.is_empty();
        let has_listeners = !built.listeners.is_empty() || !self.config.has_ports() || needs_none;
        let complete = !is_waiting && has_listeners && !self.draining.is_cancelled();
        if complete && !std::mem::replace(&mut self.was_ready, true) {
            self.ready.set(true);
            tracing::info!(listeners = ?self.listeners.names(), "ready");
            self.listeners.close_unused();
            self.config.ready.cancel();
        }
        self.resources.commit();
        let open = self.listeners.addresses();
        self.open.send_if_modified(|known| std::mem::replace(known, open) != *known);
    }
}
