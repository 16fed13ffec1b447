//! Envoy's secret discovery service (SDS) v3, so that an unmodified Envoy fetches its certificate from this proxy.
//!
//! - Secrets have the names that Istio and SPIRE use: see [`secrets`].
//! - At each change, all secrets of a stream are sent again.

mod protocol;
mod secrets;

use std::{collections::BTreeSet, pin::Pin, sync::Arc};

use futures_util::{Stream, stream};
use proto::envoy::service::{
    discovery::v3::{DeltaDiscoveryRequest, DeltaDiscoveryResponse, DiscoveryRequest, DiscoveryResponse},
    secret::v3::secret_discovery_service_server::SecretDiscoveryService,
};
use tonic::{Request, Response, Status, Streaming};

use self::{
    protocol::{Delta, Protocol, StateOfTheWorld},
    secrets::secret,
};
use super::{
    caller_of,
    identities::{CurrentIdentities, Identities, IdentityWatch},
};

/// Maximum number of secrets that one stream subscribes to.
const NAMES_MAX: usize = 100;

/// The gRPC service of Envoy's SDS.
pub(super) struct SecretDiscovery(pub(super) Arc<Identities>);

type Responses<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

impl SecretDiscovery {
    fn open<P: Protocol>(
        &self,
        request: Request<Streaming<P::Request>>,
    ) -> Result<Response<Responses<P::Response>>, Status> {
        let identity_watch = self.0.subscribe(caller_of(&request)?);
        let session = Session::<P> {
            requests: request.into_inner(),
            identity_watch,
            current: None,
            version: 0,
            names: BTreeSet::new(),
            nonce: 0,
        };
        let responses = stream::try_unfold(session, |mut session| async move {
            Ok(session.next().await?.map(|response| (response, session)))
        });
        Ok(Response::new(Box::pin(responses)))
    }
}

#[tonic::async_trait]
impl SecretDiscoveryService for SecretDiscovery {
    type StreamSecretsStream = Responses<DiscoveryResponse>;
    type DeltaSecretsStream = Responses<DeltaDiscoveryResponse>;

    async fn stream_secrets(
        &self,
        request: Request<Streaming<DiscoveryRequest>>,
    ) -> Result<Response<Self::StreamSecretsStream>, Status> {
        self.open::<StateOfTheWorld>(request)
    }

    async fn delta_secrets(
        &self,
        request: Request<Streaming<DeltaDiscoveryRequest>>,
    ) -> Result<Response<Self::DeltaSecretsStream>, Status> {
        self.open::<Delta>(request)
    }

    async fn fetch_secrets(&self, request: Request<DiscoveryRequest>) -> Result<Response<DiscoveryResponse>, Status> {
        let current = self.0.subscribe(caller_of(&request)?).next().await?;
        let names = request.into_inner().resource_names;
        let secrets = names.iter().map(|name| secret(&current, name)).collect::<Result<_, _>>()?;
        Ok(Response::new(StateOfTheWorld::write(secrets, 1, 1)))
    }
}

/// One SDS stream.
struct Session<P: Protocol> {
    requests: Streaming<P::Request>,
    identity_watch: IdentityWatch,
    current: Option<CurrentIdentities>,
    /// The version of `current`.
    version: u64,
    /// The secrets that the client subscribes to.
    names: BTreeSet<String>,
    /// The nonce of the last response.
    nonce: u64,
}

impl<P: Protocol> Session<P> {
    /// The next response; `None` closes the stream.
    async fn next(&mut self) -> Result<Option<P::Response>, Status> {
        loop {
            let subscribed = tokio::select! {
                current = self.identity_watch.next() => {
                    self.current = Some(current?);
                    self.version += 1;
                    self.names.clone()
                }
                request = self.requests.message() => match request? {
                    Some(request) => self.read(&request)?,
                    None => return Ok(None),
                },
            };
            if let Some(current) = self.current.as_ref().filter(|_| !subscribed.is_empty()) {
                let secrets = subscribed.iter().map(|name| secret(current, name)).collect::<Result<_, _>>()?;
                self.nonce += 1;
                return Ok(Some(P::write(secrets, self.version, self.nonce)));
            }
        }
    }

    /// Reads a request, and returns the names of the secrets to send in response.
    fn read(&mut self, request: &P::Request) -> Result<BTreeSet<String>, Status> {
        let (nonce, error) = P::acknowledgement(request);
        let is_last = nonce == self.nonce.to_string();
        if let Some(error) = error.filter(|_| is_last) {
            tracing::warn!(error, "a workload rejected its certificate or its trust bundle");
        }
        let subscribed = P::change(request, nonce.is_empty() || is_last, &mut self.names);
        if self.names.len() > NAMES_MAX {
            return Err(Status::resource_exhausted(format!("a stream has at most {NAMES_MAX} secrets")));
        }
        Ok(subscribed)
    }
}
