//! The source and destination of a connection, as metrics label them.

use std::sync::Arc;

use filters::{Direction, PeerLabels, Workload};

use super::Telemetry;

/// This proxy's own workload.
#[derive(Clone, Debug, Default)]
pub struct LocalWorkload {
    /// Its names and labels.
    pub workload: Workload,
    /// Its SPIFFE ID.
    pub principal: String,
}

impl Telemetry {
    /// The interned ID of a peer's labels. Called for each connection and cluster, not for each request.
    pub fn peer_labels(&self, labels: PeerLabels) -> PeerLabelsId {
        self.peers.lock().intern(labels).map_or(PeerLabelsId::UNKNOWN, PeerLabelsId)
    }

    /// The labels with this ID.
    pub(crate) fn peer(&self, id: PeerLabelsId) -> Arc<PeerLabels> {
        self.peers.lock().get(id.0)
    }

    /// The source and the destination of a request. One of them is this proxy's workload.
    pub fn source_and_destination(
        &self,
        direction: Direction,
        source: PeerLabelsId,
        destination: PeerLabelsId,
    ) -> (Arc<PeerLabels>, Arc<PeerLabels>) {
        let source = self.peer(source);
        let destination = self.peer(destination);
        let own = Arc::new(PeerLabels {
            workload: self.own.workload.clone(),
            service: destination.service.clone(),
            principal: self.own.principal.clone(),
            mutual_tls: false,
        });
        match direction {
            Direction::Outbound => (own, destination),
            Direction::Inbound => (source, own),
        }
    }
}

/// The interned ID of a [`PeerLabels`]. The default is [`Self::UNKNOWN`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct PeerLabelsId(u32);

impl PeerLabelsId {
    /// Nothing is known about the peer.
    pub const UNKNOWN: Self = Self(0);
}
