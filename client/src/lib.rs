//! A client for etcd v3 and for the mesh API, over the network or in-process.
//!
//! Owns: endpoint failover, retries, the login, and the position of watches.
//!
//! - A read is retried on the next endpoint until it succeeds or times out.
//! - A write is retried only if it certainly was not sent. Otherwise it fails with [`ClientError::Uncertain`], and the
//!   caller decides.
//! - A [`Watch`] yields each event once, in the order of revisions. Lost connections make no difference.
//! - Background tasks run only while the caller holds a [`LeaseKeepAlive`] or a [`Session`].
//!
//! ```no_run
//! # async fn example() -> Result<(), meshstore_client::ClientError> {
//! use meshstore_client::{Client, Compare, Config, Get, Op, Put, Txn};
//!
//! let client = Client::connect(&Config::new(["127.0.0.1:2379"]))?;
//! let written = client.put(Put::new("lock", "held")).await?;
//! let txn = Txn::new()
//!     .when(Compare::mod_revision("lock").equal(written.revision.get()))
//!     .then(Op::delete("lock"))
//!     .otherwise(Op::get("lock"));
//! assert!(client.txn(txn).await?.succeeded);
//! let all = client.get(Get::prefix("config/")).await?;
//! println!("{} keys at revision {}", all.count, all.revision);
//! # Ok(())
//! # }
//! ```

pub mod api;
mod auth;
pub mod ca;
mod cluster;
mod config;
mod election;
mod error;
pub mod explain;
pub mod federation;
pub mod hosts;
pub mod identity;
mod kv;
mod leader;
mod lease;
mod lock;
mod login;
mod maintenance;
pub mod membership;
pub mod mesh;
mod mirror;
mod session;
mod snapshot;
mod transport;
mod txn;
mod versions;
mod watch;

pub use auth::{AuthStatusResponse, NamesResponse, Permission, RoleGetResponse};
pub use cluster::{MemberAddResponse, MemberInfo, MemberListResponse};
pub use config::Config;
pub use election::Leadership;
pub use error::ClientError;
pub use kv::{Delete, DeleteResponse, Get, GetResponse, Header, KeyValue, Put, PutResponse};
pub use leader::Tenure;
pub use lease::{LeaseKeepAlive, LeaseLost, LeaseResponse, LeasesResponse, TimeToLiveResponse};
pub use lock::Lock;
pub use login::{Password, User};
pub use maintenance::{Alarm, AlarmKind, AlarmsResponse, HashKvResponse, StatusResponse};
pub use mirror::{Mirror, MirrorProgress};
pub use proto::{
    authpb::permission::Type as PermissionKind,
    etcdserverpb::{
        compare::CompareResult,
        range_request::{SortOrder, SortTarget as SortBy},
    },
};
pub use session::Session;
pub use snapshot::Snapshot;
pub use tonic::Code;
pub use txn::{Compare, CompareTarget, Comparison, Op, OpResponse, Txn, TxnResponse};
pub use types::{KeyRange, LeaseId, Namespace, Revision, ServiceAccount, SpiffeId, UserRole};
pub use versions::Versions;
pub use watch::{Event, EventFilter, ProgressRequester, Watch, WatchBatch, WatchOptions};

use leader::Campaigns;
use std::sync::Arc;
use tonic::{service::Routes, transport::Channel};
use transport::Transport;

/// A client of a cluster. Clones share their connections.
#[derive(Clone, Debug)]
pub struct Client {
    transport: Transport,
    campaigns: Arc<Campaigns>,
}

impl Client {
    /// Creates a client. It connects on first use, and reconnects if necessary.
    ///
    /// # Errors
    /// [`ClientError::Config`] if there is no endpoint, or one is invalid.
    pub fn connect(config: &Config) -> Result<Self, ClientError> {
        Ok(Self { transport: Transport::network(config)?, campaigns: Arc::default() })
    }

    /// Creates a client with a custom dialer, as for a simulated network. `dial` creates a lazy and reconnecting
    /// channel to an endpoint. Connect timeout, TLS and keepalive are up to `dial`.
    ///
    /// # Errors
    /// [`ClientError::Config`] if there is no endpoint.
    pub fn with_dialer(config: &Config, dial: impl Fn(&str) -> Channel) -> Result<Self, ClientError> {
        Ok(Self { transport: Transport::with_dialer(config, dial)?, campaigns: Arc::default() })
    }

    /// Creates a client for services in the same process, without a socket.
    pub fn in_process(routes: Routes) -> Self {
        Self { transport: Transport::in_process(routes), campaigns: Arc::default() }
    }
}
