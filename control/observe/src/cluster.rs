//! Fans a query out to the other members.

use std::{collections::HashMap, time::Duration};

use control::ServerEntry;
use futures_util::future::join_all;
use net::{Connector, call_error};
use parking_lot::Mutex;
use proto::mesh::{ObserveRequest, ObservedMember, observe_client::ObserveClient};
use tls::{Credentials, Expect};
use tokio::time::timeout;
use tonic::{
    Response, Status,
    transport::{Channel, Endpoint},
};
use types::SpiffeId;

/// Maximum size of another member's response.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// The connections to other members.
pub(crate) struct MemberClients {
    connector: Connector,
    member_query_timeout: Duration,
    channels: Mutex<HashMap<String, Channel>>,
}

impl MemberClients {
    pub(crate) fn new(credentials: &Credentials, member_query_timeout: Duration) -> Self {
        let server = SpiffeId::server(credentials.trust_domain());
        let connector = Connector::mesh(credentials, Expect::OneOf(vec![server]));
        Self { connector, member_query_timeout, channels: Mutex::default() }
    }

    /// Queries these members concurrently.
    pub(crate) async fn ask<T, F>(
        &self,
        members: Vec<ServerEntry>,
        request: &ObserveRequest,
        ask: impl Fn(ObserveClient<Channel>, ObserveRequest) -> F,
    ) -> Vec<(ObservedMember, Option<T>)>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        self.channels.lock().retain(|address, _| members.iter().any(|member| member.address == *address));
        join_all(members.into_iter().map(async |member| {
            let answer = match self.client(&member.address) {
                Ok(client) => {
                    let answer = timeout(
                        self.member_query_timeout,
                        ask(client, ObserveRequest { this_member: true, ..request.clone() }),
                    )
                    .await;
                    answer.map_or_else(
                        |_| Err(format!("does not respond within {:?}", self.member_query_timeout)),
                        |answer| {
                            answer
                                .map(Response::into_inner)
                                .map_err(|status| format!("does not respond: {}", call_error(&status)))
                        },
                    )
                }
                Err(problem) => Err(problem),
            };
            let (answer, problem) =
                answer.map_or_else(|problem| (None, problem), |answer| (Some(answer), String::new()));
            let (name, address) = (member.name, member.address);
            (ObservedMember { name, address, problem, ..ObservedMember::default() }, answer)
        }))
        .await
    }

    /// A client for one member.
    pub(crate) fn client(&self, address: &str) -> Result<ObserveClient<Channel>, String> {
        Ok(ObserveClient::new(self.channel(address)?).max_decoding_message_size(RESPONSE_BYTES_MAX))
    }

    /// The connection to a member. It is opened at the first call, and again after a failure.
    fn channel(&self, address: &str) -> Result<Channel, String> {
        let mut channels = self.channels.lock();
        if let Some(channel) = channels.get(address) {
            return Ok(channel.clone());
        }
        let endpoint = Endpoint::from_shared(format!("https://{address}"));
        let endpoint = endpoint.map_err(|_| format!("{address} is not HOST:PORT"))?;
        // A call that finds the other host gone closes the connection, so that the next call opens another one.
        let endpoint = endpoint
            .http2_keep_alive_interval(self.member_query_timeout / 2)
            .keep_alive_timeout(self.member_query_timeout);
        let channel = endpoint.connect_with_connector_lazy(self.connector.clone());
        channels.insert(address.to_owned(), channel.clone());
        Ok(channel)
    }
}
