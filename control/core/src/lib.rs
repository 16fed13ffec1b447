//! The control plane of one member: watches the configuration in the store, and serves it to proxies and
//! administrators.
//!
//! Owns: the one write path of the configuration ([`ConfigStore`]), its [`History`], the watch that compiles each
//!       revision, and three gRPC services:
//! xDS for proxies, the mesh API for administrators, and the registration of workloads.
//! In:   an etcd v3 client for the store, in this process or over the network.
//! Out:  [`Control`], whose services a server offers on its control plane port.
//!
//! - The configuration of a proxy is a function of a store revision and the proxy's properties: see `compiler`.
//!   Only for a second after a change of mutual TLS does it also depend on the revision before.
//! - Each service requires a client certificate of the mesh. The listener in front of it need not.

mod access;
mod ads;
mod api;
mod bindings;
mod certificates;
mod cipher;
mod config_store;
mod decode_limits;
mod default_policy;
mod directory;
pub mod federation;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod stream_limiter;
#[cfg(any(test, feature = "fuzzing"))]
pub use ads::discovery;
mod grpc_stream;
mod history;
mod hosts;
mod jwks;
mod jwt_attestor;
mod login;
mod metrics;
mod peer;
mod rebalancer;
mod registry;
mod schemas;
mod source;
mod status;
mod store_endpoint;
mod sync_admission;
mod telemetry;
mod tenant_quota;
#[cfg(test)]
mod testing;
mod trust_bundle;
mod workloads;

use std::{sync::Arc, time::Duration};

use client::Client;
use compiler::{MeshDescription, TelemetrySettings};
use proto::mesh::{hosts_server::HostsServer, mesh_server::MeshServer};
use tasks::{Supervisor, TaskGroup};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use types::TrustDomain;

pub use access::authorize;
pub use ads::Ads;
pub use api::{ConnectedProxies, MeshApi, Preview};
pub use certificates::{CertificateLog, IssuedCertificate, RevokeTarget, SharedCertificateLog};
pub use cipher::Cipher;
pub use config_store::{Change, ConfigStore, Mode, Outcome};
pub use decode_limits::decode_limit;
pub use default_policy::DefaultPolicy;
pub use directory::{Directory, LocalServer, ServerEntry};
use federation::FederationWatch;
pub use history::{Attribution, History};
pub use hosts::Hosts;
pub use jwks::KEY_PREFIX as JWKS_PREFIX;
pub use jwt_attestor::JwtAttestor;
pub use login::{Login, LoginSource, Namespaces};
pub use metrics::Metrics;
pub use peer::{Caller, caller, require_role};
pub use registry::SentResources;
pub use resources::CipherError;
use source::ConfigWatcher;
pub use status::status as store_status;
use stream_limiter::LogLimiter;
pub use stream_limiter::{OpenStream, StreamLimiter};
pub use trust_bundle::TrustBundleSecret;
pub use workloads::{RegistrationAuthorizer, Workloads};

types::limits! {
    /// The limits of the control plane. The workloads of a joined host count as one service account.
    #[derive(Clone, Debug)]
    pub struct Limits {
        /// Largest request to the mesh API, in bytes, such as all files of one `mesh apply`.
        pub apply_bytes_max: usize = 32 << 20,
        /// Bytes per hour that one editor may write to the store. Unchanged resources do not count.
        pub editor_written_bytes_max: u64 = 16 << 20,
        /// Bytes that the resources of one namespace may take in the store, if an editor or Kubernetes writes them.
        /// Workloads and security policies may take twice as much. Kubernetes may also write this much a minute.
        pub namespace_bytes_max: usize = 32 << 20,
        /// Bytes of all resources beyond which editors and Kubernetes may add only workloads and security policies.
        pub configuration_bytes_max: usize = 512 << 20,
        /// How long `mesh history` keeps a change or an audit event, and so how far `mesh rollback` can go back.
        pub change_history_retention: Duration = Duration::from_hours(30 * 24),
        /// Maximum bytes of that history in the store: an eighth each for changes and for audit events, the rest for
        /// replaced versions. Beyond its share, the oldest are deleted.
        pub change_history_bytes_max: usize = 256 << 20,
        /// Memory of one decoded request on the control plane port, estimated from its number of fields.
        pub decoded_bytes_max: usize = 64 << 20,
        /// How long a workload stays registered after its proxy disconnects: the TTL of its lease, in whole seconds.
        pub workload_ttl: Duration = Duration::from_secs(10),
        /// Largest `WorkloadEntry` that a proxy may register, in bytes, including labels and ports.
        pub workload_bytes_max: usize = 32 << 10,
        /// Maximum number of registered workloads per service account, or per joined host.
        pub account_workloads_max: usize = 2000,
        /// Number of stopped instances whose DNS names a Service keeps when it gets a new name. Those that were created
        /// first are evicted. Applied `InstanceName`s do not count.
        pub stopped_instance_names_max: usize = 100,
        /// Maximum bytes per hour that the registrations of one service account or joined host may write to the store.
        /// One usually takes under 1 KiB.
        pub account_registration_bytes_max: u64 = 16 << 20,
        /// Largest xDS request, in bytes. On reconnect, a proxy sends the name and version of every resource that it
        /// has.
        pub xds_request_bytes_max: usize = 4 << 20,
        /// Largest xDS node metadata of a proxy, in bytes.
        pub node_bytes_max: usize = 64 << 10,
        /// Maximum bytes, per service account, for the names of subscribed xDS resources that do not exist, and for the
        /// ports of a proxy beyond its first eight, at 8 KiB each.
        pub account_names_bytes_max: usize = 32 << 20,
        /// Maximum number of hosts that one sidecar may subscribe to by on-demand xDS. Keep it at or above the
        /// sidecars' `loaded-hosts-max`.
        pub proxy_hosts_max: usize = 4096,
        /// Maximum number of open streams per service account or joined host, and gRPC method. A proxy needs one for
        /// each method.
        pub account_streams_max: usize = 2000,
        /// Maximum number of open streams per certificate and gRPC method. A new stream evicts the oldest. Proxyless
        /// gRPC, which opens an xDS stream for each target, gets 32 times as many, and further ones are rejected.
        pub certificate_streams_max: usize = 8,
        /// Maximum number of new streams per minute, per certificate and gRPC method.
        pub stream_opens_max: u64 = 120,
        /// Maximum number of proxies per second that a member with more than its share redirects to another member. 0
        /// turns rebalancing off.
        pub rebalanced_proxies_max: usize = 200,
        /// Maximum number of log lines per hour about the proxies of one service account or joined host. Further lines
        /// are suppressed.
        pub account_log_lines_max: u64 = 10_000,
        /// How often the control plane fetches the JWKS of each JWT issuer again. For a `RegistrationEntry`, it
        /// does so at least each minute.
        pub jwks_refresh_interval: Duration = Duration::from_mins(20),
        /// Timeout for fetching a JWKS, including OIDC discovery.
        pub jwks_fetch_timeout: Duration = Duration::from_secs(5),
        /// Largest JWKS or OIDC discovery document, in bytes.
        pub jwks_bytes_max: usize = 256 << 10,
        /// Whether a JWKS URL may resolve to the server's own host or a cloud metadata service. Off, to prevent SSRF.
        pub jwks_local_addresses: bool = false,
    }
}

/// The settings of the control plane.
#[derive(Clone, Debug)]
pub struct Config {
    /// The trust domain of the SPIFFE IDs that proxies accept.
    pub trust_domain: TrustDomain,
    /// Maximum number of operations in one transaction of the store (its `--max-txn-ops`). A call that changes more
    /// resources takes several. etcd's default is 128.
    pub txn_ops_max: usize,
    /// The limits for its callers.
    pub limits: Limits,
    /// How others reach the control plane port of this member. The default is `None`: the member is not listed.
    pub local_server: Option<LocalServer>,
    /// The CA log. Without it, which is the default, workloads may claim any labels, and there are no hosts.
    pub ca_log: Option<SharedCertificateLog>,
    /// Encrypts secrets for the store. The default rejects them.
    pub cipher: Cipher,
    /// The mesh's trust bundle and CRLs, for all proxies. By default there are none.
    pub trust_bundle: watch::Receiver<TrustBundleSecret>,
    /// Counts what the control plane does.
    pub metrics: Metrics,
}

impl Config {
    /// The default settings for a trust domain.
    pub fn new(trust_domain: TrustDomain) -> Self {
        Self {
            trust_domain,
            txn_ops_max: 128,
            limits: Limits::default(),
            local_server: None,
            ca_log: None,
            cipher: Cipher::default(),
            trust_bundle: watch::channel(TrustBundleSecret::default()).1,
            metrics: Metrics::default(),
        }
    }
}

/// The control plane of one member: its services, and the tasks that watch the store for them.
#[derive(Debug)]
pub struct Control {
    ads: Ads,
    mesh: MeshApi,
    workloads: Workloads,
    hosts: Option<Hosts>,
    ca_log: Option<SharedCertificateLog>,
    /// The proxies that get their configuration from this member.
    pub connected: ConnectedProxies,
    /// The control plane ports of the cluster's members.
    pub directory: Directory,
    /// Decides which identities proxies may issue to workloads on their hosts.
    pub registrations: RegistrationAuthorizer,
    /// Verifies the OIDC tokens of joining workloads.
    pub jwts: JwtAttestor,
    /// Descriptions of the services, for the dashboard.
    pub description: MeshDescription,
    /// The other clusters of the federation, and what is shared with them.
    pub federation: FederationWatch,
    limits: Limits,
    tasks: TaskGroup,
    /// The backends for telemetry and the SLOs, as the configuration has them.
    pub telemetry: watch::Receiver<Arc<TelemetrySettings>>,
}

impl Control {
    /// Starts to watch the store through `client`. The store need not be available yet. Must be called in a tokio
    /// runtime.
    pub fn start(client: Client, config: Config, supervisor: &Supervisor) -> Self {
        let Config { trust_domain, txn_ops_max, limits, local_server, ca_log, cipher, trust_bundle, metrics } = config;
        let stop = CancellationToken::new();
        let tasks = supervisor.group(stop.clone());
        let registry = metrics.registry.clone();
        let (publish, compiled) = watch::channel(None);
        let quota = tenant_quota::TenantQuota::new(&limits);
        let source = ConfigWatcher {
            client: client.clone(),
            cipher: cipher.clone(),
            trust_domain,
            metrics: metrics.clone(),
            quota: quota.clone(),
            publish,
        };
        let config_store = ConfigStore::new(&source, txn_ops_max);
        let hosts = ca_log.clone().map(|ca_log| Hosts {
            client: client.clone(),
            config_store: config_store.clone(),
            ca_log,
            trust_domain: source.trust_domain.clone(),
        });
        if let Some(hosts) = hosts.clone() {
            let compiled = compiled.clone();
            let trust_bundle = trust_bundle.clone();
            tasks.spawn_restarting("eviction", move || hosts.clone().watch(compiled.clone(), trust_bundle.clone()));
        }
        tasks.spawn_restarting("config-watch", move || source.clone().watch());
        if let Some(local) = &local_server {
            store_endpoint::start(local, &client, &config_store, &compiled, &tasks);
        }
        let directory = directory::watch(client.clone(), local_server, &tasks);
        tasks.spawn_restarting("jwks-refresh", {
            let client = client.clone();
            let compiled = compiled.clone();
            let limits = limits.clone();
            move || jwks::watch(client.clone(), compiled.clone(), limits.clone())
        });
        let history = History::new(client.clone());
        tasks.spawn_restarting("history-retention", {
            let history = history.clone();
            let limits = limits.clone();
            move || history.clone().enforce_retention(limits.clone(), quota.clone())
        });
        let (settings, telemetry) = watch::channel(Arc::default());
        let watched = compiled.clone();
        tasks.spawn_restarting("telemetry-settings", move || telemetry::watch(watched.clone(), settings.clone()));
        let newest = compiled.clone();
        let log = LogLimiter::new(&limits);
        let control = Self {
            registrations: RegistrationAuthorizer(compiled.clone()),
            jwts: JwtAttestor(compiled.clone()),
            description: MeshDescription::new(move || newest.borrow().clone()),
            federation: FederationWatch(compiled.clone()),
            connected: ConnectedProxies::new(registry.clone(), compiled.clone()),
            ads: Ads::new(ads::Config {
                limits: limits.clone(),
                compiled: compiled.clone(),
                trust_bundle,
                ca_log: ca_log.clone(),
                directory: directory.clone(),
                metrics: metrics.clone(),
                log: log.clone(),
                stop: stop.clone(),
            }),
            mesh: MeshApi {
                client: client.clone(),
                cipher,
                metrics,
                config_store: config_store.clone(),
                history,
                write_limiter: api::WriteRateLimiter::new(&limits),
                decoded_bytes_max: limits.decoded_bytes_max,
                admission: api::Admission::default(),
                history_admission: api::Admission::default(),
                watches: StreamLimiter::new(&limits, &stop),
                directory: directory.clone(),
            },
            workloads: Workloads::new(workloads::Config {
                client,
                store: config_store,
                limits: limits.clone(),
                compiled,
                directory: directory.clone(),
                registry,
                ca_log: ca_log.clone(),
                log,
                stop,
            }),
            hosts,
            ca_log,
            directory,
            limits,
            tasks,
            telemetry,
        };
        control.workloads.start(control.ads.streams.clone(), control.ads.admission.clone(), &control.tasks);
        control
    }

    /// Envoy's aggregated discovery service, delta and state-of-the-world. Callers need the certificate of their
    /// workload.
    pub fn ads(&self) -> Ads {
        self.ads.clone()
    }

    /// The mesh API. Callers need the administrator's certificate.
    pub fn mesh(&self) -> MeshServer<MeshApi> {
        MeshServer::new(self.mesh.clone()).max_decoding_message_size(self.limits.apply_bytes_max)
    }

    /// The same API for callers in this process that have authenticated their user, such as the dashboard.
    pub fn mesh_api(&self) -> MeshApi {
        self.mesh.clone()
    }

    /// The largest request to the mesh API, in bytes.
    pub fn apply_bytes_max(&self) -> usize {
        self.limits.apply_bytes_max
    }

    /// The write path of the configuration, for the authors in this process.
    pub fn config_store(&self) -> ConfigStore {
        self.mesh.config_store.clone()
    }

    /// The registration of workloads. Callers need the certificate of their workload.
    pub fn workloads(&self) -> Workloads {
        self.workloads.clone()
    }

    /// The management of joined hosts, if there is a CA log. Callers need the administrator's certificate.
    pub fn hosts(&self) -> Option<HostsServer<Hosts>> {
        self.hosts.clone().map(HostsServer::new)
    }

    /// Counts the streams of another service for workloads, by the same limits.
    pub fn stream_limiter(&self) -> StreamLimiter {
        StreamLimiter::new(&self.limits, self.tasks.stop_token()).by_host(self.ca_log.clone())
    }

    /// As [`stream_limiter`](Self::stream_limiter), for a service to which an Envoy opens several streams from each of
    /// its worker threads.
    pub fn thread_stream_limiter(&self) -> StreamLimiter {
        const STREAMS: usize = 64;
        let Limits { account_streams_max, certificate_streams_max, stream_opens_max, .. } = self.limits;
        StreamLimiter::new(
            &Limits {
                account_streams_max: account_streams_max.saturating_mul(STREAMS),
                certificate_streams_max: certificate_streams_max.saturating_mul(STREAMS),
                stream_opens_max: stream_opens_max.saturating_mul(STREAMS as u64),
                ..self.limits.clone()
            },
            self.tasks.stop_token(),
        )
        .by_host(self.ca_log.clone())
    }

    /// Closes all streams and stops their tasks. Registered workloads stay until their leases expire.
    pub async fn shutdown(self) {
        self.tasks.shutdown().await;
    }
}
