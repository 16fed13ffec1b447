//! Evaluates calls against the configuration of the mesh, without sending them.
//!
//! The messages are documented in `meshstore/explain.proto`.

use proto::mesh::explain_client::ExplainClient;
pub use proto::mesh::{
    AffectedCall, ExplainRequest, ExplainStep, PlanRequest, PlanResponse, SuggestRequest,
    affected_call::Effect,
    explain_step::{Outcome, Stage},
};

use crate::{
    Client, ClientError,
    transport::{Retry, rpc},
};

impl Client {
    /// The steps of a call, from name resolution to the callee's policies.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the call is malformed.
    pub async fn mesh_explain(&self, request: ExplainRequest) -> Result<Vec<ExplainStep>, ClientError> {
        Ok(rpc!(self, Retry::Always, ExplainClient::explain(request))?.steps)
    }

    /// What a change would do to the proxies and to the observed calls. It stores nothing.
    ///
    /// # Errors
    /// [`ClientError::InvalidChange`] if a document is invalid.
    pub async fn mesh_plan(&self, request: PlanRequest) -> Result<PlanResponse, ClientError> {
        rpc!(self, Retry::Always, ExplainClient::plan(request))
    }

    /// YAML with policies that allow the observed calls.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn mesh_suggest_policies(&self, request: SuggestRequest) -> Result<String, ClientError> {
        Ok(rpc!(self, Retry::Always, ExplainClient::suggest_policies(request))?.yaml)
    }
}
