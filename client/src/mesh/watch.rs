//! Watches the resources of the mesh.

use dial::Backoff;
use proto::mesh::{WatchRequest, WatchResponse, mesh_client::MeshClient};
use tonic::Streaming;

use crate::{
    Client, ClientError,
    error::FailureKind,
    transport::{RETRY, Retry, rpc},
};

/// A watch of resources. After a lost connection it resumes on any endpoint, so it yields each change once, in order.
#[derive(Debug)]
pub struct ResourceWatch {
    client: Client,
    /// The request that resumes the watch. Its revision is that of the last response.
    request: WatchRequest,
    /// The stream of responses. `None` between two connections.
    responses: Option<Streaming<WatchResponse>>,
    backoff: Backoff,
}

impl Client {
    /// Watches resources. Without a revision in the request, the first response has all current resources.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the kind is unknown, or if the certificate has too many watches.
    pub async fn mesh_watch(&self, request: WatchRequest) -> Result<ResourceWatch, ClientError> {
        let responses = Some(open(self, &request).await?);
        Ok(ResourceWatch { client: self.clone(), request, responses, backoff: RETRY })
    }
}

impl ResourceWatch {
    /// Waits for the next response. It is cancel safe.
    ///
    /// # Errors
    /// [`ClientError::Unavailable`] if no endpoint responds within the request timeout. The next call then tries again.
    /// [`ClientError::Compacted`] if the store no longer has the missed changes: start a new watch without a revision.
    pub async fn next(&mut self) -> Result<WatchResponse, ClientError> {
        loop {
            let Some(responses) = &mut self.responses else {
                self.backoff.sleep().await;
                self.responses = Some(open(&self.client, &self.request).await?);
                continue;
            };
            let status = match responses.message().await {
                Ok(Some(response)) => {
                    self.request.revision = self.request.revision.max(response.revision);
                    self.backoff.reset();
                    return Ok(response);
                }
                ended => ended.err(),
            };
            self.responses = None;
            if let Some(status) = status.filter(|status| FailureKind::of(status) == FailureKind::Responded) {
                return Err(ClientError::from_server(&status));
            }
            self.client.transport.preferred().fail_over();
        }
    }
}

async fn open(client: &Client, request: &WatchRequest) -> Result<Streaming<WatchResponse>, ClientError> {
    rpc!(client, Retry::Always, MeshClient::watch(request.clone()))
}
