//! etcd's `Maintenance` service: status, alarms, hashes, snapshots, and leadership transfer.

use std::{sync::Arc, time::Duration};

use proto::etcdserverpb::{
    self as pb, alarm_request::AlarmAction, downgrade_request::DowngradeAction, maintenance_server::Maintenance,
};
use raft::{MemberId, MembershipChangeError};
use store::{Alarm, AlarmChange, AlarmKind, AlarmResponse};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use types::{Revision, store_grant::DATA_LOST_ERROR};

use crate::{
    ETCD_API_VERSION,
    auth::caller::Caller,
    core::Core,
    snapshot::{self, stream::SnapshotSlots},
    wire::{
        convert::{alarm_kind, alarm_member, alarm_type},
        status::{
            bad_leader_transferee, database_failed, downgrades_by_export, invalid_downgrade_version,
            no_downgrade_in_progress, not_changed, not_leader, unknown_enum, unknown_method,
            wrong_downgrade_version_format,
        },
        versions::etcd_minor,
    },
};

/// How long a defragmentation waits for compacted history to be deleted.
const COMPACTION_WAIT: Duration = Duration::from_secs(1);

/// Implements etcd's `Maintenance` service.
#[derive(Clone, Debug)]
pub(crate) struct MaintenanceService {
    pub(crate) core: Arc<Core>,
    pub(crate) state: engine::EngineDir,
    pub(crate) snapshots: SnapshotSlots,
}

#[tonic::async_trait]
impl Maintenance for MaintenanceService {
    async fn status(&self, _request: Request<pb::StatusRequest>) -> Result<Response<pb::StatusResponse>, Status> {
        let core = &self.core;
        let raft = core.raft.status();
        let in_use = core.space.measure().map_err(|error| database_failed(&error))?;
        let on_disk = core.space.disk_bytes().map_err(|error| database_failed(&error))?.max(in_use);
        let no_leader = raft.leader.is_none().then(|| "etcdserver: no leader".to_owned());
        let low_disk = core.space.has_stepped_aside().then(|| "etcdserver: the disk is nearly full".to_owned());
        let kept = self.state.databases().and_then(|databases| databases.kept_damage().ok()?);
        let repaired = kept.map(|(dir, reason)| {
            format!(
                "etcdserver: damaged state: {reason}. The member has repaired it; delete {} to clear this",
                dir.display()
            )
        });
        // Only the leader learns when a mismatch has ended.
        let dispute = core.standing.dispute().filter(|_| raft.leader == Some(core.member));
        let dispute = dispute.map(|reason| format!("etcdserver: damaged state: {reason}"));
        let lost = core.has_lost_data()?.then(|| DATA_LOST_ERROR.to_owned());
        let alarms = core.view.alarms().into_iter().map(alarm_text);
        Ok(Response::new(pb::StatusResponse {
            header: Some(core.header(core.view.revision())),
            version: ETCD_API_VERSION.to_owned(),
            db_size: bytes(on_disk),
            leader: raft.leader.map_or(0, |leader| leader.0),
            raft_index: raft.commit_index,
            raft_term: raft.term,
            raft_applied_index: raft.applied_index,
            errors: [no_leader, low_disk, repaired, dispute, lost].into_iter().flatten().chain(alarms).collect(),
            db_size_in_use: bytes(in_use),
            is_learner: core.raft.is_learner(),
            storage_version: format!("{}.0", etcd_minor(core.version())),
            db_size_quota: core.space.quota_bytes().map_or(-1, bytes),
            downgrade_info: Some(pb::DowngradeInfo::default()),
        }))
    }

    async fn alarm(&self, request: Request<pb::AlarmRequest>) -> Result<Response<pb::AlarmResponse>, Status> {
        let caller = Caller::of(&request);
        let request = request.into_inner();
        if request.action != i32::from(AlarmAction::Get) {
            self.core.require_root(&caller)?;
        }
        let kind = alarm_kind(request.alarm)?;
        let raised = match AlarmAction::try_from(request.action) {
            Ok(AlarmAction::Get) => return self.alarms(kind).await,
            Ok(AlarmAction::Activate) => true,
            Ok(AlarmAction::Deactivate) => false,
            Err(_) => return Err(unknown_enum("AlarmRequest.action", request.action)),
        };
        let Some(kind) = kind else { return Ok(self.alarm_response(self.core.view.revision(), [])) };
        let change = AlarmChange { alarm: Alarm { kind, member: request.member_id }, raised };
        let AlarmResponse { revision, alarm } = self.core.change_alarm(change, &caller).await?;
        let event =
            format!("{} the alarm {}", if raised { "raised" } else { "disarmed" }, alarm_type(kind).as_str_name());
        Ok(proto::audited(self.alarm_response(revision, alarm).into_inner(), event))
    }

    /// Reclaims the space of deleted history now. The member also does that automatically.
    async fn defragment(
        &self,
        _request: Request<pb::DefragmentRequest>,
    ) -> Result<Response<pb::DefragmentResponse>, Status> {
        let core = &self.core;
        // A timeout is no error, because the remaining space is reclaimed later.
        let _elapsed = timeout(COMPACTION_WAIT, core.view.finished_compaction()).await.is_err();
        core.space.reclaim_compacted(&core.view).await;
        Ok(proto::audited(pb::DefragmentResponse::default(), format!("defragmented the member {}", core.member)))
    }

    async fn hash(&self, _request: Request<pb::HashRequest>) -> Result<Response<pb::HashResponse>, Status> {
        let history = self.core.view.complete_history(None).await;
        let hash = self.core.scan_as(&store::Principal::Trusted, move |_| history.hash_all()).await?;
        let header = Some(self.core.header(hash.revision));
        Ok(Response::new(pb::HashResponse { header, hash: hash.hash }))
    }

    async fn hash_kv(&self, request: Request<pb::HashKvRequest>) -> Result<Response<pb::HashKvResponse>, Status> {
        let at = Revision::new(request.into_inner().revision);
        let history = self.core.view.complete_history(at).await;
        let hash = self.core.scan_as(&store::Principal::Trusted, move |_| history.hash_keys()).await?;
        Ok(Response::new(pb::HashKvResponse {
            header: Some(self.core.header(hash.revision)),
            hash: hash.hash,
            compact_revision: hash.compacted,
            hash_revision: hash.hashed.get(),
        }))
    }

    /// Transfers the leadership. As in etcd, only the leader accepts this call.
    async fn move_leader(
        &self,
        request: Request<pb::MoveLeaderRequest>,
    ) -> Result<Response<pb::MoveLeaderResponse>, Status> {
        let member = self.core.member;
        let leader = self.core.raft.status().leader;
        if leader != Some(member) {
            return Err(not_leader());
        }
        let target = MemberId(request.into_inner().target_id);
        if target != member {
            self.core.raft.transfer_leadership(target).await.map_err(|error| match error {
                MembershipChangeError::NotFound(_) | MembershipChangeError::NotVoter(_) => bad_leader_transferee(),
                error => not_changed(&error),
            })?;
        }
        Ok(proto::audited(pb::MoveLeaderResponse::default(), format!("moved the leadership to the member {target}")))
    }

    async fn downgrade(
        &self,
        request: Request<pb::DowngradeRequest>,
    ) -> Result<Response<pb::DowngradeResponse>, Status> {
        let request = request.into_inner();
        match DowngradeAction::try_from(request.action) {
            Ok(DowngradeAction::Validate) => {
                downgrade_target(&request.version)?;
                let header = Some(self.core.header(self.core.view.revision()));
                let version = format!("{}.{}", API.0, API.1);
                Ok(Response::new(pb::DowngradeResponse { header, version }))
            }
            Ok(DowngradeAction::Enable) => {
                downgrade_target(&request.version)?;
                Err(downgrades_by_export())
            }
            Ok(DowngradeAction::Cancel) => Err(no_downgrade_in_progress()),
            Err(_) => Err(unknown_method()),
        }
    }

    type SnapshotStream = ReceiverStream<Result<pb::SnapshotResponse, Status>>;

    async fn snapshot(&self, _request: Request<pb::SnapshotRequest>) -> Result<Response<Self::SnapshotStream>, Status> {
        let stream = snapshot::stream::stream(&self.core, self.state.clone(), &self.snapshots);
        Ok(proto::audited(stream, "took a snapshot of the store".to_owned()))
    }
}

impl MaintenanceService {
    /// The alarms of one kind, or all. As in etcd, the member id in the request is ignored. Source: etcd
    /// `AlarmStore.Get`.
    async fn alarms(&self, kind: Option<AlarmKind>) -> Result<Response<pb::AlarmResponse>, Status> {
        self.core.wait_for_read_index().await?;
        let has_kind = |alarm: &Alarm| kind.is_none_or(|kind| alarm.kind == kind);
        let alarms = self.core.view.alarms().into_iter().filter(has_kind);
        Ok(self.alarm_response(self.core.view.revision(), alarms))
    }

    fn alarm_response(
        &self,
        revision: Revision,
        alarms: impl IntoIterator<Item = Alarm>,
    ) -> Response<pb::AlarmResponse> {
        let alarms = alarms.into_iter().map(alarm_member).collect();
        Response::new(pb::AlarmResponse { header: Some(self.core.header(revision)), alarms })
    }
}

/// An alarm as Go prints `AlarmMember`: without a member id of 0, and with a trailing space.
fn alarm_text(alarm: Alarm) -> String {
    let kind = alarm_type(alarm.kind).as_str_name();
    if alarm.member == 0 { format!("alarm:{kind} ") } else { format!("memberID:{} alarm:{kind} ", alarm.member) }
}

/// Major and minor version of etcd's API.
const API: (u64, u64) = (3, 6);

/// Accepts only the previous minor version. Source: etcd `server/etcdserver/version`.
fn downgrade_target(version: &str) -> Result<(), Status> {
    let target = major_and_minor(version).ok_or_else(wrong_downgrade_version_format)?;
    if target == (API.0, API.1 - 1) { Ok(()) } else { Err(invalid_downgrade_version()) }
}

/// `3.5`, `3.5.1` and `3.5.1-rc.0` are all version 3.5.
fn major_and_minor(version: &str) -> Option<(u64, u64)> {
    let (release, _) = version.split_once(['-', '+']).unwrap_or((version, ""));
    let numbers: Vec<u64> = release.split('.').map(|number| number.parse().ok()).collect::<Option<_>>()?;
    match numbers[..] {
        [major, minor] | [major, minor, _] => Some((major, minor)),
        _ => None,
    }
}

fn bytes(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_previous_version_is_a_downgrade_target() {
        let message_for = |version| downgrade_target(version).map_err(|status| status.message().to_owned());
        let format = Err("etcdserver: wrong downgrade target version format".to_owned());
        let invalid = Err("etcdserver: invalid downgrade target version".to_owned());
        for version in ["3.5", "3.5.0", "3.5.7-rc.1", "03.5"] {
            assert_eq!(message_for(version), Ok(()), "{version}");
        }
        for version in ["", "3", "abc", "v3.5", "3.5.", "3.5.0.1"] {
            assert_eq!(message_for(version), format, "{version}");
        }
        for version in ["3.6", "3.4", "4.0", "3.7.1"] {
            assert_eq!(message_for(version), invalid, "{version}");
        }
    }

    #[test]
    fn alarms_have_etcds_text() {
        let alarm = |kind, member| alarm_text(Alarm { kind, member });
        assert_eq!(alarm(AlarmKind::NoSpace, 0), "alarm:NOSPACE ");
        assert_eq!(alarm(AlarmKind::Corrupt, 77), "memberID:77 alarm:CORRUPT ");
    }
}
