//! The hosts that have joined the mesh. These calls need an administrator's certificate.
//!
//! The messages are documented in `meshstore/mesh.proto`.

use proto::mesh::{DrainHostRequest, ListHostsRequest, RemoveHostRequest, hosts_client::HostsClient};
pub use proto::mesh::{JoinedHost, RemoveHostResponse};

use crate::{
    Client, ClientError,
    transport::{Retry, rpc},
};

impl Client {
    /// The hosts that have a grant or a valid certificate, by name.
    ///
    /// # Errors
    /// [`ClientError::Denied`] unless the caller is an administrator.
    pub async fn list_hosts(&self) -> Result<Vec<JoinedHost>, ClientError> {
        Ok(rpc!(self, Retry::Always, HostsClient::list_hosts(ListHostsRequest {}))?.hosts)
    }

    /// Drains a host: removes its workloads from all endpoints, and returns those workloads.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the host has no grant.
    pub async fn drain_host(&self, name: &str) -> Result<Vec<String>, ClientError> {
        self.send_drain(DrainHostRequest { name: name.to_owned(), uncordon: false }).await
    }

    /// Lets the workloads of a drained host register again.
    ///
    /// # Errors
    /// As for [`Self::drain_host`].
    pub async fn uncordon_host(&self, name: &str) -> Result<(), ClientError> {
        self.send_drain(DrainHostRequest { name: name.to_owned(), uncordon: true }).await.map(drop)
    }

    async fn send_drain(&self, request: DrainHostRequest) -> Result<Vec<String>, ClientError> {
        Ok(rpc!(self, Retry::Always, HostsClient::drain_host(request))?.workloads)
    }

    /// Revokes the certificate of a host and all that descend from it, and deletes its grants. The CA log records
    /// `reason`.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if there is no such host.
    pub async fn remove_host(&self, name: &str, reason: &str) -> Result<RemoveHostResponse, ClientError> {
        let request = RemoveHostRequest { name: name.to_owned(), reason: reason.to_owned() };
        rpc!(self, Retry::IfUnsent, HostsClient::remove_host(request))
    }
}
