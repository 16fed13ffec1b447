//! The services for the servers of peers.
//!
//! - The caller's certificate alone identifies the peer.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::stream::{self, BoxStream};
use parking_lot::Mutex;
use proto::federation::{
    ConfirmTrustBundleRequest, ConfirmTrustBundleResponse, Update, WatchUpdatesRequest,
    peering_server::{Peering, PeeringServer},
};
use resources::kinds::peer_state::Trust;
use tonic::{
    Request, Response, Status,
    service::{Routes, interceptor::InterceptedService},
};
use types::{RateLimiter, SpiffeId};

use crate::{
    Config, acknowledgement,
    update_stream::{UpdateStream, peer_of},
};

/// The peers that the rate limiter tracks.
const RATE_LIMITED_PEERS_MAX: usize = 1024;

pub(crate) fn routes(config: &Arc<Config>) -> Routes {
    let rate_limiter = Arc::new(Mutex::new(RateLimiter::new(
        config.limits.peer_requests_max,
        Duration::from_mins(1),
        RATE_LIMITED_PEERS_MAX,
    )));
    let interceptor = move |request: Request<()>| {
        let caller = control::caller(&request)?.id;
        if caller != SpiffeId::server(caller.trust_domain().clone()) {
            return Err(Status::permission_denied(format!("{caller} is not a server")));
        }
        let counted = rate_limiter.lock().take(&caller, 1, Instant::now());
        counted.map(|()| request).map_err(|_| Status::resource_exhausted("too many requests from this cluster"))
    };
    Routes::new(InterceptedService::new(PeeringServer::new(PeeringService(config.clone())), interceptor.clone()))
        .add_service(InterceptedService::new(ca::proof_service(config.issuer.clone()), interceptor))
}

struct PeeringService(Arc<Config>);

#[tonic::async_trait]
impl Peering for PeeringService {
    type WatchUpdatesStream = BoxStream<'static, Result<Update, Status>>;

    async fn watch_updates(
        &self,
        request: Request<WatchUpdatesRequest>,
    ) -> Result<Response<Self::WatchUpdatesStream>, Status> {
        let open = self.0.streams.open(&request)?;
        let update_stream = UpdateStream::new(self.0.clone(), open.spiffe_id().clone(), request.into_inner());
        let updates = stream::try_unfold((update_stream, open), |(mut update_stream, open)| async {
            let update = tokio::select! {
                update = update_stream.next() => update?,
                closed = open.closed() => return Err(closed),
            };
            Ok(Some((update, (update_stream, open))))
        });
        Ok(Response::new(Box::pin(updates)))
    }

    async fn confirm_trust_bundle(
        &self,
        request: Request<ConfirmTrustBundleRequest>,
    ) -> Result<Response<ConfirmTrustBundleResponse>, Status> {
        let peer = peer_of(&self.0.configuration.clone().current().await, &control::caller(&request)?.id)?;
        let acknowledged = acknowledgement::have_secrets(&(self.0.proxies)().await, peer.changed_at());
        let trusted = peer.peering().learned().filter(|_| peer.peering().trust() == Trust::Trusted);
        let digest = trusted.map_or_default(|state| state.digest.clone());
        Ok(Response::new(ConfirmTrustBundleResponse { digest, acknowledged }))
    }
}
