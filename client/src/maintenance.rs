//! Status and maintenance of single members: alarms, hashes, defragmentation, leadership.

use crate::{
    Client, ClientError, Header,
    transport::{Retry, rpc},
};
use proto::etcdserverpb::{self as pb, alarm_request::AlarmAction, maintenance_client::MaintenanceClient};
use types::Revision;

/// The status of the responding member. Source: etcd v3 `StatusResponse`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatusResponse {
    /// The responding member.
    pub header: Header,
    /// The store's revision on this member.
    pub revision: Revision,
    /// The etcd version that it is compatible with.
    pub version: String,
    /// Bytes on disk.
    pub db_size_bytes: i64,
    /// Bytes on disk that are in use.
    pub db_size_in_use_bytes: i64,
    /// The quota of the database; 0 or less without one.
    pub db_size_quota_bytes: i64,
    /// The leader. 0 if there is none.
    pub leader: u64,
    /// The last index of the member's log.
    pub raft_index: u64,
    /// The member's Raft term.
    pub raft_term: u64,
    /// The last applied index.
    pub raft_applied_index: u64,
    /// The member's errors, such as alarms.
    pub errors: Vec<String>,
    /// Whether it is a learner (a non-voting member).
    pub is_learner: bool,
}

/// The type of an alarm. An alarm blocks writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AlarmKind {
    /// A member has no disk space left, or its quota is exceeded.
    NoSpace,
    /// A member's data is inconsistent with that of the others.
    Corrupt,
    /// A type that this client does not know.
    Unknown(i32),
}

impl AlarmKind {
    fn from_wire(value: i32) -> Self {
        match pb::AlarmType::try_from(value) {
            Ok(pb::AlarmType::Nospace) => Self::NoSpace,
            Ok(pb::AlarmType::Corrupt) => Self::Corrupt,
            Ok(pb::AlarmType::None) | Err(_) => Self::Unknown(value),
        }
    }

    /// The number in etcd's protocol.
    pub fn number(self) -> i32 {
        match self {
            Self::NoSpace => pb::AlarmType::Nospace.into(),
            Self::Corrupt => pb::AlarmType::Corrupt.into(),
            Self::Unknown(value) => value,
        }
    }
}

/// An alarm, and the member that raised it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Alarm {
    /// The member.
    pub member_id: u64,
    /// The type.
    pub kind: AlarmKind,
}

/// The response to a call that lists or disarms alarms.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AlarmsResponse {
    /// The responding member.
    pub header: Header,
    /// The store's revision, if the server sends it.
    pub revision: Option<Revision>,
    /// The active alarms, or the disarmed ones.
    pub alarms: Vec<Alarm>,
}

/// A hash of a member's keys and their history. Members with the same `compact_revision` must have the same hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashKvResponse {
    /// The responding member.
    pub header: Header,
    /// The store's revision on this member.
    pub revision: Revision,
    /// The hash of everything up to the requested revision.
    pub hash: u32,
    /// The last compacted revision, if there is one.
    pub compact_revision: Option<Revision>,
}

impl Client {
    /// The status of the preferred endpoint. Source: etcd v3 `Maintenance.Status`.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn status(&self) -> Result<StatusResponse, ClientError> {
        let response = rpc!(self, Retry::Always, MaintenanceClient::status(pb::StatusRequest {}))?;
        let (header, revision) = Header::with_revision(response.header, None)?;
        Ok(StatusResponse {
            header,
            revision,
            version: response.version,
            db_size_bytes: response.db_size,
            db_size_in_use_bytes: response.db_size_in_use,
            leader: response.leader,
            raft_index: response.raft_index,
            raft_term: response.raft_term,
            raft_applied_index: response.raft_applied_index,
            errors: response.errors,
            db_size_quota_bytes: response.db_size_quota,
            is_learner: response.is_learner,
        })
    }

    /// Lists all alarms. Source: etcd v3 `Maintenance.Alarm`.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn alarms(&self) -> Result<AlarmsResponse, ClientError> {
        let request = pb::AlarmRequest { action: AlarmAction::Get.into(), member_id: 0, alarm: 0 };
        self.alarm(Retry::Always, request).await
    }

    /// Disarms an alarm, and returns it. It is raised again if its cause remains. Source: etcd v3 `Maintenance.Alarm`.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn alarm_disarm(&self, alarm: Alarm) -> Result<AlarmsResponse, ClientError> {
        let action = AlarmAction::Deactivate.into();
        let request = pb::AlarmRequest { action, member_id: alarm.member_id, alarm: alarm.kind.number() };
        self.alarm(Retry::IfUnsent, request).await
    }

    async fn alarm(&self, retry: Retry, request: pb::AlarmRequest) -> Result<AlarmsResponse, ClientError> {
        let response = rpc!(self, retry, MaintenanceClient::alarm(request))?;
        let (header, revision) = Header::from_wire(response.header);
        let alarm =
            |alarm: pb::AlarmMember| Alarm { member_id: alarm.member_id, kind: AlarmKind::from_wire(alarm.alarm) };
        Ok(AlarmsResponse { header, revision, alarms: response.alarms.into_iter().map(alarm).collect() })
    }

    /// Defragments the preferred endpoint. An etcd serves no other requests meanwhile. Source: etcd v3
    /// `Maintenance.Defragment`.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn defragment(&self) -> Result<(), ClientError> {
        rpc!(self, Retry::Always, MaintenanceClient::defragment(pb::DefragmentRequest {}))?;
        Ok(())
    }

    /// Hashes a member's keys and their history, up to `revision` or to the latest. Source: etcd v3
    /// `Maintenance.HashKV`.
    ///
    /// # Errors
    /// [`ClientError::Compacted`] if `revision` is compacted, `Rejected` if it is in the future.
    pub async fn hash_kv(&self, revision: Option<Revision>) -> Result<HashKvResponse, ClientError> {
        let request = pb::HashKvRequest { revision: revision.map_or(0, Revision::get) };
        let response = rpc!(self, Retry::Always, MaintenanceClient::hash_kv(request))?;
        let (header, revision) = Header::with_revision(response.header, None)?;
        let compact_revision = Revision::new(response.compact_revision);
        Ok(HashKvResponse { header, revision, hash: response.hash, compact_revision })
    }

    /// Transfers leadership to another member. Only the leader can do that. Source: etcd v3 `Maintenance.MoveLeader`.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the endpoint is not the leader, or `target` is no voting member.
    pub async fn move_leader(&self, target: u64) -> Result<(), ClientError> {
        let request = pb::MoveLeaderRequest { target_id: target };
        rpc!(self, Retry::IfUnsent, MaintenanceClient::move_leader(request))?;
        Ok(())
    }
}
