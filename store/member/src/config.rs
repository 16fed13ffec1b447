//! The settings of one member.

pub(crate) mod auth;
pub(crate) mod traces;
pub(crate) mod urls;

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use crate::config::{auth::AuthConfig, traces::TraceConfig};

/// What a member does that starts with an empty data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum InitialCluster {
    /// Forms a cluster with itself as the only member.
    #[default]
    Single,
    /// Forms a cluster with these members. Each of them starts with the same list.
    Members(Vec<InitialMember>),
    /// Forms a cluster with the members that DNS lists. This member is one of them.
    Dns(DnsDiscovery),
    /// Joins the running cluster of these members. An operator has added this member to it.
    Existing(Vec<InitialMember>),
    /// Refuses to start: the member's cluster exists, so its disk must be missing.
    AlreadyFormed,
}

/// A member in etcd's `--initial-cluster`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialMember {
    /// The member's name.
    pub name: String,
    /// The URLs at which other members reach it.
    pub peer_urls: Vec<String>,
}

/// The DNS records of the initial members: `_etcd-server-ssl-NAME._tcp.DOMAIN`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DnsDiscovery {
    /// The domain.
    pub domain: String,
    /// The name of this cluster, if the domain has several.
    pub name: Option<String>,
    /// The name server. `None`: those in the system's `resolv.conf`.
    pub server: Option<SocketAddr>,
}

/// Certificates for members that an operator provides.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerFiles {
    /// PEM file of the certificate chain, leaf first. Used as server and as client.
    pub cert: PathBuf,
    /// PEM file of the certificate's private key.
    pub key: PathBuf,
    /// PEM file of the CAs that issue members' certificates.
    pub trusted_ca: PathBuf,
    /// A member's certificate must have one of these host names or addresses. Empty: any.
    pub allowed_hosts: Vec<String>,
    /// The certificate of a connecting member must have one of these common names. Empty: any.
    pub allowed_names: Vec<String>,
    /// File with the revocation lists of the CAs.
    pub crl: Option<PathBuf>,
}

/// Name, addresses and limits of one member. `Default` alone holds the defaults.
#[derive(Clone, Debug)]
pub struct Config {
    /// The member's name. Default `default`.
    pub name: String,
    /// The data directory, created with mode 0700 if absent. Default `default.meshstore`.
    pub data_dir: PathBuf,
    /// The directory of the log, created with mode 0700 if absent. Default: in the data directory.
    pub wal_dir: Option<PathBuf>,
    /// The keys that encrypt the private keys in the data directory. Default none: a key in that directory does.
    pub keks: ca::ExternalKeks,
    /// The URLs at which clients reach this member, as `MemberList` shows them. Default `http://localhost:2379`.
    pub advertise_client_urls: Vec<String>,
    /// The `HOST:PORT` at which proxies reach this member, as `Versions` shows it. Default none: there is no mesh.
    pub advertise_mesh_address: Option<String>,
    /// The URLs at which other members reach this one. In a new cluster they determine the member's id, together with
    /// the token. Default `http://localhost:2380`.
    pub advertise_peer_urls: Vec<String>,
    /// What to do if the data directory is empty. Default: form a cluster with a single member.
    pub initial_cluster: InitialCluster,
    /// Continue as the only member after the cluster has lost its quorum permanently. Default no.
    pub force_new_cluster: bool,
    /// Certificates for members that an operator provides. Default none: the cluster's own CA issues them, if it
    /// has one.
    pub peer_files: Option<PeerFiles>,
    /// Maximum number of learners that are not going to be promoted. Default 1.
    pub learners_max: usize,
    /// Distinguishes clusters that are formed from the same addresses. Default `etcd-cluster`.
    pub cluster_token: String,
    /// Interval between two heartbeats of the leader. Default 100 ms.
    pub heartbeat: Duration,
    /// A follower starts an election after this time without a heartbeat. Default 1 s.
    pub election_timeout: Duration,
    /// Log entries between two purges of the log. Default 10 000.
    pub snapshot_count: u64,
    /// Applied entries that the log keeps for slow followers to catch up. Default 5 000.
    pub snapshot_catchup_entries: u64,
    /// How users authenticate.
    pub auth: AuthConfig,
    /// Limits on clients' requests.
    pub store: store::Limits,
    /// How often an idle watch that requested it gets a progress notification, with up to 10% jitter. Default 10 min.
    pub watch_progress_interval: Duration,
    /// How often the leader compares the state of all members, apart from after each start. Default 1 h.
    pub corrupt_check_interval: Duration,
    /// Measure the latency of gRPC calls. Default off.
    pub extensive_metrics: bool,
    /// Traces of gRPC calls. Default none.
    pub traces: Option<TraceConfig>,
    /// Maximum number of watches on one stream. Default 100 000.
    pub watches_per_stream_max: usize,
}

impl Config {
    /// How long a request may wait for consensus. Source: etcd `ServerConfig.ReqTimeout`.
    pub(crate) fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * self.election_timeout
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            name: "default".to_owned(),
            data_dir: PathBuf::from("default.meshstore"),
            wal_dir: None,
            keks: ca::ExternalKeks::default(),
            advertise_mesh_address: None,
            advertise_client_urls: vec!["http://localhost:2379".to_owned()],
            advertise_peer_urls: vec!["http://localhost:2380".to_owned()],
            initial_cluster: InitialCluster::Single,
            force_new_cluster: false,
            peer_files: None,
            learners_max: 1,
            cluster_token: "etcd-cluster".to_owned(),
            heartbeat: Duration::from_millis(100),
            election_timeout: Duration::from_secs(1),
            snapshot_count: 10_000,
            snapshot_catchup_entries: 5_000,
            auth: AuthConfig::default(),
            store: store::Limits::default(),
            watch_progress_interval: Duration::from_mins(10),
            corrupt_check_interval: Duration::from_hours(1),
            extensive_metrics: false,
            traces: None,
            watches_per_stream_max: 100_000,
        }
    }
}
