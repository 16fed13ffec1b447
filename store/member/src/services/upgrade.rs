//! The service `Upgrade`: the releases of the members, and a probe of whether the log makes progress.

use std::sync::Arc;

use proto::upgrade::{self as pb, upgrade_server::Upgrade};
use tokio::time::timeout;
use tonic::{Request, Response, Status};
use types::Release;

use crate::{
    core::{Core, cluster_version::MemberRelease, propose::replicate_error},
    state_machine::{
        ApplyResult,
        command::{ClusterCommand, Proposal},
    },
    wire::status::timed_out,
};

/// The service `meshstore.upgrade.v1.Upgrade`.
#[derive(Clone, Debug)]
pub(crate) struct UpgradeService(pub(crate) Arc<Core>);

#[tonic::async_trait]
impl Upgrade for UpgradeService {
    async fn versions(&self, _request: Request<pb::VersionsRequest>) -> Result<Response<pb::VersionsResponse>, Status> {
        let wire_member = |member: MemberRelease| pb::MemberVersion {
            id: member.id.0,
            name: member.name,
            release: member.release.map_or_else(String::new, |release| release.to_string()),
        };
        Ok(Response::new(pb::VersionsResponse {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            cluster_version: self.0.version().to_string(),
            mesh_address: self.0.config.advertise_mesh_address.clone().unwrap_or_default(),
            members: self.0.member_releases().into_iter().map(wire_member).collect(),
        }))
    }

    async fn probe(&self, _request: Request<pb::ProbeRequest>) -> Result<Response<pb::ProbeResponse>, Status> {
        // The probe fails until the cluster's version has reached the newest release of any member. An operator uses
        // that to verify that a rolling upgrade is complete.
        let newest = self.0.member_releases().iter().filter_map(|member| member.release).max();
        let upgraded = self.0.require_version(newest.unwrap_or(Release::CURRENT));
        upgraded.map_err(|error| replicate_error(&error.into()))?;
        let replicating = self.0.replicate(Proposal::cluster(&ClusterCommand::Probe), None);
        let result = timeout(self.0.request_timeout(), replicating).await.map_err(|_elapsed| timed_out())?;
        match result.map_err(|error| replicate_error(&error))? {
            ApplyResult::Cluster { index, version } => {
                Ok(Response::new(pb::ProbeResponse { index, cluster_version: version.to_string() }))
            }
            ApplyResult::Store(_) | ApplyResult::Login { .. } | ApplyResult::CaLog(_) | ApplyResult::StaleTerm => {
                unreachable!("a command of the cluster has its own result")
            }
        }
    }
}
