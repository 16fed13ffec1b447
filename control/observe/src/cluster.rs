//! Fans a query out to the other members.

use std::{collections::HashMap, time::Duration};

use control::ServerEntry;
use futures_util::future::join_all;
use net::{Connector, call_error};
use parking_lot::Mutex;
use proto::mesh::{ObserveRequest, ObservedMember, observe_client::ObserveClient};
use tls::{Credentials, ExpectedPeer};
use tokio::time::timeout;
use tonic::{
    Code, Response, Status,
    transport::{Channel, Endpoint},
};
use types::SpiffeId;

/// Maximum size of another member's response.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// Why another member's part of a response is missing. The message follows the member's name.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MemberQueryError {
    #[error("{0} is not HOST:PORT")]
    Address(String),
    #[error("does not respond within {0:?}")]
    Timeout(Duration),
    #[error("runs an earlier release, which does not have this query")]
    EarlierRelease,
    #[error("does not respond: {}", call_error(.0))]
    Status(Box<Status>),
}

/// The connections to other members.
pub(crate) struct MemberClients {
    connector: Connector,
    member_query_timeout: Duration,
    channels: Mutex<HashMap<String, Channel>>,
}

impl MemberClients {
    pub(crate) fn new(credentials: &Credentials, member_query_timeout: Duration) -> Self {
        let server = SpiffeId::server(credentials.trust_domain());
        let connector = Connector::mesh(credentials, ExpectedPeer::OneOf(vec![server]));
        Self { connector, member_query_timeout, channels: Mutex::default() }
    }

    /// Queries these members concurrently.
    pub(crate) async fn fan_out<T, F>(
        &self,
        members: Vec<ServerEntry>,
        request: &ObserveRequest,
        send: impl Fn(ObserveClient<Channel>, ObserveRequest) -> F,
    ) -> Vec<(ObservedMember, Option<T>)>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        self.fan_out_within(self.member_query_timeout, members, request, send).await
    }

    /// Queries members with another timeout. The timeouts of the connection still detect a dead member early.
    pub(crate) async fn fan_out_within<T, F>(
        &self,
        limit: Duration,
        members: Vec<ServerEntry>,
        request: &ObserveRequest,
        send: impl Fn(ObserveClient<Channel>, ObserveRequest) -> F,
    ) -> Vec<(ObservedMember, Option<T>)>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        self.channels.lock().retain(|address, _| members.iter().any(|member| member.address == *address));
        join_all(members.into_iter().map(async |member| {
            let query = async {
                let call = send(self.client(&member.address)?, ObserveRequest { local_only: true, ..request.clone() });
                let response = timeout(limit, call).await.map_err(|_| MemberQueryError::Timeout(limit))?;
                response.map(Response::into_inner).map_err(|status| match status.code() {
                    Code::Unimplemented => MemberQueryError::EarlierRelease,
                    _ => MemberQueryError::Status(Box::new(status)),
                })
            };
            let (response, problem) = match query.await {
                Ok(response) => (Some(response), String::new()),
                Err(error) => (None, error.to_string()),
            };
            let name = member.name;
            let address = member.address;
            (ObservedMember { name, address, problem, ..ObservedMember::default() }, response)
        }))
        .await
    }

    pub(crate) fn client(&self, address: &str) -> Result<ObserveClient<Channel>, MemberQueryError> {
        Ok(ObserveClient::new(self.channel(address)?).max_decoding_message_size(RESPONSE_BYTES_MAX))
    }

    /// The connection to a member. It is opened at the first call, and again after a failure.
    fn channel(&self, address: &str) -> Result<Channel, MemberQueryError> {
        let mut channels = self.channels.lock();
        if let Some(channel) = channels.get(address) {
            return Ok(channel.clone());
        }
        let endpoint = Endpoint::from_shared(format!("https://{address}"));
        let endpoint = endpoint.map_err(|_| MemberQueryError::Address(address.to_owned()))?;
        // Keepalive closes the connection to a dead host, so that the next call reconnects.
        let endpoint = endpoint
            .connect_timeout(self.member_query_timeout * 2)
            .http2_keep_alive_interval(self.member_query_timeout / 2)
            .keep_alive_timeout(self.member_query_timeout);
        let channel = endpoint.connect_with_connector_lazy(self.connector.clone());
        channels.insert(address.to_owned(), channel.clone());
        Ok(channel)
    }
}
