//! Why a member could not start, or had to stop.

pub(crate) mod discovery;

use std::{
    io,
    path::{Path, PathBuf},
};

use ca::CaError;
use raft::{ClusterId, MembershipChangeError, RaftError};
use tls::CredentialsError;
use types::TrustDomain;

use crate::{auth::jwt::KeyError, error::discovery::DiscoveryError, identity::member_file::IdentityError};

/// Why a member could not start, or had to stop.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// The data directory cannot be used.
    #[error("data directory {}: {source}", .path.display())]
    DataDir {
        /// The directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// A database in the data directory cannot be opened: it is in use by another process, or corrupt.
    #[error("data directory {}: {source}", .path.display())]
    Engine {
        /// The directory of the database.
        path: PathBuf,
        /// The underlying error.
        source: engine::EngineError,
    },
    /// Tokens cannot be signed or verified as configured.
    #[error(transparent)]
    Auth(#[from] KeyError),
    /// The keys on disk cannot be read.
    #[error(transparent)]
    Store(#[from] store::StoreError),
    /// The CA log on disk cannot be read.
    #[error(transparent)]
    CaLog(#[from] ca::CaLogError),
    /// The replicated log cannot be opened, or has stopped.
    #[error(transparent)]
    Raft(#[from] RaftError),
    /// The member's identity file cannot be read or written.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The keys of a CA cannot be used.
    #[error(transparent)]
    Ca(#[from] CaError),
    /// Certificates cannot be used.
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    /// The keys in the data directory belong to another cluster.
    #[error("the keys in the data directory belong to cluster {found}, but this member belongs to {expected}")]
    ForeignCa {
        /// The cluster of the keys.
        found: TrustDomain,
        /// The cluster of this member.
        expected: TrustDomain,
    },
    /// The data directory is empty, although the member's cluster exists.
    #[error(
        "data directory {} is empty, but this member's cluster already exists. Is the disk mounted? If the disk is lost, run \
         'meshstore cluster replace' on another member, and the line that it prints here. To add a new member, use \
         'meshstore cluster add', or list the others with --initial-cluster",
        .path.display()
    )]
    EmptyDataDir {
        /// The data directory.
        path: PathBuf,
    },
    /// `--force-new-cluster` with an empty data directory.
    #[error(
        "--force-new-cluster: data directory {} is empty: set --data-dir to that of the remaining member",
        .path.display()
    )]
    NothingToForce {
        /// The data directory.
        path: PathBuf,
    },
    /// The member's log is missing.
    #[error(
        "there is no log in {}, but this member must have one. Is the disk mounted, and is --wal-dir right? If the log is \
         lost, replace this member (`meshstore cluster replace`). If it is the only one, restore a snapshot \
         (`meshstore store snapshot restore`)",
        .path.display()
    )]
    LogMissing {
        /// Where the log should be.
        path: PathBuf,
    },
    /// The log is in another directory than `--wal-dir` says.
    #[error(
        "the log is in {}, but --wal-dir is {}: remove the flag, or stop the member and move the log",
        .current.display(),
        .wanted.display()
    )]
    LogElsewhere {
        /// Where the log is.
        current: PathBuf,
        /// Where the log should be.
        wanted: PathBuf,
    },
    /// The directory for a new log is not empty.
    #[error(
        "{} is not empty, so this member cannot create its log there: set --wal-dir to another directory",
        .path.display()
    )]
    LogDirNotEmpty {
        /// The directory.
        path: PathBuf,
    },
    /// The directory is no member's data directory.
    #[error("{} is not a member's data directory. Is the disk mounted?", .path.display())]
    NotADataDir {
        /// The directory.
        path: PathBuf,
    },
    /// The collector for traces cannot be used.
    #[error("cannot send traces to {address}: {reason}")]
    Traces {
        /// The collector's address.
        address: String,
        /// The reason.
        reason: String,
    },
    /// The initial members of the cluster could not be found by DNS.
    #[error(transparent)]
    Discovery(#[from] DiscoveryError),
    /// A cluster of several members needs TLS.
    #[error("a cluster of several members needs TLS: set --peer-cert-file, --peer-key-file and --peer-trusted-ca-file")]
    NoPeerCertificates,
    /// The cluster has no member with these addresses.
    #[error("cluster {cluster} has no member at {}: add it first with 'meshstore store member add'", .peer_urls.join(","))]
    NotAdded {
        /// The cluster that was contacted.
        cluster: ClusterId,
        /// The addresses.
        peer_urls: Vec<String>,
    },
    /// No member of the cluster responded.
    #[error("no member of the cluster responds at {}", .peer_urls.join(","))]
    NoMemberResponds {
        /// The addresses that were tried.
        peer_urls: Vec<String>,
    },
    /// The log does not contain the member that it belongs to.
    #[error("the log does not contain the member that it belongs to")]
    NotInLog,
    /// The cluster rejected the name or the addresses of this member.
    #[error("the cluster rejected the name or the addresses of this member: {0}")]
    Rejected(#[from] MembershipChangeError),
    /// Join tokens of a lost or restored state are still valid.
    #[error("cannot revoke the join tokens that may have been used already: {0}")]
    TokensNotRevoked(String),
    /// Data on the disk is corrupt. The message says where, and what to do.
    #[error("{0}")]
    Corrupt(String),
    /// The state is damaged, and marked as such. [`repair`](crate::repair) replaces it by that of the other members.
    #[error("the state of this member is damaged: {0}. 'meshstore server' repairs it from the other members")]
    NeedsRepair(String),
    /// A task has failed that cannot be restarted.
    #[error(transparent)]
    Task(#[from] tasks::TaskFailure),
}

impl ServerError {
    /// The certificate or key file that caused the error, if it was a single one.
    pub fn file(&self) -> Option<&Path> {
        match self {
            Self::Auth(error) => error.file(),
            Self::Credentials(error) => error.file(),
            _ => None,
        }
    }
}
