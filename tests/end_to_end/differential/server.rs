//! One of the two servers, and its responses.

use std::{collections::BTreeMap, net::SocketAddr};

use harness::{Process, eventually, free_port, listening, meshstore};
use proto::etcdserverpb::{
    self as pb, auth_client::AuthClient, kv_client::KvClient, lease_client::LeaseClient,
    maintenance_client::MaintenanceClient,
};
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{
    Code, Status, Streaming,
    transport::{Channel, Endpoint},
};

use super::{
    operation::{Operation, StoreState},
    users::{AuthOp, Caller, with_token},
    watches::{Violation, Watches},
};

/// Accepted difference in the remaining TTL of a lease, in seconds.
const TTL_SLACK: i64 = 30;

/// A response without IDs and Raft terms.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Reply {
    Put(pb::PutResponse),
    Range(pb::RangeResponse),
    DeleteRange(pb::DeleteRangeResponse),
    Txn(pb::TxnResponse),
    Compact(pb::CompactionResponse),
    LeaseGrant(pb::LeaseGrantResponse),
    LeaseRevoke(pb::LeaseRevokeResponse),
    LeaseTimeToLive(pb::LeaseTimeToLiveResponse),
    LeaseLeases(pb::LeaseLeasesResponse),
    LeaseKeepAlive(pb::LeaseKeepAliveResponse),
    HashKv(pb::HashKvResponse),
    Alarm(pb::AlarmResponse),
    /// The response to a call of the `Auth` service, as text.
    AuthOp(String),
    /// Responses on the watch stream are compared separately.
    Watched,
    Rejected {
        code: Code,
        text: String,
    },
}

impl Reply {
    /// The store's revision in the response, if there is one.
    pub(crate) fn revision(&self) -> Option<i64> {
        let header = match self {
            Self::Put(reply) => &reply.header,
            Self::Range(reply) => &reply.header,
            Self::DeleteRange(reply) => &reply.header,
            Self::Txn(reply) => &reply.header,
            Self::Compact(reply) => &reply.header,
            Self::LeaseGrant(reply) => &reply.header,
            Self::LeaseRevoke(reply) => &reply.header,
            Self::LeaseTimeToLive(reply) => &reply.header,
            Self::LeaseLeases(reply) => &reply.header,
            Self::LeaseKeepAlive(reply) => &reply.header,
            Self::HashKv(reply) => &reply.header,
            Self::Alarm(reply) => &reply.header,
            Self::AuthOp(_) | Self::Watched | Self::Rejected { .. } => &None,
        };
        header.as_ref().map(|header| header.revision)
    }

    /// Whether two responses are equal.
    pub(crate) fn agrees(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::LeaseTimeToLive(one), Self::LeaseTimeToLive(other)) => {
                let same_ttl = pb::LeaseTimeToLiveResponse { ttl: one.ttl, ..other.clone() };
                *one == same_ttl && (one.ttl - other.ttl).abs() <= TTL_SLACK
            }
            // Only etcd 3.6 returns the hashed revision.
            (Self::HashKv(etcd), Self::HashKv(ours)) if etcd.hash_revision == 0 => {
                *etcd == pb::HashKvResponse { hash_revision: 0, ..*ours }
            }
            (one, other) => one == other,
        }
    }
}

/// Replaces IDs and the term of a header by whether they are set.
pub(crate) fn comparable_header(header: &mut Option<pb::ResponseHeader>) {
    if let Some(header) = header {
        header.cluster_id = header.cluster_id.min(1);
        header.member_id = header.member_id.min(1);
        header.raft_term = header.raft_term.min(1);
    }
}

/// A server with one client, which sends one request at a time.
pub(crate) struct TestServer {
    kv: KvClient<Channel>,
    lease: LeaseClient<Channel>,
    maintenance: MaintenanceClient<Channel>,
    auth: AuthClient<Channel>,
    tokens: BTreeMap<String, String>,
    /// `None` before the first use and after an error, which closes the stream.
    keep_alive: Option<(mpsc::Sender<pb::LeaseKeepAliveRequest>, Streaming<pb::LeaseKeepAliveResponse>)>,
    pub(crate) watches: Watches,
    _process: Process,
    _dir: TempDir,
}

impl TestServer {
    /// Starts a meshstore server.
    pub(crate) async fn meshstore() -> Self {
        let mesh = free_port().to_string();
        Self::start(meshstore(), &["server", "--listen-mesh-addr", &mesh], false).await
    }

    /// Starts a real etcd.
    pub(crate) async fn etcd(program: &str) -> Self {
        let peer = format!("http://{}", free_port());
        let flags = ["--log-level", "warn", "--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer];
        let cluster = format!("default={peer}");
        Self::start(program, &[&flags[..], &["--initial-cluster", &cluster]].concat(), true).await
    }

    async fn start(program: &str, flags: &[&str], is_etcd: bool) -> Self {
        let dir = tmpfs_dir();
        let address = free_port();
        let url = format!("http://{address}");
        let data = dir.path().join("data").to_str().unwrap().to_owned();
        let common =
            ["--data-dir", &data, "--listen-client-urls", &url, "--advertise-client-urls", &url, "--bcrypt-cost", "4"];
        let process = Process::start("server", program, flags.iter().chain(&common), dir.path());
        listening(address).await;
        let channel = connect(address).await;
        Self {
            kv: KvClient::new(channel.clone()).max_decoding_message_size(usize::MAX),
            maintenance: MaintenanceClient::new(channel.clone()),
            auth: AuthClient::new(channel.clone()),
            tokens: BTreeMap::new(),
            keep_alive: None,
            lease: LeaseClient::new(channel.clone()),
            watches: Watches::open(channel, is_etcd).await,
            _process: process,
            _dir: dir,
        }
    }

    /// Sends an operation and returns the response.
    ///
    /// # Errors
    /// A response on the watch stream that violates the protocol.
    pub(crate) async fn call(
        &mut self,
        operation: &Operation,
        caller: Caller,
        state: &StoreState,
    ) -> Result<Reply, Violation> {
        let token = self.tokens.get(caller.name()).cloned();
        let token = token.as_deref();
        Ok(match operation.clone() {
            Operation::Put(request) => {
                to_reply(self.kv.put(with_token(request, token)).await, Reply::Put, |it| &mut it.header)
            }
            Operation::Range(request) => {
                to_reply(self.kv.range(with_token(request, token)).await, Reply::Range, |it| &mut it.header)
            }
            Operation::DeleteRange(request) => {
                to_reply(self.kv.delete_range(with_token(request, token)).await, Reply::DeleteRange, |it| {
                    &mut it.header
                })
            }
            Operation::Txn(request) => {
                to_reply(self.kv.txn(with_token(request, token)).await, Reply::Txn, |it| &mut it.header)
            }
            Operation::Compact(request) => {
                to_reply(self.kv.compact(with_token(request, token)).await, Reply::Compact, |it| &mut it.header)
            }
            Operation::LeaseGrant(request) => self.grant(request, token).await,
            Operation::LeaseRevoke(request) => {
                to_reply(self.lease.lease_revoke(with_token(request, token)).await, Reply::LeaseRevoke, |it| {
                    &mut it.header
                })
            }
            Operation::LeaseTimeToLive(request) => {
                let received = self
                    .lease
                    .lease_time_to_live(with_token(request, token))
                    .await
                    .map(|response| response.map(with_sorted_keys));
                to_reply(received, Reply::LeaseTimeToLive, |it| &mut it.header)
            }
            Operation::LeaseLeases(request) => {
                to_reply(self.lease.lease_leases(with_token(request, token)).await, Reply::LeaseLeases, |it| {
                    &mut it.header
                })
            }
            Operation::LeaseKeepAlive(request) => match self.renew(request).await {
                Ok(response) => {
                    let mut response = response.ok_or("the keep-alive stream was closed")?;
                    comparable_header(&mut response.header);
                    Reply::LeaseKeepAlive(response)
                }
                Err(status) => error_reply(&status),
            },
            Operation::WatchCreate(request) => {
                let is_compacted = request.start_revision > 0 && request.start_revision < state.compacted;
                self.watches.create(request, is_compacted).await?;
                Reply::Watched
            }
            Operation::WatchCancel(request) => {
                self.watches.cancel(request).await?;
                Reply::Watched
            }
            Operation::AuthOp(auth_op) => self.auth_op(auth_op, token).await,
            Operation::HashKv(request) => {
                to_reply(self.maintenance.hash_kv(with_token(request, token)).await, Reply::HashKv, |it| &mut it.header)
            }
            Operation::Alarm(request) => {
                to_reply(self.maintenance.alarm(with_token(request, token)).await, Reply::Alarm, |it| &mut it.header)
            }
            Operation::WatchProgress => {
                self.watches.progress(state.revision).await?;
                Reply::Watched
            }
        })
    }

    /// Renews a lease. Uses the same stream until it is closed.
    async fn renew(
        &mut self,
        request: pb::LeaseKeepAliveRequest,
    ) -> Result<Option<pb::LeaseKeepAliveResponse>, Status> {
        let (requests, mut responses) = if let Some((requests, responses)) = self.keep_alive.take() {
            requests.send(request).await.unwrap();
            (requests, responses)
        } else {
            let (requests, queue) = mpsc::channel(1);
            // etcd accepts the call only with the first message.
            requests.send(request).await.unwrap();
            (requests, self.lease.lease_keep_alive(ReceiverStream::new(queue)).await?.into_inner())
        };
        let response = responses.message().await?;
        self.keep_alive = Some((requests, responses));
        Ok(response)
    }

    /// Calls the `Auth` service and keeps the token that it returns, if any.
    async fn auth_op(&mut self, auth_op: AuthOp, token: Option<&str>) -> Reply {
        let user = if let AuthOp::Authenticate(request) = &auth_op { request.name.clone() } else { String::new() };
        match auth_op.call(&mut self.auth, token).await {
            Ok((text, given)) => {
                self.tokens.extend(given.map(|token| (user, token)));
                Reply::AuthOp(text)
            }
            Err(status) => error_reply(&status),
        }
    }

    /// Grants a lease. If the server chose the ID, revokes it immediately, since both servers choose different ones.
    async fn grant(&mut self, request: pb::LeaseGrantRequest, token: Option<&str>) -> Reply {
        let has_id = request.id != 0;
        let granted = self.lease.lease_grant(with_token(request, token)).await;
        if let (false, Ok(granted)) = (has_id, &granted) {
            let id = granted.get_ref().id;
            assert!(id > 0, "the lease has the ID {id}");
            self.lease.lease_revoke(with_token(pb::LeaseRevokeRequest { id }, token)).await.unwrap();
        }
        let granted =
            granted.map(|response| response.map(|it| if has_id { it } else { pb::LeaseGrantResponse { id: 0, ..it } }));
        to_reply(granted, Reply::LeaseGrant, |it| &mut it.header)
    }
}

fn to_reply<T>(
    outcome: Result<tonic::Response<T>, Status>,
    wrap: impl FnOnce(T) -> Reply,
    header: impl FnOnce(&mut T) -> &mut Option<pb::ResponseHeader>,
) -> Reply {
    match outcome {
        Ok(response) => {
            let mut response = response.into_inner();
            comparable_header(header(&mut response));
            wrap(response)
        }
        Err(status) => error_reply(&status),
    }
}

/// etcd returns the keys of a lease in any order.
fn with_sorted_keys(mut lease: pb::LeaseTimeToLiveResponse) -> pb::LeaseTimeToLiveResponse {
    lease.keys.sort();
    lease
}

async fn connect(address: SocketAddr) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap().tcp_nodelay(true);
    eventually("a leader", || async {
        let channel = endpoint.connect().await.ok()?;
        let probe = pb::RangeRequest { key: "probe".into(), ..Default::default() };
        KvClient::new(channel.clone()).range(probe).await.ok()?;
        Some(channel)
    })
    .await
}

/// A directory on tmpfs if possible, since these tests do not depend on the disk.
fn tmpfs_dir() -> TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_none| tempfile::tempdir()).unwrap()
}

fn error_reply(status: &Status) -> Reply {
    // etcd's maintenance service has other messages for the same errors.
    let (code, text) = match (status.code(), status.message()) {
        (Code::Unknown, "auth: permission denied") => (Code::PermissionDenied, "etcdserver: permission denied"),
        (Code::Unknown, "auth: user name is empty") => (Code::InvalidArgument, "etcdserver: user name is empty"),
        (Code::Unknown, "auth: invalid auth token") => (Code::Unauthenticated, "etcdserver: invalid auth token"),
        other => other,
    };
    Reply::Rejected { code, text: text.to_owned() }
}
