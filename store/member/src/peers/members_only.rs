//! Allows only members to call the services of the peer port.
//!
//! - Each request is marked with the member that the client certificate names. Services compare it with the sender in
//!   the message.

use std::{
    convert::Infallible,
    sync::Arc,
    task::{Context, Poll},
};

use http::{Request, Response};
use raft::{AuthenticatedPeer, ClusterId, MemberId};
use tls::PeerInfo;
use tonic::{Status, body::Body, codegen::Service, server::NamedService};

use crate::peers::{
    certificates::PeerSecurity,
    spiffe_id,
    traffic::{PeerTraffic, counted},
};

/// A service that only members may call.
#[derive(Clone, Debug)]
pub(crate) struct MembersOnly<S> {
    auth_mode: PeerAuthMode,
    traffic: Arc<PeerTraffic>,
    service: S,
}

/// What a client certificate proves.
#[derive(Clone, Copy, Debug)]
enum PeerAuthMode {
    /// The certificate proves which member of this cluster the client is.
    Identity(ClusterId),
    /// The certificate proves that the client is a member, but not which one.
    AnyMember,
}

impl<S> MembersOnly<S> {
    pub(crate) fn new(security: &PeerSecurity, traffic: &Arc<PeerTraffic>, service: S) -> Self {
        let auth_mode = match security {
            PeerSecurity::ClusterCa { cluster, .. } => PeerAuthMode::Identity(*cluster),
            PeerSecurity::Files(_) => PeerAuthMode::AnyMember,
        };
        Self { auth_mode, traffic: Arc::clone(traffic), service }
    }
}

impl PeerAuthMode {
    /// The member that sends a request; `None` if the certificate does not say which one. Fails if the client is not a
    /// member.
    fn sender(self, peer: Option<&PeerInfo>) -> Result<Option<AuthenticatedPeer>, Status> {
        let rejected = || Status::permission_denied("not a member of this cluster");
        let peer = peer.ok_or_else(rejected)?;
        match self {
            Self::Identity(cluster) => {
                let member = peer.spiffe_id.as_ref().and_then(|id| spiffe_id::member(cluster, id));
                member.map(|member| Some(AuthenticatedPeer(member))).ok_or_else(rejected)
            }
            Self::AnyMember => Ok(None),
        }
    }
}

impl<S: NamedService> NamedService for MembersOnly<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<Request<Body>> for MembersOnly<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = tonic::codegen::BoxFuture<Response<Body>, Infallible>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        match self.auth_mode.sender(request.extensions().get()) {
            Ok(sender) => {
                // Only this check may attach an `AuthenticatedPeer` to a request, so any earlier one is removed.
                request.extensions_mut().remove::<AuthenticatedPeer>();
                if let Some(sender) = sender {
                    request.extensions_mut().insert(sender);
                }
                let counts = self.traffic.with(sender.map_or(MemberId(0), |AuthenticatedPeer(member)| member));
                let received = Arc::clone(&counts);
                let request = request.map(|body| counted(body, received, |counts| &counts.received_bytes));
                let responded = self.service.call(request);
                Box::pin(
                    async move { Ok(responded.await?.map(|body| counted(body, counts, |counts| &counts.sent_bytes))) },
                )
            }
            Err(status) => Box::pin(async move { Ok(status.into_http()) }),
        }
    }
}

#[cfg(test)]
mod tests {
    use types::SpiffeId;

    use super::*;

    #[test]
    fn a_certificate_identifies_one_member_of_one_cluster() {
        let presented = |id: Option<SpiffeId>| PeerInfo {
            spiffe_id: id,
            ..PeerInfo::without_certificate(([127, 0, 0, 1], 1).into())
        };
        let ours = ClusterId(1);
        let theirs = ClusterId(2);
        let sender = |auth_mode: PeerAuthMode, id| auth_mode.sender(Some(&presented(id))).ok();
        let member = MemberId(7);
        let workload = SpiffeId::parse("spiffe://cluster.local/ns/default/sa/0000000000000007").expect("an identity");
        assert_eq!(
            sender(PeerAuthMode::Identity(ours), Some(spiffe_id::identity(ours, member))),
            Some(Some(AuthenticatedPeer(member)))
        );
        assert_eq!(sender(PeerAuthMode::Identity(ours), Some(spiffe_id::identity(theirs, member))), None);
        assert_eq!(sender(PeerAuthMode::Identity(ours), Some(workload)), None);
        assert_eq!(sender(PeerAuthMode::Identity(ours), None), None);
        assert_eq!(sender(PeerAuthMode::AnyMember, None), Some(None));
        assert!(PeerAuthMode::AnyMember.sender(None).is_err(), "a connection that was not checked");
    }
}
