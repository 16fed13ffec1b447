//! What a member does when it runs out of space.
//!
//! - A client's write beyond the quota raises the alarm NOSPACE until an operator disarms it, as in etcd.
//! - The control plane is never rejected for space, and raises no alarm.
//! - A member whose disk is full steps aside if a quorum of the others has space. It raises the alarm only otherwise.
//! - An alarm that a full disk or the mesh's own data has caused clears itself.

use std::{fs, io, sync::atomic::Ordering, time::Duration};

use futures_util::future::join_all;
use proto::member::DiskSpaceRequest;
use raft::{MemberId, Role};
use store::{Alarm, AlarmChange, AlarmKind, Command, Rejection};
use tokio::time::timeout;
use tonic::Status;
use tracing::{info, warn};

use crate::{
    auth::caller::Caller,
    core::Core,
    storage::quota::Shortage,
    wire::status::{database_failed, rejected},
};

/// A marker file in the data directory, which exists if this member's last NOSPACE alarm clears itself. It is a file so
/// that the alarm also clears after the restart that a larger disk or quota needs.
const SELF_CLEARING_FILE: &str = "nospace-clears-itself";
/// How long another member may take to report its disk space.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

impl Core {
    /// Rejects a client's command for which there is no space, and raises the alarm. When a command is applied, the
    /// alarm alone decides.
    pub(super) async fn check_space(&self, command: &Command) -> Result<(), Status> {
        let shortage = || self.space.shortage(command).map_err(|error| database_failed(&error));
        if shortage()?.is_none() {
            return Ok(());
        }
        self.space.reclaim_compacted(&self.view).await;
        match shortage()? {
            None => return Ok(()),
            Some(Shortage::Disk) if !self.has_own_alarm() && self.try_stepping_aside().await => return Ok(()),
            Some(shortage) => self.raise_no_space(shortage).await?,
        }
        Err(rejected(&Rejection::NoSpace))
    }

    /// Raises or clears this member's alarm, by the last measurement of its space.
    pub(crate) async fn update_space_alarm(&self) -> Result<(), Status> {
        if self.space.has_ample_disk() {
            if self.space.set_stepped_aside(false) {
                info!("the disk has space again");
            }
        } else if self.space.is_disk_full() && !self.try_stepping_aside().await {
            return self.raise_no_space(Shortage::Disk).await;
        }
        let has_space = (self.space.has_ample_disk() || self.space.has_stepped_aside()) && !self.space.is_nearly_full();
        if has_space && self.has_own_alarm() && self.config.data_dir.join(SELF_CLEARING_FILE).exists() {
            self.change_alarm(AlarmChange { alarm: self.own_alarm(), raised: false }, &Caller::ControlPlane).await?;
            info!("there is space again, cleared the alarm NOSPACE");
        }
        Ok(())
    }

    /// Lets the cluster go on without this member's disk, if a quorum of the others has space. Returns whether it has.
    ///
    /// The member gives up its leadership. It keeps replicating into its reserve, so that it can still vote if another
    /// member fails.
    async fn try_stepping_aside(&self) -> bool {
        let voters: Vec<_> = self.raft.members().into_iter().filter(|member| member.role == Role::Voter).collect();
        let others = voters.iter().filter(|member| member.id != self.member);
        let with_space: Vec<_> =
            join_all(others.map(|member| self.if_it_has_space(member))).await.into_iter().flatten().collect();
        let is_dispensable = with_space.len() > voters.len() / 2;
        if !self.space.set_stepped_aside(is_dispensable) && is_dispensable {
            warn!("the disk is nearly full: the other members go on, and this one stops once its reserve is used up");
        }
        if is_dispensable
            && self.raft.status().leader == Some(self.member)
            && let Err(error) = self.raft.transfer_leadership(with_space[0]).await
        {
            warn!(%error, "cannot hand the leadership to a member with disk space, will try again");
        }
        is_dispensable
    }

    async fn if_it_has_space(&self, member: &raft::Member) -> Option<MemberId> {
        let mut peers = self.connections.to(member)?;
        let response = timeout(PEER_TIMEOUT, peers.disk_space(DiskSpaceRequest {})).await.ok()?.ok()?;
        response.get_ref().has_space.then_some(member.id)
    }

    fn own_alarm(&self) -> Alarm {
        Alarm { kind: AlarmKind::NoSpace, member: self.member.0 }
    }

    fn has_own_alarm(&self) -> bool {
        self.view.alarms().contains(&self.own_alarm())
    }

    /// Raises the alarm for this member, unless it is raised already.
    async fn raise_no_space(&self, shortage: Shortage) -> Result<(), Status> {
        if self.has_own_alarm() {
            return Ok(());
        }
        let quota_bytes = self.space.quota_bytes();
        let granted_bytes: u64 = self.view.grants().iter().map(|usage| usage.bytes).sum();
        let mesh_bytes = self.mesh_bytes.load(Ordering::Relaxed).max(granted_bytes);
        let is_filled_by_mesh = quota_bytes.is_some_and(|quota| mesh_bytes > quota / 2);
        let clears_itself = shortage == Shortage::Disk || is_filled_by_mesh;
        let why = if shortage == Shortage::Disk { "the disk is full" } else { "the space quota is exceeded" };
        warn!(quota_bytes, clears_itself, "{why}");
        let file = self.config.data_dir.join(SELF_CLEARING_FILE);
        let recorded = if clears_itself { fs::write(file, "") } else { fs::remove_file(file) };
        if let Some(error) = recorded.err().filter(|error| error.kind() != io::ErrorKind::NotFound) {
            warn!(%error, "cannot record whether the alarm NOSPACE clears itself");
        }
        Box::pin(self.change_alarm(AlarmChange { alarm: self.own_alarm(), raised: true }, &Caller::ControlPlane))
            .await
            .map(drop)
    }
}
