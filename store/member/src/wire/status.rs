//! Errors as gRPC statuses.
//!
//! - Codes and messages are exactly those of etcd, because clients compare them.
//!
//! Source: etcd `api/v3rpc/rpctypes/error.go`.

use std::fmt::Display;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use http_body::Frame;
use raft::{MemberId, MembershipChangeError, ProposeError, ReadError};
use store::{AuthRejection, CommandResponse, Failure, GrantExceeded, Rejection};
use tonic::Status;
use tracing::error;
use types::{LeaseId, SpiffeId, store_grant::DATA_LOST_ERROR};

/// The store rejected a request.
pub(crate) fn rejected(rejection: &Rejection) -> Status {
    match rejection {
        Rejection::KeyNotProvided => Status::invalid_argument("etcdserver: key is not provided"),
        Rejection::KeyNotFound => Status::invalid_argument("etcdserver: key not found"),
        Rejection::ValueProvided => Status::invalid_argument("etcdserver: value is provided"),
        Rejection::LeaseProvided => Status::invalid_argument("etcdserver: lease is provided"),
        Rejection::TooManyOps => Status::invalid_argument("etcdserver: too many operations in txn request"),
        Rejection::DuplicateKey => Status::invalid_argument("etcdserver: duplicate key given in txn request"),
        Rejection::InvalidSortOption => Status::invalid_argument("etcdserver: invalid sort option"),
        Rejection::RequestTooLarge => Status::invalid_argument("etcdserver: request is too large"),
        Rejection::Compacted { .. } => compacted(),
        Rejection::FutureRevision { .. } => {
            Status::out_of_range("etcdserver: mvcc: required revision is a future revision")
        }
        Rejection::LeaseNotFound(_) => Status::not_found("etcdserver: requested lease not found"),
        Rejection::LeaseExists(_) => Status::failed_precondition("etcdserver: lease already exists"),
        Rejection::LeaseTtlTooLarge => Status::out_of_range("etcdserver: too large lease TTL"),
        // etcd's clients resume a watch after this code.
        Rejection::Grant(GrantExceeded::UnreadResponses) => Status::unavailable(rejection.to_string()),
        Rejection::Grant(exceeded) => Status::resource_exhausted(exceeded.to_string()),
        Rejection::NoSpace => Status::resource_exhausted("etcdserver: mvcc: database space exceeded"),
        Rejection::Corrupt => Status::data_loss("etcdserver: corrupt cluster"),
        Rejection::Auth(rejection) => auth_rejected(*rejection),
    }
}

/// Authentication or authorization failed, or a change of users and roles is not possible.
pub(crate) fn auth_rejected(rejection: AuthRejection) -> Status {
    match rejection {
        AuthRejection::UserEmpty => Status::invalid_argument("etcdserver: user name is empty"),
        AuthRejection::OldRevision => Status::invalid_argument("etcdserver: revision of auth store is old"),
        AuthRejection::PermissionDenied => Status::permission_denied("etcdserver: permission denied"),
        AuthRejection::RootUserNotExist => Status::failed_precondition("etcdserver: root user does not exist"),
        AuthRejection::RootRoleNotExist => Status::failed_precondition("etcdserver: root user does not have root role"),
        AuthRejection::UserAlreadyExists => Status::failed_precondition("etcdserver: user name already exists"),
        AuthRejection::UserNotFound => Status::failed_precondition("etcdserver: user name not found"),
        AuthRejection::RoleEmpty => Status::invalid_argument("etcdserver: role name is empty"),
        AuthRejection::RoleAlreadyExists => Status::failed_precondition("etcdserver: role name already exists"),
        AuthRejection::RoleNotFound => Status::failed_precondition("etcdserver: role name not found"),
        AuthRejection::AuthFailed => {
            Status::invalid_argument("etcdserver: authentication failed, invalid user ID or password")
        }
        AuthRejection::PermissionNotGiven => Status::invalid_argument("etcdserver: permission not given"),
        AuthRejection::RoleNotGranted => Status::failed_precondition("etcdserver: role is not granted to the user"),
        AuthRejection::PermissionNotGranted => {
            Status::failed_precondition("etcdserver: permission is not granted to the role")
        }
        AuthRejection::NotEnabled => Status::failed_precondition("etcdserver: authentication is not enabled"),
        AuthRejection::InvalidToken => Status::unauthenticated("etcdserver: invalid auth token"),
        AuthRejection::InvalidManagement => Status::invalid_argument("etcdserver: invalid auth management"),
    }
}

/// The revision was compacted. A watch that starts at such a revision is cancelled with the same message.
pub(crate) const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";

/// The revision was compacted, or is negative.
pub(crate) fn compacted() -> Status {
    Status::out_of_range(COMPACTED)
}

/// The API has no such enum value.
pub(crate) fn unknown_enum(field: &str, value: i32) -> Status {
    Status::invalid_argument(format!("etcdserver: {field} {value} is not known"))
}

/// A read was rejected, or failed.
pub(crate) fn failed(failure: &Failure) -> Status {
    match failure {
        Failure::Rejected(rejection) => rejected(rejection),
        Failure::Storage(cause) => {
            error!(error = %cause, "cannot read the store");
            Status::unknown(format!("etcdserver: {cause}"))
        }
    }
}

/// The member's database failed.
pub(crate) fn database_failed(error: &engine::EngineError) -> Status {
    error!(%error, "the database failed");
    Status::unknown(format!("etcdserver: {error}"))
}

/// A write has no response.
pub(crate) fn not_proposed(error: &ProposeError) -> Status {
    match error {
        ProposeError::NoLeader => no_leader(),
        ProposeError::Busy => too_many_requests(),
        ProposeError::TooLarge { .. } => Status::invalid_argument("etcdserver: request is too large"),
        ProposeError::Expired => timed_out(),
        ProposeError::Unknown => {
            Status::unavailable("etcdserver: request timed out, possibly due to previous leader failure")
        }
        ProposeError::Stopped => server_stopped(),
    }
}

/// A read could not be made linearizable.
pub(crate) fn not_confirmed(error: &ReadError) -> Status {
    match error {
        ReadError::NoLeader => no_leader(),
        ReadError::NoQuorum => timed_out(),
        ReadError::Busy => too_many_requests(),
        ReadError::Stopped => server_stopped(),
    }
}

/// Another member has become the leader.
pub(crate) fn leader_changed() -> Status {
    Status::unavailable("etcdserver: leader changed")
}

/// The membership was not changed, or it is not known whether it was.
pub(crate) fn not_changed(error: &MembershipChangeError) -> Status {
    match error {
        MembershipChangeError::NoLeader => no_leader(),
        MembershipChangeError::Unknown => timed_out(),
        MembershipChangeError::InProgress => too_many_requests(),
        MembershipChangeError::Exists(_) => Status::failed_precondition("etcdserver: member ID already exist"),
        MembershipChangeError::NameTaken { name, by } => name_taken(name, *by),
        MembershipChangeError::NotFound(_) | MembershipChangeError::Removed(_) => member_not_found(),
        MembershipChangeError::NotLearner(_) => {
            Status::failed_precondition("etcdserver: can only promote a learner member")
        }
        MembershipChangeError::NotVoter(_) => bad_leader_transferee(),
        MembershipChangeError::NotReady { .. } => {
            Status::failed_precondition("etcdserver: can only promote a learner member which is in sync with leader")
        }
        MembershipChangeError::WouldLoseQuorum => {
            Status::failed_precondition("etcdserver: re-configuration failed due to not enough started members")
        }
        MembershipChangeError::Invalid(reason) => Status::invalid_argument(format!("etcdserver: {reason}")),
        MembershipChangeError::Stopped => server_stopped(),
    }
}

/// Another member has the name already. etcd has no such error, since it allows the same name twice.
pub(crate) fn name_taken(name: &str, by: MemberId) -> Status {
    Status::already_exists(MembershipChangeError::NameTaken { name: name.to_owned(), by }.to_string())
}

/// A viewer or an editor has called a method for keys, or for `root`.
pub(crate) fn not_an_administrator(id: &SpiffeId) -> Status {
    Status::permission_denied(format!("{id} is not an administrator of the cluster"))
}

/// No grant names the caller's service account.
pub(crate) fn no_store_grant(account: &str) -> Status {
    Status::permission_denied(format!(
        "the service account {account} has no StoreGrant: an administrator has to name it in spec.readers or spec.writers of one"
    ))
}

/// A user of this host has called the plaintext port of a mesh without authentication.
pub(crate) fn other_local_user(uid: Option<u32>) -> Status {
    let client = uid.map_or_else(
        || "the kernel does not name this client's user".to_owned(),
        |uid| format!("this client has the UID {uid}"),
    );
    Status::permission_denied(format!(
        "in a mesh, the plaintext port serves only root and the server's own user, and {client}. Give it a password \
         and run 'meshstore store auth enable', or start the server with --insecure-plaintext to admit all users"
    ))
}

/// An application has called a store that was rebuilt without its keys. Clients try again at this code.
pub(crate) fn data_lost() -> Status {
    Status::unavailable(format!(
        "{DATA_LOST_ERROR}: an administrator has to restore a backup, or run 'meshstore store accept-loss' in a \
         server's pod"
    ))
}

/// This member knows of no leader.
pub(crate) fn no_leader() -> Status {
    Status::unavailable("etcdserver: no leader")
}

/// The cluster has the maximum number of learners.
pub(crate) fn too_many_learners() -> Status {
    Status::failed_precondition("etcdserver: too many learner members in cluster")
}

/// There is no member with this id.
pub(crate) fn member_not_found() -> Status {
    Status::not_found("etcdserver: member not found")
}

/// Another member has the same peer URL.
pub(crate) fn peer_url_exists() -> Status {
    Status::failed_precondition("etcdserver: Peer URLs already exists")
}

/// A learner does not serve this request.
pub(crate) fn not_for_learners() -> Status {
    Status::failed_precondition("etcdserver: rpc not supported for learner")
}

/// A member cannot be added, because this member has no peer port.
pub(crate) fn peer_port_disabled() -> Status {
    Status::failed_precondition(
        "etcdserver: other members cannot connect to this one: run 'meshstore cluster bootstrap' on it, or set \
         --peer-cert-file, --peer-key-file and --peer-trusted-ca-file; and set --initial-advertise-peer-urls \
         https://HOST:2380",
    )
}

/// One message renews too many leases.
pub(crate) fn too_many_leases() -> Status {
    Status::invalid_argument("too many leases in one request")
}

/// The request took longer than the server allows.
pub(crate) fn timed_out() -> Status {
    Status::unavailable("etcdserver: request timed out")
}

/// The client's deadline has passed. A write may or may not have happened.
pub(crate) fn deadline_exceeded() -> Status {
    Status::deadline_exceeded("context deadline exceeded")
}

/// The header `grpc-timeout` of a gRPC call is malformed. Source: grpc-go `http2_server.go`.
pub(crate) fn malformed_timeout(text: &[u8]) -> Status {
    Status::internal(format!("malformed grpc-timeout: {:?}", String::from_utf8_lossy(text)))
}

/// A snapshot cannot be written or sent, for instance because the disk is full.
pub(crate) fn no_snapshot(error: &impl Display) -> Status {
    Status::unknown(format!("etcdserver: cannot make a snapshot: {error}"))
}

/// A client tried to write under `/mesh/`.
pub(crate) fn mesh_keys_are_reserved() -> Status {
    Status::permission_denied(
        "only the mesh API can write keys under /mesh/: use 'meshstore mesh apply' or 'meshstore mesh delete'",
    )
}

/// A client tried to raise an alarm in a cluster with a mesh.
pub(crate) fn alarms_are_reserved() -> Status {
    Status::permission_denied(
        "in a cluster with a mesh, only members raise alarms, since an alarm blocks policies: clients can list and disarm them",
    )
}

/// A client tried to use the lease of a key under `/mesh/`.
pub(crate) fn mesh_leases_are_reserved(lease: LeaseId) -> Status {
    Status::permission_denied(format!(
        "lease {lease} belongs to a workload of the mesh, and only the workload's proxy can use it: grant a lease of your \
         own with 'lease grant'"
    ))
}

/// Only the leader serves this request.
pub(crate) fn not_leader() -> Status {
    Status::failed_precondition("etcdserver: not leader")
}

/// The named member cannot become the leader.
pub(crate) fn bad_leader_transferee() -> Status {
    Status::failed_precondition("etcdserver: bad leader transferee")
}

/// The downgrade version is malformed.
pub(crate) fn wrong_downgrade_version_format() -> Status {
    Status::invalid_argument("etcdserver: wrong downgrade target version format")
}

/// The downgrade version is not the previous minor version.
pub(crate) fn invalid_downgrade_version() -> Status {
    Status::invalid_argument("etcdserver: invalid downgrade target version")
}

/// No downgrade is in progress.
pub(crate) fn no_downgrade_in_progress() -> Status {
    Status::failed_precondition("etcdserver: no inflight downgrade job")
}

/// This store cannot downgrade, because its data is not in etcd's format.
pub(crate) fn downgrades_by_export() -> Status {
    Status::failed_precondition(
        "etcdserver: this member's data is not in etcd's own format: use 'meshstore store snapshot export' to move to etcd",
    )
}

/// The API has no such action.
pub(crate) fn unknown_method() -> Status {
    Status::unknown("etcdserver: unknown method")
}

/// A streamed range must be sorted by key.
pub(crate) fn stream_in_key_order_only() -> Status {
    Status::unimplemented("RangeStream does not support custom sort orders")
}

/// A streamed range cannot be filtered by revisions.
pub(crate) fn stream_without_filters_only() -> Status {
    Status::unimplemented("RangeStream does not support revision filters")
}

/// The member is shutting down.
pub(crate) fn server_stopped() -> Status {
    Status::unavailable("etcdserver: server stopped")
}

/// An error as etcd's lock and election services return it: the same message, but no code.
pub(crate) fn without_code(status: &Status) -> Status {
    Status::unknown(status.message())
}

/// The key of a waiting client no longer exists.
pub(crate) fn session_expired() -> Status {
    Status::unknown("mutex: session is expired")
}

/// The election has no leader.
pub(crate) fn no_leader_elected() -> Status {
    Status::unknown("election: no leader")
}

/// The named key is not the leader's, or no longer.
pub(crate) fn not_elected() -> Status {
    Status::unknown("election: not leader")
}

/// The request does not name the leader's key.
pub(crate) fn no_leader_key() -> Status {
    Status::unknown(r#""leader" field must be provided"#)
}

/// The URLs of a member are not valid.
pub(crate) fn bad_member_urls() -> Status {
    Status::invalid_argument("etcdserver: given member URLs are invalid")
}

/// Too many requests are waiting.
pub(crate) fn too_many_requests() -> Status {
    Status::resource_exhausted("etcdserver: too many requests")
}

/// The password is longer than bcrypt can hash.
pub(crate) fn password_too_long() -> Status {
    Status::unknown("bcrypt: password length exceeds 72 bytes")
}

/// The member has only the public key, and cannot issue tokens.
pub(crate) fn verify_only_key() -> Status {
    Status::unknown("auth: token signing attempted with verify-only key")
}

/// Signing a token failed.
pub(crate) fn token_cannot_be_signed() -> Status {
    Status::unknown("auth: failed to sign a token")
}

/// The trailers that end a stream with a status.
pub(crate) fn trailers(status: &Status) -> Result<Frame<Bytes>, Status> {
    let mut trailers = HeaderMap::new();
    status.add_header(&mut trailers)?;
    Ok(Frame::trailers(trailers))
}

/// A status as Go prints it. etcd's clients search for this message in the cancel reason of a watch.
///
/// Source: grpc-go `status.Error.Error`; etcd `clientv3/watch.go`, `shouldRetryWatch`.
pub(crate) fn go_error_string(status: &Status) -> String {
    format!("rpc error: code = {:?} desc = {}", status.code(), status.message())
}

/// A command got another command's response, which is a bug in this binary.
pub(crate) fn unexpected_response(response: &CommandResponse) -> Status {
    Status::internal(format!("etcdserver: unexpected response type: {:?}", std::mem::discriminant(response)))
}

/// The JSON gateway has no such path.
pub(crate) fn no_such_path() -> Status {
    Status::not_found("Not Found")
}

/// The JSON gateway accepts only `POST`.
pub(crate) fn only_post() -> Status {
    Status::unimplemented("Method Not Allowed")
}

/// The header `Grpc-Timeout` of an HTTP request is malformed. Source: grpc-gateway `annotateContext`.
pub(crate) fn invalid_timeout(field: &HeaderValue) -> Status {
    Status::invalid_argument(format!("invalid grpc-timeout: {}", String::from_utf8_lossy(field.as_bytes())))
}
