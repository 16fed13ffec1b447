//! The gRPC services of a member, one a file or directory.
//!
//! - etcd's own: `Auth`, `Cluster`, `Election`, `KV`, `Lease`, `Lock`, `Maintenance`, `Watch`.
//! - Ours: `Upgrade` for clients, `KeyBrowser` for administrators, `Peers` for the other members.
//! - A handler converts its request to the store's types first. Protobuf messages go no further.

pub(crate) mod auth;
pub(crate) mod cluster;
pub(crate) mod election;
pub(crate) mod key_browser;
pub(crate) mod kv;
pub(crate) mod lease;
pub(crate) mod lock;
pub(crate) mod lock_queue;
pub(crate) mod maintenance;
pub(crate) mod peers;
pub(crate) mod upgrade;
pub(crate) mod watch;
