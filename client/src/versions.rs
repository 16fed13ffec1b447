//! The meshstore versions of the members, and a probe of the cluster. An etcd does not support these calls.
//!
//! The messages are documented in `meshstore/upgrade.proto`.

use std::collections::BTreeMap;

use proto::upgrade::{self as pb, upgrade_client::UpgradeClient};
use tonic::Code;

use crate::{
    Client, ClientError,
    transport::{Retry, rpc},
};

/// The versions that a member reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Versions {
    /// The member's own version, `MAJOR.MINOR.PATCH`.
    pub version: String,
    /// The cluster version, `MAJOR.MINOR`. All members run this release or a later one.
    pub cluster_version: String,
    /// The releases of the other members by ID, `MAJOR.MINOR`, as far as they are known.
    pub members: BTreeMap<u64, String>,
    /// The advertised `HOST:PORT` of the member's control plane port. `None` without a mesh.
    pub mesh_address: Option<String>,
}

impl Client {
    /// The versions that the preferred endpoint reports. `None` for etcd.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn versions(&self) -> Result<Option<Versions>, ClientError> {
        match rpc!(self, Retry::Always, UpgradeClient::versions(pb::VersionsRequest {})) {
            Ok(pb::VersionsResponse { version, cluster_version, members, mesh_address }) => {
                let known = members.into_iter().filter(|member| !member.release.is_empty());
                let members = known.map(|member| (member.id, member.release)).collect();
                let mesh_address = Some(mesh_address).filter(|address| !address.is_empty());
                Ok(Some(Versions { version, cluster_version, members, mesh_address }))
            }
            Err(ClientError::Rejected { code: Code::Unimplemented, .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Commits a no-op entry. If this succeeds, the cluster can write.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] while a rolling upgrade is not complete.
    pub async fn probe(&self) -> Result<pb::ProbeResponse, ClientError> {
        rpc!(self, Retry::Always, UpgradeClient::probe(pb::ProbeRequest {}))
    }
}
